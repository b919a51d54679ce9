//! Reads the files of a backup in parallel ranges, so that a failed request repeats little.

use super::client::{PART_BYTES, PARTS_AT_ONCE};
use super::repository::{Manifest, Repository, file_name};
use crate::backup::encryption::Identities;
use crate::backup::stream::{ChunkReader, ShowProgress, read_file};
use crate::settings::Settings;
use bytes::Bytes;
use kvorum_node::backup::{BackupFile, Page};
use kvorum_node::operations::pause_after;
use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{BufReader, Read};

/// One backup in a bucket.
pub(crate) struct Download {
    pub(crate) repository: Repository,
    pub(crate) page: Page,
    /// The object of each file of `page`.
    objects: Vec<BackupFile>,
    identities: Option<Identities>,
    bytes_per_second: u64,
    /// Whether a request has failed, which says nothing about the state of its object.
    has_failed: Cell<bool>,
}

impl Download {
    pub(crate) fn open(
        settings: &Settings,
        repository: Repository,
        manifest: Manifest,
    ) -> Result<Download, String> {
        let (mut page, mut identities) = (manifest.index.clone(), None);
        if let Some(sealed) = manifest.sealed {
            let keys = identities.insert(Identities::read(settings.backup.identity_file.as_deref())?);
            page = Page::read(&mut BufReader::new(keys.open(&sealed[..])?))
                .map_err(|error| format!("cannot decrypt the backup: {error}"))?;
        }
        let mut objects = manifest.index.files;
        if identities.is_some() {
            // The header of age has a random length, which changes when a lost object is uploaded again.
            let stored = repository.files()?;
            objects
                .iter_mut()
                .for_each(|object| object.bytes = stored.get(&object.hash).copied().unwrap_or(object.bytes));
        }
        if objects.len() != page.files.len() {
            return Err("the two file lists of the backup differ".to_owned());
        }
        Ok(Download {
            repository,
            page,
            objects,
            identities,
            bytes_per_second: settings.rates.backup,
            has_failed: Cell::default(),
        })
    }

    /// Returns the contents of a file, given its position in the manifest. The reader has to verify its hash.
    pub(crate) fn file(&self, position: usize) -> Result<Box<dyn Read + '_>, String> {
        let object = self.objects.get(position).ok_or("the backup has no such file")?;
        let stored =
            ChunkReader::new(self.ranges(object).inspect(|range| self.has_failed.set(range.is_err())));
        match &self.identities {
            Some(identities) => Ok(Box::new(identities.open(stored)?)),
            None => Ok(Box::new(stored)),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the pause is the rate limit")]
    fn ranges(&self, object: &BackupFile) -> impl Iterator<Item = Result<Bytes, String>> {
        let mut requests = (0..object.bytes).step_by(PART_BYTES as usize).map(move |start| {
            let (client, name, length) = (
                self.repository.client.clone(),
                file_name(object.hash),
                PART_BYTES.min(object.bytes - start),
            );
            std::thread::sleep(pause_after(length, self.bytes_per_second));
            std::thread::spawn(move || match client.get(&name, Some(&(start..start + length)))?.body {
                body if body.len() as u64 == length => Ok(body),
                body => Err(format!(
                    "a range of {}/{name} has {} bytes instead of {length}",
                    client.url,
                    body.len()
                )),
            })
        });
        let mut running = VecDeque::new();
        std::iter::from_fn(move || {
            running.extend(requests.by_ref().take(PARTS_AT_ONCE - running.len()));
            Some(
                running
                    .pop_front()?
                    .join()
                    .unwrap_or_else(|_| Err("the download of a range has crashed".to_owned())),
            )
        })
    }

    /// Reads all files, and describes those that are missing or damaged.
    pub(crate) fn inspect(&self, show: ShowProgress<'_>) -> Result<Vec<String>, String> {
        let (stored, total) = (self.repository.files()?, self.page.bytes());
        let (mut damages, mut done) = (Vec::new(), 0);
        let mut count = |chunk: &[u8]| {
            done += chunk.len() as u64;
            show(done, total);
            Ok(())
        };
        for (position, (file, object)) in self.page.files.iter().zip(&self.objects).enumerate() {
            let damage = match stored.get(&object.hash) {
                None => "is missing".to_owned(),
                Some(bytes) if *bytes != object.bytes => {
                    format!("has {bytes} bytes instead of {}", object.bytes)
                }
                Some(_) => {
                    match self.file(position).and_then(|mut input| read_file(&mut input, file, &mut count)) {
                        Ok(()) => continue,
                        Err(error) if self.has_failed.get() => return Err(error),
                        Err(_) => "does not match its hash".to_owned(),
                    }
                }
            };
            damages.push(format!(
                "{}/{} ({}) {damage}",
                self.repository.url(),
                file_name(object.hash),
                file.name
            ));
        }
        Ok(damages)
    }
}
