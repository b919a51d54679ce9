//! Tests the expiry of hash fields against a reference model, and against a real Redis that supports it.

use crate::compare::{Redis, runner};
use crate::encodings::limits;
use crate::store::{Store, show};
use kvorum_model::Reply;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree;
use std::collections::BTreeMap;

/// The reference model of a hash: its fields with their values and expiry times, and the expiry of its key.
#[derive(Default, Debug, Clone)]
struct Plain {
    fields: BTreeMap<String, (String, Option<u64>)>,
    expires_at: Option<u64>,
}

/// How a command changes the expiry time of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Time {
    Keep,
    Drop,
    /// Expire after this many milliseconds.
    In(u64),
}

#[derive(Debug, Clone)]
enum Step {
    Set(Vec<(String, String)>, Time),
    SetNew(String, String),
    Add(String),
    Delete(Vec<String>),
    Take(Vec<String>),
    Read(Vec<String>, Time),
    Expire(Vec<String>, u64, &'static str),
    Persist(Vec<String>),
    ExpireKey(u64),
    PersistKey,
    /// Commands that cause no observable change.
    Same(&'static str),
}

const LONG: &str = "long";

fn field() -> impl Strategy<Value = String> {
    select(&["a", "b", "c", "d", "e", LONG][..])
        .prop_map(|name| if name == LONG { "x".repeat(300) } else { name.to_owned() })
}

fn step() -> impl Strategy<Value = Step> {
    let fields = || prop::collection::vec(field(), 1..4);
    let value = || (0..50u8).prop_map(|number| number.to_string());
    let ms = || select(&[0u64, 1, 2, 3, 5, 8, 13, 1000][..]);
    let time = move || prop_oneof![Just(Time::Keep), Just(Time::Drop), ms().prop_map(Time::In)];
    let pairs = prop::collection::vec((field(), value()), 1..4);
    prop_oneof![
        4 => (pairs, time()).prop_map(|(pairs, time)| Step::Set(pairs, time)),
        1 => (field(), value()).prop_map(|(field, value)| Step::SetNew(field, value)),
        1 => field().prop_map(Step::Add),
        1 => fields().prop_map(Step::Delete),
        1 => fields().prop_map(Step::Take),
        2 => (fields(), time()).prop_map(|(fields, time)| Step::Read(fields, time)),
        6 => (fields(), ms(), select(&["", "NX", "XX", "GT", "LT"][..]))
            .prop_map(|(fields, ms, condition)| Step::Expire(fields, ms, condition)),
        1 => fields().prop_map(Step::Persist),
        1 => ms().prop_map(Step::ExpireKey),
        1 => Just(Step::PersistKey),
        2 => select(&["REAP h", "RENAME h other|RENAME other h", "COPY h {copy}|DEL h|RENAME {copy} h", "DUMP"][..]).prop_map(Step::Same),
    ]
}

impl Step {
    fn words(&self) -> Vec<String> {
        let line = |name: &str, fields: &[String]| {
            let mut words: Vec<String> = name.split(' ').map(str::to_owned).collect();
            words.extend(["FIELDS".to_owned(), fields.len().to_string()]);
            words.extend(fields.iter().cloned());
            words
        };
        match self {
            Step::Set(pairs, time) => {
                let all = pairs.iter().flat_map(|(field, value)| [field.clone(), value.clone()]);
                if *time == Time::Drop {
                    return ["HSET".to_owned(), "h".to_owned()].into_iter().chain(all).collect();
                }
                let option = if let Time::In(ms) = time { format!("PX {ms}") } else { "KEEPTTL".into() };
                let mut words = line(&format!("HSETEX h {option}"), &[]);
                words.pop();
                words.push(pairs.len().to_string());
                words.extend(all);
                words
            }
            Step::SetNew(field, value) => ["HSETNX", "h", field, value].map(str::to_owned).into(),
            Step::Add(field) => ["HINCRBY", "h", field, "1"].map(str::to_owned).into(),
            Step::Delete(fields) => {
                ["HDEL".to_owned(), "h".to_owned()].into_iter().chain(fields.clone()).collect()
            }
            Step::Take(fields) => line("HGETDEL h", fields),
            Step::Read(fields, Time::Keep) => line("HGETEX h", fields),
            Step::Read(fields, Time::Drop) => line("HGETEX h PERSIST", fields),
            Step::Read(fields, Time::In(ms)) => line(&format!("HGETEX h PX {ms}"), fields),
            Step::Expire(fields, ms, condition) => {
                line(format!("HPEXPIRE h {ms} {condition}").trim_end(), fields)
            }
            Step::Persist(fields) => line("HPERSIST h", fields),
            Step::ExpireKey(ms) => ["PEXPIRE", "h", &ms.to_string()].map(str::to_owned).into(),
            Step::PersistKey => ["PERSIST", "h"].map(str::to_owned).into(),
            Step::Same(line) => line.split(' ').map(str::to_owned).collect(),
        }
    }
}

fn numbers(all: impl IntoIterator<Item = i64>) -> Reply {
    Reply::Array(all.into_iter().map(Reply::Integer).collect())
}

fn allows(condition: &str, current: Option<u64>, wanted: u64) -> bool {
    match condition {
        "NX" => current.is_none(),
        "XX" => current.is_some(),
        "GT" => current.is_some_and(|current| current < wanted),
        "LT" => current.is_none_or(|current| current > wanted),
        _ => true,
    }
}

impl Plain {
    fn pass(&mut self, now: u64) {
        self.fields.retain(|_, (_, due)| due.is_none_or(|due| due >= now));
        if self.expires_at.is_some_and(|at| at < now) || self.fields.is_empty() {
            *self = Plain::default();
        }
    }

    fn set_time(&mut self, field: &str, now: u64, time: Time) {
        match (self.fields.get_mut(field), time) {
            (Some(_), Time::In(0)) => _ = self.fields.remove(field),
            (Some((_, due)), Time::In(ms)) => *due = Some(now + ms),
            (Some((_, due)), Time::Drop) => *due = None,
            _ => {}
        }
    }

    /// Applies a step to the model and returns the expected reply.
    fn apply(&mut self, step: &Step, now: u64) -> Reply {
        let had = self.fields.len();
        match step {
            Step::Set(pairs, time) => {
                for (field, value) in pairs {
                    self.fields.entry(field.clone()).or_default().0.clone_from(value);
                }
                let new = self.fields.len() - had;
                pairs.iter().for_each(|(field, _)| self.set_time(field, now, *time));
                if *time == Time::Drop { Reply::count(new) } else { Reply::Integer(1) }
            }
            Step::SetNew(field, value) => {
                self.fields.entry(field.clone()).or_insert_with(|| (value.clone(), None));
                Reply::count(self.fields.len() - had)
            }
            Step::Add(field) => {
                let (value, _) = self.fields.entry(field.clone()).or_insert_with(|| ("0".into(), None));
                let sum = value.parse::<i64>().unwrap() + 1;
                *value = sum.to_string();
                Reply::Integer(sum)
            }
            Step::Delete(fields) => {
                self.fields.retain(|field, _| !fields.contains(field));
                Reply::count(had - self.fields.len())
            }
            Step::Take(fields) => {
                let take =
                    |field| self.fields.remove(field).map_or(Reply::Nil, |(value, _)| Reply::bulk(value));
                Reply::Array(fields.iter().map(take).collect())
            }
            Step::Read(fields, time) => {
                let read = |field: &String| {
                    let value = self.fields.get(field).map_or(Reply::Nil, |(value, _)| Reply::bulk(value));
                    self.set_time(field, now, *time);
                    value
                };
                Reply::Array(fields.iter().map(read).collect())
            }
            Step::Expire(fields, ms, condition) => numbers(fields.iter().map(|field| {
                let Some((_, current)) = self.fields.get(field) else { return -2 };
                if !allows(condition, *current, now + ms) {
                    return 0;
                }
                self.set_time(field, now, Time::In(*ms));
                if *ms == 0 { 2 } else { 1 }
            })),
            Step::Persist(fields) => numbers(fields.iter().map(|field| match self.fields.get_mut(field) {
                None => -2,
                Some((_, due)) => due.take().map_or(-1, |_| 1),
            })),
            Step::ExpireKey(ms) => {
                self.expires_at = Some(now + ms);
                if *ms == 0 {
                    self.fields.clear();
                }
                Reply::Integer((had > 0).into())
            }
            Step::PersistKey => Reply::Integer(self.expires_at.take().is_some().into()),
            Step::Same(_) => Reply::Nil,
        }
    }
}

fn run(store: &mut Store, line: &str) -> Reply {
    store.run(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()).reply
}

fn texts(reply: Reply) -> Vec<String> {
    let text = |reply: Reply| show(&reply).trim_matches('"').to_owned();
    match reply {
        Reply::Array(all) => all.into_iter().map(text).collect(),
        Reply::Map(pairs) => {
            pairs.into_iter().flat_map(|(field, value)| [text(field), text(value)]).collect()
        }
        other => panic!("{}", show(&other)),
    }
}

/// Asserts that all read commands see exactly the contents of the model.
fn check(store: &mut Store, plain: &Plain) {
    let mut all: Vec<_> = texts(run(store, "HGETALL h")).chunks(2).map(<[String]>::to_vec).collect();
    all.sort();
    let expected: Vec<_> =
        plain.fields.iter().map(|(field, (value, _))| vec![field.clone(), value.clone()]).collect();
    assert_eq!(all, expected);
    let mut keys = texts(run(store, "HKEYS h"));
    let mut random = texts(run(store, "HRANDFIELD h 100"));
    let Reply::Array(mut scanned) = run(store, "HSCAN h 0 COUNT 100") else { panic!("no scan") };
    let mut scanned: Vec<String> = texts(scanned.remove(1)).chunks(2).map(|pair| pair[0].clone()).collect();
    [&mut keys, &mut random, &mut scanned].into_iter().for_each(|names| names.sort());
    let names: Vec<_> = plain.fields.keys().cloned().collect();
    assert_eq!((&keys, &random, &scanned), (&names, &names, &names));
    assert_eq!(run(store, "HLEN h"), Reply::count(names.len()));
    assert_eq!(run(store, "EXISTS h"), Reply::Integer((!names.is_empty()).into()));
    assert_eq!(run(store, "HRANDFIELD h") == Reply::Nil, names.is_empty());
    let key_time = plain.expires_at.map_or(-1, |at| i64::try_from(at).unwrap());
    assert_eq!(run(store, "PEXPIRETIME h"), Reply::Integer(if names.is_empty() { -2 } else { key_time }));
    for field in ["a", "b", "c", "d", "e", &"x".repeat(300)] {
        let found = plain.fields.get(field);
        let time = found.map_or(-2, |(_, due)| due.map_or(-1, |due| i64::try_from(due).unwrap()));
        assert_eq!(run(store, &format!("HPEXPIRETIME h FIELDS 1 {field}")), numbers([time]));
        assert_eq!(run(store, &format!("HEXISTS h {field}")), Reply::Integer(found.is_some().into()));
        let value = found.map_or(Reply::Nil, |(value, _)| Reply::bulk(value));
        assert_eq!(run(store, &format!("HGET h {field}")), value);
        let length = found.map_or(0, |(value, _)| value.len());
        assert_eq!(run(store, &format!("HSTRLEN h {field}")), Reply::count(length));
    }
}

/// Runs commands that must leave the hash unchanged, such as moving it to another key and back.
fn go_round(store: &mut Store, way: &str) {
    if way != "DUMP" {
        way.split('|').for_each(|line| _ = run(store, line));
        return;
    }
    let Reply::Integer(ttl) = run(store, "PEXPIRETIME h") else { panic!("no time") };
    // `RESTORE` treats an expiry equal to the current time as already past.
    if ttl.unsigned_abs() != store.now_ms
        && let Reply::Bulk(payload) = store.run(&[b"DUMP", b"h"]).reply
    {
        let ttl = ttl.max(0).to_string();
        let restored = store.run(&[b"RESTORE", b"h", ttl.as_bytes(), &payload, b"REPLACE", b"ABSTTL"]);
        assert_eq!(restored.reply, Reply::Ok);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    #[test]
    fn an_expired_field_is_invisible_to_every_command(
        steps in prop::collection::vec((step(), select(&[0u64, 0, 1, 2, 4, 9][..])), 1..30),
        limits in limits(),
    ) {
        let (mut store, mut plain) = (Store::packing(limits), Plain::default());
        for (step, passes_ms) in steps {
            if let Step::Same(way) = step {
                go_round(&mut store, way);
            } else {
                let words = step.words();
                let reply = store.run(&words.iter().map(String::as_bytes).collect::<Vec<_>>()).reply;
                let now = store.now_ms;
                let expected = plain.apply(&step, now);
                prop_assert_eq!(reply, expected, "{:?}", words);
            }
            plain.pass(store.now_ms);
            check(&mut store, &plain);
            store.now_ms += passes_ms;
            plain.pass(store.now_ms);
            check(&mut store, &plain);
        }
    }
}

#[test]
fn writes_remove_some_expired_fields_and_the_sweep_removes_the_rest() {
    let mut store = Store::packing(None);
    let pairs = |count: usize| (0..count).map(|at| format!("f{at} v")).collect::<Vec<_>>().join(" ");
    run(&mut store, &format!("HSETEX h PX 5 FIELDS 1500 {}", pairs(1500)));
    run(&mut store, "HSET h stays 1");
    store.now_ms += 6;
    assert_eq!(run(&mut store, "HLEN h"), Reply::Integer(1));
    // The `HSET` must change one entry for its own field, and three for each of the 64 expired fields that it
    // removes: the value and two expiry entries.
    let outcome = store.run(&[b"HSET", b"h", b"stays", b"2"]);
    assert_eq!((outcome.reply, outcome.elements), (Reply::Integer(0), 1 + 3 * 64));
    assert_eq!(run(&mut store, "REAP h"), Reply::Integer(1_000));
    assert_eq!(run(&mut store, "REAP h"), Reply::Integer(436));
    assert_eq!(run(&mut store, "REAP h"), Reply::Integer(0));
    assert_eq!(texts(run(&mut store, "HGETALL h")), ["stays", "2"]);
}

/// Replaces relative times with absolute ones in the far future or the past, so that the comparison does not
/// depend on timing.
fn at_fixed_times(mut words: Vec<String>) -> Vec<String> {
    for at in 0..words.len() {
        let (name, time) = match &words[at][..] {
            "HPEXPIRE" => ("HPEXPIREAT", at + 2),
            "PX" => ("PXAT", at + 1),
            _ => continue,
        };
        words[at] = name.to_owned();
        let ms: u64 = words[time].parse().unwrap();
        words[time] = (if ms == 0 { 1 } else { 2_000_000_000_000 + ms }).to_string();
    }
    words
}

/// Requires Redis 8 or later: `NEWER_REDIS=…/redis-server scripts/ci/compare-redis`.
#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn fields_expire_as_in_a_real_redis() {
    let (mut runner, seed, commands) = runner();
    let (mut redis, mut store) = (Redis::connect(), Store::packing(None));
    for number in 0..commands / 5 {
        let step = step().new_tree(&mut runner).unwrap().current();
        if matches!(step, Step::Same(_) | Step::ExpireKey(_)) {
            continue;
        }
        let words = at_fixed_times(step.words());
        let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
        let (ours, theirs) = (store.run(&words).reply, redis.ask(&words));
        assert_eq!(show(&ours), show(&theirs), "SEED={seed}, command {number}: {step:?}");
        let words: [&[u8]; 9] = [b"HPEXPIRETIME", b"h", b"FIELDS", b"5", b"a", b"b", b"c", b"d", b"e"];
        let (ours, theirs) = (store.run(&words).reply, redis.ask(&words));
        assert_eq!(show(&ours), show(&theirs), "SEED={seed}, command {number}: times after {step:?}");
        if number % 10 == 9 {
            let (ours, theirs) = (store.run(&[b"DUMP", b"h"]).reply, redis.ask(&[b"DUMP", b"h"]));
            assert_eq!(matches!(ours, Reply::Bulk(_)), matches!(theirs, Reply::Bulk(_)));
            if let (Reply::Bulk(ours), Reply::Bulk(theirs)) = (ours, theirs) {
                for (side, payload) in [("ours", &ours), ("theirs", &theirs)] {
                    let words: [&[u8]; 5] = [b"RESTORE", b"h", b"0", payload, b"REPLACE"];
                    let replies = if side == "ours" { redis.ask(&words) } else { store.run(&words).reply };
                    assert_eq!(replies, Reply::Ok, "SEED={seed}, command {number}: {side}");
                }
            }
        }
    }
}
