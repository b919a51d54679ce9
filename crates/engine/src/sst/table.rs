//! An open table: point lookups, and blocks for iterators.

#![warn(clippy::indexing_slicing)]

use super::Space;
use super::block::{Block, Malformed};
use super::block_builder::Head;
use super::filter::Filter;
use super::format::{BlockHandle, open_block};
use super::index::Index;
use super::meta::{BlobPointer, TableMeta};
use super::parts::{Indexes, Parts, of_space, read_exact};
use crate::cache::{Cache, FileKey, Owner, PartKind, Pinned, Slot, Usage};
use crate::checksum::{FileHasher, key_hash};
use crate::error::{Error, Result};
use crate::fs::{File, Fs};
use crate::invariant::Invariant;
use crate::types::{Kind, Sequence, Version};
use bytes::Bytes;
use std::io;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

/// The size of each read when a whole file is read.
const FILE_READ_BYTES: usize = 1 << 20;

/// Whether a lookup may wait for the device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// The lookup may block.
    Wait,
    /// The lookup may use only memory, including the operating system's page cache.
    Cached,
}

/// The outcome of a lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LookupOutcome {
    /// All matching entries were visited, or the visitor stopped.
    Done,
    /// The lookup needs disk I/O. The entries visited so far are incomplete; start again with
    /// [`Access::Wait`].
    WouldRead,
}

/// The parameters of a lookup for the entries of a key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lookup<'a> {
    pub(crate) key: &'a [u8],
    hash: u64,
    /// Entries above this version are skipped.
    pub(crate) at: Version,
    /// Entries above this sequence are skipped.
    pub(crate) max_sequence: Sequence,
}

impl<'a> Lookup<'a> {
    /// Creates the parameters of a lookup, hashing the key once for all tables that it will search.
    pub(crate) fn new(key: &'a [u8], at: Version, max_sequence: Sequence) -> Lookup<'a> {
        Lookup { key, hash: key_hash(key), at, max_sequence }
    }
}

/// An entry that a lookup found.
pub(crate) struct Candidate<'a> {
    /// The entry without its key and payload.
    pub(crate) head: Head,
    table: &'a Table,
    block: &'a Block,
    range: Range<usize>,
}

impl Candidate<'_> {
    /// Returns the value, which shares the block's memory, or the blob pointer with its file's id.
    pub(crate) fn payload(&self) -> Result<Bytes> {
        self.table.payload(self.head.kind, self.block, self.range.clone())
    }
}

/// An open table. It is immutable, and shared by the tree's file sets and by readers.
pub(crate) struct Table {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    meta: TableMeta,
    cache: Arc<Cache>,
    key: FileKey,
    filter: Option<Slot<Filter>>,
    indexes: Slot<Indexes>,
    _pinned: Pinned,
}

impl Table {
    /// Opens the table that `meta` describes; its indexes and filter are read, and stay in memory while there is room.
    ///
    /// # Errors
    /// `Io`, `Damaged`, `UnknownFormat`.
    pub(crate) fn open(
        fs: Arc<dyn Fs>,
        path: &Path,
        meta: TableMeta,
        cache: &Arc<Cache>,
    ) -> Result<Arc<Table>> {
        let key = cache.register();
        let file = cache.handle(key, &*fs, path)?;
        let len = file.len().map_err(|e| Error::io("stat", path, e))?;
        if len != meta.file_bytes {
            return Err(Error::damaged(
                path,
                len,
                format!("a table of {} bytes", meta.file_bytes),
                format!("{len}"),
            ));
        }

        let parts = Parts::read(&*file, path, len)?;
        parts.check_id(path, meta.properties.id)?;

        let indexes = parts.read_indexes(&*file, path)?;
        let filter = parts.read_filter(&*file, path)?;
        let index_bytes = indexes.iter().map(Index::memory_bytes).sum::<usize>() + size_of::<Indexes>();

        let table = Arc::new(Table {
            fs,
            path: path.to_owned(),
            meta,
            key,
            filter: filter.as_ref().map(|filter| Slot::new(filter.memory_bytes(), &cache.metadata)),
            indexes: Slot::new(index_bytes, &cache.metadata),
            _pinned: cache.pin((size_of::<Table>() + path.as_os_str().len()) as u64),
            cache: Arc::clone(cache),
        });

        if let (Some(slot), Some(filter)) = (&table.filter, filter) {
            cache.keep_metadata(slot, Arc::new(filter));
        }
        cache.keep_metadata(&table.indexes, Arc::new(indexes));
        // From now on, the cache may evict the filter and the indexes.
        cache.add_table(key, Arc::downgrade(&table) as Weak<dyn Owner>);
        Ok(table)
    }

    /// Returns whether the table may have the key with this hash. That is always so while its filter is evicted.
    #[inline]
    pub(crate) fn filter_admits(&self, hash: u64) -> bool {
        let Some(slot) = &self.filter else { return true };
        let admits = slot.get().as_ref().is_none_or(|filter| filter.may_contain(hash));
        // The filter has saved a search, which counts towards keeping it in memory.
        if !admits {
            slot.note_use();
        }
        admits
    }

    /// Returns the indexes, reading them again if they have been evicted.
    ///
    /// # Errors
    /// `WouldRead` if that is necessary and `access` forbids it; `Io` and `Damaged`.
    pub(super) fn indexes(&self, access: Access) -> Result<Arc<Indexes>> {
        self.indexes.note_use();
        if let Some(indexes) = &*self.indexes.get() {
            return Ok(Arc::clone(indexes));
        }
        if access == Access::Cached {
            return Err(Error::WouldRead);
        }

        self.reload_indexes()
    }

    /// Reads the table's evicted block indexes again and caches them. All such reads take turns on one thread, which
    /// bounds the memory that decoding needs.
    #[cold]
    fn reload_indexes(&self) -> Result<Arc<Indexes>> {
        let mut turn = self.cache.index_loader.take_turn();
        // Another reader may have loaded them meanwhile.
        if let Some(indexes) = &*self.indexes.get() {
            return Ok(Arc::clone(indexes));
        }

        let read = turn.run(self.reader_of(Parts::read_indexes));
        let indexes = Arc::new(self.cache.damaged.watch(read)?);
        self.cache.keep_metadata(&self.indexes, Arc::clone(&indexes));
        Ok(indexes)
    }

    /// Returns a function that reads a part of the table again with `read`. It owns what it needs, so it can run on any
    /// thread. The locations of the parts are not kept in memory, so it first reads the footer and the properties.
    fn reader_of<T>(
        &self,
        read: fn(&Parts, &dyn File, &Path) -> Result<T>,
    ) -> impl FnOnce() -> Result<T> + use<T> {
        let file = self.file();
        let path = self.path.clone();
        let file_bytes = self.meta.file_bytes;
        let id = self.meta.properties.id;

        move || {
            let file = file?;
            let parts = Parts::read(&*file, &path, file_bytes)?;
            parts.check_id(&path, id)?;
            read(&parts, &*file, &path)
        }
    }

    /// Passes the entries of the key to `visit`, by descending version and then sequence, until it breaks.
    pub(crate) fn get(
        &self,
        lookup: &Lookup<'_>,
        access: Access,
        visit: &mut dyn FnMut(&Candidate<'_>) -> ControlFlow<()>,
    ) -> Result<LookupOutcome> {
        if !self.meta.properties.covers(lookup.key) || !self.filter_admits(lookup.hash) {
            return Ok(LookupOutcome::Done);
        }

        let indexes = match self.indexes(access) {
            Err(Error::WouldRead) => return Ok(LookupOutcome::WouldRead),
            indexes => indexes?,
        };

        let mut has_entry = false;
        let outcome = self.search(of_space(&indexes, Space::Data), lookup, access, &mut |candidate| {
            has_entry = true;
            visit(candidate)
        })?;
        if !has_entry && let Some(filter) = &self.filter {
            // The filter would have saved this search, if it had been in memory.
            filter.note_use();
        }
        Ok(outcome)
    }

    /// Passes the key's entries to `visit`, from the block that the index names and any that continue it. Skips those
    /// above the lookup's version or sequence.
    #[inline]
    fn search(
        &self,
        index: &Index,
        lookup: &Lookup<'_>,
        access: Access,
        visit: &mut impl FnMut(&Candidate<'_>) -> ControlFlow<()>,
    ) -> Result<LookupOutcome> {
        let mut block_index = index.find(lookup.key, lookup.at);
        loop {
            let Some(handle) = index.handle(block_index) else { return Ok(LookupOutcome::Done) };
            let Some(block) = self.cached_block(handle, access)? else { return Ok(LookupOutcome::WouldRead) };

            let mut visit_entry = |head: &Head, range: Range<usize>| {
                if head.sequence > lookup.max_sequence {
                    return ControlFlow::Continue(());
                }
                visit(&Candidate { head: *head, table: self, block: &block, range })
            };
            let reached_end = block
                .visit_key(lookup.key, lookup.hash, lookup.at, &mut visit_entry)
                .map_err(|error| self.malformed(handle.offset, error))?;

            if !reached_end || index.continues(block_index).is_none() {
                return Ok(LookupOutcome::Done);
            }
            block_index += 1;
        }
    }

    /// Appends keys that divide the table's data into about `count` parts with equally many blocks. They are separators
    /// from the block index, so no block is read, and they need not be keys of entries.
    pub(crate) fn sample(&self, count: u64, keys: &mut Vec<Bytes>) -> Result<()> {
        let indexes = self.indexes(Access::Wait)?;
        let index = of_space(&indexes, Space::Data);

        let count = usize::try_from(count).unwrap_or(usize::MAX).clamp(1, index.len().max(1));
        let positions = (1..count).map(|position| position * index.len() / count);
        keys.extend(positions.map(|position| index.separator(position.saturating_sub(1)).into()));
        Ok(())
    }

    /// Returns the block from the cache, or reads and caches it. Returns `None` if that would block and
    /// `access` forbids it.
    pub(super) fn cached_block(&self, handle: BlockHandle, access: Access) -> Result<Option<Block>> {
        if let Some(block) = self.cache.block(self.key, handle.offset) {
            return Ok(Some(block));
        }

        let mut stored = vec![0; handle.stored_bytes as usize];
        match access {
            Access::Wait => self.read_stretch(&mut stored, handle.offset)?,
            Access::Cached => {
                let Some(file) = self.cache.handle_if_open(self.key) else { return Ok(None) };
                let read = file.read_cached_at(&mut stored, handle.offset);
                match read.map_err(|e| Error::io("read", &self.path, e))? {
                    Some(len) if len == stored.len() => {}
                    // The block is not entirely in the page cache. A truncated file is detected by the
                    // blocking read.
                    _ => return Ok(None),
                }
            }
        }

        let block = self.decode(stored, handle.offset)?;
        self.cache.keep_block(self.key, handle.offset, block.clone());
        Ok(Some(block))
    }

    /// Reads a block through the cache, for iterators.
    pub(super) fn block(&self, handle: BlockHandle) -> Result<Block> {
        self.cached_block(handle, Access::Wait)?.ok_or(Error::Closed)
    }

    /// Returns a block if it is cached, for iterators.
    pub(super) fn block_in_memory(&self, handle: BlockHandle) -> Option<Block> {
        self.cache.block(self.key, handle.offset)
    }

    /// Reads a range of the file, bypassing the cache, for iterators.
    pub(super) fn read_stretch(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        let read = self.file().and_then(|file| read_exact(&*file, &self.path, buffer, offset));
        self.cache.damaged.watch(read)
    }

    /// Verifies and decompresses a block that was read from `offset`.
    pub(super) fn decode(&self, stored: Vec<u8>, offset: u64) -> Result<Block> {
        let opened = open_block(&self.path, self.meta.properties.id, offset, stored);
        let raw = self.cache.damaged.watch(opened)?;
        Block::new(raw).map_err(|e| self.malformed(offset, e))
    }

    fn file(&self) -> Result<Arc<dyn File>> {
        self.cache.handle(self.key, &*self.fs, &self.path)
    }

    pub(super) fn malformed(&self, block: u64, what: Malformed) -> Error {
        let found = format!("invalid data at offset {} of the uncompressed block", what.at);
        self.cache.damaged.note(Error::damaged(&self.path, block, what.expected, found))
    }

    /// Returns a payload in the form that the rest of the engine expects, in which blob pointers contain
    /// their file's id.
    pub(super) fn payload(&self, kind: Kind, block: &Block, range: Range<usize>) -> Result<Bytes> {
        let bytes = block.slice(range);
        if kind != Kind::BlobPointer {
            return Ok(bytes);
        }

        // A stored pointer names its file by the position in the table's list of blob files.
        let pointer = BlobPointer::decode(&bytes).and_then(|mut pointer| {
            let position = usize::try_from(pointer.file).ok()?;
            pointer.file = self.meta.blobs().get(position)?.file;
            Some(pointer)
        });

        let expected = format!("a pointer into one of {} blob files", self.meta.blobs().len());
        let pointer =
            pointer.ok_or_else(|| Error::damaged(&self.path, 0, expected, format!("{bytes:02x?}")))?;
        Ok(pointer.encode())
    }

    /// Reads the whole file and compares its length and hash with those in the manifest. If they differ, records the
    /// file as damaged and fails.
    pub(crate) fn verify_hash(&self) -> Result<()> {
        let (len, hash) = hash_file(&*self.file()?, &self.path)?;
        if (len, hash) == (self.meta.file_bytes, self.meta.hash) {
            return Ok(());
        }

        let expected = format!("{} bytes with hash {:032x}", self.meta.file_bytes, self.meta.hash);
        let found = format!("{len} bytes with hash {hash:032x}");
        Err(self.cache.damaged.note(Error::damaged(&self.path, 0, expected, found)))
    }
}

impl Owner for Table {
    fn usage(&self, kind: PartKind) -> Option<&Usage> {
        match kind {
            PartKind::Indexes => Some(&self.indexes.usage),
            PartKind::Filter => self.filter.as_ref().map(|slot| &slot.usage),
        }
    }

    fn evict(&self, kind: PartKind) {
        match kind {
            PartKind::Indexes => self.indexes.set(None),
            PartKind::Filter => {
                if let Some(slot) = &self.filter {
                    slot.set(None);
                }
            }
        }
    }

    fn reload_filter(&self) -> Result<()> {
        let read_filter = self.reader_of(Parts::read_filter);
        let filter = self.cache.damaged.watch(read_filter())?;
        if let (Some(slot), Some(filter)) = (&self.filter, filter) {
            self.cache.keep_metadata(slot, Arc::new(filter));
        }
        Ok(())
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        self.cache.forget(self.key);
    }
}

impl TableMeta {
    /// Computes the metadata of an ingested table by reading its file. `id` is its id in this store.
    pub(crate) fn of_file(fs: &dyn Fs, path: &Path, id: u64) -> Result<TableMeta> {
        let file = fs.open(path, false).map_err(|e| Error::io("open", path, e))?;
        let (file_bytes, hash) = hash_file(&*file, path)?;

        let parts = Parts::read(&*file, path, file_bytes)?;
        // These are read only to verify them.
        parts.read_filter(&*file, path)?;
        parts.read_indexes(&*file, path)?;
        Ok(TableMeta { id, file_bytes, hash, properties: parts.properties })
    }
}

/// Returns the length and hash of a whole file.
pub(crate) fn hash_file(file: &dyn File, path: &Path) -> Result<(u64, u128)> {
    Ok(hash_file_paced(file, path, &mut |_| ControlFlow::Continue(()))?.unwrap_or_default())
}

/// Like [`hash_file`], but calls `pace` with the length of each read. Returns `None` if `pace` breaks.
pub(crate) fn hash_file_paced(
    file: &dyn File,
    path: &Path,
    pace: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> Result<Option<(u64, u128)>> {
    let mut hasher = FileHasher::new();
    // Most files of a small store are far shorter than a full buffer, which would have to be zeroed for each.
    let length = file.len().map_err(|error| Error::io("read", path, error))?;
    let mut buffer = vec![0; length.clamp(1, FILE_READ_BYTES as u64) as usize];

    let mut offset = 0;
    loop {
        let read = match file.read_at(&mut buffer, offset) {
            Ok(0) => return Ok(Some((offset, hasher.finish()))),
            Ok(read) => read,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
            Err(e) => return Err(Error::io("read", path, e)),
        };

        hasher.update(buffer.get(..read).expect_or_default());
        offset += read as u64;
        if pace(read as u64).is_break() {
            return Ok(None);
        }
    }
}
