//! Replica groups: a default cluster combines any keys like a single node, and groups split and merge while
//! clients write.

use crate::client::{Client, encode, start};
use crate::cluster::Cluster;
use crate::compare::redis;
use fastrand::Rng;
use kvorum_testkit::sized;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

/// Commands over several keys. `s`, `l`, `e` and `z` stand for a random key of a string, list, set and sorted
/// set, and `n` for a random number.
const COMMANDS: [&str; 30] = [
    "MSET s n s n s n",
    "MSETNX s n s n",
    "MGET s s s s",
    "INCRBY s n",
    "DEL s l e z",
    "EXISTS s l e z s",
    "COPY s s REPLACE",
    "COPY l l REPLACE",
    "RENAMENX e e",
    "RENAME z z",
    "BITOP AND b s s",
    "RPUSH l n n n",
    "LMOVE l l LEFT RIGHT",
    "LMPOP 3 l l l LEFT COUNT 2",
    "LRANGE l 0 -1",
    "SORT l LIMIT 0 9 STORE l",
    "SADD e n n n",
    "SMOVE e e n",
    "SUNIONSTORE e e e",
    "SDIFFSTORE e e e",
    "SINTERCARD 2 e e",
    "SORT e",
    "ZADD z n n n n",
    "ZUNIONSTORE z 2 z z AGGREGATE MAX",
    "ZRANGESTORE z z 0 -2",
    "ZDIFF 2 z z",
    "ZMPOP 2 z z MIN",
    "ZRANGE z 0 -1 WITHSCORES",
    "PEXPIREAT s 1",
    "DBSIZE",
];

/// Runs the commands in `ARGV`, without declaring their keys. Errors are compared by their code alone.
const SCRIPT: &str = "local all = {} for _, line in ipairs(ARGV) do local words = {} \
    for word in string.gmatch(line, '%S+') do words[#words + 1] = word end \
    local reply = redis.pcall(unpack(words)) \
    if type(reply) == 'table' and reply.err then reply = 'error' end \
    all[#all + 1] = reply or 'nil' end return all";

fn random_command(rng: &mut Rng) -> String {
    let template = if rng.usize(..400) == 0 { "FLUSHDB" } else { COMMANDS[rng.usize(..COMMANDS.len())] };
    let word = |word: &str| match word {
        "s" | "l" | "e" | "z" => format!("{word}{}", rng.u8(..12)),
        "n" => rng.u8(1..30).to_string(),
        word => word.to_owned(),
    };
    template.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

/// Sends the same random commands, transactions and scripts to `reference` and to the nodes of a cluster.
fn compare_with(reference: &mut Client, seed: u64, steps: usize, groups: usize) {
    let (cluster, mut rng) = (Cluster::new(), Rng::with_seed(seed));
    let mut nodes = [0, 1, 2].map(|at| cluster.server(at).connect());
    nodes[0].script(&[("DEL s0", ":0|")]);
    cluster.regroup(groups);
    let large: Vec<String> = (0..300).map(|number| number.to_string()).collect();
    for step in 0..steps {
        let node = &mut nodes[step % 3];
        let mut both = |words: &[&str]| {
            let request = encode(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>());
            node.send(&request);
            reference.send(&request);
            assert_eq!(node.reply(), reference.reply(), "seed {seed}, step {step}: {words:?}");
        };
        let lines: Vec<String> = (0..rng.usize(1..5)).map(|_| random_command(&mut rng)).collect();
        let each = || lines.iter().map(|line| line.split(' ').collect::<Vec<_>>());
        match rng.u8(..20) {
            // Large collections have an entry for each element, which must follow its key into another shard.
            0 => {
                let head = [["RPUSH", "l0"], ["SADD", "e0"], ["ZADD", "z0"]][rng.usize(..3)];
                both(&head.into_iter().chain(large.iter().map(String::as_str)).collect::<Vec<_>>());
            }
            1..4 => {
                let pipeline: Vec<u8> = each()
                    .flat_map(|words| encode(&words.into_iter().map(str::as_bytes).collect::<Vec<_>>()))
                    .collect();
                node.send(&pipeline);
                reference.send(&pipeline);
                lines.iter().for_each(|line| {
                    assert_eq!(node.reply(), reference.reply(), "seed {seed}, step {step}: {line}");
                });
            }
            4..8 => each().for_each(|words| both(&words)),
            8..14 => {
                both(&["WATCH", &format!("s{}", rng.u8(..12)), &format!("l{}", rng.u8(..12))]);
                both(&["MULTI"]);
                each().for_each(|words| both(&words));
                both(&["EXEC"]);
            }
            _ => both(
                &["EVAL", SCRIPT, "0"]
                    .into_iter()
                    .chain(lines.iter().map(String::as_str))
                    .collect::<Vec<_>>(),
            ),
        }
    }
}

#[test]
fn a_default_cluster_combines_any_keys_like_a_single_node() {
    let standalone = start();
    compare_with(&mut standalone.connect(), 1, sized(80, 400), 1);
}

#[test]
fn four_groups_combine_any_keys_like_a_single_node() {
    let standalone = start();
    compare_with(&mut standalone.connect(), 2, sized(80, 600), 4);
}

#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn a_default_cluster_combines_any_keys_like_a_real_redis() {
    let seed = std::env::var("SEED").map_or(1, |text| text.parse().expect("SEED is a number"));
    for groups in [1, 4] {
        let mut redis = redis();
        redis.script(&[("FLUSHALL", "+OK|")]);
        compare_with(&mut redis, seed, 1500, groups);
    }
}

/// Increments 24 counters in one pipeline, again and again, and checks every reply. A write that a split or
/// merge lost, repeated or refused would show in the next reply.
fn count(client: &mut Client, name: usize, rounds: &AtomicU64, stop: &AtomicBool) -> u64 {
    let keys: Vec<String> = (0..24).map(|key| format!("counter:{name}:{key}")).collect();
    let all: Vec<&[u8]> = [&b"EXISTS"[..]].into_iter().chain(keys.iter().map(String::as_bytes)).collect();
    let pipeline: Vec<u8> =
        keys.iter().flat_map(|key| encode(&[b"INCR", key.as_bytes()])).chain(encode(&all)).collect();
    let mut done = 0;
    while !stop.load(SeqCst) {
        client.send(&pipeline);
        done += 1;
        keys.iter().for_each(|key| assert_eq!(client.reply(), format!(":{done}|"), "{key}"));
        assert_eq!(client.reply(), ":24|");
        rounds.fetch_add(1, SeqCst);
    }
    done
}

#[test]
fn groups_split_and_merge_under_load_without_an_error() {
    let mut cluster = Cluster::new();
    let (rounds, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let counts: Vec<u64> = std::thread::scope(|scope| {
        let (cluster, rounds, stop) = (&cluster, &rounds, &stop);
        let write =
            |at: usize| scope.spawn(move || count(&mut cluster.server(at).connect(), at, rounds, stop));
        let writers = [0, 1, 2].map(write);
        let regrouping =
            scope.spawn(|| [4, 3, 16, 1, 2].into_iter().for_each(|groups| cluster.regroup(groups)));
        let regrouped = regrouping.join();
        stop.store(true, SeqCst);
        regrouped.unwrap();
        writers.map(|writer| writer.join().unwrap()).into()
    });
    assert!(rounds.into_inner() > 0);
    // Restart each node in turn, to check that it recovers from the replica states that the last split has
    // written.
    for at in 0..3 {
        cluster.stop(at);
        cluster.start(at);
        let mut client = cluster.server(at).connect();
        for (name, count) in counts.iter().map(u64::to_string).enumerate() {
            let expected = format!("${}|{count}|", count.len());
            (0..24).for_each(|key| assert_eq!(client.call(&format!("GET counter:{name}:{key}")), expected));
        }
    }
}

/// Regression test: after a split, the retry of an executed transaction returned `CROSSSLOT`, which means
/// that nothing was executed.
#[test]
fn a_retry_gets_the_stored_reply_after_a_split_has_separated_its_keys() {
    let cluster = Cluster::new();
    let mut client = cluster.server(1).connect();
    let requests = [
        ("CLIENT REQUESTID command", "+OK|"),
        ("MSETNX a 1 b 1", ":1|"),
        ("CLIENT REQUESTID transaction", "+OK|"),
        ("MULTI", "+OK|"),
        ("INCR a", "+QUEUED|"),
        ("INCR b", "+QUEUED|"),
        ("EXEC", "*2|:2|:2|"),
        ("MGET a b", "*2|$1|2|$1|2|"),
    ];
    client.script(&requests);
    cluster.regroup(2);
    (0..3).for_each(|at| cluster.server(at).connect().script(&requests));
    client.script(&[("CLIENT REQUESTID unused", "+OK|")]);
    client.script(&[("MSETNX a 1 b 1", ":0|")]);
    assert!(client.call("NAMESPACE SET 0 groups 17").contains("groups must be 1 to 16"));
}

/// Regression test: after a split, the retry of a `DEL` found its idempotency record in only one of the new
/// groups, and deleted newer values in the others.
#[test]
fn a_retried_deletion_is_not_repeated_after_a_split_or_merge() {
    let cluster = Cluster::new();
    let mut client = cluster.server(1).connect();
    // Two of these keys are in each quarter of the shards.
    let keys = "d0 d1 d2 d3 d4 d5 d6 d7";
    let fill = |client: &mut Client| {
        keys.split(' ').for_each(|key| assert_eq!(client.call(&format!("SET {key} new")), "+OK|"));
    };
    let delete = |client: &mut Client, id: &str| {
        assert_eq!(client.call(&format!("CLIENT REQUESTID {id}")), "+OK|");
        client.call(&format!("DEL {keys}"))
    };
    fill(&mut client);
    assert_eq!(delete(&mut client, "whole"), ":8|");
    fill(&mut client);
    cluster.regroup(2);
    assert_eq!(delete(&mut client, "whole"), ":8|");
    assert_eq!(client.call("DBSIZE"), ":8|");

    assert_eq!(delete(&mut client, "divided"), ":8|");
    fill(&mut client);
    assert_eq!(delete(&mut client, "divided"), ":8|");
    for groups in [4, 1] {
        cluster.regroup(groups);
        assert_eq!(delete(&mut client, "divided"), ":8|", "{groups} groups");
        assert_eq!(client.call("DBSIZE"), ":8|");
    }
}

/// Regression test: a batch across groups looked only for a record of the whole `DEL` in the shard of its first key, and
/// deleted newer values if that shard had none.
#[test]
fn a_deletion_is_not_repeated_if_a_portion_of_it_has_a_record() {
    let cluster = Cluster::new();
    cluster.regroup(4);
    let mut client = cluster.connect(0);
    // Two of these keys are in each quarter of the shards.
    let keys = "d0 d1 d2 d3 d4 d5 d6 d7";
    let fill = |client: &mut Client| {
        for key in keys.split(' ') {
            assert_eq!(client.call(&format!("SET {key} new")), "+OK|");
        }
    };
    let delete = |client: &mut Client, id: &str, keys: &str| {
        assert_eq!(client.call(&format!("CLIENT REQUESTID {id}")), "+OK|");
        client.call(&format!("DEL {keys}"))
    };

    // Before cluster version 4, each shard stored such a record for its portion.
    for portion in ["d0", "d7"] {
        fill(&mut client);
        assert_eq!(delete(&mut client, portion, portion), ":1|");
        fill(&mut client);

        let retried = delete(&mut client, portion, keys);
        assert!(retried.starts_with("-UNKNOWN"), "{portion}: {retried}");
        assert_eq!(client.call("DBSIZE"), ":8|", "{portion}");
    }
}

/// Regression test: a split or merge aborted every transaction that watched an absent key.
#[test]
fn a_watch_on_an_absent_key_survives_a_split_and_a_merge() {
    let cluster = Cluster::new();
    let [mut untouched, mut touched, mut writer] = [0, 1, 2].map(|at| cluster.server(at).connect());
    for groups in [2, 1] {
        untouched.script(&[("WATCH a", "+OK|")]);
        touched.script(&[("WATCH b", "+OK|")]);
        writer.script(&[("SET b 1", "+OK|"), ("DEL b", ":1|")]);
        cluster.regroup(groups);
        untouched.script(&[("MULTI", "+OK|"), ("EXISTS a", "+QUEUED|"), ("EXEC", "*1|:0|")]);
        touched.script(&[("MULTI", "+OK|"), ("EXISTS b", "+QUEUED|"), ("EXEC", "*-1|")]);
    }
}

/// Regression test: the idempotency record of such a transaction was placed outside the group that executed
/// it, so the transaction was never accepted.
#[test]
fn a_script_without_declared_keys_runs_once_beside_a_watched_key() {
    let cluster = Cluster::new();
    let mut client = cluster.server(1).connect();
    client.script(&[("SET other 1", "+OK|")]);
    for groups in [2, 16] {
        cluster.regroup(groups);
        for key in [format!("{{a}}{groups}"), format!("{{b}}{groups}")] {
            for _attempt in 0..2 {
                client.script(&[
                    (&format!("WATCH {key}"), "+OK|"),
                    (&format!("CLIENT REQUESTID {key}"), "+OK|"),
                    ("MULTI", "+OK|"),
                    (&format!("EVAL return(redis.call('INCR','{key}')) 0"), "+QUEUED|"),
                    ("EXEC", "*1|:1|"),
                ]);
            }
        }
    }
}
