//! Scans of a part of a large set for the [candidates](crate::cache::candidates) of pops, on a thread that may wait
//! for the disk.

use crate::cache::candidates::MEMBERS_MAX;
use crate::local_store::LocalStore;
use kvorum_engine::{Direction, Tree, View};
use kvorum_model::TreeKey;

/// The maximum number of members read from a window, the random range of a set that is scanned for pop
/// candidates.
pub(crate) const READ_MEMBERS_MAX: usize = 2 * MEMBERS_MAX;

/// The scan of a random range of a set for members to pop, when that range is not in memory or has too many
/// tombstones for a network thread. Unlike other prefetched data, the members found stay useful after another
/// client writes to the set.
#[derive(Debug)]
pub struct WindowScan {
    pub(crate) tree: Tree,
    /// The key prefix of the set's members.
    pub(crate) prefix: TreeKey,
    pub(crate) low: TreeKey,
    pub(crate) high: TreeKey,
    pub(crate) seed: u64,
}

impl WindowScan {
    /// Scans the range and caches its members as candidates for pops. Blocks.
    pub(crate) fn run(&self, local: &LocalStore) -> kvorum_catalog::Result<()> {
        let range = &self.low[..]..&self.high[..];
        let mut keys = Vec::new();
        for pair in self.tree.range(range, &View::newest(), Direction::Forward)?.take(READ_MEMBERS_MAX) {
            let (key, found) = pair?;
            if !found.value.is_empty() {
                // Only keys are cached for pops, but this member has a long name, which is stored in its
                // value. Cache nothing.
                return Ok(());
            }
            keys.push(TreeKey::from_slice(&key));
        }

        fastrand::Rng::with_seed(self.seed).shuffle(&mut keys);
        local.candidates.keep((self.tree.id(), &self.prefix), local.time.now(), keys);
        Ok(())
    }
}
