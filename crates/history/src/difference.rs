//! Finds out what a commit has done to a key, with work in proportion to the change. All functions block.

use crate::element_record;
use crate::past::ShardHistory;
use crate::record::malformed;
use crate::stored::{ENTRY_BYTES, record_of};
use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::keys::with_user_key;
use kvorum_engine::{Found, FoundKind, FoundVersion, Version, View};
use kvorum_model::{
    Difference, EntryChange, Incarnation, PURGE_KIND, Record, ValueType, covered, earliest_field_expiry,
    entry_name, field_time_key, incarnation_of_value, is_by_score,
};

/// The versions of a shard between which one commit lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Versions {
    /// `None` if the commit began with a flush.
    pub(crate) before: Option<Version>,
    pub(crate) op: Version,
}

impl ShardHistory<'_> {
    /// Compares the record `new` of `key` with the state before its commit. Returns `None` if the changed entries
    /// were not recorded, or take more than `room` bytes in a new collection or `update_room` in an existing one. `new`
    /// is `None` for a deletion. Entries are the separately stored elements of a large collection, whose keys begin
    /// with its id (its incarnation). Any other value has none.
    pub(crate) fn difference(
        &self,
        key: &[u8],
        new: Option<Record>,
        versions: Versions,
        mut room: usize,
        update_room: usize,
    ) -> Result<Option<Difference>> {
        let incarnation = new.as_ref().and_then(|new| incarnation_of_value(new.value_type, &new.value));
        let old = versions.before.map(|before| self.old_record(key, before)).transpose()?.flatten();
        let mut difference = Difference { old, new, ..Difference::default() };
        let Some(incarnation) = incarnation else { return Ok(Some(difference)) };

        if let Some(before) = versions.before
            && difference.is_update()
        {
            return self.with_changed_entries(difference, incarnation, before, versions.op, update_room);
        }

        // The collection is new, so all of its entries count as changed.
        let add = |name: &[u8], value| {
            difference.entries.push(EntryChange {
                name: Bytes::copy_from_slice(name),
                deleted: None,
                value: Some(value),
            });
        };
        let view = View::at(versions.op).of(self.snapshot);
        self.visit_entries(incarnation, &[], &view, &mut room, add)?;
        Ok((room > 0).then_some(difference))
    }

    fn value_at(&self, tree_key: &[u8], version: Version) -> Result<Option<Found>> {
        Ok(self.whole_tree().get(tree_key, &View::at(version).of(self.snapshot))?.filter(Found::is_value))
    }

    /// Returns the record of `key` at the version `before`. The value of a string is left empty.
    fn old_record(&self, key: &[u8], before: Version) -> Result<Option<Record>> {
        match self.entry(key, &View::at(before).of(self.snapshot))? {
            Some(FoundVersion { kind: FoundKind::Value, tag, version, expires_at, .. })
                if ValueType::from_tag(tag) == ValueType::String =>
            {
                Ok(Some(Record { version, value: Bytes::new(), expires_at, value_type: ValueType::String }))
            }
            Some(_) => Ok(with_user_key(key, |key| self.value_at(key, before))?.map(record_of)),
            None => Ok(None),
        }
    }

    /// Completes `difference` with the entries of a large collection that the commit `op` has written, deleted or purged
    /// since the version `before`, as its element record lists them. Returns `None` if there is no such record, or if
    /// they take more than `room` bytes.
    fn with_changed_entries(
        &self,
        mut difference: Difference,
        incarnation: Incarnation,
        before: Version,
        op: Version,
        mut room: usize,
    ) -> Result<Option<Difference>> {
        let Some(record) = self.value_at(&element_record::key_of(op, incarnation), op)? else {
            return Ok(None);
        };

        let mut keys = element_record::decode(&record.value, incarnation).ok_or_else(malformed)?;
        let has_expiring_fields = difference.new.as_ref().is_some_and(|new| {
            new.value_type == ValueType::Hash && earliest_field_expiry(&new.value).is_some()
        });
        if has_expiring_fields {
            // A consumer's `HSET` removes the expiry time of a field, so the time must be repeated even if it stays.
            keys.extend(keys.iter().filter_map(|key| field_time_key(key)).collect::<Vec<_>>());
        }

        // A purge marker deletes the older entries in a range of keys. The markers sort after all elements.
        let mut purged = Vec::new();
        for key in keys.split_off(&[PURGE_KIND][..]) {
            let marker = self.value_at(&key, op)?.ok_or_else(malformed)?;
            purged.push((covered(&key, &marker.value), marker.version));
            difference.purges.push((Bytes::copy_from_slice(entry_name(&key)), marker.value));
        }

        for key in keys {
            let is_purged = |found: &Found| {
                purged.iter().any(|((low, high), below)| {
                    found.version < *below && (&low[..]..&high[..]).contains(&&key[..])
                })
            };

            let value = self.value_at(&key, op)?.filter(|found| !is_purged(found)).map(|found| found.value);
            // The index of ranks counts each written score as a new member, so one that has stayed must be left out.
            let old = if value.is_none() || is_by_score(&key) { self.value_at(&key, before)? } else { None };
            // The entry is either such a score, or it exists neither before nor after the commit.
            if value.is_some() == old.is_some() {
                continue;
            }

            let deleted = old.map(|old| old.value);
            let bytes = key.len() + value.as_ref().or(deleted.as_ref()).map_or(0, Bytes::len) + ENTRY_BYTES;
            let Some(remaining) = room.checked_sub(bytes) else { return Ok(None) };
            room = remaining;

            difference.entries.push(EntryChange {
                name: Bytes::copy_from_slice(entry_name(&key)),
                deleted,
                value,
            });
        }

        Ok(Some(difference))
    }
}
