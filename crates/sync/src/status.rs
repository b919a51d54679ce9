//! Queries that the code which drives a replica's state machine can make between two inputs.

use crate::error::Refusal;
use crate::mutations::Rule;
use crate::node::{Replica, RoleName};
use crate::read::{Confirmation, ReadOrigin};
use crate::role::Role;
use crate::role::leader::Holders;
use crate::role::progress::ProgressState;
use crate::types::{Applied, Epoch, Moment, OpId, Promise, ReplicaState, StoreId, Token};

impl Replica {
    /// Returns the id of this replica's store.
    #[must_use]
    pub fn id(&self) -> StoreId {
        self.core.id
    }

    /// Returns the current role.
    #[must_use]
    pub fn role(&self) -> RoleName {
        match self.role {
            Role::Follower => RoleName::Follower,
            Role::Candidate => RoleName::Candidate,
            Role::Manager(_) => RoleName::Manager,
            Role::Leader(_) => RoleName::Leader,
        }
    }

    /// Returns the replica's latest promise to follow an epoch and ignore lower ones, like a Raft vote
    /// (`pre_epoch` in the published algorithm).
    #[must_use]
    pub fn promise(&self) -> Promise {
        self.core.promise
    }

    /// Returns the epoch (a leader's term of office) whose log this replica has most recently adopted.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.core.log.epoch
    }

    /// Returns the applied index.
    #[must_use]
    pub fn applied(&self) -> Applied {
        self.core.log.applied
    }

    /// Returns the state that determines whether this member counts in majorities.
    #[must_use]
    pub fn replica_state(&self) -> ReplicaState {
        self.core.replica_state
    }

    /// Returns the leader as far as this replica knows, which may be the replica itself.
    #[must_use]
    pub fn leader(&self) -> Option<StoreId> {
        let promise = self.core.promise;
        (promise.epoch != Epoch::ZERO && self.core.log.epoch == promise.epoch).then_some(promise.manager)
    }

    /// Returns the op id that the next accepted proposal will get, or `None` if this replica is not the
    /// leader or the serials have run out.
    #[must_use]
    pub fn next_op(&self) -> Option<OpId> {
        let leader = self.leading()?;
        (leader.next <= self.core.config.serial_max).then(|| OpId::new(leader.promise.epoch, leader.next))
    }

    /// Checks whether one more proposal would be accepted now. Call this before evaluating a command, to
    /// avoid wasted work.
    ///
    /// After [`Refusal::Busy`], an [`crate::Effect::Capacity`] follows. Like a proposal, this call may stop
    /// streaming to followers that have `window_items` unacknowledged log items, which must then catch up.
    ///
    /// # Errors
    /// Returns the reason why the proposal would be refused.
    pub fn capacity(&mut self) -> Result<(), Refusal> {
        match &mut self.role {
            Role::Leader(leader) => leader.capacity(&self.core),
            _ => Err(Refusal::NotLeader(self.leader())),
        }
    }

    /// Returns whether a member or learner has all log items, except for at most `window_items / 2` that are
    /// in flight to it. Always false unless this replica is the leader. A learner that has caught up may
    /// become a member.
    #[must_use]
    pub fn caught_up(&self, store: StoreId) -> bool {
        let Some(leader) = self.leading() else { return false };
        leader.position(store).is_some_and(|position| leader.is_caught_up(&self.core, position))
    }

    /// Returns the number of items of this epoch that a member or learner has not acknowledged, or `None` if
    /// this replica is not the leader or does not know `store`.
    #[must_use]
    pub fn lacks(&self, store: StoreId) -> Option<u64> {
        let leader = self.leading()?;
        Some(leader.lacks(leader.position(store)?))
    }

    /// Returns whether an item in the local tree is known to be committed. Any other item may still be
    /// cancelled, so a reply that observed it must list it in its `reads`. A leader knows the state of every
    /// item; other replicas know only that items up to their applied index are committed.
    #[must_use]
    pub fn is_committed(&self, op: OpId) -> bool {
        match self.leading() {
            Some(leader) if op.epoch() <= leader.promise.epoch => leader.is_committed(&self.core.log, op),
            _ => op <= self.core.log.applied.op,
        }
    }

    /// Returns how many of the epoch's newest items are in memory. A leader can resend only these.
    #[must_use]
    pub fn items_in_memory(&self) -> usize {
        self.core.log.len()
    }

    /// Returns the commit index: on the leader its current value, which may not have been announced yet, and
    /// on other replicas the highest one received.
    #[must_use]
    pub fn commit_index(&self) -> OpId {
        self.leading().map_or(self.core.announced, |leader| leader.commit_index(&self.core.log))
    }

    /// Returns the shard's clock, in milliseconds, as recorded in the newest local log item.
    #[must_use]
    pub fn shard_time(&self) -> u64 {
        self.leading().map_or_else(|| self.core.log.newest_time(), |leader| leader.time)
    }

    /// Returns the shard's time when the wall clock reads `wall_ms`. The leader uses it to decide expiry and
    /// assigns it to its next item.
    #[must_use]
    pub fn time_at(&self, wall_ms: u64) -> u64 {
        self.core.config.shard_time(self.shard_time(), wall_ms)
    }

    /// Returns the op ids of the items above the applied index, in order. Reads on followers must hide these
    /// items, and compaction must not treat them as the newest versions.
    #[must_use]
    pub fn pending(&self) -> Vec<OpId> {
        self.core.log.tail().iter().map(|item| item.op).collect()
    }

    /// Returns whether reads at the applied index are allowed. They are not allowed during a catch-up
    /// transfer within the epoch or during a rebuild. Nor are they while files received from another replica
    /// hold only a state that is newer than the applied index.
    #[must_use]
    pub fn is_readable(&self) -> bool {
        self.catch_up.is_none()
            && self.core.replica_state == ReplicaState::Complete
            && self.core.log.epoch != Epoch::ZERO
            && self.core.has_history()
    }

    /// Returns the highest op id up to which the tree may garbage-collect old versions and tombstones: the
    /// durable applied index, but no higher than the op id from which a running transfer brings committed
    /// data.
    ///
    /// The chunks of a transfer do not arrive in version order. A chunk with a value whose tombstone was
    /// purged locally in the meantime would resurrect the value, permanently if the transfer is then aborted.
    #[must_use]
    pub fn floor_limit(&self) -> OpId {
        let durable = self.core.durable_applied.min(self.core.log.applied.op);
        if !self.holds(Rule::FloorAwaitsTransfer) {
            return durable;
        }

        let catch_up_since = self.catch_up.as_ref().and_then(|catch_up| catch_up.incoming.since());
        let adoption_since = self.adopting.as_ref().and_then(|adopting| adopting.since());
        // When a member's transfer is complete, the leader resends the items after its target, and reads their values
        // from the tree. It keeps at most a window of such items.
        let resend_after = match &self.role {
            Role::Leader(leader) => leader.lowest_target(&self.core),
            _ => None,
        };
        catch_up_since.into_iter().chain(adoption_since).chain(resend_after).fold(durable, OpId::min)
    }

    /// Returns the applied index for a stale read, and how many microseconds it may lag behind the committed
    /// state, if known. Returns `None` if the replica is not readable. Call [`Replica::refresh_age`]
    /// regularly while stale reads are being served.
    #[must_use]
    pub fn stale_view(&self, now: Moment) -> Option<(OpId, Option<u64>)> {
        let age = match self.leading() {
            Some(leader) => leader.age_micros(now),
            None => self.reads.age_micros(now),
        };
        self.is_readable().then_some((self.core.log.applied.op, age))
    }

    /// Refreshes the bound on how far stale reads lag behind the committed state. A follower asks the leader
    /// for its commit index, and a leader asks its members whether they still follow it.
    pub fn refresh_age(&mut self, now: Moment, out: &mut crate::Effects) {
        if let Role::Leader(leader) = &mut self.role {
            // The leader submits a read on its own behalf, because a read makes the members confirm its leadership.
            let origin = ReadOrigin::CommitIndex(self.core.id, now);
            leader.read(&mut self.core, now, origin, crate::short_list::ShortList::empty(), out);
        } else if let Some(leader) = self.leader()
            && leader != self.core.id
        {
            self.reads.ask_commit_index(&self.core, now, leader, out);
        }
    }

    /// Removes all reads waiting at this leader or follower and returns their tokens. Used when the replica
    /// is being closed, so that the callers can retry elsewhere. No effect is produced for these reads
    /// afterwards.
    pub fn drain_reads(&mut self) -> Vec<Token> {
        let mut tokens = self.reads.drain();
        if let Role::Leader(leader) = &mut self.role {
            tokens.extend(leader.reads.drain_clients());
        }
        tokens
    }

    /// Returns this member's statement that it still follows the leader's epoch, to be attached to a read
    /// that it forwards to the leader. Returns `None` if this member could not confirm the leader now if it
    /// were asked to. Must be called after the read has arrived.
    #[must_use]
    pub fn confirmation(&self) -> Option<Confirmation> {
        let epoch = self.core.promise.epoch;
        let would_answer = self.core.in_epoch(epoch) && self.core.counts();
        would_answer.then_some(Confirmation { by: self.core.id, epoch })
    }

    /// Returns whether the leader may immediately send a reply that wrote nothing. The reply must have been
    /// computed from the newest state, `depends_on` lists the pending items that it observed, and
    /// `confirmation` comes from the follower that forwarded the read. If this returns false, submit an
    /// [`crate::Input::Read`].
    #[must_use]
    pub fn is_confirmed(&self, confirmation: Confirmation, depends_on: &[OpId]) -> bool {
        self.leading().is_some_and(|leader| leader.is_confirmed(&self.core, confirmation, depends_on))
    }

    /// Returns the replicas that have acknowledged an item as durable, or `None` if this replica is not the
    /// leader. Learners and rebuilding replicas are not counted.
    #[must_use]
    pub fn holders(&self, op: OpId) -> Option<Holders> {
        self.leading().map(|leader| leader.holders(&self.core, op))
    }

    /// Returns the lowest applied index among the members that receive items, or `None` if this replica is
    /// not the leader. Tombstones up to this index may be purged, because all these members have them.
    #[must_use]
    pub fn slowest_applied(&self) -> Option<OpId> {
        self.leading().map(|leader| leader.slowest(self.core.log.applied))
    }

    /// Returns whether this replica is adopting an epoch or catching up. If it were nominated now, it could
    /// lead only after receiving the missing data.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.catch_up.is_some() || self.adopting.is_some()
    }

    /// Returns whether no tick is needed until the next input. An idle shard sends no messages.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let is_role_idle = match &self.role {
            Role::Follower | Role::Candidate => {
                self.missing.is_none() && self.reads.is_empty() && !self.has_no_leader()
            }
            Role::Manager(_) => false,
            Role::Leader(leader) => {
                let commit_index = leader.commit_index(&self.core.log);
                leader.reads.is_empty()
                    // A draining leader needs ticks to repeat its request for a successor, which may be lost.
                    && leader.draining.is_none()
                    && leader.announced_commit == commit_index
                    && leader.committed + 1 == leader.next
                    && leader.peers.iter().enumerate().all(|(position, peer)| {
                        let in_sync = peer.state == ProgressState::Streaming && peer.applied == commit_index;
                        position == leader.me || peer.dropped || !peer.reachable || in_sync
                    })
            }
        };

        is_role_idle
            && self.adopting.is_none()
            && self.catch_up.is_none()
            && self.servings.is_empty()
            && self.core.is_durable_and_complete()
            && self.core.stored_applied == self.core.log.applied.op
    }
}
