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
        let words = self.iter().flat_map(|(name, definition)| definition.words().iter().chain([name]));
        words.map(|word| word.len() + WORD_BYTES).sum()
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
