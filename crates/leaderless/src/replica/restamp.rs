//! Moves the versions issued by a wrong clock back in time, once the clock is correct again.

use super::*;
use std::collections::{BTreeMap, BTreeSet};

/// The number of entries with versions from a wrong clock that are collected for correction at a time.
const MOVED_AT_ONCE: usize = 256;

/// A correction that moves the versions issued by a wrong clock back in time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VersionShift {
    /// The version above which entries were written under the wrong clock and are corrected.
    pub(crate) above: u64,
    /// The amount to subtract from each version that the wrong clock issued.
    pub(crate) back: u64,
}

impl VersionShift {
    /// Returns what each of the versions of one key is after the correction. A version is moved back by less than the
    /// shift if it would otherwise pass an earlier one, whose write it has replaced.
    fn corrections(self, versions: BTreeSet<u64>) -> BTreeMap<u64, u64> {
        let mut corrections = BTreeMap::new();
        let mut previous = 0;
        for version in versions {
            let is_wrong = version > self.above;
            let corrected =
                if is_wrong { version.saturating_sub(self.back).max(previous + 1) } else { version };
            corrections.insert(version, corrected);
            previous = corrected;
        }
        corrections
    }
}

impl LeaderlessReplica {
    /// Declares that versions above `version` come from a wrong clock, so that any new write replaces them.
    /// `u64::MAX` means that there are none.
    pub(crate) fn set_wrong_above(&self, version: u64) {
        self.wrong_above.store(version, Release);
    }

    /// Returns whether a version has been declared to come from a wrong clock.
    pub(super) fn is_wrong(&self, version: u64) -> bool {
        version > self.wrong_above.load(Acquire)
    }

    /// Returns the highest version that was written since the last call, or 0.
    pub(crate) fn take_highest_written(&self) -> u64 {
        self.highest_written.swap(0, Acquire)
    }

    /// Returns `found`, unless its version comes from a wrong clock. In that case, adds the retractions of all such
    /// versions of the key to `batch`, and returns the version that they uncover.
    pub(super) fn retract_wrong_versions(
        &self,
        key: &[u8],
        tree: &Tree,
        mut found: Option<FoundVersion>,
        batch: &mut Batch,
    ) -> Result<Option<FoundVersion>, Refusal> {
        let mut wrong = Vec::new();
        while let Some(FoundVersion { version, .. }) = found
            && self.is_wrong(version)
        {
            wrong.insert(0, version);
            with_user_key(key, |key| batch.retract(tree, key, version));
            found = with_user_key(key, |key| tree.version_of(key, &View::newest().hiding(&wrong)))?;
        }
        Ok(found)
    }

    /// Moves back all versions above `shift.above`, which a clock that was ahead has issued. Those of each key keep their
    /// order, and stay above its versions that need no correction. Returns the highest version that is left. Blocks on
    /// disk I/O.
    pub(crate) fn restamp(&self, shift: VersionShift) -> Result<u64, Refusal> {
        let mut highest = 0;
        for (index, tree) in (0..).zip(&self.trees) {
            let mut from = Bound::Included(user_key(b""));
            loop {
                let bounds = (from.as_ref().map(Vec::as_slice), Bound::Excluded(USER_KEYS_END));
                let range =
                    tree.range(bounds, &View::newest(), Direction::Forward)?.with_tombstones().keys_only();
                let mut wrong = Vec::new();
                for entry in range {
                    let (key, found) = entry?;
                    if found.version <= shift.above {
                        highest = highest.max(found.version);
                        continue;
                    }
                    wrong.push(key);
                    if wrong.len() == MOVED_AT_ONCE {
                        break;
                    }
                }

                let Some(last) = wrong.last() else { break };
                from = Bound::Excluded(last.to_vec());
                for key in &wrong {
                    highest = highest.max(self.move_back(tree, key, shift)?);
                }
                self.count_change(index);
            }
        }
        Ok(highest)
    }

    /// Replaces a key's versions from a wrong clock (those above `shift.above`) by the newest of them, moved back, and
    /// returns the key's version. The key is read again, so that only one large value is in memory at a time.
    fn move_back(&self, tree: &Tree, key: &[u8], shift: VersionShift) -> Result<u64, Refusal> {
        // The stored key is the user's key behind a prefix of one byte.
        let plain_key = &key[1..];
        let _stripe = self.lock_stripe(plain_key);

        let Some(found) = tree.get(key, &View::newest())? else { return Ok(0) };
        if found.version <= shift.above {
            return Ok(found.version);
        }

        // Collect the versions whose order the correction must keep: those in the record of siblings, the entry's own,
        // and the newest correct one below it.
        let mut versions = self.siblings(plain_key)?.versions();
        versions.insert(found.version);

        // Retracting only the newest version could uncover an older one that is in the future too.
        let mut wrong = vec![found.version];
        while let Some(older) = tree.version_of(key, &View::newest().hiding(&wrong))? {
            if older.version <= shift.above {
                versions.insert(older.version);
                break;
            }
            wrong.insert(0, older.version);
        }

        let corrections = shift.corrections(versions);
        let correct = |version| corrections.get(&version).copied().unwrap_or(version);
        let version = correct(found.version);
        if version == found.version {
            return Ok(version);
        }

        let attributes = Attributes { expires_at: found.expires_at, tag: found.tag };
        let mut batch = Batch::new();
        // The entry was not deleted, so accept it even if its corrected version is older than purged
        // tombstones.
        batch.take_over();
        for wrong_version in wrong {
            batch.retract(tree, key, wrong_version);
        }

        if found.is_value() {
            batch.put(tree, key, version, &found.value, attributes);
        } else {
            batch.delete(tree, key, version, attributes);
        }
        self.move_siblings_back(plain_key, correct, &mut batch)?;

        // If this write is lost, the wrong version is found and corrected again.
        drop(self.store.write_waiting(&batch, SUBMIT_DURABILITY)?);
        Ok(version)
    }
}
