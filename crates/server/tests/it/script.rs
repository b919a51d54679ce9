//! Lua scripts as clients send them.

use crate::client::{Client, encode, start, start_in, start_on};
use crate::cluster::Cluster;
use kvorum_node::{Node, NodeSettings};
use kvorum_testkit::until;
use std::sync::Arc;

/// The script with which redis-py releases locks.
const RELEASE: &str = "
    local token = redis.call('get', KEYS[1])
    if not token or token ~= ARGV[1] then
        return 0
    end
    redis.call('del', KEYS[1])
    return 1
";

/// A rate limiter that returns the number of requests in the current time window and the seconds left in it.
const RATE_LIMIT: &str = "
    local count = redis.call('INCR', KEYS[1])
    if count == 1 then
        redis.call('EXPIRE', KEYS[1], ARGV[1])
    end
    return {count, redis.call('TTL', KEYS[1])}
";

/// Adds a job: its data, its position in the queue, and its due time. The key of the data is
/// derived from the job's number.
const ADD_JOB: &str = "
    local id = redis.call('INCR', KEYS[1])
    local job = KEYS[2] .. ':' .. id
    redis.call('HSET', job, 'data', ARGV[1], 'priority', ARGV[2])
    redis.call('LPUSH', KEYS[2], id)
    redis.call('ZADD', KEYS[3], ARGV[2], id)
    return {job, redis.call('LLEN', KEYS[2]), redis.call('ZSCORE', KEYS[3], id), redis.call('HGET', job, 'data')}
";

fn call(client: &mut Client, words: &[&str]) -> String {
    client.send(&encode(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()));
    client.reply()
}

fn eval(client: &mut Client, text: &str, rest: &str) -> String {
    let words: Vec<&str> = ["EVAL", text].into_iter().chain(rest.split(' ')).collect();
    call(client, &words)
}

#[test]
fn lock_release_and_rate_limit_scripts_work() {
    let server = start();
    let mut client = server.connect();
    client.script(&[("SET lock mine NX PX 60000", "+OK|")]);
    assert_eq!(eval(&mut client, RELEASE, "1 lock other"), ":0|");
    assert_eq!(eval(&mut client, RELEASE, "1 lock mine"), ":1|");
    assert_eq!(eval(&mut client, RELEASE, "1 lock mine"), ":0|");
    for count in 1..4 {
        assert_eq!(eval(&mut client, RATE_LIMIT, "1 user:1 60"), format!("*2|:{count}|:60|"));
    }
}

#[test]
fn a_scripted_job_queue_survives_a_restart() {
    let server = start();
    let mut client = server.connect();
    let added = eval(&mut client, ADD_JOB, "3 {q}:id {q}:wait {q}:due hello 5");
    assert_eq!(added, "*4|$10|{q}:wait:1|:1|$1|5|$5|hello|");
    // The script also works without a common hash tag, when its keys belong to different shards.
    let added = eval(&mut client, ADD_JOB, "3 id wait due hello 5");
    assert_eq!(added, "*4|$6|wait:1|:1|$1|5|$5|hello|");
    let folder = Arc::clone(&server.folder);
    drop((client, server));
    let server = start_in(folder, |_| {});
    let mut client = server.connect();
    client.script(&[
        ("LRANGE {q}:wait 0 -1", "*1|$1|1|"),
        ("ZSCORE {q}:due 1", "$1|5|"),
        ("HGETALL {q}:wait:1", "*4|$4|data|$5|hello|$8|priority|$1|5|"),
        ("HGET wait:1 data", "$5|hello|"),
    ]);
}

#[test]
fn evalsha_finds_a_script_by_its_digest() {
    let server = start();
    let (mut one, mut two) = (server.connect(), server.connect());
    let digest = "a42059b356c875f0717db19a51f6aaca9ae659ea";
    let no_script = "-NOSCRIPT No matching script. Please use EVAL.|";
    assert_eq!(call(&mut one, &["EVALSHA", digest, "0"]), no_script);
    assert_eq!(
        call(&mut one, &["SCRIPT", "LOAD", "return {KEYS[1],KEYS[2],ARGV[1],ARGV[2]}"]),
        format!("$40|{digest}|")
    );
    assert_eq!(
        call(&mut two, &["EVALSHA", &digest.to_uppercase(), "2", "a", "b", "c", "d"]),
        "*4|$1|a|$1|b|$1|c|$1|d|"
    );
    assert_eq!(call(&mut two, &["SCRIPT", "EXISTS", digest, "x"]), "*2|:1|:0|");
    two.script(&[
        ("SCRIPT FLUSH now", "-ERR SCRIPT FLUSH only support SYNC|ASYNC option|"),
        ("SCRIPT FLUSH SYNC", "+OK|"),
        ("SCRIPT KILL", "-NOTBUSY No scripts in execution right now.|"),
    ]);
    assert_eq!(call(&mut one, &["EVALSHA", digest, "0"]), no_script);
    assert!(call(&mut one, &["SCRIPT", "LOAD", "return ("]).starts_with("-ERR Error compiling script"));
    assert_eq!(eval(&mut one, "return 'known'", "0"), "$5|known|");
    let digest = "7b0b00926452febb629166835c95133343f15b42";
    assert_eq!(call(&mut one, &["SCRIPT", "EXISTS", digest]), "*1|:1|");
}

#[test]
fn an_error_does_not_undo_earlier_writes_of_a_script() {
    let server = start();
    let mut client = server.connect();
    client.script(&[("SET text x", "+OK|")]);
    let failed =
        eval(&mut client, "redis.call('SET', KEYS[1], 'y') return redis.call('INCR', KEYS[1])", "1 text");
    assert!(failed.starts_with("-ERR value is not an integer or out of range script: "), "{failed}");
    client.script(&[("GET text", "$1|y|")]);
    let caught = "local got = redis.pcall('INCR', KEYS[1]) redis.call('SET', KEYS[1], got.err) return got";
    assert_eq!(eval(&mut client, caught, "1 text"), "-ERR value is not an integer or out of range|");
    client.script(&[("GET text", "$43|ERR value is not an integer or out of range|")]);
    assert_eq!(eval(&mut client, "return redis.error_reply('MINE alone')", "0"), "-MINE alone|");
    assert_eq!(eval(&mut client, "return redis.status_reply('FINE')", "0"), "+FINE|");
}

#[test]
fn a_long_running_script_blocks_no_other_client() {
    let server = start();
    let (mut one, mut two) = (server.connect(), server.connect());
    let long = "
        redis.call('SET', 'elsewhere', redis.call('INCR', KEYS[1]))
        local sum = 0
        for number = 1, 300000 do sum = sum + number end
        return redis.call('INCRBY', KEYS[1], sum) .. ':' .. redis.call('GET', 'elsewhere')
    ";
    assert_eq!(eval(&mut one, long, "1 k"), "$13|45000150001:1|");
    one.script(&[("MGET k elsewhere", "*2|$11|45000150001|$1|1|")]);
    // An endless script blocks no other client, and can be killed.
    one.send(&encode(&[b"EVAL", b"redis.call('DEL', KEYS[1]) while true do end", b"1", b"k"]));
    until("the script runs", || !two.call("SCRIPT KILL").starts_with("-NOTBUSY"));
    two.script(&[("GET k", "$11|45000150001|")]);
    assert_eq!(one.reply(), "-ERR Error running script: Script killed by user with SCRIPT KILL.|");
    one.script(&[("EXISTS k", ":1|")]);
}

#[test]
fn endless_invalid_and_writing_read_only_scripts_fail() {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    let mut settings = NodeSettings::new(folder.path().join("data"));
    settings.max_script_time_ms = Some(200);
    let server = start_on(Node::open(settings).unwrap(), folder, |_| {});
    // Only CPU time counts, however long a busy machine takes to provide it.
    assert_eq!(eval(&mut server.connect(), "while os.clock() < 0.1 do end return 1", "0"), ":1|");
    let mut client = server.connect();
    let endless = eval(&mut client, "redis.call('SET', KEYS[1], 1) while true do end", "1 k");
    assert!(
        endless.starts_with("-ERR script aborted without changes: it is over the limit of 200 ms of CPU"),
        "{endless}"
    );
    client.script(&[
        ("EXISTS k", ":0|"),
        ("EVAL return", "-ERR wrong number of arguments for 'eval' command|"),
        ("EVAL return x", "-ERR value is not an integer or out of range|"),
        ("EVAL return -1", "-ERR Number of keys can't be negative|"),
        ("EVAL return 2 a", "-ERR Number of keys can't be greater than number of args|"),
    ]);
    let refused = call(&mut client, &["EVAL_RO", "return redis.call('SET', KEYS[1], 1)", "1", "k"]);
    assert!(refused.starts_with("-ERR Write commands are not allowed from read-only scripts."), "{refused}");
    assert_eq!(call(&mut client, &["EVAL_RO", "return redis.call('GET', KEYS[1])", "1", "k"]), "$-1|");
    let refused = eval(&mut client, "return redis.call('FLUSHALL')", "0");
    assert!(refused.starts_with("-ERR FLUSHALL is not allowed in scripts"), "{refused}");
    client.script(&[("SELECT entity", "+OK|")]);
    assert_eq!(eval(&mut client, "return 1", "0"), "-ERR needs a strong namespace|");
}

#[test]
fn scripts_can_run_in_a_transaction() {
    let server = start();
    let mut client = server.connect();
    client.script(&[("MULTI", "+OK|"), ("SET a 1", "+QUEUED|")]);
    // The second key is not declared, and belongs to another shard.
    let both = "redis.call('INCR', KEYS[1]) return redis.call('INCR', 'b')";
    assert_eq!(eval(&mut client, both, "1 a"), "+QUEUED|");
    client.script(&[
        ("MGET a b", "+QUEUED|"),
        ("EXEC", "*3|+OK|:1|*2|$1|2|$1|1|"),
        ("MGET a b", "*2|$1|2|$1|1|"),
    ]);
}

#[test]
fn scripts_and_transactions_read_whole_collections_in_both_protocols() {
    let server = start();
    let mut client = server.connect();
    client.script(&[("HSET h a 1 b 2", ":2|"), ("SADD s x", ":1|"), ("RPUSH l p q r", ":3|")]);
    let (hash, set, list) = ("$1|a|$1|1|$1|b|$1|2|", "$1|x|", "$1|q|$1|r|");
    let read = "local h, s, l = redis.call('HGETALL', 'h'), redis.call('SMEMBERS', 's'), redis.call('LRANGE', 'l', 1, -1)";
    let all = format!("*3|*4|{hash}*1|{set}*2|{list}");
    assert_eq!(eval(&mut client, &format!("{read} return {{h, s, l}}"), "3 h s l"), all);
    let typed = format!("redis.setresp(3) {read} return {{h.map.b, s.set.x and 1, l}}");
    assert_eq!(eval(&mut client, &typed, "3 h s l"), format!("*3|$1|2|:1|*2|{list}"));
    assert!(client.call("HELLO 3").starts_with('%'));
    client.script(&[
        ("MULTI", "+OK|"),
        ("HGETALL h", "+QUEUED|"),
        ("SMEMBERS s", "+QUEUED|"),
        ("LRANGE l 1 -1", "+QUEUED|"),
        ("EXEC", &format!("*3|%2|{hash}~1|{set}*2|{list}")),
    ]);
}

#[test]
fn a_set_is_sorted_for_a_script_even_with_nosort() {
    let server = start();
    let mut client = server.connect();
    client.script(&[("SADD s c a b", ":3|")]);
    assert_eq!(
        eval(&mut client, "return redis.call('SORT', 's', 'BY', 'nosort')", "0"),
        "*3|$1|a|$1|b|$1|c|"
    );
}

#[test]
fn the_clock_of_a_script_advances() {
    let server = start();
    let text = "local start = os.clock() while os.clock() - start < 0.002 do end return redis.REDIS_VERSION";
    assert_eq!(eval(&mut server.connect(), text, "0"), "$5|7.4.0|");
}

/// Regression: scripts refused blocking commands and all commands that the server executes.
#[test]
fn scripts_call_blocking_and_server_commands() {
    let (standalone, cluster) = (start(), Cluster::new());
    for server in [&standalone, cluster.server(0), cluster.server(1)] {
        let mut client = server.connect();
        for (command, reply) in [
            ("BLPOP k 0", "$-1|"),
            ("BRPOPLPUSH k k 0", "$-1|"),
            ("BZPOPMAX k 0", "$-1|"),
            ("WAIT 5 0", ":0|"),
            ("WAIT 1 -1", "-ERR timeout is negative|"),
            ("PUBSUB NUMSUB c", "*2|$1|c|:0|"),
            ("SELECT 0", "+OK|"),
            ("SELECT 1", "-ERR a script cannot change its namespace: send SELECT before the script|"),
        ] {
            let rest = format!("1 k {command}");
            assert_eq!(eval(&mut client, "return redis.pcall(unpack(ARGV))", &rest), reply, "{command}");
        }
        let text = "redis.call('SET', KEYS[1], redis.call('INFO'):match('role:(%a+)'))";
        assert_eq!(eval(&mut client, text, "1 role"), "$-1|");
        assert_eq!(client.call("GETDEL role"), "$6|master|");
    }
}

/// Regression: all scripts had 16 MiB, too little to decode 3 MB of JSON, and the error did not name the
/// limit.
#[test]
fn a_script_may_use_a_quarter_of_the_memory() {
    let server = start();
    let mut client = server.connect();
    let doubling = "local s = 'x' for i = 1, ARGV[1] do s = s .. s end return #s";
    assert_eq!(eval(&mut client, doubling, "0 24"), ":16777216|");
    assert_eq!(
        eval(&mut client, &format!("return {{pcall(function() {doubling} end)}}"), "0 24"),
        "*2|:1|:16777216|"
    );
    assert_eq!(
        eval(&mut client, &format!("redis.call('SET', 'k', 1) {doubling}"), "0 30"),
        "-ERR not enough memory: the script is over the limit of 67108864 bytes of Lua memory|"
    );
    assert_eq!(client.call("EXISTS k"), ":0|");
}
