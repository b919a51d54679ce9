//! Members of large sets that the next pops choose among: what is left of the last random window of each.

use kvorum_engine::TreeId;
use kvorum_model::TreeKey;
use parking_lot::Mutex;

/// Candidates are used for so long after they were read. Pops that are further apart choose independently of each other.
const FRESH_MS: u64 = 20;
/// Members that a window is expected to have: twice as many each time that they were used up.
const MEMBERS_MIN: usize = 4;
pub(crate) const MEMBERS_MAX: usize = 128;
/// Several clients may have waited for a window each. Beyond this their members are left out.
const KEPT_MEMBERS_MAX: usize = 1_024;
const SETS_MAX: usize = 16;

/// The candidates of the sets that were popped last.
#[derive(Default)]
pub(crate) struct Candidates(Mutex<Vec<Pool>>);

/// A tree, and what the keys of a set's members begin with in it.
pub(crate) type Set<'k> = (TreeId, &'k [u8]);

struct Pool {
    tree: TreeId,
    prefix: TreeKey,
    read_ms: u64,
    /// Of the next window.
    members: usize,
    keys: Vec<TreeKey>,
}

/// What a pop is to do.
pub(crate) enum Next {
    Key(TreeKey),
    /// So many are to be read.
    Read(usize),
    /// No pop came shortly before.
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

    /// These were read now.
    pub(crate) fn keep(&self, set: Set<'_>, now_ms: u64, keys: Vec<TreeKey>) {
        if let Some(pool) = pool_of(&mut self.0.lock(), set, now_ms) {
            (pool.read_ms, pool.members) = (now_ms, (pool.members * 2).min(MEMBERS_MAX));
            pool.keys.extend(keys);
            pool.keys.truncate(KEPT_MEMBERS_MAX);
        }
    }
}

/// The pool of a set, which is begun if there is space for another one.
fn pool_of<'p>(pools: &'p mut Vec<Pool>, set: Set<'_>, now_ms: u64) -> Option<&'p mut Pool> {
    if pools.len() < SETS_MAX && !pools.iter().any(|pool| pool.is_of(set)) {
        let (tree, prefix) = (set.0, set.1.into());
        pools.push(Pool { tree, prefix, read_ms: now_ms, members: MEMBERS_MIN, keys: Vec::new() });
    }
    pools.iter_mut().find(|pool| pool.is_of(set))
}
