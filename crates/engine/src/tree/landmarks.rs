//! Samples keys that split a tree into parts with similar numbers of entries, so that totals can be estimated
//! from a few parts.

use super::Tree;
use crate::error::Result;
use bytes::Bytes;

impl Tree {
    /// Returns sorted keys with about `entries` entries of each memtable and table between them. Larger trees
    /// should be sampled more sparsely. May wait for the disk.
    ///
    /// # Errors
    /// `Io` and `Damaged` from reading files.
    pub fn landmarks(&self, entries: u64) -> Result<Vec<Bytes>> {
        if !self.may_wait() {
            return Err(crate::error::Error::WouldRead);
        }

        let sources = self.state.sources.load_full();
        let mut keys = Vec::new();
        for memtable in sources.memtables() {
            let step = usize::try_from(entries).unwrap_or(usize::MAX).max(1);
            memtable.sample(step, &mut keys);
        }
        for file in sources.levels.tables() {
            let key_count = file.meta.properties.entries.div_ceil(entries.max(1));
            file.table()?.sample(key_count, &mut keys)?;
        }

        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }
}
