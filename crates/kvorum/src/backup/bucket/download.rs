//! Reads the files of one backup.

use super::files::{FileId, FileList};
use super::ranges::read_object;
use super::repository::{Manifest, Repository};
use crate::backup::encryption::Identities;
use crate::backup::stream::{ChunkReader, ShowProgress, read_file};
use crate::settings::Settings;
use kvorum_node::backup::{BackupFile, FileSource, Page};
use std::cell::RefCell;
use std::io::{BufReader, Read};

/// One backup in a bucket.
pub(crate) struct Download {
    pub(crate) repository: Repository,
    pub(crate) page: Page,
    /// The object of each file of `page`.
    objects: Vec<BackupFile>,
    stored: FileList,
    identities: Option<Identities>,
    bytes_per_second: u64,
    /// The request for the current file that has failed, if any.
    failure: RefCell<Option<String>>,
}

impl Download {
    /// Prepares the reading of the backup that `manifest` describes: decrypts its file list if it is encrypted, and lists
    /// the objects in the bucket.
    pub(crate) fn open(
        settings: &Settings,
        repository: Repository,
        manifest: Manifest,
    ) -> Result<Download, String> {
        let mut page = manifest.index.clone();
        let mut identities = None;
        if let Some(sealed) = manifest.sealed {
            let keys = identities.insert(Identities::read(settings.backup.identity_file.as_deref())?);
            page = Page::read(&mut BufReader::new(keys.open(&sealed[..])?))
                .map_err(|error| format!("cannot decrypt the backup: {error}; if its manifest is damaged, --at selects an earlier one"))?;
        }

        // The plain index names the objects in the same order in which `page` lists the files.
        let objects = manifest.index.files;
        if objects.len() != page.files.len() {
            return Err("the two file lists of the backup differ".to_owned());
        }
        Ok(Download {
            stored: FileList::read(&repository.client)?,
            repository,
            page,
            objects,
            identities,
            bytes_per_second: settings.rates.backup,
            failure: RefCell::default(),
        })
    }

    /// Returns the name and the length of the object for a file. The length comes from the listing, because age's
    /// header has a random length at each upload. An object that is not listed is requested all the same.
    fn locate(&self, position: usize) -> Option<(FileId, u64)> {
        let object = self.objects.get(position)?;
        let listed = self.stored.current.get(&object.hash);
        Some(listed.map_or((FileId::first(object.hash), object.bytes), |file| (file.id, file.bytes)))
    }

    /// Reads all files, and describes those that are missing or damaged.
    ///
    /// Fails instead if a request has failed and the storage as a whole is unavailable.
    pub(crate) fn inspect(&self, show: ShowProgress<'_>) -> Result<Vec<String>, String> {
        let total = self.page.bytes();
        let mut done = 0;
        let mut count = |chunk: &[u8]| {
            done += chunk.len() as u64;
            show(done, total);
            Ok(())
        };

        let mut damages = Vec::new();
        for (position, (file, object)) in self.page.files.iter().zip(&self.objects).enumerate() {
            let damage = match self.stored.current.get(&object.hash) {
                None => "is missing".to_owned(),
                // The length of an encrypted object proves nothing, because it can differ at each upload.
                Some(stored) if self.identities.is_none() && stored.bytes != object.bytes => {
                    format!("has {} bytes instead of {}", stored.bytes, object.bytes)
                }
                Some(_) => {
                    let input = FileSource::open(self, position);
                    match input.and_then(|mut input| read_file(&mut input, file, &mut count)) {
                        Ok(()) => continue,
                        Err(error) if self.has_failed() => return Err(error),
                        Err(_) => match self.failure.take() {
                            Some(failure) => format!("cannot be read: {failure}"),
                            None => "does not match its hash".to_owned(),
                        },
                    }
                }
            };
            damages.push(format!("{} ({}) {damage}", self.place(position), file.name));
        }
        Ok(damages)
    }
}

impl FileSource for Download {
    /// Returns the decrypted contents of the file at `position` in the manifest. A failed request is remembered, so that
    /// an unavailable storage can be told from a damaged file.
    fn open(&self, position: usize) -> Result<Box<dyn Read + '_>, String> {
        let (id, bytes) = self.locate(position).ok_or("the backup has no such file")?;
        // A failure of the previous file must not be attributed to this one.
        self.failure.take();

        let ranges = read_object(&self.repository.client, id, bytes, self.bytes_per_second)
            .map(|range| range.map_err(|error| self.failure.borrow_mut().insert(error.into()).clone()));
        match &self.identities {
            Some(identities) => Ok(Box::new(identities.open(ChunkReader::new(ranges))?)),
            None => Ok(Box::new(ChunkReader::new(ranges))),
        }
    }

    fn has_failed(&self) -> bool {
        self.failure.borrow().is_some() && !self.repository.client.is_available()
    }

    fn place(&self, position: usize) -> String {
        self.locate(position).map(|(id, _)| self.repository.url_of(id)).unwrap_or_default()
    }
}
