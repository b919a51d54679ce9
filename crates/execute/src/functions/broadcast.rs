//! Recognises the copies of a `FUNCTION` command that a Redis Cluster client sends to every primary.
//!
//! The nodes share one set of libraries, so only the first copy changes anything and the others are refused.
//! Each node therefore acknowledges, once, a change that was made through another node. A second command of
//! the same kind fails as it does in Redis.

use kvorum_catalog::functions::{
    ENTRY_BYTES, FunctionsChange, LIBRARIES_BYTES_MAX, Libraries, RestorePolicy,
};
use std::collections::HashSet;
use xxhash_rust::xxh3::xxh3_64;

/// The number of remembered names at which they are forgotten. It exceeds the possible number of libraries.
const NAMES_MAX: usize = LIBRARIES_BYTES_MAX / ENTRY_BYTES;

/// The nodes to which a client sends a change of the function libraries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SentTo {
    /// Only this node.
    OneNode,
    /// Every primary, as Redis Cluster clients do.
    AllPrimaries,
}

/// The hashed names of the libraries whose last change this node has not acknowledged to any client.
#[derive(Default)]
pub(super) struct Unacknowledged(HashSet<u64>);

impl Unacknowledged {
    /// Records the libraries that were added, replaced or deleted between two versions.
    pub(super) fn add_differences(&mut self, before: &Libraries, after: &Libraries) {
        if self.0.len() >= NAMES_MAX {
            self.0.clear();
        }

        let names = before.rows.keys().chain(after.rows.keys());
        let changed = names.filter(|name| before.rows.get(*name) != after.rows.get(*name));
        self.0.extend(changed.map(|name| xxh3_64(name.as_bytes())));
    }

    /// Marks a change as acknowledged if `current` contains its result. Returns whether it does and the change
    /// was not acknowledged before. A Redis Cluster client sends the same `FUNCTION` command to every node, and only
    /// the first copy changes anything. Each other node may therefore report success once.
    pub(super) fn acknowledge(&mut self, change: &FunctionsChange, current: &Libraries) -> bool {
        let results = match change {
            FunctionsChange::Flush
            | FunctionsChange::Found(_)
            | FunctionsChange::Restore { policy: RestorePolicy::Flush, .. } => {
                // These changes cover all libraries, and repeating them is never an error.
                self.0.clear();
                return false;
            }
            FunctionsChange::Load { name, library, .. } => vec![(name, Some(library))],
            FunctionsChange::Delete { name } => vec![(name, None)],
            FunctionsChange::Restore { libraries, .. } => {
                libraries.iter().map(|(name, library)| (name, Some(library))).collect()
            }
        };

        if results.iter().any(|(name, library)| current.rows.get(*name) != *library) {
            return false;
        }

        let mut is_first = true;
        for (name, _) in results {
            is_first &= self.0.remove(&xxh3_64(name.as_bytes()));
        }
        is_first
    }
}
