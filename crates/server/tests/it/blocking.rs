//! Commands that wait for elements. The expected replies are those of Redis.

use crate::client::{Client, TestServer, encode, start};
use kvorum_testkit::until;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Waits until this many clients of a server wait for elements.
pub(crate) fn until_blocked(server: &TestServer, count: usize) {
    let mut client = server.connect();
    until("the clients are blocked", || {
        client.call("INFO clients").contains(&format!("|blocked_clients:{count}|"))
    });
}

pub(crate) fn ask(client: &mut Client, words: &str) {
    client.send(&encode(&words.split(' ').map(str::as_bytes).collect::<Vec<_>>()));
}

/// Connections that wait with the same command, in this order.
fn waiting<const N: usize>(server: &TestServer, command: &str) -> [Client; N] {
    std::array::from_fn(|at| {
        let mut client = server.connect();
        ask(&mut client, command);
        until_blocked(server, at + 1);
        client
    })
}

#[test]
fn available_elements_are_popped_without_blocking() {
    let server = start();
    server.connect().script(&[
        ("RPUSH l a b c d e f", ":6|"),
        ("BLPOP k l 0", "*2|$1|l|$1|a|"),
        ("BRPOP k l 0", "*2|$1|l|$1|f|"),
        ("BLMPOP 0 2 k l RIGHT COUNT 2", "*2|$1|l|*2|$1|e|$1|d|"),
        ("BLMOVE l m LEFT RIGHT 0", "$1|b|"),
        ("BRPOPLPUSH l m 0", "$1|c|"),
        ("LRANGE m 0 -1", "*2|$1|c|$1|b|"),
        ("ZADD z 1.5 a 2 b 3 c 4 d", ":4|"),
        ("BZPOPMIN z 1", "*3|$1|z|$1|a|$3|1.5|"),
        ("BZPOPMAX y z 1", "*3|$1|z|$1|d|$1|4|"),
        ("BZMPOP 1 1 z MAX COUNT 3", "*2|$1|z|*2|*2|$1|c|$1|3|*2|$1|b|$1|2|"),
        ("EXISTS l z", ":0|"),
    ]);
}

#[test]
fn errors_and_timeouts_are_those_of_redis() {
    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value|";
    let server = start();
    server.connect().script(&[
        ("BLPOP k x", "-ERR timeout is not a float or out of range|"),
        ("BLPOP k -1", "-ERR timeout is negative|"),
        ("BLMPOP x 0 k LEFT", "-ERR numkeys should be greater than 0|"),
        ("BLMPOP 0.05 1 k FOO", "-ERR syntax error|"),
        ("BLMPOP -1 1 k LEFT COUNT 0", "-ERR count should be greater than 0|"),
        ("BLMOVE a b FOO RIGHT x", "-ERR syntax error|"),
        ("BLPOP k 0.05", "*-1|"),
        ("BLMOVE a b LEFT RIGHT 0.05", "*-1|"),
        ("BRPOPLPUSH a b 0.0001", "*-1|"),
        ("BLMPOP 0.05 1 k LEFT", "*-1|"),
        ("BZPOPMIN k 1e-2", "*-1|"),
        ("BZMPOP 0.05 1 k MIN", "*-1|"),
        ("SET s v", "+OK|"),
        ("BLPOP k s 0", WRONG_TYPE),
        ("BLPOP s x", "-ERR timeout is not a float or out of range|"),
        ("BLMOVE s b LEFT RIGHT 0", WRONG_TYPE),
        ("BLMOVE k s LEFT RIGHT 0.1", "*-1|"),
        ("BZPOPMIN s 0", WRONG_TYPE),
        ("CLIENT UNBLOCK 99", ":0|"),
        ("CLIENT UNBLOCK x", "-ERR value is not an integer or out of range|"),
        ("CLIENT UNBLOCK 99 FOO", "-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR|"),
    ]);
}

#[test]
fn blocked_clients_are_served_in_arrival_order() {
    let server = start();
    let mut clients: [Client; 3] = waiting(&server, "BLPOP k 0");
    let mut pusher = server.connect();
    assert_eq!(pusher.call("RPUSH k 1 2"), ":2|");
    assert_eq!([clients[0].reply(), clients[1].reply()], ["*2|$1|k|$1|1|", "*2|$1|k|$1|2|"]);
    until_blocked(&server, 1);
    // A client that arrives later does not overtake the others.
    ask(&mut clients[0], "BRPOP k 0");
    until_blocked(&server, 2);
    assert_eq!(pusher.call("RPUSH k 3 4 5"), ":3|");
    assert_eq!([clients[2].reply(), clients[0].reply()], ["*2|$1|k|$1|3|", "*2|$1|k|$1|5|"]);
    until_blocked(&server, 0);
    assert_eq!(pusher.call("LRANGE k 0 -1"), "*1|$1|4|");
}

// Regression: clients were woken after several pushes, and the first one then popped what was pushed last.
#[test]
fn each_client_gets_the_element_pushed_while_it_was_first_in_the_queue() {
    let server = start();
    let mut pusher = server.connect();
    for round in 0..20 {
        let mut clients: [Client; 4] = waiting(&server, "BRPOP k 0");
        // Cover both pipelined pushes and pushes that are sent one at a time.
        pusher.send(b"RPUSH k 1\r\nRPUSH k 2\r\n");
        assert_eq!([pusher.reply(), pusher.reply()], [":1|", ":1|"], "round {round}");
        assert_eq!([pusher.call("RPUSH k 3"), pusher.call("RPUSH k 4 5")], [":1|", ":2|"]);
        let replies = clients.each_mut().map(Client::reply);
        assert_eq!(replies, ["1", "2", "3", "5"].map(|element| format!("*2|$1|k|$1|{element}|")));
        assert_eq!(pusher.call("RPOP k"), "$1|4|");
    }
}

#[test]
fn keys_are_tried_in_the_order_in_which_they_are_named() {
    let server = start();
    let [mut client] = waiting(&server, "BLPOP a b c 0");
    server.connect().script(&[
        ("MULTI", "+OK|"),
        ("RPUSH c 3", "+QUEUED|"),
        ("RPUSH b 2", "+QUEUED|"),
        ("EXEC", "*2|:1|:1|"),
    ]);
    assert_eq!(client.reply(), "*2|$1|b|$1|2|");
    assert_eq!(client.call("BLPOP a b c 0"), "*2|$1|c|$1|3|");
}

#[test]
fn a_transaction_that_pushes_and_pops_leaves_clients_blocked() {
    let server = start();
    let [mut client] = waiting(&server, "BLPOP k 0");
    let mut other = server.connect();
    other.script(&[
        ("MULTI", "+OK|"),
        ("RPUSH k 1", "+QUEUED|"),
        ("LPOP k", "+QUEUED|"),
        ("RPUSH k 2", "+QUEUED|"),
        ("DEL k", "+QUEUED|"),
        ("EXEC", "*4|:1|$1|1|:1|:1|"),
        ("RPUSH k 3", ":1|"),
    ]);
    assert_eq!(client.reply(), "*2|$1|k|$1|3|");
}

#[test]
fn transactions_and_scripts_never_wait() {
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("MULTI", "+OK|"),
        ("BLPOP k 0", "+QUEUED|"),
        ("BLPOP k x", "+QUEUED|"),
        ("BLMOVE a b LEFT RIGHT 0", "+QUEUED|"),
        ("BRPOPLPUSH a b 0", "+QUEUED|"),
        ("BLMPOP 0 1 k LEFT", "+QUEUED|"),
        ("BZPOPMIN k 0", "+QUEUED|"),
        ("BZMPOP 0 1 k MIN", "+QUEUED|"),
        ("EXEC", "*7|*-1|-ERR timeout is not a float or out of range|$-1|$-1|*-1|*-1|*-1|"),
    ]);
    client.send(&encode(&[b"EVAL", b"return redis.call('BLMPOP', 0, 1, KEYS[1], 'LEFT')", b"1", b"k"]));
    assert_eq!(client.reply(), "$-1|");
}

#[test]
fn blocking_preserves_reply_order_and_delays_no_other_connection() {
    let server = start();
    let mut client = server.connect();
    client.send(b"SET a 1\r\nBLPOP k 0\r\nGET a\r\nBLPOP k 0\r\n");
    assert_eq!(client.reply(), "+OK|");
    until_blocked(&server, 1);
    client.send(b"ECHO last\r\n");
    assert_eq!(server.connect().call("RPUSH k 1 2"), ":2|");
    let replies: [String; 4] = std::array::from_fn(|_| client.reply());
    assert_eq!(replies, ["*2|$1|k|$1|1|", "$1|1|", "*2|$1|k|$1|2|", "$4|last|"]);
}

#[test]
fn client_unblock_ends_a_wait() {
    let server = start();
    let [mut first, mut second] = waiting(&server, "BZPOPMIN k 0");
    let mut other = server.connect();
    let list = other.call("CLIENT LIST");
    let ids: Vec<&str> = list
        .split(['|', '\n'])
        .filter(|line| line.contains(" flags=b ") && line.contains(" cmd=bzpopmin "))
        .map(|line| line.trim_start_matches("id=").split(' ').next().unwrap())
        .collect();
    assert_eq!(ids.len(), 2, "{list}");
    assert_eq!(other.call(&format!("CLIENT UNBLOCK {}", ids[0])), ":1|");
    assert_eq!(first.reply(), "*-1|");
    assert_eq!(other.call(&format!("CLIENT UNBLOCK {}", ids[0])), ":0|");
    assert_eq!(other.call(&format!("CLIENT UNBLOCK {} ERROR", ids[1])), ":1|");
    assert_eq!(second.reply(), "-UNBLOCKED client unblocked via CLIENT UNBLOCK|");
    ask(&mut first, "BLPOP k 0");
    until_blocked(&server, 1);
    assert_eq!(other.call(&format!("CLIENT KILL ID {}", ids[0])), ":1|");
    first.is_closed();
    until_blocked(&server, 0);
    ask(&mut second, "BLPOP k 0");
    until_blocked(&server, 1);
    server.shutdown.shutdown();
    second.is_closed();
}

#[test]
fn nothing_is_popped_for_a_client_that_is_gone() {
    let server = start();
    let [first, mut piped, mut last] = waiting(&server, "BLPOP k 0");
    drop(first);
    // This client pipelines another command before it disconnects.
    ask(&mut piped, "PING");
    drop(piped);
    until_blocked(&server, 1);
    assert_eq!(server.connect().call("RPUSH k 1"), ":1|");
    assert_eq!(last.reply(), "*2|$1|k|$1|1|");
}

#[test]
fn a_client_stays_blocked_when_its_key_gets_another_type() {
    let server = start();
    let [mut list] = waiting(&server, "BLPOP k other 0");
    let mut set = server.connect();
    ask(&mut set, "BZPOPMAX k 0");
    until_blocked(&server, 2);
    let mut writer = server.connect();
    // The client that waits for a list under this key does not hold up the later one that waits for a sorted
    // set.
    assert_eq!(writer.call("ZADD k 1 a 2 b"), ":2|");
    assert_eq!(set.reply(), "*3|$1|k|$1|b|$1|2|");
    assert_eq!(writer.call("RPUSH other x"), ":1|");
    assert_eq!(list.reply(), "*2|$5|other|$1|x|");
    let [mut mover] = waiting(&server, "BLMOVE from k LEFT LEFT 0");
    assert_eq!(writer.call("RPUSH from x"), ":1|");
    assert!(mover.reply().starts_with("-WRONGTYPE"), "the destination is a sorted set");
}

#[test]
fn moved_and_renamed_elements_wake_blocked_clients() {
    let server = start();
    let [mut first, mut second] = waiting(&server, "BLMOVE a b LEFT RIGHT 0");
    let mut last = server.connect();
    ask(&mut last, "BLPOP b 0");
    until_blocked(&server, 3);
    assert_eq!(server.connect().call("RPUSH a 1"), ":1|");
    assert_eq!([first.reply(), last.reply()], ["$1|1|", "*2|$1|b|$1|1|"]);
    server.connect().script(&[("RPUSH c 2", ":1|"), ("RENAME c a", "+OK|")]);
    assert_eq!(second.reply(), "$1|2|");
}

#[test]
fn every_element_is_consumed_exactly_once() {
    const PRODUCERS: usize = 3;
    const EACH: usize = 300;
    let server = start();
    let taken = AtomicUsize::new(0);
    let consume = |at: usize| {
        let (mut client, mut own) = (server.connect(), Vec::new());
        let command = ["BLPOP q1 q2 0", "BRPOP q2 q1 0", "BLMPOP 0 2 q1 q2 LEFT"][at % 3];
        loop {
            let reply = client.call(command);
            let element = reply.trim_end_matches('|').rsplit('|').next().unwrap().to_owned();
            if element == "end" {
                return own;
            }
            own.push(element);
            taken.fetch_add(1, Relaxed);
        }
    };
    let produce = |producer: usize| {
        let mut client = server.connect();
        for number in 0..EACH {
            let key = if number % 2 == 0 { "q1" } else { "q2" };
            assert!(client.call(&format!("RPUSH {key} {producer}-{number}")).starts_with(':'));
        }
    };
    let all: Vec<String> = std::thread::scope(|scope| {
        let consumers: Vec<_> = (0..6).map(|at| scope.spawn(move || consume(at))).collect();
        let producers: Vec<_> = (0..PRODUCERS).map(|at| scope.spawn(move || produce(at))).collect();
        producers.into_iter().for_each(|producer| producer.join().unwrap());
        until("all elements are taken", || taken.load(Relaxed) >= PRODUCERS * EACH);
        assert_eq!(server.connect().call("RPUSH q1 end end end end end end"), ":6|");
        consumers.into_iter().flat_map(|consumer| consumer.join().unwrap()).collect()
    });
    let (_, _, metrics) = crate::http::ask(&server, "GET /metrics", "", b"");
    let metrics = String::from_utf8(metrics).unwrap();
    assert!(metrics.contains("kvorum_late_wakeups_total 0"), "a wake-up was lost: {metrics}");
    assert_eq!(all.len(), PRODUCERS * EACH);
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len(), "an element was popped twice");
}

// Regression: neither a blind write nor an expiry woke the readers, so only their periodic retry noticed.
#[test]
fn group_readers_are_woken_when_their_stream_is_overwritten_or_expires() {
    let server = start();
    let mut writer = server.connect();
    for (command, error) in [
        ("SET x 1", "-WRONGTYPE"),
        ("EVAL redis.call('MSET','x',1) 0", "-WRONGTYPE"),
        ("PEXPIRE x 200", "-NOGROUP"),
    ] {
        writer.call("DEL x");
        assert_eq!(writer.call("XGROUP CREATE x g $ MKSTREAM"), "+OK|");
        let readers: [Client; 2] = waiting(&server, "XREADGROUP GROUP g c BLOCK 0 STREAMS x >");
        writer.call(command);
        for mut reader in readers {
            let reply = reader.reply();
            assert!(reply.starts_with(error), "{command}: {reply}");
        }
        let metrics = String::from_utf8(crate::http::ask(&server, "GET /metrics", "", b"").2).unwrap();
        assert!(metrics.contains("kvorum_late_wakeups_total 0"), "{command}");
    }
}
