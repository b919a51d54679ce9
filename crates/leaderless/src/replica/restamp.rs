//! Versions that a wrong clock gave are moved back, once it is right again.

use super::*;

/// Entries that are moved by one batch.
const MOVED_AT_ONCE: usize = 256;

/// How versions are moved.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VersionShift {
    /// Those above this one.
    pub(crate) above: u64,
    /// By so much.
    pub(crate) back: u64,
}

impl LeaderlessReplica {
    /// Versions above this one were given by a wrong clock: whatever is written now is newer. `u64::MAX`: there are none.
    pub(crate) fn set_wrong_above(&self, version: u64) {
        self.wrong_above.store(version, Release);
    }

    /// The version that was found of a key, unless a wrong clock gave it: then `batch` retracts it.
    pub(super) fn without_wrong_version(
        &self,
        key: &[u8],
        tree: &Tree,
        found: Option<FoundVersion>,
        batch: &mut Batch,
    ) -> Option<FoundVersion> {
        let found = found?;
        if found.version <= self.wrong_above.load(Acquire) {
            return Some(found);
        }
        with_user_key(key, |key| batch.retract(tree, key, found.version));
        None
    }

    /// Corrects the versions of entries. They keep their order, and stay above what was written
    /// before the clock was wrong. Answers the highest version that needed no correction. Waits for
    /// the disk.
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
                self.move_back(tree, &wrong, shift)?;
                self.changed(index);
            }
        }
        Ok(highest)
    }

    fn move_back(&self, tree: &Tree, keys: &[Bytes], shift: VersionShift) -> Result<(), Refusal> {
        for key in keys {
            // Read once more, by itself: a large value is in memory alone.
            let found = tree.get(key, &View::newest())?.filter(|found| found.version > shift.above);
            let Some(found) = found else { continue };
            let (is_value, version) = (found.is_value(), found.version - shift.back);
            let attributes = Attributes { expires_at: found.expires_at, tag: found.tag };
            let mut batch = Batch::new();
            // However old it is: it was not deleted.
            batch.take_over();
            batch.retract(tree, key, found.version);
            if is_value {
                batch.put(tree, key, version, &found.value, attributes);
            } else {
                batch.delete(tree, key, version, attributes);
            }
            // If this is lost, it is found once more.
            drop(self.store.write_waiting(&batch, SAFE)?);
        }
        Ok(())
    }
}
