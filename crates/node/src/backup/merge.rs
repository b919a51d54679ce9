//! From the backup of a cluster to one store: what each node gave is opened as a store of its own, one after the other, and read into the new one.

use super::folder::Progress;
use super::page::Page;
use super::parts::{NodePart, Parts, TreePart};
use super::restore::{open_store, verify_file};
use crate::node::NodeParts;
use crate::prefetch::tree_settings;
use kvorum_catalog::ShardId;
use kvorum_catalog::clock::HybridClock;
use kvorum_catalog::files::{copy, create_durably, join, parent_of, remove_all, sync_tree};
use kvorum_catalog::functions::Libraries;
use kvorum_catalog::keys::store_settings;
use kvorum_catalog::keys::tree_name;
use kvorum_catalog::namespace::{Mode, NamespaceId};
use kvorum_catalog::namespace_row::Row;
use kvorum_catalog::system::System;
use kvorum_catalog::users::Users;
use kvorum_catalog::{Error, Result};
use kvorum_engine::{Attributes, Batch, Direction, Durability, Store, Tree, View};
use kvorum_leaderless::is_shadow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Memory for the new store while it is filled, in bytes.
const MEMORY_BYTES: u64 = 128 << 20;

/// After so many bytes they are written to a table.
const FLUSH_BYTES: usize = 32 << 20;

/// Bytes of a batch, about.
const BATCH_BYTES: usize = 1 << 20;

/// The longest value that any node takes: here it must fit, whatever memory that node had.
const VALUE_BYTES_MAX: u64 = 512 << 20;

/// Where a backup comes from.
pub(super) struct Source<'s> {
    pub(super) parts: &'s NodeParts,
    pub(super) page: &'s Page,
    /// The folder of its files.
    pub(super) files: &'s Path,
}

/// Makes a store in `dir` from the parts of a cluster's nodes. It has no id yet. Needs space for
/// one node's part beside it. Blocks.
pub(super) fn merge(
    from: &Source<'_>,
    given: &Parts,
    dir: &Path,
    progress: &mut dyn FnMut(Progress),
) -> Result<()> {
    let mut settings = store_settings();
    settings.memory_bytes = MEMORY_BYTES;
    settings.max_value_bytes = Some(VALUE_BYTES_MAX);
    // Memory for a batch with such a value; what is written goes to tables long before.
    settings.write_buffer_bytes = Some(VALUE_BYTES_MAX * 5 / 2);
    settings.background_threads = from.parts.background_threads;
    let store = Store::open(dir, settings, from.parts.storage.clone())?;
    let mut filling = Filling { store, unflushed: 0, newest_stamp: 0 };
    let namespaces = filling.make_trees(given)?;
    let mut done = Progress { bytes: 0, of_bytes: from.page.bytes() };
    progress(done);
    let work = parent_of(dir).join("part");
    for (number, node) in given.nodes.iter().enumerate() {
        take_part(from, number, &work, &mut |bytes| {
            done.bytes += bytes;
            progress(done);
        })?;
        filling.read(&open_store(from.parts, &work)?, node, &namespaces)?;
        remove_all(&*from.parts.storage.fs, &work)?;
    }
    let (system, _) = System::open(&filling.store)?;
    let bound = HybridClock::bound_above(filling.newest_stamp);
    let functions = match &given.functions[..] {
        [] => Libraries::default(),
        encoded => Libraries::decode(encoded)
            .map_err(|wrong| Error::Storage(format!("the libraries of functions of the backup: {wrong}")))?,
    };
    let users = match &given.users[..] {
        [] => Users::default(),
        encoded => Users::decode(encoded)
            .map_err(|wrong| Error::Storage(format!("the users of the backup: {wrong}")))?,
    };
    system.describe(&filling.store, from.page.epoch, bound, &given.namespaces, &functions, &users)?;
    // The process that opens it next has less memory for its log.
    filling.store.flush()?;
    Ok(filling.store.close()?)
}

/// Compares the files of a node's part with the page, and lays them out as a store. Those that never change are links where the device allows it.
fn take_part(from: &Source<'_>, number: usize, to: &Path, more: &mut dyn FnMut(u64)) -> Result<()> {
    let fs = &*from.parts.storage.fs;
    let prefix = format!("{number}/");
    for file in &from.page.files {
        let Some(name) = file.name.strip_prefix(&prefix) else { continue };
        let path = join(to, name);
        create_durably(fs, &parent_of(&path))?;
        verify_file(fs, from.files, file, &mut |piece| {
            more(piece.len() as u64);
            Ok(())
        })?;
        let original = join(from.files, &file.name);
        if !name.contains('/') || fs.hard_link(&original, &path).is_err() {
            copy(fs, &original, &path)?;
        }
    }
    sync_tree(fs, to)
}

struct Filling {
    store: Store,
    /// Bytes written since the last flush.
    unflushed: usize,
    /// The highest version of an available namespace.
    newest_stamp: u64,
}

impl Filling {
    /// Makes the trees of all namespaces that hold something: a namespace has all or none.
    fn make_trees(&self, given: &Parts) -> Result<BTreeMap<u16, NamespaceId>> {
        let trees = given.nodes.iter().flat_map(|node| &node.trees);
        let used: BTreeSet<u16> = trees.map(|tree| tree.shard.namespace).collect();
        let mut namespaces = BTreeMap::new();
        for id in used {
            // Dropped while the backup was taken.
            let Some(Row::Kept { settings, .. }) = given.namespaces.get(&id) else { continue };
            let namespace = NamespaceId::new(id, settings.mode, settings.shards);
            let names: Vec<String> = ShardId::all_of(namespace).map(tree_name).collect();
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            self.store.trees(&names, tree_settings(namespace))?;
            namespaces.insert(id, namespace);
        }
        Ok(namespaces)
    }

    fn read(&mut self, part: &Store, node: &NodePart, namespaces: &BTreeMap<u16, NamespaceId>) -> Result<()> {
        // It gets entries that only programs know which know this format.
        self.store.raise_format(part.format())?;
        for tree in &node.trees {
            let Some(namespace) = namespaces.get(&tree.shard.namespace) else { continue };
            let name = tree_name(tree.shard);
            let missing =
                |name: &str| Error::Storage(format!("the tree {name} of {} is not there", node.name));
            let from = part.find_tree(&tree.tree).ok_or_else(|| missing(&tree.tree))?;
            let to = self.store.find_tree(&name).ok_or_else(|| missing(&name))?;
            self.copy(tree, &from, &to, namespace.mode())?;
        }
        Ok(part.close()?)
    }

    /// Copies the newest entry of each key. What another node gave of the same tree is met by its versions: the newest stays, deletions too.
    fn copy(&mut self, part: &TreePart, from: &Tree, to: &Tree, mode: Mode) -> Result<()> {
        let mut range = from.range(.., &View::at(part.upto), Direction::Forward)?;
        if mode == Mode::Available {
            range = range.with_tombstones();
        }
        let mut batch = Batch::new();
        for entry in range {
            let (key, found) = entry?;
            let attributes = Attributes { expires_at: found.expires_at, tag: found.tag };
            if mode == Mode::Available {
                self.newest_stamp = self.newest_stamp.max(found.version);
                // It says that others have this version, which may have been read from them by now.
                let has_it = |known: kvorum_engine::FoundVersion| known.version >= found.version;
                if is_shadow(found.tag) && to.version_of(&key, &View::newest())?.is_some_and(has_it) {
                    continue;
                }
            }
            if found.is_value() {
                batch.put(to, &key, found.version, &found.value, attributes);
            } else {
                batch.delete(to, &key, found.version, attributes);
            }
            if batch.bytes() >= BATCH_BYTES {
                self.write(&std::mem::take(&mut batch))?;
            }
        }
        self.write(&batch)
    }

    fn write(&mut self, batch: &Batch) -> Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        // Durable with the flush.
        let _later = self.store.write_waiting(batch, Durability::Buffered)?;
        self.unflushed += batch.bytes();
        if self.unflushed >= FLUSH_BYTES {
            self.store.flush()?;
            self.unflushed = 0;
        }
        Ok(())
    }
}
