//! What one commit has done to one key, in terms of its stored entries.

use super::Space;
use super::name::{HASH_BYTES, split};
use super::patch::{Patch, PatchBuilder, PatchKind, incarnation_of_value};
use crate::value_type::ValueType;
use crate::view::{Record, expired_since};
use bytes::Bytes;

/// A stored entry of an expanded collection, before and after a commit.
#[derive(Debug, Clone)]
pub struct EntryChange {
    /// The [name](crate::entry_name) of the entry.
    pub name: Bytes,
    /// The earlier value. It is read only if the entry was deleted.
    pub deleted: Option<Bytes>,
    /// The new value.
    pub value: Option<Bytes>,
}

/// The states of a key before and after a commit.
#[derive(Debug, Clone, Default)]
pub struct Difference {
    /// The earlier record, which may have expired. The value of a string is left out.
    pub old: Option<Record>,
    /// The new record.
    pub new: Option<Record>,
    /// The names and values of the purge markers that were written.
    pub purges: Vec<(Bytes, Bytes)>,
    /// The changed entries if this [is an update](Difference::is_update), and otherwise all, ordered by name.
    pub entries: Vec<EntryChange>,
}

impl EntryChange {
    /// Returns the name of a field or member, and the value that the commit has written to its entry or, if the commit
    /// has deleted the entry, the value that it had. Only for entries that are keyed by the hash of a name. Returns
    /// `None` if the entry has neither value, or cannot be decoded.
    pub(super) fn name_and_new_or_deleted_value(&self) -> Option<(&[u8], &[u8])> {
        // The name follows one byte for the kind of entry, and its hash.
        let name_in_key = self.name.get(1 + HASH_BYTES..)?;
        let new_or_deleted = self.value.as_ref().or(self.deleted.as_ref())?;
        split(name_in_key, new_or_deleted)
    }
}

impl Difference {
    /// Returns whether the key holds the same expanded collection as before.
    pub fn is_update(&self) -> bool {
        let incarnation = |record: &Record| incarnation_of_value(record.value_type, &record.value);
        let [old, new] = [&self.old, &self.new].map(|record| record.as_ref().and_then(incarnation));
        new.is_some() && old == new
    }

    /// Returns the encoded patch with which a standby repeats the change. It deletes the key, updates entries of the
    /// same expanded collection, or replaces the whole value.
    pub fn to_patch(&self) -> Bytes {
        let Some(new) = &self.new else { return Bytes::from_static(Patch::DELETE) };

        let kind = if self.is_update() { PatchKind::Update } else { PatchKind::Replace };
        let mut patch = PatchBuilder::new(kind, new);
        for (name, value) in &self.purges {
            patch.add_purge(name, value);
        }
        for entry in &self.entries {
            patch.add_element(&entry.name, entry.value.as_deref());
        }
        patch.finish()
    }

    /// Returns whether the commit has only removed what had expired by `now_ms`: the key, or fields of a hash.
    pub fn is_expiry(&self, now_ms: u64) -> bool {
        let Some(old) = &self.old else { return false };
        let Some(new) = &self.new else { return expired_since(old.expires_at, now_ms).is_some() };

        // The value of an entry in `FIELD_TIMES` is the last millisecond in which its field exists.
        let has_past_time = |entry: &&EntryChange| {
            entry
                .name_and_new_or_deleted_value()
                .and_then(|(_, time)| time.try_into().ok())
                .is_some_and(|time| u64::from_be_bytes(time) < now_ms)
        };

        // Compare the key's own expiry. That of the record also depends on when the last field expires.
        let [old_expiry, new_expiry] =
            [old, new].map(|record| super::key_expiry(record.value_type, &record.value, record.expires_at));
        let expired_fields = self.entries_in(Space::FIELD_TIMES).filter(has_past_time).count();

        // Removing an expired field deletes three entries: its value (`FIELDS`), its expiry time (`FIELD_TIMES`), and
        // its place in the index by time (`DUE_FIELDS`). Any further entry means that something else has changed too.
        new.value_type == ValueType::Hash
            && expired_fields > 0
            && self.entries.len() == 3 * expired_fields
            && old_expiry == new_expiry
            && self.entries.iter().all(|entry| entry.value.is_none())
    }

    pub(super) fn entries_in(&self, space: Space) -> impl DoubleEndedIterator<Item = &EntryChange> {
        self.entries.iter().filter(move |entry| entry.name.first() == Some(&space.0))
    }
}

/// Returns the tree key of the expiry time of the hash field with this tree key, or `None` for any other entry.
pub fn field_time_key(tree_key: &[u8]) -> Option<Vec<u8>> {
    let (prefix, name) = tree_key.split_at_checked(super::REST - 1)?;
    Some([prefix, &[Space::FIELD_TIMES.0], name.strip_prefix(&[Space::FIELDS.0])?].concat())
}
