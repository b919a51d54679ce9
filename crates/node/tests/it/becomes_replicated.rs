//! A standalone node that other nodes join: no write is lost or applied twice, and replica groups handle all
//! later writes.

use crate::cluster::{count, number_at};
use crate::world::{Client, TIMEOUT, World, code, list, run, text};
use kvorum_history::{Position, Stamp};
use kvorum_model::Reply;
use kvorum_node::{
    Bootstrap, ClusterStatus, Durability, Held, Mode, NamespaceId, NamespaceSettings, Node, PeerListener,
    Progress, Request, Session, TransactionOutcome, Watched,
};
use kvorum_testkit::until_async;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

impl World {
    /// Starts another node, which joins through the first one.
    pub(crate) fn grow(&mut self) {
        let listener = PeerListener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let number = self.nodes.len();
        self.addresses.push(listener.address());
        let join = Bootstrap::Join(self.addresses[0].to_string());
        let node = self.open_with(number, listener, join);
        self.nodes.push(Some(node));
    }

    /// Waits until every shard has a leader and exactly `members` replicas.
    async fn members(&self, members: usize) {
        for node in self.nodes.iter().flatten() {
            let whole = |status: &ClusterStatus| {
                let is_whole = |shard: &kvorum_node::ShardStatus| {
                    shard.led && shard.members.len() == members && shard.learners.is_empty()
                };
                !status.shards.is_empty() && status.shards.iter().all(is_whole)
            };
            if tokio::time::timeout(TIMEOUT, node.cluster_until(whole)).await.is_err() {
                panic!("not every shard has {members} members: {:#?}", node.cluster_status());
            }
        }
    }
}

/// Moves a unit between two keys in different shards atomically, until stopped.
/// Returns the number of successful moves and the number of unknown outcomes.
async fn shift(mut client: Client, stop: Arc<AtomicBool>) -> (i64, i64) {
    let (mut shifted, mut unknown) = (0, 0);
    while !stop.load(SeqCst) {
        match client.exec("DECR x:a · INCR x:b", &Watched::new()).await {
            TransactionOutcome::Done(replies) => {
                assert_eq!(replies.len(), 2);
                shifted += 1;
            }
            TransactionOutcome::Error(error) if error.first_word() == "UNKNOWN" => unknown += 1,
            TransactionOutcome::Error(error) => assert_eq!(error.first_word(), "TRYAGAIN"),
            TransactionOutcome::Changed => panic!("nothing is watched"),
        }
    }
    (shifted, unknown)
}

/// Sends each request twice with the same idempotency key, until stopped. Returns the number of distinct
/// requests.
async fn once(mut client: Client, stop: Arc<AtomicBool>) -> usize {
    let mut round = 0;
    while !stop.load(SeqCst) {
        for _ in 0..2 {
            loop {
                client.session.request_id = Some(format!("id-{round}").into());
                match client.call(&format!("INCR once:{round}")).await {
                    Reply::Integer(number) => break assert_eq!(number, 1),
                    error => assert!(["UNKNOWN", "TRYAGAIN"].contains(&code(&error).as_str()), "{error:?}"),
                }
            }
        }
        round += 1;
    }
    round
}

#[test]
fn no_write_is_lost_or_duplicated_when_nodes_join_under_load() {
    run(async {
        let mut world = World::of(1).await.split().await;
        let mut client = world.client(0);
        assert_ne!(shard("x:a"), shard("x:b"));
        let both = client.exec("SET x:a 0 · SET x:b 0 · SET old 1 · SET e v PX 1", &Watched::new()).await;
        assert!(matches!(both, TransactionOutcome::Done(_)), "{both:?}");
        until_async("the key has expired", async || client.call("GET e").await == Reply::Nil).await;
        let versions = [text(&client.call("SETV v 1").await), text(&client.call("SETV u 1").await)];
        let (kept, changed) = (client.watch("old").await, client.watch("v").await);
        let stop = Arc::new(AtomicBool::new(false));
        let counting: Vec<_> =
            (0..3).map(|_| tokio::spawn(count(world.client(0), Arc::clone(&stop)))).collect();
        let shifting: Vec<_> =
            (0..2).map(|_| tokio::spawn(shift(world.client(0), Arc::clone(&stop)))).collect();
        let naming = tokio::spawn(once(world.client(0), Arc::clone(&stop)));
        until_async("the counter rises", async || number_at(&mut client, "n0").await >= 50).await;
        world.grow();
        until_async("the counter rises", async || number_at(&mut client, "n0").await >= 100).await;
        world.grow();
        world.members(3).await;
        let before = number_at(&mut client, "n3").await;
        until_async("the counter rises", async || number_at(&mut client, "n3").await >= before + 20).await;
        stop.store(true, SeqCst);
        let mut outcomes = [(0, 0); 4];
        for counting in counting {
            for (sum, own) in outcomes.iter_mut().zip(counting.await.unwrap()) {
                *sum = (sum.0 + own.0, sum.1 + own.1);
            }
        }
        let (mut shifted, mut unknown) = (0, 0);
        for shifting in shifting {
            let own = shifting.await.unwrap();
            (shifted, unknown) = (shifted + own.0, unknown + own.1);
        }
        let named = naming.await.unwrap();
        // The last writes from before the transition are replicated too.
        let all = Held { local: true, replicas: 2 };
        assert_eq!(client.node.held(&client.session, all, Some(TIMEOUT)).await, all);
        // Every node returns the same data, whichever of them leads now.
        drop(client);
        for at in [1, 2, 0] {
            let mut client = world.client(at);
            for (counter, (acknowledged, unknown)) in outcomes.into_iter().enumerate() {
                let count = number_at(&mut client, &format!("n{counter}")).await;
                assert!((acknowledged..=acknowledged + unknown).contains(&count), "{outcomes:?}");
            }
            let (from, to) = (number_at(&mut client, "x:a").await, number_at(&mut client, "x:b").await);
            assert!(from + to == 0 && (shifted..=shifted + unknown).contains(&to), "{from} {to}: {shifted}");
            assert!(shifted > 0);
            for round in 0..named {
                assert_eq!(number_at(&mut client, &format!("once:{round}")).await, 1);
            }
            assert_eq!(client.call("GET e").await, Reply::Nil, "what has expired has for all");
        }
        let mut other = world.client(1);
        let crossing = other.exec("SET x:a 1 · SET x:b 2", &Watched::new()).await;
        assert!(matches!(&crossing, TransactionOutcome::Done(_)), "{crossing:?}");
        assert_eq!(other.call(&format!("SET v 2 IFVERSION {}", versions[0])).await, Reply::Ok);
        let new = text(&other.call("SETV u 2").await);
        let [new, old] = [&new, &versions[1]].map(|version| version.parse::<u64>().unwrap());
        assert!(new > old, "versions rise");
        let done = other.exec("GET old", &kept).await;
        assert!(
            matches!(&done, TransactionOutcome::Done(replies) if replies[..] == [Reply::bulk("1")]),
            "{done:?}"
        );
        let done = other.exec("GET v", &changed).await;
        assert!(matches!(done, TransactionOutcome::Changed), "{done:?}");
    });
}

fn shard(key: &str) -> u16 {
    NamespaceId::ZERO.index_of(key.as_bytes())
}

#[test]
fn a_store_that_was_replicated_once_stays_replicated() {
    run(async {
        let mut world = World::of(1).await;
        let mut client = world.client(0);
        for key in 0..40 {
            assert_eq!(client.call(&format!("SET k{key} {key}")).await, Reply::Ok);
        }
        drop(client);
        world.restart(0);
        let mut client = world.client(0);
        assert_eq!(client.call("MSET k0 new k1 new").await, Reply::Ok, "it is alone still");
        world.grow();
        world.members(2).await;
        for round in 0..3 {
            for key in 40..60 {
                assert_eq!(client.call(&format!("SET k{key} {round}")).await, Reply::Ok);
            }
            drop(client);
            world.restart(round % 2);
            client = world.client(0);
            until_async("the write is visible", async || client.call("GET k0").await == Reply::bulk("new"))
                .await;
        }
        for at in 0..2 {
            let mut client = world.client(at);
            for (key, value) in [("k1", "new"), ("k2", "2"), ("k39", "39"), ("k59", "2")] {
                assert_eq!(client.call(&format!("GET {key}")).await, Reply::bulk(value));
            }
        }
    });
}

fn execute(node: &Node, line: &str) -> Progress {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let request = Request::resolve(NamespaceId::ZERO, &words).unwrap();
    node.execute(&mut Session::new(), &[request], &mut Vec::new())
}

#[test]
fn a_write_in_a_cluster_of_one_waits_only_for_its_durability_class() {
    run(async {
        let mut world = World::of(1).await;
        let mut client = world.client(0);
        assert_eq!(client.call("SET k v").await, Reply::Ok);
        client.namespace = NamespaceId::ENTITY;
        assert_eq!(
            client.call("FLUSHALL").await,
            Reply::Ok,
            "it empties the numbered ones, wherever it is sent"
        );
        client.namespace = NamespaceId::ZERO;
        assert_eq!(client.call("GET k").await, Reply::Nil);
        drop(client);
        let node = world.node(0).clone();
        node.set_durability(Durability::Buffered);
        let progress = execute(&node, "SET k w");
        assert_eq!((progress.executed, progress.commit.is_some(), progress.elsewhere), (1, false, false));
        node.set_durability(Durability::Synced);
        let progress = execute(&node, "SET k x");
        assert!(progress.commit.is_some_and(|commit| !commit.is_done()));
        node.set_durability(Durability::Buffered);
        world.grow();
        world.members(2).await;
        let progress = execute(&node, "SET k y");
        assert_eq!((progress.executed, progress.elsewhere), (0, true), "it is a group's matter now");
        assert_eq!(world.client(1).call("GET k").await, Reply::bulk("x"));
    });
}

/// Commands over several shards are atomic if the same node is the only replica of all of them.
#[test]
fn shards_with_the_same_single_replica_are_written_atomically() {
    run(async {
        let world = World::of(2).await;
        let mut single = NamespaceSettings::new(Mode::Strong);
        (single.replication, single.shards, single.groups) = (Some(1), 64, Some(16));
        let made = world.node(0).namespaces().create("single", single).await.unwrap();
        let mut client = world.client(0);
        client.namespace = made.id;
        assert_eq!(client.call("GET nothing").await, Reply::Nil);
        let led = |status: &ClusterStatus| {
            let own = |shard: &&kvorum_node::ShardStatus| shard.namespace == "single";
            let mut own = status.shards.iter().filter(own).peekable();
            own.peek().is_some() && own.all(|shard| shard.led && shard.members.len() == 1)
        };
        world.node(0).cluster_until(led).await;
        let status = world.node(0).cluster_status().unwrap();
        let member = |key: &str| {
            let place = made.id.index_of(key.as_bytes());
            let shard =
                status.shards.iter().find(|shard| shard.namespace == "single" && shard.index == place);
            shard.unwrap().members[0].clone()
        };
        let keys = |name: &str| {
            let all = (0..200).map(|number| format!("k{number}"));
            all.filter(|key| member(key) == name).take(4).collect::<Vec<_>>()
        };
        let (mine, others) = (keys("n0"), keys("n1"));
        let ([a, b, c, _], [far, ..]) = (&mine[..], &others[..]) else { panic!("{mine:?} {others:?}") };
        assert_eq!(client.call(&format!("MSET {a} 0 {b} 0 {c} 0")).await, Reply::Ok);
        let watched = client.watch(c).await;
        let movers: Vec<_> =
            (0..2).map(|_| tokio::spawn(transfer_between(world.client(0), made.id, mine.clone()))).collect();
        while movers.iter().any(|mover| !mover.is_finished()) {
            let both = client.call(&format!("MGET {a} {b}")).await;
            let both: Vec<i64> = list(&both).iter().map(|each| text(each).parse().unwrap()).collect();
            assert_eq!(both[0] + both[1], 0, "neither without the other");
        }
        for mover in movers {
            mover.await.unwrap();
        }
        assert_eq!(client.call(&format!("GET {b}")).await, Reply::bulk("100"));
        let done = client.exec(&format!("INCR {a} · SET {b} x"), &watched).await;
        assert!(matches!(&done, TransactionOutcome::Done(replies) if replies.len() == 2), "{done:?}");
        client.call(&format!("INCR {c}")).await;
        let changed = client.exec(&format!("INCR {a} · SET {b} y"), &watched).await;
        assert!(matches!(changed, TransactionOutcome::Changed), "{changed:?}");
        for _ in 0..2 {
            client.session.request_id = Some("id".into());
            let done = client.exec(&format!("INCR {c} · INCR {a}"), &Watched::new()).await;
            let expected = [Reply::Integer(2), Reply::Integer(-98)];
            assert!(
                matches!(&done, TransactionOutcome::Done(replies) if replies[..] == expected),
                "{done:?}"
            );
        }
        let crossing = client.exec(&format!("INCR {a} · SET {far} x"), &Watched::new()).await;
        assert!(matches!(&crossing, TransactionOutcome::Done(_)), "{crossing:?}");
    });
}

async fn transfer_between(mut client: Client, namespace: NamespaceId, keys: Vec<String>) {
    client.namespace = namespace;
    for _ in 0..50 {
        let done = client.exec(&format!("DECR {} · INCR {}", keys[0], keys[1]), &Watched::new()).await;
        assert!(matches!(&done, TransactionOutcome::Done(replies) if replies.len() == 2), "{done:?}");
    }
}

/// Regression test: the end of standalone mode aborted every transaction that watched an absent key. The job
/// queue arq takes that as proof that its job exists already, and drops it.
#[test]
fn a_watch_on_an_absent_key_survives_the_join_of_a_second_node() {
    run(async {
        let mut world = World::of(1).await;
        let mut client = world.client(0);
        client.call("SET other 1").await;
        let (untouched, touched) = (client.watch("a").await, client.watch("b").await);
        client.call("SET b 1").await;
        assert_eq!(client.call("DEL b").await, Reply::Integer(1));
        world.grow();
        world.members(2).await;
        let outcome = client.exec("SET a 1", &untouched).await;
        assert!(matches!(outcome, TransactionOutcome::Done(_)), "{outcome:?}");
        assert!(matches!(client.exec("SET b 2", &touched).await, TransactionOutcome::Changed));
    });
}

/// Regression test: a node without a map answered `HISTORYGONE`, which makes a consumer start again.
#[test]
fn a_node_that_is_joining_does_not_condemn_a_cursor() {
    run(async {
        let world = World::of(1).await;
        let cursor = world.node(0).cursors_of(NamespaceId::ZERO)(Position::end_of(Stamp::default()));
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let listener = PeerListener::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let joining = world.open_with(1, listener, Bootstrap::Join(silent.local_addr().unwrap().to_string()));
        let refusal = joining.parse_cursor(NamespaceId::ZERO, cursor.as_bytes()).unwrap_err();
        assert_eq!(refusal.first_word(), "TRYAGAIN");
    });
}
