//! Scans of a part of a large set for the [candidates](crate::candidates) of pops, on a thread that may wait for the disk.

use crate::candidates::MEMBERS_MAX;
use crate::local_store::LocalStore;
use kvorum_engine::{Direction, Tree, View};
use kvorum_model::TreeKey;

/// The maximum number of members read from a window.
pub(super) const READ_MEMBERS_MAX: usize = 2 * MEMBERS_MAX;

/// The scan of a window that is not in memory or has too many tombstones for a network thread. Unlike other
/// prefetched data, its candidates stay useful after another client writes to the collection.
#[derive(Debug)]
pub(crate) struct WindowScan {
    pub(super) tree: Tree,
    /// The key prefix of the set's members.
    pub(super) prefix: TreeKey,
    pub(super) low: TreeKey,
    pub(super) high: TreeKey,
    pub(super) seed: u64,
}

impl WindowScan {
    /// Adds the members of the window to the candidates. Blocks.
    pub(crate) fn run(&self, local: &LocalStore) -> kvorum_catalog::Result<()> {
        let (range, mut keys) = (&self.low[..]..&self.high[..], Vec::new());
        for pair in self.tree.range(range, &View::newest(), Direction::Forward)?.take(READ_MEMBERS_MAX) {
            let (key, found) = pair?;
            if !found.value.is_empty() {
                // The member has a long name, which is stored in its value.
                return Ok(());
            }
            keys.push(TreeKey::from_slice(&key));
        }
        fastrand::Rng::with_seed(self.seed).shuffle(&mut keys);
        local.tools().candidates.keep((self.tree.id(), &self.prefix), local.time.now(), keys);
        Ok(())
    }
}
