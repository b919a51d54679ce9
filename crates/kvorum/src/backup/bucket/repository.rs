//! Names, lists and reads the manifests under a prefix.

use super::client::{Client, Supervisor};
use super::files::FileId;
use super::ledger::Ledger;
use crate::backup::encryption::MAGIC;
use crate::settings::backup::{BackupSettings, BucketUrl, show_time};
use jiff::Timestamp;
use kvorum_node::backup::{Page, Verification};
use std::collections::BTreeSet;
use std::sync::Arc;

const BACKUPS: &str = "backups/";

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

/// What the next backup needs to know of the earlier ones.
pub(crate) struct Previous {
    /// The id of their store or cluster.
    pub(crate) owner: String,
    pub(crate) is_encrypted: bool,
    /// The index of the newest intact manifest, if there is one.
    pub(crate) index: Option<Page>,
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

    /// Lists the times of the backups, from the names of their manifests. Also notes an object among them whose name is
    /// not a time.
    pub(crate) fn backups(&self) -> Result<BackupList, String> {
        let mut list = BackupList::default();
        self.client.list(BACKUPS, &mut |name, _| {
            let time = name.parse::<Timestamp>().ok().and_then(|time| time.as_millisecond().try_into().ok());
            // Only the exact spelling that Kvorum writes counts, because a manifest is later found by its time.
            match time.filter(|time| page_name(*time).strip_prefix(BACKUPS) == Some(name)) {
                Some(time) => list.times.extend([time]),
                // These are a directory marker and the objects of a nested prefix.
                None if name.is_empty() || name.contains('/') => {}
                None => list.unknown = Some(format!("{BACKUPS}{}", name.escape_debug())),
            }
        })?;
        Ok(list)
    }

    pub(super) fn url_of(&self, id: FileId) -> String {
        format!("{}/{}", self.url(), id.name())
    }

    /// Returns what the last backup has recorded about the state of the objects.
    pub(crate) fn verification(&self, is_verifying: bool) -> Result<Option<Verification>, String> {
        Ok(Ledger::load(&self.client)?.map(|ledger| ledger.summary(is_verifying)))
    }

    /// Reads a manifest. The outer error is a failed request, and the inner one a missing or damaged manifest.
    pub(crate) fn manifest(&self, taken_ms: u64) -> Result<Result<Manifest, String>, String> {
        let name = page_name(taken_ms);
        let unreadable = |reason: &str| Err(format!("cannot read {}/{name}: {reason}", self.url()));
        let Some(found) = self.client.find(&name)? else { return Ok(unreadable("it no longer exists")) };

        // A plain file list comes first. In an encrypted backup it is only an index, whose `program` is `SEALED`, and the
        // encrypted manifest follows it, starting with `MAGIC`.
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

    /// Returns the owner of the backups that were taken at `times`, whether they are encrypted, and the newest intact index.
    /// Returns `None` if there are no backups. A damaged manifest does not stop further backups, unless none shows the
    /// owner of the prefix any more.
    pub(crate) fn previous(&self, times: &BTreeSet<u64>) -> Result<Option<Previous>, String> {
        let mut damage = String::new();
        for taken_ms in times.iter().rev() {
            match self.manifest(*taken_ms)? {
                Ok(Manifest { index, sealed }) => {
                    let owner = index.store_id.clone();
                    return Ok(Some(Previous { owner, is_encrypted: sealed.is_some(), index: Some(index) }));
                }
                Err(reason) => damage = reason,
            }
        }

        // No manifest is intact, so look for the owner in what remains of the newest one.
        let Some(newest_ms) = times.last() else { return Ok(None) };
        let body = self.client.find(&page_name(*newest_ms))?.map(|object| object.body).unwrap_or_default();
        let text = String::from_utf8_lossy(&body);
        let Some(owner) = text.lines().find_map(|line| line.strip_prefix("store ")) else {
            return Err(format!(
                "{damage}, so the owner of the prefix is unknown: delete that object, or choose another prefix"
            ));
        };

        let is_encrypted = body.windows(MAGIC.len()).any(|part| part == MAGIC);
        Ok(Some(Previous { owner: owner.escape_debug().take(100).collect(), is_encrypted, index: None }))
    }

    /// Fails unless the `owner` of a stored backup is the store or cluster `id`.
    pub(crate) fn require_owner(&self, owner: &str, id: &str) -> Result<(), String> {
        let url = self.url();
        if owner != id {
            return Err(format!(
                "{url} holds backups of {owner}, but this one is of {id}: choose another prefix"
            ));
        }
        Ok(())
    }

    /// Returns the manifest of the newest backup up to `at_ms`. Without `at_ms`, it selects the oldest backup taken after
    /// `moment_ms`, the time to which the data is to be restored. If there is no such time or backup, it selects the newest.
    pub(crate) fn select(&self, at_ms: Option<u64>, moment_ms: Option<u64>) -> Result<Manifest, String> {
        let times = self.backups()?.times;
        let url = self.url();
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
