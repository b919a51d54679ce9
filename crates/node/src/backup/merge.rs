//! Merges the backup of a cluster into a single store. Each node's files are opened as a store in turn and
//! copied into the new one.

use super::copy::{Filling, Selection};
use super::damage::Damage;
use super::extract::Source;
use super::parts::{NodePart, Parts};
use super::restore::open_store;
use kvorum_catalog::clock::HybridClock;
use kvorum_catalog::files::{parent_of, remove_all};
use kvorum_catalog::functions::Libraries;
use kvorum_catalog::keys::tree_name;
use kvorum_catalog::namespace_row::Row;
use kvorum_catalog::system::System;
use kvorum_catalog::users::Users;
use kvorum_catalog::{Error, Mode, NamespaceId, Result, ShardId};
use kvorum_engine::{Direction, Store, Tree, View};
use kvorum_execute::disk::tree_settings;
use kvorum_leaderless::is_shadow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Merges the backups of a cluster's nodes into a new store in `dir`, which has no store id yet. Needs
/// additional disk space for one node's files. `given` is the part of the manifest that describes the cluster, and
/// `advance` receives the sizes of the pieces read. Returns what has been found damaged. Blocks.
pub(super) fn merge(
    from: &Source<'_>,
    given: &Parts,
    dir: &Path,
    advance: &mut dyn FnMut(u64),
) -> Result<Damage> {
    let mut target = MergeTarget { filling: Filling::open(from.parts, dir)?, newest_stamp: 0 };
    let namespaces = target.make_trees(given)?;

    let mut damage = Damage::default();
    let work = parent_of(dir).join("part");
    for (number, node) in given.nodes.iter().enumerate() {
        let affected = from.extract(&format!("{number}/"), &work, &mut damage, advance)?;
        // `affected` names the trees that have lost data. `None` means that all files of this node are unusable.
        if affected.is_some() {
            target.copy_node(&open_store(from.parts, &work)?, node, &namespaces)?;
        }
        remove_all(&*from.parts.storage.fs, &work)?;

        let lost =
            node.trees.iter().filter(|tree| affected.as_ref().is_none_or(|names| names.contains(&tree.tree)));
        damage.shards.extend(lost.map(|tree| tree.shard));
    }

    let MergeTarget { mut filling, newest_stamp } = target;
    let (system, _) = System::open(&filling.store)?;
    // New writes to available namespaces must get higher versions than the restored ones.
    let bound = HybridClock::bound_above(newest_stamp);

    let functions = match &given.functions[..] {
        [] => Libraries::default(),
        encoded => Libraries::decode(encoded)
            .map_err(|wrong| Error::Storage(format!("the function libraries of the backup: {wrong}")))?,
    };
    let users = match &given.users[..] {
        [] => Users::default(),
        encoded => Users::decode(encoded)
            .map_err(|wrong| Error::Storage(format!("the users of the backup: {wrong}")))?,
    };

    system.put_version(&mut filling.batch, given.version);
    filling.write()?;
    // Write the remaining metadata of the new store durably.
    system.describe(&filling.store, from.page.epoch, bound, &given.namespaces, &functions, &users)?;
    filling.close()?;
    Ok(damage)
}

struct MergeTarget {
    filling: Filling,
    /// The highest version seen in an available namespace.
    newest_stamp: u64,
}

impl MergeTarget {
    /// Creates the trees of all namespaces that hold data. A namespace has either all of its trees or none.
    /// Returns those namespaces by their number.
    fn make_trees(&self, given: &Parts) -> Result<BTreeMap<u16, NamespaceId>> {
        let trees = given.nodes.iter().flat_map(|node| &node.trees);
        let used: BTreeSet<u16> = trees.map(|tree| tree.shard.namespace).collect();
        let mut namespaces = BTreeMap::new();
        for id in used {
            // The namespace may have been dropped while the backup was taken.
            let Some(Row::Kept { settings, .. }) = given.namespaces.get(&id) else { continue };
            let namespace = NamespaceId::new(id, settings.mode, settings.shards);
            let names: Vec<String> = ShardId::all_of(namespace).map(tree_name).collect();
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            self.filling.store.trees(&names, tree_settings(namespace))?;
            namespaces.insert(id, namespace);
        }

        Ok(namespaces)
    }

    /// Copies the trees of one node from the store `part`, and closes that store.
    fn copy_node(
        &mut self,
        part: &Store,
        node: &NodePart,
        namespaces: &BTreeMap<u16, NamespaceId>,
    ) -> Result<()> {
        // The copied entries may be readable only by releases that support the source's format.
        self.filling.store.raise_format(part.format())?;
        for tree in &node.trees {
            // `namespaces` lacks those that were dropped while the backup was taken.
            let Some(namespace) = namespaces.get(&tree.shard.namespace) else { continue };

            let name = tree_name(tree.shard);
            let missing = |name: &str| Error::Storage(format!("the tree {name} of {} is missing", node.name));
            let from = part.find_tree(&tree.tree).ok_or_else(|| missing(&tree.tree))?;
            let to = self.filling.store.find_tree(&name).ok_or_else(|| missing(&name))?;

            match namespace.mode() {
                Mode::Available => self.copy_available(&from, &to)?,
                Mode::Strong => self.filling.copy_strong(
                    part,
                    &from,
                    &to,
                    &Selection { view: View::at(tree.upto), omitted: &[] },
                )?,
            }
        }

        Ok(part.close()?)
    }

    /// Copies the newest entry of each key. Conflicts with another node's copy of the same tree are resolved
    /// by version: the newest entry wins, even if it is a tombstone.
    fn copy_available(&mut self, from: &Tree, to: &Tree) -> Result<()> {
        for entry in from.range(.., &View::newest(), Direction::Forward)?.with_tombstones() {
            let (key, found) = entry?;
            self.newest_stamp = self.newest_stamp.max(found.version);

            // A shadow entry has no value: it only records that other nodes store this version. It must
            // not replace the value, which may have been copied from those nodes already.
            let is_as_new = |known: kvorum_engine::FoundVersion| known.version >= found.version;
            if !is_shadow(found.tag) || !to.version_of(&key, &View::newest())?.is_some_and(is_as_new) {
                self.filling.add(to, &key, &found)?;
            }
        }

        self.filling.write()
    }
}
