//! Tests lists against a reference model: a `VecDeque` for each key. Set `PROPTEST_CASES=N` to run more
//! cases.

use crate::encodings::limits;
use crate::store::{Store, show};
use kvorum_model::Reply;
use proptest::prelude::*;
use std::collections::{BTreeMap, VecDeque};

const KEYS: [&str; 2] = ["{k}a", "{k}b"];
/// Only a few distinct elements, so that duplicates occur. The last one needs a two-byte length in the
/// encoding.
const ELEMENTS: [&str; 5] = [
    "1",
    "2",
    "-7",
    "10",
    "1000000000000000000000000000000000000000000000000000000000000\
     00000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000",
];

#[derive(Debug, Clone)]
enum Step {
    Push { key: usize, left: bool, only_present: bool, elements: Vec<usize> },
    Pop { key: usize, left: bool, count: Option<usize> },
    PopFirst { left: bool, count: usize },
    Move { from: usize, to: usize, off_left: bool, to_left: bool },
    Set { key: usize, index: i64, element: usize },
    Insert { key: usize, is_behind: bool, pivot: usize, element: usize },
    Remove { key: usize, count: i64, element: usize },
    Trim { key: usize, start: i64, stop: i64 },
    Index { key: usize, index: i64 },
    Range { key: usize, start: i64, stop: i64 },
    Find { key: usize, element: usize, rank: i64, count: Option<usize>, length_max: usize },
    Sort { key: usize, is_alpha: bool, is_descending: bool, skip: usize, count: usize },
}

fn step() -> impl Strategy<Value = Step> {
    let (key, element, end) = (0..KEYS.len(), 0..ELEMENTS.len(), any::<bool>());
    let index = prop_oneof![9 => -9..9i64, 1 => any::<i64>()];
    let rank = prop_oneof![1..4i64, -3..0i64];
    let elements = prop::collection::vec(element.clone(), 1..5);
    prop_oneof![
        4 => (key.clone(), end, prop::bool::weighted(0.2), elements)
            .prop_map(|(key, left, only_present, elements)| Step::Push { key, left, only_present, elements }),
        2 => (key.clone(), end, prop::option::of(0..4usize))
            .prop_map(|(key, left, count)| Step::Pop { key, left, count }),
        1 => (end, 1..4usize).prop_map(|(left, count)| Step::PopFirst { left, count }),
        2 => (key.clone(), key.clone(), end, end)
            .prop_map(|(from, to, off_left, to_left)| Step::Move { from, to, off_left, to_left }),
        1 => (key.clone(), index.clone(), element.clone())
            .prop_map(|(key, index, element)| Step::Set { key, index, element }),
        1 => (key.clone(), end, element.clone(), element.clone())
            .prop_map(|(key, is_behind, pivot, element)| Step::Insert { key, is_behind, pivot, element }),
        1 => (key.clone(), -3..4i64, element.clone())
            .prop_map(|(key, count, element)| Step::Remove { key, count, element }),
        1 => (key.clone(), index.clone(), index.clone())
            .prop_map(|(key, start, stop)| Step::Trim { key, start, stop }),
        1 => (key.clone(), index.clone()).prop_map(|(key, index)| Step::Index { key, index }),
        1 => (key.clone(), index.clone(), index).prop_map(|(key, start, stop)| Step::Range { key, start, stop }),
        2 => (key.clone(), element, rank, prop::option::of(0..3usize), 0..6usize).prop_map(
            |(key, element, rank, count, length_max)| Step::Find { key, element, rank, count, length_max }
        ),
        1 => (key, end, end, 0..4usize, 0..9usize).prop_map(|(key, is_alpha, is_descending, skip, count)| {
            Step::Sort { key, is_alpha, is_descending, skip, count }
        }),
    ]
}

fn command(step: &Step) -> String {
    let end = |left: &bool| if *left { "LEFT" } else { "RIGHT" };
    let letter = |left: &bool| if *left { "L" } else { "R" };
    match step {
        Step::Push { key, left, only_present, elements } => {
            let elements: Vec<_> = elements.iter().map(|at| ELEMENTS[*at]).collect();
            let condition = if *only_present { "X" } else { "" };
            format!("{}PUSH{condition} {} {}", letter(left), KEYS[*key], elements.join(" "))
        }
        Step::Pop { key, left, count } => {
            let count = count.map_or(String::new(), |count| format!(" {count}"));
            format!("{}POP {}{count}", letter(left), KEYS[*key])
        }
        Step::PopFirst { left, count } => format!("LMPOP 2 {} {} COUNT {count}", KEYS.join(" "), end(left)),
        Step::Move { from, to, off_left: false, to_left: true } => {
            format!("RPOPLPUSH {} {}", KEYS[*from], KEYS[*to])
        }
        Step::Move { from, to, off_left, to_left } => {
            format!("LMOVE {} {} {} {}", KEYS[*from], KEYS[*to], end(off_left), end(to_left))
        }
        Step::Set { key, index, element } => format!("LSET {} {index} {}", KEYS[*key], ELEMENTS[*element]),
        Step::Insert { key, is_behind, pivot, element } => {
            let side = if *is_behind { "after" } else { "BEFORE" };
            format!("LINSERT {} {side} {} {}", KEYS[*key], ELEMENTS[*pivot], ELEMENTS[*element])
        }
        Step::Remove { key, count, element } => format!("LREM {} {count} {}", KEYS[*key], ELEMENTS[*element]),
        Step::Trim { key, start, stop } => format!("LTRIM {} {start} {stop}", KEYS[*key]),
        Step::Index { key, index } => format!("LINDEX {} {index}", KEYS[*key]),
        Step::Range { key, start, stop } => format!("LRANGE {} {start} {stop}", KEYS[*key]),
        Step::Find { key, element, rank, count, length_max } => {
            let count = count.map_or(String::new(), |count| format!(" COUNT {count}"));
            format!("LPOS {} {} RANK {rank} MAXLEN {length_max}{count}", KEYS[*key], ELEMENTS[*element])
        }
        Step::Sort { key, is_alpha, is_descending, skip, count } => {
            let alpha = if *is_alpha { " ALPHA" } else { "" };
            let order = if *is_descending { "DESC" } else { "ASC" };
            format!("SORT {} LIMIT {skip} {count} {order}{alpha}", KEYS[*key])
        }
    }
}

type List = VecDeque<&'static str>;
type Plain = BTreeMap<usize, List>;

fn bulk(element: &str) -> Reply {
    Reply::bulk(element)
}

fn pop(list: &mut List, left: bool) -> Option<&'static str> {
    if left { list.pop_front() } else { list.pop_back() }
}

fn push(list: &mut List, left: bool, element: &'static str) {
    if left { list.push_front(element) } else { list.push_back(element) }
}

/// Whether the element at `at` is between two indices that may be negative.
fn is_within(at: usize, length: usize, start: i64, stop: i64) -> bool {
    let absolute = |index: i64| i128::from(index) + if index < 0 { length as i128 } else { 0 };
    (absolute(start)..=absolute(stop)).contains(&(at as i128))
}

/// Applies a step to `plain` and returns the expected reply, or `None` for an error.
fn expected(plain: &mut Plain, step: &Step) -> Option<Reply> {
    match step {
        Step::Push { key, left, only_present, elements } => {
            let list = plain.entry(*key).or_default();
            if !(*only_present && list.is_empty()) {
                elements.iter().for_each(|at| push(list, *left, ELEMENTS[*at]));
            }
            Some(Reply::count(list.len()))
        }
        Step::Pop { key, left, count } => {
            let list = plain.entry(*key).or_default();
            Some(match count {
                None => pop(list, *left).map_or(Reply::Nil, bulk),
                Some(_) if list.is_empty() => Reply::NilArray,
                Some(count) => Reply::Array((0..*count).filter_map(|_| pop(list, *left)).map(bulk).collect()),
            })
        }
        Step::PopFirst { left, count } => {
            let Some((key, list)) = plain.iter_mut().find(|(_, list)| !list.is_empty()) else {
                return Some(Reply::NilArray);
            };
            let popped = (0..*count).filter_map(|_| pop(list, *left)).map(bulk).collect();
            Some(Reply::Array(vec![bulk(KEYS[*key]), Reply::Array(popped)]))
        }
        Step::Move { from, to, off_left, to_left } => {
            let moved = pop(plain.entry(*from).or_default(), *off_left);
            moved.into_iter().for_each(|element| push(plain.entry(*to).or_default(), *to_left, element));
            Some(moved.map_or(Reply::Nil, bulk))
        }
        other => changed_inside(plain, other),
    }
}

fn changed_inside(plain: &mut Plain, step: &Step) -> Option<Reply> {
    match step {
        Step::Set { key, index, element } => {
            let list = plain.entry(*key).or_default();
            let at = (0..list.len()).find(|at| is_within(*at, list.len(), *index, *index))?;
            list[at] = ELEMENTS[*element];
            Some(Reply::Ok)
        }
        Step::Insert { key, is_behind, pivot, element } => {
            let list = plain.entry(*key).or_default();
            if list.is_empty() {
                return Some(Reply::Integer(0));
            }
            let Some(at) = list.iter().position(|each| *each == ELEMENTS[*pivot]) else {
                return Some(Reply::Integer(-1));
            };
            list.insert(at + usize::from(*is_behind), ELEMENTS[*element]);
            Some(Reply::count(list.len()))
        }
        Step::Remove { key, count, element } => {
            let list = plain.entry(*key).or_default();
            let mut removed = 0;
            while *count == 0 || removed < count.unsigned_abs() {
                let mut places = (0..list.len()).filter(|at| list[*at] == ELEMENTS[*element]);
                let Some(at) = (if *count < 0 { places.next_back() } else { places.next() }) else { break };
                list.remove(at);
                removed += 1;
            }
            Some(Reply::Integer(removed.try_into().unwrap()))
        }
        Step::Trim { key, start, stop } => {
            let list = plain.entry(*key).or_default();
            let length = list.len();
            let kept = list.iter().enumerate().filter(|(at, _)| is_within(*at, length, *start, *stop));
            *list = kept.map(|(_, element)| *element).collect();
            Some(Reply::Ok)
        }
        other => Some(read(plain, other)),
    }
}

fn read(plain: &mut Plain, step: &Step) -> Reply {
    match step {
        Step::Index { key, index } => {
            let list = plain.entry(*key).or_default();
            let at = (0..list.len()).find(|at| is_within(*at, list.len(), *index, *index));
            at.map_or(Reply::Nil, |at| bulk(list[at]))
        }
        Step::Range { key, start, stop } => {
            let list = plain.entry(*key).or_default();
            let found = (0..list.len()).filter(|at| is_within(*at, list.len(), *start, *stop));
            Reply::Array(found.map(|at| bulk(list[at])).collect())
        }
        Step::Find { key, element, rank, count, length_max } => {
            let list = plain.entry(*key).or_default();
            let mut places: Vec<usize> = (0..list.len()).collect();
            if *rank < 0 {
                places.reverse();
            }
            places.truncate(if *length_max == 0 { usize::MAX } else { *length_max });
            places.retain(|at| list[*at] == ELEMENTS[*element]);
            places.drain(..places.len().min(rank.unsigned_abs() as usize - 1));
            match count {
                None => places.first().map_or(Reply::Nil, |at| Reply::count(*at)),
                Some(count) => {
                    places.truncate(if *count == 0 { usize::MAX } else { *count });
                    Reply::Array(places.into_iter().map(Reply::count).collect())
                }
            }
        }
        Step::Sort { key, is_alpha, is_descending, skip, count } => {
            let mut all: Vec<_> = plain.entry(*key).or_default().iter().copied().collect();
            all.sort_by(|left, right| {
                let number = |text: &str| text.parse::<f64>().unwrap();
                if *is_alpha { left.cmp(right) } else { number(left).total_cmp(&number(right)) }
            });
            if *is_descending {
                all.reverse();
            }
            Reply::Array(all.into_iter().skip(*skip).take(*count).map(bulk).collect())
        }
        other => panic!("{other:?} does not only read"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn lists_follow_a_plain_model(steps in prop::collection::vec(step(), 1..60), limits in limits()) {
        let mut store = Store::packing(limits);
        let mut plain = Plain::new();
        let run = |store: &mut Store, line: &str| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            store.run(&words)
        };
        for step in &steps {
            let (before, line) = (plain.clone(), command(step));
            let wanted = expected(&mut plain, step);
            plain.retain(|_, list| !list.is_empty());
            let outcome = run(&mut store, &line);
            match wanted {
                Some(wanted) => prop_assert_eq!(&outcome.reply, &wanted, "{}", line),
                None => prop_assert!(outcome.reply.is_error(), "{}: {:?}", line, outcome),
            }
            // Each effect is a replicated write, so an unchanged list must have none. A rotation of equal
            // elements is the exception.
            let changed = (0..KEYS.len()).filter(|key| before.get(key) != plain.get(key)).count();
            let turns = matches!(step, Step::Move { from, to, off_left, to_left } if from == to && off_left != to_left);
            prop_assert!(outcome.effects.len() == changed || turns, "{}: {:?}", line, outcome);
            for (at, key) in KEYS.iter().enumerate() {
                let list: Vec<Reply> = plain.get(&at).into_iter().flatten().map(|each| bulk(each)).collect();
                let (length, exists) = (Reply::count(list.len()), Reply::count(usize::from(!list.is_empty())));
                prop_assert_eq!(run(&mut store, &format!("LRANGE {key} 0 -1")).reply, Reply::Array(list));
                prop_assert_eq!(run(&mut store, &format!("LLEN {key}")).reply, length);
                prop_assert_eq!(run(&mut store, &format!("EXISTS {key}")).reply, exists);
            }
        }
    }
}

#[test]
fn a_command_over_a_limit_is_rejected_without_effects() {
    let mut store = Store::default();
    let elements: Vec<String> = (0..10_001).map(|number| number.to_string()).collect();
    let mut push: Vec<&[u8]> = vec![b"RPUSH", b"{k}"];
    push.extend(elements.iter().map(String::as_bytes));
    assert_eq!(store.run(&push).reply, Reply::Integer(10_001));
    let error = "! ERR BY and GET of SORT would read more than 10000 keys";
    assert_eq!(show(&store.run(&[b"SORT", b"{k}", b"BY", b"{k}:*"]).reply), error);
    let most = store.run(&[b"SORT", b"{k}", b"LIMIT", b"0", b"10000", b"GET", b"{k}:*"]).reply;
    assert_eq!(most, Reply::Array(vec![Reply::Nil; 10_000]));

    let half = vec![b'x'; 600_000];
    assert_eq!(store.run(&[b"RPUSH", b"long", &half]).reply, Reply::Integer(1));
    let error = "! ERR the collection would be over the limit of 1048576 bytes";
    let refused: [&[&[u8]]; 4] = [
        &[b"LPUSH", b"long", &half],
        &[b"LINSERT", b"long", b"AFTER", &half, &half],
        &[b"SORT", b"long", b"ALPHA", b"GET", b"#", b"GET", b"#", b"STORE", b"long"],
        &[b"LSET", b"long", b"0", &[b'x'; 1_048_576]],
    ];
    for words in refused {
        assert_eq!(show(&store.run(words).reply), error);
    }
    assert_eq!(store.run(&[b"LRANGE", b"long", b"0", b"-1"]).reply, Reply::Array(vec![Reply::bulk(&half)]));
}
