//! Plans splits and merges, which give each namespace the replica groups that its setting `groups` asks for.
//! With `groups auto`, they follow the decisions of `policy`.
//!
//! Groups can be merged only if they have the same members. So the others first follow the members of the
//! first one, by the usual moves of replicas.

use super::repair::parts_for_repair;
use super::{Round, SETTLED_MICROS, SUCCESS_MICROS, ShardProgress};
use crate::change::Change;
use crate::decisions::{Action, Decision};
use crate::map::{GroupRow, LeaderChange, NodeState, ShardId};
use crate::placement::even_groups;
use kvorum_catalog::ShardRange;
use kvorum_sync::{Epoch, Members, StoreId};
use std::collections::BTreeMap;

/// How long replica groups may stay sealed (not accepting commands) for a split or merge. This is less than
/// the time for which a command waits, so that clients see no error if the split or merge is given up.
const SEALED_MICROS_MAX: u64 = 3_000_000;

/// A split or merge: neighbouring replica groups, and the groups that are to replace them.
pub(super) struct Regrouping<'a> {
    old: Vec<(ShardId, &'a GroupRow)>,
    new: Vec<ShardRange>,
}

impl Regrouping<'_> {
    fn epochs(&self) -> Vec<(ShardId, Epoch)> {
        self.old.iter().map(|(shard, row)| (*shard, row.register.epoch())).collect()
    }
}

impl<'a> Round<'a> {
    /// Plans the next step of every split and merge, and notes the members that each of their groups needs. The
    /// groups are first sealed, so that they accept no commands, and are replaced once all members have applied
    /// their whole logs. Groups that take too long for that, or lose a member, are unsealed again.
    pub(super) fn plan_regroupings(
        &mut self,
        decisions: &[&Decision],
        progress: &BTreeMap<ShardId, ShardProgress>,
    ) {
        let mut stay_sealed: Vec<ShardId> = Vec::new();
        let mut regroupings = self.regroupings();
        regroupings.extend(decisions.iter().filter_map(|decision| self.decided_regrouping(decision)));
        // A group that must be split to be repaired takes part in no other split or merge.
        regroupings.retain(|regrouping| {
            regrouping.old.iter().all(|(shard, row)| !self.needs_split_for_repair(*shard, row))
        });
        regroupings.extend(self.map.groups.iter().filter_map(|(&first, row)| {
            let new = parts_for_repair(self.view, first, row)?;
            Some(Regrouping { old: vec![(first, row)], new })
        }));

        for regrouping in regroupings {
            let Some(&(first, row)) = regrouping.old.first() else { continue };
            let Some(first_progress) = progress.get(&first) else { continue };
            // All of the groups must get the members of the first one.
            if self.can_regroup(first, row) {
                let shards = regrouping.old.iter().map(|(shard, _)| (*shard, row.members().clone()));
                self.wanted_members.extend(shards);
            }

            let is_sealed = row.sealed_in.is_some()
                && regrouping.old.iter().all(|(_, other)| other.sealed_in == row.sealed_in);
            let is_late = first_progress
                .sealed
                .is_some_and(|sealed_at| self.view.now.saturating_sub(sealed_at) >= SEALED_MICROS_MAX);
            let has_applied_logs = is_sealed && self.have_members_applied_logs(&regrouping);
            // A standalone node has no other members to wait for, so its groups are replaced without a seal.
            let is_standalone_and_led =
                || self.map.is_standalone() && regrouping.old.iter().all(|(_, row)| row.is_led());
            if has_applied_logs || is_standalone_and_led() {
                self.changes.push(Change::Regroup {
                    groups: regrouping.epochs(),
                    into: self.first_leaders(&regrouping),
                });
            } else if !is_sealed && self.may_seal(&regrouping, progress) {
                self.changes.push(Change::Seal { groups: regrouping.epochs() });
            }

            if has_applied_logs
                || is_sealed
                    && !is_late
                    && row.members().as_slice().iter().all(|store| self.is_reachable(*store))
            {
                stay_sealed.extend(regrouping.old.iter().map(|(shard, _)| *shard));
            }
        }

        let sealed = self.map.groups.iter().filter(|(_, row)| row.sealed_in.is_some());
        let given_up = sealed.map(|(shard, _)| *shard).filter(|shard| !stay_sealed.contains(shard));
        self.changes.extend(given_up.map(|shard| Change::Unseal { shard }));
    }

    /// Returns the splits and merges that would give each namespace the replica groups that it should have.
    /// Each involves as few groups as possible, because those groups stop serving while it runs.
    fn regroupings(&self) -> Vec<Regrouping<'a>> {
        let mut all = Vec::new();
        for (&id, namespace) in self.map.namespaces.iter().filter(|(_, row)| row.active && !row.dropped) {
            let mut present = self.map.groups_of(id).peekable();
            let shards = namespace.settings.shards;
            let has_several = present.peek().is_some_and(|(first, _)| first.count < shards);
            // With `groups auto`, a standalone node merges all groups into one. In a cluster, the policy
            // decides.
            let automatic = || (has_several && self.map.is_standalone()).then_some(1);
            let Some(groups) = namespace.settings.groups.or_else(automatic) else { continue };

            let mut next = Regrouping { old: Vec::new(), new: Vec::new() };
            let mut old_end = 0;
            for wanted in even_groups(id, shards, groups) {
                next.new.push(wanted);
                while let Some((range, row)) = present.next_if(|(range, _)| range.first.index < wanted.end())
                {
                    next.old.push((range.first, row));
                    old_end = range.end();
                }

                // The old and the wanted groups end at the same shard, which completes one regrouping. If it
                // has only one of each, that group is already as it should be.
                if old_end == wanted.end() {
                    let done = std::mem::replace(&mut next, Regrouping { old: Vec::new(), new: Vec::new() });
                    if done.old.len() > 1 || done.new.len() > 1 {
                        all.push(done);
                    }
                }
            }
        }
        all
    }

    /// Returns the split or merge that a running decision asks for.
    fn decided_regrouping(&self, decision: &Decision) -> Option<Regrouping<'a>> {
        let shards = decision.shards();
        let first = decision.first;
        let new = match decision.action {
            Action::Split(index) => vec![
                ShardRange { first, count: index - first.index },
                ShardRange { first: ShardId { index, ..first }, count: shards.end() - index },
            ],
            Action::Merge => vec![shards],
            Action::MoveLeader(_) => return None,
        };

        Some(Regrouping {
            old: self.map.groups_in(shards).map(|(shards, row)| (shards.first, row)).collect(),
            new,
        })
    }

    /// Returns whether a group has a leader and all the members that it should have, and each of them is
    /// running, up to date and staying in the cluster.
    pub(super) fn is_complete(&self, shard: ShardId, row: &GroupRow) -> bool {
        let is_fit = |store: &StoreId| {
            self.view.is_alive(*store)
                && matches!(self.map.state(*store), NodeState::Up | NodeState::Draining)
                && self.view.is_sound(shard, *store)
                && !self.view.is_receiving(shard, *store)
                && !self.view.halted.contains(store)
        };
        let members = row.members().as_slice();
        row.is_led()
            && row.learners.as_slice().is_empty()
            && members.len() == self.map.wanted(shard.namespace)
            && members.iter().all(is_fit)
    }

    pub(super) fn needs_split_for_repair(&self, shard: ShardId, row: &GroupRow) -> bool {
        parts_for_repair(self.view, shard, row).is_some()
    }

    /// Returns whether a group may take part in a split or merge. It must have a leader and all its members in good
    /// health, except that a group which needs a split for its repair may have damaged ones.
    fn can_regroup(&self, shard: ShardId, row: &GroupRow) -> bool {
        let is_current = |store: &StoreId| !self.view.is_receiving(shard, *store);
        let is_steady = row.is_led()
            && row.learners.as_slice().is_empty()
            && row.members().as_slice().iter().all(is_current);
        self.is_complete(shard, row) || is_steady && self.needs_split_for_repair(shard, row)
    }

    /// Returns whether the groups of a split or merge may stop accepting commands for it now: all have the members
    /// that it needs, those are ready and have no broken link, and no group has just changed its leader or had such
    /// an attempt abandoned.
    fn may_seal(&self, regrouping: &Regrouping<'_>, progress: &BTreeMap<ShardId, ShardProgress>) -> bool {
        let age = |time: u64| self.view.now.saturating_sub(time);
        let is_calm = |group: &ShardProgress| {
            // A split or merge blocks the clients of its groups. After an abandoned attempt, wait a long time
            // before blocking them again.
            group.led.is_some_and(|led| age(led) >= SUCCESS_MICROS)
                && group.unsealed.is_none_or(|time| age(time) >= SETTLED_MICROS)
        };

        regrouping.old.iter().all(|(shard, row)| {
            row.sealed_in.is_none()
                && self.wanted_members.get(shard) == Some(row.members())
                && self.can_regroup(*shard, row)
                && !row.members().as_slice().iter().any(|store| self.view.has_broken_link(*store))
                && progress.get(shard).is_some_and(is_calm)
        })
    }

    /// Returns whether every member has applied the whole log of every group that is sealed (has stopped
    /// accepting commands) for this split or merge. A report counts only for an epoch that has had a leader,
    /// because another epoch might yet commit more writes.
    fn have_members_applied_logs(&self, regrouping: &Regrouping<'_>) -> bool {
        regrouping.old.iter().all(|(shard, row)| {
            let reported = |store: &StoreId| self.view.sealed.get(shard)?.get(store).copied();
            let has_all = |store: &StoreId| {
                reported(store) == Some(row.register.epoch())
                    && !self.view.is_rebuilding(*shard, *store)
                    && (!self.view.is_damaged(*shard, *store) || self.needs_split_for_repair(*shard, row))
            };
            row.is_led() && row.members().as_slice().iter().all(has_all)
        })
    }

    /// Returns the size and the first leader of each new group. The members take turns, beginning with the
    /// present leader of the first shard, which Sentinel clients are connected to. After an automatic
    /// split that leader keeps both parts, until a node with enough capacity has been chosen for one.
    fn first_leaders(&self, regrouping: &Regrouping<'_>) -> Vec<(u16, StoreId)> {
        let Some((first, row)) = regrouping.old.first() else { return Vec::new() };
        let Some((_, leader)) = row.manager() else { return Vec::new() };
        let rotates = !self.map.has_automatic_groups(first.namespace);
        let members = row.members().as_slice().iter().copied();
        let others = members.filter(|store| rotates && *store != leader && self.is_up_and_fit(*store));
        let turns = std::iter::once(leader).chain(others).cycle();
        regrouping.new.iter().map(|shards| shards.count).zip(turns).collect()
    }

    /// If a merge removes the current leader from the group, returns a nomination that transfers leadership
    /// to a member that stays. Returns `None` while the group has a learner, whose transfer a new leader would restart.
    pub(super) fn leader_for_merge(
        &mut self,
        shard: ShardId,
        row: &GroupRow,
        manager: StoreId,
    ) -> Option<Change> {
        let wanted: &Members = self.wanted_members.get(&shard).filter(|wanted| !wanted.contains(manager))?;

        let can_lead = |store: &StoreId| {
            wanted.contains(*store)
                && self.view.is_sound(shard, *store)
                && !self.view.is_receiving(shard, *store)
        };
        let next = row.members().as_slice().iter().copied().find(can_lead)?;
        if !row.learners.as_slice().is_empty() {
            return None;
        }

        Some(self.nominate(shard, row, Epoch::ZERO, next, row.members().clone(), LeaderChange::Transfer))
    }
}
