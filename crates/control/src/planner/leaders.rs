//! Decides when a group gets a new manager, and which member it is. A manager is nominated when:
//!
//! - The group has none yet.
//! - The leader requests it.
//! - The leader is dead, or a majority of the members has lost contact with it. This **never** applies while
//!   a majority hears the leader: if this node does not, the fault may be this node's.
//! - The manager fails to become leader.
//! - The leader's node has a much slower disk than the others, a wrong clock or a broken or congested link, or its replica
//!   is damaged.
//!
//! A draining or leaving node requests the change itself, once the group has nothing in flight, so that no
//! write ends with an unknown outcome.
//!
//! Repeated nominations of a group that does not settle back off exponentially.

use super::super::detector::DEAD_AFTER_MICROS;
use super::super::map::{GroupRow, LeaderChange, NodeState, Nomination, ShardId};
use super::super::placement;
use super::slow_disks::is_stalled;
use super::{Change, Round, ShardProgress};
use kvorum_catalog::has_test_mutation;
use kvorum_sync::{Ask, Epoch, Members, StepDown, StoreId};

/// A nominated replica (the manager) that has not become leader after this long is replaced. Normally it asks
/// to be replaced earlier, because the Sync protocol gives it two seconds.
const STUCK_MICROS: u64 = 3_000_000;

/// How long a nominated leader may wait for a member that is receiving the group's data. Doubles with each
/// failed epoch.
const TRANSFER_MICROS: u64 = 30_000_000;

/// The minimum time between two nominations of a leader for a group. Doubles with each failed epoch.
const GAP_MICROS: u64 = 500_000;

/// The maximum number of times that the backoff between two leader nominations of a group doubles, which
/// limits it to eight seconds.
const GAP_DOUBLINGS_MAX: u32 = 4;

/// The reason for nominating a leader for a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NominationReason {
    /// No leader has been nominated for the group yet.
    First,
    /// Nominate the current leader again, in an epoch above the given one.
    Higher(Epoch),
    /// Nominate a different member as leader if possible, in an epoch above the given one.
    Another(Epoch),
    /// Nominate a leader on a node that is not draining or leaving, in an epoch above the given one. If there
    /// is no such node, nominate the current leader again, because it accepts nothing until there is a new
    /// epoch.
    Drain(Epoch),
    /// The leader has a slow disk, a wrong clock, a broken link or a damaged replica. Nominate a different
    /// member, but only one with a healthy store and clock.
    Unfit,
}

impl Round<'_> {
    /// Returns the change that nominates the group's next leader, called its manager, if one is due. The members do not
    /// change. Nothing is nominated without a reachable majority, or while the backoff after the last nomination lasts.
    pub(super) fn next_leader(
        &mut self,
        shard: ShardId,
        row: &GroupRow,
        progress: &ShardProgress,
    ) -> Option<Change> {
        if !self.has_majority(row.members()) || self.awaits_first_members(row) {
            return None;
        }

        let why = match &row.nomination {
            // The first nomination waits for members that are starting, so that they get their share of the leaders.
            None if row.members().as_slice().iter().any(|store| self.is_starting(*store, row.members())) => {
                return None;
            }
            None => NominationReason::First,
            Some(last) => self.nomination_reason(shard, last, progress)?,
        };
        if self.is_backing_off(progress)
            || has_test_mutation!("no-failover") && matches!(why, NominationReason::Another(_))
        {
            return None;
        }

        let previous = row.manager().map(|(_, manager)| manager);
        let manager = match why {
            // A leader that only needs a higher epoch stays, unless its clock is wrong and a fit member can take over.
            NominationReason::Higher(_)
                if previous.is_some_and(|previous| self.view.off.contains(&previous)) =>
            {
                self.fit_target(shard, row, previous).or(previous)
            }
            NominationReason::Higher(_) => previous,
            NominationReason::First => self.best_leader(shard, row, None),
            NominationReason::Another(_) => self.best_leader(shard, row, previous),
            // A leader that has stepped down accepts nothing until a new epoch, so it gets one if there is no
            // successor.
            NominationReason::Drain(_) => self.transfer_target(shard, row, previous).or(previous),
            NominationReason::Unfit => self.fit_target(shard, row, previous),
        }?;

        let above = match why {
            NominationReason::Higher(above)
            | NominationReason::Another(above)
            | NominationReason::Drain(above) => above,
            NominationReason::First | NominationReason::Unfit => Epoch::ZERO,
        };
        let reason = match why {
            NominationReason::Unfit if previous.is_some_and(|previous| self.slow.contains(&previous)) => {
                LeaderChange::SlowDisk
            }
            // A leader that asks to be replaced reports its own epoch, so epoch zero means that the planner
            // replaces it after a timeout.
            NominationReason::Another(Epoch::ZERO) => LeaderChange::Timeout,
            _ => LeaderChange::Transfer,
        };

        let members = row.members().clone();
        Some(self.nominate(shard, row, above, manager, members, reason))
    }

    /// Returns whether a member is still starting: its first heartbeat is expected, or has only just arrived
    /// and it does not hear a majority yet. Waiting for it lets it lead its share of the groups.
    fn is_starting(&self, store: StoreId, members: &Members) -> bool {
        let since = self.view.alive.get(&store);
        let is_young = since.is_some_and(|since| self.view.now.saturating_sub(*since) < DEAD_AFTER_MICROS);
        self.view.is_awaited(self.map, store) || is_young && !self.hears_majority(store, members)
    }

    fn hears_majority(&self, store: StoreId, members: &Members) -> bool {
        members.is_majority(members.as_slice().iter().copied().filter(|other| self.view.hears(store, *other)))
    }

    /// Returns whether the group's last nomination is too recent for another. The gap doubles with each failed epoch.
    fn is_backing_off(&self, progress: &ShardProgress) -> bool {
        let Some(doublings) = progress.attempts.checked_sub(1) else { return false };
        let gap = GAP_MICROS << doublings.min(GAP_DOUBLINGS_MAX);
        self.view.now.saturating_sub(progress.since) < gap
    }

    /// Returns why the nomination `last` must be followed by another, if it must.
    ///
    /// `manager` is the member that `last` nominated to lead. The reasons are that it has left, has asked for a
    /// new epoch, is stuck, is unfit, is dead, or is out of reach of a majority.
    fn nomination_reason(
        &self,
        shard: ShardId,
        last: &Nomination,
        progress: &ShardProgress,
    ) -> Option<NominationReason> {
        let manager = last.manager;
        if self.map.state(manager) == NodeState::Left {
            return Some(NominationReason::Another(Epoch::ZERO));
        }

        let request = self.view.wants.get(&shard).and_then(|wants| wants.get(&manager));
        let awaits_transfer = self.waits_for_transfer(shard, last, progress);
        // Ignore a request from an earlier epoch, and the complaint of a nominee that cannot lead only because another
        // member is still receiving the data.
        let is_current = |(above, why): &&(Epoch, Ask)| {
            *above >= last.epoch && !(awaits_transfer && *why == Ask::NotLeading)
        };
        if let Some((above, why)) = request.filter(is_current) {
            return Some(match why {
                // The leader cannot use its epoch any more, but may continue in a new one.
                Ask::StaleEpoch | Ask::Serials => NominationReason::Higher(*above),
                Ask::StepDown(StepDown::Drain) if self.should_not_lead(manager) => {
                    NominationReason::Drain(*above)
                }
                _ => NominationReason::Another(*above),
            });
        }

        if self.is_heard_by_majority(shard, last) {
            let is_stuck =
                !last.led && !awaits_transfer && self.view.now.saturating_sub(progress.since) >= STUCK_MICROS;
            let is_unfit = self.slow.contains(&manager)
                || self.view.off.contains(&manager)
                || self.has_bad_link(manager)
                || self.view.is_damaged(shard, manager);
            if is_stuck {
                return Some(NominationReason::Another(Epoch::ZERO));
            }

            return (last.led && is_unfit).then_some(NominationReason::Unfit);
        }

        // The lack of a majority that hears the leader is not enough, because the other members may be the ones that
        // are down.
        let is_gone = self.view.is_dead(manager) || self.is_unreachable_for_majority(shard, last);
        is_gone.then_some(NominationReason::Another(Epoch::ZERO))
    }

    /// Returns whether the nominated leader has the group's data, but lacks a majority until another member
    /// has received it. Another nomination would only restart that transfer.
    fn waits_for_transfer(&self, shard: ShardId, last: &Nomination, progress: &ShardProgress) -> bool {
        let is_receiving = |store: &StoreId| self.view.is_receiving(shard, *store);
        let timeout = TRANSFER_MICROS << progress.attempts.min(16);
        !is_receiving(&last.manager)
            && last.membership.new.as_slice().iter().any(is_receiving)
            && self.view.now.saturating_sub(progress.since) < timeout
    }

    /// Returns whether a majority of the members named in the nomination `last` are in contact with the
    /// leader that it nominated. Members whose state is not known yet are assumed to be in contact.
    fn is_heard_by_majority(&self, shard: ShardId, last: &Nomination) -> bool {
        let members = &last.membership.new;
        let hearing = members.as_slice().iter().copied().filter(|member| {
            if *member == last.manager {
                // The leader counts as running if any member receives its heartbeats.
                return !self.view.is_dead(*member)
                    || members.as_slice().iter().any(|other| self.hears(*other, *member));
            }
            self.view.is_awaited(self.map, *member)
                || self.hears(*member, last.manager) && !self.reports_leader_missing(shard, last, *member)
        });
        members.is_majority(hearing)
    }

    /// Returns whether a majority of the members named in the nomination `last` are known to have lost
    /// contact with the leader that it nominated.
    fn is_unreachable_for_majority(&self, shard: ShardId, last: &Nomination) -> bool {
        let members = &last.membership.new;
        let missing = members.as_slice().iter().copied().filter(|member| {
            *member != last.manager
                && self.view.is_alive(*member)
                && (!self.hears(*member, last.manager) || self.reports_leader_missing(shard, last, *member))
        });
        members.is_majority(missing)
    }

    fn has_bad_link(&self, store: StoreId) -> bool {
        self.view.has_broken_link(store) || self.congested.contains(&store)
    }

    /// Returns whether `listener` is a live node other than `speaker`, and receives its heartbeats.
    fn hears(&self, listener: StoreId, speaker: StoreId) -> bool {
        listener != speaker && self.view.is_alive(listener) && self.view.hears(listener, speaker)
    }

    /// Returns whether `member` reports having lost contact with the leader in exactly the epoch of the
    /// nomination `last`.
    fn reports_leader_missing(&self, shard: ShardId, last: &Nomination, member: StoreId) -> bool {
        let report = self.view.missing.get(&shard).and_then(|by| by.get(&member));
        report.is_some_and(|(epoch, _)| *epoch == last.epoch)
    }

    /// Whether an operator wants the node to lead nothing.
    fn should_not_lead(&self, store: StoreId) -> bool {
        matches!(self.map.state(store), NodeState::Draining | NodeState::Leaving)
    }

    /// Returns the best member to take over the group's leadership from `previous`, provided that its node is
    /// up, or at least in a state that is better suited to leading than that of `previous`.
    fn transfer_target(&self, shard: ShardId, row: &GroupRow, previous: Option<StoreId>) -> Option<StoreId> {
        let rank = |store: StoreId| self.map.state(store).leader_rank();
        let best = self.best_leader(shard, row, previous)?;
        // Rank 0 is the state `Up`, which `max(1)` accepts even if `previous` is up too.
        let is_better = previous.is_none_or(|previous| rank(best) < rank(previous).max(1));
        (Some(best) != previous && is_better).then_some(best)
    }

    /// Returns a member with a healthy store and clock that can take over from `previous`. It may be draining or leaving.
    ///
    /// Normally it must have been fit for a while. But requests fail for as long as a leader has a broken link, a
    /// stalled store or a damaged replica, so then it is enough that the member is fit now.
    fn fit_target(&self, shard: ShardId, row: &GroupRow, previous: Option<StoreId>) -> Option<StoreId> {
        let is_urgent = previous.is_some_and(|previous| {
            self.has_bad_link(previous)
                || is_stalled(self.view, previous)
                || self.view.is_damaged(shard, previous)
        });
        // `unfit` has the time at which each node was last seen to be unfit; `now` means that it still is.
        let is_fit = |store: &StoreId| {
            self.unfit.get(store).is_none_or(|observed_at| is_urgent && *observed_at < self.view.now)
        };
        self.best_leader(shard, row, previous)
            .filter(|best| Some(*best) != previous && is_fit(best) && self.view.is_sound(shard, *best))
            .filter(|best| !(has_test_mutation!("drain-before-availability") && self.should_not_lead(*best)))
    }

    /// Returns the best candidate for leader among the reachable members. Prefers one on a node that stays,
    /// with a correct clock and a sound store, that reaches a majority itself; then the most up-to-date one,
    /// then the best placed, then the one that is nominated for the fewest groups. The previous nominee is chosen
    /// only if there is no other.
    fn best_leader(&self, shard: ShardId, row: &GroupRow, previous: Option<StoreId>) -> Option<StoreId> {
        let members = row.members();
        let acting = row.acting();
        let has_drained_member = members.as_slice().iter().any(|store| self.should_not_lead(*store));
        let log_position = |store: StoreId| {
            let report = self.view.missing.get(&shard).and_then(|reports| reports.get(&store));
            report.map(|(_, position)| *position).unwrap_or_default()
        };

        // The lowest rank wins, and earlier parts of the tuple take precedence.
        let rank = |store: StoreId| {
            let managed = self.managed.get(&store).copied().unwrap_or_default();
            (
                Some(store) == previous,
                // A drain is a preference, and yields to availability: a node that is unfit now ranks behind a draining
                // one.
                (
                    !self.view.is_sound(shard, store),
                    self.unfit.get(&store) == Some(&self.view.now) && has_drained_member,
                ),
                self.map.state(store).leader_rank(),
                self.view.is_receiving(shard, store),
                self.view.off.contains(&store),
                // A node that is fit comes first, then one that was unfit lately, then one that is unfit now.
                self.unfit.get(&store).map(|observed_at| *observed_at == self.view.now),
                !self.hears_majority(store, members),
                std::cmp::Reverse(log_position(store)),
                (self.places.drawbacks(shard.namespace, store), managed),
                placement::weight(shard, store),
                store,
            )
        };

        let reachable = members.as_slice().iter().copied().filter(|store| self.is_reachable(*store));
        // Prefer the members of the latest nomination: a member that is being removed should not lead.
        let staying: Vec<StoreId> = reachable.clone().filter(|store| acting.contains(*store)).collect();
        let candidates = if staying.is_empty() { reachable.collect() } else { staying };
        candidates.into_iter().min_by_key(|store| rank(*store))
    }
}
