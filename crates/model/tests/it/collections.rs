//! Tests random commands on hashes and sets against a reference model.

use crate::encodings::limits;
use crate::store::Store;
use kvorum_model::Reply;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, PartialEq)]
enum Value {
    Hash(BTreeMap<String, String>),
    Set(BTreeSet<String>),
}

/// Maps each key to its value and expiry.
type Plain = BTreeMap<u8, (Value, Option<u64>)>;

#[derive(Debug, Clone)]
enum Step {
    SetFields(u8, Vec<(u8, u8)>),
    DeleteFields(u8, Vec<u8>),
    TakeFields(u8, Vec<u8>),
    Increment(u8, u8, i64),
    Add(u8, Vec<u8>),
    Remove(u8, Vec<u8>),
    Move(u8, u8, u8),
    Pop(u8, u8),
    Store(Combine, u8, Vec<u8>),
    Rename(u8, u8),
    Copy(u8, u8),
    Expire(u8),
    Delete(u8),
}

#[derive(Debug, Clone, Copy)]
enum Combine {
    Inter,
    Union,
    Diff,
}

/// Keys 0 to 2 are for hashes, 3 to 5 for sets, until a `RENAME` or a `COPY`.
fn step() -> impl Strategy<Value = Step> {
    let (hash, set, any) = (0..3u8, 3..6u8, 0..6u8);
    // Occasionally generate enough names to exceed the threshold for linear search.
    let names = || prop_oneof![4 => prop::collection::vec(0..12u8, 1..4), 1 => prop::collection::vec(0..60u8, 10..50)];
    let pairs =
        names().prop_map(|names| names.iter().map(|name| (*name, name.wrapping_mul(7) % 30)).collect());
    let combine = prop_oneof![Just(Combine::Inter), Just(Combine::Union), Just(Combine::Diff)];
    prop_oneof![
        3 => (hash.clone(), pairs).prop_map(|(key, pairs)| Step::SetFields(key, pairs)),
        2 => (hash.clone(), names()).prop_map(|(key, names)| Step::DeleteFields(key, names)),
        1 => (hash.clone(), names()).prop_map(|(key, names)| Step::TakeFields(key, names)),
        2 => (hash, 0..12u8, -9..9i64).prop_map(|(key, name, by)| Step::Increment(key, name, by)),
        4 => (set.clone(), names()).prop_map(|(key, names)| Step::Add(key, names)),
        2 => (set.clone(), names()).prop_map(|(key, names)| Step::Remove(key, names)),
        1 => (set.clone(), set.clone(), 0..12u8).prop_map(|(from, to, name)| Step::Move(from, to, name)),
        1 => (set.clone(), 0..9u8).prop_map(|(key, count)| Step::Pop(key, count)),
        2 => (combine, any.clone(), prop::collection::vec(set, 1..4)).prop_map(|(how, to, from)| Step::Store(how, to, from)),
        1 => (any.clone(), any.clone()).prop_map(|(from, to)| Step::Rename(from, to)),
        1 => (any.clone(), any.clone()).prop_map(|(from, to)| Step::Copy(from, to)),
        1 => any.clone().prop_map(Step::Expire),
        1 => any.prop_map(Step::Delete),
    ]
}

fn named(names: &[u8]) -> Vec<String> {
    names.iter().map(|name| format!("n{name}")).collect()
}

fn hash(plain: &mut Plain, key: u8) -> Result<&mut BTreeMap<String, String>, ()> {
    match &mut plain.entry(key).or_insert((Value::Hash(BTreeMap::new()), None)).0 {
        Value::Hash(fields) => Ok(fields),
        Value::Set(_) => Err(()),
    }
}

fn set(plain: &mut Plain, key: u8) -> Result<&mut BTreeSet<String>, ()> {
    match &mut plain.entry(key).or_insert((Value::Set(BTreeSet::new()), None)).0 {
        Value::Set(members) => Ok(members),
        Value::Hash(_) => Err(()),
    }
}

fn forget_empty(plain: &mut Plain) {
    plain.retain(|_, (value, _)| match value {
        Value::Hash(fields) => !fields.is_empty(),
        Value::Set(members) => !members.is_empty(),
    });
}

fn combined(plain: &mut Plain, how: Combine, keys: &[u8]) -> Result<BTreeSet<String>, ()> {
    let sets = keys.iter().map(|key| set(plain, *key).cloned()).collect::<Result<Vec<_>, ()>>()?;
    let both = |left: BTreeSet<String>, right: &BTreeSet<String>| match how {
        Combine::Inter => &left & right,
        Combine::Union => &left | right,
        Combine::Diff => &left - right,
    };
    Ok(sets[1..].iter().fold(sets[0].clone(), both))
}

/// Applies a step to the model and returns the expected integer reply, or an error if a key has the wrong
/// type. For `SPOP`, the caller removes the members that the store chose.
fn expected(plain: &mut Plain, step: &Step, until: u64) -> Result<usize, ()> {
    Ok(match step {
        Step::SetFields(key, pairs) => {
            let fields = hash(plain, *key)?;
            let before = fields.len();
            fields.extend(pairs.iter().map(|(name, value)| (format!("n{name}"), value.to_string())));
            fields.len() - before
        }
        Step::DeleteFields(key, names) | Step::TakeFields(key, names) => {
            let fields = hash(plain, *key)?;
            named(names).iter().filter(|name| fields.remove(*name).is_some()).count()
        }
        Step::Increment(key, name, by) => {
            let value = hash(plain, *key)?.entry(format!("n{name}")).or_insert("0".to_owned());
            let sum = value.parse::<i64>().unwrap() + by + 1_000_000;
            *value = sum.to_string();
            usize::try_from(sum).unwrap()
        }
        Step::Add(key, names) => {
            let members = set(plain, *key)?;
            named(names).into_iter().filter(|name| members.insert(name.clone())).count()
        }
        Step::Remove(key, names) => {
            let members = set(plain, *key)?;
            named(names).iter().filter(|name| members.remove(*name)).count()
        }
        Step::Move(from, to, name) => {
            if !plain.contains_key(from) {
                return Ok(0);
            }
            let name = format!("n{name}");
            set(plain, *to)?;
            let is_there = set(plain, *from)?.remove(&name);
            if is_there {
                set(plain, *to)?.insert(name);
            }
            usize::from(is_there)
        }
        Step::Pop(key, count) => set(plain, *key)?.len().min(usize::from(*count)),
        Step::Store(how, to, from) => {
            let members = combined(plain, *how, from)?;
            let size = members.len();
            plain.insert(*to, (Value::Set(members), None));
            size
        }
        Step::Rename(from, to) => {
            let value = plain.remove(from).ok_or(())?;
            plain.insert(*to, value);
            0
        }
        Step::Copy(from, to) if from == to => return Err(()),
        Step::Copy(from, to) => {
            let value = plain.get(from).cloned();
            value.map(|value| plain.insert(*to, value)).map_or(0, |_| 1)
        }
        Step::Expire(key) => plain.get_mut(key).map_or(0, |value| {
            value.1 = Some(until);
            1
        }),
        Step::Delete(key) => usize::from(plain.remove(key).is_some()),
    })
}

fn command(step: &Step) -> String {
    let list = |names: &[u8]| named(names).join(" ");
    match step {
        Step::SetFields(key, pairs) => {
            let pairs: Vec<_> = pairs.iter().map(|(name, value)| format!("n{name} {value}")).collect();
            format!("HSET {key} {}", pairs.join(" "))
        }
        Step::DeleteFields(key, names) => format!("HDEL {key} {}", list(names)),
        Step::TakeFields(key, names) => format!("HGETDEL {key} FIELDS {} {}", names.len(), list(names)),
        Step::Increment(key, name, by) => format!("HINCRBY {key} n{name} {}", by + 1_000_000),
        Step::Add(key, names) => format!("SADD {key} {}", list(names)),
        Step::Remove(key, names) => format!("SREM {key} {}", list(names)),
        Step::Move(from, to, name) => format!("SMOVE {from} {to} n{name}"),
        Step::Pop(key, count) => format!("SPOP {key} {count}"),
        Step::Store(how, to, from) => {
            let from: Vec<_> = from.iter().map(u8::to_string).collect();
            format!("S{how:?}STORE {to} {}", from.join(" "))
        }
        Step::Rename(from, to) => format!("RENAME {from} {to}"),
        Step::Copy(from, to) => format!("COPY {from} {to} REPLACE"),
        Step::Expire(key) => format!("PEXPIRE {key} 500"),
        Step::Delete(key) => format!("DEL {key}"),
    }
}

fn run(store: &mut Store, line: &str) -> Reply {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    store.run(&words).reply
}

fn text(reply: &Reply) -> String {
    let Reply::Bulk(bytes) = reply else { panic!("{reply:?}") };
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Reads the contents of a key from the store.
fn held(store: &mut Store, key: u8) -> Option<Value> {
    match run(store, &format!("TYPE {key}")) {
        Reply::Simple(name) if name == "hash" => {
            let Reply::Map(pairs) = run(store, &format!("HGETALL {key}")) else { panic!("no map") };
            assert_eq!(run(store, &format!("HLEN {key}")), Reply::count(pairs.len()));
            Some(Value::Hash(pairs.iter().map(|(field, value)| (text(field), text(value))).collect()))
        }
        Reply::Simple(name) if name == "set" => {
            let Reply::Set(members) = run(store, &format!("SMEMBERS {key}")) else { panic!("no set") };
            assert_eq!(run(store, &format!("SCARD {key}")), Reply::count(members.len()));
            Some(Value::Set(members.iter().map(text).collect()))
        }
        Reply::Simple(name) if name == "none" => None,
        other => panic!("{other:?}"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn hashes_and_sets_follow_a_plain_model(steps in prop::collection::vec(step(), 1..50), limits in limits()) {
        let (mut store, mut plain) = (Store::packing(limits), Plain::new());
        store.now_ms = 1_000;
        for step in &steps {
            let line = command(step);
            let wanted = expected(&mut plain, step, 1_500);
            let reply = run(&mut store, &line);
            match (step, wanted, &reply) {
                (_, Err(()), reply) => prop_assert!(reply.is_error(), "{}: {:?}", line, reply),
                (Step::Rename(..), Ok(_), reply) => prop_assert_eq!(reply, &Reply::Ok),
                (Step::TakeFields(..), Ok(found), Reply::Array(values)) => {
                    prop_assert_eq!(values.iter().filter(|value| **value != Reply::Nil).count(), found, "{}", line);
                }
                (Step::Pop(key, _), Ok(size), Reply::Set(popped)) => {
                    prop_assert_eq!(popped.len(), size, "{}", line);
                    let members = set(&mut plain, *key).unwrap();
                    prop_assert!(popped.iter().all(|member| members.remove(&text(member))), "{}", line);
                }
                (_, Ok(number), reply) => prop_assert_eq!(reply, &Reply::count(number), "{}", line),
            }
            forget_empty(&mut plain);
            for key in 0..6 {
                let wanted = plain.get(&key);
                let found = held(&mut store, key);
                prop_assert_eq!(found.as_ref(), wanted.map(|(value, _)| value), "{} at {}", line, key);
                let lives = wanted.map_or(-2, |(_, until)| until.map_or(-1, |_| 500));
                prop_assert_eq!(run(&mut store, &format!("PTTL {key}")), Reply::Integer(lives), "{} at {}", line, key);
            }
        }
    }

    #[test]
    fn random_elements_belong_to_the_collection(size in 1..30u8, count in -40..40i64, limits in limits()) {
        let mut store = Store::packing(limits);
        let members: Vec<_> = (0..size).map(|member| member.to_string()).collect();
        run(&mut store, &format!("SADD s {}", members.join(" ")));
        run(&mut store, &format!("HSET h {}", members.iter().map(|name| format!("{name} v{name}")).collect::<Vec<_>>().join(" ")));
        let all: BTreeSet<_> = members.into_iter().collect();
        let wanted = if count < 0 { count.unsigned_abs() } else { count.unsigned_abs().min(size.into()) };
        for line in [format!("SRANDMEMBER s {count}"), format!("HRANDFIELD h {count}")] {
            let Reply::Array(chosen) = run(&mut store, &line) else { panic!("no list") };
            let different: BTreeSet<_> = chosen.iter().map(text).collect();
            prop_assert_eq!(chosen.len() as u64, wanted);
            prop_assert!(different.is_subset(&all) && (count < 0 || different.len() == chosen.len()));
        }
        let Reply::Pairs(pairs) = run(&mut store, &format!("HRANDFIELD h {count} WITHVALUES")) else { panic!("no pairs") };
        for (field, value) in &pairs {
            prop_assert_eq!(text(value), format!("v{}", text(field)));
        }
        prop_assert!(all.contains(&text(&run(&mut store, "SRANDMEMBER s"))) && all.contains(&text(&run(&mut store, "HRANDFIELD h"))));
    }
}

#[test]
fn a_write_beyond_the_limit_changes_nothing() {
    let mut store = Store::default();
    let half = vec![b'x'; kvorum_model::PACKED_BYTES_MAX / 2];
    store.run(&[b"HSET", b"h", b"a", &half]);
    store.run(&[b"SADD", b"s", &half]);
    store.run(&[b"SADD", b"t", b"y", &half[1..]]);
    for words in [
        &[&b"HSET"[..], b"h", b"a", b"1", b"b", &half, b"c", &half][..],
        &[b"SADD", b"s", b"1", &half[1..]],
        &[b"SUNIONSTORE", b"s", b"s", b"t"],
        &[b"SMOVE", b"s", b"t", &half],
    ] {
        let outcome = store.run(words);
        let Reply::Error(error) = &outcome.reply else { panic!("{:?}", outcome.reply) };
        assert_eq!(error.text(), "ERR the collection would be over the limit of 1048576 bytes");
        assert!(outcome.effects.is_empty());
    }
}

#[test]
fn replies_have_a_limit() {
    let mut store = Store::default();
    let half = vec![b'x'; kvorum_model::PACKED_BYTES_MAX / 2];
    store.run(&[b"HSET", b"h", b"a", &half]);
    store.run(&[b"SADD", b"s", &half]);
    let hmget = [&[&b"HMGET"[..], b"h"], &[&b"a"[..]; 200][..]].concat();
    let sinter = [&[&b"SINTER"[..]], &[&b"s"[..]; 200][..]].concat();
    for words in [
        &[&b"SRANDMEMBER"[..], b"s", b"-9223372036854775807"][..],
        &[b"SRANDMEMBER", b"s", b"-200"],
        &[b"HRANDFIELD", b"h", b"-4611686018427387903", b"WITHVALUES"],
        &hmget,
        &sinter,
    ] {
        let reply = store.run(words).reply;
        assert!(
            matches!(&reply, Reply::Error(error) if error.text().contains("over the limit of 67108864")),
            "{reply:?}"
        );
    }
}

/// Regression: sets of integers were returned in insertion or hash order, and a hash lost its order at 1 KiB.
#[test]
fn small_collections_have_the_order_of_redis() {
    let mut store = Store::packing(Some(kvorum_model::PackedLimits::default()));
    for size in [20, 512] {
        let sorted: Vec<String> = (-5..size - 5).map(|number| number.to_string()).collect();
        run(&mut store, &format!("SADD s {}", sorted.iter().rev().cloned().collect::<Vec<_>>().join(" ")));
        let sorted: Vec<Reply> = sorted.iter().map(Reply::bulk).collect();
        for line in ["SMEMBERS s", "SINTER s s", "SUNION s none", "SDIFF s none"] {
            assert_eq!(run(&mut store, line), Reply::Set(sorted.clone()), "{line}");
        }
        let sorted = Reply::Array(sorted);
        assert_eq!(run(&mut store, "SORT s BY nosort"), sorted);
        assert_eq!(run(&mut store, "SSCAN s 0 COUNT 1000"), Reply::Array(vec![Reply::text("0"), sorted]));
    }
    let fields: Vec<String> = (0..128).rev().map(|number| format!("{number:064}")).collect();
    for field in &fields {
        run(&mut store, &format!("HSET h {field} {field}"));
    }
    assert_eq!(run(&mut store, "HKEYS h"), Reply::Array(fields.iter().map(Reply::bulk).collect()));
}
