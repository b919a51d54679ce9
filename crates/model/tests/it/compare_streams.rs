//! Compares random stream commands with a real Redis. Run by `scripts/ci/compare-redis`.
//!
//! Debian ships Redis 7.0, so behaviour that changed in 7.2 is avoided: consumers are created before they
//! read, and an `XSETID` that only 7.2 rejects is not sent.

use crate::compare::{Redis, as_resp2, runner};
use crate::store::{Store, show};
use kvorum_model::Reply;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

/// The keys that commands use: two streams, a key that is often missing, and a string.
const KEYS: [&str; 7] = ["{k}1", "{k}1", "{k}1", "{k}2", "{k}2", "{k}none", "{k}string"];
const GROUPS: [&str; 4] = ["g", "g", "h", "none"];
const CONSUMERS: [&str; 3] = ["a", "b", ""];
const COUNTS: [&str; 8] = ["0", "1", "2", "3", "10", "-1", "x", "1000"];

fn words(line: &[&str]) -> Vec<String> {
    line.iter().map(|word| (*word).to_owned()).collect()
}

/// Chooses one of these lines and splits it into words.
fn options(lines: &'static [&'static str]) -> impl Strategy<Value = Vec<String>> + Clone {
    select(lines).prop_map(|line| line.split_terminator(' ').map(str::to_owned).collect())
}

fn key() -> impl Strategy<Value = String> {
    select(&KEYS[..]).prop_map(str::to_owned)
}

/// Generates ids, mostly ones that are in use.
fn id() -> impl Strategy<Value = String> {
    prop_oneof![
        8 => (1..60u8, 0..3u8).prop_map(|(ms, sequence)| format!("{ms}-{sequence}")),
        3 => (0..70u8).prop_map(|ms| ms.to_string()),
        1 => select(&["0-0", "x", "", "5-", "-", "+", "18446744073709551615-18446744073709551615", "007", "(5"][..]).prop_map(str::to_owned),
    ]
}

fn bound() -> impl Strategy<Value = String> {
    prop_oneof![
        2 => select(&["-", "+"][..]).prop_map(str::to_owned),
        2 => id(),
        1 => id().prop_map(|id| format!("({id}")),
    ]
}

/// Generates trimming options. The thresholds for `~` are chosen so that the result does not depend on how
/// Redis divides a stream into nodes.
fn trim() -> impl Strategy<Value = Vec<String>> {
    prop_oneof![
        2 => select(&COUNTS[..]).prop_map(|count| words(&["MAXLEN", count])),
        2 => select(&COUNTS[..]).prop_map(|count| words(&["MAXLEN", "=", count])),
        1 => select(&["0", "1000"][..]).prop_map(|count| words(&["maxlen", "~", count])),
        2 => id().prop_map(|id| words(&["MINID", &id])),
        1 => select(&["0", "1000"][..]).prop_map(|id| words(&["MINID", "~", id, "LIMIT", "0"])),
        1 => select(&["LIMIT", "MAXLEN", "~"][..]).prop_map(|word| words(&[word, "5"])),
    ]
}

fn add() -> impl Strategy<Value = Vec<String>> {
    let new_id = prop_oneof![
        6 => (1..60u8).prop_map(|ms| format!("{ms}-*")),
        2 => id(),
    ];
    let options = prop_oneof![
        6 => Just(Vec::new()),
        2 => trim(),
        1 => Just(words(&["NOMKSTREAM"])),
    ];
    let fields = prop::collection::vec(select(&["f", "value", "", "a longer value"][..]), 1..6);
    (key(), options, new_id, fields).prop_map(|(key, options, id, mut fields)| {
        if fields.len() == 3 {
            fields.pop();
        }
        [words(&["XADD", &key]), options, vec![id], words(&fields)].concat()
    })
}

fn groups() -> impl Strategy<Value = Vec<String>> {
    let (group, consumer) = (select(&GROUPS[..]), select(&CONSUMERS[..]));
    let last = prop_oneof![2 => Just("$".to_owned()), 3 => Just("0".to_owned()), 2 => id()];
    let options = options(&["", "MKSTREAM", "ENTRIESREAD 3", "ENTRIESREAD -2", "MKSTREAM X"]);
    prop_oneof![
        4 => (select(&["CREATE", "CREATE", "SETID"][..]), key(), group.clone(), last, options)
            .prop_map(|(name, key, group, id, options)| [words(&["XGROUP", name, &key, group, &id]), options].concat()),
        1 => (key(), group.clone()).prop_map(|(key, group)| words(&["XGROUP", "DESTROY", &key, group])),
        2 => (select(&["CREATECONSUMER", "DELCONSUMER"][..]), key(), group, consumer)
            .prop_map(|(name, key, group, consumer)| words(&["XGROUP", name, &key, group, consumer])),
    ]
}

fn group_reads() -> impl Strategy<Value = Vec<String>> {
    let (group, consumer) = (select(&GROUPS[..3]), select(&CONSUMERS[..]));
    let options = options(&["", "COUNT 2", "COUNT 1", "NOACK", "COUNT x", "BLOCK x"]);
    let after = || prop_oneof![4 => Just(">".to_owned()), 1 => Just("0".to_owned()), 1 => id(), 1 => Just("$".to_owned())];
    (group, consumer, options, key(), key(), after(), after(), any::<bool>()).prop_map(
        |(group, consumer, options, one, two, id, other, both)| {
            let streams = if both {
                words(&["STREAMS", &one, &two, &id, &other])
            } else {
                words(&["STREAMS", &one, &id])
            };
            [words(&["XREADGROUP", "GROUP", group, consumer]), options, streams].concat()
        },
    )
}

fn pending() -> impl Strategy<Value = Vec<String>> {
    let (group, consumer) = (select(&GROUPS[..]), select(&CONSUMERS[..]));
    let idle = select(&["0", "500000", "-1", "x"][..]);
    let ids = || prop::collection::vec(id(), 1..5);
    let claim_options = options(&[
        "",
        "JUSTID",
        "FORCE",
        "IDLE 1000000",
        "RETRYCOUNT 7",
        "FORCE JUSTID LASTID 9",
        "TIME x",
        "FOO",
    ]);
    let auto_options = options(&["", "COUNT 1", "COUNT 2 JUSTID", "COUNT 0", "FOO"]);
    let consumers = options(&["", "a", "b", "absent"]);
    prop_oneof![
        3 => (key(), group.clone(), ids()).prop_map(|(key, group, ids)| [words(&["XACK", &key, group]), ids].concat()),
        1 => (key(), group.clone()).prop_map(|(key, group)| words(&["XPENDING", &key, group])),
        2 => (key(), group.clone(), bound(), bound(), select(&COUNTS[..]), consumers.clone())
            .prop_map(|(key, group, start, end, count, consumer)| [words(&["XPENDING", &key, group, &start, &end, count]), consumer].concat()),
        2 => (key(), group.clone(), idle.clone(), consumers)
            .prop_map(|(key, group, idle, consumer)| [words(&["XPENDING", &key, group, "IDLE", idle, "-", "+", "10"]), consumer].concat()),
        3 => (key(), group.clone(), consumer.clone(), idle.clone(), ids(), claim_options)
            .prop_map(|(key, group, consumer, idle, ids, options)| [words(&["XCLAIM", &key, group, consumer, idle]), ids, options].concat()),
        2 => (key(), group, consumer, idle, bound(), auto_options)
            .prop_map(|(key, group, consumer, idle, start, options)| [words(&["XAUTOCLAIM", &key, group, consumer, idle, &start]), options].concat()),
    ]
}

fn reads() -> impl Strategy<Value = Vec<String>> {
    let count = options(&["", "COUNT 2", "COUNT 0", "COUNT -1", "COUNT x", "COUNT"]);
    let after = || prop_oneof![1 => Just("$".to_owned()), 1 => Just("0".to_owned()), 4 => id(), 1 => Just(">".to_owned())];
    let info =
        options(&["STREAM", "GROUPS", "STREAM FULL", "STREAM FULL COUNT 2", "STREAM X", "CONSUMERS g"]);
    prop_oneof![
        3 => (key(), bound(), bound(), count.clone())
            .prop_map(|(key, start, end, count)| [words(&["XRANGE", &key, &start, &end]), count].concat()),
        2 => (key(), bound(), bound(), count.clone())
            .prop_map(|(key, end, start, count)| [words(&["XREVRANGE", &key, &end, &start]), count].concat()),
        2 => (key(), key(), after(), after(), count.prop_filter("a word too many", |count| count.len() != 1))
            .prop_map(|(one, two, id, other, count)| [words(&["XREAD"]), count, words(&["STREAMS", &one, &two, &id, &other])].concat()),
        1 => key().prop_map(|key| words(&["XLEN", &key])),
        3 => (key(), info).prop_map(|(key, info)| [words(&["XINFO", &info[0], &key]), info[1..].to_vec()].concat()),
    ]
}

fn command() -> impl Strategy<Value = Vec<String>> {
    let keys = select(&["DEL", "TYPE", "EXISTS", "PERSIST"][..]);
    prop_oneof![
        14 => add(),
        2 => (key(), trim()).prop_map(|(key, trim)| [words(&["XTRIM", &key]), trim].concat()),
        4 => (key(), prop::collection::vec(id(), 1..4)).prop_map(|(key, ids)| [words(&["XDEL", &key]), ids].concat()),
        1 => (key(), id(), options(&["", "ENTRIESADDED 50", "MAXDELETEDID 3", "ENTRIESADDED -1", "FOO 1"]))
            .prop_map(|(key, id, options)| [words(&["XSETID", &key, &id]), options].concat()),
        5 => groups(),
        10 => group_reads(),
        10 => pending(),
        10 => reads(),
        1 => (keys, key()).prop_filter("the string stays", |(_, key)| key != "{k}string").prop_map(|(name, key)| words(&[name, &key])),
        1 => Just(words(&["RENAME", "{k}1", "{k}2"])),
        1 => Just(words(&["COPY", "{k}2", "{k}1", "REPLACE"])),
        1 => key().prop_map(|key| words(&["OBJECT", "ENCODING", &key])),
    ]
}

fn borrowed(command: &[String]) -> Vec<&[u8]> {
    command.iter().map(String::as_bytes).collect()
}

/// The fields of `XINFO` that report times or Redis' storage layout.
const UNEQUAL: [&str; 5] = ["radix-tree-keys", "radix-tree-nodes", "seen-time", "idle", "inactive"];
/// Fields that Redis 7.0 lacks, or computes wrongly after entries were removed.
const LACKING: [&str; 4] = ["inactive", "active-time", "lag", "entries-read"];

/// Removes times from a reply. If `is_listed`, an array that begins with an id is a pending entry, whose
/// second-to-last item is a time.
fn timeless(reply: &Reply, is_listed: bool) -> Reply {
    let Reply::Array(items) = reply else { return reply.clone() };
    let name = |item: &Reply| match item {
        Reply::Bulk(name) => String::from_utf8_lossy(name).into_owned(),
        _ => String::new(),
    };
    let (mut kept, mut rest) = (Vec::new(), items.iter());
    while let Some(item) = rest.next() {
        let name = name(item);
        if LACKING.contains(&name.as_str()) {
            rest.next();
        } else {
            kept.push(timeless(item, is_listed || name == "pending"));
            if UNEQUAL.contains(&name.as_str()) && rest.next().is_some() {
                kept.push(Reply::Integer(0));
            }
        }
    }
    let length = kept.len();
    if let [.., time @ Reply::Integer(_), Reply::Integer(_)] = &mut kept[..]
        && is_listed
        && (3..=4).contains(&length)
    {
        *time = Reply::Integer(0);
    }
    Reply::Array(kept)
}

/// Normalizes a reply so that both sides can be compared.
fn comparable(command: &[String], reply: &Reply) -> String {
    let is_listed = matches!(command[0].as_str(), "XPENDING" | "XINFO");
    let shown = show(&timeless(&as_resp2(reply), is_listed));
    // Rewrite the error for an unbalanced list of streams to the wording of Redis 7.0.
    shown
        .replace("'xread' list", "XREAD list")
        .replace("'xreadgroup' list", "XREAD list")
        .replace("or '>' must", "or '$' must")
}

/// Returns the commands to run after `command`: a missing group is usually created, and consumers must exist
/// before they read.
fn following(command: &[String], reply: &Reply) -> Vec<Vec<String>> {
    let error = reply.error().map_or("", |error| error.text());
    let quoted: Vec<&str> = error.split('\'').skip(1).step_by(2).collect();
    let missing = match quoted[..] {
        [key, group] if error.starts_with("NOGROUP No such key") => Some((key, group)),
        [group, key] if error.starts_with("NOGROUP No such consumer group") => Some((key, group)),
        _ => None,
    };
    if let Some((key, group)) = missing.filter(|(key, group)| *key != "{k}none" && *group != "none") {
        return vec![words(&["XGROUP", "CREATE", key, group, "0", "MKSTREAM"])];
    }
    match command {
        [xgroup, name, key, group, ..] if xgroup == "XGROUP" && !reply.is_error() && name != "DESTROY" => {
            let create = |consumer: &&str| words(&["XGROUP", "CREATECONSUMER", key, group, consumer]);
            if name == "CREATECONSUMER" { Vec::new() } else { CONSUMERS.iter().map(create).collect() }
        }
        _ => Vec::new(),
    }
}

/// Restores on each side the stream that the other side has dumped. Later commands show whether it is
/// unchanged.
fn exchange(redis: &mut Redis, store: &mut Store, key: &[u8]) -> bool {
    let (ours, theirs) = (store.run(&[b"DUMP", key]).reply, redis.ask(&[b"DUMP", key]));
    let (Reply::Bulk(ours), Reply::Bulk(theirs)) = (&ours, &theirs) else {
        assert_eq!(ours, theirs, "DUMP");
        return false;
    };
    let restored = redis.ask(&[b"RESTORE", key, b"0", ours, b"REPLACE"]);
    assert_eq!(restored, Reply::Ok, "ours: {}", ours.escape_ascii());
    let restored = store.run(&[b"RESTORE", key, b"0", theirs, b"REPLACE"]).reply;
    assert_eq!(restored, Reply::Ok, "theirs: {}", theirs.escape_ascii());
    true
}

#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn streams_are_those_of_a_real_redis() {
    let (mut runner, seed, commands) = runner();
    let (mut redis, mut store) = (Redis::connect(), Store::default());
    let set = words(&["SET", "{k}string", "text"]);
    store.run(&borrowed(&set));
    redis.ask(&borrowed(&set));
    let (strategy, mut log, mut errors, mut exchanged) = (command(), Vec::new(), 0, 0);
    while log.len() < commands {
        if log.len() % 50 == 49 {
            exchanged += usize::from(exchange(&mut redis, &mut store, b"{k}1"));
            log.push("DUMP and RESTORE".to_owned());
        }
        let mut next = vec![strategy.new_tree(&mut runner).unwrap().current()];
        // The id `+` requires Redis 7.4.
        if next[0][0] == "XREAD" && next[0].iter().any(|word| word == "+") {
            continue;
        }
        while let Some(command) = next.pop() {
            let words = borrowed(&command);
            store.now_ms = redis.now_ms();
            let ours = store.run(&words).reply;
            if show(&ours).contains("smaller than current max_deleted_entry_id") {
                continue;
            }
            let theirs = redis.ask(&words);
            errors += usize::from(theirs.is_error());
            next.extend(following(&command, &ours));
            log.push(format!("{} -> {}", command.join("|"), show(&theirs)));
            let last = log[log.len().saturating_sub(20)..].join("\n");
            let [ours, theirs] = [&ours, &theirs].map(|reply| comparable(&command, reply));
            assert_eq!(ours, theirs, "SEED={seed}, after {} commands\n{last}", log.len());
        }
    }
    assert!(errors * 2 < log.len(), "{errors} of {} commands fail", log.len());
    println!(
        "{} commands for streams answered alike, {errors} of them with an error, {exchanged} streams went both ways (seed {seed})",
        log.len()
    );
}

#[test]
fn stream_commands_reply_to_arbitrary_arguments() {
    // The store checks the invariants of every command: evaluation is deterministic, errors have no effects,
    // and routing knows all accessed keys.
    let mut runner = TestRunner::deterministic();
    let (strategy, mut store) = (command(), Store::default());
    store.now_ms = 1_000_000;
    let (mut fine, mut next) = (0, Vec::new());
    for _ in 0..3_000 {
        let command = next.pop().unwrap_or_else(|| strategy.new_tree(&mut runner).unwrap().current());
        let reply = store.run(&borrowed(&command)).reply;
        next.extend(following(&command, &reply));
        fine += usize::from(!reply.is_error());
    }
    assert!(fine > 1_500, "only {fine} of 3000 random commands do anything");
}
