//! Stores a backup stream in a bucket, without using the local disk.

use super::files::{FileId, FileList};
use super::ledger::{State, digest_of};
use super::lock::PrefixLock;
use super::multipart::ObjectWriter;
use super::repository::{Previous, Repository, SEALED, page_name};
use super::retention::{Deleted, delete_before};
use super::verification::{ReadBack, Verifier};
use crate::backup::encryption::Recipients;
use crate::backup::stream::{ShowProgress, expect_end, read_file};
use crate::settings::backup::BackupSettings;
use kvorum_node::backup::{BackupFile, Held, Page, Verification};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Write};
use std::time::Duration;

/// The time that a failed run spends on recording what it has verified.
const RECORD_WITHIN: Duration = Duration::from_secs(2);

/// One run that adds a backup, and holds the lock of the prefix meanwhile.
pub(crate) struct Upload<'a> {
    repository: &'a Repository,
    recipients: Recipients,
    lock: PrefixLock,
    times: BTreeSet<u64>,
    previous: Option<Previous>,
    /// The objects at the start of the run.
    files: FileList,
    /// The length of each object that this run has stored, by the hash in its name.
    uploaded: BTreeMap<u128, u64>,
    verifier: Verifier<'a>,
    /// Whether the ledger has results that the next run would have to obtain again.
    has_unsaved_results: bool,
}

/// The outcome of the steps after a backup has been stored.
pub(crate) struct Finished {
    pub(crate) deleted: Option<Deleted>,
    pub(crate) verification: Verification,
    /// The first of those steps that has failed.
    pub(crate) failure: Option<String>,
}

impl<'a> Upload<'a> {
    /// Starts a backup: locks the prefix, lists its contents, and marks objects of the previous backup that have the
    /// wrong length as damaged. Fails if the earlier backups are encrypted and this one would not be.
    pub(crate) fn begin(repository: &'a Repository, settings: &BackupSettings) -> Result<Upload<'a>, String> {
        let recipients = Recipients::of(settings);
        let lock = PrefixLock::acquire(&repository.client)?;
        let times = repository.backups()?.times;
        let previous = repository.previous(&times)?;
        if recipients.is_empty() && previous.as_ref().is_some_and(|previous| previous.is_encrypted) {
            return Err(format!(
                "the backups in {} are encrypted: set backup_recipients, or choose another prefix",
                repository.url()
            ));
        }

        let files = FileList::read(&repository.client)?;
        let newest_ms = times.last().copied();
        let mut verifier =
            Verifier::load(repository, &files, settings.verify_every, newest_ms, lock.acquired_ms)?;
        for file in previous.iter().flat_map(|previous| &previous.index).flat_map(|index| &index.files) {
            if let Some(truncated) = files.current.get(&file.hash).filter(|stored| stored.bytes != file.bytes)
            {
                verifier.note_damage(truncated.id);
            }
        }

        let uploaded = BTreeMap::new();
        Ok(Upload {
            repository,
            recipients,
            lock,
            times,
            previous,
            files,
            uploaded,
            verifier,
            has_unsaved_results: false,
        })
    }

    /// Reads a share of the stored objects back. This backup replaces the damaged ones that it contains.
    pub(crate) fn verify(&mut self, bytes_per_second: u64) -> ReadBack {
        let result = self.verifier.read_share(&self.files, bytes_per_second);
        self.has_unsaved_results |= result.objects > 0;
        result
    }

    /// Returns the hashes of the files that the node need not send.
    pub(crate) fn held(&self) -> String {
        let usable = |hash: &u128| Some((self.usable_bytes(*hash)?, self.recipients.mask(*hash)));
        Held::text_of(self.files.current.keys().filter_map(usable).collect())
    }

    /// Returns the length of the object with this hash in its name, unless it is missing, damaged or unproven
    /// (encrypted, with no digest from its upload to check it against).
    fn usable_bytes(&self, hash: u128) -> Option<u64> {
        let earlier = self
            .files
            .current
            .get(&hash)
            .filter(|file| self.verifier.ledger.state_of(file.id) == State::Intact);
        self.uploaded.get(&hash).copied().or(earlier.map(|file| file.bytes))
    }

    /// Returns the length of the object for a file, if there is one and that length is plausible.
    fn stored_bytes(&self, file: &BackupFile) -> Option<u64> {
        let bytes = self.usable_bytes(self.recipients.mask(file.hash))?;
        let is_plausible = if self.recipients.is_empty() { bytes == file.bytes } else { bytes > file.bytes };
        is_plausible.then_some(bytes)
    }

    /// Stores the files that follow `page` in a stream, and then the manifest. Returns the bytes uploaded.
    ///
    /// `page` is the manifest at the start of the stream. It marks as `held` the files that the stream omits
    /// because the bucket has them.
    pub(crate) fn store(
        &mut self,
        page: &Page,
        input: &mut dyn BufRead,
        show: ShowProgress<'_>,
    ) -> Result<u64, String> {
        if let Some(previous) = &self.previous {
            self.repository.require_owner(&previous.owner, &page.store_id)?;
        }

        let client = &self.repository.client;
        let total = page.sent_bytes();
        let mut done = 0;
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

        let mut uploaded = 0;
        for file in page.files.iter().filter(|file| !file.held) {
            if self.stored_bytes(file).is_some() {
                // The bucket has this content already, but the stream must still be read past it.
                copy(file, &mut io::sink())?;
                continue;
            }

            // The name of an object depends on the encryption keys. A damaged object is replaced under a new name, because
            // the bucket may forbid overwriting.
            let id = self.files.unused_id(self.recipients.mask(file.hash));
            let name = id.name();
            let sealing = self.recipients.seal(ObjectWriter::new(client, &name));
            let mut sealing = sealing.map_err(|error| error.to_string())?;
            copy(file, sealing.writer())?;
            let written = sealing.finish().map_err(|error| error.to_string())?.complete()?;

            self.uploaded.insert(id.hash, written.bytes);
            self.verifier.note_upload(id, written.digest);
            self.has_unsaved_results = true;
            uploaded += file.bytes;
        }

        expect_end(input)?;
        self.publish(page.clone())?;
        Ok(uploaded)
    }

    /// Writes the manifest, which makes the backup visible, if all its files are in the bucket. An encrypted manifest
    /// follows a plain index of its objects, which retention reads without a private key.
    fn publish(&mut self, mut page: Page) -> Result<(), String> {
        // The flag `held` describes only the stream, which omits the files that the bucket already has.
        for file in &mut page.files {
            file.held = false;
        }
        let listed = FileList::read(&self.repository.client)?;

        // The index has the objects' lengths and masked hashes, and positions instead of file names. Building it also
        // checks that every object is complete, so that is done even without encryption.
        let mut index = page.clone();
        index.parts = None;
        index.program = SEALED.to_owned();
        for (position, file) in index.files.iter_mut().enumerate() {
            let hash = self.recipients.mask(file.hash);
            let object = listed.current.get(&hash);
            let Some(object) = object.filter(|object| self.stored_bytes(file) == Some(object.bytes)) else {
                let id = object.map_or(FileId::first(hash), |object| object.id);
                self.verifier.note_damage(id);
                self.has_unsaved_results = true;
                return Err(format!(
                    "{} is missing or truncated: repeat the backup",
                    self.repository.url_of(id)
                ));
            };
            *file = BackupFile { name: format!("{position:07}"), bytes: object.bytes, hash, held: false };
        }

        let start = if self.recipients.is_empty() { String::new() } else { index.text() };
        let sealed_from = start.len();
        let manifest = self.recipients.seal(start.into_bytes()).and_then(|mut sealing| {
            sealing.writer().write_all(page.text().as_bytes())?;
            sealing.finish()
        });
        let manifest = bytes::Bytes::from(manifest.map_err(|error| error.to_string())?);

        // A run that has taken over the lock could have deleted the objects as unused.
        self.lock.confirm()?;
        self.repository.client.put_new(&page_name(page.taken_ms), &manifest)?;
        self.times.insert(page.taken_ms);
        if !self.recipients.is_empty() {
            // The digest lets later runs check the encrypted part without a private key.
            self.verifier.ledger.manifests.insert(page.taken_ms, digest_of(&manifest[sealed_from..]));
        }
        Ok(())
    }

    /// Deletes the backups that are more than `keep` older than the one just stored, records the state of the objects,
    /// and releases the lock. A step that fails does not stop the others, and the result has the first failure.
    pub(crate) fn finish(mut self, taken_ms: u64, keep: Option<Duration>) -> Finished {
        let mut failures = Vec::new();
        let deleted =
            keep.map(|keep| self.delete_expired(taken_ms, keep)).transpose().unwrap_or_else(|error| {
                failures.push(format!("old backups cannot be deleted: {error}"));
                None
            });

        if let Err(error) = self.verifier.update_and_survey() {
            failures.push(format!("the earlier backups cannot be examined: {error}"));
        }
        let is_verifying = self.verifier.period.is_some();
        if let Err(error) = self.verifier.ledger.save(&self.repository.client)
            && is_verifying
        {
            failures.push(format!("the results of the verification cannot be recorded: {error}"));
        }
        // Otherwise dropping this run would save the ledger again.
        self.has_unsaved_results = false;

        let failure = failures.first().map(|failure| format!("the backup is stored, but {failure}"));
        Finished { deleted, verification: self.verifier.ledger.summary(is_verifying), failure }
    }

    fn delete_expired(&mut self, taken_ms: u64, keep: Duration) -> Result<Deleted, String> {
        // With the earlier of two clocks, one that is ahead cannot make backups expire.
        let cutoff_ms = taken_ms.min(self.lock.confirm()?).saturating_sub(keep.as_secs() * 1000);
        delete_before(self.repository, &self.times, cutoff_ms, &mut || self.lock.confirm().map(drop))
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        if self.has_unsaved_results {
            self.verifier.postpone_survey();
            // The caller already reports an error, and the next run can read the objects again.
            _ = self.verifier.ledger.save(&self.repository.client.limited_to(RECORD_WITHIN));
        }
    }
}
