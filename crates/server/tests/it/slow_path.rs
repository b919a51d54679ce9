//! Requests finish on old and large data, with the usual thresholds and real sizes.

use crate::client::{Client, TestServer, encode, start_on};
use crate::cluster::Cluster;
use crate::long_scripts::{eval, on_one_node_and_on_three};
use kvorum_node::{Node, NodeSettings};
use kvorum_testkit::{sized, until};
use std::sync::Arc;

/// Lua code that sets `now` to the time in milliseconds.
const NOW: &str =
    "local time = redis.call('TIME') local now = string.format('%d', time[1] * 1000 + time[2] / 1000)";

/// Adds fields to the hash `h`, and waits until they have expired.
fn add_expired_fields(server: &TestServer, client: &mut Client, numbers: std::ops::Range<usize>) {
    let count = numbers.len();
    let fields = String::from_iter(numbers.map(|number| format!(" f{number} 1")));
    client.script(&[(&format!("HSETEX h PX 1 FIELDS {count}{fields}"), ":1|")]);

    let written_ms = server.node.now_ms();
    until("the fields have expired", || server.node.now_ms() > written_ms + 1);
}

/// Regression: a prefetched range was found again only by its bounds, and each attempt had a later time.
#[test]
fn a_hash_is_read_after_thousands_of_its_fields_have_expired() {
    on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        client.script(&[("HSET h keep 1", ":1|")]);
        add_expired_fields(server, &mut client, 0..5_000);

        client.script(&[("HLEN h", ":1|"), ("HKEYS h", "*1|$4|keep|"), ("HRANDFIELD h", "$4|keep|")]);
        assert!(client.call("HSCAN h 0").starts_with("*2|"));
    });
}

/// Regression: the history kept the tombstones of expired fields, and no write got past them.
#[test]
fn a_hash_with_a_history_is_written_after_thousands_of_its_fields_have_expired() {
    on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        client.script(&[("NAMESPACE SET 0 history 24h", "+OK|"), ("HSET h keep 1", ":1|")]);
        for first in (0..5_000).step_by(50) {
            add_expired_fields(server, &mut client, first..first + 50);
        }
        client.script(&[("HSET h new 1", ":1|"), ("HLEN h", ":2|")]);
    });
}

/// Regression: each attempt read the range again up to a later time, until the total exceeded the limit on reads.
#[test]
fn a_script_reads_and_removes_large_ranges_that_end_at_its_time() {
    on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        let fill = "for i = 1, 1000 do redis.call('ZADD', 'z', i, i .. string.rep('x', 1500)) end \
            for i = 1, 6000 do redis.call('XADD', 'x', i, 'f', 1) end return 1";
        assert_eq!(eval(&mut client, fill, &["z", "x"]), ":1|");

        for (call, reply) in [
            ("#redis.call('ZRANGEBYSCORE', 'z', 0, now, 'LIMIT', 0, 1000)", ":1000|"),
            ("redis.call('ZREMRANGEBYSCORE', 'z', 0, now)", ":1000|"),
            ("redis.call('XTRIM', 'x', 'MINID', now)", ":6000|"),
        ] {
            assert_eq!(eval(&mut client, &format!("{NOW} return {call}"), &["z", "x"]), reply);
        }
    });
}

/// Regression: a field that had expired long ago counted as one that the script might revive, in every attempt.
#[test]
fn a_script_reads_all_keys_and_writes_a_hash_with_an_expired_field() {
    on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        client.script(&[("HSET h keep 1", ":1|")]);
        add_expired_fields(server, &mut client, 0..1);

        assert_eq!(
            eval(&mut client, "return redis.call('HSET', 'h', 'keys', redis.call('DBSIZE'))", &[]),
            ":1|"
        );
    });
}

/// Regression: such a script had to run under the latches for its version, and could not because of `DBSIZE`.
#[test]
fn a_script_reads_all_keys_and_stores_the_version_of_its_write() {
    on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        let script = "for i = 1, 9 do redis.call('SADD', 'large', unpack(numbers(i))) end \
            redis.call('COPY', 'large', 'staged') \
            return redis.call('SET', 'version', redis.call('SETV', 'k', redis.call('DBSIZE')))";
        let numbers = "local function numbers(i) local all = {} for j = 1, 1000 do all[j] = i * 1000 + j end return all end";
        assert_eq!(eval(&mut client, &format!("{numbers} {script}"), &[]), "+OK|");

        let version = client.call("GET version");
        client.script(&[("GETV k", &format!("*3|$1|2|{version}$6|stable|")), ("SCARD staged", ":9000|")]);
    });
}

fn start_with_memory(bytes: u64) -> TestServer {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    let mut settings = NodeSettings::new(folder.path().join("data"));
    settings.memory_bytes = bytes;
    start_on(Node::open(settings).unwrap(), folder, |_| {})
}

/// Moves 9 MB of jobs, as Laravel does. A batch may have 8 MB.
fn move_backlog(server: &TestServer, queue: &str) {
    let mut client = server.connect();
    for first in (0..3_000).step_by(500) {
        let fill = format!(
            "for i = {first}, {first} + 499 do redis.call('ZADD', KEYS[1], i, i .. ('x'):rep(3000)) end"
        );
        assert_eq!(eval(&mut client, &fill, &["{a}delayed"]), "$-1|");
    }
    client.script(&[
        (&format!("RPUSH {queue} first"), ":1|"),
        (&format!("EXPIREAT {queue} 4102444800"), ":1|"),
    ]);

    let script = "local jobs = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', '+inf') \
        redis.call('ZREMRANGEBYRANK', KEYS[1], 0, #jobs - 1) \
        for i = 1, #jobs, 100 do redis.call('RPUSH', KEYS[2], unpack(jobs, i, i + 99)) end return #jobs";
    assert_eq!(eval(&mut client, script, &["{a}delayed", queue]), ":3000|");

    let check = "for i = 0, 2999 do assert(redis.call('LINDEX', KEYS[1], i + 1) == i .. ('x'):rep(3000)) end \
        return {redis.call('LLEN', KEYS[1]), redis.call('LINDEX', KEYS[1], 0), redis.call('EXPIRETIME', KEYS[1])}";
    assert_eq!(eval(&mut client, check, &[queue]), "*3|:3001|$5|first|:4102444800|");
    client.script(&[("EXISTS {a}delayed", ":0|")]);
}

/// Regression: the script exceeded the limit on writes each time, so no job ever ran.
#[test]
fn a_script_moves_a_backlog_that_is_larger_than_a_batch() {
    move_backlog(&start_with_memory(64 << 20), "{a}queue");

    let cluster = Cluster::new();
    cluster.regroup(2);
    move_backlog(cluster.server(1), "{a}queue");
    move_backlog(cluster.server(1), "{b}queue");
}

/// Runs `test` with the keys that make a script run on one node, at a leader, and across groups.
fn in_every_place(test: impl Fn(&mut Client, &[&str])) {
    test(&mut start_with_memory(64 << 20).connect(), &["{a}k"]);

    let cluster = Cluster::new();
    test(&mut cluster.server(1).connect(), &["{a}k"]);
    cluster.server(1).connect().script(&[("FLUSHDB", "+OK|")]);
    cluster.regroup(2);
    test(&mut cluster.server(1).connect(), &["{a}k", "{b}k"]);
}

/// Regression: the collection was copied for each batch of changes, until the script was aborted for those copies.
#[test]
fn a_script_keeps_changing_a_collection_that_it_has_staged() {
    // The trim leaves a purge marker among the changes, which requires another copy.
    let change = "local pad = ('x'):rep(20000) \
        for i = 1, 1200 do \
            redis.call('RPUSH', KEYS[1], i .. pad) redis.call('ZADD', '{a}z', i % 7, i) \
            if i % 4 == 0 then redis.call('LPOP', KEYS[1]) redis.call('ZREM', '{a}z', i - 1) end \
            if i == 700 then redis.call('LTRIM', KEYS[1], 200, -1) end \
        end";
    let check = "local pad = ('x'):rep(20000) \
        for i = 0, 699 do assert(redis.call('LINDEX', KEYS[1], i) == (501 + i) .. pad) end \
        return {redis.call('LLEN', KEYS[1]), #redis.call('ZRANGE', '{a}z', 0, -1)}";

    in_every_place(|client, keys| {
        assert_eq!(eval(client, change, keys), "$-1|");
        assert_eq!(eval(client, check, keys), "*2|:700|:900|");
    });
}

/// Regression: only collections with a sixteenth of a batch were staged.
#[test]
fn a_script_spreads_more_than_a_batch_over_many_collections() {
    let push = "for i = 1, 480 do redis.call('RPUSH', KEYS[1] .. i % 40, ('x'):rep(20000)) end";
    let count = "local count = 0 \
        for i = 0, 39 do count = count + #redis.call('LRANGE', KEYS[1] .. i, 0, -1) end return count";

    in_every_place(|client, keys| {
        assert_eq!(eval(client, push, keys), "$-1|");
        assert_eq!(eval(client, count, keys), ":480|");
    });
}

/// Regression: a script kept its keys while one of its reads waited for an endless script's memory.
#[test]
fn a_script_releases_its_keys_while_it_waits_for_memory() {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    let mut settings = NodeSettings::new(folder.path().join("data"));
    settings.max_script_time_ms = Some(3_600_000);
    let server = start_on(Node::open(settings).unwrap(), folder, |_| {});
    let cluster = Cluster::with_settings(|settings| settings.max_script_time_ms = Some(3_600_000));

    for servers in [vec![&server], Vec::from_iter((0..3).map(|index| cluster.server(index)))] {
        let mut client = servers[0].connect();
        let fill = "for i = 1, 200 do redis.call('RPUSH', KEYS[1], ('x'):rep(45000)) end";
        assert_eq!(eval(&mut client, fill, &["list"]), "$-1|");

        let read = "local all = redis.call('LRANGE', 'list', 0, -1)";
        let mut endless = begin(servers[0], &format!("{read} while true do end"), "first");
        until("a script runs", || servers.iter().any(|server| server.node.running_script().is_some()));
        // This returns when the endless script has released its key, after it has read the list.
        client.script(&[("SET first 1", "+OK|")]);

        let mut waiting = begin(servers[0], &format!("{read} return redis.call('INCR', KEYS[1])"), "n");
        for count in 1..=200 {
            client.script(&[("INCR n", &format!(":{count}|"))]);
        }

        client.script(&[("SCRIPT KILL", "+OK|")]);
        assert!(endless.reply().contains("killed"));
        assert_eq!(waiting.reply(), ":201|");
    }
}

/// Regression: a transaction across groups kept its place and its other locks while it waited for a held key.
#[test]
fn a_write_across_groups_waits_for_a_held_key_without_delaying_its_other_keys() {
    let cluster = Cluster::new();
    cluster.regroup(2);
    let server = cluster.server(1);

    // The script holds its key for ten seconds, because its writes keep growing. A busy machine may need another try.
    let growing = "while true do redis.call('APPEND', KEYS[1], 'x') for i = 1, 1e5 do end end";
    until("the other keys are written during the hold", || {
        let mut holder = begin(server, growing, "{a}held");
        until("a script runs", || (0..3).any(|index| cluster.server(index).node.running_script().is_some()));

        let mut waiting = server.connect();
        waiting.send(&encode(&["MSET", "{a}held", "1", "{b}free", "1"].map(str::as_bytes)));

        let mut client = server.connect();
        for _ in 0..10 {
            client.script(&[("MSET {a}free 2 {b}free 2", "+OK|")]);
        }
        let is_still_held = client.call("EXISTS {a}held") == ":0|";

        client.script(&[("SCRIPT KILL", "+OK|")]);
        assert!(holder.reply().contains("killed"));
        assert_eq!(waiting.reply(), "+OK|");
        client.script(&[("GETDEL {a}held", "$1|1|")]);
        is_still_held
    });
}

/// Regression: the first page listed the keys that the script had written, and later pages listed them again.
#[test]
fn commands_over_all_keys_see_each_key_that_a_script_has_written_once() {
    let script = "local function scanned(...) \
            local cursor, count = '0', 0 \
            repeat local page = redis.call('SCAN', cursor, ...) cursor, count = page[1], count + #page[2] \
            until cursor == '0' \
            return count \
        end \
        assert(redis.call('DBSIZE') == 100) \
        for i = 1, 150 do redis.call('INCR', i) assert(redis.call('DBSIZE') == math.max(i, 100)) end \
        redis.call('DEL', 1, 2, 150) redis.call('SADD', 2, 'member') \
        local seen, drawn = {}, 0 \
        for i = 1, 400 do \
            local key = redis.call('RANDOMKEY') \
            assert(redis.call('EXISTS', key) == 1) \
            if not seen[key] then seen[key], drawn = true, drawn + 1 end \
        end \
        return {scanned(), scanned('TYPE', 'set'), scanned('TYPE', 'string'), redis.call('DBSIZE'), drawn > 100}";

    in_every_place(|client, keys| {
        assert_eq!(eval(client, "for i = 1, 100 do redis.call('SET', i, 0) end", keys), "$-1|");
        assert_eq!(eval(client, script, keys), "*5|:148|:1|:147|:148|:1|");
    });
}

/// Runs `test` on one node and on three. Its second argument waits until a script runs on any node.
fn with_running_scripts(test: impl Fn(&TestServer, &dyn Fn())) {
    let cluster = Cluster::new();
    let standalone = crate::client::start();
    for servers in [vec![&standalone], Vec::from_iter((0..3).map(|index| cluster.server(index)))] {
        let is_running = || servers.iter().any(|server| server.node.running_script().is_some());
        test(servers[0], &|| until("a script runs", is_running));
    }
}

/// Sends a script with one key on a new connection.
fn begin(server: &TestServer, script: &str, key: &str) -> Client {
    let mut client = server.connect();
    client.send(&encode(&["EVAL", script, "1", key].map(str::as_bytes)));
    client
}

/// Regression: long scripts ran one at a time, so all waited until an endless one reached its limit.
#[test]
fn an_endless_script_lets_other_scripts_use_its_keys() {
    with_running_scripts(|server, await_script| {
        let mut endless = begin(server, "redis.call('INCR', KEYS[1]) while true do end", "n");
        await_script();

        let mut client = begin(server, "for i = 1, 1e6 do end return redis.call('INCR', KEYS[1])", "n");
        assert_eq!(client.reply(), ":1|");
        client.script(&[("INCR n", ":2|"), ("SCRIPT KILL", "+OK|")]);

        assert!(endless.reply().contains("killed"));
        client.script(&[("GET n", "$1|2|")]);
    });
}

/// Regression: each read from another group counted as progress, so it locked all keys for a minute.
#[test]
fn a_script_across_groups_that_repeats_its_reads_is_aborted() {
    let cluster = Cluster::new();
    cluster.regroup(2);

    let mut client = cluster.server(1).connect();
    let reply = eval(&mut client, "while true do redis.call('SCAN', 0) end", &["{a}n", "{b}n"]);
    assert!(reply.contains("without reading or writing anything new"), "{reply}");
    client.script(&[("INCR {a}n", ":1|")]);
}

/// Regression: it kept the right to use much memory until its time limit.
#[test]
fn an_endless_script_gives_its_memory_to_another_one() {
    with_running_scripts(|server, await_script| {
        let mut client = server.connect();
        let fill = "for i = 1, 2000 do redis.call('RPUSH', KEYS[1], ('x'):rep(4500)) end";
        assert_eq!(eval(&mut client, fill, &["list"]), "$-1|");

        let read = "for i = 1, 1e6 do end local all = redis.call('LRANGE', KEYS[1], 0, -1)";
        let mut endless = begin(server, &format!("{read} while true do end"), "list");
        await_script();

        let aborted = std::thread::spawn(move || endless.reply());
        until("the endless script is aborted", || {
            assert_eq!(eval(&mut client, &format!("{read} return #all"), &["list"]), ":2000|");
            aborted.is_finished()
        });
        assert!(aborted.join().unwrap().contains("another script needs its memory"));
    });
}

#[test]
fn a_blocked_reader_claims_an_entry_when_it_has_been_idle_long_enough() {
    on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        client.script(&[("XADD x 1-1 f 1", "$3|1-1|"), ("XGROUP CREATE x g 0", "+OK|")]);
        client.call("XREADGROUP GROUP g first STREAMS x >");

        assert!(client.call("XREADGROUP GROUP g second BLOCK 0 CLAIM 300 STREAMS x >").contains("|1-1|"));
        assert!(client.call("XPENDING x g").contains("|second|"));
    });
}

/// A leader does not learn that a client has left, so this applies to a standalone node.
#[test]
fn a_script_whose_client_has_left_is_stopped_only_if_it_cannot_write() {
    let server = crate::client::start();
    let mut observer = server.connect();
    for (name, command) in [("writer", "EVAL"), ("reader", "EVAL_RO")] {
        let mut client = server.connect();
        client.script(&[(&format!("CLIENT SETNAME {name}"), "+OK|")]);
        client.send(&encode(&[command.as_bytes(), b"while true do end", b"0"]));
        until("a script runs", || server.node.running_script().is_some());
    }

    until("the reader is stopped", || !observer.call("CLIENT LIST").contains("name=reader"));
    assert!(observer.call("CLIENT LIST").contains("name=writer"));

    observer.script(&[("SCRIPT KILL", "+OK|")]);
    until("the writer is stopped", || !observer.call("CLIENT LIST").contains("name=writer"));
}

/// Regression: it wrote gigabytes until its time limit.
#[test]
fn an_endless_script_does_not_fill_the_disk_with_copies() {
    for server in [&start_with_memory(64 << 20), Cluster::new().server(1)].into_iter().take(sized(1, 2)) {
        let script = "for i = 1, 2000 do redis.call('RPUSH', KEYS[1], ('x'):rep(3000)) end";
        assert_eq!(begin(server, script, "list").reply(), "$-1|");

        let endless = "while true do redis.call('COPY', KEYS[1], '{list}copy', 'REPLACE') end";
        let reply = begin(server, endless, "list").reply();
        assert!(reply.contains("kept replacing"), "{reply}");
    }
}

/// Regression: a buffer of elements was limited to 64 MiB, and a script's reads across groups to one message.
#[test]
fn the_backlog_that_a_script_can_read_grows_with_the_memory() {
    let cluster = Cluster::with_settings(|settings| settings.memory_bytes = 1 << 30);
    cluster.regroup(2);
    for server in [&start_with_memory(1 << 30), cluster.server(1)].into_iter().take(sized(1, 2)) {
        let mut client = server.connect();
        for number in 0..70 {
            let add = format!("return redis.call('ZADD', KEYS[1], {number}, {number} .. ('x'):rep(1e6))");
            assert_eq!(eval(&mut client, &add, &["{a}z"]), ":1|");
        }

        let read = "return #redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', '+inf')";
        assert_eq!(eval(&mut client, read, &["{a}z", "{b}z"]), ":70|");
        client.script(&[("ZREMRANGEBYSCORE {a}z 1 +inf", ":69|")]);
    }
}

/// Regression test: a leader took every reply that exceeded a message for that of `KEYS`, and reported the request as
/// refused, although the script had written.
#[test]
fn a_script_whose_reply_cannot_be_forwarded_is_not_reported_as_failed() {
    let cluster = Cluster::with_settings(|settings| settings.memory_bytes = 1 << 30);
    let first_line = |client: &mut Client, command: &str, script: &str| {
        client.send(&encode(&[command, script, "1", "n"].map(str::as_bytes)));
        let line = client.line();
        if let Some(length) = line.strip_prefix('$') {
            client.bulk_content(length.parse().unwrap());
        }
        line
    };

    // Only the leader can deliver the reply.
    let whole = "$70000000";
    for (index, server) in cluster.running().enumerate() {
        let mut client = server.connect();
        let written = first_line(&mut client, "EVAL", "redis.call('INCR', KEYS[1]) return ('x'):rep(7e7)");
        assert!(written == whole || written.starts_with("-UNKNOWN the command was executed"), "{written}");
        assert_eq!(client.call("GET n"), format!("$1|{}|", index + 1));

        let read = first_line(&mut client, "EVAL_RO", "return ('x'):rep(7e7)");
        assert!(read == whole || read.starts_with("-ERR the reply is over the limit"), "{read}");
    }
}
