//! The keys that a lock covers.

use std::collections::BTreeSet;

/// A set of keys. Keys are represented by hashes, so a collision can only cause an unnecessary wait.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Scope {
    /// The keys with these hashes.
    Keys(BTreeSet<u64>),
    /// Every key, including those that do not exist yet.
    All,
}

impl Default for Scope {
    fn default() -> Scope {
        Scope::Keys(BTreeSet::new())
    }
}

impl FromIterator<u64> for Scope {
    fn from_iter<I: IntoIterator<Item = u64>>(keys: I) -> Scope {
        Scope::Keys(keys.into_iter().collect())
    }
}

impl Scope {
    /// Returns whether the scope has no keys.
    pub fn is_empty(&self) -> bool {
        matches!(self, Scope::Keys(keys) if keys.is_empty())
    }

    /// Returns whether the scope contains a key.
    pub fn contains(&self, key: u64) -> bool {
        match self {
            Scope::Keys(keys) => keys.contains(&key),
            Scope::All => true,
        }
    }

    /// Returns whether the scopes have a key in common.
    pub fn overlaps(&self, other: &Scope) -> bool {
        match (self, other) {
            (Scope::Keys(keys), Scope::Keys(others)) => !keys.is_disjoint(others),
            _ => !self.is_empty() && !other.is_empty(),
        }
    }

    /// Adds a key.
    pub fn insert(&mut self, key: u64) {
        if let Scope::Keys(keys) = self {
            keys.insert(key);
        }
    }

    /// Adds the keys of `other`.
    pub fn extend(&mut self, other: &Scope) {
        match (self, other) {
            (Scope::Keys(keys), Scope::Keys(others)) => keys.extend(others),
            (this, _) => *this = Scope::All,
        }
    }
}
