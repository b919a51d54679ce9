//! Commands, transactions and pipelines over several replica groups. With four groups, the keys `b`, `c`, `d` and
//! `a` are in the first to the fourth.

use crate::client::{Client, encode};
use crate::cluster::Cluster;
use kvorum_testkit::{sized, until};

fn four_groups() -> (Cluster, Client) {
    in_four_groups(Cluster::new())
}

fn in_four_groups(cluster: Cluster) -> (Cluster, Client) {
    let mut client = cluster.server(1).connect();
    client.script(&[("DEL a", ":0|")]);
    cluster.regroup(4);
    (cluster, client)
}

fn pipeline(client: &mut Client, lines: &[&str]) -> Vec<String> {
    let request = |line: &&str| encode(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    client.send(&lines.iter().flat_map(request).collect::<Vec<_>>());
    lines.iter().map(|_| client.reply()).collect()
}

/// Returns the strings in a reply that are numbers.
fn numbers(reply: &str) -> Vec<i64> {
    reply.split('|').filter_map(|part| part.parse().ok()).collect()
}

/// Returns how often each writer repeats its commands.
fn rounds() -> i64 {
    sized(10, 60)
}

/// Runs each pipeline repeatedly on a connection of its own, and `check` on all nodes until they are done.
fn check_during(cluster: &Cluster, writes: &[&[&str]], check: impl Fn(&mut Client)) {
    std::thread::scope(|scope| {
        let write = |(at, lines)| {
            let mut client = cluster.server(at % 3).connect();
            scope.spawn(move || {
                for reply in (0..rounds()).flat_map(|_| pipeline(&mut client, lines)) {
                    assert!(!reply.starts_with('-'), "{lines:?}: {reply}");
                }
            })
        };
        let writers: Vec<_> = writes.iter().copied().enumerate().map(write).collect();
        let mut readers = [0, 1, 2].map(|at| cluster.server(at).connect());
        assert!(readers[0].call("CONSISTENCY READ follower").contains("|follower|"));
        while !writers.iter().all(|writer| writer.is_finished()) {
            readers.iter_mut().for_each(&check);
        }
    });
}

#[test]
fn no_client_sees_half_of_a_transaction_and_no_update_is_lost() {
    let (cluster, mut client) = four_groups();
    client.script(&[("MSET a 0 b 0 c 0 d 0 {a}2 0", "+OK|")]);
    let writes: [&[&str]; 5] = [
        &["MULTI", "DECR a", "INCR b", "EXEC"],
        &["MULTI", "DECR b", "INCR c", "EXEC"],
        &["MULTI", "DECR a", "INCR {a}2", "EXEC"],
        &["EVAL redis.call('DECR',KEYS[1]);redis.call('INCR',KEYS[2]) 2 a d"],
        &["EVAL redis.call('DECR',KEYS[1]);redis.pcall('INCR','d') 1 c"],
    ];
    check_during(&cluster, &writes, |reader| {
        let reply = reader.call("MGET a b c d {a}2");
        assert_eq!((numbers(&reply).len(), numbers(&reply).iter().sum()), (5, 0), "{reply}");
    });
    assert_eq!(numbers(&client.call("MGET a b c d {a}2")), [-3, 0, 0, 2, 1].map(|change| change * rounds()));
}

#[test]
fn a_pipeline_takes_effect_in_order() {
    let (cluster, mut client) = four_groups();
    client.script(&[("MSET a 0 b 0 c 0 d 0", "+OK|")]);
    // The short pipeline runs in turns, and the long one under locks.
    let short = ["INCR a", "INCR b", "INCR c", "INCR d"];
    let writes: [&[&str]; 2] = [&short, &short.repeat(5)];
    check_during(&cluster, &writes, |reader| {
        for reads in [&["GET d", "GET c", "GET b", "GET a"][..], &["GET d", "GET a"], &["MGET d c b a"]] {
            let seen = numbers(&pipeline(reader, reads).concat());
            assert!(seen.len() > 1 && seen.is_sorted(), "{reads:?}: {seen:?}");
        }
    });
    // The leader returns the script unexecuted, and must not execute the next command either.
    let replies =
        pipeline(&mut client, &["SET a 1", "EVAL redis.call('SET','a',redis.call('GET','b')) 1 a", "INCR a"]);
    assert_eq!(replies[2], format!(":{}|", 6 * rounds() + 1));
    client.script(&[("NAMESPACE SET 0 pipelines unordered", "+OK|")]);
    let replies = pipeline(&mut client, &["SET a 1", "SET b 2", "RENAME a c", "INCR c", "GET a"]);
    assert_eq!(replies.concat(), "+OK|+OK|+OK|:2|$-1|");
}

#[test]
fn databases_change_together() {
    let (_cluster, mut client) = four_groups();
    client.script(&[
        ("SET a 1 EX 1000", "+OK|"),
        ("MOVE a 3", ":1|"),
        ("SET b 2", "+OK|"),
        ("COPY b c DB 3", ":1|"),
    ]);
    let replies =
        pipeline(&mut client, &["MULTI", "EXISTS a", "INCR b", "SELECT 3", "INCR c", "PERSIST a", "EXEC"]);
    assert_eq!(replies[6], "*5|:0|:3|+OK|:3|:1|");
    client.script(&[("FLUSHALL", "+OK|"), ("DBSIZE", ":0|"), ("SELECT 0", "+OK|"), ("DBSIZE", ":0|")]);
}

#[test]
fn replies_have_the_versions_under_which_the_writes_are_stored() {
    let (_cluster, mut client) = four_groups();
    let versions = numbers(&pipeline(&mut client, &["MULTI", "SETV a x", "SETV b x", "GETV b", "EXEC"])[4]);
    assert_eq!(versions, numbers(&pipeline(&mut client, &["GETV a", "GETV b", "GETV b"]).concat()));
    assert_eq!(numbers(&client.call("EVAL return(redis.call('GETV','a')) 2 a b")), versions[..1]);
    assert!(
        client.call("EVAL return(redis.call('SETV','a','y')) 2 a b").contains("version of its own write")
    );
}

#[test]
fn long_commands_and_scripts_work_across_groups() {
    let (_cluster, mut client) =
        in_four_groups(Cluster::with_settings(|settings| settings.short_elements_max = 1_024));
    // On a busy machine, a debug build can need more than two seconds to commit thousands of members at once. The
    // group then begins a new epoch.
    for first in (0..2_400).step_by(200) {
        let members: String = (first..first + 200).map(|number| format!(" {number} m{number}")).collect();
        client.script(&[(&format!("ZADD a{members}"), ":200|")]);
    }
    client.script(&[
        ("RENAME a b", "+OK|"),
        ("ZUNIONSTORE c 2 b b", ":2400|"),
        ("ZSCORE c m2399", "$4|4798|"),
        ("EVAL redis.call('COPY','c','d');return(redis.call('ZRANK','d','m1700')) 0", ":1700|"),
        ("EXISTS a b c d", ":3|"),
    ]);
    let long = "for i = 1, 500000 do end redis.call('DEL', 'b') return redis.pcall('ZCARD', 'd')";
    client.send(&encode(&[b"EVAL", long.as_bytes(), b"1", b"b"]));
    assert_eq!(client.reply(), ":2400|");
    client.script(&[
        ("RPUSH b 1 2", ":2|"),
        ("MSET w1 9 w2 8", "+OK|"),
        ("SORT b BY w* GET w*", "*2|$1|8|$1|9|"),
    ]);
}

/// Regression test: `MOVE` ignored its request id, and deleted the source even if the target could not be written.
#[test]
fn a_move_is_executed_once_and_only_as_a_whole() {
    let (standalone, (_cluster, clustered)) = (crate::client::start(), four_groups());
    for mut client in [standalone.connect(), clustered] {
        for value in ["1", "2"] {
            client.script(&[
                (&format!("SET a {value}"), "+OK|"),
                ("CLIENT REQUESTID id", "+OK|"),
                ("MOVE a 3", ":1|"),
            ]);
        }
        client.script(&[("NAMESPACE SET 4 max-size 1MiB", "+OK|"), ("SELECT 4", "+OK|")]);
        let mut rng = fastrand::Rng::with_seed(1);
        let mut filler =
            |key| format!("SET {key} {}", (0..700_000).map(|_| rng.alphanumeric()).collect::<String>());
        assert!((0..100).any(|key| client.call(&filler(key)).contains("max-size")));
        client.script(&[("SELECT 0", "+OK|")]);
        assert!(client.call("MOVE a 4").contains("max-size"));
        client.script(&[("GET a", "$1|2|")]);
    }
}

#[test]
fn an_endless_script_with_undeclared_keys_blocks_no_writer_and_any_node_can_kill_it() {
    let (cluster, mut client) =
        in_four_groups(Cluster::with_settings(|settings| settings.max_script_time_ms = Some(600_000)));
    let body = "for i = 1, 1e18 do redis.call('INCR', 'k' .. i % 100) end";
    let library = format!("#!lua name=l\nredis.register_function('endless', function() {body} end)");
    client.send(&encode(&[b"FUNCTION", b"LOAD", library.as_bytes()]));
    assert_eq!(client.reply(), "$1|l|");
    client.send(&encode(&[b"FCALL", b"endless", b"1", b"a"]));
    let mut same_node = cluster.server(1).connect();
    until("the function runs", || !same_node.call("FUNCTION STATS").contains("running_script|$-1|"));
    cluster.server(2).connect().script(&[
        ("MSET b 1 c 1", "+OK|"),
        ("SET {a}other 1", "+OK|"),
        ("FUNCTION KILL", "+OK|"),
    ]);
    assert!(client.reply().contains("killed by user"));
    client.script(&[("DBSIZE", ":3|")]);
}

#[test]
fn scripts_whose_keys_change_with_each_attempt_finish() {
    let (cluster, mut client) = four_groups();
    let add = "EVAL return(redis.call('SET','job:'..redis.call('INCR',KEYS[1]),1,'NX')) 1 a";
    check_during(&cluster, &[&[add], &[add], &[add], &[add, add]], |reader| {
        assert!(reader.call("DBSIZE").starts_with(':'));
    });
    assert_eq!(numbers(&client.call("GET a")), [5 * rounds()]);
    assert_eq!(client.call("DBSIZE"), format!(":{}|", 5 * rounds() + 1));
}

/// Regression: the kill was discarded together with the dry run that an earlier command had begun.
#[test]
fn a_script_that_is_killed_in_the_dry_run_of_its_transaction_stays_killed() {
    let (cluster, mut client) =
        in_four_groups(Cluster::with_settings(|settings| settings.max_script_time_ms = Some(600_000)));
    let library = b"#!lua name=l\nredis.register_function('endless', function() while true do end end)";
    client.send(&encode(&[b"FUNCTION", b"LOAD", library]));
    assert_eq!(client.reply(), "$1|l|");
    let first = "EVAL for\ti=1,500000\tdo\tend;return(redis.call('INCR','c')) 2 a b";
    pipeline(&mut client, &["MULTI", first, "FCALL endless 0"]);
    client.send(&encode(&[b"EXEC"]));
    let mut killer = cluster.server(1).connect();
    until("the function is killed", || killer.call("FUNCTION KILL") == "+OK|");
    assert_eq!(client.reply(), "-ERR Error running script: Script killed by user with SCRIPT KILL.|");
    client.script(&[("EXISTS c", ":0|")]);
}
