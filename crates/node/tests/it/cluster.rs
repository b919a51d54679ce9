//! Three nodes in one process, any of which accepts any command.

use crate::world::{Client, TIMEOUT, World, code, list, number, request, run, text, words};
use kvorum_model::Reply;
use kvorum_node::{Held, NamespaceId, ReadMode, STALE_AGE_MAX_MS, TransactionOutcome, Watched};
use kvorum_testkit::{sized, until_async};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

#[test]
fn any_node_accepts_any_command() {
    run(async {
        let world = World::new().await.split().await;
        for at in 0..sized(1, 3) {
            let (mut here, mut there) = (world.client(at), world.client((at + 1) % 3));
            strings(&mut here, &mut there).await;
            many_keys(&mut here, &mut there).await;
            transactions(&mut here, &mut there).await;
            collections(&mut here, &mut there).await;
            collections_at_followers(&mut here, &mut there).await;
            over_all_keys(&mut here, &mut there).await;
            reads(&mut here, &mut there).await;
            names(&mut here, &mut there).await;
            replicas(&mut here, &mut there).await;
        }
        inactive(&world).await;
    });
}

/// Sends `SETV` concurrently on `CONNECTIONS` connections of a node, with the key that `key` returns for each
/// connection. Returns the distinct versions.
async fn versions(world: &World, node: usize, key: impl Fn(usize) -> String) -> BTreeSet<String> {
    let write = |number: usize| {
        let (mut client, line) = (world.client(node), format!("SETV {} x", key(number)));
        tokio::spawn(async move { text(&client.call(&line).await) })
    };
    let writing: Vec<_> = (0..CONNECTIONS).map(write).collect();
    let mut versions = BTreeSet::new();
    for one in writing {
        versions.insert(one.await.unwrap());
    }
    versions
}

const CONNECTIONS: usize = 8;

#[test]
fn concurrent_writes_share_an_item_unless_they_write_the_same_key() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let world = World::new().await;
        let mut items = Vec::new();
        for node in 0..3 {
            items.push(versions(&world, node, |number| format!("{{tag}}{number}")).await.len());
            assert_eq!(versions(&world, node, |_| "{tag}".into()).await.len(), CONNECTIONS);
        }
        // On at least one node, the concurrent writes to different keys of one slot all share one log entry,
        // and so one version. This is guaranteed only on the leader: forwarded commands may arrive in any
        // number of batches.
        assert!(items.contains(&1), "{items:?}");
    });
}

async fn strings(here: &mut Client, there: &mut Client) {
    let version = text(&here.call("SETV k v").await);
    assert_eq!(there.call("GET k").await, Reply::bulk("v"));
    assert_eq!(
        list(&there.call("GETV k").await)[..],
        [Reply::bulk("v"), Reply::bulk(&version), Reply::bulk("stable")]
    );
    assert_eq!(there.code("SET k w IFVERSION 1").await, "CONFLICT");
    assert_eq!(there.call(&format!("SET k w IFVERSION {version}")).await, Reply::Ok);
    assert_eq!(here.call("SETNX k x").await, Reply::Integer(0));
    assert_eq!(here.call("APPEND k !").await, Reply::Integer(2));
    assert_eq!(there.code("INCR k").await, "ERR");
    assert_eq!(there.call("SET k v PX 5000000").await, Reply::Ok);
    assert!(number(&here.call("PTTL k").await) > 0);
    assert_eq!(here.call("PERSIST k").await, Reply::Integer(1));
    assert_eq!(there.call("PEXPIRE k 1").await, Reply::Integer(1));
    until_async("the key has expired", async || here.call("GET k").await == Reply::Nil).await;
    assert_eq!(there.call("EXISTS k").await, Reply::Integer(0), "what has expired for one has for all");
    assert_eq!(there.call("TYPE k").await, Reply::Simple("none".into()));
}

async fn many_keys(here: &mut Client, there: &mut Client) {
    let replies = here
        .all("SET a 1 · SET b 2 · INCR a · GET b · PING · SET c 3 · INCR a · MGET a b c none a · GET a · INCRBY b 5 · GET b")
        .await;
    let (number, ok, bulk) = (Reply::Integer, Reply::Ok, |text: &str| Reply::bulk(text));
    let all = Reply::Array(vec![bulk("3"), bulk("2"), bulk("3"), Reply::Nil, bulk("3")]);
    let pong = Reply::Simple("PONG".into());
    let expected = [
        ok.clone(),
        ok.clone(),
        number(2),
        bulk("2"),
        pong,
        ok,
        number(3),
        all,
        bulk("3"),
        number(7),
        bulk("7"),
    ];
    assert_eq!(replies, expected);
    assert_eq!(there.call("EXISTS a b c none a").await, number(4));
    assert_eq!(there.call("TOUCH a b c").await, number(3));
    assert_eq!(there.call("MSET a 1 b 2").await, Reply::Ok);
    assert_eq!(there.call("MSET {t}a 1 {t}b 2").await, Reply::Ok);
    assert_eq!(here.call("MSETNX {t}b 1 {t}c 2").await, number(0));
    assert_eq!(here.call("MGET {t}a {t}b {t}c").await, Reply::Array(vec![bulk("1"), bulk("2"), Reply::Nil]));
    assert_eq!(here.call("DEL a b c none").await, number(3));
    assert_eq!(here.call("UNLINK {t}a {t}b").await, number(2));
    assert_eq!(there.call("EXISTS a b c {t}a {t}b").await, number(0));
}

async fn collections(here: &mut Client, there: &mut Client) {
    let (bulk, number) = (|text: &str| Reply::bulk(text), Reply::Integer);
    assert_eq!(there.call("HSET {c}h a 1 b 2").await, number(2));
    let pairs = vec![(bulk("a"), bulk("1")), (bulk("b"), bulk("2"))];
    assert_eq!(here.call("HGETALL {c}h").await, Reply::Map(pairs.clone()));
    assert_eq!(here.call("HRANDFIELD {c}h 2 WITHVALUES").await, Reply::Pairs(pairs));
    assert_eq!(here.call("SADD {c}s x y").await, number(2));
    assert_eq!(there.call("SADD {c}t x").await, number(1));
    assert_eq!(there.call("SMEMBERS {c}s").await, Reply::Set(vec![bulk("x"), bulk("y")]));
    assert_eq!(there.call("SDIFF {c}s {c}t").await, Reply::Set(vec![bulk("y")]));
    assert_eq!(here.call("SINTERSTORE {c}t {c}s {c}t").await, number(1));
    assert_eq!(there.call("SUNION {c}t other").await, Reply::Set(vec![bulk("x")]));
    assert_eq!(there.call("COPY {c}s other").await, number(1));
    assert_eq!(there.code("GET {c}s").await, "WRONGTYPE");
    assert_eq!(there.call("RENAME {c}t {c}u").await, Reply::Ok);
    let watched = there.watch("{c}u").await;
    let done = here.exec("HINCRBY {c}h a 1 · SPOP {c}u · EXISTS {c}u", &Watched::new()).await;
    let expected = [number(2), bulk("x"), number(0)];
    assert!(matches!(&done, TransactionOutcome::Done(replies) if replies[..] == expected), "{done:?}");
    assert!(matches!(there.exec("HLEN {c}h", &watched).await, TransactionOutcome::Changed));
    assert_eq!(there.call("RPUSH {c}l 2 1").await, number(2));
    assert_eq!(here.call("SORT {c}l STORE {c}m").await, number(2));
    assert_eq!(there.call("LRANGE {c}m 0 -1").await, Reply::Array(vec![bulk("1"), bulk("2")]));
    assert_eq!(here.call("SORT {c}l STORE other").await, number(2));
    assert_eq!(there.call("ZADD {c}z 1.5 a").await, number(1));
    assert_eq!(here.call("ZSCORE {c}z a").await, Reply::Double(1.5));
    let scored = Reply::Pairs(vec![(bulk("a"), Reply::Double(1.5))]);
    assert_eq!(there.call("ZRANGE {c}z 0 -1 WITHSCORES").await, scored);
    assert_eq!(there.code("ZUNION x {c}z").await, "ERR");
    assert_eq!(there.call("GEOADD {c}g 0 0 origin").await, number(1));
    assert_eq!(here.call("GEOSEARCHSTORE {c}near {c}g FROMMEMBER origin BYRADIUS 1 m").await, number(1));
    let Reply::Array(places) = here.call("GEOPOS {c}near origin").await else { panic!("no places") };
    assert!(matches!(list(&places[0]), [Reply::Decimal(_), Reply::Decimal(_)]), "{places:?}");
    assert_eq!(here.call("GEORADIUS {c}g 0 0 1 m STORE other").await, number(1));
    assert_eq!(there.call("DEL other").await, number(1));
    let all = ["{c}h", "{c}s", "{c}l", "{c}m", "{c}z", "{c}g", "{c}near"];
    assert_eq!(there.call(&format!("DEL {}", all.join(" "))).await, number(7));
}

/// Checks collection reads on followers. A follower serves a read locally only if it knows all keys that the
/// read accesses, and uses its own random numbers.
async fn collections_at_followers(here: &mut Client, there: &mut Client) {
    let members: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    assert_eq!(here.call(&format!("SADD {{c}}s {}", members.join(" "))).await, Reply::Integer(50));
    assert_eq!(here.call("RPUSH {c}l 1 2").await, Reply::Integer(2));
    for read in [Some(ReadMode::Follower), None] {
        there.session.consistency.read = read;
        let mut chosen = BTreeSet::new();
        for _ in 0..20 {
            chosen.insert(text(&there.call("SRANDMEMBER {c}s").await));
        }
        assert!(chosen.len() > 1, "{read:?}: {chosen:?}");
        for (weights, first) in [("{c}w:1 1 {c}w:2 2", "1"), ("{c}w:1 3 {c}w:2 2", "2")] {
            assert_eq!(here.call(&format!("MSET {weights}")).await, Reply::Ok);
            let sorted = there.call("SORT_RO {c}l BY {c}w:* LIMIT 0 1").await;
            assert_eq!(sorted, Reply::Array(vec![Reply::bulk(first)]), "{read:?}");
        }
    }
    assert_eq!(here.call("DEL {c}s {c}l {c}w:1 {c}w:2").await, Reply::Integer(4));
}

async fn transactions(here: &mut Client, there: &mut Client) {
    let none = Watched::new();
    let done = here.exec("SET {m}a 1 · INCR {m}a · GET {m}a · SET {m}b x", &none).await;
    let expected = [Reply::Ok, Reply::Integer(2), Reply::bulk("2"), Reply::Ok];
    assert!(matches!(&done, TransactionOutcome::Done(replies) if replies[..] == expected), "{done:?}");
    let watched = there.watch("{m}a").await;
    here.call("SET {m}b y").await;
    let unchanged = there.exec("APPEND {m}a !", &watched).await;
    assert!(
        matches!(&unchanged, TransactionOutcome::Done(replies) if replies[..] == [Reply::Integer(2)]),
        "{unchanged:?}"
    );
    let changed = here.exec("DEL {m}a", &watched).await;
    assert!(matches!(changed, TransactionOutcome::Changed), "{changed:?}");
    let over = here.exec("SET a 1 · SET b 2", &none).await;
    assert!(matches!(&over, TransactionOutcome::Done(_)), "{over:?}");
    assert_eq!(there.call("DEL a b").await, Reply::Integer(2));
    assert_eq!(there.call("MGET {m}a {m}b").await, Reply::Array(vec![Reply::bulk("2!"), Reply::bulk("y")]));
    assert_eq!(there.call("DEL {m}a {m}b").await, Reply::Integer(2));
}

async fn over_all_keys(here: &mut Client, there: &mut Client) {
    assert_eq!(here.call("FLUSHDB").await, Reply::Ok);
    for key in 0..60 {
        here.call(&format!("SET key:{key} {key}")).await;
    }
    assert_eq!(
        here.all("SET other x · DBSIZE · DEL other · DBSIZE").await[1..],
        [61, 1, 60].map(Reply::Integer)
    );
    assert_eq!(there.call("DBSIZE").await, Reply::Integer(60));
    let keys: BTreeSet<String> = list(&there.call("KEYS key:*").await).iter().map(text).collect();
    assert_eq!(keys.len(), 60);
    let (mut found, mut cursor, mut call) = (BTreeSet::new(), "0".to_owned(), 0);
    loop {
        // Alternate between the two connections.
        let client = if call % 2 == 0 { &mut *here } else { &mut *there };
        let page = client.call(&format!("SCAN {cursor} COUNT 7 MATCH key:*")).await;
        let [next, keys] = list(&page) else { panic!("{page:?}") };
        found.extend(list(keys).iter().map(text));
        (cursor, call) = (text(next), call + 1);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(found, keys);
    assert_eq!(there.code("SCAN 9007199254740992").await, "ERR", "no such cursor is given out");
    let mut drawn = BTreeSet::new();
    for _ in 0..100 {
        drawn.insert(text(&there.call("RANDOMKEY").await));
    }
    assert!(drawn.len() > 10 && drawn.is_subset(&keys), "{drawn:?}");
    assert_eq!(there.call("FLUSHALL").await, Reply::Ok);
    assert_eq!(here.call("DBSIZE").await, Reply::Integer(0));
    assert_eq!(here.call("RANDOMKEY").await, Reply::Nil);
}

async fn reads(here: &mut Client, there: &mut Client) {
    for round in 0..20 {
        here.call(&format!("SET r {round}")).await;
        there.session.consistency.read = Some(ReadMode::Follower);
        assert_eq!(there.call("GET r").await, Reply::bulk(round.to_string()), "fresh");
        there.session.consistency.read = Some(ReadMode::Stale);
        let stale = there.call("GET r").await;
        assert!(stale == Reply::Nil || text(&stale).parse::<u32>().unwrap() <= round);
        there.session.consistency.read = None;
        assert_eq!(there.call("GET r").await, Reply::bulk(round.to_string()));
    }
    for client in [&mut *here, &mut *there] {
        // Whichever replica serves the read, the reported age is within the limit of the mode.
        client.session.consistency.read = Some(ReadMode::Stale);
        let reply = client.call("GETV r").await;
        let label = text(&list(&reply)[2]);
        match label.strip_prefix("stale:") {
            Some(age) => {
                let age: u64 = age.parse().unwrap();
                assert!(age <= STALE_AGE_MAX_MS && age == client.session.age_ms, "{label}");
            }
            None => assert_eq!((label.as_str(), client.session.age_ms), ("stable", 0), "the leader's answer"),
        }
        // Expiry is decided by the shard's time, not by a follower's clock, so no follower treats a key as
        // expired before the leader does.
        client.session.consistency.read = None;
        client.call("SET e v PX 5000000").await;
        client.session.consistency.read = Some(ReadMode::Follower);
        assert_eq!(client.call("GET e").await, Reply::bulk("v"));
        assert!(number(&client.call("PTTL e").await) > 4_000_000);
        client.call("PEXPIRE e 1").await;
        until_async("the key has expired", async || client.call("GET e").await == Reply::Nil).await;
        client.session.consistency.read = None;
        assert_eq!(client.call("EXISTS e").await, Reply::Integer(0), "gone for one is gone for all");
    }
    here.call("DEL r").await;
}

async fn names(here: &mut Client, there: &mut Client) {
    // A flush keeps the request ids, so each call needs its own.
    let version = text(&here.call("SETV once 0").await);
    let id = |name: &str| Some(format!("{name}-{version}").into());
    for client in [&mut *here, &mut *there] {
        client.session.request_id = id("the-same");
        assert_eq!(client.call("INCR once").await, Reply::Integer(1));
    }
    there.session.request_id = id("the-same");
    assert_eq!(there.code("INCRBY once 5").await, "ERR");
    assert_eq!(there.call("GET once").await, Reply::bulk("1"));
    for client in [&mut *here, &mut *there] {
        client.session.request_id = id("whole");
        let done = client.exec("INCR once · INCR once", &Watched::new()).await;
        assert!(
            matches!(&done, TransactionOutcome::Done(replies) if replies[..] == [2, 3].map(Reply::Integer)),
            "{done:?}"
        );
    }
    assert_eq!(here.call("FLUSHDB").await, Reply::Ok);
}

async fn replicas(here: &mut Client, there: &mut Client) {
    let all = Held { local: true, replicas: 2 };
    for client in [&mut *here, &mut *there] {
        client.call("SET {w}a 1").await;
        client.all("SET b 2 · INCR b · SET c 3").await;
        client.exec("INCR {w}a · SET {w}b x", &Watched::new()).await;
        assert_eq!(client.node.held(&client.session, all, Some(TIMEOUT)).await, all);
        assert_eq!(client.node.held_now(&client.session).await, all);
        // There is no third follower, so the wait times out.
        let too_many = Held { replicas: 3, ..all };
        assert_eq!(client.node.held(&client.session, too_many, Some(Duration::from_millis(20))).await, all);
    }
    assert_eq!(here.call("DEL {w}a {w}b b c").await, Reply::Integer(4));
}

async fn inactive(world: &World) {
    let mut client = world.client(1);
    client.namespace = NamespaceId::numbered(7).unwrap();
    assert_eq!(client.call("GET key").await, Reply::Nil, "the namespace was not used before");
    assert_eq!(client.call("SET other x").await, Reply::Ok);
    let mut other = world.client(2);
    assert_eq!(other.call("GET other").await, Reply::Nil);
    other.namespace = client.namespace;
    assert_eq!(other.call("GET other").await, Reply::bulk("x"));
}

/// Increments four counters until stopped. Returns, for each counter, the number of successful increments and
/// the number of unknown outcomes.
pub(crate) async fn count(mut client: Client, stop: Arc<AtomicBool>) -> [(i64, i64); 4] {
    let mut outcomes = [(0, 0); 4];
    let mut highest = [0; 4];
    while !stop.load(SeqCst) {
        let replies = client.all("INCR n0 · INCR n1 · INCR n2 · INCR n3 · INCR n0").await;
        for (reply, counter) in replies.iter().zip([0, 1, 2, 3, 0]) {
            match reply {
                Reply::Integer(count) => {
                    assert!(*count > highest[counter], "a counter went back");
                    highest[counter] = *count;
                    outcomes[counter].0 += 1;
                }
                error if code(error) == "UNKNOWN" => outcomes[counter].1 += 1,
                error => assert_eq!(code(error), "TRYAGAIN"),
            }
        }
    }
    outcomes
}

#[test]
fn acknowledged_increments_survive_the_death_of_a_leader() {
    run(async {
        let mut world = World::new().await;
        let stop = Arc::new(AtomicBool::new(false));
        let counting: Vec<_> = (0..2)
            .flat_map(|at| [world.client(at), world.client(at)])
            .map(|client| tokio::spawn(count(client, Arc::clone(&stop))))
            .collect();
        let mut watcher = world.client(0);
        until_async("the counter rises", async || number_at(&mut watcher, "n0").await >= 100).await;
        // Kill a node that has no clients. It leads a third of all shards, including those of some counters.
        drop(world.nodes[2].take());
        let mut seen = Vec::new();
        for counter in 0..4 {
            seen.push(number_at(&mut watcher, &format!("n{counter}")).await);
        }
        for (counter, before) in seen.into_iter().enumerate() {
            until_async("the counter rises", async || {
                number_at(&mut watcher, &format!("n{counter}")).await >= before + 50
            })
            .await;
        }
        stop.store(true, SeqCst);
        let mut outcomes = [(0, 0); 4];
        for counting in counting {
            for (sum, own) in outcomes.iter_mut().zip(counting.await.unwrap()) {
                *sum = (sum.0 + own.0, sum.1 + own.1);
            }
        }
        for (counter, (acknowledged, unknown)) in outcomes.into_iter().enumerate() {
            let count = number_at(&mut watcher, &format!("n{counter}")).await;
            assert!(
                (acknowledged..=acknowledged + unknown).contains(&count),
                "n{counter} = {count}: {acknowledged} acknowledged, {unknown} unknown"
            );
        }
    });
}

pub(crate) async fn number_at(client: &mut Client, key: &str) -> i64 {
    loop {
        match client.call(&format!("GET {key}")).await {
            Reply::Nil => return 0,
            Reply::Bulk(bytes) => return std::str::from_utf8(&bytes).unwrap().parse().unwrap(),
            error => assert_eq!(code(&error), "TRYAGAIN"),
        }
    }
}

#[test]
fn transactions_through_any_node_are_atomic() {
    run(async {
        let world = World::new().await;
        let stop = Arc::new(AtomicBool::new(false));
        let moving: Vec<_> =
            (0..3).map(|at| tokio::spawn(shift(world.client(at), Arc::clone(&stop)))).collect();
        let mut watcher = world.client(1);
        assert_eq!(watcher.call("MSET {x}a 0 {x}b 0").await, Reply::Ok);
        for _ in 0..sized(100, 300) {
            let both = watcher.call("MGET {x}a {x}b").await;
            let both: Vec<i64> = list(&both).iter().map(|each| text(each).parse().unwrap()).collect();
            assert_eq!(both[0] + both[1], 0, "neither without the other");
        }
        stop.store(true, SeqCst);
        let mut shifted = 0;
        for moving in moving {
            shifted += moving.await.unwrap();
        }
        assert!(shifted > 0);
        assert_eq!(text(&watcher.call("GET {x}b").await), shifted.to_string());
    });
}

async fn shift(mut client: Client, stop: Arc<AtomicBool>) -> i64 {
    let mut shifted = 0;
    while client.call("EXISTS {x}a").await == Reply::Integer(0) {}
    while !stop.load(SeqCst) {
        let done = client.exec("DECR {x}a · INCR {x}b", &Watched::new()).await;
        assert!(matches!(&done, TransactionOutcome::Done(replies) if replies.len() == 2), "{done:?}");
        shifted += 1;
    }
    shifted
}

/// Polls the execution of a buffer once and drops it, like a connection that is lost after sending a write.
async fn send_and_leave(client: &mut Client, line: &str) {
    let words = words(line);
    let requests = [request(client.namespace, &words)];
    let serving = client.node.serve(&mut client.session, &requests);
    tokio::select! {
        biased;
        _ = serving => {}
        () = std::future::ready(()) => {}
    }
}

#[test]
fn a_retry_finds_the_first_outcome_at_any_leader() {
    run(async {
        let mut world = World::new().await;
        let once = async |world: &World, at: usize, round: usize| {
            let mut client = world.client(at);
            client.session.request_id = Some(format!("id-{round}").into());
            client.call(&format!("INCR once:{round}")).await
        };
        for round in 0..30 {
            let mut lost = world.client(round % 3);
            lost.session.request_id = Some(format!("id-{round}").into());
            send_and_leave(&mut lost, &format!("INCR once:{round}")).await;
            if round % 2 == 0 {
                assert_eq!(once(&world, (round + 1) % 3, round).await, Reply::Integer(1));
            }
        }
        // Stop a node, so that a third of the shards get a new leader. Only every second write has been
        // retried so far.
        drop(world.nodes[2].take());
        for round in 0..30 {
            for at in 0..2 {
                let mut reply = once(&world, at, round).await;
                // Retry until there is a leader again. A request that may have been executed is retried with
                // the same idempotency key.
                while matches!(&reply, Reply::Error(error) if ["UNKNOWN", "TRYAGAIN"].contains(&error.first_word()))
                {
                    reply = once(&world, at, round).await;
                }
                assert_eq!(reply, Reply::Integer(1), "round {round}");
            }
            assert_eq!(number_at(&mut world.client(0), &format!("once:{round}")).await, 1);
        }
    });
}

/// Increments a counter, each time with a new idempotency key, until `stop` is set.
async fn count_up(mut client: Client, writer: usize, stop: Arc<AtomicBool>, done: Arc<AtomicUsize>) {
    for round in 1.. {
        let reply = loop {
            client.session.request_id = Some(format!("{writer}:{round}").into());
            let reply = client.call(&format!("INCR count:{writer}")).await;
            // Nothing was executed, because there was no leader for a long time.
            if !matches!(&reply, Reply::Error(error) if error.first_word() == "TRYAGAIN") {
                break reply;
            }
        };
        assert_eq!(reply, Reply::Integer(round), "writer {writer}");
        done.fetch_add(1, SeqCst);
        if stop.load(SeqCst) {
            return;
        }
    }
}

/// Writes that are in flight when a node stops get a definite outcome, and each is executed once.
#[test]
fn the_next_leader_knows_the_outcome_of_a_request_with_an_idempotency_key() {
    run(async {
        let mut world = World::new().await;
        for ends in [2, 1] {
            let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
            let begin = |writer| {
                let (stop, done) = (Arc::clone(&stop), Arc::clone(&done));
                tokio::spawn(count_up(world.client(0), 100 * ends + writer, stop, done))
            };
            let writing: Vec<_> = (0..24).map(begin).collect();
            let until = async |count| {
                until_async("the clients go on", async || done.load(SeqCst) >= count).await;
            };
            until(100).await;
            drop(world.nodes[ends].take());
            until(done.load(SeqCst) + 100).await;
            stop.store(true, SeqCst);
            for writing in writing {
                writing.await.unwrap();
            }
            world.restart(ends);
        }
    });
}
