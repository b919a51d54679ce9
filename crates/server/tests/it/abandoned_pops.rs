//! Blocking commands whose clients leave while the commands wait for locks.

use crate::client::{Client, encode};
use crate::cluster::Cluster;
use std::time::{Duration, Instant};

/// Reads all keys of both groups, and so keeps the whole namespace locked until it is killed.
const LOCK_ALL: &[u8] = b"#!lua name=locks
    redis.register_function('lock_all', function()
        redis.call('DBSIZE') while true do end
    end)";

/// Each command with the way to add a job to its queue `%`, and to count the jobs that no client has taken.
const CONSUMERS: [[&str; 3]; 6] = [
    ["BRPOP % 0", "LPUSH % job", "LLEN %"],
    ["BLMPOP 0 1 % LEFT", "LPUSH % job", "LLEN %"],
    ["BZPOPMIN % 0", "ZADD % 1 job", "ZCARD %"],
    ["BLMOVE % {%}taken LEFT LEFT 0", "LPUSH % job", "LLEN %"],
    ["BRPOPLPUSH % taken 0", "LPUSH % job", "LLEN %"],
    ["XREADGROUP GROUP g c BLOCK 0 NOACK STREAMS % >", "XADD % * f v", "XREADGROUP GROUP g d STREAMS % >"],
];

fn send(client: &mut Client, line: &str) {
    client.send(&encode(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()));
}

#[expect(clippy::disallowed_methods, reason = "a deadline for waits on real nodes")]
fn until(client: &mut Client, line: &str, is_done: impl Fn(&str) -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while let reply = client.call(line)
        && !is_done(&reply)
    {
        assert!(Instant::now() < deadline, "{line}: {reply}");
    }
}

/// Regression test: an attempt that waited for a lock on the leader was still executed after its client had left.
#[test]
fn a_command_that_waits_for_a_lock_takes_nothing_after_its_client_has_left() {
    leave_while_waiting_for_a_lock(1);
}

#[test]
fn pipelined_pops_that_wait_for_a_lock_take_nothing_after_their_client_has_left() {
    leave_while_waiting_for_a_lock(3);
}

fn leave_while_waiting_for_a_lock(repetitions: usize) {
    let cluster = Cluster::new();
    let mut admins = [0, 1, 2].map(|at| cluster.connect(at));
    admins[0].script(&[("DEL a", ":0|")]);
    cluster.regroup(2);
    admins[0].send(&encode(&[b"FUNCTION", b"LOAD", LOCK_ALL]));
    assert_eq!(admins[0].reply(), "$5|locks|");
    // Each command is sent to each node, so also to the leader of its queue.
    let case = |at: usize| (at % 3, CONSUMERS[at / 3].map(|line| line.replace('%', &format!("q{at}"))));
    let cases = || (0..3 * CONSUMERS.len()).map(case);
    for (_, [_, add, _]) in cases() {
        assert!(!admins[0].call(&add).starts_with('-'), "{add}");
        if let ["XADD", stream, ..] = add.split(' ').collect::<Vec<_>>()[..] {
            admins[0].script(&[(&format!("XGROUP CREATE {stream} g 0"), "+OK|")]);
        }
    }
    let mut locker = cluster.connect(0);
    send(&mut locker, "FCALL lock_all 0");
    until(&mut admins[0], "FUNCTION STATS", |stats| stats.contains("lock_all"));
    let consumers = cases().map(|(node, [take, ..])| {
        let mut consumer = cluster.connect(node);
        // A repeated pop is forwarded as a block.
        let take = encode(&take.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        consumer.send(&take.repeat(repetitions));
        consumer
    });
    let consumers: Vec<Client> = consumers.collect();
    let blocked = |list: &str| list.matches("cmd=b").count() + list.matches("cmd=xreadgroup").count();
    for admin in &mut admins {
        until(admin, "CLIENT LIST", |list| blocked(list) == CONSUMERS.len());
    }
    drop(consumers);
    for admin in &mut admins {
        until(admin, "CLIENT LIST", |list| blocked(list) == 0);
        // Reads do not wait for these locks. They follow the cancellations to the leaders.
        cases()
            .for_each(|(_, [_, add, _])| _ = admin.call(&format!("TYPE {}", add.split(' ').nth(1).unwrap())));
    }
    admins[0].script(&[("FUNCTION KILL", "+OK|")]);
    assert!(locker.reply().starts_with('-'));
    for (node, [_, _, count]) in cases() {
        until(&mut admins[node], &count, |reply| reply == ":1|" || reply.starts_with("*1|"));
    }
}
