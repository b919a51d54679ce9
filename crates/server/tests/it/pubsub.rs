//! Publish/subscribe over real sockets.

use crate::client::{Client, TestServer, encode, start};

fn call(client: &mut Client, words: &[&str]) -> String {
    client.send(&encode(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()));
    client.reply()
}

/// A client that has subscribed to a channel.
fn subscriber(server: &TestServer, channel: &str) -> Client {
    let mut client = server.connect();
    let length = channel.len();
    assert_eq!(
        client.call(&format!("SUBSCRIBE {channel}")),
        format!("*3|$9|subscribe|${length}|{channel}|:1|")
    );
    client
}

/// Repeats a command until it gets this reply, which shows that something asynchronous has
/// happened.
fn until(client: &mut Client, words: &str, answer: &str) {
    kvorum_testkit::until(&format!("{words} returns {answer}"), || client.call(words) == answer);
}

#[test]
fn a_resp2_subscriber_cannot_run_other_commands() {
    let server = start();
    let mut client = server.connect();
    client.send(&encode(&[b"SUBSCRIBE", b"a", b"b", b"a"]));
    for confirmation in ["*3|$9|subscribe|$1|a|:1|", "*3|$9|subscribe|$1|b|:2|", "*3|$9|subscribe|$1|a|:2|"] {
        assert_eq!(client.reply(), confirmation);
    }
    let refused = |name: &str| {
        format!(
            "-ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context|"
        )
    };
    client.script(&[
        ("GET a", &refused("get")),
        ("CONFIG GET save", &refused("config|get")),
        ("PUBLISH a x", &refused("publish")),
        ("PING", "*2|$4|pong|$0||"),
        ("PING x", "*2|$4|pong|$1|x|"),
        ("PING x y", "-ERR wrong number of arguments for 'ping' command|"),
        ("PSUBSCRIBE x*", "*3|$10|psubscribe|$2|x*|:3|"),
        ("SSUBSCRIBE s", "*3|$10|ssubscribe|$1|s|:1|"),
        ("UNSUBSCRIBE b", "*3|$11|unsubscribe|$1|b|:2|"),
        ("UNSUBSCRIBE none", "*3|$11|unsubscribe|$4|none|:2|"),
        ("PUNSUBSCRIBE", "*3|$12|punsubscribe|$2|x*|:1|"),
        ("UNSUBSCRIBE", "*3|$11|unsubscribe|$1|a|:0|"),
        ("GET a", &refused("get")),
        ("SUNSUBSCRIBE", "*3|$12|sunsubscribe|$1|s|:0|"),
        ("UNSUBSCRIBE", "*3|$11|unsubscribe|$-1|:0|"),
        ("GET a", "$-1|"),
        ("PING", "+PONG|"),
    ]);
}

#[test]
fn a_resp3_subscriber_runs_commands_and_gets_its_own_message_after_the_reply() {
    let server = start();
    let mut client = server.connect();
    assert!(client.call("HELLO 3").starts_with('%'));
    client.script(&[
        ("SUBSCRIBE a", ">3|$9|subscribe|$1|a|:1|"),
        ("SET k v", "+OK|"),
        ("PING", "+PONG|"),
        ("PUBLISH a x", ":1|"),
    ]);
    assert_eq!(client.reply(), ">3|$7|message|$1|a|$1|x|");
    client.script(&[
        ("PSUBSCRIBE *", ">3|$10|psubscribe|$1|*|:2|"),
        ("SSUBSCRIBE a", ">3|$10|ssubscribe|$1|a|:1|"),
        ("SPUBLISH a y", ":1|"),
    ]);
    assert_eq!(client.reply(), ">3|$8|smessage|$1|a|$1|y|");
    assert_eq!(client.call("PUBLISH a z"), ":2|");
    assert_eq!(client.reply(), ">3|$7|message|$1|a|$1|z|");
    assert_eq!(client.reply(), ">4|$8|pmessage|$1|*|$1|a|$1|z|");
}

#[test]
fn earlier_messages_arrive_before_the_unsubscribe_confirmation() {
    let server = start();
    let mut client = server.connect();
    assert!(client.call("HELLO 3").starts_with('%'));
    let pipeline: [&[&[u8]]; 4] = [
        &[b"SUBSCRIBE", b"a"],
        &[b"PUBLISH", b"a", b"x"],
        &[b"UNSUBSCRIBE", b"a"],
        &[b"PUBLISH", b"a", b"y"],
    ];
    client.send(&pipeline.map(encode).concat());
    for expected in
        [">3|$9|subscribe|$1|a|:1|", ":1|", ">3|$7|message|$1|a|$1|x|", ">3|$11|unsubscribe|$1|a|:0|", ":0|"]
    {
        assert_eq!(client.reply(), expected);
    }
}

#[test]
fn many_subscribers_receive_all_messages_in_publisher_order() {
    const SUBSCRIBERS: usize = 100;
    const MESSAGES: usize = 500;
    let server = start();
    let mut subscribers: Vec<Client> = (0..SUBSCRIBERS).map(|_| subscriber(&server, "c")).collect();
    let mut publisher = server.connect();
    let messages =
        (0..MESSAGES).flat_map(|number| encode(&[b"PUBLISH", b"c", number.to_string().as_bytes()]));
    publisher.send(&messages.collect::<Vec<_>>());
    for _ in 0..MESSAGES {
        assert_eq!(publisher.reply(), format!(":{SUBSCRIBERS}|"));
    }
    for subscriber in &mut subscribers {
        for number in 0..MESSAGES {
            let text = number.to_string();
            assert_eq!(subscriber.reply(), format!("*3|$7|message|$1|c|${}|{text}|", text.len()));
        }
    }
    drop(subscribers);
    until(&mut publisher, "PUBSUB NUMSUB c", "*2|$1|c|:0|");
}

#[test]
fn patterns_match_and_pubsub_reports_the_subscriptions() {
    let server = start();
    let mut client = server.connect();
    let mut listener = server.connect();
    listener.script(&[
        ("PSUBSCRIBE news.?", "*3|$10|psubscribe|$6|news.?|:1|"),
        ("SUBSCRIBE news.1", "*3|$9|subscribe|$6|news.1|:2|"),
        ("SSUBSCRIBE shard", "*3|$10|ssubscribe|$5|shard|:1|"),
    ]);
    let _other = subscriber(&server, "news.1");
    client.script(&[
        ("PUBSUB CHANNELS", "*1|$6|news.1|"),
        ("PUBSUB CHANNELS old*", "*0|"),
        ("PUBSUB NUMSUB news.1 x", "*4|$6|news.1|:2|$1|x|:0|"),
        ("PUBSUB NUMPAT", ":1|"),
        ("PUBSUB SHARDCHANNELS", "*1|$5|shard|"),
        ("PUBSUB SHARDNUMSUB shard news.1", "*4|$5|shard|:1|$6|news.1|:0|"),
        ("PUBLISH news.2 a", ":1|"),
        ("PUBLISH news.10 b", ":0|"),
        ("PUBLISH shard c", ":0|"),
        ("PUBLISH news.1 d", ":3|"),
    ]);
    assert_eq!(listener.reply(), "*4|$8|pmessage|$6|news.?|$6|news.2|$1|a|");
    assert_eq!(listener.reply(), "*3|$7|message|$6|news.1|$1|d|");
    assert_eq!(listener.reply(), "*4|$8|pmessage|$6|news.?|$6|news.1|$1|d|");
    let stats = client.call("INFO stats");
    for field in ["|pubsub_channels:1|", "|pubsub_patterns:1|", "|pubsubshard_channels:1|"] {
        assert!(stats.contains(field), "{field} in {stats}");
    }
    assert!(client.call("INFO clients").contains("|pubsub_clients:2|"));
    let list = client.call("CLIENT LIST TYPE pubsub");
    assert!(list.contains(" flags=P db=0 sub=1 psub=1 ssub=1 "), "{list}");
    assert!(!list.contains("flags=N") && !client.call("CLIENT LIST TYPE normal").contains("flags=P"));
}

#[test]
fn a_transaction_publishes_only_when_it_commits() {
    let server = start();
    let mut client = server.connect();
    let mut listener = subscriber(&server, "c");
    client.script(&[
        ("MULTI", "+OK|"),
        ("PUBLISH c dropped", "+QUEUED|"),
        ("DISCARD", "+OK|"),
        ("WATCH k", "+OK|"),
        ("SET k 0", "+OK|"),
        ("MULTI", "+OK|"),
        ("PUBLISH c changed", "+QUEUED|"),
        ("EXEC", "*-1|"),
        ("MULTI", "+OK|"),
        ("SET k 1", "+QUEUED|"),
        ("PUBLISH c done", "+QUEUED|"),
        ("EXEC", "*2|+OK|:1|"),
        ("MULTI", "+OK|"),
        ("SUBSCRIBE c", "-ERR Command not allowed inside a transaction|"),
        ("DISCARD", "+OK|"),
    ]);
    assert_eq!(listener.reply(), "*3|$7|message|$1|c|$4|done|");
}

#[test]
fn scripts_publish_in_the_order_of_their_client() {
    let server = start();
    let mut client = server.connect();
    let mut listener = subscriber(&server, "c");
    let script =
        "redis.call('SET', KEYS[1], 1) local heard = redis.call('PUBLISH', 'c', ARGV[1]) return {heard, 'x'}";
    let pipeline: [&[&[u8]]; 4] = [
        &[b"PUBLISH", b"c", b"1"],
        &[b"EVAL", script.as_bytes(), b"1", b"k", b"2"],
        &[b"PUBLISH", b"c", b"3"],
        &[b"EVAL_RO", b"return redis.call('PUBLISH', 'c', 'never')", b"0"],
    ];
    client.send(&pipeline.map(encode).concat());
    assert_eq!([client.reply(), client.reply(), client.reply()], [":1|", "*2|:1|$1|x|", ":1|"]);
    assert!(client.reply().contains("not allowed from read-only scripts"));
    client.script(&[("MULTI", "+OK|")]);
    assert_eq!(call(&mut client, &["EVAL", script, "1", "k", "4"]), "+QUEUED|");
    client.script(&[("PUBLISH c 5", "+QUEUED|"), ("EXEC", "*2|*2|:1|$1|x|:1|")]);
    for number in 1..6 {
        assert_eq!(listener.reply(), format!("*3|$7|message|$1|c|$1|{number}|"));
    }
}

#[test]
fn a_subscriber_that_does_not_read_is_closed_without_affecting_others() {
    let server = start();
    let mut client = server.connect();
    let limits = ["CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0"];
    assert_eq!(call(&mut client, &limits), "+OK|");
    let (mut slow, mut reader) = (subscriber(&server, "c"), subscriber(&server, "c"));
    let message = "x".repeat(256 << 10);
    let expected = format!("*3|$7|message|$1|c|${}|{message}|", message.len());
    // Data in the socket buffers does not count towards the limit, so publish until the slow subscriber is
    // disconnected.
    while call(&mut client, &["PUBLISH", "c", &message]) == ":2|" {
        assert_eq!(reader.reply(), expected);
    }
    assert_eq!(reader.reply(), expected);
    slow.rest();
    let stats = client.call("INFO stats");
    assert!(stats.contains("|client_output_buffer_limit_disconnections:1|"), "{stats}");
    let (code, _, metrics) = crate::http::ask(&server, "GET /metrics", "", b"");
    let metrics = String::from_utf8(metrics).unwrap();
    assert_eq!(code, 200);
    assert!(metrics.contains("kvorum_subscriber_output_limit_disconnections_total 1"), "{metrics}");
}

#[test]
fn reset_quit_and_the_end_of_a_connection_end_subscriptions() {
    let server = start();
    let mut client = server.connect();
    let mut listener = subscriber(&server, "c");
    assert_eq!(listener.call("RESET"), "+RESET|");
    client.script(&[("PUBLISH c x", ":0|")]);
    listener.script(&[("GET k", "$-1|"), ("SUBSCRIBE c", "*3|$9|subscribe|$1|c|:1|"), ("QUIT", "+OK|")]);
    assert_eq!(listener.rest(), "");
    until(&mut client, "PUBLISH c x", ":0|");
    drop(subscriber(&server, "c"));
    until(&mut client, "PUBLISH c x", ":0|");
}

/// An idle connection is closed after a while, but a subscriber has no reason to send anything.
#[test]
fn a_subscriber_is_exempt_from_the_idle_timeout() {
    let server = start();
    let mut client = server.connect();
    let mut listener = subscriber(&server, "c");
    let mut idle = server.connect();
    assert_eq!([idle.call("PING"), client.call("CONFIG SET timeout 1")], ["+PONG|", "+OK|"]);
    assert_eq!(idle.rest(), "", "it is closed");
    assert_eq!(server.connect().call("PUBLISH c x"), ":1|");
    assert_eq!(listener.reply(), "*3|$7|message|$1|c|$1|x|");
}
