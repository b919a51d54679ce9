//! The patterns of `BY` and `GET`, and the lookup of the keys that they generate.

use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::invariant::Invariant;
use crate::packed::Packed;
use crate::room::ReplyBudget;
use crate::slot::{hashed_part, slot};
use crate::value_type::ValueType;
use bytes::Bytes;
use std::collections::HashMap;

/// The maximum number of keys that one command reads. A view may have to fetch each of them from the disk.
const KEYS_MAX: usize = 10_000;

/// A pattern that specifies what to look up for each element.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pattern<'r> {
    /// `#`: the element itself.
    Element,
    /// A pattern without `*`, into which the element cannot be substituted. It finds nothing.
    Nothing,
    /// The string at a key, or a field of the hash there: `weight:*`, `user:*->name`.
    Key { before: &'r [u8], behind: &'r [u8], field: Option<&'r [u8]> },
}

impl<'r> Pattern<'r> {
    /// Parses the pattern of a `BY` or `GET` option of `SORT`. `#` is the element itself. Otherwise the element
    /// replaces the first `*` to form a key, and a non-empty name after a later `->` selects a field of the hash under
    /// that key.
    pub(super) fn read(text: &'r [u8]) -> Pattern<'r> {
        if text == b"#" {
            return Pattern::Element;
        }

        let Some(star) = text.iter().position(|byte| *byte == b'*') else { return Pattern::Nothing };
        let before = text.get(..star).expect_or_default();
        let behind = text.get(star + 1..).expect_or_default();

        let arrow = behind.windows(2).position(|pair| pair == b"->").filter(|index| index + 2 < behind.len());
        match arrow {
            None => Pattern::Key { before, behind, field: None },
            Some(index) => {
                let field = behind.get(index + 2..);
                Pattern::Key { before, behind: behind.get(..index).expect_or_default(), field }
            }
        }
    }

    /// Returns whether all generated keys are in the slot of the key `sorted`, regardless of the elements.
    pub(super) fn stays_in_slot_of(&self, sorted: &[u8]) -> bool {
        let Pattern::Key { before, .. } = self else { return true };
        // The generated keys share a slot only if the pattern has a complete hash tag (`{…}`) before its `*`.
        let has_tag = hashed_part(before).len() < before.len();
        has_tag && slot(before) == slot(sorted)
    }

    /// Looks up the value that this pattern yields for each element. The lookup continues after a cache miss,
    /// so that all missing keys are fetched from the disk together.
    pub(super) fn look_up<'l>(
        &self,
        context: &Context<'_, '_>,
        elements: &[&'l [u8]],
        budget: &mut LookupBudget,
    ) -> Result<Column<'l>, Stop> {
        let (before, behind, field) = match *self {
            Pattern::Element => return Ok(Column::Elements),
            Pattern::Nothing => return Ok(Column::Nothing),
            Pattern::Key { before, behind, field } => (before, behind, field),
        };

        let mut values = HashMap::new();
        let mut is_complete = true;
        for element in elements {
            // A list may contain an element several times.
            if values.contains_key(element) {
                continue;
            }

            budget.take_key()?;
            let value = match value(context, &[before, element, behind].concat(), field) {
                Err(Stop::WouldRead) => {
                    is_complete = false;
                    None
                }
                found => found?,
            };
            budget.values.take(value.as_ref().map_or(0, Bytes::len))?;
            values.insert(*element, value);
        }

        if is_complete { Ok(Column::Values(values)) } else { Err(Stop::WouldRead) }
    }
}

/// The string at `key`, or the field of the hash there; nothing if the key has another type.
fn value(context: &Context<'_, '_>, key: &[u8], field: Option<&[u8]>) -> Result<Option<Bytes>, Stop> {
    let Some(record) = context.whole_record(key)? else { return Ok(None) };
    match field {
        None => Ok((record.value_type == ValueType::String).then_some(record.value)),
        Some(_) if record.value_type != ValueType::Hash => Ok(None),
        Some(field) => {
            let hash = context.elements_of(key, record)?;
            let found = hash.pairs().find(|(name, _)| *name == field);
            Ok(found.map(|(_, value)| hash.share(value)))
        }
    }
}

/// The values that a `BY` or `GET` pattern of `SORT` yields for the elements of the collection.
pub(super) enum Column<'l> {
    /// The `SORT` pattern is `#`, which yields the elements themselves.
    Elements,
    /// The `SORT` pattern yields no value for any element.
    Nothing,
    /// The value that the `SORT` pattern yields for each element, if there is one.
    Values(HashMap<&'l [u8], Option<Bytes>>),
}

impl Column<'_> {
    /// Returns the value for an element of `collection`.
    pub(super) fn of(&self, element: &[u8], collection: &Packed) -> Option<Bytes> {
        match self {
            Column::Elements => Some(collection.share(element)),
            Column::Nothing => None,
            Column::Values(values) => values.get(element).cloned().flatten(),
        }
    }
}

/// The remaining budget of keys and bytes that a command may look up.
pub(super) struct LookupBudget {
    keys: usize,
    values: ReplyBudget,
}

impl LookupBudget {
    pub(super) fn new(context: &Context<'_, '_>) -> LookupBudget {
        LookupBudget { keys: KEYS_MAX, values: context.room() }
    }

    fn take_key(&mut self) -> Result<(), ErrorReply> {
        let left = self.keys.checked_sub(1);
        self.keys = left.ok_or_else(|| {
            ErrorReply::new(format!("ERR BY and GET of SORT would read more than {KEYS_MAX} keys"))
                .because_of(crate::error::Cause::TooLarge)
        })?;
        Ok(())
    }
}
