//! Reports expired entries to the [`ExpiryListener`](crate::ExpiryListener).

use crate::error::Result;
use crate::store::Shared;
use crate::tree::TreeState;
use crate::types::Version;
use crate::version::TableFile;
use bytes::Bytes;
use std::sync::Arc;

/// The number of keys that are sampled from a table that is dropped unread.
const REPORTED_KEYS_PER_TABLE: u64 = 64;

impl Shared {
    /// Reports the expired entries that a flush or compaction has found to the expiry listener, and empties
    /// `found`.
    pub(crate) fn report_expired(&self, tree: &TreeState, found: &mut Vec<(Bytes, Version)>) {
        if let Some(listener) = &self.parts.expiry_listener
            && !found.is_empty()
        {
            let name = Arc::clone(&tree.name.read());
            listener.expired(&name, found.len() as u64, found);
        }
        found.clear();
    }

    /// Notifies the expiry listener of each table in `tables` whose entries have all expired. Such tables are
    /// dropped unread, so only a sample of their keys is reported.
    pub(crate) fn report_expired_tables(
        &self,
        tree: &TreeState,
        tables: &[Arc<TableFile>],
        expiry_floor: u64,
    ) -> Result<()> {
        let Some(listener) = &self.parts.expiry_listener else { return Ok(()) };
        let name = Arc::clone(&tree.name.read());
        for file in tables {
            let properties = &file.meta.properties;
            let has_lasting_entries = properties.expiring < properties.entries;
            if has_lasting_entries || properties.expiry.is_none_or(|(_, latest)| latest > expiry_floor) {
                continue;
            }

            // Start the sample with the table's smallest key, which is known from its properties.
            let mut keys = vec![properties.smallest_key.clone()];
            file.table()?.sample(REPORTED_KEYS_PER_TABLE, &mut keys)?;
            let sample: Vec<_> = keys.into_iter().map(|key| (key, properties.largest_version)).collect();

            // Older versions of a key do not count as further expired keys.
            let expired_keys = properties.entries.saturating_sub(properties.shadowed);
            listener.expired(&name, expired_keys, &sample);
        }
        Ok(())
    }
}
