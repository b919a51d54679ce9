//! Tests random commands on sorted sets against a reference model.

use crate::encodings::limits;
use crate::store::Store;
use kvorum_model::Reply;
use proptest::prelude::*;
use proptest::sample::select;
use std::collections::BTreeMap;

/// Member → score.
type Members = BTreeMap<String, f64>;
/// Maps each key to its members and expiry.
type Plain = BTreeMap<u8, (Members, Option<u64>)>;

#[derive(Debug, Clone)]
enum Step {
    Add(u8, &'static str, Vec<(f64, u8)>),
    Increment(u8, f64, u8),
    Remove(u8, Vec<u8>),
    RemoveRanks(u8, usize, usize),
    RemoveScores(u8, f64, f64),
    Pop(u8, bool, usize),
    Store(&'static str, u8, Vec<(u8, f64)>, &'static str),
    StoreRange(u8, u8, f64, f64),
    Expire(u8),
    Delete(u8),
}

/// Scores whose sums are exact in any order.
fn score() -> impl Strategy<Value = f64> {
    select(&[-2.0, -0.5, 0.0, 1.0, 1.0, 2.5, 3.0, 1e9][..])
}

fn step() -> impl Strategy<Value = Step> {
    let key = 0..3u8;
    let member = || 0..20u8;
    let options = select(&["", "NX", "XX", "GT", "LT", "XX GT", "XX LT CH", "CH"][..]);
    let pairs = prop::collection::vec((score(), member()), 1..8);
    let sources = prop::collection::vec((key.clone(), select(&[1.0, 2.0, -1.0, 0.5][..])), 1..4);
    let stores =
        (select(&["UNION", "INTER", "DIFF"][..]), key.clone(), sources, select(&["SUM", "MIN", "MAX"][..]));
    prop_oneof![
        6 => (key.clone(), options, pairs).prop_map(|(key, options, pairs)| Step::Add(key, options, pairs)),
        2 => (key.clone(), score(), member()).prop_map(|(key, by, member)| Step::Increment(key, by, member)),
        2 => (key.clone(), prop::collection::vec(member(), 1..5)).prop_map(|(key, members)| Step::Remove(key, members)),
        1 => (key.clone(), 0..6usize, 0..6usize).prop_map(|(key, from, to)| Step::RemoveRanks(key, from, to)),
        1 => (key.clone(), score(), score()).prop_map(|(key, min, max)| Step::RemoveScores(key, min, max)),
        1 => (key.clone(), any::<bool>(), 0..4usize).prop_map(|(key, is_max, count)| Step::Pop(key, is_max, count)),
        2 => stores.prop_map(|(how, to, from, aggregate)| Step::Store(how, to, from, aggregate)),
        1 => (key.clone(), key.clone(), score(), score()).prop_map(|(to, from, min, max)| Step::StoreRange(to, from, min, max)),
        1 => key.clone().prop_map(Step::Expire),
        1 => key.prop_map(Step::Delete),
    ]
}

fn name(member: u8) -> String {
    format!("m{member}")
}

/// Returns the members in their expected order.
fn sorted(members: &Members) -> Vec<(String, f64)> {
    let mut all: Vec<_> = members.iter().map(|(name, score)| (name.clone(), *score)).collect();
    all.sort_by(|one, other| one.1.partial_cmp(&other.1).unwrap().then_with(|| one.0.cmp(&other.0)));
    all
}

fn add(members: &mut Members, options: &str, pairs: &[(f64, u8)]) -> usize {
    let has = |option: &str| options.split(' ').any(|each| each == option);
    let (mut added, mut changed) = (0, 0);
    for (score, member) in pairs {
        match members.get(&name(*member)).copied() {
            None if has("XX") => continue,
            None => added += 1,
            Some(_) if has("NX") => continue,
            Some(old) if has("GT") && *score <= old || has("LT") && *score >= old => continue,
            Some(old) => changed += usize::from(old != *score),
        }
        members.insert(name(*member), *score);
    }
    if has("CH") { added + changed } else { added }
}

fn combined(plain: &Plain, how: &str, from: &[(u8, f64)], aggregate: &str) -> Members {
    let sets: Vec<_> = from
        .iter()
        .map(|(key, weight)| {
            (plain.get(key).map(|(members, _)| members.clone()).unwrap_or_default(), *weight)
        })
        .collect();
    let mut all = Members::new();
    for member in sets.iter().flat_map(|(members, _)| members.keys()) {
        let scores = sets.iter().filter_map(|(members, weight)| Some(members.get(member)? * weight));
        let scores: Vec<_> = scores.collect();
        let score = match aggregate {
            "SUM" => scores.iter().sum(),
            "MIN" => scores.iter().copied().fold(f64::INFINITY, f64::min),
            _ => scores.iter().copied().fold(f64::NEG_INFINITY, f64::max),
        };
        match how {
            "UNION" => all.insert(member.clone(), score),
            "INTER" if scores.len() == sets.len() => all.insert(member.clone(), score),
            "DIFF" if scores.len() == 1 && sets[0].0.contains_key(member) => {
                all.insert(member.clone(), sets[0].0[member])
            }
            _ => None,
        };
    }
    all
}

/// Applies a step to `plain` and returns the expected reply.
fn expected(plain: &mut Plain, step: &Step, until: u64) -> Reply {
    let replaced = |plain: &mut Plain, key: u8, members: Members| {
        let size = members.len();
        plain.insert(key, (members, None));
        Reply::count(size)
    };
    match step {
        Step::Add(key, options, pairs) => {
            Reply::count(add(&mut plain.entry(*key).or_default().0, options, pairs))
        }
        Step::Increment(key, by, member) => {
            let score = plain.entry(*key).or_default().0.entry(name(*member)).or_insert(0.0);
            *score += by;
            Reply::Double(*score)
        }
        Step::Remove(key, gone) => {
            let members = &mut plain.entry(*key).or_default().0;
            Reply::count(gone.iter().filter(|member| members.remove(&name(**member)).is_some()).count())
        }
        Step::RemoveRanks(key, from, to) => {
            let members = &mut plain.entry(*key).or_default().0;
            let gone: Vec<_> = sorted(members).into_iter().take(to + 1).skip(*from).collect();
            members.retain(|member, _| gone.iter().all(|(each, _)| each != member));
            Reply::count(gone.len())
        }
        Step::RemoveScores(key, min, max) => {
            let members = &mut plain.entry(*key).or_default().0;
            let before = members.len();
            members.retain(|_, score| !(*min < *score && *score <= *max));
            Reply::count(before - members.len())
        }
        Step::Pop(key, is_max, count) => {
            let members = &mut plain.entry(*key).or_default().0;
            let mut all = sorted(members);
            if *is_max {
                all.reverse();
            }
            all.truncate(*count);
            members.retain(|member, _| all.iter().all(|(each, _)| each != member));
            pairs(&all)
        }
        Step::Store(how, to, from, aggregate) => {
            let members = combined(plain, how, from, aggregate);
            replaced(plain, *to, members)
        }
        Step::StoreRange(to, from, min, max) => {
            let mut members = plain.get(from).map(|(members, _)| members.clone()).unwrap_or_default();
            members.retain(|_, score| *min <= *score && *score <= *max);
            replaced(plain, *to, members)
        }
        Step::Expire(key) => {
            let is_there = plain.get_mut(key).map(|entry| entry.1 = Some(until)).is_some();
            Reply::Integer(i64::from(is_there))
        }
        Step::Delete(key) => Reply::count(usize::from(plain.remove(key).is_some())),
    }
}

fn pairs(members: &[(String, f64)]) -> Reply {
    Reply::Pairs(members.iter().map(|(name, score)| (Reply::bulk(name), Reply::Double(*score))).collect())
}

fn command(step: &Step) -> String {
    match step {
        Step::Add(key, options, pairs) => {
            let pairs: Vec<_> =
                pairs.iter().map(|(score, member)| format!("{score} {}", name(*member))).collect();
            format!("ZADD {key} {options} {}", pairs.join(" "))
        }
        Step::Increment(key, by, member) => format!("ZINCRBY {key} {by} {}", name(*member)),
        Step::Remove(key, gone) => {
            format!("ZREM {key} {}", gone.iter().map(|member| name(*member)).collect::<Vec<_>>().join(" "))
        }
        Step::RemoveRanks(key, from, to) => format!("ZREMRANGEBYRANK {key} {from} {to}"),
        Step::RemoveScores(key, min, max) => format!("ZREMRANGEBYSCORE {key} ({min} {max}"),
        Step::Pop(key, is_max, count) => format!("ZPOP{} {key} {count}", if *is_max { "MAX" } else { "MIN" }),
        Step::Store(how, to, from, aggregate) => {
            let list = |each: fn(&(u8, f64)) -> String| from.iter().map(each).collect::<Vec<_>>().join(" ");
            let (keys, weights) = (list(|(key, _)| key.to_string()), list(|(_, weight)| weight.to_string()));
            let options = format!("WEIGHTS {weights} AGGREGATE {aggregate}");
            let options = if *how == "DIFF" { "" } else { options.as_str() };
            format!("Z{how}STORE {to} {} {keys} {options}", from.len())
        }
        Step::StoreRange(to, from, min, max) => format!("ZRANGESTORE {to} {from} {min} {max} BYSCORE"),
        Step::Expire(key) => format!("PEXPIRE {key} 500"),
        Step::Delete(key) => format!("DEL {key}"),
    }
}

fn run(store: &mut Store, line: &str) -> Reply {
    let words: Vec<&[u8]> = line.split(' ').filter(|word| !word.is_empty()).map(str::as_bytes).collect();
    store.run(&words).reply
}

/// Formats a bound of `ZRANGEBYSCORE` from a number and whether it is exclusive.
fn end((number, is_open): (i8, bool)) -> String {
    format!("{}{number}", if is_open { "(" } else { "" })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn sorted_sets_follow_a_plain_model(steps in prop::collection::vec(step(), 1..50), limits in limits()) {
        let (mut store, mut plain) = (Store::packing(limits), Plain::new());
        store.now_ms = 1_000;
        for step in &steps {
            let line = command(step);
            let wanted = expected(&mut plain, step, 1_500);
            prop_assert_eq!(run(&mut store, &line), wanted, "{}", line);
            plain.retain(|_, (members, _)| !members.is_empty());
            for key in 0..3 {
                let (members, until) = plain.get(&key).cloned().unwrap_or_default();
                let all = sorted(&members);
                prop_assert_eq!(run(&mut store, &format!("ZRANGE {key} 0 -1 WITHSCORES")), pairs(&all), "{} at {}", line, key);
                prop_assert_eq!(run(&mut store, &format!("ZCARD {key}")), Reply::count(all.len()));
                let lives = if all.is_empty() { -2 } else { until.map_or(-1, |_| 500) };
                prop_assert_eq!(run(&mut store, &format!("PTTL {key}")), Reply::Integer(lives), "{} at {}", line, key);
            }
        }
    }

    #[test]
    fn ranges_equal_a_filter_over_all_members(
        scores in prop::collection::vec(-5..6i8, 1..30),
        min in (-6..7i8, any::<bool>()),
        max in (-6..7i8, any::<bool>()),
        (offset, count) in (0..5usize, 0..9usize),
        limits in limits(),
    ) {
        let mut store = Store::packing(limits);
        let members: Members = scores.iter().enumerate().map(|(at, score)| (format!("m{at}"), f64::from(*score))).collect();
        for (member, score) in &members {
            run(&mut store, &format!("ZADD z {score} {member}"));
        }
        let all = sorted(&members);
        let is_inside = |score: f64| {
            let (low, high) = (f64::from(min.0), f64::from(max.0));
            (low < score || low == score && !min.1) && (score < high || score == high && !max.1)
        };
        let mut inside: Vec<_> = all.iter().filter(|(_, score)| is_inside(*score)).cloned().collect();
        let (from, to) = (end(min), end(max));
        prop_assert_eq!(run(&mut store, &format!("ZCOUNT z {from} {to}")), Reply::count(inside.len()));
        let part: Vec<_> = inside.iter().skip(offset).take(count).cloned().collect();
        let options = format!("LIMIT {offset} {count} WITHSCORES");
        prop_assert_eq!(run(&mut store, &format!("ZRANGE z {from} {to} BYSCORE {options}")), pairs(&part));
        inside.reverse();
        let part: Vec<_> = inside.iter().skip(offset).take(count).cloned().collect();
        prop_assert_eq!(run(&mut store, &format!("ZREVRANGEBYSCORE z {to} {from} {options}")), pairs(&part));
        for (rank, (member, score)) in all.iter().enumerate() {
            let wanted = |rank: usize| Reply::Array(vec![Reply::count(rank), Reply::Double(*score)]);
            prop_assert_eq!(run(&mut store, &format!("ZRANK z {member} WITHSCORE")), wanted(rank));
            prop_assert_eq!(run(&mut store, &format!("ZREVRANK z {member} WITHSCORE")), wanted(all.len() - rank - 1));
        }
    }

    #[test]
    fn random_members_belong_to_the_set(size in 1..30usize, count in -40..40i64, limits in limits()) {
        let mut store = Store::packing(limits);
        let all: Vec<_> = (0..size).map(|member| (format!("m{member}"), member as f64)).collect();
        for (member, score) in &all {
            run(&mut store, &format!("ZADD z {score} {member}"));
        }
        let Reply::Pairs(chosen) = run(&mut store, &format!("ZRANDMEMBER z {count} WITHSCORES")) else { panic!("no pairs") };
        let wanted = if count < 0 { count.unsigned_abs() } else { count.unsigned_abs().min(size as u64) };
        prop_assert_eq!(chosen.len() as u64, wanted);
        let Reply::Pairs(all) = pairs(&all) else { unreachable!() };
        prop_assert!(chosen.iter().all(|pair| all.contains(pair)));
        // With a positive count, `ZRANDMEMBER` must return a subset in ascending order, and the whole set in
        // descending order.
        let places: Vec<_> = chosen.iter().map(|pair| all.iter().position(|each| each == pair)).collect();
        let is_all = chosen.len() == size;
        let is_in_order = places.is_sorted_by(|one, next| if is_all { one > next } else { one < next });
        prop_assert!(count < 0 || is_in_order);
        let one = run(&mut store, "ZRANDMEMBER z");
        prop_assert!(all.iter().any(|(member, _)| *member == one));
    }
}

#[test]
fn a_command_over_a_limit_has_no_effects() {
    let mut store = Store::default();
    let half = vec![b'x'; kvorum_model::PACKED_BYTES_MAX / 2];
    store.run(&[b"ZADD", b"z", b"1", &half]);
    store.run(&[b"ZADD", b"y", b"1", &half[1..]]);
    let many = [&[&b"ZUNION"[..], b"200"], &[&b"z"[..]; 200][..]].concat();
    for (words, limit) in [
        (&[&b"ZADD"[..], b"z", b"1", b"a", b"1", &half[1..]][..], "1048576"),
        (&[b"ZUNIONSTORE", b"z", b"2", b"z", b"y"], "1048576"),
        (&[b"ZRANDMEMBER", b"z", b"-9223372036854775807"], "67108864"),
        (&[b"ZRANDMEMBER", b"z", b"-4611686018427387903", b"WITHSCORES"], "67108864"),
        (&many, "67108864"),
    ] {
        let outcome = store.run(words);
        let Reply::Error(error) = &outcome.reply else { panic!("{:?}", outcome.reply) };
        assert!(error.text().contains(&format!("over the limit of {limit} bytes")), "{error}");
        assert!(outcome.effects.is_empty());
    }
}
