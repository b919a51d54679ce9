//! `HISTORY`, `ASOF` and `CHANGES`, on one node and across replica groups.

use crate::client::{Client, encode, start};
use crate::cluster::Cluster;
use kvorum_node::{NamespaceId, Position};
use kvorum_testkit::until;

const READ_ONLY: &str = "-READONLY the past cannot be changed: return to the present with ASOF NOW|";

/// Returns the values of the field `name` in the maps of a RESP2 reply. A nil value is `-`.
pub(crate) fn fields<'r>(reply: &'r str, name: &str) -> Vec<&'r str> {
    let parts: Vec<&str> = reply.split('|').collect();
    let value = |parts: &[&'r str]| if parts[1] == "$-1" { "-" } else { parts[2] };
    parts.windows(3).filter(|parts| parts[0] == name).map(value).collect()
}

/// Returns the cursor of a reply to `CHANGES`.
fn cursor_of(reply: &str) -> String {
    assert!(reply.starts_with("*2|"), "{reply}");
    reply.split('|').nth(2).unwrap().to_owned()
}

pub(crate) fn present(client: &mut Client) -> String {
    cursor_of(&client.call("CHANGES $"))
}

/// Returns the replies of the feed from `cursor` to the present.
pub(crate) fn follow(client: &mut Client, cursor: &str, options: &str) -> String {
    let (mut cursor, mut replies) = (cursor.to_owned(), String::new());
    loop {
        let reply = client.call(format!("CHANGES {cursor} {options}").trim_end());
        replies += &reply;
        if std::mem::replace(&mut cursor, cursor_of(&reply)) == cursor {
            return replies;
        }
    }
}

/// Runs a test with two connections to one node, and then with connections to two nodes of a cluster. There, each of
/// the keys `a`, `b`, `c` and `d` is in another group.
fn on_one_node_and_three(tests: &[fn(&mut Client, &mut Client)]) {
    let (server, cluster) = (start(), Cluster::new());
    cluster.regroup(4);
    for test in tests {
        for (mut writer, mut reader) in
            [(server.connect(), server.connect()), (cluster.connect(0), cluster.connect(1))]
        {
            writer.script(&[("NAMESPACE SET 0 history 0", "+OK|"), ("FLUSHDB", "+OK|"), ("SET a 0", "+OK|")]);
            writer.script(&[("NAMESPACE SET 0 history 1h", "+OK|")]);
            test(&mut writer, &mut reader);
        }
    }
}

#[test]
fn the_commands_behave_the_same_on_one_node_and_across_groups() {
    on_one_node_and_three(&[
        versions_are_listed_in_pages,
        the_past_is_read_by_commands_transactions_and_scripts,
        the_past_cannot_be_written,
        the_feed_has_each_change_once,
        a_blocked_consumer_is_woken,
        the_cursor_of_an_idle_namespace_advances,
        permissions_apply,
    ]);
}

fn versions_are_listed_in_pages(writer: &mut Client, reader: &mut Client) {
    for command in ["SET a 1", "DEL a", "RPUSH a x", "FLUSHDB", "FLUSHDB", "MSET a 2 b 2"] {
        assert!(!writer.call(command).starts_with('-'));
    }
    let all = reader.call("HISTORY a WITHVALUES");
    assert_eq!(fields(&all, "event"), ["write", "flush", "write", "delete", "write", "write"]);
    assert_eq!(fields(&all, "type"), ["string", "none", "list", "none", "string", "string"]);
    assert_eq!(fields(&all, "value"), ["2", "-", "-", "-", "1", "0"]);
    assert_eq!(fields(&all, "time").last(), Some(&"-"));
    assert_eq!(fields(&all, "version")[0], reader.call("GETV a").split('|').nth(4).unwrap());
    let cursors = fields(&all, "cursor");
    for (at, cursor) in cursors.iter().enumerate() {
        let page = reader.call(&format!("HISTORY a COUNT 2 BEFORE {cursor}"));
        assert_eq!(fields(&page, "cursor"), cursors[at + 1..cursors.len().min(at + 3)]);
        reader.script(&[
            (&format!("ASOF CURSOR {cursor}"), "+OK|"),
            ("TYPE a", &format!("+{}|", fields(&all, "type")[at])),
        ]);
    }
    assert_eq!(reader.call("HISTORY never-written"), "*0|");
}

fn the_past_is_read_by_commands_transactions_and_scripts(writer: &mut Client, reader: &mut Client) {
    writer.script(&[("MSET a 1 b 2", "+OK|"), ("SADD c x", ":1|"), ("XADD d 1-1 f v", "$3|1-1|")]);
    let cursor = present(writer);
    writer.script(&[("FLUSHALL", "+OK|"), ("MSET a new e new", "+OK|")]);
    reader.script(&[
        ("ASOF", "$-1|"),
        (&format!("ASOF CURSOR {cursor}"), "+OK|"),
        ("MGET a b e", "*3|$1|1|$1|2|$-1|"),
        ("DBSIZE", ":4|"),
        ("KEYS [be]", "*1|$1|b|"),
        ("XREAD BLOCK 0 STREAMS d 1-1", "*-1|"),
        ("MULTI", "+OK|"),
        ("GET a", "+QUEUED|"),
        ("SMEMBERS c", "+QUEUED|"),
        ("EXEC", "*2|$1|1|*1|$1|x|"),
        ("EVAL return(redis.call('GET','b')) 0", "$1|2|"),
    ]);
    assert_eq!(fields(&reader.call("ASOF"), "cursor"), [&cursor]);
    // Each command of a pipeline reads the moment that was set before it.
    let pipeline =
        ["GET a", "ASOF NOW", "GET a", &format!("ASOF CURSOR {cursor}"), "GET a", "RESET", "GET a"];
    reader
        .send(&pipeline.map(|line| encode(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())).concat());
    assert_eq!(pipeline.map(|_| reader.reply()).concat(), "$1|1|+OK|$3|new|+OK|$1|1|+RESET|$3|new|");
}

fn the_past_cannot_be_written(writer: &mut Client, reader: &mut Client) {
    reader.script(&[("ASOF -0s", "+OK|"), ("MULTI", "+OK|"), ("DEL a", READ_ONLY)]);
    assert!(reader.call("EXEC").starts_with("-EXECABORT"));
    for command in
        ["SET a 1", "FLUSHALL", "BLPOP list 0", "GETDEL a", "EVAL return(redis.pcall('DEL','a')) 0"]
    {
        assert_eq!(reader.call(command), READ_ONLY, "{command}");
    }
    assert!(reader.call("WATCH a").starts_with("-ERR CLIENT TRACKING and WATCH need the present"));
    reader.script(&[("SELECT 1", "+OK|")]);
    assert!(reader.call("GET a").starts_with("-ERR ASOF was set for another namespace"));
    assert_eq!(writer.call("GET a"), "$1|0|");
}

fn the_feed_has_each_change_once(writer: &mut Client, reader: &mut Client) {
    let cursor = present(reader);
    for command in ["SET d 1", "SETNX d refused", "MSET a 2 b 2", "RENAME b c", "FLUSHDB", "HSET ab f v"] {
        assert!(!writer.call(command).starts_with('-'));
    }
    let all = follow(reader, &cursor, "WITHVALUES");
    assert_eq!(fields(&all, "key"), ["d", "b", "a", "b", "c", "-", "ab"]);
    assert_eq!(fields(&all, "event"), ["write", "write", "write", "delete", "write", "flush", "write"]);
    assert_eq!(fields(&all, "value"), ["1", "2", "2", "-", "2", "-", "-"]);
    assert_eq!(fields(&follow(writer, "0", "COUNT 1"), "cursor"), fields(&all, "cursor"));
    assert_eq!(fields(&follow(reader, &cursor, "PREFIX a"), "key"), ["a", "-", "ab"]);
}

fn a_blocked_consumer_is_woken(writer: &mut Client, reader: &mut Client) {
    let cursor = present(reader);
    assert!(reader.call(&format!("CHANGES {cursor} BLOCK 1")).ends_with("|*0|"));
    reader.send(&encode(&[b"CHANGES", cursor.as_bytes(), b"PREFIX", b"c", b"BLOCK", b"0"]));
    writer.script(&[("SET a filtered", "+OK|"), ("SET c wanted", "+OK|")]);
    assert_eq!(fields(&reader.reply(), "key"), ["c"]);
}

/// Regression: the cursor stayed at the last change, so it showed expired keys and finally left the history.
fn the_cursor_of_an_idle_namespace_advances(writer: &mut Client, reader: &mut Client) {
    writer.script(&[("SET b brief PX 20", "+OK|")]);
    until("the key has expired", || writer.call("EXISTS b") == ":0|");
    let cursor = present(reader);
    reader.script(&[(&format!("ASOF CURSOR {cursor}"), "+OK|"), ("GET b", "$-1|")]);
    until("the cursor advances", || {
        cursor_of(&reader.call(&format!("CHANGES {cursor} BLOCK 100"))) != cursor
    });
}

fn permissions_apply(writer: &mut Client, reader: &mut Client) {
    writer.script(&[
        ("ACL SETUSER limited reset on >secret %R~a* +@read +eval", "+OK|"),
        ("MSET a 1 b 1", "+OK|"),
    ]);
    until("the node knows the user", || reader.call("AUTH limited secret") == "+OK|");
    assert_eq!(fields(&follow(reader, "0", "COUNT 1"), "key"), ["a"]);
    assert!(reader.call("HISTORY b").starts_with("-NOPERM"));
    reader.script(&[("ASOF -0s", "+OK|"), ("GET a", "$1|1|")]);
    assert!(reader.call("GET b").starts_with("-NOPERM"));
    assert!(reader.call("EVAL return(redis.call('GET','b')) 0").contains("ACL failure in script"));
    let listed = reader.call("KEYS *");
    reader.script(&[("ASOF NOW", "+OK|"), ("KEYS *", &listed)]);
}

/// Regression test: if the user could read all keys with the prefix, a page ended at the last change that it had
/// examined, although that could be the change of a hidden key without the prefix.
#[test]
fn the_cursor_of_a_page_with_a_prefix_does_not_point_to_a_hidden_key() {
    let standalone = start();
    let cluster = Cluster::new();
    for server in [&standalone, cluster.server(1)] {
        let mut client = server.connect();
        client.script(&[
            ("NAMESPACE SET 0 history 1h", "+OK|"),
            ("ACL SETUSER limited reset on >secret ~s* +@read", "+OK|"),
        ]);
        let before = present(&mut client);

        // One read examines 100,000 changes.
        for batch in 0..21 {
            let pairs = Vec::from_iter((0..5_000).map(|number| format!("h{batch}_{number} 1")));
            assert_eq!(client.call(&format!("MSET {}", pairs.join(" "))), "+OK|");
        }

        until("the node knows the user", || client.call("AUTH limited secret") == "+OK|");
        let cursor = cursor_of(&client.call(&format!("CHANGES {before} PREFIX s")));
        let position = server.node.parse_cursor(NamespaceId::ZERO, cursor.as_bytes()).unwrap();
        assert_eq!(position, Position::end_of(position.stamp));
    }
}

#[test]
fn bad_requests_get_clear_errors() {
    let server = start();
    let mut client = server.connect();
    assert!(client.call("HISTORY k").contains("NAMESPACE SET 0 history 1h"));
    client.script(&[("NAMESPACE SET 0 history 1h", "+OK|"), ("NAMESPACE SET 1 history 1h", "+OK|")]);
    client.script(&[("SELECT 1", "+OK|")]);
    let foreign = present(&mut client);
    client.script(&[("SELECT 0", "+OK|")]);
    for (command, error) in [
        ("ASOF yesterday", "-ERR invalid time"),
        ("ASOF 9999-01-01T00:00:00Z", "-ERR the time is in the future"),
        ("ASOF -2h", "-HISTORYGONE the history of this namespace begins at"),
        ("CHANGES SINCE -2h", "-HISTORYGONE"),
        (&format!("CHANGES {foreign}"), "-HISTORYGONE the cursor belongs to another"),
        ("ASOF CURSOR c", "-ERR invalid cursor"),
        ("CHANGES $ COUNT 10001", "-ERR COUNT must be"),
        ("CHANGES $ BLOCK -1", "-ERR timeout"),
        ("CHANGES $ PREFIX a PREFIX b", "-ERR syntax"),
        ("HISTORY k BLOCK 1", "-ERR syntax"),
        ("EVAL return(redis.call('HISTORY','k')) 0", "-ERR This Redis command is not allowed from script"),
    ] {
        let reply = client.call(command);
        assert!(reply.starts_with(error), "{command}: {reply}");
    }
    client.script(&[("ASOF", "$-1|"), ("WATCH k", "+OK|")]);
    assert!(client.call("ASOF -0s").starts_with("-ERR ASOF cannot be combined"));
    client.script(&[("MULTI", "+OK|")]);
    assert!(client.call("CHANGES $").starts_with("-ERR"));
}

/// Such pipelines take the fast path for writes, which keeps its own list of changed keys.
#[test]
fn a_pipeline_of_plain_writes_is_recorded() {
    on_one_node_and_three(&[|writer, reader| {
        for round in 0..3 {
            let cursor = present(writer);
            let keys = ["a", "b", "a", "c", "d", "a"];
            let value = |index: usize| format!("{round}.{index}");
            let set =
                |(index, key): (usize, &&str)| encode(&[b"SET", key.as_bytes(), value(index).as_bytes()]);
            writer.send(&Vec::from_iter(keys.iter().enumerate().flat_map(set)));
            keys.iter().for_each(|key| assert_eq!(writer.reply(), "+OK|", "{key}"));

            let feed = follow(reader, &cursor, "WITHVALUES");
            let changes = Vec::from_iter(fields(&feed, "key").into_iter().zip(fields(&feed, "value")));
            for (key, index) in [("a", 5), ("b", 1), ("c", 3), ("d", 4)] {
                let listed = changes.iter().filter(|change| **change == (key, &value(index))).count();
                assert_eq!(listed, 1, "{key} in {feed}");
            }
        }
    }]);
}
