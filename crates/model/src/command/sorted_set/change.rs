//! Rewriting of packed sorted sets, which store all their members in one value. Consecutive unchanged members
//! are copied together.

use super::entry::Entry;
use crate::context::Context;
use crate::error::Stop;
use crate::packed::{Packed, Packer};
use crate::reply::Reply;
use crate::value_type::ValueType;
use std::ops::Range;

/// Returns `old` without the members for which `is_removed` returns true, merged with `new`. The new entries
/// must be sorted and distinct from the remaining members.
pub(super) fn rewritten(old: &Packed, new: &[Entry<'_>], is_removed: impl Fn(&[u8]) -> bool) -> Packer {
    let added = new.iter().fold(0usize, |sum, entry| sum.saturating_add(entry.packed_bytes()));
    let mut packer = Packer::new(old.bytes().saturating_add(added));
    let mut new = new.iter().peekable();
    let mut elements = old.iter();
    // Unchanged members are copied in whole stretches. This is the start of the next one.
    let mut uncopied = elements.clone();

    loop {
        let before = elements.clone();
        let (Some(score), Some(member)) = (elements.next(), elements.next()) else { break };
        if is_removed(member) {
            packer.run(uncopied.until(&before));
            uncopied = elements.clone();
            continue;
        }

        // Insert the new entries that sort before this member.
        let entry = Entry::read((score, member));
        let is_before = |next: &&Entry<'_>| next.compare(&entry).is_lt();
        if new.peek().is_some_and(is_before) {
            packer.run(uncopied.until(&before));
            uncopied = before;
            while let Some(next) = new.next_if(is_before) {
                next.pack(&mut packer);
            }
        }
    }

    packer.run(uncopied.rest());
    for entry in new {
        entry.pack(&mut packer);
    }
    packer
}

/// Returns the packed sorted set `old` without the members at these indexes. Each member takes two elements: its score
/// and its name.
pub(super) fn without(old: &Packed, places: &Range<usize>) -> Packer {
    let mut packer = Packer::new(old.bytes());
    let begin = old.iter();
    let mut elements = begin.clone();
    elements.by_ref().take(2 * places.start).for_each(drop);
    packer.run(begin.until(&elements));
    elements.by_ref().take(2 * places.len()).for_each(drop);
    packer.run(elements.rest());
    packer
}

/// Replaces the value of `key` with a sorted set of `entries`, which must be sorted, and returns their number
/// as the reply. If there are none, the key is deleted.
pub(crate) fn store<'r>(
    context: &mut Context<'_, 'r>,
    key: &'r [u8],
    entries: &[Entry<'_>],
) -> Result<Reply, Stop> {
    if entries.is_empty() {
        context.delete_present(key)?;
        return Ok(Reply::Integer(0));
    }

    let bytes = entries.iter().fold(0usize, |sum, entry| sum.saturating_add(entry.packed_bytes()));
    let mut packer = Packer::new(bytes);
    for entry in entries {
        entry.pack(&mut packer);
    }
    context.put_result(key, ValueType::SortedSet, packer)?;
    Ok(Reply::count(entries.len()))
}
