//! Names, lists and reads the manifests and files under a prefix.

use super::client::{Client, Supervisor};
use crate::backup::encryption::MAGIC;
use crate::settings::backup::{BackupSettings, BucketUrl, show_time};
use jiff::Timestamp;
use kvorum_node::backup::Page;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const BACKUPS: &str = "backups/";
const FILES: &str = "files/";

/// The backups of one node or cluster in a bucket.
pub(crate) struct Repository {
    pub(super) client: Client,
}

/// The `program` in the index of an encrypted backup.
pub(super) const SEALED: &str = "age";

/// The stored description of a backup.
pub(crate) struct Manifest {
    /// The objects of the backup, which retention must know without a private key.
    pub(crate) index: Page,
    /// The real manifest, if the backup is encrypted. Otherwise that is the index.
    pub(crate) sealed: Option<Vec<u8>>,
}

/// A listing of the manifests.
#[derive(Default)]
pub(crate) struct BackupList {
    /// The times at which the backups were taken, in Unix milliseconds.
    pub(crate) times: BTreeSet<u64>,
    /// An object among the manifests whose name is not a time, such as a renamed manifest.
    pub(super) unknown: Option<String>,
}

/// Returns the name of a manifest. It has no colons, which some tools and file systems cannot copy.
pub(super) fn page_name(taken_ms: u64) -> String {
    format!("{BACKUPS}{}", show_time(taken_ms).replace(['-', ':'], ""))
}

pub(super) fn file_name(hash: u128) -> String {
    format!("{FILES}{hash:032x}")
}

impl Repository {
    /// Reads the keys, without contacting the storage.
    pub(crate) fn open(
        settings: &BackupSettings,
        url: &BucketUrl,
        supervisor: Arc<dyn Supervisor>,
    ) -> Result<Repository, String> {
        Ok(Repository { client: Client::new(settings, url, supervisor)? })
    }

    pub(crate) fn url(&self) -> &BucketUrl {
        &self.client.url
    }

    pub(crate) fn backups(&self) -> Result<BackupList, String> {
        let mut list = BackupList::default();
        self.client.list(BACKUPS, &mut |name, _| {
            let time = name.parse::<Timestamp>().ok().and_then(|time| time.as_millisecond().try_into().ok());
            match time.filter(|time| page_name(*time).strip_prefix(BACKUPS) == Some(name)) {
                Some(time) => list.times.extend([time]),
                // These are a directory marker and the objects of a nested prefix.
                None if name.is_empty() || name.contains('/') => {}
                None => list.unknown = Some(format!("{BACKUPS}{}", name.escape_debug())),
            }
        })?;
        Ok(list)
    }

    /// Returns the length of each stored file, by hash.
    pub(super) fn files(&self) -> Result<BTreeMap<u128, u64>, String> {
        let mut files = BTreeMap::new();
        self.client.list(FILES, &mut |name, bytes| {
            let hash = u128::from_str_radix(name, 16).ok().filter(|hash| format!("{hash:032x}") == name);
            files.extend(hash.map(|hash| (hash, bytes)));
        })?;
        Ok(files)
    }

    /// Reads a manifest. The outer error is a failed request, and the inner one a missing or damaged manifest.
    pub(crate) fn manifest(&self, taken_ms: u64) -> Result<Result<Manifest, String>, String> {
        let name = page_name(taken_ms);
        let unreadable = |reason: &str| Err(format!("cannot read {}/{name}: {reason}", self.url()));
        let Some(found) = self.client.find(&name)? else { return Ok(unreadable("it no longer exists")) };
        let mut rest = &found.body[..];
        Ok(match Page::read(&mut rest) {
            Ok(_) if !rest.is_empty() && !rest.starts_with(MAGIC) => {
                unreadable("it has data after its last line")
            }
            Ok(page) if page.taken_ms != taken_ms => unreadable("it describes a backup of another time"),
            Ok(index) if rest.is_empty() && index.program == SEALED => unreadable("it is truncated"),
            Ok(index) => Ok(Manifest { index, sealed: (!rest.is_empty()).then(|| rest.to_vec()) }),
            Err(error) => unreadable(&error.to_string()),
        })
    }

    /// Returns the newest intact manifest, so that a damaged one does not stop further backups. Fails if
    /// there are only damaged ones, because the owner of the prefix is then unknown.
    pub(crate) fn newest_readable(&self, times: &BTreeSet<u64>) -> Result<Option<Manifest>, String> {
        let mut outcome = Ok(None);
        for taken_ms in times.iter().rev() {
            outcome = self.manifest(*taken_ms)?.map(Some);
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    /// Fails unless a stored backup belongs to the store or cluster `id`.
    pub(crate) fn require_owner(&self, stored: &Page, id: &str) -> Result<(), String> {
        let (url, owner) = (self.url(), &stored.store_id);
        if owner != id {
            return Err(format!(
                "{url} holds backups of {owner}, but this one is of {id}: choose another prefix"
            ));
        }
        Ok(())
    }

    /// Returns the manifest of the newest backup, of the newest up to `at_ms`, or else of the oldest that contains `moment_ms`.
    pub(crate) fn select(&self, at_ms: Option<u64>, moment_ms: Option<u64>) -> Result<Manifest, String> {
        let (times, url) = (self.backups()?.times, self.url());
        // The clocks of the leaders may be up to a second behind the one that has dated a backup.
        let at_ms = at_ms.or_else(|| times.range(moment_ms? + 1000..).next().copied());
        match (times.range(..=at_ms.unwrap_or(u64::MAX)).next_back(), times.first()) {
            (Some(taken_ms), _) => self
                .manifest(*taken_ms)?
                .map_err(|damage| format!("{damage}; --at selects an earlier backup")),
            (None, Some(oldest)) => Err(format!("the oldest backup in {url} is from {}", show_time(*oldest))),
            (None, None) => Err(format!("{url} holds no backup")),
        }
    }
}
