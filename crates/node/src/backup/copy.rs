//! Copies the entries of a shard into the store that a restore builds.

use kvorum_catalog::Result;
use kvorum_catalog::full_disk::reserve_bytes;
use kvorum_catalog::keys::{KeyKind, store_settings};
use kvorum_engine::{
    Attributes, Batch, Direction, Durability, Found, FoundKind, Settings, Store, Tree, Version, View,
};
use kvorum_execute::NodeParts;
use kvorum_history::{Retention, Window};
use std::path::Path;

/// The memory budget of the new store while it is filled, in bytes.
const MEMORY_BYTES: u64 = 128 << 20;

/// The new store is flushed after this many bytes.
const FLUSH_BYTES: usize = 32 << 20;

/// The approximate size of a batch in bytes.
const BATCH_BYTES: usize = 1 << 20;

/// The largest value that any node accepts. The new store must accept it too, regardless of how much
/// memory the node that stored it had.
const VALUE_BYTES_MAX: u64 = 512 << 20;

/// A store that is being filled.
pub(super) struct Filling {
    pub(super) store: Store,
    pub(super) batch: Batch,
    /// Bytes written since the last flush.
    unflushed: usize,
}

/// The versions of a strong shard that are copied.
pub(super) struct Selection<'v> {
    pub(super) view: View<'v>,
    /// The kinds of keys that are left out.
    pub(super) omitted: &'v [KeyKind],
}

/// Returns the settings of a store in `dir` that accepts the entries of any other.
pub(super) fn filling_settings(parts: &NodeParts, dir: &Path) -> Settings {
    let mut settings = store_settings();
    settings.memory_bytes = MEMORY_BYTES;
    settings.max_value_bytes = Some(VALUE_BYTES_MAX);
    // Leave room for a batch with a value of the maximum size. Ordinary writes are flushed long before the
    // buffer is full.
    settings.write_buffer_bytes = Some(VALUE_BYTES_MAX * 5 / 2);
    settings.disk_reserve_bytes = reserve_bytes(&*parts.storage.fs, dir);
    settings.background_threads = parts.background_threads;
    settings
}

impl Filling {
    pub(super) fn open(parts: &NodeParts, dir: &Path) -> Result<Filling> {
        Ok(Filling {
            store: Store::open(dir, filling_settings(parts, dir), parts.storage.clone())?,
            batch: Batch::new(),
            unflushed: 0,
        })
    }

    /// Copies the tree `from` of a strong shard in `source` to `to`, as far as `selection` includes it: first the state
    /// at which its history begins, then every later version, and last the record of the history's extent (its window).
    pub(super) fn copy_strong(
        &mut self,
        source: &Store,
        from: &Tree,
        to: &Tree,
        selection: &Selection<'_>,
    ) -> Result<()> {
        let Selection { view, omitted } = selection;
        let is_copied = |key: &[u8]| {
            key != Window::KEY && !omitted.iter().any(|kind| key.first() == Some(&(*kind as u8)))
        };

        // Only the newest window says what compaction has kept. It must belong to the history in the view.
        let window = Window::read(from, &View::newest())?.filter(|window| window.since <= view.at);
        // `base` is the version at which the history begins. `with_past(0)` also reads the past: the tables of old
        // entries that only reads of earlier states need.
        let base = Retention::of(from, &source.snapshot(), Version::MAX)?.version.min(view.at);
        for entry in from.with_past(0).range(.., &View::at(base).hiding(view.hidden), Direction::Forward)? {
            let (key, found) = entry?;
            if is_copied(&key) {
                self.add(to, &key, &found)?;
            }
        }

        // Copy every later version up to the view. The entries that a later clear of the tree has deleted are included,
        // so that the copy has the same history.
        if base < view.at {
            let delta = from.delta(base, view)?.with_cleared();
            for version in delta.clears() {
                self.batch.clear_below(to, *version);
            }
            for entry in delta {
                let entry = entry?;
                let attributes = Attributes { expires_at: entry.expires_at, tag: entry.tag };
                if is_copied(&entry.key) {
                    let value = (entry.kind == FoundKind::Value).then_some(&entry.value[..]);
                    self.add_version(to, &entry.key, entry.version, value, attributes)?;
                }
            }
        }

        if let Some(window) = window {
            // A tree that is itself a copy has only the newest version of its window.
            let version = from.version_of(Window::KEY, view)?.map_or(view.at, |found| found.version);
            self.batch.put(to, Window::KEY, version, &window.encode(), Attributes::default());
        }

        self.write()
    }

    pub(super) fn add(&mut self, to: &Tree, key: &[u8], found: &Found) -> Result<()> {
        let attributes = Attributes { expires_at: found.expires_at, tag: found.tag };
        self.add_version(to, key, found.version, found.is_value().then_some(&found.value), attributes)
    }

    /// Adds one version of a key to the batch, as a tombstone if `value` is `None`. Writes the batch once it is large.
    fn add_version(
        &mut self,
        to: &Tree,
        key: &[u8],
        version: Version,
        value: Option<&[u8]>,
        attributes: Attributes,
    ) -> Result<()> {
        match value {
            Some(value) => self.batch.put(to, key, version, value, attributes),
            None => self.batch.delete(to, key, version, attributes),
        }
        if self.batch.bytes() >= BATCH_BYTES { self.write() } else { Ok(()) }
    }

    /// Writes the batch, which becomes durable with the next flush.
    pub(super) fn write(&mut self) -> Result<()> {
        let batch = std::mem::take(&mut self.batch);
        if batch.is_empty() {
            return Ok(());
        }

        let _commit = self.store.write_waiting(&batch, Durability::Buffered)?;
        self.unflushed += batch.bytes();
        if self.unflushed >= FLUSH_BYTES {
            self.store.flush()?;
            self.unflushed = 0;
        }
        Ok(())
    }

    pub(super) fn close(self) -> Result<()> {
        // Flush, because the next process to open the store has less memory for replaying the log.
        self.store.flush()?;
        Ok(self.store.close()?)
    }
}
