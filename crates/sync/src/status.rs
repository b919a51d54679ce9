//! What a driver may ask a replica without telling it anything.

use crate::error::Refusal;
use crate::mutations::Rule;
use crate::node::{Replica, RoleName};
use crate::read::{Asker, Confirmation};
use crate::role::Role;
use crate::role::leader::Holders;
use crate::role::progress::ProgressState;
use crate::types::{Applied, Epoch, Moment, OpId, Promise, ReplicaState, StoreId, Token};

impl Replica {
    /// This replica's store.
    #[must_use]
    pub fn id(&self) -> StoreId {
        self.core.id
    }

    /// What it is now.
    #[must_use]
    pub fn role(&self) -> RoleName {
        match self.role {
            Role::Follower => RoleName::Follower,
            Role::Candidate => RoleName::Candidate,
            Role::Manager(_) => RoleName::Manager,
            Role::Leader(_) => RoleName::Leader,
        }
    }

    /// The epoch promised (`pre_epoch`).
    #[must_use]
    pub fn promise(&self) -> Promise {
        self.core.promise
    }

    /// The epoch adopted.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.core.log.epoch
    }

    /// The applied index.
    #[must_use]
    pub fn applied(&self) -> Applied {
        self.core.log.applied
    }

    /// Whether this member's data counts.
    #[must_use]
    pub fn replica_state(&self) -> ReplicaState {
        self.core.replica_state
    }

    /// The leader that this replica follows or is, as far as it knows.
    #[must_use]
    pub fn leader(&self) -> Option<StoreId> {
        let promise = self.core.promise;
        (promise.epoch != Epoch::ZERO && self.core.log.epoch == promise.epoch).then_some(promise.manager)
    }

    /// The op id that the next accepted proposal gets; none while not leading or when the serials have run out.
    #[must_use]
    pub fn next_op(&self) -> Option<OpId> {
        let leader = self.leading()?;
        (leader.next <= self.core.config.serial_max).then(|| OpId::new(leader.promise.epoch, leader.next))
    }

    /// Whether one more proposal would be accepted now: asked before a command is evaluated, so that nothing is evaluated in vain. Behind
    /// [`Refusal::Busy`] an [`crate::Effect::Capacity`] follows. Demotes members whose windows are full, as the proposal itself would.
    ///
    /// # Errors
    /// Why the proposal would be refused.
    pub fn capacity(&mut self) -> Result<(), Refusal> {
        match &mut self.role {
            Role::Leader(leader) => leader.capacity(&self.core),
            _ => Err(Refusal::NotLeader(self.leader())),
        }
    }

    /// Whether a member or learner holds everything but at most half a window that is on its way to
    /// it. Only a leader knows. A learner that has caught up may become a member.
    #[must_use]
    pub fn caught_up(&self, store: StoreId) -> bool {
        self.leading().is_some_and(|leader| {
            leader.position(store).is_some_and(|position| leader.is_caught_up(&self.core, position))
        })
    }

    /// How many items of its epoch a member or learner has not acknowledged. Only a leader knows.
    #[must_use]
    pub fn lacks(&self, store: StoreId) -> Option<u64> {
        let leader = self.leading()?;
        Some(leader.lacks(leader.position(store)?))
    }

    /// Whether an item that is in the tree here is known to be committed. What is not, may yet be cancelled: an answer that saw it has to
    /// name it in its `reads`. A leader knows it of each item, others of those at or below their applied index.
    #[must_use]
    pub fn is_committed(&self, op: OpId) -> bool {
        match self.leading() {
            Some(leader) if op.epoch() <= leader.promise.epoch => leader.is_committed(&self.core.log, op),
            _ => op <= self.core.log.applied.op,
        }
    }

    /// How many of the epoch's newest items are in memory: a leader repeats no others.
    #[must_use]
    pub fn items_in_memory(&self) -> usize {
        self.core.log.len()
    }

    /// The commit index (leader: what it announced last or will next; others: what they heard).
    #[must_use]
    pub fn commit_index(&self) -> OpId {
        self.leading().map_or(self.core.announced, |leader| leader.commit_index(&self.core.log))
    }

    /// The shard's time at the newest item here.
    #[must_use]
    pub fn shard_time(&self) -> u64 {
        self.leading().map_or_else(|| self.core.log.newest_time(), |leader| leader.time)
    }

    /// The shard's time at this moment of the wall clock: what the leader judges expiry by, and gives to its next item.
    #[must_use]
    pub fn time_at(&self, wall_ms: u64) -> u64 {
        self.core.config.shard_time(self.shard_time(), wall_ms)
    }

    /// Items above the applied index, by op id: what views of followers hide and compaction must not take for the newest.
    #[must_use]
    pub fn pending(&self) -> Vec<OpId> {
        self.core.log.tail().iter().map(|item| item.op).collect()
    }

    /// Whether reads at the applied index are allowed: not while data of the same epoch is being
    /// filled in, nor while rebuilding, nor while shipped files reach above the applied index,
    /// whose history they replaced.
    #[must_use]
    pub fn is_readable(&self) -> bool {
        self.filling.is_none()
            && self.core.replica_state == ReplicaState::Complete
            && self.core.log.epoch != Epoch::ZERO
            && self.core.has_history()
    }

    /// How far the tree's floors may rise: to the applied index that is durable, and not above the start of a transfer of final data that
    /// runs. Its pieces come in no order of versions: one that brings a value whose tombstone was collected here meanwhile would bring the
    /// value back, for good if the transfer then breaks off.
    #[must_use]
    pub fn floor_limit(&self) -> OpId {
        let durable = self.core.durable_applied.min(self.core.log.applied.op);
        if !self.holds(Rule::FloorAwaitsTransfer) {
            return durable;
        }
        let filling = self.filling.as_ref().and_then(|filling| filling.0.since());
        let adopting = self.adopting.as_ref().and_then(|adopting| adopting.since());
        filling.into_iter().chain(adopting).fold(durable, OpId::min)
    }

    /// For a stale read: the applied index to read at, and by how many microseconds it may be behind what is committed (none: not known).
    /// Call [`Replica::refresh_age`] while such reads are wanted.
    #[must_use]
    pub fn stale_view(&self, now: Moment) -> Option<(OpId, Option<u64>)> {
        let age = self.leading().map_or_else(|| self.reads.age_micros(now), |leader| leader.age_micros(now));
        self.is_readable().then_some((self.core.log.applied.op, age))
    }

    /// Asks the leader for its commit index (a leader: its members whether they still follow), so that the age of stale reads stays known.
    pub fn refresh_age(&mut self, now: Moment, out: &mut crate::Effects) {
        if let Role::Leader(leader) = &mut self.role {
            let own = self.core.id;
            leader.read(
                &mut self.core,
                now,
                Asker::CommitIndex(own, now),
                crate::short_list::ShortList::empty(),
                out,
            );
        } else if let Some(leader) = self.leader().filter(|leader| *leader != self.core.id) {
            self.reads.ask_commit_index(&self.core, now, leader, out);
        }
    }

    /// The tokens of all reads that wait, at the leader or at a follower: of a replica that is
    /// being closed, so that the callers ask elsewhere. None of them is answered afterwards.
    pub fn drain_reads(&mut self) -> Vec<Token> {
        let mut tokens = self.reads.drain();
        if let Role::Leader(leader) = &mut self.role {
            tokens.extend(leader.reads.drain_clients());
        }
        tokens
    }

    /// This member's word for a read that has come to it and is passed on to the leader: the epoch that it follows, under the conditions under which it
    /// would answer a quorum round. To be asked for after the read has come.
    #[must_use]
    pub fn confirmation(&self) -> Option<Confirmation> {
        let epoch = self.core.promise.epoch;
        let would_answer = self.core.in_epoch(epoch) && self.core.counts();
        would_answer.then_some(Confirmation { by: self.core.id, epoch })
    }

    /// Whether a reply without effects may be sent at once (leader): it was computed from the newest state, rests on these pending items, and a follower has
    /// given its word for the read. If not, it takes an [`crate::Input::Read`].
    #[must_use]
    pub fn is_confirmed(&self, confirmation: Confirmation, rests_on: &[OpId]) -> bool {
        self.leading().is_some_and(|leader| leader.is_confirmed(&self.core, confirmation, rests_on))
    }

    /// Whether this replica leads and is the only voter: what is durable here is committed.
    /// Learners may be fed all the same.
    #[must_use]
    pub fn is_sole_voter(&self) -> bool {
        self.leading().is_some_and(|leader| leader.membership.new.as_slice() == [self.core.id])
    }

    /// Which replicas hold an item durably, by their own acknowledgements; none while this replica
    /// does not lead. Learners and replicas that are being rebuilt do not count.
    #[must_use]
    pub fn holders(&self, op: OpId) -> Option<Holders> {
        self.leading().map(|leader| leader.holders(&self.core, op))
    }

    /// The lowest applied index of the members that are fed (leader): tombstone floors trail it.
    #[must_use]
    pub fn slowest_applied(&self) -> Option<OpId> {
        self.leading().map(|leader| leader.slowest(self.core.log.applied))
    }

    /// Whether data that others have is on its way here, or is about to be: named manager now, it would lead only once it holds it.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.filling.is_some() || self.adopting.is_some()
    }

    /// Whether no tick is needed until the next input: an idle shard is silent.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let role = match &self.role {
            Role::Follower | Role::Candidate => {
                self.missing.is_none() && self.reads.is_empty() && !self.has_no_leader()
            }
            Role::Manager(_) => false,
            Role::Leader(leader) => {
                let commit_index = leader.commit_index(&self.core.log);
                leader.reads.is_empty()
                    // Its request for a successor may be lost: it is repeated.
                    && leader.draining.is_none()
                    && leader.told_commit == commit_index
                    && leader.committed + 1 == leader.next
                    && leader.peers.iter().enumerate().all(|(position, peer)| {
                        let is_fed = peer.state == ProgressState::Streaming && peer.applied == commit_index;
                        position == leader.me || peer.dropped || !peer.reachable || is_fed
                    })
            }
        };
        role && self.adopting.is_none()
            && self.filling.is_none()
            && self.servings.is_empty()
            && self.core.quiet()
            && self.core.stored_applied == self.core.log.applied.op
    }
}
