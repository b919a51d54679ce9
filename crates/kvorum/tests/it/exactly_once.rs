//! The clients of the surviving nodes do not notice that a leader dies, whatever they have in flight.

use crate::administration::get;
use crate::cluster::{Cluster, call_with_retry, wait_formed};
use crate::process::{Client, Node, Reply, encode};
use kvorum_testkit::{sized, until};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

/// The number of times that a pipeline repeats its commands.
const DEPTH: i64 = 20;

const INCREMENT: &str = "return redis.call('INCR', KEYS[1])";

fn leader(node: &Node) -> Option<usize> {
    let status = get(node, "/v1/cluster");
    let group = status["groups"].as_array()?.iter().find(|group| group["namespace"] == "0")?;
    let has_all_replicas = group["members"].as_array()?.len() == 3;
    group["leader"].as_str().filter(|_| has_all_replicas)?.strip_prefix('n')?.parse().ok()
}

/// Sends pipelines until `is_over`. Each reply shows that all commands before it have run exactly once.
fn count(mut client: Client, name: &str, rounds: &AtomicUsize, is_over: &AtomicBool) {
    let (counter, list, mut next) = (format!("{name}:counter"), format!("{name}:list"), 0);
    while !is_over.load(SeqCst) {
        let (mut pipeline, mut expected) = (Vec::new(), Vec::new());
        for _ in 0..DEPTH {
            let (text, queued) = ((next + 1).to_string(), Reply::Simple("QUEUED".to_owned()));
            let in_block = Reply::Array(vec![Reply::Integer(next + 3), Reply::Integer(1)]);
            for (words, reply) in [
                (&["INCR", &counter][..], Reply::Integer(next + 1)),
                (&["EVAL", INCREMENT, "1", &counter], Reply::Integer(next + 2)),
                (&["SETNX", &counter, "0"], Reply::Integer(0)),
                (&["MULTI"], Reply::ok()),
                (&["INCR", &counter], queued.clone()),
                (&["RPUSH", &list, &text], queued),
                (&["EXEC"], in_block),
                (&["PUBLISH", "news", "-"], Reply::Integer(0)),
                (&["LPOP", &list], Reply::bulk(&text)),
                (&["SET", name, &text], Reply::ok()),
                (&["GET", name], Reply::bulk(&text)),
            ] {
                pipeline.extend(encode(words));
                expected.push(reply);
            }
            next += 3;
        }
        client.send(&pipeline).expect("an open connection");
        for reply in expected {
            assert_eq!(client.read().expect("a reply"), reply, "{name}");
        }
        rounds.fetch_add(1, SeqCst);
    }
}

/// Sends single writes until `is_over`. Those of several connections share a call.
fn set(mut client: Client, name: &str, is_over: &AtomicBool) {
    for number in (0_u64..).take_while(|_| !is_over.load(SeqCst)) {
        assert_eq!(client.call(&["SET", name, &number.to_string()]), Reply::ok());
        assert_eq!(client.call(&["GET", name]), Reply::bulk(&number.to_string()));
    }
}

/// Regression test: only one write of a forwarded pipeline had a request id, and only up to a certain rate. The others
/// got `UNKNOWN` when the leader died.
#[test]
fn deep_pipelines_run_exactly_once_while_leaders_are_killed() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    assert_eq!(call_with_retry(&mut nodes[0].connect(), &["SET", "first", "1"]), Reply::ok());
    for kill in 0..sized(1, 3) {
        let mut victim = None;
        until("the group has three replicas", || {
            victim = leader(&nodes[0]);
            victim.is_some_and(|victim| {
                crate::administration::kvorum(&nodes[0], &format!("cluster may-stop n{victim}")).is_ok()
            })
        });
        let victim = victim.expect("a leader");
        let leader = nodes.remove(victim);
        let (rounds, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
        std::thread::scope(|scope| {
            let spawn = |at: usize| {
                let (client, rounds, is_over) = (nodes[at % 2].connect(), &rounds, &is_over);
                scope.spawn(move || count(client, &format!("{kill}:{at}"), rounds, is_over))
            };
            let clients: Vec<_> = (0..6).map(spawn).collect();
            for at in 0..6 {
                let (client, is_over) = (nodes[at % 2].connect(), &is_over);
                scope.spawn(move || set(client, &format!("single:{at}"), is_over));
            }
            let wait_for_rounds = || {
                let wanted = rounds.load(SeqCst) + 20;
                until("the clients go on", || {
                    rounds.load(SeqCst) >= wanted || clients.iter().any(|one| one.is_finished())
                });
            };
            wait_for_rounds();
            leader.kill();
            wait_for_rounds();
            is_over.store(true, SeqCst);
        });
        nodes.insert(victim, cluster.start(victim));
        wait_formed(&nodes);
    }
}

/// Regression test: `XREAD BLOCK` took the id like a blocking pop, so the retry of the next write ran again. A malformed
/// `MOVE` left its id to the next write instead.
#[test]
fn a_request_id_goes_to_the_next_write() {
    let folder = tempfile::tempdir().unwrap();
    let standalone = Node::start(folder.path(), &[]);
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    wait_formed(&nodes);

    for node in [&standalone, &nodes[0]] {
        let mut client = node.connect();
        call_with_retry(&mut client, &["SET", "n", "0"]);

        for (id, between, counts) in [
            ("read", &["XREAD", "BLOCK", "1", "STREAMS", "s", "$"][..], [1, 1]),
            ("move", &["MOVE", "n", "nowhere"], [2, 3]),
        ] {
            assert_eq!(client.call(&["CLIENT", "REQUESTID", id]), Reply::ok());
            client.call(between);
            let first = client.call(&["INCR", "n"]);

            assert_eq!(client.call(&["CLIENT", "REQUESTID", id]), Reply::ok());
            let second = client.call(&["INCR", "n"]);
            assert_eq!([first, second], counts.map(Reply::Integer), "after {between:?}");
        }
    }
}

/// Regression test: a pop that a pause had delayed still got the grace period of a new one, and so took an element for a
/// client that had left long before.
#[test]
fn a_pop_takes_nothing_for_a_client_that_has_left_during_a_pause() {
    let folder = tempfile::tempdir().unwrap();
    let standalone = Node::start(folder.path(), &[]);
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    wait_formed(&nodes);

    for node in [&standalone, &nodes[0]] {
        let mut admin = node.connect();
        call_with_retry(&mut admin, &["LPUSH", "queue", "job"]);
        assert_eq!(admin.call(&["CLIENT", "PAUSE", "600000", "WRITE"]), Reply::ok());

        let mut consumer = node.connect();
        consumer
            .send(&[encode(&["CLIENT", "SETNAME", "consumer"]), encode(&["BRPOP", "queue", "0"])].concat())
            .unwrap();
        assert_eq!(consumer.read().unwrap(), Reply::ok());
        drop(consumer);

        assert_eq!(admin.call(&["CLIENT", "UNPAUSE"]), Reply::ok());
        until(
            "the consumer is gone",
            || !matches!(admin.call(&["CLIENT", "LIST"]), Reply::Bulk(list) if String::from_utf8_lossy(&list).contains("consumer")),
        );
        assert_eq!(admin.call(&["LLEN", "queue"]), Reply::Integer(1));
    }
}
