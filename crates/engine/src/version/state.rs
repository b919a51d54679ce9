//! The state of the file set as plain data, which is the result of applying all edits. Recovery builds it,
//! and a new manifest begins with it.

use super::edit::{BlobFile, Change, FloorKind, IngestedMeta};
use super::past::RunRecord;
use crate::sst::TableMeta;
use crate::types::{Sequence, TreeId};
use std::collections::BTreeMap;

/// The number of levels, including level 0.
pub(crate) const LEVELS: usize = 7;

/// The state that the manifest describes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StoreState {
    pub(crate) trees: BTreeMap<TreeId, TreeRecord>,
    /// The first sequence that the log must keep.
    pub(crate) needed_from: Sequence,
    /// The sequence at which the log begins if the files were copied without their log, as for a checkpoint.
    /// Reset to `None` by the first flush.
    pub(crate) log_begins: Option<Sequence>,
    pub(crate) next_file: u64,
    pub(crate) next_tree: TreeId,
}

/// The manifest's record of a tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TreeRecord {
    pub(crate) name: String,
    pub(crate) newest_only: bool,
    /// The sequence up to which all writes are in tables.
    pub(crate) flushed: Sequence,
    pub(crate) floors: [u64; FloorKind::ALL.len()],
    /// The tables of each level. Level 0 is ordered from oldest to newest.
    pub(crate) levels: [Vec<(TableMeta, Option<IngestedMeta>)>; LEVELS],
    /// The runs of the past, by number.
    pub(crate) past: BTreeMap<u64, RunRecord>,
    pub(crate) blobs: BTreeMap<u64, BlobFile>,
}

impl StoreState {
    /// Applies a change. An error describes why the change is invalid.
    pub(crate) fn apply(&mut self, change: Change) -> Result<(), String> {
        match change {
            Change::TreeCreated { tree, name, newest_only } => {
                let record = TreeRecord { name, newest_only, ..TreeRecord::default() };
                if self.trees.insert(tree, record).is_some() {
                    return Err(format!("tree {tree} created a second time"));
                }
                self.next_tree = self.next_tree.max(tree + 1);
            }
            Change::TreeDropped { tree } => {
                self.trees.remove(&tree).ok_or_else(|| format!("drop of nonexistent tree {tree}"))?;
            }
            Change::TreeNamed { tree, name } => self.tree(tree)?.name = name,
            Change::TableAdded { tree, level, meta, foreign } => {
                self.tree(tree)?.level(level)?.push((*meta, foreign));
            }
            Change::TableRemoved { tree, table } => drop(self.tree(tree)?.take_table(table)?),
            Change::TableMoved { tree, table, level } => {
                let record = self.tree(tree)?;
                let taken = record.take_table(table)?;
                record.level(level)?.push(taken);
            }
            Change::RunAdded { tree, number, run } => {
                if self.tree(tree)?.past.insert(number, run).is_some() {
                    return Err(format!("run {number} added to tree {tree} a second time"));
                }
            }
            Change::RunRemoved { tree, number } => {
                let removed = self.tree(tree)?.past.remove(&number);
                removed.ok_or_else(|| format!("removal of run {number}, which is not in tree {tree}"))?;
            }
            Change::BlobAdded { tree, blob } => drop(self.tree(tree)?.blobs.insert(blob.id, blob)),
            Change::BlobRemoved { tree, blob } => {
                let removed = self.tree(tree)?.blobs.remove(&blob);
                removed.ok_or_else(|| format!("removal of blob file {blob}, which is not in tree {tree}"))?;
            }
            Change::Flushed { tree, upto } => {
                let record = self.tree(tree)?;
                record.flushed = record.flushed.max(upto);
            }
            Change::Floor { tree, floor, value } => {
                let slot = &mut self.tree(tree)?.floors[floor as usize - 1];
                *slot = (*slot).max(value);
            }
            Change::NeededFrom { sequence } => {
                self.needed_from = self.needed_from.max(sequence);
                // `log_begins` allows a copied store to have no log yet, which ends with its first flush.
                self.log_begins = None;
            }
            Change::LogBegins { sequence } => self.log_begins = Some(sequence),
            Change::NextIds { file, tree } => {
                self.next_file = self.next_file.max(file);
                self.next_tree = self.next_tree.max(tree);
            }
            Change::Closed => {}
        }
        Ok(())
    }

    /// Iterates over the tables of all trees.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &TableMeta> {
        self.trees.values().flat_map(TreeRecord::tables).map(|(meta, _)| meta)
    }

    fn tree(&mut self, tree: TreeId) -> Result<&mut TreeRecord, String> {
        self.trees.get_mut(&tree).ok_or_else(|| format!("change of nonexistent tree {tree}"))
    }

    /// Returns the changes that must follow a compaction within level 0. The manifest appends its outputs to
    /// the level, so the tables that are newer than its inputs are moved to the end again.
    pub(crate) fn moves_after(&self, tree: TreeId, inputs: &[u64]) -> Vec<Change> {
        let level_0 = self.trees.get(&tree).map_or(&[][..], |record| &record.levels[0]);
        let from_inputs = level_0.iter().map(|(meta, _)| meta.id).skip_while(|id| !inputs.contains(id));
        let newer = from_inputs.filter(|id| !inputs.contains(id));
        newer.map(|table| Change::TableMoved { tree, table, level: 0 }).collect()
    }

    /// Returns the state of a store with the same files and no log. The files must contain all writes up to
    /// `sequence`.
    pub(crate) fn without_log(mut self, sequence: Sequence) -> StoreState {
        for record in self.trees.values_mut() {
            record.flushed = sequence;
        }
        self.needed_from = sequence + 1;
        self.log_begins = Some(sequence + 1);
        self
    }

    /// Returns the changes that build this state from an empty one.
    pub(crate) fn to_changes(&self) -> Vec<Change> {
        let mut changes = vec![
            Change::NextIds { file: self.next_file, tree: self.next_tree },
            Change::NeededFrom { sequence: self.needed_from },
        ];
        // This must follow `NeededFrom`, which resets it.
        changes.extend(self.log_begins.map(|sequence| Change::LogBegins { sequence }));

        for (&tree, record) in &self.trees {
            changes.push(Change::TreeCreated {
                tree,
                name: record.name.clone(),
                newest_only: record.newest_only,
            });
            changes.push(Change::Flushed { tree, upto: record.flushed });
            changes.extend(record.risen_floors().map(|(floor, value)| Change::Floor { tree, floor, value }));

            for (level, tables) in (0_u8..).zip(&record.levels) {
                let added = |(meta, foreign): &(TableMeta, Option<IngestedMeta>)| Change::TableAdded {
                    tree,
                    level,
                    meta: Box::new(meta.clone()),
                    foreign: *foreign,
                };
                changes.extend(tables.iter().map(added));
            }

            changes.extend(record.past.iter().map(|(&number, run)| Change::RunAdded {
                tree,
                number,
                run: run.clone(),
            }));
            changes.extend(record.blobs.values().map(|blob| Change::BlobAdded { tree, blob: *blob }));
        }
        changes
    }
}

impl TreeRecord {
    /// Iterates over the tables of the past and of the present, oldest first.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &(TableMeta, Option<IngestedMeta>)> {
        self.past.values().flat_map(|run| &run.tables).chain(self.levels.iter().rev().flatten())
    }

    /// Iterates over the tree's garbage collection limits ("floors") that are above 0.
    pub(crate) fn risen_floors(&self) -> impl Iterator<Item = (FloorKind, u64)> {
        FloorKind::ALL.into_iter().map(|floor| (floor, self.floor(floor))).filter(|(_, value)| *value > 0)
    }

    pub(crate) fn floor(&self, floor: FloorKind) -> u64 {
        self.floors[floor as usize - 1]
    }

    /// Returns the value of a garbage collection limit (floor) after a restart. Release 0.1.0 stored the
    /// limit for expired entries, but it is ignored, because it comes from a clock that may have been wrong.
    pub(crate) fn lasting_floor(&self, floor: FloorKind) -> u64 {
        if floor == FloorKind::Expiry { 0 } else { self.floor(floor) }
    }

    fn level(&mut self, level: u8) -> Result<&mut Vec<(TableMeta, Option<IngestedMeta>)>, String> {
        self.levels.get_mut(usize::from(level)).ok_or_else(|| format!("level {level} of {LEVELS}"))
    }

    fn take_table(&mut self, id: u64) -> Result<(TableMeta, Option<IngestedMeta>), String> {
        for tables in &mut self.levels {
            if let Some(index) = tables.iter().position(|(meta, _)| meta.id == id) {
                return Ok(tables.remove(index));
            }
        }
        Err(format!("removal or move of table {id}, which is not in the file set"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_round_trips_through_its_list_of_changes() {
        let mut state = StoreState::default();
        let created = |tree| Change::TreeCreated { tree, name: format!("t{tree}"), newest_only: tree == 2 };
        let floor = Change::Floor { tree: 2, floor: FloorKind::Expiry, value: 44 };
        let blob = BlobFile { id: 5, file_bytes: 6, hash: 7, value_bytes: 8 };
        let changes = [
            created(1),
            created(2),
            floor,
            Change::BlobAdded { tree: 2, blob },
            Change::NextIds { file: 9, tree: 3 },
        ];
        for change in changes {
            state.apply(change).unwrap();
        }
        state.apply(Change::TreeDropped { tree: 1 }).unwrap();
        let mut again = StoreState::default();
        for change in state.to_changes() {
            again.apply(change).unwrap();
        }
        assert_eq!(again, state);
    }

    #[test]
    fn inconsistent_changes_are_rejected() {
        let mut state = StoreState::default();
        assert!(state.apply(Change::TreeDropped { tree: 1 }).is_err());
        assert!(state.apply(Change::TableRemoved { tree: 1, table: 1 }).is_err());
        state.apply(Change::TreeCreated { tree: 1, name: "t".into(), newest_only: false }).unwrap();
        assert!(state.apply(Change::TreeCreated { tree: 1, name: "t".into(), newest_only: false }).is_err());
        assert!(state.apply(Change::BlobRemoved { tree: 1, blob: 1 }).is_err());
    }
}
