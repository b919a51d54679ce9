//! Stores a backup stream in a bucket, without using the local disk.

use super::client::PART_BYTES;
use super::lock::PrefixLock;
use super::multipart::Multipart;
use super::repository::{Repository, file_name, page_name};
use super::retention::{Deleted, delete_before};
use crate::backup::stream::{ShowProgress, expect_end, read_file};
use kvorum_node::backup::{BackupFile, Held, Page};
use std::collections::{BTreeMap, BTreeSet};
use std::io::BufRead;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// One run that adds a backup, and holds the lock of the prefix meanwhile.
pub(crate) struct Upload<'a> {
    repository: &'a Repository,
    cancelled: &'a AtomicBool,
    lock: PrefixLock,
    times: BTreeSet<u64>,
    previous: Option<Page>,
    /// The length of each file in the bucket, by hash.
    files: BTreeMap<u128, u64>,
}

impl<'a> Upload<'a> {
    /// Locks the prefix and lists its contents. The run fails at its next step when `cancelled` is set.
    pub(crate) fn begin(repository: &'a Repository, cancelled: &'a AtomicBool) -> Result<Upload<'a>, String> {
        let lock = PrefixLock::acquire(&repository.client)?;
        let times = repository.backups()?.times;
        let previous = repository.newest_readable(&times)?;
        let mut files = repository.files()?;
        for file in previous.iter().flat_map(|page| &page.files) {
            // A truncated file is transferred again.
            if files.get(&file.hash) != Some(&file.bytes) {
                files.remove(&file.hash);
            }
        }
        Ok(Upload { repository, cancelled, lock, times, previous, files })
    }

    /// Returns the hashes of the files that the node need not send.
    pub(crate) fn held(&self) -> String {
        Held::text_of(self.files.iter().map(|(hash, bytes)| (*bytes, *hash)).collect())
    }

    /// Stores the files that follow `page` in a stream, and then the manifest. Returns the bytes uploaded.
    pub(crate) fn store(
        &mut self,
        page: &Page,
        input: &mut dyn BufRead,
        show: ShowProgress<'_>,
    ) -> Result<u64, String> {
        if let Some(previous) = &self.previous {
            self.repository.require_owner(previous, &page.store_id)?;
        }
        let (mut done, mut uploaded, total) = (0, 0, page.sent_bytes());
        for file in page.files.iter().filter(|file| !file.held) {
            if self.files.insert(file.hash, file.bytes) == Some(file.bytes) {
                read_file(input, file, PART_BYTES, &mut |_| self.check_cancelled())?;
            } else {
                self.store_file(file, input)?;
                uploaded += file.bytes;
            }
            done += file.bytes;
            show(done, total);
        }
        expect_end(input)?;
        self.publish(page.clone())?;
        Ok(uploaded)
    }

    fn store_file(&self, file: &BackupFile, input: &mut dyn BufRead) -> Result<(), String> {
        let (client, name) = (&self.repository.client, file_name(file.hash));
        let mut multipart = (file.bytes > PART_BYTES).then(|| Multipart::begin(client, &name)).transpose()?;
        read_file(input, file, PART_BYTES, &mut |part| {
            self.check_cancelled()?;
            match &mut multipart {
                Some(multipart) => multipart.add(part),
                None => client.put(&name, &[], part)?.success().map(drop),
            }
        })?;
        multipart.map_or(Ok(()), Multipart::complete)
    }

    /// Writes the manifest, which makes the backup visible, if all its files are in the bucket.
    fn publish(&mut self, mut page: Page) -> Result<(), String> {
        self.files.clear();
        let stored = self.repository.files()?;
        for file in &mut page.files {
            file.held = false;
            if stored.get(&file.hash) != Some(&file.bytes) {
                let (url, name) = (self.repository.url(), file_name(file.hash));
                return Err(format!("{url}/{name} is missing or truncated: delete it and repeat the backup"));
            }
        }
        self.lock.confirm()?;
        self.repository.client.put(&page_name(page.taken_ms), &[], page.text().as_bytes())?.success()?;
        self.times.insert(page.taken_ms);
        Ok(())
    }

    /// Deletes the backups that are more than `keep` older than the one just stored, and releases the lock.
    pub(crate) fn finish(self, taken_ms: u64, keep: Option<Duration>) -> Result<Option<Deleted>, String> {
        let apply = |keep: Duration| {
            // With the earlier of two clocks, one that is ahead cannot make backups expire.
            let cutoff_ms = taken_ms.min(self.lock.confirm()?).saturating_sub(keep.as_secs() * 1000);
            let may_continue = || self.check_cancelled().and_then(|()| self.lock.confirm().map(drop));
            delete_before(self.repository, &self.times, cutoff_ms, &may_continue)
        };
        let deleted = keep.map(apply).transpose();
        deleted.map_err(|error| format!("the backup is stored, but old backups cannot be deleted: {error}"))
    }

    fn check_cancelled(&self) -> Result<(), String> {
        if self.cancelled.load(Relaxed) { Err("it was interrupted".to_owned()) } else { Ok(()) }
    }
}
