//! Reads keys in their stored form, as patches from which a standby builds its copy. All functions block.

use crate::past::ShardHistory;
use crate::stamp::Stamp;
use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::keys::{USER_KEYS_END, end_of_prefix, user_key};
use kvorum_catalog::purged::PurgeFilter;
use kvorum_engine::{Direction, Found, View};
use kvorum_model::{
    ELEMENT_KIND, Incarnation, PatchBuilder, PatchKind, Record, ValueType, entry_name, incarnation_of_value,
    is_internal_key,
};

/// The size that each entry counts for besides its key and value. It also limits the number of entries in a page.
pub(crate) const ENTRY_BYTES: usize = 64;

/// A place among the keys of a shard and the entries of their collections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredPlace {
    /// The first key to read.
    pub key: Bytes,
    /// The name of the first entry to read, if the key's collection has been read in part.
    pub entry: Option<Bytes>,
}

/// Consecutive keys of a shard. A collection can continue in the next page, as an update.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredPage {
    /// The keys, each with its patch.
    pub patches: Vec<(Bytes, Bytes)>,
    /// The place of the next page, if there is one.
    pub next: Option<StoredPlace>,
}

pub(crate) fn record_of(Found { version, value, expires_at, tag, .. }: Found) -> Record {
    Record { version, value, expires_at, value_type: ValueType::from_tag(tag) }
}

impl ShardHistory<'_> {
    /// Returns about `bytes_max` bytes of the shard's keys at `stamp`, starting at `from`, as patches that recreate them.
    /// A large collection can continue in the next page. Internal keys are skipped. With `is_single`, only the key of
    /// `from` is read.
    pub fn stored(
        &self,
        stamp: Stamp,
        from: &StoredPlace,
        is_single: bool,
        bytes_max: usize,
    ) -> Result<StoredPage> {
        let state = self.state_at(stamp)?;
        let first = user_key(&from.key);
        let end = if is_single { [&first[..], &[0]].concat() } else { USER_KEYS_END.to_vec() };
        let view = state.view(self.snapshot);
        let mut page = StoredPage::default();
        let mut room = bytes_max;

        for entry in state.tree().range(&first[..]..&end[..], &view, Direction::Forward)? {
            let (key, found) = entry?;
            let key = Bytes::copy_from_slice(&key[1..]);
            let record = record_of(found);
            if is_internal_key(&key) {
                continue;
            }

            let bytes = key.len() + record.value.len() + ENTRY_BYTES;
            if bytes > room && !page.patches.is_empty() {
                page.next = Some(StoredPlace { key, entry: None });
                break;
            }
            // Some room must remain, so that a large collection advances by at least one entry.
            room = room.saturating_sub(bytes).max(1);

            // A collection that continues from the previous page extends what that has created, instead of replacing it.
            let first_entry = if key == from.key { from.entry.as_deref() } else { None };
            let kind = if first_entry.is_some() { PatchKind::Update } else { PatchKind::Replace };
            let mut patch = PatchBuilder::new(kind, &record);
            if let Some(incarnation) = incarnation_of_value(record.value_type, &record.value) {
                let add = |name: &[u8], value: Bytes| patch.add_element(name, Some(&value));
                let entry =
                    self.visit_entries(incarnation, first_entry.unwrap_or_default(), &view, &mut room, add)?;
                page.next = entry.is_some().then(|| StoredPlace { key: key.clone(), entry });
            }

            page.patches.push((key, patch.finish()));
            if page.next.is_some() {
                break;
            }
        }

        Ok(page)
    }

    /// Passes the names and values of a large collection's elements to `visitor`, from the name `first` on, and subtracts
    /// their sizes from `room`. Returns the name at which to continue once `room` is used up, or `None` at the end.
    /// Elements that a purge marker has deleted are not passed, but still count against `room`.
    pub(crate) fn visit_entries(
        &self,
        incarnation: Incarnation,
        first: &[u8],
        view: &View<'_>,
        room: &mut usize,
        mut visitor: impl FnMut(&[u8], Bytes),
    ) -> Result<Option<Bytes>> {
        let prefix = [&[ELEMENT_KIND], incarnation.as_bytes()].concat();
        let low = [&prefix, first].concat();
        let high = end_of_prefix(&prefix).unwrap_or_default();
        let mut purged = PurgeFilter::of_collection(self.tree, view, incarnation.as_bytes())?;

        for entry in self.tree.range(&low[..]..&high[..], view, Direction::Forward)? {
            let (key, found) = entry?;
            if *room == 0 {
                return Ok(Some(Bytes::copy_from_slice(entry_name(&key))));
            }

            *room = room.saturating_sub(key.len() + found.value.len() + ENTRY_BYTES);
            if !purged.has(&key, found.version) {
                visitor(entry_name(&key), found.value);
            }
        }

        Ok(None)
    }
}
