//! The round trips between nodes that a request costs at a node which leads none of its groups.

use super::available::until;
use super::*;
use crate::TransactionOutcome;
use crate::runtime::Exchange;
use kvorum_catalog::Mode;
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::words::ReadMode;
use kvorum_execute::Watched;
use kvorum_model::Reply;
use std::collections::BTreeSet;

/// Retransmissions, timers and changes of leader only add to a cost, so the lowest of this many is exact.
const TRIES: usize = 20;

/// The requests to leaders, their rounds of confirmation, and their commits.
type Cost = [usize; 3];

/// Three nodes, and a namespace that has the keys `a` and `b` in its first and last group.
struct Fixture {
    world: World,
    namespace: NamespaceId,
}

impl Fixture {
    async fn with_groups(groups: u16) -> Fixture {
        let world = World::new(3);
        world.wait_for_leaders().await;
        let settings = NamespaceSettings { groups: Some(groups), ..NamespaceSettings::new(Mode::Strong) };
        let namespace = world.node(0).namespaces().create("counted", settings).await.unwrap().id;
        for node in world.running() {
            until("the namespace is known", node, || node.inner.namespaces.get(namespace.id()).is_some())
                .await;
        }
        let fixture = Fixture { world, namespace };
        fixture.serve(fixture.world.node(0), Session::new(), "MSET a 1 b 2").await;
        let group = |key: &[u8]| {
            fixture
                .world
                .node(0)
                .inner
                .namespaces
                .first_of_group(shard_of(namespace, key))
                .map(|(first, _)| first)
        };
        assert_eq!(group(b"a") != group(b"b"), groups > 1);
        fixture
    }

    fn gateway(&self) -> &Node {
        let leads = |node: &Node, key: &[u8]| {
            let shard = shard_of(self.namespace, key);
            node.inner.namespaces.read_replica(shard, kvorum_replica::ShardReplica::leads) == Some(true)
        };
        self.world.running().find(|node| !leads(node, b"a") && !leads(node, b"b")).unwrap()
    }

    async fn serve(&self, node: &Node, mut session: Session, lines: &str) -> Vec<Reply> {
        let words = words(lines.split(" · "));
        session.expects_short_replies = true;
        let replies = node.serve(&mut session, &requests(self.namespace, &words)).await;
        assert!(replies.len() == words.len() && !replies.iter().any(Reply::is_error), "{lines}: {replies:?}");
        replies
    }

    async fn cost(&self, work: impl AsyncFn(&Node)) -> Cost {
        let mut lowest = [usize::MAX; 3];
        for _ in 0..TRIES {
            // A read of both keys waits for the locks and items that the previous try has left.
            self.serve(self.gateway(), Session::new(), "MGET a b").await;
            self.take_exchanges();
            work(self.gateway()).await;
            let all = self.take_exchanges();
            let awaited = || all.iter().take_while(|exchange| **exchange != Exchange::BatchReplied);
            let distinct =
                |is_kind: fn(&&Exchange) -> bool| awaited().filter(is_kind).collect::<BTreeSet<_>>().len();
            let cost = [
                awaited().filter(|exchange| **exchange == Exchange::Request).count(),
                distinct(|exchange| matches!(exchange, Exchange::Round(..))),
                distinct(|exchange| matches!(exchange, Exchange::Commit(..))),
            ];
            lowest = std::cmp::min_by_key(lowest, cost, |cost| {
                cost.iter().fold(0, |sum: usize, count| sum.saturating_add(*count))
            });
        }
        lowest
    }

    async fn cost_of(&self, lines: &str) -> Cost {
        self.cost(async |node| _ = self.serve(node, Session::new(), lines).await).await
    }

    /// Returns the exchanges of all nodes since the last call, in order.
    fn take_exchanges(&self) -> Vec<Exchange> {
        let of_node =
            |node: &Node| std::mem::take(&mut *node.inner.cluster.get().unwrap().exchanges.all.lock());
        let mut all: Vec<_> = self.world.running().flat_map(of_node).collect();
        all.sort_by_key(|(moment, _)| *moment);
        all.into_iter().map(|(_, exchange)| exchange).collect()
    }
}

/// Regression: `SCAN` asked shard by shard, and all but plain reads needed a round at the leader.
#[test]
fn requests_in_one_group_take_the_fewest_round_trips() {
    run(async {
        let fixture = Fixture::with_groups(1).await;
        let pipeline =
            ["RPUSH l x · RPOP l · EVAL return(redis.call('INCR',KEYS[1])) 1 n · SET a 1"; 10].join(" · ");
        let mut costs = Vec::new();
        for lines in ["SET a 1", &pipeline, "GET a", "SCAN 0 COUNT 100", "DBSIZE", "KEYS *"] {
            costs.push(fixture.cost_of(lines).await);
        }
        assert_eq!(costs, [[1, 0, 1], [1, 0, 1], [1, 0, 0], [1, 0, 0], [1, 0, 0], [1, 0, 0]]);
        let reads = words(["GET a", "GET b"]);
        let (spec, words_of_block) = kvorum_model::as_block(
            &requests(fixture.namespace, &reads).iter().map(|read| (read.spec, read.args)),
        );
        let block = [Request { namespace: fixture.namespace, spec, args: Args::new(&words_of_block) }];
        let mut session = Session::new();
        session.consistency.read = Some(ReadMode::Stale);
        let replies = fixture.gateway().serve(&mut session, &block).await;
        assert_eq!(
            (spec.is_write(), replies),
            (false, vec![Reply::Array(vec![Reply::bulk("1"), Reply::bulk("2")])])
        );
        let follower_read = async |node: &Node| {
            let mut session = Session::new();
            session.consistency.read = Some(ReadMode::Follower);
            assert_eq!(fixture.serve(node, session, "GET b").await, [Reply::bulk("2")]);
        };
        assert_eq!(fixture.cost(follower_read).await, [1, 0, 0]);
        let compare_and_set = async |node: &Node| {
            let mut watched = Watched::new();
            node.serve_watch(fixture.namespace, &[b"a", b"b", b"absent"], &mut watched).await.unwrap();
            fixture.serve(node, Session::new(), "GET a").await;
            let words = words(["SET a 1"]);
            let outcome = node
                .serve_transaction(&mut Session::new(), &requests(fixture.namespace, &words), &watched)
                .await;
            assert!(matches!(outcome, TransactionOutcome::Done(_)), "{outcome:?}");
        };
        assert_eq!(fixture.cost(compare_and_set).await, [3, 0, 1]);
    });
}

#[test]
fn requests_across_groups_take_the_fewest_round_trips() {
    run(async {
        let fixture = Fixture::with_groups(2).await;
        // Both groups are asked at the same time, twice.
        assert_eq!(fixture.cost_of("MGET a b").await, [4, 0, 0]);
        // Both groups are locked at the same time. Then one prepares and the other decides, which makes five in a row.
        assert_eq!(fixture.cost_of("MSET a 1 b 2").await, [4, 0, 2]);
        // A short pipeline costs what its commands cost, and a long one what a single command across groups does.
        assert_eq!(fixture.cost_of("GET a · SET b 2 · GET a").await, [3, 0, 1]);
        assert_eq!(fixture.cost_of(&["GET a · GET b"; 20].join(" · ")).await, [4, 0, 0]);
        assert_eq!(fixture.cost_of(&["SET a 1 · SET b 2"; 20].join(" · ")).await, [4, 0, 2]);
    });
}

/// Regression: each key cost a round trip, while all keys were locked.
#[test]
fn a_script_across_groups_reads_ahead() {
    run(async {
        let fixture = Fixture::with_groups(2).await;
        let pairs: String = (0..1_000).map(|key| format!(" k{key} 1")).collect();
        fixture.serve(fixture.gateway(), Session::new(), &format!("MSET{pairs}")).await;
        fixture.take_exchanges();
        let script = "EVAL local\tn=0;for\t_,k\tin\tipairs(redis.call('KEYS','k*'))do\tn=n+redis.call('GET',k)end;return(n) 0";
        assert_eq!(fixture.serve(fixture.gateway(), Session::new(), script).await, [Reply::Integer(1_000)]);
        let requests =
            fixture.take_exchanges().into_iter().filter(|exchange| *exchange == Exchange::Request).count();
        assert!(requests < 300, "{requests} requests");
    });
}

/// Regression: the members before the wanted one were fetched page by page.
#[test]
fn a_rank_across_groups_is_found_by_the_index_of_the_leader() {
    run(async {
        let fixture = Fixture::with_groups(2).await;
        for first in (0..4_000).step_by(200) {
            let members: String = (first..first + 200).map(|number| format!(" {number} m{number}")).collect();
            fixture.serve(fixture.gateway(), Session::new(), &format!("ZADD {{a}}set{members}")).await;
        }
        let script = "EVAL return{redis.call('ZRANGE',KEYS[1],2000,2000)[1],redis.call('ZREVRANK',KEYS[1],'m999')} 2 {a}set b";
        let cached = || fixture.world.running().map(|node| node.inner.ranks.bytes()).sum::<u64>();
        let before = cached();
        let replies = fixture.serve(fixture.gateway(), Session::new(), script).await;
        assert_eq!(replies, [Reply::Array(vec![Reply::bulk("m2000"), Reply::Integer(3_000)])]);
        assert!(cached() > before + 4_000, "the leader has not loaded the set");
    });
}

/// Regression: each connection's `SET` was a call with a record of its own, which doubled the entries of the log.
#[test]
fn plain_writes_of_many_connections_share_a_record() {
    run(async {
        let fixture = Fixture::with_groups(2).await;
        let leader = fixture.world.running().find(|node| !std::ptr::eq(*node, fixture.gateway())).unwrap();
        let tree = leader.inner.tree(kvorum_catalog::ShardId::of(fixture.namespace, 0)).unwrap();
        let records = || tree.entries_with(kvorum_catalog::keys::KeyKind::Request as u8);
        for node in fixture.world.running() {
            let (before, lines): (_, Vec<_>) =
                (records(), (0..100).map(|key| format!("SET {key} v")).collect());
            // The task keeps the only worker busy until all its connections have joined the call.
            let (node, namespace) = (node.clone(), fixture.namespace);
            let together = tokio::spawn(async move {
                let serve = |line: &String| -> Boxed<'_, _> {
                    let (node, line) = (&node, line.clone());
                    Box::pin(async move {
                        let (mut session, words) = (Session::new(), words([&*line]));
                        session.expects_short_replies = true;
                        node.serve(&mut session, &requests(namespace, &words)).await
                    })
                };
                join(lines.iter().map(serve).collect()).await
            });
            assert!(together.await.unwrap().iter().all(|replies| *replies == [Reply::Ok]));
            fixture.serve(leader, Session::new(), "SET a 1").await;
            assert!(records() - before < 10, "{} records", records() - before);
        }
    });
}

#[test]
fn short_commands_of_many_connections_share_a_message_unless_they_remove_and_return_data() {
    const CONNECTIONS: usize = 50;
    run(async {
        let fixture = Fixture::with_groups(1).await;
        let requests_of = async |command: &'static str, reply: Reply| {
            let node = fixture.gateway().clone();
            let namespace = fixture.namespace;
            fixture.take_exchanges();
            // The task keeps the only worker busy until all its connections have joined the message.
            let together = tokio::spawn(async move {
                let serve = |own: usize| -> Boxed<'_, _> {
                    let node = &node;
                    let line = command.replace('#', &own.to_string());
                    Box::pin(async move {
                        let mut session = Session::new();
                        let words = words([&*line]);
                        session.expects_short_replies = true;
                        node.serve(&mut session, &requests(namespace, &words)).await
                    })
                };
                join((0..CONNECTIONS).map(serve).collect()).await
            });
            assert_eq!(together.await.unwrap(), vec![vec![reply]; CONNECTIONS], "{command}");
            fixture.take_exchanges().into_iter().filter(|exchange| *exchange == Exchange::Request).count()
        };

        // A change of leader makes each connection retry by itself, so the lowest of several tries counts.
        let mut lowest = [usize::MAX; 3];
        for _ in 0..TRIES {
            let found = [
                requests_of("RPUSH list# job", Reply::Integer(1)).await,
                requests_of("LRANGE list# 0 -1", Reply::Array(vec![Reply::bulk("job")])).await,
                requests_of("LPOP list#", Reply::bulk("job")).await,
            ];
            lowest = std::array::from_fn(|at| lowest[at].min(found[at]));
        }
        assert_eq!(lowest, [1, 1, CONNECTIONS]);
    });
}

#[test]
fn a_script_is_forwarded_by_its_digest_and_again_as_text_to_a_leader_that_lacks_it() {
    run(async {
        let fixture = Fixture::with_groups(1).await;
        let pipeline = async |gateway: &Node| {
            let digest = gateway.load_script(b"return redis.call('APPEND', KEYS[1], 's')").unwrap();
            let lines = format!("SET a 1 · EVALSHA {digest} 1 a · APPEND a 2 · GET a");
            let replies = fixture.serve(gateway, Session::new(), &lines).await;
            assert_eq!(replies, [Reply::Ok, Reply::Integer(2), Reply::Integer(3), Reply::bulk("1s2")]);
        };
        assert_eq!(fixture.cost(pipeline).await[0], 1);

        let after_flush = async |gateway: &Node| {
            fixture.world.running().for_each(Node::forget_scripts);
            pipeline(gateway).await;
        };
        assert_eq!(fixture.cost(after_flush).await[0], 2);
    });
}

/// Regression: the outcome of a first attempt counted as lost if its commands did not fit into one message with the text of
/// their scripts, and the leader had left some of them for later.
#[test]
fn a_pipeline_of_long_scripts_continues_after_a_partial_first_attempt() {
    const SCRIPT_BYTES: usize = 600 << 10;
    const CALLS: usize = kvorum_execute::limits::FORWARD_BYTES_MAX / SCRIPT_BYTES + 10;
    run(async {
        let fixture = Fixture::with_groups(1).await;
        // The long replies make the leader stop early.
        let code = "return {redis.call('INCR', KEYS[1]), string.rep('x', 100000)} --";
        let script = format!("{code}{}", "-".repeat(SCRIPT_BYTES));
        let digests: Vec<_> =
            fixture.world.running().map(|node| node.load_script(script.as_bytes()).unwrap()).collect();

        for (number, (node, digest)) in fixture.world.running().zip(digests).enumerate() {
            let line = format!("EVALSHA {digest} 1 counter{number}");
            let words = words([&*line; CALLS]);
            let requests = requests(fixture.namespace, &words);
            let mut session = Session::new();
            let mut replies = Vec::new();
            while replies.len() < CALLS {
                replies.extend(node.serve(&mut session, &requests[replies.len()..]).await);
            }

            for (count, reply) in (1..).zip(replies) {
                let Reply::Array(parts) = reply else { panic!("node {number}, call {count}: {reply:?}") };
                assert_eq!(parts[0], Reply::Integer(count));
            }
        }
    });
}

/// Regression test: each call carried the text of its script, so this transaction exceeded the size of a message.
#[test]
fn a_transaction_carries_a_script_once() {
    const SCRIPT_BYTES: usize = 200 << 10;
    const CALLS: usize = kvorum_execute::limits::FRAME_BYTES_MAX / SCRIPT_BYTES + 1;
    run(async {
        let fixture = Fixture::with_groups(1).await;
        let gateway = fixture.gateway();
        let script = format!("return redis.call('INCR', KEYS[1]) {}", "-".repeat(SCRIPT_BYTES));
        let line = format!("EVALSHA {} 1 counter", gateway.load_script(script.as_bytes()).unwrap());
        let words = words([&*line; CALLS]);
        let requests = requests(fixture.namespace, &words);

        let outcome = gateway.serve_transaction(&mut Session::new(), &requests, &Watched::default()).await;
        let TransactionOutcome::Done(replies) = outcome else { panic!("{outcome:?}") };
        assert_eq!(replies, (1..=CALLS as i64).map(Reply::Integer).collect::<Vec<_>>());
    });
}
