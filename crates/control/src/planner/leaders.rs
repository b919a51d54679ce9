//! Decides when a shard gets a new manager, and which member it is. A manager is nominated when:
//!
//! - The shard has none yet.
//! - The leader requests it.
//! - The leader is dead, or a majority of the members has lost contact with it. This **never** applies while
//!   a majority hears the leader: if this node does not, the fault may be this node's.
//! - The manager fails to become leader.
//! - The leader's node has a much slower disk than the others, a wrong clock or a broken link, or its replica
//!   is damaged.
//!
//! A draining or leaving node requests the change itself, once the shard has nothing in flight, so that no
//! write ends with an unknown outcome.
//!
//! Repeated nominations of a shard that does not settle back off exponentially.

use super::super::detector::DEAD_AFTER_MICROS;
use super::super::map::{LeaderChange, NodeState, Nomination, ShardId, ShardRow};
use super::super::placement;
use super::{Change, Round, Watched};
use kvorum_sync::{Ask, Epoch, Members, StepDown, StoreId};

/// A manager that has not become leader after this long is replaced. Normally it asks for that earlier,
/// because Sync gives it two seconds.
const STUCK_MICROS: u64 = 3_000_000;

/// How long a manager may wait for a member that is receiving a transfer. Doubles with each failed epoch.
const TRANSFER_MICROS: u64 = 30_000_000;
/// The minimum time between two nominations of a shard. Doubles with each failed epoch.
const GAP_MICROS: u64 = 500_000;

/// The maximum number of doublings, which limits the gap to eight seconds.
const GAP_DOUBLINGS_MAX: u32 = 4;

/// The reason for a nomination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Why {
    /// The shard has had no manager yet.
    First,
    /// The same manager needs an epoch above this one.
    Higher(Epoch),
    /// Nominate a different member if possible, above this epoch.
    Another(Epoch),
    /// Nominate a member on a node that stays, above this epoch. If there is none, nominate the same manager
    /// again, because it accepts nothing until there is a new epoch.
    Drain(Epoch),
    /// Nominate a different member, but only one with a healthy store and clock.
    Unfit,
}

impl Round<'_> {
    /// Returns the shard's next nomination, if one is due. The members do not change.
    pub(super) fn next_leader(
        &mut self,
        shard: ShardId,
        row: &ShardRow,
        watched: &Watched,
    ) -> Option<Change> {
        if !self.has_majority(row.members()) {
            return None;
        }
        let why = match &row.nomination {
            None if row.members().as_slice().iter().any(|store| self.comes_up(*store, row.members())) => {
                return None;
            }
            None => Why::First,
            Some(last) => self.why(shard, last, watched)?,
        };
        if self.is_damped(watched) {
            return None;
        }
        let before = row.manager().map(|(_, manager)| manager);
        let manager = match why {
            Why::Higher(_) if before.is_some_and(|before| self.view.off.contains(&before)) => {
                self.fit_target(shard, row, before).or(before)
            }
            Why::Higher(_) => before,
            Why::First => self.best(shard, row, None),
            Why::Another(_) => self.best(shard, row, before),
            Why::Drain(_) => self.transfer_target(shard, row, before).or(before),
            Why::Unfit => self.fit_target(shard, row, before),
        }?;
        let above = match why {
            Why::Higher(above) | Why::Another(above) | Why::Drain(above) => above,
            Why::First | Why::Unfit => Epoch::ZERO,
        };
        let reason = match why {
            Why::Unfit if before.is_some_and(|before| self.slow.contains(&before)) => LeaderChange::SlowDisk,
            // A leader that requests a change gives its own epoch, so zero means a timeout.
            Why::Another(Epoch::ZERO) => LeaderChange::Timeout,
            _ => LeaderChange::Transfer,
        };
        let members = row.members().clone();
        Some(self.nominate(shard, row, above, manager, members, reason))
    }

    /// Returns whether a member is still starting: its first heartbeat is expected, or has only just arrived
    /// and it does not hear a majority yet. Waiting for it lets it lead its share of the shards.
    fn comes_up(&self, store: StoreId, members: &Members) -> bool {
        let since = self.view.alive.get(&store);
        let is_young = since.is_some_and(|since| self.view.now.saturating_sub(*since) < DEAD_AFTER_MICROS);
        self.is_awaited(store) || is_young && !self.hears_majority(store, members)
    }

    fn hears_majority(&self, store: StoreId, members: &Members) -> bool {
        members.is_majority(members.as_slice().iter().copied().filter(|other| self.view.hears(store, *other)))
    }

    fn is_awaited(&self, store: StoreId) -> bool {
        !self.view.is_alive(store) && !self.view.is_dead(store)
    }

    fn is_damped(&self, watched: &Watched) -> bool {
        let Some(doublings) = watched.attempts.checked_sub(1) else { return false };
        let gap = GAP_MICROS << doublings.min(GAP_DOUBLINGS_MAX);
        self.view.now.saturating_sub(watched.since) < gap
    }

    fn why(&self, shard: ShardId, last: &Nomination, watched: &Watched) -> Option<Why> {
        let manager = last.manager;
        if self.map.state(manager) == NodeState::Left {
            return Some(Why::Another(Epoch::ZERO));
        }
        let wants = self.view.wants.get(&shard).and_then(|wants| wants.get(&manager));
        let waits = self.waits_for_transfer(shard, last, watched);
        let is_current =
            |(above, why): &&(Epoch, Ask)| *above >= last.epoch && !(waits && *why == Ask::NotLeading);
        if let Some((above, why)) = wants.filter(is_current) {
            return Some(match why {
                Ask::StaleEpoch | Ask::Serials => Why::Higher(*above),
                Ask::StepDown(StepDown::Drain) if self.retires(manager) => Why::Drain(*above),
                _ => Why::Another(*above),
            });
        }
        if self.is_heard(shard, last) {
            let stuck = !last.led && !waits && self.view.now.saturating_sub(watched.since) >= STUCK_MICROS;
            let unfit = self.slow.contains(&manager)
                || self.view.off.contains(&manager)
                || self.view.has_broken_link(manager)
                || self.view.is_damaged(shard, manager);
            return match (stuck, last.led && unfit) {
                (true, _) => Some(Why::Another(Epoch::ZERO)),
                (_, true) => Some(Why::Unfit),
                _ => None,
            };
        }
        let gone = self.view.is_dead(manager) || self.is_missed(shard, last);
        gone.then_some(Why::Another(Epoch::ZERO))
    }

    /// Whether the manager has its data, and lacks a majority until another member has caught up.
    /// Another nomination would only restart that transfer.
    fn waits_for_transfer(&self, shard: ShardId, last: &Nomination, watched: &Watched) -> bool {
        let is_receiving = |store: &StoreId| self.view.is_receiving(shard, *store);
        let timeout = TRANSFER_MICROS << watched.attempts.min(16);
        !is_receiving(&last.manager)
            && last.membership.new.as_slice().iter().any(is_receiving)
            && self.view.now.saturating_sub(watched.since) < timeout
    }

    /// Returns whether a majority of the acting members hears the leader. Members whose state is not known
    /// yet are assumed to hear it.
    fn is_heard(&self, shard: ShardId, last: &Nomination) -> bool {
        let members = &last.membership.new;
        let hearing = members.as_slice().iter().copied().filter(|member| {
            if *member == last.manager {
                // The leader counts as running if any member receives its heartbeats.
                let others = members.as_slice().iter();
                return !self.view.is_dead(*member)
                    || others.into_iter().any(|other| self.hears(*other, *member));
            }
            self.is_awaited(*member)
                || self.hears(*member, last.manager) && !self.misses(shard, last, *member)
        });
        members.is_majority(hearing)
    }

    /// Whether a majority of the acting members is known not to hear the leader.
    fn is_missed(&self, shard: ShardId, last: &Nomination) -> bool {
        let members = &last.membership.new;
        let missing = members.as_slice().iter().copied().filter(|member| {
            *member != last.manager
                && self.view.is_alive(*member)
                && (!self.hears(*member, last.manager) || self.misses(shard, last, *member))
        });
        members.is_majority(missing)
    }

    fn hears(&self, listener: StoreId, speaker: StoreId) -> bool {
        listener != speaker && self.view.is_alive(listener) && self.view.hears(listener, speaker)
    }

    /// Returns whether a member reports having lost contact with the leader of exactly this epoch.
    fn misses(&self, shard: ShardId, last: &Nomination, member: StoreId) -> bool {
        let said = self.view.missing.get(&shard).and_then(|by| by.get(&member));
        said.is_some_and(|(epoch, _)| *epoch == last.epoch)
    }

    /// Whether an operator wants the node to lead nothing.
    fn retires(&self, store: StoreId) -> bool {
        matches!(self.map.state(store), NodeState::Draining | NodeState::Leaving)
    }

    /// Returns a manager other than `before`, on a node that is up or whose state is better suited to
    /// leading.
    fn transfer_target(&self, shard: ShardId, row: &ShardRow, before: Option<StoreId>) -> Option<StoreId> {
        let rank = |store: StoreId| self.map.state(store).reluctance();
        let best = self.best(shard, row, before)?;
        let is_better = before.is_none_or(|before| rank(best) < rank(before).max(1));
        (Some(best) != before && is_better).then_some(best)
    }

    /// Like [`Round::transfer_target`], but returns only a member with a healthy store and clock.
    fn fit_target(&self, shard: ShardId, row: &ShardRow, before: Option<StoreId>) -> Option<StoreId> {
        self.transfer_target(shard, row, before)
            .filter(|best| !self.unfit.contains_key(best) && self.view.is_sound(shard, *best))
    }

    /// Returns the best manager among the reachable members. Prefers one on a node that stays, with a correct
    /// clock and a sound store, that reaches a majority itself; then the most up-to-date one, then the one
    /// that manages the fewest shards. The previous manager is chosen only if there is no other.
    fn best(&self, shard: ShardId, row: &ShardRow, before: Option<StoreId>) -> Option<StoreId> {
        let members = row.members();
        let acting = row.acting();
        let ahead = |store: StoreId| {
            let said = self.view.missing.get(&shard).and_then(|by| by.get(&store));
            said.map(|(_, at)| *at).unwrap_or_default()
        };
        let rank = |store: StoreId| {
            let managed = self.managed.get(&store).copied().unwrap_or_default();
            (
                Some(store) == before,
                !self.view.is_sound(shard, store),
                self.map.state(store).reluctance(),
                self.view.is_receiving(shard, store),
                self.view.off.contains(&store),
                self.unfit.contains_key(&store),
                !self.hears_majority(store, members),
                std::cmp::Reverse(ahead(store)),
                managed,
                placement::weight(shard, store),
                store,
            )
        };
        let heard = members.as_slice().iter().copied().filter(|store| self.is_here(*store));
        // Prefer the members of the latest nomination: a member that is being removed should not lead.
        let staying: Vec<StoreId> = heard.clone().filter(|store| acting.contains(*store)).collect();
        let candidates = if staying.is_empty() { heard.collect() } else { staying };
        candidates.into_iter().min_by_key(|store| rank(*store))
    }
}
