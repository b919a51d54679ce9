//! Candidate members for pops from large sets: the unused members of each set's last *window*, a randomly
//! chosen range of members that was read in one scan.

use kvorum_engine::TreeId;
use kvorum_model::TreeKey;
use parking_lot::Mutex;

/// How long the members that were read ahead for random pops (`SPOP`) stay usable. Pops that are further
/// apart choose their members independently.
const FRESH_MS: u64 = 20;
/// The expected number of members in the first window (the random range that is scanned for candidates). It
/// doubles each time the candidates are used up.
const MEMBERS_MIN: usize = 4;
pub(crate) const MEMBERS_MAX: usize = 128;
/// The maximum number of members that are cached for random pops from one set. It exceeds the size of one
/// scan, because several clients may each have scanned a range of the set.
const KEPT_MEMBERS_MAX: usize = 1_024;
const SETS_MAX: usize = 16;

/// The members that were read ahead for random pops (`SPOP`), for each of the sets that were popped most
/// recently.
#[derive(Default)]
pub(crate) struct Candidates(Mutex<Vec<Pool>>);

/// Identifies a set by its tree and the key prefix of its members.
pub(crate) type Set<'k> = (TreeId, &'k [u8]);

struct Pool {
    tree: TreeId,
    prefix: TreeKey,
    read_ms: u64,
    /// The expected number of members in the next random range of the set that is scanned for members to pop.
    members: usize,
    keys: Vec<TreeKey>,
}

/// The next step of a pop.
pub(crate) enum Next {
    Key(TreeKey),
    /// Scan a random range of the set that is expected to hold this many members.
    Read(usize),
    /// There was no recent pop from this set.
    NoRecentPop,
}

impl Pool {
    fn is_of(&self, (tree, prefix): Set<'_>) -> bool {
        self.tree == tree && *self.prefix == *prefix
    }
}

impl Candidates {
    /// Takes the next member that was read ahead for a random pop from `set`, or returns how many to read if none is
    /// left. Without a recent pop from the set, it only creates an empty pool, so that a pop soon afterwards reads ahead.
    pub(crate) fn next(&self, set: Set<'_>, now_ms: u64) -> Next {
        let mut pools = self.0.lock();
        // Pops that are further apart must choose their members independently.
        pools.retain(|pool| now_ms.abs_diff(pool.read_ms) <= FRESH_MS);

        if let Some(pool) = pools.iter_mut().find(|pool| pool.is_of(set)) {
            return match pool.keys.pop() {
                Some(key) => Next::Key(key),
                None => Next::Read(pool.members),
            };
        }

        get_or_create_pool(&mut pools, set, now_ms);
        Next::NoRecentPop
    }

    /// Caches members of `set` that were just read, for later random pops to use, and doubles the size of the next
    /// read.
    pub(crate) fn keep(&self, set: Set<'_>, now_ms: u64, keys: Vec<TreeKey>) {
        if let Some(pool) = get_or_create_pool(&mut self.0.lock(), set, now_ms) {
            pool.read_ms = now_ms;
            pool.members = (pool.members * 2).min(MEMBERS_MAX);
            pool.keys.extend(keys);
            pool.keys.truncate(KEPT_MEMBERS_MAX);
        }
    }
}

/// Returns the members that are cached for random pops (`SPOP`) from `set`. Creates an empty pool for the set
/// if there is none and the limit on pools allows it.
fn get_or_create_pool<'p>(pools: &'p mut Vec<Pool>, set: Set<'_>, now_ms: u64) -> Option<&'p mut Pool> {
    if pools.len() < SETS_MAX && !pools.iter().any(|pool| pool.is_of(set)) {
        let (tree, prefix) = set;
        let prefix = prefix.into();
        pools.push(Pool { tree, prefix, read_ms: now_ms, members: MEMBERS_MIN, keys: Vec::new() });
    }
    pools.iter_mut().find(|pool| pool.is_of(set))
}
