//! Streams, and clients that wait for their entries. The expected replies are those of Redis.

use crate::blocking::{ask, until_blocked};
use crate::client::{Client, TestServer, start, start_in};
use crate::cluster::Cluster;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Returns a connection that is blocked on `command`, as the server's `nth` blocked client.
fn waiting(server: &TestServer, command: &str, nth: usize) -> Client {
    let mut client = server.connect();
    ask(&mut client, command);
    until_blocked(server, nth);
    client
}

/// The reply of `XREAD` or `XREADGROUP` with one entry `f v` of a stream.
fn read(key: &str, id: &str) -> String {
    format!("*1|*2|${}|{key}|*1|*2|${}|{id}|*2|$1|f|$1|v|", key.len(), id.len())
}

#[test]
fn entries_and_groups_in_both_protocols_and_after_a_restart() {
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("XADD s 1-1 f v", "$3|1-1|"),
        ("XADD s 1-* f v", "$3|1-2|"),
        (
            "XADD s 1-1 f v",
            "-ERR The ID specified in XADD is equal or smaller than the target stream top item|",
        ),
        ("XREAD COUNT 1 STREAMS s none 0 0", &read("s", "1-1")),
        ("XGROUP CREATE s g 0", "+OK|"),
        ("XREADGROUP GROUP g c COUNT 1 STREAMS s >", &read("s", "1-1")),
        ("TYPE s", "+stream|"),
        ("OBJECT ENCODING s", "$6|stream|"),
        ("GET s", "-WRONGTYPE Operation against a key holding the wrong kind of value|"),
        ("SCAN 0 TYPE stream", "*2|$1|0|*1|$1|s|"),
        ("EXPIRE s 1000", ":1|"),
        ("MULTI", "+OK|"),
        ("XADD s 2-0 f v", "+QUEUED|"),
        ("XLEN s", "+QUEUED|"),
        ("XREAD BLOCK 0 STREAMS s $", "+QUEUED|"),
        ("EXEC", "*3|$3|2-0|:3|*-1|"),
        ("SELECT entity", "+OK|"),
        ("XADD s * f v", "-ERR needs a strong namespace|"),
    ]);
    let folder = Arc::clone(&server.folder);
    drop((client, server));
    let server = start_in(folder, |_| {});
    let mut client = server.connect();
    assert!(client.call("HELLO 3").starts_with("%8|"));
    client.script(&[
        ("XREADGROUP GROUP g c STREAMS s 0", "%1|$1|s|*1|*2|$3|1-1|*2|$1|f|$1|v|"),
        ("XPENDING s g", "*4|:1|$3|1-1|$3|1-1|*1|*2|$1|c|$1|1|"),
        ("XACK s g 1-1 1-2", ":1|"),
        ("XREVRANGE s + - COUNT 1", "*1|*2|$3|2-0|*2|$1|f|$1|v|"),
        // Move the stream away and back, with its group and its time to live.
        ("MOVE s 1", ":1|"),
        ("SELECT 1", "+OK|"),
        ("MOVE s 0", ":1|"),
        ("SELECT 0", "+OK|"),
        ("RENAME s t", "+OK|"),
        ("PERSIST t", ":1|"),
        ("COPY t u", ":1|"),
        ("DEL t", ":1|"),
        ("XLEN u", ":3|"),
        ("XINFO GROUPS u", "*1|%6|$4|name|$1|g|$9|consumers|:1|$7|pending|:0|$17|last-delivered-id|$3|1-1|$12|entries-read|:1|$3|lag|:2|"),
        ("DEL u", ":1|"),
        ("DBSIZE", ":0|"),
    ]);
}

#[test]
fn all_readers_of_a_stream_get_an_entry_but_one_consumer_of_each_group() {
    let server = start();
    let mut writer = server.connect();
    writer.script(&[
        ("XADD s 1-0 f old", "$3|1-0|"),
        ("XGROUP CREATE s g $", "+OK|"),
        ("XGROUP CREATE s h $", "+OK|"),
    ]);
    let mut readers = [1, 2].map(|nth| waiting(&server, "XREAD BLOCK 0 STREAMS s $", nth));
    let mut first = waiting(&server, "XREADGROUP GROUP g a BLOCK 0 STREAMS s >", 3);
    let mut second = waiting(&server, "XREADGROUP GROUP g b BLOCK 0 STREAMS s >", 4);
    let mut other = waiting(&server, "XREADGROUP GROUP h a BLOCK 0 STREAMS s >", 5);
    assert_eq!(writer.call("XADD s 2-0 f v"), "$3|2-0|");
    for client in readers.iter_mut().chain([&mut first, &mut other]) {
        assert_eq!(client.reply(), read("s", "2-0"));
    }
    until_blocked(&server, 1);
    assert_eq!(writer.call("XADD s 3-0 f v"), "$3|3-0|");
    assert_eq!(second.reply(), read("s", "3-0"));
    // A blocked consumer is listed although it has received nothing yet.
    let _idle = waiting(&server, "XREADGROUP GROUP g idle BLOCK 0 STREAMS s >", 1);
    assert!(writer.call("XINFO CONSUMERS s g").contains("|idle|"));
}

#[test]
fn blocking_stream_reads_end_as_in_redis() {
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("XREAD BLOCK 20 STREAMS none $", "*-1|"),
        ("XREAD BLOCK x STREAMS none $", "-ERR timeout is not an integer or out of range|"),
        ("XREAD STREAMS none $", "*-1|"),
        ("SET text v", "+OK|"),
        (
            "XREAD BLOCK 0 STREAMS text $",
            "-WRONGTYPE Operation against a key holding the wrong kind of value|",
        ),
        ("XGROUP CREATE s g $ MKSTREAM", "+OK|"),
        ("XREADGROUP GROUP g c BLOCK 20 STREAMS s >", "*-1|"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s 0", "*1|*2|$1|s|*0|"),
    ]);
    let gone = "-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option|";
    let mut consumer = waiting(&server, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >", 1);
    assert_eq!(client.call("XGROUP DESTROY s g"), ":1|");
    assert_eq!(consumer.reply(), gone);
    assert_eq!(client.call("XGROUP CREATE s g $"), "+OK|");
    let mut consumer = waiting(&server, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >", 1);
    // When the stream is deleted, a reader without a consumer group stays blocked.
    let mut reader = waiting(&server, "XREAD BLOCK 0 STREAMS s $", 2);
    assert_eq!(client.call("DEL s"), ":1|");
    assert_eq!(consumer.reply(), gone);
    assert_eq!(client.call("XADD s 5-0 f v"), "$3|5-0|");
    assert_eq!(reader.reply(), read("s", "5-0"));
}

#[test]
fn entries_are_read_once_and_in_order_at_any_node_of_a_cluster() {
    const ENTRIES: usize = 60;
    let cluster = Cluster::new();
    // At least one of the two writers is connected to a node that does not lead the stream's shard.
    let mut writers = [cluster.connect(0), cluster.connect(1)];
    assert_eq!(writers[0].call("XGROUP CREATE s g $ MKSTREAM"), "+OK|");
    let consume = |at: usize| {
        let (mut client, mut own) = (cluster.connect(at), Vec::new());
        loop {
            let reply = client.call(&format!("XREADGROUP GROUP g c{at} COUNT 1 BLOCK 0 STREAMS s >"));
            let entry = reply.trim_end_matches('|').rsplit('|').next().unwrap().to_owned();
            if entry == "end" {
                return own;
            }
            own.push(entry);
        }
    };
    let follow = || {
        let (mut client, mut last, mut all) = (cluster.connect(2), "0".to_owned(), Vec::new());
        while all.len() < ENTRIES {
            let reply = client.call(&format!("XREAD COUNT 1 BLOCK 0 STREAMS s {last}"));
            let parts: Vec<&str> = reply.split('|').collect();
            // The reply has the form `*1|*2|$1|s|*1|*2|$n|id|*2|$1|f|$n|value|`.
            (last, _) = (parts[7].to_owned(), all.push(parts[12].to_owned()));
        }
        all
    };
    let (all, followed) = std::thread::scope(|scope| {
        let consumers: Vec<_> = (0..3).map(|at| scope.spawn(move || consume(at))).collect();
        let follower = scope.spawn(follow);
        for number in 0..ENTRIES {
            // Regression: while clients were blocked, a transaction on a node other than the leader was
            // executed but returned `UNKNOWN`.
            writers[number % 2].script(&[("MULTI", "+OK|"), (&format!("XADD s * f {number}"), "+QUEUED|")]);
            let reply = writers[number % 2].call("EXEC");
            assert!(reply.starts_with("*1|$"), "{reply}");
        }
        let followed = follower.join().unwrap();
        (0..3).for_each(|_| drop(writers[0].call("XADD s * f end")));
        let all: Vec<String> = consumers.into_iter().flat_map(|consumer| consumer.join().unwrap()).collect();
        (all, followed)
    });
    assert_eq!(followed, (0..ENTRIES).map(|number| number.to_string()).collect::<Vec<_>>());
    assert_eq!((all.len(), all.iter().collect::<BTreeSet<_>>().len()), (ENTRIES, ENTRIES));
}
