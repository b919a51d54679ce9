//! Whether a script or transaction succeeds depends neither on how long it runs nor on what other clients write.

use crate::client::{Client, TestServer, encode, start};
use crate::cluster::Cluster;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Lua code that exceeds the budget of a script under the latches.
const DELAY: &str = "for i = 1, 1e6 do end";

pub(crate) fn eval(client: &mut Client, script: &str, keys: &[&str]) -> String {
    let count = keys.len().to_string();
    let words: Vec<&[u8]> = ["EVAL", script, &count].iter().chain(keys).map(|word| word.as_bytes()).collect();
    client.send(&encode(&words));
    client.reply()
}

pub(crate) fn on_one_node_and_on_three(test: impl Fn(&TestServer)) {
    test(&start());
    test(Cluster::new().server(1));
}

/// Runs `test` while another client repeats a pipeline of eight copies of `write`. Returns the number of its writes.
fn beside_a_writer(server: &TestServer, write: &str, test: impl FnOnce() + Send) -> usize {
    let words: Vec<&[u8]> = write.split(' ').map(str::as_bytes).collect();
    let (mut writer, pipeline, mut count) = (server.connect(), encode(&words).repeat(8), 0);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let tested = scope.spawn(test);
        while !is_over.swap(tested.is_finished(), Relaxed) {
            writer.send(&pipeline);
            for reply in (0..8).map(|_| writer.reply()) {
                assert!(!reply.starts_with('-'), "{reply}");
                count += 1;
            }
        }
    });
    count
}

/// Regression: a long script was only validated, and failed with `BUSY` after four lost attempts.
#[test]
fn a_long_script_finishes_although_its_key_keeps_changing() {
    on_one_node_and_on_three(|server| {
        let (mut client, script) =
            (server.connect(), format!("redis.call('INCR', KEYS[1]) {DELAY} return 1"));
        let writes = beside_a_writer(server, "INCR n", || {
            (0..5).for_each(|_| assert_eq!(eval(&mut client, &script, &["n"]), ":1|"));
        });
        client.script(&[("INCRBY n 0", &format!(":{}|", writes + 5))]);
    });
}

/// Regression: a scan of all keys in a transaction or script failed with `BUSY` if others kept writing.
#[test]
fn all_keys_are_read_atomically_although_others_keep_writing() {
    on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        let fill = "for i = 1, 5000 do redis.call('SET', ARGV[1] .. i, 1) end";
        for prefix in ["a", "b", "c", "d"] {
            client.send(&encode(&[b"EVAL", fill.as_bytes(), b"0", prefix.as_bytes()]));
            assert_eq!(client.reply(), "$-1|");
        }
        beside_a_writer(server, "SET a1 2", || {
            for _ in 0..3 {
                client.script(&[("MULTI", "+OK|"), ("DBSIZE", "+QUEUED|"), ("EXEC", "*1|:20000|")]);
                assert_eq!(eval(&mut client, "return #redis.call('KEYS', '*5000')", &[]), ":4|");
            }
        });
    });
}

/// Regression: a long script was refused after a write of its transaction, which was stored nevertheless.
#[test]
fn a_long_script_sees_the_earlier_writes_of_its_transaction() {
    on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        let members: String = (0..600).map(|member| format!(" m{member}")).collect();
        let (create, add) = (format!("SADD new{members}"), "SADD new more");
        for (write, script, reply) in [
            ("SET a 1", "return 7", ":7|"),
            ("SET a 2 EX 1000", "return redis.call('INCR', 'a')", ":3|"),
            ("DEL a", "return redis.call('EXISTS', 'a')", ":0|"),
            ("SET b 1", "return redis.call('KEYS', '*')", "*1|$1|b|"),
            (&create, "return redis.call('SISMEMBER', 'new', 'm7')", ":1|"),
            (add, "return #redis.call('SMEMBERS', 'new')", ":601|"),
            ("XADD log * field 1", "return redis.call('DBSIZE')", ":3|"),
            ("XADD log * field 2", "return #redis.call('XRANGE', 'log', '-', '+')", ":2|"),
            ("FLUSHDB", "redis.call('SET', 'c', 1) return redis.call('DBSIZE')", ":1|"),
        ] {
            client.script(&[("MULTI", "+OK|"), (write, "+QUEUED|")]);
            assert_eq!(eval(&mut client, &format!("{DELAY} {script}"), &[]), "+QUEUED|");
            let replies = client.call("EXEC");
            assert!(replies.starts_with("*2|") && replies.ends_with(reply), "{script}: {replies}");
        }
        client.script(&[("MULTI", "+OK|")]);
        for _ in 0..3 {
            eval(&mut client, &format!("{DELAY} return redis.call('INCR', KEYS[1])"), &["c"]);
        }
        client.script(&[("EXEC", "*3|:2|:3|:4|")]);
    });
}

/// Regression: commands that use versions were refused once a script had become long.
#[test]
fn a_long_script_uses_versions() {
    on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        let written = eval(&mut client, &format!("{DELAY} return redis.call('SETV', KEYS[1], 1)"), &["k"]);
        assert_eq!(client.call("GETV k"), format!("*3|$1|1|{written}$6|stable|"));
        assert_eq!(
            eval(&mut client, &format!("{DELAY} return redis.call('GETV', KEYS[1])[2]"), &["k"]),
            written
        );
    });
}

/// Regression: the value was read and then written on condition that it was unchanged, which a busy key never is.
#[test]
fn a_key_is_copied_to_another_database_although_it_keeps_changing() {
    on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        client.script(&[("SET hot 0", "+OK|")]);
        beside_a_writer(server, "INCR hot", || {
            (0..30).for_each(|_| client.script(&[("COPY hot copy DB 1 REPLACE", ":1|")]));
        });
    });
}

/// Regression: the first script stored another time in each evaluation, so the second one never saw the same writes.
#[test]
fn a_script_that_reads_all_keys_may_follow_one_that_stores_the_time() {
    on_one_node_and_on_three(|server| {
        let (mut client, second) =
            (server.connect(), format!("{DELAY} redis.call('GET', 't') return redis.call('DBSIZE')"));
        client.script(&[("MULTI", "+OK|")]);
        eval(&mut client, "return redis.call('SET', KEYS[1], table.concat(redis.call('TIME')))", &["t"]);
        eval(&mut client, &second, &["t"]);
        client.script(&[("EXEC", "*2|+OK|:1|")]);
    });
}

/// Regression: a leader ran all short scripts of a pipeline without releasing its latch, until their request timed out.
#[test]
fn a_leader_pauses_within_a_pipeline_of_scripts_that_take_long_together() {
    let busy = "local begun, text = os.clock(), string.rep('x', 20000) while os.clock() - begun < 0.006 do redis.sha1hex(text) end \
        return redis.call('INCR', KEYS[1])";
    let cluster = Cluster::new();
    let mut client = cluster.connect(1);
    client.script(&[("SET first 1", "+OK|")]);
    let scripts = encode(&[b"EVAL", busy.as_bytes(), b"1", b"n"]).repeat(12);
    client.send(&[encode(&[b"SET", b"first", b"1"]), scripts, encode(&[b"SET", b"last", b"1"])].concat());
    let replies: Vec<String> = (0..14).map(|_| client.reply()).collect();
    assert!(
        replies[1..13].iter().eq(&(1..=12).map(|count| format!(":{count}|")).collect::<Vec<_>>()),
        "{replies:?}"
    );
    // The version of a value is the position of its log entry.
    assert_ne!(client.call("GETV first"), client.call("GETV last"));
}
