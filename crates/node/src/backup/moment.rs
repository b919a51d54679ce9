//! Turns a restored store back to a moment within its histories.

use super::copy::{Filling, Selection};
use super::damage::namespace_name;
use super::options::RestoreOptions;
use kvorum_catalog::keys::{KeyKind, shard_of_tree};
use kvorum_catalog::link::Link;
use kvorum_catalog::namespace_row::Row;
use kvorum_catalog::system::System;
use kvorum_catalog::{Error, Result, ShardId};
use kvorum_engine::{Batch, Direction, Durability, Tree, View};
use kvorum_execute::NodeParts;
use kvorum_history::{ShardHistory, Stamp, Window, time_text};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Turns the closed store in `dir`, whose backup was taken at `taken_ms`, back to its state at `time_ms`. Returns the
/// requested namespaces that have no history for that moment, and so remain in a later state. Fails if no namespace can
/// go back, or if one already had keys when its history began, after that moment.
pub(super) fn go_back(
    parts: &NodeParts,
    dir: &Path,
    taken_ms: u64,
    time_ms: u64,
    options: &RestoreOptions,
    damaged: &BTreeSet<ShardId>,
) -> Result<Vec<String>> {
    if time_ms > taken_ms {
        return Err(Error::Invalid(format!("the backup ends earlier, at {}", time_text(taken_ms))));
    }

    let mut filling = Filling::open(parts, dir)?;
    let stamp = Stamp::last_of(time_ms);
    let mut in_later_state = Vec::new();
    let mut namespaces = trees_by_namespace(&filling, damaged)?;
    // The namespace that holds the link to a standby or source cluster has no keys that could go back.
    let link_holder = interrupt_cluster_link(&filling)?;
    namespaces.retain(|name, _| options.is_wanted(name) && Some(name) != link_holder.as_ref());

    let mut has_history = false;
    for (name, trees) in namespaces {
        let windows = trees
            .iter()
            .map(|tree| Window::read(tree, &View::newest()))
            .collect::<Result<Option<Vec<_>>>>()?;

        // A shard's horizon is the oldest moment that its history has. The result is `None` if any shard has no
        // history.
        match windows.into_iter().flatten().map(|window| window.horizon).max() {
            None => in_later_state.push(name),
            // The namespace was probably created later, so it goes back to the empty state at which its history begins.
            Some(horizon) if horizon > stamp && was_empty(&filling, &trees, horizon)? => {
                for tree in &trees {
                    replace_with_past(&mut filling, tree, horizon)?;
                }
                in_later_state.push(name);
            }
            Some(horizon) if horizon > stamp => {
                let oldest = time_text(horizon.time_ms());
                return Err(Error::Invalid(format!(
                    "the history of the namespace {name} begins later, at {oldest}: choose a later moment, or restore the others with --namespace"
                )));
            }
            Some(_) => {
                has_history = true;
                for tree in &trees {
                    replace_with_past(&mut filling, tree, stamp)?;
                }
            }
        }
    }

    filling.close()?;
    if !has_history {
        return Err(Error::Invalid(
            "its history begins later, or no namespace has the setting `history`".to_owned(),
        ));
    }
    Ok(in_later_state)
}

/// Finds the namespace that holds the link between this cluster and its standby or source, and durably counts a
/// recovery in that link. The position that it stores will no longer describe the other namespaces, so a standby must
/// not resume from it. Returns the name of that namespace, which has no keys that could go back, or `None` if there is
/// no such link.
fn interrupt_cluster_link(filling: &Filling) -> Result<Option<String>> {
    let (system, found) = System::open(&filling.store)?;
    for (id, row) in found.namespaces {
        let Row::Kept { name, mut settings } = row else { continue };
        let link = settings.link();
        if !link.covers_cluster {
            continue;
        }

        let link = Link { recoveries: link.recoveries + 1, ..link.next(link.role.clone()) };
        settings.link = Some(Box::new(link));
        let mut batch = Batch::new();
        system.put_namespace(&mut batch, id, &Row::kept(&name, settings));
        filling.store.write_reserved(batch, Durability::Synced)?.wait()?;
        return Ok(Some(name));
    }
    Ok(None)
}

/// Returns the shards' trees by the name of their namespace. Leaves out the `damaged` shards that have lost their
/// history, so that the others can still go back.
fn trees_by_namespace(filling: &Filling, damaged: &BTreeSet<ShardId>) -> Result<BTreeMap<String, Vec<Tree>>> {
    let (system, found) = System::open(&filling.store)?;
    if system.is_replicated()? {
        return Err(Error::Invalid(
            "the checkpoint of one node of a cluster has no complete history".to_owned(),
        ));
    }

    let rows = found.namespaces;
    let mut namespaces = BTreeMap::<_, Vec<_>>::new();
    for tree in filling.store.tree_names() {
        let Some(shard) = shard_of_tree(&tree) else { continue };
        let Some(name) = namespace_name(&rows, shard.namespace) else { continue };
        let Some(tree) = filling.store.find_tree(&tree) else { continue };
        if !damaged.contains(&shard) || Window::read(&tree, &View::newest())?.is_some() {
            namespaces.entry(name).or_default().push(tree);
        }
    }

    Ok(namespaces)
}

/// Returns whether the trees had no user keys at `stamp`.
fn was_empty(filling: &Filling, trees: &[Tree], stamp: Stamp) -> Result<bool> {
    let snapshot = filling.store.snapshot();
    for tree in trees {
        let Some(history) = ShardHistory::open(tree, &snapshot)? else { continue };
        let state = history.state_at(stamp)?;
        for entry in state.tree().range(.., &state.view(&snapshot), Direction::Forward)? {
            let (key, found) = entry?;
            if found.is_value() && key.first() == Some(&(KeyKind::User as u8)) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Replaces a tree with a copy of its state at `stamp`, if it has a history.
fn replace_with_past(filling: &mut Filling, tree: &Tree, stamp: Stamp) -> Result<()> {
    let store = filling.store.clone();
    let name = tree.name();
    let snapshot = store.snapshot();
    let Some(history) = ShardHistory::open(tree, &snapshot)? else { return Ok(()) };

    let state = history.state_at(stamp)?;
    let other_name = format!("{name}~past");
    // The records of requests and transactions are left out. They have no stamps, so they could describe commits that
    // are undone.
    let selection =
        Selection { view: state.view(&snapshot), omitted: &[KeyKind::Request, KeyKind::Transaction] };

    filling.copy_strong(&store, tree, &store.tree(&other_name, tree.settings())?, &selection)?;
    store.swap_trees(&name, &other_name)?;
    Ok(store.drop_tree(&other_name).map(drop)?)
}
