//! Tests bitmaps, bit fields and `LCS` against reference models: a vector of booleans, and the textbook
//! recurrence.

use crate::store::Store;
use kvorum_model::Reply;
use proptest::prelude::*;

/// The number of bit offsets that the generated steps use.
const BITS: i64 = 90;

#[derive(Debug, Clone)]
enum Step {
    Set(i64, bool),
    Count(i64, i64, bool),
    Find(bool, i64, Option<(i64, bool)>),
    Field(Field),
    Combine(usize, Vec<u8>),
}

#[derive(Debug, Clone)]
struct Field {
    is_signed: bool,
    bits: u32,
    at: i64,
    change: Option<(bool, i64)>,
    overflow: usize,
}

const OVERFLOWS: [&str; 3] = ["WRAP", "SAT", "FAIL"];
const OPERATIONS: [&str; 3] = ["AND", "OR", "XOR"];

fn field() -> impl Strategy<Value = Field> {
    let number = prop_oneof![-9..9i64, any::<i64>(), Just(i64::MAX), Just(i64::MIN)];
    let change = prop::option::of((any::<bool>(), number));
    (any::<bool>(), prop_oneof![1..9u32, 1..=63u32, Just(63)], 0..BITS, change, 0..3usize).prop_map(
        |(is_signed, bits, at, change, overflow)| {
            let bits = if is_signed && bits == 63 { 64 } else { bits };
            Field { is_signed, bits, at, change, overflow }
        },
    )
}

fn step() -> impl Strategy<Value = Step> {
    let place = || -100..100i64;
    prop_oneof![
        4 => (0..BITS, any::<bool>()).prop_map(|(at, bit)| Step::Set(at, bit)),
        2 => (place(), place(), any::<bool>()).prop_map(|(start, end, unit)| Step::Count(start, end, unit)),
        2 => (any::<bool>(), place(), prop::option::of((place(), any::<bool>())))
            .prop_map(|(bit, start, end)| Step::Find(bit, start, end)),
        4 => field().prop_map(Step::Field),
        1 => (0..3usize, prop::collection::vec(prop_oneof![Just(0xff), Just(0), any::<u8>()], 0..14))
            .prop_map(|(operation, other)| Step::Combine(operation, other)),
    ]
}

/// A value as a vector of booleans, with the most significant bit of each byte first.
#[derive(Debug, Default)]
struct Row(Vec<bool>);

impl Row {
    fn grow(&mut self, bits: i64) {
        let bytes = usize::try_from(bits).unwrap().div_ceil(8);
        self.0.resize(self.0.len().max(8 * bytes), false);
    }

    fn get(&self, at: i64) -> bool {
        self.0.get(usize::try_from(at).unwrap()).copied().unwrap_or(false)
    }

    /// Returns the bit offsets in a range, as documented: both ends are inclusive, negative indexes count
    /// from the end, and the range is clamped to the value.
    fn places(&self, start: i64, end: i64, by_bit: bool) -> Vec<i64> {
        let length = i64::try_from(self.0.len()).unwrap();
        let (length, width) = if by_bit { (length, 1) } else { (length / 8, 8) };
        let place = |at: i64| if at < 0 { (length + at).max(0) } else { at };
        (0..length * width).filter(|at| (place(start)..=place(end)).contains(&(at / width))).collect()
    }

    fn read(&self, field: &Field) -> i128 {
        let bits = (0..i64::from(field.bits)).map(|bit| self.get(field.at + bit));
        let sum = bits.fold(0i128, |sum, bit| 2 * sum + i128::from(bit));
        if field.is_signed && self.get(field.at) { sum - (1 << field.bits) } else { sum }
    }

    fn write(&mut self, field: &Field, number: i128) {
        for bit in 0..field.bits {
            let at = usize::try_from(field.at).unwrap() + bit as usize;
            self.0[at] = number >> (field.bits - 1 - bit) & 1 == 1;
        }
    }

    /// Returns the expected reply of `BITFIELD` with this single operation.
    fn run(&mut self, field: &Field) -> Reply {
        let former = self.read(field);
        let reply = |number: i128| Reply::Integer(i64::try_from(number).unwrap());
        let Some((adds, number)) = field.change else { return reply(former) };
        self.grow(field.at + i64::from(field.bits));
        let size = 1i128 << field.bits;
        let least = if field.is_signed { -size / 2 } else { 0 };
        let number = i128::from(number);
        let exact = match adds {
            true => former + number,
            // For an unsigned encoding, a negative number is reinterpreted as a large one.
            false if number < 0 && !field.is_signed => number + (1 << 64),
            false => number,
        };
        let new = match OVERFLOWS[field.overflow] {
            "WRAP" => (exact - least).rem_euclid(size) + least,
            "SAT" => exact.clamp(least, least + size - 1),
            _ if (least..least + size).contains(&exact) => exact,
            _ => return Reply::Nil,
        };
        self.write(field, new);
        reply(if adds { new } else { former })
    }

    fn bytes(&self) -> Vec<u8> {
        self.0.chunks(8).map(|byte| byte.iter().fold(0, |sum, bit| 2 * sum + u8::from(*bit))).collect()
    }
}

fn ask(store: &mut Store, line: &str) -> Reply {
    store.run(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()).reply
}

fn check(store: &mut Store, row: &mut Row, step: &Step) -> Result<(), TestCaseError> {
    let unit = |by_bit: bool| if by_bit { "BIT" } else { "BYTE" };
    match step {
        Step::Set(at, bit) => {
            let former = Reply::Integer(row.get(*at).into());
            row.grow(at + 1);
            row.0[usize::try_from(*at).unwrap()] = *bit;
            prop_assert_eq!(ask(store, &format!("SETBIT k {at} {}", u8::from(*bit))), former);
            prop_assert_eq!(ask(store, &format!("GETBIT k {at}")), Reply::Integer((*bit).into()));
        }
        Step::Count(start, end, by_bit) => {
            let is_reversed = *start < 0 && *end < 0 && start > end;
            let places = if is_reversed { vec![] } else { row.places(*start, *end, *by_bit) };
            let set = places.iter().filter(|at| row.get(**at)).count();
            let line = format!("BITCOUNT k {start} {end} {}", unit(*by_bit));
            prop_assert_eq!(ask(store, &line), Reply::count(set), "{}", line);
        }
        Step::Find(bit, start, end) => {
            let (line, places) = match end {
                None => (format!("BITPOS k {} {start}", u8::from(*bit)), row.places(*start, -1, false)),
                Some((end, by_bit)) => (
                    format!("BITPOS k {} {start} {end} {}", u8::from(*bit), unit(*by_bit)),
                    row.places(*start, *end, *by_bit),
                ),
            };
            let found = places.iter().copied().find(|at| row.get(*at) == *bit);
            let behind = if end.is_none() && !bit && !places.is_empty() { row.0.len() as i64 } else { -1 };
            // A missing key counts as all zeros, so `BITPOS` for a 0 bit returns 0 regardless of the start
            // index.
            let behind = if row.0.is_empty() && !bit { 0 } else { behind };
            prop_assert_eq!(ask(store, &line), Reply::Integer(found.unwrap_or(behind)), "{}", line);
        }
        Step::Field(field) => {
            let encoding = format!("{}{}", if field.is_signed { 'i' } else { 'u' }, field.bits);
            let (overflow, at) = (OVERFLOWS[field.overflow], field.at);
            let line = match field.change {
                None => format!("BITFIELD_RO k GET {encoding} {at}"),
                Some((true, by)) => format!("BITFIELD k OVERFLOW {overflow} INCRBY {encoding} {at} {by}"),
                Some((false, to)) => format!("BITFIELD k OVERFLOW {overflow} SET {encoding} {at} {to}"),
            };
            prop_assert_eq!(ask(store, &line), Reply::Array(vec![row.run(field)]), "{}", line);
        }
        Step::Combine(operation, other) => {
            store.run(&[b"SET", b"other", other]);
            let (mut left, length) = (row.bytes(), row.0.len().div_ceil(8).max(other.len()));
            left.resize(length, 0);
            let right = other.iter().copied().chain(std::iter::repeat(0));
            let both = left.iter().zip(right).map(|(left, right)| match OPERATIONS[*operation] {
                "AND" => left & right,
                "OR" => left | right,
                _ => left ^ right,
            });
            let both: Vec<u8> = both.collect();
            let line = format!("BITOP {} k k other", OPERATIONS[*operation]);
            prop_assert_eq!(ask(store, &line), Reply::count(length));
            row.0 = both.iter().flat_map(|byte| (0..8).rev().map(move |bit| byte >> bit & 1 == 1)).collect();
        }
    }
    let value = if row.0.is_empty() { Reply::Nil } else { Reply::bulk(row.bytes()) };
    prop_assert_eq!(ask(store, "GET k"), value, "after {:?}", step);
    Ok(())
}

/// Length of the longest common subsequence, by definition.
fn longest(left: &[u8], right: &[u8]) -> usize {
    let mut lengths = vec![vec![0; right.len() + 1]; left.len() + 1];
    for (row, byte) in left.iter().enumerate() {
        for (column, other) in right.iter().enumerate() {
            lengths[row + 1][column + 1] = if byte == other {
                lengths[row][column] + 1
            } else {
                lengths[row][column + 1].max(lengths[row + 1][column])
            };
        }
    }
    lengths[left.len()][right.len()]
}

/// The integers in a reply, in order.
fn integers(reply: &Reply) -> Vec<usize> {
    match reply {
        Reply::Integer(number) => vec![usize::try_from(*number).unwrap()],
        Reply::Array(all) => all.iter().flat_map(integers).collect(),
        other => panic!("{other:?}"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    #[test]
    fn bit_commands_match_a_reference_bit_vector(steps in prop::collection::vec(step(), 1..40)) {
        let (mut store, mut row) = (Store::default(), Row::default());
        for step in &steps {
            check(&mut store, &mut row, step)?;
        }
    }

    #[test]
    fn a_common_subsequence_is_in_both_and_none_is_longer(left in "[abc]{0,90}", right in "[abcd]{0,90}") {
        let (left, right) = (left.as_bytes(), right.as_bytes());
        let mut store = Store::default();
        store.run(&[b"MSET", b"l", left, b"r", right]);
        let Reply::Bulk(common) = ask(&mut store, "LCS l r") else { panic!("no string") };
        prop_assert_eq!(common.len(), longest(left, right));
        prop_assert_eq!(ask(&mut store, "LCS l r LEN"), Reply::count(common.len()));
        let Reply::Map(told) = ask(&mut store, "LCS l r IDX WITHMATCHLEN") else { panic!("no map") };
        let Reply::Array(matches) = &told[0].1 else { panic!("no matches") };
        let (mut in_left, mut in_right) = (Vec::new(), Vec::new());
        let mut before = (0, 0);
        for each in matches.iter().rev() {
            let [a, b, c, d, bytes] = integers(each)[..] else { panic!("{each:?}") };
            prop_assert!(a >= before.0 && c >= before.1 && b + 1 - a == bytes && d + 1 - c == bytes);
            in_left.extend_from_slice(&left[a..=b]);
            in_right.extend_from_slice(&right[c..=d]);
            before = (b + 1, d + 1);
        }
        prop_assert_eq!(&in_left, &common);
        prop_assert_eq!(&in_right, &common);
    }
}
