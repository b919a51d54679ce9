//! Plans the membership changes of a group. Members change one at a time, only in an epoch that has a leader,
//! and only if the reachable members remain a majority.

use super::super::map::{GroupRow, LeaderChange, NodeState, ShardId};
use super::super::placement;
use super::{Change, Round, SUCCESS_MICROS, ShardProgress};
use kvorum_catalog::settings::REPLICATION_MAX;
use kvorum_sync::{Epoch, Members, StoreId};

/// The maximum number of learners on one node at a time.
const LEARNING_PER_NODE_MAX: usize = 4;

/// A group up to this size takes less time to copy than its changes of the map take.
const SMALL_GROUP_BYTES: u64 = 4 << 20;

/// A node may receive this part of its small groups at once, so that the number of changes of the map does not grow
/// with the number of namespaces.
const SMALL_GROUPS_PART: usize = 8;

/// The maximum number of learners in the whole cluster.
const LEARNING_MAX: usize = 32;

/// A learner is dropped when its node has been silent for this long.
const LEARNER_TIMEOUT_MICROS: u64 = 30_000_000;

impl Round<'_> {
    /// Returns the next change to a replica group's members or learners, if one is needed and can be made
    /// now.
    ///
    /// Nothing changes until the group has had its leader for a while, or while it is sealed for a split or
    /// merge. The members are changed by nominating the same leader (`manager`) again with the new list.
    pub(super) fn next_member(
        &mut self,
        shard: ShardId,
        row: &GroupRow,
        progress: &ShardProgress,
    ) -> Option<Change> {
        let is_established =
            progress.led.is_some_and(|led| self.view.now.saturating_sub(led) >= SUCCESS_MICROS);
        let (epoch, manager) = row.manager()?;
        if !row.is_led()
            || !is_established
            || !self.is_reachable(manager)
            || !self.has_majority(row.members())
        {
            return None;
        }
        if row.sealed_in.is_some() {
            return None;
        }

        // The members change one at a time, so only the first of these steps that applies is taken.
        let new_members = self
            .without_left(row, manager)
            .or_else(|| self.without_damaged(shard, row, manager))
            .or_else(|| self.without(row.members(), self.outdated_member(shard, row, manager)?))
            .or_else(|| self.with_ready(shard, row, epoch))
            .or_else(|| self.without_surplus(shard, row, manager));
        if let Some(members) = new_members {
            return Some(self.nominate(shard, row, Epoch::ZERO, manager, members, LeaderChange::Transfer));
        }

        if let Some(nomination) = self.leader_for_merge(shard, row, manager) {
            return Some(nomination);
        }

        let learners = self.next_learners(shard, row)?;
        Some(Change::Learners { shard, last: epoch, learners })
    }

    /// Returns the member list without a member that has left the cluster, which contributes nothing and
    /// makes every majority harder to reach.
    fn without_left(&self, row: &GroupRow, manager: StoreId) -> Option<Members> {
        let has_left = |store: &StoreId| self.map.state(*store) == NodeState::Left && *store != manager;
        let members = row.members();
        let gone = members.as_slice().iter().copied().find(has_left)?;
        self.without(members, gone)
    }

    /// Returns the member list without a member that has a damaged file. That member's node then deletes the
    /// replica, and the group gets a new one like any group that lacks one.
    ///
    /// The epoch change makes sure that the remaining members hold everything. Only one member is removed at
    /// a time, and only while the leader, which will be the source of the new replica, is undamaged.
    fn without_damaged(&self, shard: ShardId, row: &GroupRow, manager: StoreId) -> Option<Members> {
        let members = row.members().as_slice();
        let damaged = members.iter().copied().find(|store| self.view.is_damaged(shard, *store))?;
        let is_complete = |store: &StoreId| !self.view.is_rebuilding(shard, *store);
        let can_spare = members.len() >= self.map.wanted(shard.namespace) && members.iter().all(is_complete);
        let rest = self.without(row.members(), damaged)?;
        (can_spare && !self.view.is_damaged(shard, manager)).then_some(rest)
    }

    /// Returns the member list extended by a learner that the leader of `epoch` reports as caught up. The list may
    /// exceed the highest replication factor by one, because a move adds its new member before it removes the old one.
    fn with_ready(&self, shard: ShardId, row: &GroupRow, epoch: Epoch) -> Option<Members> {
        let ready = self.view.ready.get(&shard)?;
        let members = row.members();
        if members.as_slice().len() > usize::from(REPLICATION_MAX) {
            return None;
        }

        let learner = row.learners.as_slice().iter().copied().find(|store| {
            ready.get(store) == Some(&epoch)
                && self.view.is_alive(*store)
                && self.may_receive_replicas(*store)
        })?;
        Some(Members::of(&[members.as_slice(), &[learner]].concat()))
    }

    /// Decides which replica to remove from each group that has one too many, counting learners, so that
    /// further moves are planned as if it were gone.
    pub(super) fn find_surplus(&mut self) {
        for (&shard, row) in &self.map.groups {
            if let Some((_, manager)) = row.manager()
                && let Some(surplus) = self.member_to_remove(shard, &row.planned(), manager)
            {
                self.spread.remove(shard, surplus);
                self.surplus.insert(shard, surplus);
            }
        }
    }

    /// Returns the store to remove if `stores` has too many replicas: first one that is due to be replaced, then an
    /// unreachable one, then one with a full disk, then the one that is worst for an even spread of replicas.
    /// Members that a split, a merge or a move of the leader needs are kept.
    fn member_to_remove(&self, shard: ShardId, stores: &[StoreId], manager: StoreId) -> Option<StoreId> {
        // The leader is never removed here. If it is the surplus member, it transfers its leadership first.
        if stores.len() - usize::from(self.needs_replacement(manager)) <= self.map.wanted(shard.namespace) {
            return None;
        }

        let rank = |store: &StoreId| {
            let cost = self.spread.cost(shard, *store, stores);
            (
                self.needs_replacement(*store),
                !self.view.is_alive(*store),
                self.view.is_full(*store),
                cost,
                placement::weight(shard, *store),
            )
        };

        let is_wanted =
            |store: &StoreId| self.wanted_members.get(&shard).is_some_and(|wanted| wanted.contains(*store));
        stores.iter().copied().filter(|store| *store != manager && !is_wanted(store)).max_by_key(rank)
    }

    /// Returns the member list with one surplus member removed.
    fn without_surplus(&self, shard: ShardId, row: &GroupRow, manager: StoreId) -> Option<Members> {
        let members = row.members();
        // This returns early if no member is surplus. Otherwise the choice that this round was planned with is
        // preferred.
        let fallback = self.member_to_remove(shard, members.as_slice(), manager)?;
        let planned = self.surplus.get(&shard).copied().filter(|store| members.contains(*store));
        self.without(members, planned.unwrap_or(fallback))
    }

    /// Returns `members` without `gone`, provided that a majority of the rest is reachable.
    fn without(&self, members: &Members, gone: StoreId) -> Option<Members> {
        let rest: Vec<StoreId> = members.as_slice().iter().copied().filter(|store| *store != gone).collect();
        let rest = Members::of(&rest);
        self.has_majority(&rest).then_some(rest)
    }

    /// Returns a changed list of learners, or `None` to keep the list. Learners that can no longer become members
    /// are dropped. A group without learners gets one if a merge or a move of its leader needs another member, if
    /// it lacks a replica, or if a member's disk is full.
    fn next_learners(&mut self, shard: ShardId, row: &GroupRow) -> Option<Members> {
        let members = row.members();
        let learners = &row.learners;
        if self.needs_split_for_repair(shard, row) {
            // No member could send the whole group to a learner.
            return (!learners.as_slice().is_empty()).then(|| Members::of(&[]));
        }

        let is_lost = |store: &StoreId| {
            let silent = self.view.dead.get(store).map_or(0, |since| self.view.now.saturating_sub(*since));
            silent >= LEARNER_TIMEOUT_MICROS
                || !self.may_receive_replicas(*store)
                || self.view.is_damaged(shard, *store)
                || self.full.contains(store)
        };
        let retained: Vec<StoreId> =
            learners.as_slice().iter().copied().filter(|store| !is_lost(store)).collect();
        if retained.len() < learners.as_slice().len() {
            return Some(retained.into());
        }

        let staying = members.as_slice().iter().filter(|store| !self.needs_replacement(**store)).count();
        let lacks_replica = staying < self.map.wanted(shard.namespace);
        // Finish the current move first: its learner must become a member, and its surplus member must be removed.
        if !learners.as_slice().is_empty()
            || !lacks_replica && members.as_slice().len() > self.map.wanted(shard.namespace)
        {
            return None;
        }

        let wanted = self.wanted_members.get(&shard);
        let for_merge =
            wanted.and_then(|wanted| self.free_nodes(shard, row).find(|store| wanted.contains(*store)));
        let next = match for_merge {
            Some(store) => {
                self.count_learner(shard, store);
                store
            }
            None if lacks_replica => self.choose_spare_learner(shard, row)?,
            None => self.choose_relief_learner(shard, row)?,
        };
        Some(Members::of(&[next]))
    }

    /// Chooses the best node for a new replica, and counts it as a learner for the rest of this round. A node that
    /// is draining or short of space is chosen only if there is no other, and one that cannot hold the replica
    /// never.
    fn choose_spare_learner(&mut self, shard: ShardId, row: &GroupRow) -> Option<StoreId> {
        // Return early if no node can take a learner now. While a node is being replaced, most groups end here in each
        // round.
        self.free_nodes(shard, row).next()?;

        let staying: Vec<StoreId> = row
            .members()
            .as_slice()
            .iter()
            .copied()
            .filter(|store| !self.needs_replacement(*store))
            .collect();

        // Returns the best of the nodes that are draining or not, and have a margin of free space or not.
        let cheapest = |drains: bool, has_space: bool| {
            let fits = |store: &StoreId| {
                (self.map.state(*store) == NodeState::Draining) == drains
                    && self.has_space(shard, *store) == has_space
                    && !self.exceeds_space(shard, *store)
            };
            self.spread.cheapest(shard, self.free_nodes(shard, row).filter(fits), &staying)
        };
        let (_, chosen) = cheapest(false, true)
            .or_else(|| cheapest(true, true))
            .or_else(|| cheapest(false, false))
            .or_else(|| cheapest(true, false))?;

        self.count_learner(shard, chosen);
        Some(chosen)
    }

    /// The nodes that can begin to receive a replica of the group now.
    pub(super) fn free_nodes(&self, shard: ShardId, row: &GroupRow) -> impl Iterator<Item = StoreId> {
        self.map.nodes.keys().copied().filter(move |store| {
            !row.has_replica_on(*store)
                && self.can_learn(shard, *store)
                && self.view.is_alive(*store)
                && self.may_receive_replicas(*store)
                && !self.view.is_full(*store)
                // Skip a node that reports a damaged replica of this group, because it has not deleted that
                // replica yet.
                && !self.view.is_damaged(shard, *store)
        })
    }

    /// Returns whether the limits on learners allow one for the group of `shard` on `store`.
    pub(super) fn can_learn(&self, shard: ShardId, store: StoreId) -> bool {
        if self.learner_count >= LEARNING_MAX {
            return false;
        }

        let count = self.learning.get(&store).copied().unwrap_or(0);
        // Small groups are quick to copy, so a node may receive more of them at once.
        let small_count_max = self.map.groups.len() / self.view.alive.len().max(1) / SMALL_GROUPS_PART;
        count < LEARNING_PER_NODE_MAX
            || count < small_count_max && self.spread.bytes_of(shard) <= SMALL_GROUP_BYTES
    }

    /// Counts a new learner on `store` in this round's totals, so that further choices allow for it. Proposes no
    /// change.
    pub(super) fn count_learner(&mut self, shard: ShardId, store: StoreId) {
        *self.learning.entry(store).or_default() += 1;
        self.learner_count += 1;
        *self.incoming_bytes.entry(store).or_default() += self.spread.bytes_of(shard);
        self.spread.add(shard, store);
    }

    fn may_receive_replicas(&self, store: StoreId) -> bool {
        matches!(self.map.state(store), NodeState::Up | NodeState::Draining)
    }

    /// Returns whether a member must be replaced, because its node is being removed or has been silent for
    /// too long.
    fn needs_replacement(&self, store: StoreId) -> bool {
        match self.map.state(store) {
            NodeState::Leaving | NodeState::Left => true,
            NodeState::Up | NodeState::Down | NodeState::Draining => {
                self.view.silent_micros(store) >= self.config.replace_after_micros
            }
        }
    }
}
