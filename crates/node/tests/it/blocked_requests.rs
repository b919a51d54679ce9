//! What happens while a request waits for another thread does not make its result outdated.

use crate::support::{Client, World, parse, request, show, try_open};
use kvorum_engine::fs::sim::SimFs;
use kvorum_node::{Fetched, Prefetch};
use std::sync::Arc;

const LONG_LOCK: &str =
    "EVAL for\x01i=1,1e6\x01do\x01end\x01return(redis.call('SET',KEYS[1],1,'NX','PX',700)) 1 lock";

/// Runs a pipeline whose first command blocks, and lets `unblock` do that work. `\x01` is a space within a word.
fn run_blocked(client: &mut Client, pipeline: &str, unblock: impl FnOnce(Prefetch) -> Fetched) -> String {
    let mut commands = parse(pipeline);
    for byte in commands.iter_mut().flatten().flatten().filter(|byte| **byte == 1) {
        *byte = b' ';
    }
    let words: Vec<Vec<&[u8]>> =
        commands.iter().map(|words| words.iter().map(Vec::as_slice).collect()).collect();
    let requests: Vec<_> = words.iter().map(|words| request(client.namespace, words)).collect();

    let progress = client.node.execute(&mut client.session, &requests, &mut Vec::new());
    assert_eq!(progress.executed, 0);
    client.session.resume(unblock(progress.blocked.unwrap()));

    client.pipeline(&commands).iter().map(show).collect::<Vec<_>>().join(" ")
}

/// Regression: a long script kept the time of its first attempt, however long it waited before or after its run.
#[test]
fn a_lock_that_a_long_script_sets_has_not_expired_in_a_queue() {
    for (before_ms, after_ms) in [(1000, 0), (0, 1000)] {
        let world = World::new();
        let mut client = Client::new(&world.open());
        client.run("SET first 1");

        let reply = run_blocked(&mut client, LONG_LOCK, |script| {
            world.clock.add(before_ms);
            let result = script.run();
            world.clock.add(after_ms);
            result
        });

        assert_eq!(reply, "OK");
        assert_eq!(client.text("PTTL lock; SET lock 2 NX"), "700 nil", "{before_ms} ms before its run");
    }
}

/// Regression: the time was older than the snapshot, so the result had keys that never existed together.
#[test]
fn a_command_over_all_keys_takes_its_time_with_its_snapshot() {
    let world = World::new();
    let node = world.open();
    let mut other = Client::new(&node);
    // With few keys, the command would need no other thread.
    other.pipeline(&Vec::from_iter((0..5_000).flat_map(|number| parse(&format!("SET key{number} 1")))));
    other.run("SET old 1 PX 100");

    let count = run_blocked(&mut Client::new(&node), "DBSIZE", |scan| {
        world.clock.add(1000);
        assert_eq!(other.text("GET old; SET new 1"), "nil OK");
        scan.run()
    });

    assert_eq!(count, "5001");
}

/// Regression: a value that was read ahead for a later command was used even if it had been overwritten since.
#[test]
fn reading_ahead_does_not_reorder_the_reads_of_a_pipeline() {
    let world = World::new();
    let fs = SimFs::new(1);
    let node = try_open(&world.settings, &world.clock, Arc::new(fs.clone())).unwrap();
    let mut writer = Client::new(&node);
    let padding = "x".repeat(40_000);
    writer.run(&format!("SET cold old{padding}; SET data old{padding}; SET flag old"));
    node.flush().unwrap();
    fs.set_cold_reads(1);

    let pipeline = "GETRANGE cold 0 2; GETRANGE flag 0 2; GETRANGE data 0 2";
    let replies = run_blocked(&mut Client::new(&node), pipeline, |read| {
        let fetched = read.run();
        writer.run(&format!("SET data new{padding}"));
        node.flush().unwrap();
        writer.run("SET flag new");
        fetched
    });

    assert_eq!(replies, "old new new");
}
