//! Function libraries, and payloads in Redis' format.

use crate::client::{Client, encode, start, start_in};
use kvorum_testkit::sized;
use std::sync::Arc;

const COUNTERS: &str = "#!lua name=counters
local function up(keys, args)
    redis.call('HINCRBY', keys[1], 'count', args[1])
    redis.call('HSET', keys[1], 'last', args[2])
    return redis.call('HGET', keys[1], 'count')
end
redis.register_function('up', up)
redis.register_function{
    function_name = 'count',
    description = 'How many there are',
    callback = function(keys) return redis.call('HGET', keys[1], 'count') end,
    flags = {'no-writes'},
}
";

const ENDLESS: &str = "#!lua name=endless
redis.register_function('endless', function(keys) redis.call('SET', keys[1], 1) while true do end end)
";

fn call(client: &mut Client, words: &[&str]) -> String {
    client.send(&encode(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()));
    client.reply()
}

#[test]
fn a_library_survives_a_restart() {
    let server = start();
    let (mut one, mut two) = (server.connect(), server.connect());
    assert_eq!(call(&mut one, &["FUNCTION", "LOAD", COUNTERS]), "$8|counters|");
    two.script(&[
        ("FCALL up 1 k 5 me", "$1|5|"),
        ("FCALL UP 1 k 2 you", "$1|7|"),
        ("FCALL_RO count 1 k", "$1|7|"),
        ("FCALL_RO up 1 k 1 me", "-ERR Can not execute a script with write flag using *_ro command.|"),
        ("FCALL down 0", "-ERR Function not found|"),
        ("FCALL up a", "-ERR Bad number of keys provided|"),
        ("FCALL up -1", "-ERR Number of keys can't be negative|"),
        ("FCALL up 2 k", "-ERR Number of keys can't be greater than number of args|"),
        ("MULTI", "+OK|"),
        ("FCALL up 1 k 1 me", "+QUEUED|"),
        ("EXEC", "*1|$1|8|"),
    ]);
    let folder = Arc::clone(&server.folder);
    drop((one, two, server));
    let server = start_in(folder, |_| {});
    let mut client = server.connect();
    client.script(&[
        ("FCALL count 1 k", "$1|8|"),
        ("FUNCTION DELETE counters", "+OK|"),
        ("FCALL count 1 k", "-ERR Function not found|"),
        ("FUNCTION DELETE counters", "-ERR Library not found|"),
    ]);
}

#[test]
fn libraries_are_listed_replaced_and_flushed() {
    let server = start();
    let mut client = server.connect();
    call(&mut client, &["FUNCTION", "LOAD", COUNTERS]);
    let functions = "*2|*6|$4|name|$2|up|$11|description|$-1|$5|flags|*0|\
                     *6|$4|name|$5|count|$11|description|$18|How many there are|$5|flags|*1|+no-writes|";
    let listed = format!("*6|$12|library_name|$8|counters|$6|engine|$3|LUA|$9|functions|{functions}");
    client.script(&[
        ("FUNCTION LIST", &format!("*1|{listed}")),
        ("FUNCTION LIST LIBRARYNAME C*S", &format!("*1|{listed}")),
        ("FUNCTION LIST WITHCODE LIBRARYNAME x*", "*0|"),
        ("FUNCTION LIST LIBRARYNAME", "-ERR library name argument was not given|"),
        ("FUNCTION LIST x", "-ERR Unknown argument x|"),
        (
            "FUNCTION STATS",
            "*4|$14|running_script|$-1|$7|engines|*2|$3|LUA|*4|$15|libraries_count|:1|$15|functions_count|:2|",
        ),
        ("FUNCTION KILL", "-NOTBUSY No scripts in execution right now.|"),
        ("FUNCTION LOAD x", "-ERR Missing library metadata|"),
        ("FUNCTION LOAD now x", "-ERR Unknown option given: now|"),
    ]);
    assert!(call(&mut client, &["FUNCTION", "LIST", "WITHCODE"]).contains("|$12|library_code|$"));
    let other = "#!lua name=other\nredis.register_function('Up', function() return 1 end)";
    assert_eq!(call(&mut client, &["FUNCTION", "LOAD", other]), "-ERR Function Up already exists|");
    let again = call(&mut client, &["FUNCTION", "LOAD", COUNTERS]);
    assert_eq!(again, "-ERR Library 'counters' already exists|");
    let same = "#!lua name=counters\nredis.register_function('up', function() return 'other' end)";
    assert_eq!(call(&mut client, &["FUNCTION", "LOAD", "REPLACE", same]), "$8|counters|");
    client.script(&[
        ("FCALL up 0", "$5|other|"),
        ("FCALL count 0", "-ERR Function not found|"),
        ("FUNCTION FLUSH now", "-ERR FUNCTION FLUSH only supports SYNC|ASYNC option|"),
        ("FUNCTION FLUSH ASYNC", "+OK|"),
        ("FUNCTION LIST", "*0|"),
    ]);
}

#[test]
fn a_long_running_function_is_reported_and_can_be_killed() {
    let server = start();
    let (mut one, mut two) = (server.connect(), server.connect());
    call(&mut one, &["FUNCTION", "LOAD", ENDLESS]);
    one.send(&encode(&[b"FCALL", b"endless", b"1", b"k"]));
    let shown = loop {
        let stats = two.call("FUNCTION STATS");
        if !stats.contains("running_script|$-1|") {
            break stats;
        }
    };
    assert!(
        shown.contains("|$4|name|$7|endless|$7|command|*4|$5|FCALL|$7|endless|$1|1|$1|k|$11|duration_ms|:"),
        "{shown}"
    );
    assert!(two.call("SCRIPT KILL").starts_with("-BUSY "));
    two.script(&[("FUNCTION KILL", "+OK|")]);
    assert_eq!(one.reply(), "-ERR Error running script: Script killed by user with SCRIPT KILL.|");
    one.script(&[("EXISTS k", ":0|")]);
}

/// The content of a bulk string.
fn bulk(client: &mut Client, words: &[&[u8]]) -> Vec<u8> {
    client.send(&encode(words));
    client.bytes()
}

#[test]
fn libraries_and_values_can_be_dumped_and_restored_on_another_server() {
    let (server, other) = (start(), start());
    let (mut here, mut there) = (server.connect(), other.connect());
    call(&mut here, &["FUNCTION", "LOAD", COUNTERS]);
    here.script(&[("FCALL up 1 k 5 me", "$1|5|"), ("ZADD z 1.5 a 2 b", ":2|")]);
    let libraries = bulk(&mut here, &[b"FUNCTION", b"DUMP"]);
    let mut restore = |words: &[&[u8]]| {
        there.send(&encode(words));
        there.reply()
    };
    assert_eq!(restore(&[b"FUNCTION", b"RESTORE", &libraries]), "+OK|");
    let twice = restore(&[b"FUNCTION", b"RESTORE", &libraries, b"APPEND"]);
    assert_eq!(twice, "-ERR Library counters already exists|");
    assert_eq!(restore(&[b"FUNCTION", b"RESTORE", &libraries, b"REPLACE"]), "+OK|");
    assert_eq!(restore(&[b"FUNCTION", b"RESTORE", &libraries, b"FLUSH"]), "+OK|");
    let wrong = "-ERR DUMP payload version or checksum are wrong|";
    assert_eq!(restore(&[b"FUNCTION", b"RESTORE", &libraries[1..]]), wrong);
    for key in [&b"k"[..], b"z"] {
        let value = bulk(&mut here, &[b"DUMP", key]);
        assert_eq!(restore(&[b"RESTORE", key, b"0", &value]), "+OK|");
        assert_eq!(restore(&[b"RESTORE", key, b"0", &value]), "-BUSYKEY Target key name already exists.|");
        assert_eq!(restore(&[b"RESTORE", key, b"0", &value[..value.len() - 1], b"REPLACE"]), wrong);
    }
    there.script(&[
        ("FCALL up 1 k 1 you", "$1|6|"),
        ("ZRANGE z 0 -1 WITHSCORES", "*4|$1|a|$3|1.5|$1|b|$1|2|"),
        ("DUMP absent", "$-1|"),
    ]);
}

/// Regression test: concurrent copies used up the memory of clients, and then waited for each other forever.
#[test]
fn many_copies_to_another_database_all_complete() {
    let folder = std::sync::Arc::new(tempfile::tempdir().unwrap());
    let mut settings = kvorum_node::NodeSettings::new(folder.path().join("data"));
    settings.memory_bytes = 128 << 20;
    let server = crate::client::start_on(kvorum_node::Node::open(settings).unwrap(), folder, |_| {});
    let push = format!("RPUSH list {}", vec!["x".repeat(1000); 1000].join(" "));
    server.connect().script(&[(&push, ":1000|"), (&push, ":2000|"), (&push, ":3000|")]);
    let mut clients: Vec<_> = (0..sized(10, 70)).map(|_| server.connect()).collect();
    for (at, client) in clients.iter_mut().enumerate() {
        client.send(format!("COPY list copy{at} DB 1\r\n").as_bytes());
    }
    clients.iter_mut().for_each(|client| assert_eq!(client.reply(), ":1|"));
}

#[test]
fn move_and_copy_transfer_values_between_databases() {
    let server = start();
    let (mut client, mut other) = (server.connect(), server.connect());
    other.script(&[("SELECT 3", "+OK|")]);
    client.script(&[
        ("RPUSH list a b", ":2|"),
        ("SET text x PX 1000000", "+OK|"),
        ("MOVE list 3", ":1|"),
        ("MOVE list 3", ":0|"),
        ("COPY text copy DB 3", ":1|"),
        ("COPY text copy DB 3", ":0|"),
        ("SET text y", "+OK|"),
        ("COPY text copy DB 3 REPLACE", ":1|"),
        ("COPY text same REPLACE DB 0", ":1|"),
        ("MGET text same", "*2|$1|y|$1|y|"),
        ("EXISTS list", ":0|"),
        ("MOVE text 0", "-ERR source and destination objects are the same|"),
        ("COPY text text DB 0", "-ERR source and destination objects are the same|"),
        ("MOVE text 16", "-ERR DB index is out of range|"),
        ("COPY text copy DB x", "-ERR value is not an integer or out of range|"),
        ("COPY text copy DB", "-ERR syntax error|"),
        ("NAMESPACE CREATE users", "+OK|"),
        ("MOVE same users", ":1|"),
        ("MULTI", "+OK|"),
        ("MOVE text 3", "-ERR Command not allowed inside a transaction|"),
        ("DISCARD", "+OK|"),
    ]);
    assert!(client.call("SWAPDB 0 1").starts_with("-ERR SWAPDB is not supported: "));
    other.script(&[("LRANGE list 0 -1", "*2|$1|a|$1|b|"), ("GET copy", "$1|y|"), ("PTTL copy", ":-1|")]);
    // `MOVE` neither overwrites a key nor fails for a missing one.
    other.script(&[("SET text z", "+OK|")]);
    client.script(&[("MOVE text 3", ":0|"), ("GET text", "$1|y|"), ("MOVE absent 3", ":0|")]);
}

/// Deletes all matching keys, in the way many published scripts do.
const DELETE_ALL: &str = "
    local keys = redis.call('KEYS', ARGV[1])
    for _, key in ipairs(keys) do redis.call('DEL', key) end
    return {#keys, redis.call('DBSIZE'), redis.call('RANDOMKEY')}
";

#[test]
fn a_script_may_read_all_keys() {
    let server = start();
    let mut client = server.connect();
    let eval =
        |client: &mut Client, text: &str, rest: &[&str]| call(client, &[&["EVAL", text], rest].concat());
    client.script(&[("MSET user:1 a user:2 b job:1 c", "+OK|")]);
    assert_eq!(eval(&mut client, DELETE_ALL, &["0", "user:*"]), "*3|:2|:1|$5|job:1|");
    client.script(&[("KEYS *", "*1|$5|job:1|")]);
    // `SCAN` in a script sees the script's own writes.
    let own = "redis.call('SET', 'new', 1) redis.call('DEL', 'job:1') return redis.call('SCAN', 0)";
    assert_eq!(eval(&mut client, own, &["0"]), "*2|$1|0|*1|$3|new|");
    let fresh = "redis.call('SET', 'gone', 1) redis.call('FLUSHDB') redis.call('INCR', 'new')
        return {redis.call('GET', 'gone'), redis.call('GET', 'new'), redis.call('DBSIZE')}";
    assert_eq!(eval(&mut client, fresh, &["0"]), "*3|$-1|$1|1|:1|");
    let short = "redis.call('SET', KEYS[1], 1) redis.call('FLUSHDB') return redis.call('SET', KEYS[1], 2)";
    assert_eq!(eval(&mut client, short, &["1", "key"]), "+OK|");
    client.script(&[
        ("KEYS *", "*1|$3|key|"),
        ("GET key", "$1|2|"),
        ("DEL key", ":1|"),
        ("SET new 1", "+OK|"),
    ]);
    client.script(&[("MULTI", "+OK|")]);
    assert_eq!(eval(&mut client, "return redis.call('DBSIZE')", &["0"]), "+QUEUED|");
    client.script(&[("SET more 1", "+QUEUED|"), ("EXEC", "*2|:1|+OK|")]);
}

#[test]
fn a_script_that_reads_all_keys_sees_a_consistent_snapshot() {
    let server = start();
    let (mut one, mut two) = (server.connect(), server.connect());
    // One script adds a key and increments a counter; the other must always find the number of keys equal to
    // that counter.
    let add = "return redis.call('SET', 'key:' .. redis.call('INCR', 'count'), 1)";
    let count = "return redis.call('DBSIZE') - 1 - (redis.call('GET', 'count') or 0)";
    one.script(&[("SET count 0", "+OK|")]);
    let words: [&[u8]; 3] = [b"EVAL", add.as_bytes(), b"0"];
    let adds = encode(&words).repeat(20);
    for _ in 0..20 {
        one.send(&adds);
        let found = call(&mut two, &["EVAL", count, "0"]);
        assert_eq!(found, ":0|");
        (0..20).for_each(|_| assert_eq!(one.reply(), "+OK|"));
    }
}

#[test]
fn a_library_without_an_engine_is_reported_as_in_redis() {
    let server = start();
    let mut client = server.connect();
    client.send(&encode(&[b"FUNCTION", b"LOAD", b"#! name=t\nreturn 1"]));
    assert_eq!(client.reply(), "-ERR Engine '' not found|");
}
