//! Describes the changed elements of a collection as Redis commands without their key, for the change feed.

use super::difference::{Difference, EntryChange};
use super::list::DENSE;
use super::patch::take_counted;
use super::{Expanded, Space, name};
use crate::float::{self, double_text};
use crate::packed::Packed;
use crate::value_type::ValueType;
use crate::view::{Record, expired_since};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;

/// The name and the arguments of a command, without the key.
pub type Edit = Vec<Bytes>;

struct Edits(Vec<Edit>);

impl Difference {
    /// Returns the commands that turn the old collection into the new one at `now_ms`. Returns `None` for strings and
    /// deleted keys, and for a large list with gaps, whose indexes cannot be derived from the changed entries.
    pub fn to_edits(&self, now_ms: u64) -> Option<Vec<Edit>> {
        let new = self.new.as_ref().filter(|new| has_edits(new.value_type))?;
        let packed = |record: &Record| Packed::read(record.value.clone(), None).ok();
        let old = self.old.as_ref().filter(|old| {
            old.value_type == new.value_type && expired_since(old.expires_at, now_ms).is_none()
        });

        let old_packed = old.and_then(packed);
        let new_packed = packed(new);
        let mut edits = Edits(Vec::new());
        // Start from an empty key, unless the same expanded collection (one entry per element) has been changed, or
        // both states are packed (single values) and can be compared.
        if !self.is_update() && (old_packed.is_none() || new_packed.is_none()) {
            edits.add("DEL", &[]);
        }

        match (new.value_type, new_packed) {
            (ValueType::List, Some(list)) => {
                edits.add_packed_list_changes(&old_packed.unwrap_or_default(), &list);
            }
            (value_type, Some(all)) => {
                edits.add_packed_member_changes(value_type, &old_packed.unwrap_or_default(), &all);
            }
            (ValueType::List, None) => edits.add_expanded_list_changes(self, new)?,
            (ValueType::Stream, None) => edits.add_stream_changes(self, new)?,
            (value_type, None) => edits.add_expanded_member_changes(self, value_type)?,
        }
        Some(edits.0)
    }
}

/// Returns whether the changes of a value of this type can be described element by element.
fn has_edits(value_type: ValueType) -> bool {
    match value_type {
        ValueType::Hash | ValueType::List | ValueType::Set | ValueType::SortedSet | ValueType::Stream => true,
        ValueType::String
        | ValueType::PagedString
        | ValueType::Json
        | ValueType::Bloom
        | ValueType::Unknown(_) => false,
    }
}

/// Returns the names and values of a packed hash, set or sorted set.
fn members_of(value_type: ValueType, all: &Packed) -> Vec<(&[u8], &[u8])> {
    match value_type {
        ValueType::Hash => all.pairs().collect(),
        ValueType::Set => all.iter().map(|member| (member, &[][..])).collect(),
        _ => all.pairs().map(|(score, member)| (member, score)).collect(),
    }
}

fn number(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

fn stream_id(bytes: &[u8]) -> Option<String> {
    let (time, sequence) = bytes.split_at_checked(size_of::<u64>())?;
    Some(format!("{}-{}", number(time)?, number(sequence)?))
}

/// Returns the positions of the elements of an expanded list without gaps.
fn positions(list: &Record) -> Option<Range<u64>> {
    let all = Expanded::read(&list.value, None)?;
    let first = number(all.state.strip_prefix(&[DENSE])?)?;
    Some(first..first.checked_add(all.count)?)
}

impl Edits {
    fn add(&mut self, name: &'static str, arguments: &[&[u8]]) {
        let arguments = arguments.iter().map(|argument| Bytes::copy_from_slice(argument));
        self.0.push([Bytes::from_static(name.as_bytes())].into_iter().chain(arguments).collect());
    }

    /// Adds the command that sets one field or member, or that removes it if `value` is `None`.
    fn add_member(&mut self, value_type: ValueType, name: &[u8], value: Option<&[u8]>) {
        match (value_type, value) {
            (ValueType::Hash, Some(value)) => self.add("HSET", &[name, value]),
            (ValueType::Hash, None) => self.add("HDEL", &[name]),
            (ValueType::Set, Some(_)) => self.add("SADD", &[name]),
            (ValueType::Set, None) => self.add("SREM", &[name]),
            (_, Some(score)) => self.add("ZADD", &[double_text(float::score(score)).as_bytes(), name]),
            (_, None) => self.add("ZREM", &[name]),
        }
    }

    /// Adds the commands that turn the packed hash, set or sorted set `old` into `new`.
    fn add_packed_member_changes(&mut self, value_type: ValueType, old: &Packed, new: &Packed) {
        let mut unmatched_old: BTreeMap<_, _> = members_of(value_type, old).into_iter().collect();
        for (name, value) in members_of(value_type, new) {
            let old_value = unmatched_old.remove(name);
            if old_value != Some(value) {
                self.add_member(value_type, name, Some(value));
            }
        }

        for name in unmatched_old.into_keys() {
            self.add_member(value_type, name, None);
        }
    }

    /// Adds a command for each changed field, member and field expiry time of an expanded hash, set or sorted set.
    /// Returns `None` if an entry cannot be decoded.
    fn add_expanded_member_changes(&mut self, difference: &Difference, value_type: ValueType) -> Option<()> {
        let space = if value_type == ValueType::Hash { Space::FIELDS } else { Space::MEMBERS };
        for entry in difference.entries_in(space) {
            let (name, value) = entry.name_and_new_or_deleted_value()?;
            // Entries store a score in its order-preserving encoding, but `add_member` takes the packed one.
            let score = if value_type == ValueType::SortedSet {
                Some(float::score_bytes(name::score(value)?))
            } else {
                None
            };
            let score_or_value = score.as_ref().map_or(value, |score| score);
            let new_value = if entry.value.is_some() { Some(score_or_value) } else { None };
            self.add_member(value_type, name, new_value);
        }

        for entry in difference.entries_in(Space::FIELD_TIMES) {
            let (name, time) = entry.name_and_new_or_deleted_value()?;
            match entry.value {
                Some(_) => {
                    self.add("HPEXPIREAT", &[number(time)?.to_string().as_bytes(), b"FIELDS", b"1", name]);
                }
                None => self.add("HPERSIST", &[b"FIELDS", b"1", name]),
            }
        }
        Some(())
    }

    /// Adds the commands that turn the packed list `old` into `new`. Of a few likely alignments of the two lists (at
    /// either end, or after pops or pushes on the left), it takes the one that writes the fewest elements.
    fn add_packed_list_changes(&mut self, old: &Packed, new: &Packed) {
        let [old, new] = [old, new].map(|list| list.iter().collect::<Vec<_>>());

        // The old list begins at the position `new.len()`, so that no position is negative.
        let is_unchanged = |position: usize, element| {
            position.checked_sub(new.len()).and_then(|index| old.get(index)) == Some(element)
        };
        let changed = |first: usize| {
            (first..).zip(&new).filter(|(position, element)| !is_unchanged(*position, *element))
        };

        // Each alignment is given as the position at which the new list begins. At `old.len()`, both lists end at the
        // same position.
        let popped =
            old.iter().position(|element| Some(element) == new.first()).map(|count| new.len() + count);
        let pushed =
            new.iter().position(|element| Some(element) == old.first()).map(|count| new.len() - count);
        let candidate_starts = [new.len(), old.len()].into_iter().chain(popped).chain(pushed);
        let first = candidate_starts.min_by_key(|first| changed(*first).count()).unwrap_or_default();

        let written: Vec<_> = changed(first).map(|(position, element)| (position as u64, *element)).collect();
        let range = |first: usize, count: usize| first as u64..(first + count) as u64;
        self.add_list_commands(range(new.len(), old.len()), range(first, new.len()), &written);
    }

    /// Adds the commands that repeat the changes of an expanded list. Returns `None` if the list has gaps before or
    /// after them, because positions then do not give indexes.
    fn add_expanded_list_changes(&mut self, difference: &Difference, new: &Record) -> Option<()> {
        // The name of an entry is one byte for its kind, and then its position. A deleted entry yields `None`.
        fn position_and_new_value(entry: &EntryChange) -> Option<(u64, &[u8])> {
            Some((number(entry.name.get(1..)?)?, entry.value.as_deref()?))
        }

        // A list that replaces another value is compared with an empty one.
        let old = match &difference.old {
            Some(old) if difference.is_update() => positions(old)?,
            _ => 0..0,
        };
        let new = positions(new)?;

        let written: Vec<_> = difference
            .entries_in(Space::LIST)
            .filter_map(position_and_new_value)
            .filter(|(position, _)| new.contains(position))
            .collect();
        self.add_list_commands(old, new, &written);
        Some(())
    }

    /// Adds the commands for a list whose elements were at the positions `old`, and are now at `new`: a trim to the
    /// overlap, and then a push or `LSET` for each element in `written`, which is ordered by position.
    fn add_list_commands(&mut self, old: Range<u64>, new: Range<u64>, written: &[(u64, &[u8])]) {
        let mut retained = old.start.max(new.start)..old.end.min(new.end);
        if retained.is_empty() {
            retained = new.start..new.start;
            if !old.is_empty() {
                self.add("DEL", &[]);
            }
        } else if retained != old {
            let [first, last] =
                [retained.start, retained.end - 1].map(|position| (position - old.start).to_string());
            self.add("LTRIM", &[first.as_bytes(), last.as_bytes()]);
        }

        let (before, rest) =
            written.split_at(written.partition_point(|(position, _)| *position < retained.start));
        // Each `LPUSH` puts its element first, so the lowest position must come last.
        for (_, element) in before.iter().rev() {
            self.add("LPUSH", &[element]);
        }
        for (position, element) in rest {
            if retained.contains(position) {
                self.add("LSET", &[(position - new.start).to_string().as_bytes(), element]);
            } else {
                self.add("RPUSH", &[element]);
            }
        }
    }

    /// Adds `XADD` or `XDEL` for each changed entry of a stream, and `XTRIM` if a range was purged. Changes of consumer
    /// groups are left out. Returns `None` if an id or the stream's state cannot be decoded.
    fn add_stream_changes(&mut self, difference: &Difference, new: &Record) -> Option<()> {
        for entry in difference.entries_in(Space::STREAM) {
            let id = stream_id(entry.name.get(1..)?)?;
            // The value holds the fields and their values, each preceded by its length. A deleted entry has none.
            let mut fields = entry.value.as_deref().unwrap_or_default();
            let words: Vec<_> =
                [id.as_bytes()].into_iter().chain(std::iter::from_fn(|| take_counted(&mut fields))).collect();
            self.add(if entry.value.is_some() { "XADD" } else { "XDEL" }, &words);
        }

        if !difference.purges.is_empty() {
            let all = Expanded::read(&new.value, None)?;
            // The first id follows the last one in the stream's state.
            let first = stream_id(all.state.chunks(size_of::<u128>()).nth(1)?)?;
            let bound: [&[u8]; 2] =
                if all.count == 0 { [b"MAXLEN", b"0"] } else { [b"MINID", first.as_bytes()] };
            self.add("XTRIM", &bound);
        }
        Some(())
    }
}
