//! Replies with the elements of large collections, which are made page by page.

use crate::client::{Client, TestServer, encode, start_on};
use crate::cluster::Cluster;
use kvorum_node::{Node, NodeSettings};
use kvorum_testkit::until;
use std::sync::Arc;

/// Starts a server with so little memory that an unpaged reply is limited to 8 MiB.
fn start_small() -> TestServer {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    let mut settings = NodeSettings::new(folder.path().join("data"));
    settings.memory_bytes = 32 << 20;
    start_on(Node::open(settings).unwrap(), folder, |_| {})
}

fn send(client: &mut Client, words: &[String]) {
    client.send(&encode(&words.iter().map(String::as_bytes).collect::<Vec<_>>()));
}

/// Adds elements in batches of 100. `words` returns the arguments for one element.
fn fill(client: &mut Client, command: &str, count: usize, words: impl Fn(usize) -> Vec<String>) {
    for from in (0..count).step_by(100) {
        let mut all: Vec<String> = command.split(' ').map(str::to_owned).collect();
        all.extend((from..count.min(from + 100)).flat_map(&words));
        send(client, &all);
        assert!(!client.reply().starts_with('-'), "{command}");
    }
}

/// A number of elements that is too large for a command to process on a network thread.
const MANY: usize = 5_000;

#[test]
fn a_paged_reply_equals_the_unpaged_reply() {
    let server = start_small();
    let mut client = server.connect();
    let long = "n".repeat(300);
    // Make every seventh element name so long that its storage key holds only a prefix of it, which many of
    // these names share.
    let name = |at: usize| {
        if at.is_multiple_of(7) { format!("{long}{}", at * 7_919 % MANY) } else { format!("m{at}") }
    };
    fill(&mut client, "SADD set", MANY, |at| vec![name(at)]);
    fill(&mut client, "HSET hash", MANY, |at| vec![name(at), at.to_string()]);
    fill(&mut client, "RPUSH list", MANY, |at| vec![at.to_string()]);
    fill(&mut client, "ZADD scores", MANY, |at| vec![(at / 100).to_string(), name(at)]);
    fill(&mut client, "ZADD names", MANY, |at| vec!["0".to_owned(), format!("m{at}")]);
    for at in 1..=MANY {
        client.send(&encode(&[b"XADD", b"stream", format!("{at}-1").as_bytes(), b"field", b"value"]));
    }
    (0..MANY).for_each(|_| assert!(client.reply().starts_with('$')));
    // Half of these fields expire immediately, and remain stored until a write removes them.
    fill(&mut client, "HSET due", MANY, |at| vec![format!("f{at}"), at.to_string()]);
    for from in (0..MANY / 2).step_by(250) {
        let mut words: Vec<String> = "HPEXPIRE due 1 FIELDS 250".split(' ').map(str::to_owned).collect();
        words.extend((from..from + 250).map(|at| format!("f{at}")));
        send(&mut client, &words);
        assert!(client.reply().starts_with("*250|:1|"));
    }
    until("the fields have expired", || client.call("HLEN due") == format!(":{}|", MANY / 2));
    let commands = [
        "SMEMBERS set",
        "HGETALL hash",
        "HKEYS hash",
        "HVALS hash",
        "HGETALL due",
        "LRANGE list 0 -1",
        "LRANGE list 100 -2",
        "ZRANGE scores 0 -1 WITHSCORES",
        "ZRANGE scores 3 -5 REV WITHSCORES",
        "ZREVRANGE scores 0 -1",
        "ZRANGEBYSCORE scores (1 +inf",
        "ZRANGEBYSCORE scores 1 +inf WITHSCORES LIMIT 10 4500",
        "ZREVRANGEBYSCORE scores +inf 0 WITHSCORES",
        "ZRANGE names [m1 + BYLEX",
        "ZREVRANGEBYLEX names + - LIMIT 5 -1",
        "XRANGE stream - +",
        "XRANGE stream 5 +",
        "XREVRANGE stream + - COUNT 4800",
        "XREVRANGE stream 4990 (3",
    ];
    for protocol in ["HELLO 2", "HELLO 3"] {
        client.call(protocol);
        for command in commands {
            let paged = client.call(command);
            // In a transaction the reply is read in one piece.
            assert_eq!([client.call("MULTI"), client.call(command)], ["+OK|", "+QUEUED|"]);
            let whole = client.call("EXEC");
            assert!(whole.len() > 20_000, "{command}: {whole}");
            assert!(whole.strip_prefix("*1|") == Some(&paged), "{protocol}, {command}");
        }
    }
    client.call("HELLO 2");
    // A key of another type, and commands after a long reply, get their usual replies.
    client.send(
        &[encode(&[b"SMEMBERS", b"set"]), encode(&[b"PING"]), encode(&[b"SMEMBERS", b"list"])].concat(),
    );
    assert!(client.reply().starts_with(&format!("*{MANY}|")));
    assert_eq!(client.reply(), "+PONG|");
    assert!(client.reply().starts_with("-WRONGTYPE"));
}

/// The number of elements of a list that is larger than the node's memory.
const LARGE: usize = 4_500;
const ELEMENT_BYTES: usize = 10_000;

fn element(at: usize) -> String {
    format!("{at:0ELEMENT_BYTES$}")
}

/// Reads a list of `count` elements.
fn read_list(client: &mut Client, count: usize) {
    assert_eq!(client.line(), format!("*{count}"));
    read_elements(client, count);
}

fn read_elements(client: &mut Client, count: usize) {
    (0..count).for_each(|at| assert!(client.bytes() == element(at).as_bytes(), "element {at}"));
}

/// Regression: a reply longer than a quarter of the memory setting was refused.
#[test]
fn a_reply_may_be_larger_than_memory_and_unread_ones_stop_no_other_client() {
    let server = start_small();
    let mut writer = server.connect();
    fill(&mut writer, "RPUSH list", LARGE, |at| vec![element(at)]);
    // 900 elements of this size exceed the limit for a reply that is built in one piece rather than page by
    // page.
    fill(&mut writer, "ZADD sorted", 900, |at| vec![at.to_string(), element(at)]);
    for command in ["ZRANGE sorted 0 -1", "LRANGE list 0 899", "ZRANGEBYSCORE sorted 0 +inf"] {
        send(&mut writer, &command.split(' ').map(str::to_owned).collect::<Vec<_>>());
        read_list(&mut writer, 900);
    }
    let range = encode(&[b"LRANGE", b"list", b"0", b"-1"]);
    // Enough clients to exceed the client memory limit several times if each held an unpaged reply of the
    // maximum size.
    let mut stalled: Vec<Client> = (0..8).map(|_| server.connect()).collect();
    stalled.iter_mut().for_each(|client| client.send(&range));
    // Wait until each reply has started, so that it reflects the state before the following writes.
    stalled.iter_mut().for_each(|client| assert_eq!(client.line(), format!("*{LARGE}")));
    let mut reader = server.connect();
    reader.send(&range);
    read_list(&mut reader, LARGE);
    writer.script(&[("LSET list 4000 changed", "+OK|"), ("DEL list", ":1|")]);
    writer.script(&[("RPUSH list new", ":1|"), ("LRANGE list 0 -1", "*1|$3|new|")]);
    let held: Vec<usize> = writer
        .call("CLIENT LIST")
        .split(" tot-mem=")
        .skip(1)
        .map(|rest| rest.split(' ').next().unwrap().parse().unwrap())
        .collect();
    assert!(held.len() == 10 && held.iter().all(|bytes| *bytes < 1 << 20), "{held:?}");
    for client in &mut stalled {
        read_elements(client, LARGE);
        assert_eq!(client.call("LLEN list"), ":1|");
    }
}

/// A number of list elements whose total size exceeds a quarter of the memory of a test cluster's node.
const OVER_THE_LIMIT: usize = 2_000;

#[test]
fn any_node_pages_a_reply_that_is_too_long_for_one_message() {
    let cluster = Cluster::new();
    fill(&mut cluster.connect(0), "RPUSH list", OVER_THE_LIMIT, |at| vec![element(at)]);
    let range = encode(&[b"LRANGE", b"list", b"0", b"-1"]);
    for node in 0..3 {
        let mut client = cluster.connect(node);
        client.send(&[encode(&[b"LLEN", b"list"]), range.clone(), encode(&[b"GET", b"none"])].concat());
        assert_eq!(client.reply(), format!(":{OVER_THE_LIMIT}|"));
        read_list(&mut client, OVER_THE_LIMIT);
        assert_eq!(client.reply(), "$-1|");
        // A long read that is pipelined before a write is refused: the write has already been executed when
        // the reply turns out too long, so the read cannot be repeated page by page on the earlier state.
        client.send(&[range.clone(), encode(&[b"RPUSH", b"other", b"x"])].concat());
        let refused = client.reply();
        assert!(refused.starts_with("-ERR") && refused.contains("(a quarter of memory)"), "{refused}");
        assert_eq!(client.reply(), format!(":{}|", node + 1));
    }
}

/// Regression test: if the later replies of a pipeline were large too, routing held some of them back, and the long
/// read was refused instead of being repeated page by page.
#[test]
fn a_long_reply_is_paged_although_large_replies_follow_it() {
    const READS: usize = 8;
    let value = "v".repeat(600_000);
    let single = start_small();
    let cluster = Cluster::new();
    for server in [&single, cluster.server(0)] {
        let mut client = server.connect();
        fill(&mut client, "RPUSH list", OVER_THE_LIMIT, |at| vec![element(at)]);
        for key in 0..READS {
            assert_eq!(client.call(&format!("SET key{key} {value}")), "+OK|");
        }
    }

    let mut pipeline = encode(&[b"LRANGE", b"list", b"0", b"-1"]);
    for key in 0..READS {
        pipeline.extend(encode(&[b"GET", format!("key{key}").as_bytes()]));
    }

    for server in std::iter::once(&single).chain(cluster.running()) {
        let mut client = server.connect();
        client.send(&pipeline);
        read_list(&mut client, OVER_THE_LIMIT);
        (0..READS).for_each(|key| assert!(client.bytes() == value.as_bytes(), "key{key}"));
        assert_eq!(client.call("PING"), "+PONG|");
    }
}

/// Regression test: `LRANGE` charged its items to the reply limit before it read them, so a standalone node refused a
/// long list instead of sending it page by page.
#[test]
fn a_list_with_more_items_than_fit_into_one_reply_is_paged() {
    const COUNT: usize = 120_000;
    let server = start_small();
    let cluster = Cluster::with_settings(|settings| settings.memory_bytes = 32 << 20);

    for mut client in [server.connect(), cluster.connect(0)] {
        let push = format!("RPUSH list{}", " x".repeat(1_000));
        for _ in 0..COUNT / 1_000 {
            assert!(client.call(&push).starts_with(':'));
        }

        let reply = client.call("LRANGE list 0 -1");
        assert!(reply == format!("*{COUNT}|{}", "$1|x|".repeat(COUNT)), "{reply:.200}");
    }
}

/// Regression test: a pop from a list was charged only for the number of its elements. A cluster removed them, and then
/// could not deliver the reply.
#[test]
fn a_pop_whose_reply_is_over_the_limit_takes_nothing() {
    let single = start_small();
    let cluster = Cluster::new();
    for server in [&single, cluster.server(1)] {
        let mut client = server.connect();
        fill(&mut client, "RPUSH list", OVER_THE_LIMIT, |at| vec![element(at)]);
        fill(&mut client, "SADD set", OVER_THE_LIMIT, |at| vec![element(at)]);

        let almost_all = OVER_THE_LIMIT - 1;
        for pop in
            ["LPOP list", "RPOP list", "LMPOP 1 list LEFT COUNT", "BLMPOP 1 1 list RIGHT COUNT", "SPOP set"]
        {
            let reply = client.call(&format!("{pop} {almost_all}"));
            assert!(
                reply.starts_with("-ERR") && reply.contains("(a quarter of memory)"),
                "{pop}: {reply:.200}"
            );
        }

        let all = format!(":{OVER_THE_LIMIT}|");
        client.script(&[("LLEN list", &all), ("SCARD set", &all)]);
        client.send(&encode(&[b"LPOP", b"list", b"100"]));
        read_list(&mut client, 100);
    }
}
