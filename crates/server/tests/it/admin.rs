//! Administrative commands.

use crate::client::{Client, encode, start, start_on, start_with};
use crate::cluster::Cluster;
use kvorum_node::{Node, NodeSettings};
use kvorum_testkit::until;
use std::sync::Arc;

fn id(client: &mut Client) -> String {
    client.call("CLIENT ID").trim_matches([':', '|']).to_owned()
}

#[test]
fn client_kill_supports_every_filter() {
    let server = start();
    let mut admin = server.connect();
    admin.script(&[
        ("CLIENT KILL 1.1.1.1:1", "-ERR No such client|"),
        ("CLIENT KILL ID 0", "-ERR client-id should be greater than 0|"),
        ("CLIENT KILL ID 999", ":0|"),
        ("CLIENT KILL TYPE other", "-ERR Unknown client type 'other'|"),
        ("CLIENT KILL USER alice", "-ERR No such user 'alice'|"),
        ("CLIENT KILL foo bar", "-ERR syntax error|"),
        ("CLIENT KILL TYPE normal", ":0|"),
    ]);
    let mut other = server.connect();
    let address = {
        let line = other.call("CLIENT INFO");
        line.split(" addr=").nth(1).unwrap().split(' ').next().unwrap().to_owned()
    };
    assert_eq!(admin.call(&format!("CLIENT KILL {address}")), "+OK|");
    other.is_closed();
    let mut other = server.connect();
    let killed = id(&mut other);
    assert_eq!(admin.call(&format!("CLIENT KILL ID {killed} TYPE pubsub")), ":0|", "all must fit");
    assert_eq!(admin.call(&format!("CLIENT KILL ID {killed} USER default")), ":1|");
    other.is_closed();
    let mut subscriber = server.connect();
    subscriber.call("SUBSCRIBE a");
    assert_eq!(admin.call("CLIENT KILL TYPE pubsub SKIPME yes"), ":1|");
    subscriber.is_closed();
    let mut old = server.connect();
    let old_id = id(&mut old);
    assert_eq!(admin.call("CLIENT KILL MAXAGE 0"), "-ERR maxage should be greater than 0|");
    assert_eq!(admin.call("CLIENT KILL MAXAGE 100000"), ":0|");
    until("the client is old enough", || admin.call(&format!("CLIENT KILL ID {old_id} MAXAGE 1")) != ":0|");
    old.is_closed();
    let own = id(&mut admin);
    assert_eq!(admin.call(&format!("CLIENT KILL ID {own}")), ":0|");
    assert_eq!(admin.call(&format!("CLIENT KILL ID {own} SKIPME no")), ":1|");
    admin.is_closed();
}

#[test]
fn paused_clients_wait_until_the_pause_ends() {
    let server = start();
    let (mut admin, mut client) = (server.connect(), server.connect());
    admin.script(&[
        ("CLIENT PAUSE -1", "-ERR timeout is negative|"),
        ("CLIENT PAUSE x", "-ERR timeout is not an integer or out of range|"),
        ("CLIENT PAUSE 1 some", "-ERR CLIENT PAUSE mode must be WRITE or ALL|"),
        ("CLIENT PAUSE 86400000 WRITE", "+OK|"),
    ]);
    client.script(&[("GET a", "$-1|"), ("MULTI", "+OK|"), ("INCR a", "+QUEUED|")]);
    client.send(b"EXEC\r\n");
    // If `CLIENT PAUSE` did not delay the transaction, its write would be visible to these reads.
    admin.script(&[("GET a", "$-1|"), ("GET a", "$-1|"), ("CLIENT UNPAUSE", "+OK|")]);
    assert_eq!(client.reply(), "*1|:1|");
    admin.script(&[("CLIENT PAUSE 50", "+OK|"), ("GET a", "$1|1|")]);
}

// Regression: every `EVAL` and `FCALL` counted as a write, and delayed clients did not count as blocked.
#[test]
fn a_pause_of_writes_delays_only_scripts_that_may_write() {
    let server = start();
    let (mut admin, mut client) = (server.connect(), server.connect());
    let library = b"#!lua name=\"lib\"\nredis.register_function{function_name='f', flags={'no-writes'}, \
                    callback=function() return 2 end}";
    client.send(&encode(&[b"FUNCTION", b"LOAD", library]));
    assert_eq!(client.reply(), "$3|lib|");
    assert_eq!(admin.call("CLIENT PAUSE 86400000 WRITE"), "+OK|");
    client.send(&encode(&[b"EVAL", b"#!lua flags=no-writes\nreturn 1", b"0"]));
    assert_eq!(client.reply(), ":1|");
    client.script(&[("MULTI", "+OK|"), ("FCALL f 0", "+QUEUED|"), ("EXEC", "*1|:2|")]);
    client.send(&encode(&[b"EVAL", b"return 3", b"0"]));
    until("the client is blocked", || admin.call("INFO clients").contains("|blocked_clients:1|"));
    assert!(admin.call("CLIENT LIST").contains(" flags=b "));
    assert_eq!(admin.call("CLIENT UNPAUSE"), "+OK|");
    assert_eq!(client.reply(), ":3|");
}

#[test]
fn client_reply_suppresses_replies() {
    let server = start();
    let mut client = server.connect();
    client.send(b"CLIENT REPLY SKIP\r\nSET a 1\r\nINCR a\r\nCLIENT REPLY OFF\r\nINCR a\r\nPING\r\nNONE\r\nKEYS *\r\nCLIENT REPLY SKIP\r\n");
    client.send(b"INCR a\r\nCLIENT REPLY ON\r\nGET a\r\n");
    assert_eq!([client.reply(), client.reply(), client.reply()], [":2|", "+OK|", "$1|4|"]);
    assert_eq!(client.call("CLIENT REPLY x"), "-ERR syntax error|");
}

/// Regression test: a second `MONITOR` replaced the registration of the first, and ended both.
#[test]
fn a_repeated_monitor_keeps_monitoring() {
    let server = start();
    let mut watcher = server.connect();
    assert_eq!(watcher.call("MONITOR"), "+OK|");
    assert_eq!(watcher.call("MONITOR"), "+OK|");

    server.connect().call("GET marker");
    let line = watcher.reply();
    assert!(line.contains(r#""GET" "marker""#), "{line}");
}

/// Regression test: scripts have the flag `skip_monitor`, although Redis shows them.
#[test]
fn monitor_shows_the_call_of_a_script() {
    let server = start();
    let mut watcher = server.connect();
    assert_eq!(watcher.call("MONITOR"), "+OK|");

    server.connect().script(&[("EVAL return(1) 0", ":1|"), ("PING", "+PONG|")]);
    let line = watcher.reply();
    assert!(line.contains(r#""EVAL" "return(1)""#), "{line}");
}

#[test]
fn monitor_shows_commands_but_no_passwords() {
    let server = start();
    let (mut watcher, mut client) = (server.connect(), server.connect());
    assert_eq!(watcher.call("MONITOR"), "+OK|");
    client.script(&[
        ("SELECT 2", "+OK|"),
        ("SET a \"b", "+OK|"),
        ("CONFIG SET requirepass top-secret", "+OK|"),
    ]);
    client.call("AUTH top-secret");
    client.call("HELLO 2 AUTH default top-secret");
    client.script(&[("CONFIG SET requirepass ", "+OK|"), ("PING", "+PONG|")]);
    let mut seen = String::new();
    while !seen.contains("PING") {
        let line = watcher.reply();
        assert!(line.starts_with('+') && line.contains(" 127.0.0.1:"), "{line}");
        seen += line.split_once("] ").unwrap().1;
    }
    assert!(!seen.contains("secret"), "{seen}");
    let wanted = r#""SELECT" "2"|"SET" "a" "\"b"|"AUTH" "(redacted)"|"HELLO" "2" "AUTH" "(redacted)" "(redacted)"|"PING"|"#;
    assert_eq!(seen, wanted);
    assert!(client.call("CLIENT LIST").contains(" flags=O "));
}

/// Regression test: the entries of a stream were sampled where a list has its elements, so their values did not count.
#[test]
fn the_memory_usage_of_a_stream_includes_its_values() {
    let server = start();
    let mut client = server.connect();
    for _ in 0..10 {
        client.call(&format!("XADD stream * field {}", "x".repeat(1000)));
    }

    let reply = client.call("MEMORY USAGE stream");
    let bytes: usize = reply.trim_matches([':', '|']).parse().unwrap();
    assert!((10_000..12_000).contains(&bytes), "{bytes}");
}

/// Regression test: the pages that a sparse bitmap does not store were counted too.
#[test]
fn the_memory_usage_of_a_sparse_bitmap_leaves_out_its_gaps() {
    crate::long_scripts::on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        // The later rounds have more pages than the default number of samples.
        for pages in 1..=8 {
            client.script(&[(&format!("SETBIT bitmap {} 1", pages * 5_000_000), ":0|")]);

            let reply = client.call("MEMORY USAGE bitmap");
            let bytes: usize = reply.trim_matches([':', '|']).parse().unwrap();
            assert!(bytes < pages * 20_000, "{bytes} bytes for {pages} pages");
        }

        // One leading gap says nothing about the rest.
        client.script(&[("SETBIT late 0 1", ":0|")]);
        assert_eq!(client.call(&format!("SETRANGE late 4000000 {}", "x".repeat(1_000_000))), ":5000000|");
        let bytes: usize = client.call("MEMORY USAGE late").trim_matches([':', '|']).parse().unwrap();
        assert!((500_000..1_500_000).contains(&bytes), "{bytes}");
    });
}

#[test]
fn introspection_commands_describe_the_server() {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    let mut settings = NodeSettings::new(folder.path().join("data"));
    // `MEMORY DOCTOR` measures the whole process, which also contains the servers of other tests.
    settings.memory_bytes = 4 << 30;
    let server = start_on(Node::open(settings).unwrap(), folder, |_| {});
    let mut client = server.connect();
    assert!(client.call("ROLE").starts_with("*3|$6|master|:"));
    client.script(&[("SET a hello", "+OK|"), ("MEMORY USAGE a", ":46|"), ("MEMORY USAGE none", "$-1|")]);
    client.script(&[("MEMORY USAGE a SAMPLES x", "-ERR value is not an integer or out of range|")]);
    assert!(client.call("MEMORY STATS").contains("|total.allocated|"));
    assert!(client.call("MEMORY DOCTOR").contains("All is well"));
    client.script(&[("MEMORY PURGE", "+OK|"), ("LATENCY LATEST", "*0|"), ("LATENCY RESET", ":0|")]);
    assert!(
        client.call("LATENCY HISTOGRAM set").starts_with("*2|$3|set|*4|$5|calls|:1|$14|histogram_usec|*2|:")
    );
    assert_eq!(client.call("CONFIG RESETSTAT"), "+OK|");
    assert_eq!(client.call("CONFIG REWRITE"), "-ERR The server is running without a config file|");
    assert_eq!(client.call("LATENCY HISTOGRAM set"), "*0|");
    assert!(client.call("DEBUG SLEEP 0").starts_with("-ERR DEBUG command not allowed."));
    assert!(client.call("DEBUG OBJECT a").starts_with("-ERR DEBUG command not allowed."));
}

/// Regression test: a transaction that arrived whole was forwarded without the check for `DEBUG`.
#[test]
fn debug_is_refused_in_a_pipelined_transaction() {
    let cluster = Cluster::new();
    let standalone = start();

    for server in cluster.running().chain([&standalone]) {
        let mut client = server.connect();
        client.script(&[("SET a 1", "+OK|")]);

        let commands = [encode(&[b"MULTI"]), encode(&[b"DEBUG", b"OBJECT", b"a"]), encode(&[b"EXEC"])];
        client.send(&commands.concat());
        assert_eq!(client.reply(), "+OK|");
        assert!(client.reply().starts_with("-ERR DEBUG command not allowed."));
        assert!(client.reply().starts_with("-EXECABORT"));
    }
}

/// Regression test: only `INFO` counted the keys, so the reply had the number as of the last `INFO`.
#[test]
fn memory_stats_counts_the_keys() {
    let server = start_with(|_| {});
    let mut client = server.connect();
    client.script(&[("MSET a 1 b 2 c 3", "+OK|")]);

    let stats = client.call("MEMORY STATS");
    assert!(stats.contains("|keys.count|:3|"), "{stats}");
}

#[test]
fn slow_commands_are_recorded_if_the_latency_monitor_is_enabled() {
    let server = start_with(|settings| settings.debug_commands = true);
    let mut client = server.connect();
    client.script(&[
        ("DEBUG SLEEP 0.001", "+OK|"),
        ("SET a 12", "+OK|"),
        ("DEBUG SLEEP x", "-ERR value is not a valid float|"),
    ]);
    assert!(
        client
            .call("DEBUG OBJECT a")
            .starts_with("+Value refcount:1 encoding:int serializedlength:2 version:")
    );
    assert_eq!(client.call("CONFIG SET latency-monitor-threshold 1"), "+OK|");
    // This script takes a few milliseconds. A longer one would run on another thread, where the latency
    // monitor does not measure it.
    let script = "for i = 1, 20 do string.rep('x', 100000) end return 1";
    while client.call("LATENCY LATEST") == "*0|" {
        client.send(&crate::client::encode(&[b"EVAL", script.as_bytes(), b"0"]));
        assert_eq!(client.reply(), ":1|");
    }
    assert!(client.call("LATENCY HISTORY command").starts_with("*1|*2|:"));
    assert!(client.call("LATENCY GRAPH command").contains("command - high "));
    client.script(&[
        ("LATENCY RESET command", ":1|"),
        ("LATENCY GRAPH command", "-ERR No samples available for event 'command'|"),
    ]);
}

#[test]
fn slow_log_settings_can_be_changed_at_runtime() {
    // Regression: the slow log's settings were immutable, so tools that change them temporarily got an error.
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 2", "+OK|"),
        ("SET a 1", "+OK|"),
        ("GET a", "$1|1|"),
        ("GET a", "$1|1|"),
        ("SLOWLOG LEN", ":2|"),
        ("CONFIG SET slowlog-log-slower-than -1", "+OK|"),
        ("SLOWLOG RESET", "+OK|"),
        ("GET a", "$1|1|"),
        ("SLOWLOG LEN", ":0|"),
    ]);
    assert!(client.call("CONFIG SET slowlog-max-len 2000").ends_with("argument must be at most 1024|"));
    assert_eq!(
        client.call("CONFIG GET slowlog*"),
        "*4|$23|slowlog-log-slower-than|$2|-1|$15|slowlog-max-len|$1|2|"
    );
}

#[test]
fn loglevel_uses_the_level_names_of_redis() {
    let server = start();
    let mut client = server.connect();
    let shown = |word: &str| format!("*2|$8|loglevel|${}|{word}|", word.len());
    assert_eq!(client.call("CONFIG GET loglevel"), shown("notice"));
    for (set, word) in [("warning", "warning"), ("debug", "debug"), ("error", "warning"), ("Info", "notice")]
    {
        client.script(&[(&format!("CONFIG SET loglevel {set}"), "+OK|")]);
        assert_eq!(client.call("CONFIG GET loglevel"), shown(word), "{set}");
    }
    let refused = client.call("CONFIG SET loglevel loud");
    assert!(
        refused.contains("'loglevel'") && refused.contains("debug, verbose, notice, warning"),
        "{refused}"
    );
    assert_eq!(client.call("CONFIG GET loglevel"), shown("notice"), "nothing has changed");
}

#[test]
fn client_info_shows_the_client_flags() {
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("CLIENT NO-EVICT ON", "+OK|"),
        ("CLIENT NO-TOUCH ON", "+OK|"),
        ("CLIENT NO-TOUCH x", "-ERR syntax error|"),
    ]);
    assert!(client.call("CLIENT INFO").contains(" flags=eT "));
    client.script(&[("RESET", "+RESET|"), ("CLIENT TRACKING ON BCAST", "+OK|")]);
    let info = client.call("CLIENT INFO");
    assert!(info.contains(" flags=tB ") && info.contains(" redir=0 "), "{info}");
}
