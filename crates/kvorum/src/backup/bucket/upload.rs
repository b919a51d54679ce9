//! Stores a backup stream in a bucket, without using the local disk.

use super::lock::PrefixLock;
use super::multipart::ObjectWriter;
use super::repository::{Repository, SEALED, file_name, page_name};
use super::retention::{Deleted, delete_before};
use crate::backup::encryption::Recipients;
use crate::backup::stream::{ShowProgress, expect_end, read_file};
use crate::settings::backup::BackupSettings;
use kvorum_node::backup::{BackupFile, Held, Page};
use object_store::PutMode;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Write};
use std::time::Duration;

/// One run that adds a backup, and holds the lock of the prefix meanwhile.
pub(crate) struct Upload<'a> {
    repository: &'a Repository,
    recipients: Recipients,
    lock: PrefixLock,
    times: BTreeSet<u64>,
    previous: Option<Page>,
    /// The length of each object in the bucket, by name.
    objects: BTreeMap<u128, u64>,
}

impl<'a> Upload<'a> {
    /// Locks the prefix and lists its contents.
    pub(crate) fn begin(repository: &'a Repository, settings: &BackupSettings) -> Result<Upload<'a>, String> {
        let (recipients, lock) = (Recipients::of(settings), PrefixLock::acquire(&repository.client)?);
        let times = repository.backups()?.times;
        let previous = repository.newest_readable(&times)?;
        if recipients.is_empty() && previous.as_ref().is_some_and(|manifest| manifest.sealed.is_some()) {
            return Err(format!(
                "the backups in {} are encrypted: set backup_recipients, or choose another prefix",
                repository.url()
            ));
        }
        let (previous, mut objects) = (previous.map(|manifest| manifest.index), repository.files()?);
        for file in previous.iter().flat_map(|index| &index.files) {
            // A truncated file is transferred again.
            if objects.get(&file.hash) != Some(&file.bytes) {
                objects.remove(&file.hash);
            }
        }
        Ok(Upload { repository, recipients, lock, times, previous, objects })
    }

    /// Returns the hashes of the files that the node need not send.
    pub(crate) fn held(&self) -> String {
        Held::text_of(
            self.objects.iter().map(|(name, bytes)| (*bytes, self.recipients.mask(*name))).collect(),
        )
    }

    /// Returns the length of the object for a file, if there is one and that length is plausible.
    fn stored_bytes(&self, file: &BackupFile) -> Option<u64> {
        let bytes = self.objects.get(&self.recipients.mask(file.hash)).copied();
        bytes.filter(
            |bytes| if self.recipients.is_empty() { *bytes == file.bytes } else { *bytes > file.bytes },
        )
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
        let (client, mut done, mut uploaded, total) = (&self.repository.client, 0, 0, page.sent_bytes());
        let mut copy = |file, output: &mut dyn Write| {
            read_file(input, file, &mut |chunk| {
                if client.supervisor.is_cancelled() {
                    return Err("it was interrupted".to_owned());
                }
                done += chunk.len() as u64;
                show(done, total);
                output.write_all(chunk).map_err(|error| error.to_string())
            })
        };
        for file in page.files.iter().filter(|file| !file.held) {
            if self.stored_bytes(file).is_some() {
                copy(file, &mut io::sink())?;
                continue;
            }
            let object = self.recipients.mask(file.hash);
            let name = file_name(object);
            let mut sealing =
                self.recipients.seal(ObjectWriter::new(client, &name)).map_err(|error| error.to_string())?;
            copy(file, sealing.writer())?;
            self.objects.insert(object, sealing.finish().map_err(|error| error.to_string())?.complete()?);
            uploaded += file.bytes;
        }
        expect_end(input)?;
        self.publish(page.clone())?;
        Ok(uploaded)
    }

    /// Writes the manifest, which makes the backup visible, if all its files are in the bucket.
    fn publish(&mut self, mut page: Page) -> Result<(), String> {
        page.files.iter_mut().for_each(|file| file.held = false);
        let (listed, mut index) = (self.repository.files()?, page.clone());
        for (position, file) in index.files.iter_mut().enumerate() {
            let hash = self.recipients.mask(file.hash);
            let bytes = self.stored_bytes(file).filter(|bytes| listed.get(&hash) == Some(bytes)).ok_or_else(
                || {
                    format!(
                        "{}/{} is missing or truncated: delete it and repeat the backup",
                        self.repository.url(),
                        file_name(hash)
                    )
                },
            )?;
            *file = BackupFile { name: format!("{position:07}"), bytes, hash, held: false };
        }
        (index.parts, index.program) = (None, SEALED.to_owned());
        let start = if self.recipients.is_empty() { String::new() } else { index.text() };
        let manifest = self.recipients.seal(start.into_bytes()).and_then(|mut sealing| {
            sealing.writer().write_all(page.text().as_bytes())?;
            sealing.finish()
        });
        let manifest = manifest.map_err(|error| error.to_string())?.into();
        self.lock.confirm()?;
        self.repository.client.put(&page_name(page.taken_ms), &PutMode::Overwrite, &manifest)?;
        self.times.insert(page.taken_ms);
        Ok(())
    }

    /// Deletes the backups that are more than `keep` older than the one just stored, and releases the lock.
    pub(crate) fn finish(mut self, taken_ms: u64, keep: Option<Duration>) -> Result<Option<Deleted>, String> {
        let apply = |keep: Duration| {
            // With the earlier of two clocks, one that is ahead cannot make backups expire.
            let cutoff_ms = taken_ms.min(self.lock.confirm()?).saturating_sub(keep.as_secs() * 1000);
            delete_before(self.repository, &self.times, cutoff_ms, &mut || self.lock.confirm().map(drop))
        };
        let deleted = keep.map(apply).transpose();
        deleted.map_err(|error| format!("the backup is stored, but old backups cannot be deleted: {error}"))
    }
}
