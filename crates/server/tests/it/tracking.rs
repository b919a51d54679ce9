//! Client-side caching: clients receive an invalidation when a key that they have read is written.

use crate::client::{Client, TestServer, start};
use crate::cluster::Cluster;
use crate::temporary_refusals::add_standby;
use kvorum_testkit::until;
use std::collections::BTreeSet;

fn connect_resp3(server: &TestServer) -> Client {
    let mut client = server.connect();
    assert!(client.call("HELLO 3").starts_with('%'));
    client
}

const ALL: &str = ">2|$10|invalidate|_|";

fn written(key: &str) -> String {
    format!(">2|$10|invalidate|*1|${}|{key}|", key.len())
}

#[test]
fn a_key_that_was_read_is_invalidated_once_when_it_is_written() {
    let server = start();
    let (mut reader, mut writer) = (connect_resp3(&server), server.connect());
    reader.script(&[
        ("CLIENT TRACKINGINFO", "%3|$5|flags|~1|$3|off|$8|redirect|:-1|$8|prefixes|*0|"),
        ("CLIENT GETREDIR", ":-1|"),
        ("CLIENT TRACKING ON", "+OK|"),
        ("CLIENT TRACKINGINFO", "%3|$5|flags|~1|$2|on|$8|redirect|:0|$8|prefixes|*0|"),
        ("GET a", "_|"),
        ("MGET b c", "*2|_|_|"),
    ]);
    writer.script(&[("SET other 1", "+OK|"), ("SET a 1", "+OK|"), ("SET a 2", "+OK|"), ("LPUSH c 1", ":1|")]);
    assert_eq!([reader.reply(), reader.reply()], [written("a"), written("c")]);
    assert_eq!(reader.call("GET a"), "$1|2|");
    writer.script(&[
        ("MULTI", "+OK|"),
        ("INCR a", "+QUEUED|"),
        ("INCR a", "+QUEUED|"),
        ("EXEC", "*2|:3|:4|"),
    ]);
    assert_eq!(reader.reply(), written("a"));
    // The client's own writes count, too; the invalidation follows the reply.
    reader.script(&[("GET a", "$1|4|"), ("SET a 5", "+OK|")]);
    assert_eq!(reader.reply(), written("a"));
    reader.script(&[("GET a", "$1|5|")]);
    assert_eq!(writer.call("FLUSHDB"), "+OK|");
    assert_eq!(reader.reply(), ALL);
    assert!(writer.call("INFO clients").contains("|tracking_clients:1|"));
    // A script may write keys that it does not declare.
    reader.script(&[("GET hidden", "_|")]);
    writer.send(&crate::client::encode(&[b"EVAL", b"return redis.call('set', 'hidden', 1)", b"0"]));
    assert_eq!(writer.reply(), "+OK|");
    assert_eq!(reader.reply(), written("hidden"));
    reader.script(&[
        ("GET soon", "_|"),
        ("CLIENT TRACKING OFF", "+OK|"),
        ("SET soon 1", "+OK|"),
        ("PING", "+PONG|"),
    ]);
}

#[test]
fn a_key_that_expires_is_invalidated() {
    let server = start();
    let (mut reader, mut writer) = (connect_resp3(&server), server.connect());
    assert_eq!(reader.call("CLIENT TRACKING ON"), "+OK|");
    assert_eq!(writer.call("SET a 1 PX 200"), "+OK|");
    assert_eq!(reader.call("GET a"), "$1|1|");
    assert_eq!(reader.reply(), written("a"));
    assert_eq!(reader.call("GET a"), "_|");
}

#[test]
fn tracking_options_behave_as_in_redis() {
    let server = start();
    let (mut reader, mut writer) = (connect_resp3(&server), server.connect());
    reader.script(&[
        ("CLIENT TRACKING x", "-ERR syntax error|"),
        ("CLIENT TRACKING ON PREFIX a", "-ERR PREFIX option requires BCAST mode to be enabled|"),
        ("CLIENT TRACKING ON REDIRECT 99999", "-ERR The client ID you want redirect to does not exist|"),
        ("CLIENT TRACKING ON OPTIN OPTOUT", "-ERR You can't specify both OPTIN mode and OPTOUT mode|"),
        ("CLIENT TRACKING ON OPTIN BCAST", "-ERR OPTIN and OPTOUT are not compatible with BCAST|"),
        (
            "CLIENT CACHING YES",
            "-ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode \
             enabled|",
        ),
        ("CLIENT TRACKING ON OPTIN", "+OK|"),
        (
            "CLIENT CACHING NO",
            "-ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.|",
        ),
        ("GET a", "_|"),
        ("CLIENT CACHING YES", "+OK|"),
        (
            "CLIENT TRACKINGINFO",
            "%3|$5|flags|~3|$2|on|$5|optin|$11|caching-yes|$8|redirect|:0|$8|prefixes|*0|",
        ),
        ("GET b", "_|"),
        ("GET c", "_|"),
    ]);
    writer.script(&[("MSET a 1 b 1 c 1", "+OK|")]);
    assert_eq!(reader.reply(), written("b"));
    reader.script(&[
        ("CLIENT TRACKING OFF", "+OK|"),
        ("CLIENT TRACKING ON OPTOUT NOLOOP", "+OK|"),
        ("CLIENT CACHING NO", "+OK|"),
        ("GET a", "$1|1|"),
        ("GET b", "$1|1|"),
        ("GET c", "$1|1|"),
        ("SET c 2", "+OK|"),
    ]);
    writer.script(&[("MSET a 2 b 2 c 2", "+OK|")]);
    assert_eq!(reader.reply(), written("b"));
    reader.script(&[
        ("CLIENT TRACKING OFF", "+OK|"),
        ("CLIENT TRACKING ON BCAST PREFIX user: PREFIX x", "+OK|"),
        ("CLIENT TRACKINGINFO", "%3|$5|flags|~2|$2|on|$5|bcast|$8|redirect|:0|$8|prefixes|*2|$5|user:|$1|x|"),
        (
            "CLIENT TRACKING ON BCAST PREFIX user:1",
            "-ERR Prefix 'user:1' overlaps with an existing prefix 'user:'. Prefixes for a single client must not overlap.|",
        ),
    ]);
    writer.script(&[("SET a 1", "+OK|"), ("SET user:1 1", "+OK|")]);
    assert_eq!(reader.reply(), written("user:1"));
}

#[test]
fn invalidations_can_be_redirected_to_another_connection() {
    let server = start();
    let (mut reader, mut listener, mut writer) = (connect_resp3(&server), server.connect(), server.connect());
    let id = listener.call("CLIENT ID").trim_matches([':', '|']).to_owned();
    listener.call("SUBSCRIBE __redis__:invalidate");
    reader.script(&[(&format!("CLIENT TRACKING ON REDIRECT {id}"), "+OK|"), ("GET a", "_|")]);
    assert_eq!(reader.call("CLIENT GETREDIR"), format!(":{id}|"));
    assert_eq!(writer.call("SET a 1"), "+OK|");
    assert_eq!(listener.reply(), "*3|$7|message|$20|__redis__:invalidate|*1|$1|a|");
    assert_eq!(reader.call("GET a"), "$1|1|");
    drop(listener);
    until("the redirection is broken", || reader.call("CLIENT TRACKINGINFO").contains("broken_redirect"));
    assert_eq!(writer.call("SET a 2"), "+OK|");
    assert_eq!(reader.reply(), format!(">2|$21|tracking-redir-broken|:{id}|"));
    // A RESP3 connection receives redirected invalidations without subscribing to a channel.
    let mut idle = connect_resp3(&server);
    let id = idle.call("CLIENT ID").trim_matches([':', '|']).to_owned();
    reader.script(&[(&format!("CLIENT TRACKING ON REDIRECT {id}"), "+OK|"), ("GET a", "$1|2|")]);
    assert_eq!(writer.call("SET a 3"), "+OK|");
    assert_eq!(idle.reply(), written("a"));
}

// Regression: the invalidations and keyspace events of `MOVE` were lost, and with key-miss notifications
// enabled `MOVE` moved nothing.
#[test]
fn move_and_a_flush_in_a_script_send_invalidations() {
    let server = start();
    let (mut reader, mut writer) = (connect_resp3(&server), server.connect());
    assert_eq!(writer.call("CONFIG SET notify-keyspace-events KEAm"), "+OK|");
    assert_eq!(writer.call("SET a 1"), "+OK|");
    reader.script(&[("CLIENT TRACKING ON", "+OK|"), ("GET a", "$1|1|")]);
    assert_eq!(writer.call("MOVE a 3"), ":1|");
    assert_eq!(reader.reply(), written("a"));
    reader.script(&[("GET b", "_|")]);
    writer.send(&crate::client::encode(&[b"EVAL", b"return redis.call('flushdb')", b"0"]));
    assert_eq!(writer.reply(), "+OK|");
    assert_eq!(reader.reply(), ALL);
}

/// Regression test: only the commands that flush invalidated all keys.
#[test]
fn dropping_a_namespace_invalidates_the_caches() {
    let cluster = Cluster::new();
    let standalone = start();

    for (reading, writing) in [(&standalone, &standalone), (cluster.server(0), cluster.server(1))] {
        let mut writer = writing.connect();
        writer.script(&[("NAMESPACE CREATE carts", "+OK|")]);

        for name in ["3", "carts"] {
            let select = format!("SELECT {name}");
            writer.script(&[(&select, "+OK|"), ("SET a 1", "+OK|"), ("SELECT 0", "+OK|")]);
            let mut reader = connect_resp3(reading);
            reader.script(&[(&select, "+OK|"), ("CLIENT TRACKING ON", "+OK|")]);
            // In a cluster, the reader can also be told of the write above, or that it may have missed one.
            reader.send(b"GET a\r\n");
            while reader.reply() != "$1|1|" {}

            assert_eq!(writer.call(&format!("NAMESPACE DROP {name}")), "+OK|");
            while reader.reply() != ALL {}
        }
    }
}

/// Sends inline commands, separated by `;`, as one pipeline. Returns the keys that were invalidated until the
/// connection was idle again.
pub(crate) fn invalidated_after(client: &mut Client, pipeline: &str) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for commands in [pipeline, "PING"] {
        client.send(format!("{}\r\nECHO done\r\n", commands.replace(';', "\r\n")).as_bytes());
        for reply in std::iter::repeat_with(|| client.reply()).take_while(|reply| reply != "$4|done|") {
            assert_ne!(reply, ALL, "{pipeline}");
            let pushes = reply.split("|invalidate|").skip(1);
            keys.extend(pushes.map(|push| push.split('|').nth(2).unwrap().to_owned()));
        }
    }
    keys
}

// Regression: `CLIENT CACHING` applied to exactly one data command, scripts and blocking reads registered
// nothing, and registrations were removed by an earlier write or a repeated `CLIENT TRACKING ON`.
#[test]
fn every_cached_read_is_invalidated_by_a_later_write() {
    let server = start();
    let (mut reader, mut writer) = (connect_resp3(&server), server.connect());
    for (options, pipeline, tracked) in [
        ("OPTIN", "CLIENT CACHING YES; MULTI; PTTL a; GET b; EXEC; GET c", "ab"),
        ("OPTIN", "MULTI; GET a; CLIENT CACHING YES; GET b; GET c; EXEC; GET a", "bc"),
        ("OPTIN", "CLIENT CACHING YES; CLIENT ID; GET a; GET b", "a"),
        ("OPTOUT", "CLIENT CACHING NO; PING; GET a", "a"),
        ("OPTOUT", "CLIENT CACHING NO; NOSUCH; GET a", "a"),
        ("OPTOUT", "CLIENT CACHING NO; MULTI; GET a; GET b; EXEC; GET c", "c"),
        ("", "EVAL \"return redis.call('GET', KEYS[1])\" 1 a", "a"),
        ("", "GET a; CLIENT TRACKING ON", "a"),
        ("NOLOOP", "SET a 1; GET a", "a"),
        ("NOLOOP", "SET a 1; PING; GET a; SETNX a 2", "a"),
        ("NOLOOP", "MULTI; SET a 1; GET a; EXEC", "a"),
        ("NOLOOP", "DEL a; XADD a 1 f v; XREAD BLOCK 0 STREAMS a 0", "a"),
    ] {
        let pipeline = format!("CLIENT TRACKING OFF; CLIENT TRACKING ON {options}; {pipeline}");
        assert_eq!(invalidated_after(&mut reader, &pipeline), BTreeSet::new(), "{pipeline}");
        assert_eq!(writer.call("MSET a 1 b 1 c 1"), "+OK|");
        assert_eq!(String::from_iter(invalidated_after(&mut reader, "PING")), tracked, "{pipeline}");
    }
}

// Regression: a connection that ended with unpublished invalidations made all clients drop their caches.
#[test]
fn a_writer_that_disconnects_before_its_reply_invalidates_only_its_keys() {
    let server = start();
    let (mut reader, mut writer, mut admin) = (connect_resp3(&server), server.connect(), server.connect());
    let id = writer.call("CLIENT ID").trim_matches([':', '|']).to_owned();
    assert_eq!(writer.call("SET a 0"), "+OK|");
    reader.script(&[("CLIENT TRACKING ON", "+OK|"), ("GET a", "$1|0|")]);
    // Each failed login delays the replies of the pipeline.
    writer.send(format!("SET a 1\r\n{}", "AUTH unknown wrong\r\n".repeat(100)).as_bytes());
    until("the write is executed", || admin.call("GET a") == "$1|1|");
    assert_eq!(admin.call(&format!("CLIENT KILL ID {id}")), ":1|");
    assert_eq!(reader.reply(), written("a"));
}

fn check_standby(server: &TestServer) {
    add_standby(server, "0", "copy");
    let mut reader = connect_resp3(server);
    reader.script(&[("SELECT copy", "+OK|"), ("CLIENT TRACKING ON BCAST", "+OK|")]);
    server.connect().script(&[("SET a 1", "+OK|")]);

    // Keys are tracked by name alone, so the write at the source causes one invalidation, and its replication another.
    for _ in 0..2 {
        until("the key is invalidated", || reader.reply() == written("a"));
    }
}

#[test]
fn a_key_is_invalidated_when_a_standby_repeats_its_write() {
    check_standby(&start());
    check_standby(Cluster::new().server(1));
}
