//! Scripts that need the disk, and scripts in a cluster.

use crate::support;
use crate::world::{Client, TIMEOUT, World, code, list, request, run, text};
use kvorum_engine::fs::sim::SimFs;
use kvorum_model::Reply;
use kvorum_node::{NamespaceId, Node, Session, TransactionOutcome};
use std::sync::Arc;

/// Adds up the value lengths of a range of numbered keys, and stores the sum.
const LENGTHS: &str = "
    local sum = 0
    for number = ARGV[1], ARGV[2] do
        sum = sum + redis.call('STRLEN', KEYS[2] .. number)
    end
    redis.call('SET', KEYS[1], sum)
    return math.random(1000000) .. ':' .. sum
";

const MOVE: &str = "
    local moved = redis.call('RPOPLPUSH', KEYS[1], KEYS[2])
    if moved then redis.call('HSET', KEYS[3], moved, redis.call('TIME')[1]) end
    return moved
";

#[test]
fn a_script_can_read_undeclared_keys_from_disk() {
    let mut world = support::World::new();
    world.settings.memory_bytes = 1 << 20;
    world.settings.max_value_bytes = Some(64 << 10);
    let node = world.open();
    let mut client = support::Client::new(&node);
    for number in 0..150 {
        let words = vec![b"SET".to_vec(), format!("{{k}}{number}").into_bytes(), vec![number; 20_000]];
        assert_eq!(client.pipeline(&[words]), [Reply::Ok]);
    }
    node.flush().unwrap();
    let mut eval = |first: &str, last: &str| {
        let words = ["EVAL", LENGTHS, "2", "{k}sum", "{k}", first, last];
        client.pipeline(&[words.iter().map(|word| word.as_bytes().to_vec()).collect()]).remove(0)
    };
    assert!(text(&eval("0", "29")).ends_with(":600000"));
    assert!(text(&eval("120", "149")).ends_with(":600000"));
    assert_eq!(client.get(b"{k}sum"), Some(b"600000".to_vec()));
    assert!(client.fetches > 1, "not everything was in memory");
}

/// Regression: a script that needed the latches learned of its keys one by one, and started again for each.
#[test]
fn a_long_script_under_the_latches_finds_its_keys_in_the_caches() {
    let (world, disk) = (support::World::new(), SimFs::new(1));
    let open = || support::try_open(&world.settings, &world.clock, Arc::new(disk.clone())).unwrap();
    {
        let node = open();
        let set = |number: u8| vec![b"SET".to_vec(), format!("k{number}").into_bytes(), vec![number; 3_000]];
        support::Client::new(&node).pipeline(&(0..200).map(set).collect::<Vec<_>>());
        node.flush().unwrap();
    }
    let script = "for i = 1, 2e5 do end redis.call('SETV', 'v', 1) local sum = 0 \
        for i = 0, 199 do sum = sum + #redis.call('GET', 'k' .. i) end return sum";
    let (node, mut evaluations) = (open(), 0);
    assert_eq!(interleave(&node, &["EVAL", script, "1", "v"], || evaluations += 1), Reply::Integer(600_000));
    assert!(evaluations < 8, "{evaluations}");
}

/// Removes jobs as BullMQ does: each job has a few additional keys, most of which do not exist.
const REMOVE: &str = "
    local removed = 0
    for number = 1, ARGV[1] do
        local job = KEYS[1] .. number
        removed = removed + redis.call('DEL', job, job .. ':logs', job .. ':failed')
    end
    return removed
";

// Regression: BullMQ could not remove 4,000 jobs at once, because a long script was limited to 10,000 keys.
#[test]
fn a_long_script_removes_many_jobs() {
    const JOBS: usize = 3_500;
    let world = support::World::new();
    let node = world.open();
    let mut client = support::Client::new(&node);
    let set = |number| [b"SET".to_vec(), format!("{{k}}{number}").into_bytes(), b"job".to_vec()].to_vec();
    let jobs: Vec<_> = (1..=JOBS).map(set).collect();
    client.pipeline(&jobs);
    let words = ["EVAL", REMOVE, "1", "{k}", &JOBS.to_string()].map(|word| word.as_bytes().to_vec());
    assert_eq!(client.pipeline(&[words.to_vec()]), [Reply::Integer(JOBS as i64)]);
    assert_eq!(client.get(b"{k}1"), None);
}

/// A long-running script that reads a key at its start.
const LONG: &str = "
    local found = redis.call('GET', KEYS[1])
    for number = 1, 200000 do end
    redis.call('SET', KEYS[2], found)
    return found
";

/// Executes a command, and calls `between` before each of its evaluations but the first.
fn interleave(node: &Node, words: &[&str], mut between: impl FnMut()) -> Reply {
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    let (requests, mut session, mut replies) =
        ([request(NamespaceId::ZERO, &words)], Session::new(), Vec::new());
    while let Some(prefetch) = node.execute(&mut session, &requests, &mut replies).blocked {
        session.resume(prefetch.run());
        between();
    }
    replies.remove(0)
}

/// Tries a `SET`, and returns whether it was executed without waiting.
fn try_set(node: &Node, key: &str, value: usize) -> bool {
    let value = value.to_string();
    let words = [&b"SET"[..], key.as_bytes(), value.as_bytes()];
    let requests = [request(NamespaceId::ZERO, &words)];
    node.execute(&mut Session::new(), &requests, &mut Vec::new()).blocked.is_none()
}

// Regression: a long script held no keys, and gave up after four lost attempts. A plain `SET` also ignored holds.
#[test]
fn a_long_script_that_has_lost_once_holds_the_keys_that_it_reads() {
    let world = support::World::new();
    let node = world.open();
    support::Client::new(&node).text("SET a 0");
    let mut accepted = Vec::new();
    let reply = interleave(&node, &["EVAL", LONG, "2", "a", "b"], || {
        accepted.push(try_set(&node, "a", accepted.len() + 1));
        assert!(try_set(&node, "unrelated", 0));
    });
    assert_eq!((reply, accepted), (Reply::bulk("1"), vec![true, false, false]));
    assert!(try_set(&node, "a", 0), "the hold has ended");
}

#[test]
fn a_long_script_that_reads_other_keys_in_each_attempt_ends_up_holding_all() {
    let world = support::World::new();
    let node = world.open();
    support::Client::new(&node).text("SET {k}0 0");
    // The script reads one key that depends on the time, so a hold on the keys of its last attempt never covers it.
    let script = "local value = redis.call('GET', KEYS[1] .. redis.call('TIME')[1])
        for number = 1, 200000 do end
        return value";
    let (mut seconds, mut refused) = (support::NOW / 1000, 0);
    let reply = interleave(&node, &["EVAL", script, "1", "{k}"], || {
        refused += usize::from(!try_set(&node, "unrelated", 0));
        try_set(&node, &format!("{{k}}{seconds}"), 0);
        seconds += 1;
        world.clock.add(1000);
    });
    assert_eq!((reply, refused), (Reply::Nil, 2));
}

// Regression: only keys were validated, so a script could keep a hash field that others had seen expire.
#[test]
fn a_long_script_does_not_revive_what_has_expired_while_it_ran() {
    for (setup, persist, before, after) in [
        ("SET k v PX 100", "return redis.call('PERSIST', 'k')", "EXISTS k", 0),
        ("HSET k a 1 b 2", "return redis.call('HPERSIST', 'k', 'FIELDS', 1, 'a')[1]", "HEXISTS k a", -2),
    ] {
        for start in ["for number = 1, 200000 do end", "redis.call('DBSIZE')"] {
            let world = support::World::new();
            let node = world.open();
            let mut other = support::Client::new(&node);
            other.text(setup);
            other.text("HPEXPIRE k 100 FIELDS 1 a");
            let reply = interleave(&node, &["EVAL", &format!("{start} {persist}"), "1", "k"], || {
                world.clock.add(200);
            });
            assert_eq!(reply, Reply::Integer(after), "{start} {persist}");
            assert_eq!(other.pipeline(&support::parse(before)), [Reply::Integer(0)]);
        }
    }
}

// Regression: a long script that used more than 100,000 keys was refused.
#[test]
fn a_long_script_may_use_any_number_of_keys() {
    let world = support::World::new();
    let node = world.open();
    support::Client::new(&node).text("SET {k}0 0");
    let script = "local names = {} for number = 1, 1001 do names[number] = '' end
        local found = 0
        for thousand = 0, 99 do
            for number = 1, 1001 do names[number] = KEYS[1] .. thousand * 1001 + number end
            found = found + redis.call('EXISTS', unpack(names))
        end
        return found";
    let mut written = 0;
    let reply = interleave(&node, &["EVAL", script, "1", "{k}"], || {
        written += usize::from(try_set(&node, &format!("{{k}}{}", 100_100 - written), 0));
    });
    assert_eq!(reply, Reply::Integer(written as i64));
}

impl Client {
    async fn words(&mut self, words: &[&str]) -> Reply {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        let requests = [request(self.namespace, &words)];
        let serving = self.node.serve(&mut self.session, &requests);
        tokio::time::timeout(TIMEOUT, serving).await.expect("an answer").remove(0)
    }
}

#[test]
fn any_node_runs_a_script_at_the_leader_of_its_keys() {
    run(async {
        let mut world = World::new().await.split().await;
        for at in 0..3 {
            let (mut here, mut there) = (world.client(at), world.client((at + 1) % 3));
            here.call("DEL {q}a {q}b {q}c").await;
            assert_eq!(here.call("RPUSH {q}a 1 2 3").await, Reply::Integer(3));
            let digest = here.node.load_script(MOVE.as_bytes()).unwrap();
            let call = ["EVALSHA", &digest, "3", "{q}a", "{q}b", "{q}c"];
            assert_eq!(here.words(&call).await, Reply::bulk("3"), "the leader need not know it");
            assert_eq!(here.words(&["EVAL", MOVE, "3", "{q}a", "{q}b", "{q}c"]).await, Reply::bulk("2"));
            assert_eq!(
                there.call("LRANGE {q}b 0 -1").await,
                Reply::Array(vec![Reply::bulk("2"), Reply::bulk("3")])
            );
            assert_eq!(there.call("HLEN {q}c").await, Reply::Integer(2));
            let unknown = ["EVALSHA", "0123456789012345678901234567890123456789", "1", "a"];
            assert_eq!(code(&there.words(&unknown).await), "NOSCRIPT");
            let apart = ["EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", "2", "a", "b", "x"];
            assert_eq!(here.words(&apart).await, Reply::Ok);
            assert_eq!(
                here.words(&["EVAL", "return redis.call('GETDEL', 'a')", "1", "b"]).await,
                Reply::bulk("x")
            );
            assert_eq!(
                there.words(&["EVAL", "return {ARGV[1], {{1}}}", "0", "x"]).await,
                Reply::Array(vec![
                    Reply::bulk("x"),
                    Reply::Array(vec![Reply::Array(vec![Reply::Integer(1)])]),
                ])
            );
            here.call("SET {q}long here").await;
            let long = ["EVAL", LONG, "2", "{q}long", "{q}copy"];
            assert_eq!(there.words(&long).await, Reply::bulk("here"));
            assert_eq!(here.call("GET {q}copy").await, Reply::bulk("here"));
            transaction(&mut there, &digest).await;
        }
        for at in 0..3 {
            world.node(at).flush().unwrap();
            world.restart(at);
        }
        let mut client = world.client(0);
        let known = ["EVAL", "return redis.call('HLEN', KEYS[1])", "1", "{q}c"];
        assert_eq!(client.words(&known).await, Reply::Integer(3));
    });
}

async fn transaction(client: &mut Client, digest: &str) {
    let line = format!("EVALSHA {digest} 3 {{q}}a {{q}}b {{q}}c · LLEN {{q}}a");
    // This node has not seen the script yet.
    let served = client.exec(&line, &kvorum_node::Watched::new()).await;
    let TransactionOutcome::Done(replies) = served else { panic!("{served:?}") };
    assert_eq!(replies.len(), 2);
    client.node.load_script(MOVE.as_bytes()).unwrap();
    let TransactionOutcome::Done(replies) = client.exec(&line, &kvorum_node::Watched::new()).await else {
        panic!("no replies");
    };
    assert_eq!(list(&Reply::Array(replies))[1], Reply::Integer(0));
}
