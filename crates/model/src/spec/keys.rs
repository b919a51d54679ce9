//! Key specifications: how to locate the keys of commands whose keys do not simply follow the name.

use crate::args::Args;
use crate::number::parse_u64;
use std::iter::{Copied, StepBy};
use std::slice::Iter;

/// A Redis key specification: the location of some of a command's keys, and how they are accessed.
#[derive(Debug, Clone, Copy)]
pub struct KeySpec {
    /// The access flags, as named in key specifications: `RO access`, `RW update`, …
    pub access: &'static [&'static str],
    /// The location of the keys.
    pub place: KeyPlace,
}

/// The location of keys among the words of a command. The name is word 0.
#[derive(Debug, Clone, Copy)]
pub enum KeyPlace {
    /// The keys are at fixed argument indexes, as in `SMOVE source destination member`.
    Range {
        /// The index of the first key.
        first: i32,
        /// The index of the last key. Negative indexes count from the end (−1 is the last word).
        last: i32,
    },
    /// The keys directly follow an argument that gives their number, as in `ZUNION 2 a b`.
    Counted {
        /// The index of the argument that gives the number of keys.
        count: usize,
        /// The distance between keys: 2 if each is followed by a value.
        step: usize,
    },
    /// The keys are the first half of the arguments after a keyword, as in `XREAD COUNT 2 STREAMS a b 0 0`.
    HalfAfter {
        /// The keyword that precedes the keys, such as `STREAMS`.
        word: &'static str,
        /// The first index at which the keyword may appear.
        from: usize,
    },
    /// The key is the value of an option, as in `GEORADIUS k 15 37 200 km STORE destination`.
    Option {
        /// The name of the option whose value is the key, such as `STORE`.
        word: &'static str,
        /// The index of the first option.
        from: usize,
        /// The options that take values, including `word`, each with its number of values.
        valued: &'static [(&'static str, usize)],
    },
    /// At most one key, which can be found only by parsing all words. `COMMAND` reports its location as
    /// unknown.
    Unknown(fn(Args<'_>) -> Option<usize>),
    /// Keys that are not among the words: the command generates them from a pattern and the first key's
    /// elements (`SORT k BY {k}:weight:*`). They are all in the first key's slot, and thus in its shard. The
    /// function returns whether a command with these words has such keys.
    Made(fn(Args<'_>) -> bool),
}

impl KeySpec {
    /// Describes keys from word `first` to word `last`. Negative indexes count from the end.
    pub(crate) const fn range(first: i32, last: i32, access: &'static [&'static str]) -> KeySpec {
        KeySpec { access, place: KeyPlace::Range { first, last } }
    }

    /// Describes keys that directly follow their number, which is word `count`.
    pub(crate) const fn counted(count: usize, access: &'static [&'static str]) -> KeySpec {
        KeySpec { access, place: KeyPlace::Counted { count, step: 1 } }
    }

    /// Whether the keys are not at fixed indexes, so that clients have to parse the command to find them.
    pub(crate) fn is_movable(&self) -> bool {
        !matches!(self.place, KeyPlace::Range { .. })
    }

    /// Returns the keys that this specification describes, or none if the words are malformed.
    #[inline]
    pub(crate) fn words<'r>(&self, args: Args<'r>) -> StepBy<Copied<Iter<'r, &'r [u8]>>> {
        let all = args.words();
        let (first, end) = match self.place {
            KeyPlace::Range { first, last } => range(all.len(), first, last),
            KeyPlace::Counted { count, step } => {
                let keys = parse_u64(args.at(count)).and_then(|keys| usize::try_from(keys).ok()).unwrap_or(0);
                (count + 1, (count + 1).saturating_add(keys.saturating_mul(step)))
            }
            KeyPlace::HalfAfter { word, .. } => {
                let first = after_keyword(args, word);
                (first, first + all.len().saturating_sub(first) / 2)
            }
            KeyPlace::Option { word, from, valued } => range_of_one(option_value(args, from, word, valued)),
            KeyPlace::Unknown(find) => range_of_one(find(args)),
            // These keys are generated from a pattern, so they are not among the words.
            KeyPlace::Made(_) => range_of_one(None),
        };

        let step = if let KeyPlace::Counted { step, .. } = self.place { step } else { 1 };
        all.get(first..end).unwrap_or_default().iter().copied().step_by(step)
    }
}

/// Returns the index after the keyword of a stream read, or the number of arguments if it has none.
fn after_keyword(args: Args<'_>, word: &str) -> usize {
    let mut index = 1;
    while let Some(option) = args.get(index) {
        if option.eq_ignore_ascii_case(word.as_bytes()) {
            return index + 1;
        }

        // A group or a consumer may be named like the keyword.
        index += if option.eq_ignore_ascii_case(b"GROUP") { 3 } else { 1 };
    }
    args.len()
}

fn range_of_one(place: Option<usize>) -> (usize, usize) {
    place.map_or((0, 0), |index| (index, index + 1))
}

/// Converts the fixed key indexes `first` and `last` to a half-open range, for a command of `words` words. A
/// negative `last` counts from the end. A `first` of 0 means that there are no such keys, and yields an empty range.
#[inline]
fn range(words: usize, first: i32, last: i32) -> (usize, usize) {
    let first = usize::try_from(first).unwrap_or(0);
    let end = match usize::try_from(last) {
        Ok(last) => (last + 1).min(words),
        Err(_) => (words + 1).saturating_sub(last.unsigned_abs() as usize),
    };
    (first, if first == 0 { 0 } else { end })
}

/// Returns the index of the value of the option `word`, using the last occurrence if it is repeated. Options
/// begin at word `from`. `valued` lists the options that take values, and how many, so that a value is not
/// mistaken for an option.
pub(crate) fn option_value(
    args: Args<'_>,
    from: usize,
    word: &str,
    valued: &[(&str, usize)],
) -> Option<usize> {
    let mut index = from;
    let mut found = None;
    while let Some(option) = args.get(index) {
        let is_option = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        if is_option(word) && index + 1 < args.len() {
            found = Some(index + 1);
        }

        let value_count = valued.iter().find(|(name, _)| is_option(name)).map_or(0, |(_, values)| *values);
        index += 1 + value_count;
    }
    found
}

/// An iterator over the keys of a command: first those at fixed indexes, then the movable ones.
pub(super) struct Keys<'r> {
    /// The words from the next key at a fixed index on, and the distance between such keys.
    fixed: &'r [&'r [u8]],
    step: usize,
    movable: Option<StepBy<Copied<Iter<'r, &'r [u8]>>>>,
    rest: &'static [KeySpec],
    args: Args<'r>,
}

impl<'r> Keys<'r> {
    /// Creates an iterator over a command's keys: the words from `first` to `last`, `step` apart, followed by
    /// the keys in `specs` that are not at fixed indexes.
    #[inline]
    pub(super) fn new(
        args: Args<'r>,
        first: i32,
        last: i32,
        step: i32,
        specs: &'static [KeySpec],
    ) -> Keys<'r> {
        let (first, end) = range(args.len(), first, last);
        let step = usize::try_from(step).unwrap_or(1).max(1);
        let fixed = args.words().get(first..end).unwrap_or_default();
        Keys { fixed, step, movable: None, rest: specs, args }
    }

    /// Returns the next of the command's keys that are not at fixed indexes, going through its key specifications in
    /// order.
    fn next_movable(&mut self) -> Option<&'r [u8]> {
        loop {
            if let Some(key) = self.movable.as_mut().and_then(Iterator::next) {
                return Some(key);
            }

            let (spec, rest) = self.rest.split_first()?;
            self.rest = rest;
            if spec.is_movable() {
                self.movable = Some(spec.words(self.args));
            }
        }
    }
}

impl<'r> Iterator for Keys<'r> {
    type Item = &'r [u8];

    #[inline(always)]
    fn next(&mut self) -> Option<&'r [u8]> {
        if let Some(key) = self.fixed.first() {
            self.fixed = self.fixed.get(self.step..).unwrap_or_default();
            return Some(key);
        }

        if self.rest.is_empty() && self.movable.is_none() { None } else { self.next_movable() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{CommandSpec, Group, Run};

    const VALUED: &[(&str, usize)] = &[("COUNT", 1), ("STORE", 1), ("STOREDIST", 1)];

    fn store_of_sort(args: Args<'_>) -> Option<usize> {
        option_value(args, 2, "STORE", &[("LIMIT", 2), ("GET", 1), ("BY", 1), ("STORE", 1)])
    }

    fn keys(specs: &'static [KeySpec], line: &str) -> String {
        let spec = CommandSpec::new("x", -1, Group::Generic, Run::Container).key_specs(specs);
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let keys = spec.keys_of(Args::new(&words)).map(|key| String::from_utf8_lossy(key).into_owned());
        keys.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn keys_after_a_count_are_found() {
        const ZUNION: &[KeySpec] = &[KeySpec::counted(1, &["RO"])];
        const ZUNIONSTORE: &[KeySpec] = &[KeySpec::range(1, 1, &["OW"]), KeySpec::counted(2, &["RO"])];
        assert_eq!(keys(ZUNION, "ZUNION 2 a b WITHSCORES"), "a b");
        assert_eq!(keys(ZUNIONSTORE, "ZUNIONSTORE dst 2 a b WEIGHTS 1 2"), "dst a b");
        for count in ["0", "-1", "3", "x", "", "18446744073709551615", "99999999999999999999"] {
            assert_eq!(keys(ZUNION, &format!("ZUNION {count} a b")), "", "{count}");
        }
        assert_eq!(keys(ZUNION, "ZUNION"), "");
    }

    #[test]
    fn keys_in_several_ranges_are_found() {
        const BITOP: &[KeySpec] = &[KeySpec::range(2, 2, &["OW"]), KeySpec::range(3, -1, &["RO"])];
        assert_eq!(keys(BITOP, "BITOP AND dst a b"), "dst a b");
        assert_eq!(keys(BITOP, "BITOP AND"), "");
    }

    #[test]
    fn keys_after_keywords_are_found() {
        const XREAD: &[KeySpec] =
            &[KeySpec { access: &["RO"], place: KeyPlace::HalfAfter { word: "STREAMS", from: 1 } }];
        assert_eq!(keys(XREAD, "XREAD COUNT 2 streams STREAMS b 0 0"), "STREAMS b");
        assert_eq!(keys(XREAD, "XREAD COUNT 2"), "");
        assert_eq!(keys(XREAD, "XREAD STREAMS"), "");
        const GEORADIUS: &[KeySpec] = &[
            KeySpec::range(1, 1, &["RO"]),
            KeySpec { access: &["OW"], place: KeyPlace::Option { word: "STORE", from: 6, valued: VALUED } },
        ];
        assert_eq!(keys(GEORADIUS, "GEORADIUS k 1 2 3 m COUNT 5 STORE x store STORE"), "k STORE");
        assert_eq!(keys(GEORADIUS, "GEORADIUS k 1 2 3 m STOREDIST STORE"), "k");
        const SORT: &[KeySpec] = &[
            KeySpec::range(1, 1, &["RO"]),
            KeySpec { access: &["OW"], place: KeyPlace::Unknown(store_of_sort) },
        ];
        assert_eq!(keys(SORT, "SORT k BY STORE LIMIT 0 STORE GET STORE STORE dst ALPHA"), "k dst");
        assert_eq!(keys(SORT, "SORT k STORE"), "k");
    }
}
