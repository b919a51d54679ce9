//! The definitions of the search indexes of a namespace. They are part of its settings.

use crate::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The limits on the indexes of one namespace, and on the size of the definitions of all namespaces. The cluster map has
/// them all.
const INDEXES_MAX: usize = 1_024;
const NAMESPACE_BYTES_MAX: usize = 256 << 10;
const ALL_BYTES_MAX: usize = 4 << 20;

/// What each word counts towards those sizes beside its own bytes.
const WORD_BYTES: usize = 4;

/// The arguments of `FT.CREATE` that follow the name.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IndexDefinition(Arc<[String]>);

/// The definitions by the names of their indexes. Cloning is cheap.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Indexes(Option<Arc<BTreeMap<String, IndexDefinition>>>);

/// The indexes that flushes have dropped, oldest first. A rewind creates them again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushedIndexes(Arc<[FlushedIndex]>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct FlushedIndex {
    name: String,
    definition: IndexDefinition,
    /// A stamp of the namespace's history at or just after the flush.
    stamp: u64,
}

fn bytes_of(name: &str, definition: &IndexDefinition) -> usize {
    let words = definition.words().iter().map(String::as_str).chain([name]);
    words.map(|word| word.len() + WORD_BYTES).sum()
}

impl FlushedIndexes {
    /// Returns whether there is no index.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the size that counts towards the limits, which apply separately from those of the present indexes.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|flushed| bytes_of(&flushed.name, &flushed.definition)).sum()
    }

    /// Returns a copy with the indexes that a flush has `dropped` at `stamp`. It leaves out those from before the stamp
    /// `oldest`, and then the oldest ones beyond the limits. Those of the other namespaces take `other_bytes`.
    #[must_use]
    pub fn with(&self, dropped: &Indexes, stamp: u64, oldest: u64, other_bytes: usize) -> FlushedIndexes {
        let mut all: Vec<_> = self.0.iter().filter(|flushed| flushed.stamp >= oldest).cloned().collect();
        for (name, definition) in dropped.iter() {
            // An application that creates the same index after each flush needs only one entry.
            let last = all.iter().rposition(|flushed| flushed.name == *name);
            if let Some(last) = last.filter(|last| all[*last].definition == *definition) {
                all.remove(last);
            }
            all.push(FlushedIndex { name: name.clone(), definition: definition.clone(), stamp });
        }

        let room = NAMESPACE_BYTES_MAX.min(ALL_BYTES_MAX.saturating_sub(other_bytes));
        let mut bytes = 0;
        let last_excess = all.iter().rposition(|flushed| {
            bytes += bytes_of(&flushed.name, &flushed.definition);
            bytes > room
        });
        FlushedIndexes(all.split_off(last_excess.map_or(0, |last| last + 1)).into())
    }

    /// Returns the `present` indexes and those that were flushed after `stamp`. Of several with one name, it is the one
    /// that was flushed first.
    pub fn restored(&self, present: &Indexes, stamp: u64) -> Indexes {
        let mut all = present.0.as_deref().cloned().unwrap_or_default();
        for flushed in self.0.iter().rev().filter(|flushed| flushed.stamp > stamp) {
            all.insert(flushed.name.clone(), flushed.definition.clone());
        }
        Indexes((!all.is_empty()).then(|| Arc::new(all)))
    }
}

impl IndexDefinition {
    /// Wraps words without checking them.
    pub fn new(words: Vec<String>) -> IndexDefinition {
        IndexDefinition(words.into())
    }

    /// Returns the words.
    pub fn words(&self) -> &[String] {
        &self.0
    }
}

impl Indexes {
    /// Returns whether there is no index.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the definition of the index with this name.
    pub fn get(&self, name: &str) -> Option<&IndexDefinition> {
        self.0.as_ref()?.get(name)
    }

    /// Returns the names with their definitions, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &IndexDefinition)> {
        self.0.iter().flat_map(|all| all.iter())
    }

    /// Returns the size that counts towards the limits.
    pub fn bytes(&self) -> usize {
        self.iter().map(|(name, definition)| bytes_of(name, definition)).sum()
    }

    /// Returns a copy with another index. The definitions of the other namespaces take `other_bytes`.
    ///
    /// # Errors
    /// [`Error::IndexExists`] if the name is in use, and [`Error::TooLarge`] at a limit.
    pub fn with(&self, name: &str, definition: &IndexDefinition, other_bytes: usize) -> Result<Indexes> {
        let mut all = self.0.as_deref().cloned().unwrap_or_default();
        if all.insert(name.to_owned(), definition.clone()).is_some() {
            return Err(Error::IndexExists);
        }
        if all.len() > INDEXES_MAX {
            return Err(Error::TooLarge(format!("a namespace has at most {INDEXES_MAX} indexes")));
        }

        let indexes = Indexes(Some(Arc::new(all)));
        if indexes.bytes() > NAMESPACE_BYTES_MAX || indexes.bytes() + other_bytes > ALL_BYTES_MAX {
            return Err(Error::TooLarge(format!(
                "the definitions of indexes have at most {NAMESPACE_BYTES_MAX} bytes in a namespace, and {ALL_BYTES_MAX} in all"
            )));
        }
        Ok(indexes)
    }

    /// Returns a copy without the index of this name.
    ///
    /// # Errors
    /// [`Error::NoIndex`] if there is none.
    pub fn without(&self, name: &str) -> Result<Indexes> {
        let mut all = self.0.as_deref().cloned().unwrap_or_default();
        all.remove(name).ok_or(Error::NoIndex)?;
        Ok(Indexes((!all.is_empty()).then(|| Arc::new(all))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(name: &str, word: &str) -> Indexes {
        Indexes::default().with(name, &IndexDefinition::new(vec![word.to_owned()]), 0).unwrap()
    }

    #[test]
    fn a_moment_has_the_definition_that_the_next_flush_has_dropped() {
        let first = index("i", "first");
        let second = index("i", "second");
        let present = index("i", "present");
        let flushed = FlushedIndexes::default().with(&first, 10, 0, 0).with(&second, 20, 0, 0);
        assert_eq!([9, 10, 20].map(|stamp| flushed.restored(&present, stamp)), [first, second, present]);
    }

    #[test]
    fn flushed_indexes_stay_within_their_limits() {
        let small = index("small", "x");
        let large = index("large", &"x".repeat(NAMESPACE_BYTES_MAX - 20));
        let once = FlushedIndexes::default().with(&small, 10, 0, 0);
        assert_eq!(once.with(&small, 20, 0, 0).bytes(), small.bytes());
        assert_eq!(once.with(&large, 20, 0, 0).restored(&Indexes::default(), 0), large);
        assert!(once.with(&Indexes::default(), 20, 11, 0).is_empty());
        assert!(once.with(&small, 20, 0, ALL_BYTES_MAX).is_empty());
    }
}
