//! `OBJECT IDLETIME` grows while a key is unused, and never exceeds the time since its last use.

use crate::client::{Client, TestServer, encode, start};
use crate::cluster::Cluster;
use crate::eviction::{number, pipeline};
use kvorum_testkit::{until, until_some};
use tokio::time::Instant;

fn assert_used_since(client: &mut Client, key: &str, used_at: Instant) {
    let idle: u64 = until_some("the key has a leader", || {
        client.call(&format!("OBJECT IDLETIME {key}")).trim_matches([':', '|']).parse().ok()
    });
    assert!(idle <= used_at.elapsed().as_secs_f64().round() as u64, "{key} is idle for {idle} s");
}

fn check_idle_times(server: &TestServer) {
    let mut client = server.connect();
    let written_at = Instant::now();
    client.script(&[("MSET idle 1 a 1 b 1 c 1 d 1", "+OK|"), ("OBJECT IDLETIME absent", "$-1|")]);
    assert_used_since(&mut client, "idle", written_at);
    until("the key becomes idle", || number(&mut client, "OBJECT IDLETIME idle") >= 2);

    let block = ["MULTI", "OBJECT IDLETIME idle", "EXEC"].map(str::to_owned);
    let reply = pipeline(&mut client, &block).pop().unwrap();
    assert!(reply.starts_with("*1|:") && reply != "*1|:0|", "{reply}");

    for steps in [1, 1_000_000] {
        let script =
            format!("for i = 1, {steps} do end return redis.call('OBJECT', 'IDLETIME', KEYS[1]) >= 2");
        client.send(&encode(&[b"EVAL", script.as_bytes(), b"1", b"idle"]));
        assert_eq!(client.reply(), ":1|", "{script}");
    }

    // Pipelines of reads and writes of strings have their own paths.
    for (key, line) in
        [("a", "GET a"), ("b", "SET b 2"), ("c", "INCR c"), ("d", "EVAL redis.call('GET','d') 0")]
    {
        let used_at = Instant::now();
        pipeline(&mut client, &vec![line.to_owned(); 16]);
        assert_used_since(&mut client, key, used_at);
    }
}

/// Regression: only namespaces that evict recorded uses, and the command was refused.
#[test]
fn idle_times_follow_the_uses_of_keys() {
    check_idle_times(&start());
    check_idle_times(Cluster::new().server(1));
}

#[test]
fn idle_times_start_again_at_a_new_leader() {
    let cluster = Cluster::new();
    let mut client = cluster.connect(0);
    client.script(&[("MSET a 1 b 1 c 1 d 1", "+OK|")]);
    until("the keys become idle", || number(&mut client, "OBJECT IDLETIME a") >= 2);

    // With four groups, each of these keys is in another one.
    cluster.regroup(4);
    let used_at = Instant::now();
    client.script(&[("TOUCH a b c d", ":4|")]);
    cluster.regroup(1);

    for key in ["a", "b", "c", "d"] {
        assert_used_since(&mut client, key, used_at);
    }
}

/// Regression: a read of the past recorded its own time, which made a busy key look idle if that was a minute ago.
#[test]
fn a_read_of_the_past_records_the_present_as_its_time() {
    let server = start();
    let mut client = server.connect();
    client.script(&[("NAMESPACE SET 0 history 1h", "+OK|"), ("SET k 1", "+OK|")]);
    let cursor = crate::history::present(&mut client);
    until("the key becomes idle", || number(&mut client, "OBJECT IDLETIME k") >= 2);

    let used_at = Instant::now();
    client.script(&[(&format!("ASOF CURSOR {cursor}"), "+OK|"), ("GET k", "$1|1|"), ("ASOF NOW", "+OK|")]);
    assert_used_since(&mut client, "k", used_at);
}

fn check_reaped_hashes(server: &TestServer) {
    let mut client = server.connect();
    let cases = [("{h}1", "REAP {h}1"), ("{h}2", "EVAL return(redis.call('REAP',KEYS[1])) 1 {h}2")];
    for (key, _) in cases {
        assert_eq!(client.call(&format!("HSET {key} a 1 b 2")), ":2|");
        assert_eq!(client.call(&format!("HPEXPIRE {key} 100 FIELDS 1 a")), "*1|:1|");
    }

    for (key, reap) in cases {
        let idle_time = format!("OBJECT IDLETIME {key}");
        until("the hash becomes idle", || number(&mut client, &idle_time) >= 2);

        // The node's own sweep may have removed the field already.
        assert!(number(&mut client, reap) <= 1, "{reap}");
        assert!(number(&mut client, &idle_time) >= 2, "{reap}");
    }
}

/// Regression test: every write counted as a use of its key, even that of a command with `KEEPS_IDLE`.
#[test]
fn removing_expired_fields_is_no_use_of_a_hash() {
    check_reaped_hashes(&start());
    check_reaped_hashes(Cluster::new().server(1));
}
