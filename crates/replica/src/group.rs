//! The identity of a replica group, and the trees that hold one replica's data.

use crate::transfer::BUILD_SEPARATOR;
use kvorum_catalog::keys::tree_name;
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_engine::{Error, Result, Store, Tree, TreeId, TreeSettings};
use kvorum_sync::Epoch;
use std::sync::Arc;

/// A replica group: neighbouring shards that share one replicated log and one leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Group {
    /// The shards of the group.
    pub shards: ShardRange,
    /// The epoch in which a split or merge created the group, or zero if it began with its namespace. Of two
    /// groups that have a shard in common, the one with the higher origin has replaced the other.
    pub origin: Epoch,
}

impl From<ShardId> for Group {
    fn from(shard: ShardId) -> Group {
        Group { shards: shard.into(), origin: Epoch::ZERO }
    }
}

/// The trees of a replica, one for each shard of its group, in order. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Trees {
    log: Tree,
    all: Arc<[Tree]>,
}

impl Trees {
    pub(crate) fn new(all: Vec<Tree>) -> Result<Trees> {
        let log = all.first().cloned().ok_or_else(|| Error::Invalid("a group needs a shard".into()))?;
        Ok(Trees { log, all: all.into() })
    }

    /// Returns a tree for each shard that is named after the shard and `suffix`, creating those that do not
    /// exist. Blocks.
    pub(crate) fn create(store: &Store, shards: ShardRange, suffix: &str) -> Result<Trees> {
        let name = |shard| format!("{}{BUILD_SEPARATOR}{suffix}", tree_name(shard));
        let names: Vec<String> = shards.iter().map(name).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        Trees::new(store.trees(&names, TreeSettings::with_history())?)
    }

    /// Drops the trees from the store. Blocks.
    pub(crate) fn remove(&self, store: &Store) -> Result<()> {
        let names: Vec<Arc<str>> = self.all.iter().map(Tree::name).collect();
        store.drop_trees(&names.iter().map(AsRef::as_ref).collect::<Vec<_>>()).map(drop)
    }

    /// Returns the first tree, which also holds the log entries of the whole group, stored by version with
    /// `Batch::note`.
    pub fn log(&self) -> &Tree {
        &self.log
    }

    /// Returns the tree of the shard at `offset` within the group.
    pub fn get(&self, offset: u16) -> Option<&Tree> {
        self.all.get(usize::from(offset))
    }

    /// Returns all trees, in the order of their shards.
    pub fn as_slice(&self) -> &[Tree] {
        &self.all
    }

    /// Returns each tree with the offset of its shard within the group.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, &Tree)> {
        (0..).zip(self.all.iter())
    }

    pub(crate) fn ids(&self) -> Vec<TreeId> {
        self.all.iter().map(Tree::id).collect()
    }
}
