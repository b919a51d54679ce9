//! Scripts that need the disk, and scripts in a cluster.

use crate::support;
use crate::world::{Client, TIMEOUT, World, code, list, request, run, text};
use kvorum_model::Reply;
use kvorum_node::TransactionOutcome;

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
