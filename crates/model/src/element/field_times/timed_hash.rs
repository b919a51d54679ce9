//! Writes a hash whose fields have expiry times, and keeps the summary of those times current.

use super::{Due, DueTimes, FieldTimes, NEVER, TIME_BYTES, by_time_from, time};
use crate::context::{Context, damaged};
use crate::effects::Value;
use crate::element::members::{Members, Shape};
use crate::element::{ElementKey, Expanded, Incarnation, Space, merge_changes, name};
use crate::element_value::ElementValue;
use crate::error::Stop;
use crate::packed::Packed;
use crate::value_type::ValueType;
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};
use std::ops::ControlFlow;

/// A hash being written in which some fields have, or are given, an expiry time.
pub(super) struct TimedHash<'r> {
    members: Members<'r>,
    /// The number of fields, including those that have expired but are still stored.
    count: u64,
    pub(super) times: FieldTimes,
    /// No field expires after this time.
    latest: u64,
}

impl<'r> TimedHash<'r> {
    pub(super) fn new(
        key: &'r [u8],
        incarnation: Incarnation,
        count: u64,
        times: FieldTimes,
    ) -> TimedHash<'r> {
        TimedHash { members: Members { key, shape: Shape::Hash, incarnation }, count, times, latest: NEVER }
    }

    /// Opens a stored hash whose fields have expiry times.
    pub(super) fn stored(key: &'r [u8], all: &Expanded, times: FieldTimes) -> TimedHash<'r> {
        // A hash that expires before its key does so with its last field.
        let latest = all.expires_at.filter(|time_ms| *time_ms < times.key_expires_at.unwrap_or(NEVER));
        TimedHash {
            latest: latest.unwrap_or(NEVER),
            ..TimedHash::new(key, all.incarnation, all.count, times)
        }
    }

    /// Stores the difference between the fields that the command read (`old`) and those that it produced (`new`), and
    /// removes up to `removed_max` expired fields. `due` says how the expiry times of the fields in `new` change. Also
    /// writes the hash's metadata, or deletes the key if no field remains.
    pub(super) fn write(
        mut self,
        context: &mut Context<'_, 'r>,
        old: &Packed,
        new: &Packed,
        due: &Due<'_>,
        removed_max: usize,
    ) -> Result<(), Stop> {
        let mut unmatched_old: HashMap<&[u8], &[u8]> = old.pairs().collect();
        let mut times = DueTimes::new();
        let mut expired = BTreeMap::new();

        if self.times.count > 0 {
            let names = old.pairs().chain(new.pairs()).map(|(name, _)| name);
            times = context.times_of(&self.members, names)?;
        }
        if self.times.earliest < context.expiry_ms() {
            let Members { key, incarnation, .. } = self.members;
            expired.extend(context.due_fields(key, incarnation, self.times.earliest, removed_max)?);
        }

        for (name, value) in new.pairs() {
            let before = unmatched_old.remove(name);
            let mut time_ms = times.remove(name);
            if before.is_none() {
                // A hash field that has expired but is still stored is already in the field count. When it is
                // set again, only its old expiry time must be removed.
                match time_ms.take() {
                    Some(due_at) => self.set_time(context, name, Some(due_at), None),
                    None => self.count += 1,
                }
            }

            if before != Some(value) {
                self.members.set(context, new, name, value, before);
            }

            let wanted = match due {
                Due::Kept => time_ms,
                Due::Never => None,
                Due::Each(time) => time(name).or(time_ms),
            };
            self.set_time(context, name, time_ms, wanted);
            // A field that has just been set must not be removed as expired below.
            expired.remove(name);
        }

        // The command has deleted the fields that are missing from `new`.
        for name in unmatched_old.into_keys() {
            self.remove(context, name, times.get(name).copied());
        }

        if !expired.is_empty() {
            context.record_event(self.members.key, "hexpired");
        }
        for (name, time_ms) in &expired {
            self.remove(context, name, Some(*time_ms));
        }

        self.save(context)
    }

    fn remove(&mut self, context: &mut Context<'_, 'r>, name: &[u8], time_ms: Option<u64>) {
        self.members.delete(context, name, &[]);
        self.set_time(context, name, time_ms, None);
        self.count = self.count.saturating_sub(1);
    }

    fn by_time(&self, time_ms: u64, name: &[u8]) -> ElementKey<'r> {
        name::with_name(
            self.members.key,
            self.members.incarnation,
            Space::DUE_FIELDS,
            &time_ms.to_be_bytes(),
            name,
        )
    }

    /// Changes the expiry time of the hash field `name` from `before` to `after` (`None`: no expiry). Updates both of
    /// its entries, by name and by time, and the hash's summary of the times.
    fn set_time(
        &mut self,
        context: &mut Context<'_, 'r>,
        name: &[u8],
        before: Option<u64>,
        after: Option<u64>,
    ) {
        if before == after {
            return;
        }

        let by_name = name::by_name(self.members.key, self.members.incarnation, Space::FIELD_TIMES, name);
        if let Some(time_ms) = before {
            context.delete_element(&self.by_time(time_ms, name));
            self.times.count = self.times.count.saturating_sub(1);
        }

        match after {
            None => context.delete_element(&by_name),
            Some(time_ms) => {
                let stored = Value::Owned(Bytes::copy_from_slice(&time_ms.to_be_bytes()));
                context.set_element(&by_name, name::value(name, stored));
                context.set_element(&self.by_time(time_ms, name), name::value(name, Value::Borrowed(&[])));
                self.times.count += 1;
                self.times.earliest = self.times.earliest.min(time_ms);
                self.latest = self.latest.max(time_ms);
            }
        }
    }

    /// Returns the earliest expiry time of any field, or the latest if `is_backward`, including this command's changes.
    /// At least one field must have such a time.
    fn outermost_time(&self, context: &Context<'_, 'r>, is_backward: bool) -> Result<u64, Stop> {
        let Members { key, incarnation, .. } = self.members;
        // No field has a time outside the known bounds, so the scan avoids the tombstones that lie there.
        let end = self.latest.saturating_add(1).to_be_bytes();
        let range = by_time_from(key, incarnation, self.times.earliest).before(&end).limit(1);
        let range = if is_backward { range.backward() } else { range };

        let mut found = None;
        let mut note = |rest: &[u8], _: &ElementValue<'_>| {
            found = rest.get(..TIME_BYTES).and_then(time);
            ControlFlow::Break(())
        };

        merge_changes(
            context.view().shard(key),
            &range,
            context.changed_elements(),
            &mut note,
            |range, each| context.elements(range, each),
        )?;
        found.ok_or_else(|| damaged(key, "is damaged"))
    }

    fn earliest_time(&self, context: &Context<'_, 'r>) -> Result<u64, Stop> {
        self.outermost_time(context, false)
    }

    fn latest_time(&self, context: &Context<'_, 'r>) -> Result<u64, Stop> {
        self.outermost_time(context, true)
    }

    /// Writes the hash's metadata under its key, or deletes the key if no fields remain. If every field has an expiry
    /// time, the metadata expires no later than the last of them.
    pub(super) fn save(mut self, context: &mut Context<'_, 'r>) -> Result<(), Stop> {
        let Members { key, incarnation, .. } = self.members;
        if self.count == 0 {
            context.delete(key);
            return Ok(());
        }

        let mut expires_at = self.times.key_expires_at;
        let mut state = Bytes::new();
        if self.times.count > 0 {
            // The field with the earliest time may be gone, so that time is looked up again.
            self.times.earliest = self.earliest_time(context)?;
            if self.times.count == self.count {
                let last = self.latest_time(context)?;
                expires_at = Some(expires_at.map_or(last, |time_ms| time_ms.min(last)));
            }
            state = self.times.to_bytes();
        }

        context.put_expanded(
            key,
            ValueType::Hash,
            &Expanded { incarnation, count: self.count, state, expires_at },
        );
        Ok(())
    }
}
