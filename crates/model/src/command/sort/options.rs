//! The options of `SORT`.

use super::pattern::Pattern;
use crate::args::Args;
use crate::error::ErrorReply;
use crate::number;
use crate::spec::keys::option_value;
use std::ops::Range;

/// The parsed options of `SORT`.
#[derive(Debug)]
pub(super) struct Options<'r> {
    pub(super) is_descending: bool,
    /// Whether elements are compared as byte strings instead of as numbers (`ALPHA`).
    pub(super) is_alpha: bool,
    /// Set if the argument of `BY` contains no `*`, which leaves the elements in their order.
    pub(super) keeps_order: bool,
    pub(super) by: Option<Pattern<'r>>,
    pub(super) get: Vec<Pattern<'r>>,
    pub(super) store: Option<&'r [u8]>,
    /// The offset and count of `LIMIT`. A negative count returns all elements after the offset.
    limit: (i64, i64),
}

impl<'r> Options<'r> {
    /// Parses the words after the key of `SORT`, or of `SORT_RO` unless `may_store`. A `BY` pattern without `*` cannot
    /// depend on the element, so it turns sorting off.
    pub(super) fn read(args: Args<'r>, may_store: bool) -> Result<Options<'r>, ErrorReply> {
        let mut options = Options {
            is_descending: false,
            is_alpha: false,
            keeps_order: false,
            by: None,
            get: Vec::new(),
            store: None,
            limit: (0, -1),
        };
        let mut words = args.from(2);

        while let Some((word, values)) = words.split_first() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            words = match values {
                rest if is("ASC") || is("DESC") => {
                    options.is_descending = is("DESC");
                    rest
                }
                rest if is("ALPHA") => {
                    options.is_alpha = true;
                    rest
                }
                [offset, count, rest @ ..] if is("LIMIT") => {
                    options.limit = (number::integer(offset)?, number::integer(count)?);
                    rest
                }
                [key, rest @ ..] if is("STORE") && may_store => {
                    options.store = Some(key);
                    rest
                }
                [pattern, rest @ ..] if is("BY") => {
                    options.by = Some(Pattern::read(pattern));
                    options.keeps_order |= !pattern.contains(&b'*');
                    rest
                }
                [pattern, rest @ ..] if is("GET") => {
                    options.get.push(Pattern::read(pattern));
                    rest
                }
                _ => return Err(ErrorReply::syntax()),
            };
        }

        Ok(options)
    }

    /// Returns the name of the first option whose keys may be in a different slot than the key `sorted`.
    pub(super) fn option_outside_slot_of(&self, sorted: &[u8]) -> Option<&'static str> {
        let spreads = |pattern: &Pattern<'_>| !pattern.stays_in_slot_of(sorted);
        match () {
            () if self.by.iter().any(spreads) => Some("BY"),
            () if self.get.iter().any(spreads) => Some("GET"),
            () => None,
        }
    }

    /// Returns the indexes that `LIMIT` selects from `length` elements.
    pub(super) fn limit_range(&self, length: usize) -> Range<usize> {
        let at_most = |number: i64| usize::try_from(number).unwrap_or(usize::MAX).min(length);
        let (offset, count) = self.limit;
        let first = at_most(offset.max(0));
        let count = if count < 0 { length } else { at_most(count) };
        first..(first + count).min(length)
    }
}

/// Returns whether a `SORT` with these words reads keys generated from patterns.
pub(super) fn makes_keys(args: Args<'_>) -> bool {
    let is_made = |pattern: &Pattern<'_>| matches!(pattern, Pattern::Key { .. });
    Options::read(args, true).is_ok_and(|options| options.by.iter().chain(&options.get).any(is_made))
}

/// Returns the index of the key after `STORE`.
pub(super) fn place_of_destination(args: Args<'_>) -> Option<usize> {
    option_value(args, 2, "STORE", &[("LIMIT", 2), ("GET", 1), ("BY", 1), ("STORE", 1)])
}
