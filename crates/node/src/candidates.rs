//! Candidate members for pops from large sets: the remainder of each set's last random window.

use kvorum_engine::TreeId;
use kvorum_model::TreeKey;
use parking_lot::Mutex;

/// How long candidates are used after they were read. Pops that are further apart choose independently.
const FRESH_MS: u64 = 20;
/// The initial expected size of a window. It doubles each time the candidates are used up.
const MEMBERS_MIN: usize = 4;
pub(crate) const MEMBERS_MAX: usize = 128;
/// The maximum number of candidates per set. Several clients may each have read a window.
const KEPT_MEMBERS_MAX: usize = 1_024;
const SETS_MAX: usize = 16;

/// The candidates of the sets that were popped last.
#[derive(Default)]
pub(crate) struct Candidates(Mutex<Vec<Pool>>);

/// Identifies a set by its tree and the key prefix of its members.
pub(crate) type Set<'k> = (TreeId, &'k [u8]);

struct Pool {
    tree: TreeId,
    prefix: TreeKey,
    read_ms: u64,
    /// The expected size of the next window.
    members: usize,
    keys: Vec<TreeKey>,
}

/// The next step of a pop.
pub(crate) enum Next {
    Key(TreeKey),
    /// Read a window of this many members.
    Read(usize),
    /// There was no recent pop from this set.
    Alone,
}

impl Pool {
    fn is_of(&self, (tree, prefix): Set<'_>) -> bool {
        self.tree == tree && *self.prefix == *prefix
    }
}

impl Candidates {
    pub(crate) fn next(&self, set: Set<'_>, now_ms: u64) -> Next {
        let mut pools = self.0.lock();
        pools.retain(|pool| now_ms.abs_diff(pool.read_ms) <= FRESH_MS);
        if let Some(pool) = pools.iter_mut().find(|pool| pool.is_of(set)) {
            return pool.keys.pop().map_or(Next::Read(pool.members), Next::Key);
        }
        pool_of(&mut pools, set, now_ms);
        Next::Alone
    }

    /// Adds candidates that were just read.
    pub(crate) fn keep(&self, set: Set<'_>, now_ms: u64, keys: Vec<TreeKey>) {
        if let Some(pool) = pool_of(&mut self.0.lock(), set, now_ms) {
            (pool.read_ms, pool.members) = (now_ms, (pool.members * 2).min(MEMBERS_MAX));
            pool.keys.extend(keys);
            pool.keys.truncate(KEPT_MEMBERS_MAX);
        }
    }
}

/// Returns the pool of a set, creating it if there is room for another one.
fn pool_of<'p>(pools: &'p mut Vec<Pool>, set: Set<'_>, now_ms: u64) -> Option<&'p mut Pool> {
    if pools.len() < SETS_MAX && !pools.iter().any(|pool| pool.is_of(set)) {
        let (tree, prefix) = (set.0, set.1.into());
        pools.push(Pool { tree, prefix, read_ms: now_ms, members: MEMBERS_MIN, keys: Vec::new() });
    }
    pools.iter_mut().find(|pool| pool.is_of(set))
}
