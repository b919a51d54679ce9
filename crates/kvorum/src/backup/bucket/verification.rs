//! Reads stored objects back, so that damage is found while a node still has the file, and before a restore needs it.

use super::client::RequestError;
use super::files::{FileId, FileList, StoredFile};
use super::ledger::{Check, Ledger, State, digest_of};
use super::ranges::read_object;
use super::repository::{Manifest, Repository, page_name};
use crate::backup::encryption::MAGIC;
use crate::settings::backup::show_time;
use kvorum_node::backup::Hasher;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The resolution of the times that a storage reports, in milliseconds.
const CLOCK_STEP_MS: u64 = 1000;

/// The number of unreadable objects after which a run stops reading, because each may take minutes of retries.
const FAILURES_MAX: usize = 3;

/// The state of the verification during one backup.
pub(super) struct Verifier<'a> {
    repository: &'a Repository,
    pub(super) ledger: Ledger,
    /// The storage's time at the start of the backup, in Unix milliseconds.
    now_ms: u64,
    /// The time within which every object is read once, if any are read.
    pub(super) period: Option<Duration>,
    /// Whether an object has vanished or turned out damaged since the last survey.
    has_suspects: bool,
}

/// The result of reading a share of the objects.
#[derive(Default)]
pub(crate) struct ReadBack {
    pub(crate) objects: usize,
    pub(crate) bytes: u64,
    /// The URLs of the objects that are damaged.
    pub(crate) damaged: Vec<String>,
    /// The failed request that has ended the reading early.
    pub(crate) failure: Option<String>,
}

impl<'a> Verifier<'a> {
    /// Loads the record of earlier checks from the bucket, or starts a new one, and aligns it with the listed `files`.
    /// `newest_ms` is the time of the newest backup, if there is one.
    pub(super) fn load(
        repository: &'a Repository,
        files: &FileList,
        period: Option<Duration>,
        newest_ms: Option<u64>,
        now_ms: u64,
    ) -> Result<Verifier<'a>, String> {
        let new = || Ledger { verified_ms: newest_ms.unwrap_or(now_ms), ..Ledger::default() };
        let ledger = Ledger::load(&repository.client)?.unwrap_or_else(new);

        let mut verifier = Verifier { repository, ledger, now_ms, period, has_suspects: false };
        // An object that the ledger knows has vanished if it is not listed, so some backup may be incomplete.
        verifier.has_suspects = verifier.ledger.checks.keys().any(|id| !files.current.contains_key(&id.hash));
        verifier.align_ledger_with(files);
        Ok(verifier)
    }

    /// Gives the ledger one entry for each current object of a listing.
    fn align_ledger_with(&mut self, files: &FileList) {
        let mut checks = BTreeMap::new();
        for file in files.current.values() {
            let unread =
                Check { digest: None, since_ms: file.written_ms.min(self.now_ms), state: State::Intact };
            checks.insert(file.id, self.ledger.checks.get(&file.id).copied().unwrap_or(unread));
        }
        self.ledger.checks = checks;
    }

    pub(super) fn note_upload(&mut self, id: FileId, digest: u128) {
        let check = Check { digest: Some(digest), since_ms: self.now_ms, state: State::Intact };
        self.ledger.checks.insert(id, check);
    }

    pub(super) fn note_damage(&mut self, id: FileId) {
        if let Some(check) = self.ledger.checks.get_mut(&id) {
            check.state = State::Damaged;
            check.since_ms = self.now_ms;
        }
        self.has_suspects = true;
    }

    /// Reads the least recently verified objects. If a tenth of the period has passed since the last run, for example, it
    /// reads a tenth of all bytes. It stops early if the storage is unavailable, or if more than `FAILURES_MAX` objects
    /// cannot be read.
    pub(super) fn read_share(&mut self, files: &FileList, bytes_per_second: u64) -> ReadBack {
        let mut result = ReadBack::default();
        let Some(period) = self.period else { return result };

        let mut failures = 0;
        for file in self.due(files, period) {
            let is_intact = match self.read(file, bytes_per_second) {
                Ok(is_intact) => is_intact,
                // If the storage works otherwise, the failure means that this object is damaged.
                Err(_) if failures < FAILURES_MAX && self.repository.client.is_available() => {
                    failures += 1;
                    self.note_damage(file.id);
                    false
                }
                Err(error) => {
                    result.failure = Some(error.into());
                    break;
                }
            };

            result.objects += 1;
            result.bytes += file.bytes;
            if !is_intact {
                result.damaged.push(self.repository.url_of(file.id));
            }
        }

        self.ledger.verified_ms = self.now_ms;
        result
    }

    /// Returns the objects to read back in this run, least recently verified first: a share of all bytes that matches the
    /// elapsed share of `period`, and damaged objects that may have been rewritten since they were found.
    fn due<'f>(&self, files: &'f FileList, period: Duration) -> Vec<&'f StoredFile> {
        let check_of = |file: &StoredFile| self.ledger.checks.get(&file.id).copied();
        let mut oldest_first: Vec<&StoredFile> = files.current.values().collect();
        oldest_first.sort_by_key(|file| check_of(file).map(|check| check.since_ms));

        let total_bytes: u128 = oldest_first.iter().map(|file| u128::from(file.bytes)).sum();
        let elapsed_ms = u128::from(self.now_ms.saturating_sub(self.ledger.verified_ms));
        let mut budget = match period.as_millis() {
            period_ms if elapsed_ms >= period_ms => u128::MAX,
            period_ms => (total_bytes * elapsed_ms).div_ceil(period_ms),
        };

        oldest_first.retain(|file| {
            let is_in_share = budget > 0;
            budget = budget.saturating_sub(file.bytes.into());

            // `since_ms` is when the damage was found. The storage reports times only in steps of `CLOCK_STEP_MS`.
            let may_be_repaired = |check: Check| {
                check.state == State::Damaged && file.written_ms + CLOCK_STEP_MS > check.since_ms
            };
            is_in_share || check_of(file).is_some_and(may_be_repaired)
        });
        oldest_first
    }

    /// Reads an object, records the result, and returns whether it is intact. It is compared with the digest in the
    /// ledger, or else with the hash in its name. An encrypted object with no recorded digest cannot be checked, so it
    /// counts as unproven, and its digest is kept for later reads.
    fn read(&mut self, file: &StoredFile, bytes_per_second: u64) -> Result<bool, RequestError> {
        let mut hasher = Hasher::new();
        let mut is_encrypted = None;
        for range in read_object(&self.repository.client, file.id, file.bytes, bytes_per_second) {
            let range = range?;
            is_encrypted.get_or_insert(range.starts_with(MAGIC));
            hasher.update(&range);
        }

        let found = hasher.finish();
        let earlier = self.ledger.checks.get(&file.id).and_then(|check| Some((check.digest?, check.state)));
        let (expected, state_if_equal) = match earlier {
            Some((digest, State::Intact)) => (digest, State::Intact),
            // A digest other than the name is that of an encrypted object, which a match does not prove
            // intact.
            Some((digest, _)) if digest != file.id.hash => (digest, State::Unproven),
            _ if is_encrypted == Some(true) => (found, State::Unproven),
            _ => (file.id.hash, State::Intact),
        };

        let state = if found == expected { state_if_equal } else { State::Damaged };
        self.ledger.checks.insert(file.id, Check { digest: Some(expected), since_ms: self.now_ms, state });
        self.has_suspects |= state == State::Damaged;
        Ok(state != State::Damaged)
    }

    /// Makes the next backup examine all manifests, if this one has found damage and failed before it could.
    pub(super) fn postpone_survey(&mut self) {
        if self.has_suspects {
            self.ledger.surveyed_ms = 0;
        }
    }

    /// Brings the ledger up to date after a backup and its retention. It also reads all manifests to find out which
    /// backups are incomplete (a survey), once in each period and whenever damage is suspected or known.
    pub(super) fn update_and_survey(&mut self) -> Result<(), String> {
        let files = FileList::read(&self.repository.client)?;
        self.align_ledger_with(&files);

        let elapsed = Duration::from_millis(self.now_ms.saturating_sub(self.ledger.surveyed_ms));
        let is_due = self.period.is_some_and(|period| elapsed >= period);
        if is_due || self.has_suspects || self.ledger.damage.is_some() {
            // If the survey fails, the next backup repeats it.
            self.ledger.surveyed_ms = 0;
            self.ledger.damage = self.survey(&files)?;
            self.ledger.surveyed_ms = self.now_ms;
        }
        Ok(())
    }

    /// Reads all manifests, and describes the backups whose manifest is damaged or that lack an intact object. Returns
    /// `None` if all are complete. The ledger also forgets the digests of manifests that no longer exist.
    fn survey(&mut self, files: &FileList) -> Result<Option<String>, String> {
        let mut affected = BTreeSet::new();
        let mut example = None;
        let times = self.repository.backups()?.times;
        self.ledger.manifests.retain(|taken_ms, _| times.contains(taken_ms));

        for taken_ms in times {
            let defect = match self.repository.manifest(taken_ms)? {
                Ok(manifest) if self.has_changed(&manifest) => {
                    Some(format!("{}/{} is damaged", self.repository.url(), page_name(taken_ms)))
                }
                Ok(manifest) => manifest.index.files.iter().find_map(|file| self.defect(files, file.hash)),
                Err(damage) => Some(damage),
            };
            if defect.is_some() {
                affected.insert(taken_ms);
                example = defect;
            }
        }

        let (Some(first), Some(last), Some(example)) = (affected.first(), affected.last(), example) else {
            return Ok(None);
        };
        let backups = match affected.len() {
            1 => format!("the backup of {} is", show_time(*first)),
            count => format!("{count} backups from {} to {} are", show_time(*first), show_time(*last)),
        };
        Ok(Some(format!("{backups} incomplete: {example}").replace(char::is_control, " ")))
    }

    /// Returns whether the encrypted part of a manifest differs from its upload. The plain part has its own checksum.
    fn has_changed(&self, manifest: &Manifest) -> bool {
        let recorded = self.ledger.manifests.get(&manifest.index.taken_ms);
        recorded.is_some_and(|digest| manifest.sealed.as_deref().map(digest_of) != Some(*digest))
    }

    /// Describes the object with this hash if it is missing or known to be damaged, and returns `None` otherwise.
    fn defect(&self, files: &FileList, hash: u128) -> Option<String> {
        match files.current.get(&hash) {
            None => Some(format!("{} is missing", self.repository.url_of(FileId::first(hash)))),
            Some(file) if self.ledger.state_of(file.id) == State::Damaged => {
                Some(format!("{} is damaged", self.repository.url_of(file.id)))
            }
            Some(_) => None,
        }
    }
}
