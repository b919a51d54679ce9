//! The basis: the items that a new epoch starts with, computed from the log tails of a majority.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::Config;
use crate::item::Item;
use crate::message::{BasisItem, Promised};
use crate::mutations::Rule;
use crate::short_list::ShortList;
use crate::types::{Applied, Epoch, OpId, StoreId};

/// The log that a new epoch starts with: an applied index and the items above it. It does not change once
/// replicas are asked to adopt it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Basis {
    /// The highest adopted epoch among the replicas that reported their logs to the leader-elect.
    pub(crate) epoch: Epoch,
    /// The highest applied index among the replicas that reported their logs to the leader-elect.
    pub(crate) applied: Applied,
    /// The log items that the new epoch inherits above its starting applied index, sorted by op id.
    pub(crate) items: Vec<BasisItem>,
    /// The replicas that can serve the committed data up to the applied index that the new epoch starts from.
    pub(crate) sources: Vec<StoreId>,
}

impl Basis {
    /// Computes a new epoch's initial log from the log tails in `answers`, which must come from a majority. It
    /// starts at their highest applied index, and continues with every later item that a replica in the highest
    /// epoch has, unless the item depends on a missing one.
    ///
    /// `config.holds` is always true, except in tests that disable a rule of the protocol.
    pub(crate) fn of(answers: &BTreeMap<StoreId, Promised>, config: &Config) -> Basis {
        let epoch = answers.values().map(|answer| answer.epoch).max().unwrap_or_default();
        let contributes = |answer: &&Promised| answer.epoch == epoch || !config.holds(Rule::HighestEpochOnly);

        let applied_indexes = answers.values().map(|answer| answer.applied);
        let applied = if config.holds(Rule::HighestApplied) {
            applied_indexes.max_by_key(|applied| applied.op)
        } else {
            applied_indexes.min_by_key(|applied| applied.op)
        }
        .unwrap_or_default();

        let mut union: BTreeMap<OpId, (Item, Vec<StoreId>)> = BTreeMap::new();
        for (store, answer) in answers.iter().filter(|(_, answer)| contributes(answer)) {
            for item in answer.tail.iter().filter(|item| item.op > applied.op) {
                let (_, holders) = union.entry(item.op).or_insert_with(|| (item.clone(), Vec::new()));
                holders.push(*store);
            }
        }
        if config.holds(Rule::SkipTransitively) {
            remove_items_with_missing_dependencies(&mut union, applied.op);
        }

        let quorum = answers.len();
        let mut items: Vec<BasisItem> = union
            .into_values()
            .map(|(item, holders)| {
                // The reported log tails suffice to find the replicas that hold an item: if a member had the
                // item at or below its applied index, the item would not be above the highest applied index,
                // and so not in this list.
                BasisItem { item, completed: holders.len() == quorum, holders: ShortList::of(&holders) }
            })
            .collect();
        if !config.holds(Rule::AdoptInterrupted) {
            items.retain(|item| item.completed);
        }

        let sources = answers.iter().filter(|(_, answer)| answer.applied.op >= applied.op);
        Basis { epoch, applied, items, sources: sources.map(|(store, _)| *store).collect() }
    }

    /// Returns the last op id of the new epoch's initial log.
    pub(crate) fn end(&self) -> OpId {
        self.items.last().map_or(self.applied.op, |last| last.item.op)
    }
}

/// Removes every item that depends, directly or transitively, on an item that none of the reporting replicas
/// has. Items depend only on lower op ids, so one ascending pass finds them all.
fn remove_items_with_missing_dependencies(union: &mut BTreeMap<OpId, (Item, Vec<StoreId>)>, applied: OpId) {
    let mut retained: BTreeSet<OpId> = BTreeSet::new();
    union.retain(|op, (item, _)| {
        let has_dependencies =
            item.reads.as_slice().iter().all(|read| *read <= applied || retained.contains(read));
        if has_dependencies {
            retained.insert(*op);
        }
        has_dependencies
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(epoch: u32, serial: u64) -> OpId {
        OpId::new(Epoch::new(epoch).unwrap(), serial)
    }

    fn answer(epoch: u32, applied: OpId, tail: &[(OpId, &[OpId])]) -> Promised {
        Promised {
            promise: crate::types::Promise::default(),
            epoch: Epoch::new(epoch).unwrap(),
            applied: Applied { op: applied, ..Applied::default() },
            tail: tail
                .iter()
                .map(|(op, reads)| Item { op: *op, reads: ShortList::of(reads), ..Item::default() })
                .collect(),
            replica_state: crate::types::ReplicaState::Complete,
        }
    }

    fn of(answers: &[Promised]) -> Basis {
        let answers =
            answers.iter().enumerate().map(|(n, answer)| (StoreId(n as u64 + 1), answer.clone())).collect();
        Basis::of(&answers, &Config::default())
    }

    fn ops(basis: &Basis) -> Vec<(OpId, bool)> {
        basis.items.iter().map(|item| (item.item.op, item.completed)).collect()
    }

    #[test]
    fn the_basis_has_completed_and_interrupted_items_of_the_highest_epoch_only() {
        let basis = of(&[
            answer(2, op(1, 1), &[(op(2, 1), &[]), (op(2, 2), &[])]),
            answer(2, op(1, 1), &[(op(2, 1), &[])]),
        ]);
        assert_eq!(ops(&basis), vec![(op(2, 1), true), (op(2, 2), false)]);
        let basis = of(&[answer(2, op(1, 1), &[]), answer(1, op(1, 0), &[(op(1, 2), &[])])]);
        assert_eq!((ops(&basis), basis.end()), (vec![], op(1, 1)));
    }

    #[test]
    fn the_basis_starts_at_the_highest_applied_index_even_of_a_lower_epoch() {
        let basis = of(&[answer(2, op(1, 1), &[(op(1, 2), &[]), (op(1, 3), &[])]), answer(1, op(1, 2), &[])]);
        assert_eq!((basis.epoch.get(), basis.applied.op), (2, op(1, 2)));
        assert_eq!((ops(&basis), basis.sources), (vec![(op(1, 3), false)], vec![StoreId(2)]));
    }

    #[test]
    fn items_that_depend_on_a_skipped_item_are_skipped_transitively() {
        let basis = of(&[answer(
            1,
            OpId::ZERO,
            &[(op(1, 1), &[]), (op(1, 3), &[op(1, 2)]), (op(1, 4), &[op(1, 3)]), (op(1, 5), &[op(1, 1)])],
        )]);
        assert_eq!(ops(&basis), vec![(op(1, 1), true), (op(1, 5), true)]);
    }
}
