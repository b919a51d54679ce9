//! The blob files of a tree, and reading values from them.

use super::format::{HEAD_BYTES, check_head, decode_record};
use crate::cache::{Cache, FileKey};
use crate::error::{Error, Result};
use crate::fs::File;
use crate::invariant::Invariant;
use crate::sst::{Access, BlobPointer};
use crate::types::Version;
use crate::version::{BlobFile, Files};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Acquire, Ordering::Relaxed, Ordering::Release};

/// The maximum size of a cached value. A larger one would evict too much for a single read.
const CACHED_VALUE_BYTES_MAX: u64 = 64 << 10;

/// A blob file, which stores large values. It is deleted once the manifest no longer lists it and the last
/// reader is done.
pub(crate) struct BlobStore {
    pub(crate) meta: BlobFile,
    files: Arc<Files>,
    key: FileKey,
    head_checked: AtomicBool,
    removed: AtomicBool,
}

impl BlobStore {
    pub(crate) fn new(files: &Arc<Files>, meta: BlobFile) -> Arc<BlobStore> {
        Arc::new(BlobStore {
            meta,
            key: files.cache.register(),
            files: Arc::clone(files),
            head_checked: AtomicBool::new(false),
            removed: AtomicBool::new(false),
        })
    }

    fn path(&self) -> PathBuf {
        self.files.blob_path(self.meta.id)
    }

    /// Reads the value of `(key, version)` at `pointer`. Returns `None` if that would block and `access`
    /// forbids it.
    pub(crate) fn read(
        &self,
        pointer: &BlobPointer,
        key: &[u8],
        version: Version,
        access: Access,
    ) -> Result<Option<Bytes>> {
        let cache: &Cache = &self.files.cache;
        let is_cacheable = pointer.value_bytes <= CACHED_VALUE_BYTES_MAX;
        if is_cacheable && let Some(value) = cache.value(self.key, pointer.offset) {
            return Ok(Some(value));
        }

        let path = self.path();
        let end = pointer.offset.checked_add(pointer.stored_bytes);
        if end.is_none_or(|end| end > self.meta.file_bytes) {
            let expected = format!("a record within the file's {} bytes", self.meta.file_bytes);
            return Err(Error::damaged(
                &path,
                pointer.offset,
                expected,
                format!("{} bytes", pointer.stored_bytes),
            ));
        }

        let Some(file) = self.file(access)? else { return Ok(None) };
        let mut record = vec![0; pointer.stored_bytes as usize];
        let read = match access {
            Access::Wait => file.read_at(&mut record, pointer.offset).map(Some),
            Access::Cached => file.read_cached_at(&mut record, pointer.offset),
        };
        match read.map_err(|e| Error::io("read", &path, e))? {
            Some(len) if len == record.len() => {}
            Some(len) if access == Access::Wait => {
                let expected = format!("{} bytes", record.len());
                let found = format!("only {len} before EOF");
                return Err(Error::damaged(&path, pointer.offset, expected, found));
            }
            // The operating system's page cache holds the record only in part, or not at all.
            _ => return Ok(None),
        }

        let value = decode_record(&path, pointer.offset, key, version, pointer.value_bytes, record)?;
        if is_cacheable {
            cache.keep_value(self.key, pointer.offset, value.clone());
        }
        Ok(Some(value))
    }

    /// Returns the open file. Its header is verified on first use. With `Access::Cached`, returns `None` unless the
    /// file is already open and verified.
    fn file(&self, access: Access) -> Result<Option<Arc<dyn File>>> {
        let cache = &self.files.cache;
        if access == Access::Cached {
            return Ok(cache.handle_if_open(self.key).filter(|_| self.head_checked.load(Acquire)));
        }

        let path = self.path();
        let file = cache.handle(self.key, &*self.files.fs, &path)?;
        if !self.head_checked.load(Acquire) {
            let mut head = [0; HEAD_BYTES];
            let read = file.read_at(&mut head, 0).map_err(|e| Error::io("read", &path, e))?;
            check_head(&path, head.get(..read).expect_or_default())?;
            self.head_checked.store(true, Release);
        }
        Ok(Some(file))
    }

    /// Records that the blob file was durably removed from the manifest. It is deleted after the last
    /// reference is dropped.
    pub(crate) fn remove_when_unused(&self) {
        if !self.removed.swap(true, Relaxed) {
            self.files.graveyard.expect_file(self.meta.file_bytes);
        }
    }
}

impl Drop for BlobStore {
    fn drop(&mut self) {
        self.files.cache.forget(self.key);
        if self.removed.load(Relaxed) {
            self.files.cache.damaged.forget(&self.path());
            self.files.graveyard.bury(&self.path(), self.meta.file_bytes);
        }
    }
}

/// The blob files of a tree. The set is never modified, only replaced.
#[derive(Clone, Default)]
pub(crate) struct BlobSet {
    files: BTreeMap<u64, Arc<BlobStore>>,
}

impl BlobSet {
    pub(crate) fn new(files: &Arc<Files>, metas: impl Iterator<Item = BlobFile>) -> BlobSet {
        BlobSet { files: metas.map(|meta| (meta.id, BlobStore::new(files, meta))).collect() }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<BlobStore>> {
        self.files.values()
    }

    /// Returns a copy of the set with files added and removed.
    pub(crate) fn changed(&self, added: &[Arc<BlobStore>], removed: &[u64]) -> BlobSet {
        let mut files = self.files.clone();
        files.retain(|id, _| !removed.contains(id));
        files.extend(added.iter().map(|file| (file.meta.id, Arc::clone(file))));
        BlobSet { files }
    }

    /// Reads the value that an entry's payload points to, from the disk if necessary.
    pub(crate) fn read_waiting(&self, payload: &[u8], key: &[u8], version: Version) -> Result<Bytes> {
        let value = self.read(payload, key, version, Access::Wait)?;
        Ok(value.expect("a read that may wait returns a value or an error"))
    }

    /// Reads the value that an entry's payload points to. Returns `None` if that would block and `access`
    /// forbids it.
    pub(crate) fn read(
        &self,
        payload: &[u8],
        key: &[u8],
        version: Version,
        access: Access,
    ) -> Result<Option<Bytes>> {
        let pointer = BlobPointer::decode(payload);
        let pointer =
            pointer.ok_or_else(|| Error::Invalid(format!("invalid blob pointer: {payload:02x?}")))?;
        let file = self.files.get(&pointer.file);
        let file = file.ok_or_else(|| {
            Error::Invalid(format!("a table refers to blob file {}, which is not in its tree", pointer.file))
        })?;

        // If the read finds damage, `watch` records the file as damaged. It returns the result unchanged.
        file.files.cache.damaged.watch(file.read(&pointer, key, version, access))
    }
}
