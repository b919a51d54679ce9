//! Expiry of individual hash fields. A hash with such fields is always expanded, and has two additional
//! entries for each of them:
//!
//! ```text
//! space   rest of the key              value
//! E       hash32(field) 4 · field      due time 8: the last millisecond in which the field exists
//! T       due time 8 · field           –
//!
//! state of the hash = time 8 before which no field is due · number of fields with a due time, varint · expiry of the key itself 8, or all bits set
//! ```
//!
//! An expired ("due") field is invisible to all commands. Its entries are removed, and the field count is
//! decremented, by one of the next writes or by the expiry sweep. If all fields have an expiry time, the
//! metadata entry expires with the last of them; the state keeps the key's own expiry, which `TTL` reports.

mod timed_hash;

use super::members::{Member, Members, Shape};
use super::{ElementRange, Expanded, Incarnation, Space, name, put_varint, varint};
use crate::context::{Context, damaged};
use crate::error::Stop;
use crate::packed::{Packed, Packer};
use crate::value_type::ValueType;
use crate::view::Record;
use bytes::Bytes;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::ControlFlow;
use timed_hash::TimedHash;

const TIME_BYTES: usize = 8;

/// The latest expiry time that Redis allows for a field.
pub(crate) const FIELD_TIME_MAX: u64 = (1 << 46) - 1;

/// The stored expiry of a key that does not expire.
const NEVER: u64 = u64::MAX;

/// The maximum number of expired fields that one write removes.
const REMOVED_MAX: usize = 64;

/// The expiry times of fields, by name.
pub(crate) type DueTimes = HashMap<Vec<u8>, u64>;

/// How a write changes the expiry times of the fields that it stores in a hash.
pub(crate) enum Due<'d> {
    /// Existing fields keep their expiry times.
    Kept,
    /// The expiry times of the fields are removed.
    Never,
    /// Each field gets the time that the function returns for it, or keeps its own if that is `None`.
    Each(&'d dyn Fn(&[u8]) -> Option<u64>),
}

/// A summary of a hash's field expiry times, which is stored with the metadata under the hash's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FieldTimes {
    /// No field expires before this time.
    earliest: u64,
    /// The number of fields with an expiry time.
    count: u64,
    /// When the key itself expires.
    key_expires_at: Option<u64>,
}

impl FieldTimes {
    fn none(key_expires_at: Option<u64>) -> FieldTimes {
        FieldTimes { earliest: NEVER, count: 0, key_expires_at }
    }

    /// Decodes the summary of a hash's field expiry times from its metadata. Returns `None` if it is damaged.
    fn read(state: &[u8]) -> Option<FieldTimes> {
        let (earliest, rest) = state.split_first_chunk()?;
        let (count, rest) = varint(rest)?;
        let key_expires_at =
            Some(u64::from_be_bytes(rest.try_into().ok()?)).filter(|time_ms| *time_ms != NEVER);
        Some(FieldTimes { earliest: u64::from_be_bytes(*earliest), count, key_expires_at })
    }

    /// Returns the summary in the stored value of a hash, if its fields have expiry times.
    fn of_hash(value: &[u8]) -> Option<FieldTimes> {
        // Fast path: only a hash that is stored with one entry per field can have field expiry times.
        if !Expanded::is(value) {
            return None;
        }
        FieldTimes::read(&Expanded::read(&Bytes::copy_from_slice(value), None)?.state)
    }

    fn to_bytes(self) -> Bytes {
        let mut state = Vec::with_capacity(2 * TIME_BYTES + 3);
        state.extend(self.earliest.to_be_bytes());
        put_varint(&mut state, self.count);
        state.extend(self.key_expires_at.unwrap_or(NEVER).to_be_bytes());
        state.into()
    }
}

/// Returns the time before which no field of the hash stored in `value` expires, or `None` if its fields have
/// no expiry times.
pub fn earliest_field_expiry(value: &[u8]) -> Option<u64> {
    FieldTimes::of_hash(value).map(|times| times.earliest)
}

/// Returns the expiry that `TTL` reports for a stored key, given the type, value and expiry of its entry.
///
/// The entry's own expiry says only when the key disappears, which a hash also does with its last field. A value
/// that is large enough to be stored separately has no field expiry times, so it may be passed as empty.
pub fn key_expiry(value_type: ValueType, value: &[u8], entry_expires_at: Option<u64>) -> Option<u64> {
    let time_ms = entry_expires_at?;
    let times = if value_type == ValueType::Hash { FieldTimes::of_hash(value) } else { None };
    times.map_or(Some(time_ms), |times| times.key_expires_at)
}

fn time(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

/// Decodes a hash field's expiry time from the storage entry that maps its `name` to that time.
fn time_in(name: &[u8], stored: &Bytes) -> Option<u64> {
    time(name::split(name, stored)?.1)
}

/// Returns the range of the fields by expiry time. It begins at the `earliest` time, because all fields that
/// expired before it have left tombstones.
fn by_time_from(key: &[u8], incarnation: Incarnation, earliest: u64) -> ElementRange<'_> {
    ElementRange::all(key, incarnation, Space::DUE_FIELDS).from(&earliest.to_be_bytes())
}

impl<'r> Context<'_, 'r> {
    /// Returns the summary of the field expiry times in the hash metadata `all`, or `None` if no field has an
    /// expiry time.
    fn field_times(&self, key: &[u8], all: &Expanded) -> Result<Option<FieldTimes>, Stop> {
        if all.state.is_empty() {
            return Ok(None);
        }
        FieldTimes::read(&all.state).map(Some).ok_or_else(|| damaged(key, "is damaged"))
    }

    /// Returns the earliest expiry time in the hash with the metadata `all`, if that time has passed.
    fn due_since(&self, key: &[u8], all: &Expanded) -> Result<Option<u64>, Stop> {
        Ok(self
            .field_times(key, all)?
            .map(|times| times.earliest)
            .filter(|time_ms| *time_ms < self.expiry_ms()))
    }

    /// Returns up to `limit` fields that have expired but are still stored, ordered by expiry time. Each is a name with
    /// its expiry time. No field of the hash expires before `earliest`.
    fn due_fields(
        &self,
        key: &[u8],
        incarnation: Incarnation,
        earliest: u64,
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, u64)>, Stop> {
        let mut found = Vec::new();
        let mut is_damaged = false;
        let range =
            by_time_from(key, incarnation, earliest).before(&self.expiry_ms().to_be_bytes()).limit(limit);

        // The key of each entry is the expiry time followed by the name. The value has the name if that is too long.
        self.elements(&range, &mut |rest, value| {
            let parts = rest.split_at_checked(TIME_BYTES);
            let field = parts.and_then(|(time_bytes, in_key)| {
                let (name, _) = name::split(in_key, value)?;
                Some((name.to_vec(), time(time_bytes)?))
            });
            is_damaged |= field.is_none();
            found.extend(field);
            if is_damaged { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;

        if is_damaged {
            return Err(damaged(key, "is damaged"));
        }

        // Tell the view that the reply depends on this time having passed.
        if let Some((_, last)) = found.last() {
            self.view().note_expired(*last);
        }
        Ok(found)
    }

    /// Returns the names of the fields that have expired but are still stored. If `named` is given, only
    /// those fields are checked.
    pub(super) fn expired_field_names(
        &self,
        members: &Members<'_>,
        all: &Expanded,
        named: Option<&[&[u8]]>,
    ) -> Result<HashSet<Vec<u8>>, Stop> {
        if members.shape != Shape::Hash {
            return Ok(HashSet::new());
        }
        let Some(earliest) = self.due_since(members.key, all)? else { return Ok(HashSet::new()) };

        let now_ms = self.expiry_ms();
        if let Some(names) = named {
            let times = self.times_of(members, names.iter().copied())?;
            let expired = times.into_iter().filter(|(_, time_ms)| *time_ms < now_ms);
            return Ok(expired
                .map(|(name, time_ms)| {
                    // Tell the view that the reply depends on this time having passed.
                    self.view().note_expired(time_ms);
                    name
                })
                .collect());
        }

        let due = self.due_fields(members.key, all.incarnation, earliest, usize::MAX)?;
        Ok(due.into_iter().map(|(name, _)| name).collect())
    }

    /// Removes the expired hash fields from `found`, without reading about any other field.
    pub(super) fn retain_unexpired(
        &self,
        members: &Members<'_>,
        all: &Expanded,
        found: &mut Vec<Member>,
    ) -> Result<(), Stop> {
        let names: Vec<&[u8]> = found.iter().map(|(name, _)| name.as_slice()).collect();
        let expired = self.expired_field_names(members, all, Some(&names))?;
        found.retain(|(name, _)| !expired.contains(name));
        Ok(())
    }

    /// Returns the number of fields of a hash that have expired but are still stored.
    pub(super) fn count_expired_fields(
        &self,
        key: &[u8],
        value_type: ValueType,
        all: &Expanded,
    ) -> Result<u64, Stop> {
        let mut count = 0;
        let mut last = None;
        if value_type == ValueType::Hash
            && let Some(earliest) = self.due_since(key, all)?
        {
            let due = by_time_from(key, all.incarnation, earliest).before(&self.expiry_ms().to_be_bytes());
            self.elements(&due, &mut |rest, _| {
                count += 1;
                last = rest.get(..TIME_BYTES).and_then(time);
                ControlFlow::Continue(())
            })?;
        }

        // Tell the view that the reply depends on this time having passed.
        if let Some(last) = last {
            self.view().note_expired(last);
        }
        Ok(count)
    }

    /// Returns the expiry times of those named fields that have one, whether or not it has passed.
    fn times_of<'n>(
        &self,
        members: &Members<'_>,
        names: impl Iterator<Item = &'n [u8]>,
    ) -> Result<DueTimes, Stop> {
        let mut found = DueTimes::new();
        let mut is_cold = false;
        let names: BTreeSet<&[u8]> = names.collect();

        for name in names {
            match self.element(&name::by_name(members.key, members.incarnation, Space::FIELD_TIMES, name)) {
                Ok(None) => {}
                Ok(Some(stored)) => {
                    let time_ms = time_in(name, &stored).ok_or_else(|| damaged(members.key, "is damaged"))?;
                    found.insert(name.to_vec(), time_ms);
                }
                // Continue after a cache miss, so that all missing entries are recorded and fetched from the
                // disk together.
                Err(Stop::WouldRead) => is_cold = true,
                Err(error) => return Err(error),
            }
        }

        if is_cold { Err(Stop::WouldRead) } else { Ok(found) }
    }

    /// Returns the expiry times of the named fields of a hash that the command has read.
    pub(crate) fn due_times(&self, key: &[u8], names: &[&[u8]]) -> Result<DueTimes, Stop> {
        let Some(all) = self.hash_with_times(key) else { return Ok(DueTimes::new()) };
        let members = Members { key, shape: Shape::Hash, incarnation: all.incarnation };
        self.times_of(&members, names.iter().copied())
    }

    /// Returns the expiry times of all fields of a hash that the command has read.
    pub(crate) fn all_due_times(&self, key: &[u8]) -> Result<DueTimes, Stop> {
        let Some(all) = self.hash_with_times(key) else { return Ok(DueTimes::new()) };

        let mut found = DueTimes::new();
        let mut is_damaged = false;
        // The key of each entry is the hash of the name followed by the name. The value has the expiry time, which a
        // name that is too long for the key precedes.
        self.elements(&ElementRange::all(key, all.incarnation, Space::FIELD_TIMES), &mut |rest, stored| {
            let in_key = rest.get(name::HASH_BYTES..).unwrap_or_default();
            let parts = name::split(in_key, stored);
            match parts.and_then(|(name, time_bytes)| Some((name.to_vec(), time(time_bytes)?))) {
                Some((name, time_ms)) => _ = found.insert(name, time_ms),
                None => is_damaged = true,
            }
            if is_damaged { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if is_damaged { Err(damaged(key, "is damaged")) } else { Ok(found) }
    }

    /// Returns the key's own expiry, ignoring that a hash also expires with its last field. The outer `None`
    /// means that the key does not exist.
    pub(crate) fn expiry(&self, key: &[u8]) -> Result<Option<Option<u64>>, Stop> {
        let Some(meta) = self.meta(key)? else { return Ok(None) };
        // Only such a hash can have an entry that expires at another time than its key. `hash_with_times` finds the
        // metadata only after `record` has read it.
        if meta.value_type == ValueType::Hash
            && meta.expires_at.is_some()
            && self.record(key)?.is_some()
            && let Some(all) = self.hash_with_times(key)
        {
            return Ok(self.field_times(key, &all)?.map(|times| times.key_expires_at));
        }
        Ok(Some(meta.expires_at))
    }

    /// Sets `key` to a hash, or stores the changes to the part of it that the command has read. A hash without fields
    /// is deleted. `due` says how the expiry times of the stored fields change; a hash with such times is always
    /// expanded.
    pub(crate) fn put_hash(
        &mut self,
        key: &'r [u8],
        fields: Packer,
        expires_at: Option<u64>,
        due: &Due<'_>,
    ) -> Result<(), Stop> {
        let timed_metadata = self.hash_with_times(key);
        // Take the ordinary path if no field has an expiry time, and none can get one.
        if timed_metadata.is_none() && !matches!(due, Due::Each(_)) {
            return self.put_collection(key, ValueType::Hash, fields, expires_at);
        }

        let new = fields.into_packed(expires_at)?;
        // If the command has read only the fields `old` of an expanded hash, store how `new` differs from them.
        if let Some((old, incarnation, count)) = self.part_of(key) {
            let hash = if let Some(all) = &timed_metadata
                && let Some(times) = self.field_times(key, all)?
            {
                TimedHash::stored(key, all, times)
            } else {
                TimedHash::new(key, incarnation, count, FieldTimes::none(expires_at))
            };
            return hash.write(self, &old, &new, due, REMOVED_MAX);
        }

        if new.is_empty() {
            self.delete(key);
            return Ok(());
        }

        // The hash is written from scratch, so it has no expired fields to remove.
        let incarnation = self.new_incarnation(key)?;
        let hash = TimedHash::new(key, incarnation, 0, FieldTimes::none(expires_at));
        hash.write(self, &Packed::default(), &new, due, 0)
    }

    /// Copies a hash that the command has read to `to`, including the expiry times of its fields.
    pub(crate) fn copy_hash(&mut self, from: &[u8], to: &'r [u8], record: Record) -> Result<(), Stop> {
        let expires_at = self.expiry(from)?.flatten();
        let fields = self.elements_of(from, record)?;
        let times = self.all_due_times(from)?;
        self.put_hash(to, Packer::copy(&fields), expires_at, &Due::Each(&|name| times.get(name).copied()))
    }

    /// Changes the key expiry of a hash with field expiry times. The hash may still expire earlier, with its
    /// last field.
    pub(crate) fn set_hash_expiry(
        &mut self,
        key: &'r [u8],
        all: &Expanded,
        expires_at: Option<u64>,
    ) -> Result<(), Stop> {
        let Some(times) = self.field_times(key, all)? else { return Ok(()) };
        let mut hash = TimedHash::stored(key, all, times);
        hash.times.key_expires_at = expires_at;
        hash.save(self)
    }

    /// Returns whether a hash that has expired but is still stored expired with its last field, rather than
    /// through the key's own time to live.
    pub(crate) fn has_ended_with_fields(&self, key: &[u8], record: &Record) -> Result<bool, Stop> {
        let Some(all) = Expanded::read(&record.value, record.expires_at) else { return Ok(false) };
        let times = self.field_times(key, &all)?;
        Ok(times.is_some_and(|times| {
            times.key_expires_at.is_none_or(|key_expiry_ms| all.expires_at < Some(key_expiry_ms))
        }))
    }

    /// Removes up to `limit` expired fields from a stored hash. Returns the number removed.
    pub(crate) fn remove_due_fields(&mut self, key: &'r [u8], limit: usize) -> Result<usize, Stop> {
        // `hash_with_times` finds the metadata only after `record` has read it.
        if self.meta(key)?.is_none_or(|meta| meta.value_type != ValueType::Hash)
            || self.record(key)?.is_none()
        {
            return Ok(0);
        }

        let Some(all) = self.hash_with_times(key) else { return Ok(0) };
        let Some(times) = self.field_times(key, &all)?.filter(|times| times.earliest < self.expiry_ms())
        else {
            return Ok(0);
        };

        let removed = self.due_fields(key, all.incarnation, times.earliest, limit)?.len();
        // A write that changes no field still removes expired ones.
        let none = Packed::default();
        TimedHash::stored(key, &all, times).write(self, &none, &none, &Due::Kept, limit)?;
        Ok(removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_of_the_state_is_stable() {
        let times = FieldTimes { earliest: 0x0102_0304, count: 300, key_expires_at: Some(5) };
        let bytes = times.to_bytes();
        assert_eq!(&bytes[..], b"\0\0\0\0\x01\x02\x03\x04\xac\x02\0\0\0\0\0\0\0\x05");
        assert_eq!(FieldTimes::read(&bytes), Some(times));
        let times = FieldTimes { key_expires_at: None, ..times };
        assert_eq!(&times.to_bytes()[10..], [255; 8]);
        assert_eq!(FieldTimes::read(&times.to_bytes()), Some(times));
        (0..bytes.len()).for_each(|length| assert_eq!(FieldTimes::read(&bytes[..length]), None));
        let all = Expanded { incarnation: Incarnation::new(1, 0), count: 9, state: bytes, expires_at: None };
        assert_eq!(earliest_field_expiry(&all.value(true)), Some(0x0102_0304));
        assert_eq!(earliest_field_expiry(b"\0\x01a\x01b"), None);
    }
}
