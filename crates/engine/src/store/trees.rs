//! Creating, finding, dropping and renaming trees. Each change is one durable manifest edit.

use super::{Shared, Store};
use crate::error::{Error, Result};
use crate::options::TreeSettings;
use crate::tree::{Sources, Tree, TreeState};
use crate::version::{Change, TreeRecord};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering::Release;

/// The maximum length of a tree name, in bytes.
const TREE_NAME_BYTES_MAX: usize = 255;
/// The maximum number of trees in a store.
const TREES_MAX: usize = 65_536;

impl Store {
    /// Returns the tree with this name. If there is none, durably creates it with `settings`.
    ///
    /// # Errors
    /// `TooLarge` for a name over 255 bytes, `Invalid` at 65 536 trees; `Poisoned` and `Io` if the change
    /// cannot be made durable.
    pub fn tree(&self, name: &str, settings: TreeSettings) -> Result<Tree> {
        let mut trees = self.trees(&[name], settings)?;
        trees.pop().ok_or_else(|| Error::Invalid(format!("the tree {name} was dropped during its creation")))
    }

    /// Returns the trees with these names, in order. Missing trees are created atomically, by one durable
    /// edit.
    ///
    /// # Errors
    /// As [`Store::tree`].
    pub fn trees(&self, names: &[&str], settings: TreeSettings) -> Result<Vec<Tree>> {
        let find_all = || names.iter().map(|name| self.find_tree(name)).collect::<Option<Vec<_>>>();
        if let Some(trees) = find_all() {
            return Ok(trees);
        }

        let _naming = self.shared.naming.lock();
        self.shared.check_open()?;

        let missing: BTreeSet<&str> =
            names.iter().copied().filter(|name| self.find_tree(name).is_none()).collect();
        if !missing.is_empty() {
            self.create_trees(&missing, settings)?;
        }
        Ok(find_all().expect("the lock keeps other threads from dropping the new trees"))
    }

    /// Creates trees that do not exist yet, by one durable manifest edit. The caller must hold the lock `naming`.
    fn create_trees(&self, names: &BTreeSet<&str>, settings: TreeSettings) -> Result<()> {
        let shared = &self.shared;
        if shared.trees.read().by_name.len() + names.len() > TREES_MAX {
            return Err(Error::Invalid(format!("a store holds at most {TREES_MAX} trees")));
        }

        let newest_only = settings.newest_only;
        let mut states = Vec::new();
        let mut changes = Vec::new();
        for (tree, name) in (shared.versions.next_tree()..).zip(names) {
            if name.len() > TREE_NAME_BYTES_MAX {
                let size = name.len() as u64;
                let limit = TREE_NAME_BYTES_MAX as u64;
                return Err(Error::TooLarge { what: "tree name", size, limit, setting: "a fixed limit" });
            }

            let name = (*name).to_owned();
            // Tree ids are never reused, so no earlier log record applies to this tree.
            let record = TreeRecord { name: name.clone(), newest_only, ..TreeRecord::default() };
            states.push(Arc::new(TreeState::new(tree, &record, &shared.files)?));
            changes.push(Change::TreeCreated { tree, name, newest_only });
        }

        // Writers may find the trees only after the whole edit, which also stores their names beside a retained log.
        shared.edit(changes, || ())?;
        let mut trees = shared.trees.write();
        for state in states {
            trees.insert(state);
        }
        Ok(())
    }

    /// Returns the tree with this name, if there is one.
    pub fn find_tree(&self, name: &str) -> Option<Tree> {
        self.shared.trees.read().by_name.get(name).map(|state| self.handle(state))
    }

    /// Returns the names of all trees, sorted.
    pub fn tree_names(&self) -> Vec<Arc<str>> {
        self.shared.trees.read().by_name.keys().cloned().collect()
    }

    /// Returns the names of the trees that begin with `prefix`, sorted.
    pub fn tree_names_with(&self, prefix: &str) -> Vec<Arc<str>> {
        let trees = self.shared.trees.read();
        let following = trees.by_name.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        following.map(|(name, _)| name).take_while(|name| name.starts_with(prefix)).cloned().collect()
    }

    /// Drops a tree and all its data. Existing handles then see an empty tree, while open ranges continue on
    /// the old state. Returns `false` if there is no such tree.
    ///
    /// # Errors
    /// `Poisoned` and `Io` if the change cannot be made durable.
    pub fn drop_tree(&self, name: &str) -> Result<bool> {
        Ok(self.drop_trees(&[name])? > 0)
    }

    /// Drops the trees with these names atomically, by one durable edit. Unknown names are ignored. Returns
    /// the number of dropped trees.
    ///
    /// # Errors
    /// As [`Store::drop_tree`].
    pub fn drop_trees(&self, names: &[&str]) -> Result<usize> {
        let shared = &self.shared;
        // Keep a concurrent flush from adding a table to a dropped tree.
        let _flushing = shared.flushing.lock();
        let _naming = shared.naming.lock();
        shared.check_open()?;

        let states: BTreeMap<&str, Arc<TreeState>> = {
            let trees = shared.trees.read();
            names.iter().filter_map(|name| Some((*name, Arc::clone(trees.by_name.get(*name)?)))).collect()
        };
        if states.is_empty() {
            return Ok(0);
        }

        let changes = states.values().map(|state| Change::TreeDropped { tree: state.id }).collect();
        shared.edit(changes, || {
            let _writer = crate::schedule::lock(&shared.writer);
            for (name, state) in &states {
                shared.forget_tree(name, state);
            }
        })?;
        Ok(states.len())
    }

    /// Atomically swaps the names of two trees.
    ///
    /// # Errors
    /// `Invalid` if either does not exist; `Poisoned` and `Io` if the change cannot be made durable.
    pub fn swap_trees(&self, one: &str, other: &str) -> Result<()> {
        self.swap_tree_pairs(&[(one, other)])
    }

    /// Swaps the names within each pair of trees, in order and by one durable edit.
    ///
    /// # Errors
    /// As [`Store::swap_trees`].
    pub fn swap_tree_pairs(&self, pairs: &[(&str, &str)]) -> Result<()> {
        let shared = &self.shared;
        let _naming = shared.naming.lock();
        shared.check_open()?;

        // The tree that each affected name will have. It is searched first, because a name may be in several pairs.
        let mut renamed: BTreeMap<&str, Arc<TreeState>> = BTreeMap::new();
        for &(one, other) in pairs {
            let find = |name: &str| {
                let state =
                    renamed.get(name).cloned().or_else(|| shared.trees.read().by_name.get(name).cloned());
                state.ok_or_else(|| Error::Invalid(format!("there is no tree {name} to swap")))
            };
            let swapped = [(other, find(one)?), (one, find(other)?)];
            renamed.extend(swapped);
        }

        let changes = renamed
            .iter()
            .map(|(name, state)| Change::TreeNamed { tree: state.id, name: (*name).to_owned() });
        shared.edit(changes.collect(), || ())?;

        let mut trees = shared.trees.write();
        for (name, state) in renamed {
            *state.name.write() = name.into();
            trees.by_name.insert(name.into(), state);
        }
        Ok(())
    }

    pub(super) fn handle(&self, state: &Arc<TreeState>) -> Tree {
        Tree::new(Arc::clone(&self.shared), Arc::clone(state))
    }
}

impl Shared {
    /// Removes a tree from memory once the manifest has dropped it, and frees its share of the write buffers.
    /// Existing handles then find it empty, and its files are deleted when their last reader is done.
    fn forget_tree(&self, name: &str, state: &TreeState) {
        let mut trees = self.trees.write();
        trees.by_name.remove(name);
        trees.by_id.remove(&state.id);
        state.dropped.store(true, Release);

        let mut locked = self.lock(state);
        locked.forget_everything();
        self.stall.sub(state.memtables_summary().bytes);
        let sources = state.sources.swap(Arc::new(Sources::default()));
        drop(locked);
        self.note_backlog(state);

        for table in sources.tables() {
            table.remove_when_unused();
        }
        for blob in sources.blobs.iter() {
            blob.remove_when_unused();
        }
    }
}
