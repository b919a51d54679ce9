//! Epoch changes (nominations, promises and adoption), and catch-up transfers within an epoch.

use crate::adoption::{AdoptionProgress, adopted_message};
use crate::core::Core;
use crate::effect::{Ask, Effect, Effects};
use crate::membership::Membership;
use crate::message::{Adopt, Gather, Message, Piece, Want};
use crate::mutations::Rule;
use crate::node::{CatchUp, Replica};
use crate::role::Role;
use crate::role::follower::PromiseVerdict;
use crate::role::leader::Leader;
use crate::role::manager::Manager;
use crate::transfer::Incoming;
use crate::types::{Applied, Epoch, Moment, OpId, Promise, ReplicaState, StoreId, TransferId};

impl Replica {
    /// Handles the control plane's nomination of this store as the manager (leader-elect) of `epoch`. The replica
    /// starts to collect the members' promises. If it has already promised this epoch or a higher one, or is
    /// rebuilding or not a member, it asks for another nomination instead.
    ///
    /// A repeated nomination is ignored. A rebuilding replica that is the only member ends its rebuild and accepts.
    pub(crate) fn nominate(&mut self, now: Moment, epoch: Epoch, membership: Membership, out: &mut Effects) {
        let promise = self.own_promise(epoch);
        let is_acting = match &self.role {
            Role::Manager(manager) => manager.promise == promise,
            Role::Leader(leader) => leader.promise == promise,
            _ => false,
        };
        if is_acting {
            return;
        }

        // Even its own earlier epoch is stale after a restart. Only tests disable that rule.
        if epoch <= self.core.promise.epoch
            && (self.core.promise.manager != self.core.id || self.holds(Rule::FreshEpochAfterRestart))
        {
            self.core.ask(now, Ask::StaleEpoch, epoch, out);
            return;
        }

        // A replica does not count in majorities while it is rebuilding.
        if !self.core.counts() && membership.everyone() == [self.core.id] {
            self.give_up_rebuilding(out);
        }
        if !self.core.counts() || !membership.new.contains(self.core.id) {
            self.core.ask(now, Ask::Rebuilding, epoch, out);
            return;
        }

        self.follow(promise, out);
        self.role = Role::Manager(Box::new(Manager::begin(&self.core, now, membership, out)));
    }

    /// Ends a rebuild that has no replica left to copy from, because a recovery has made this replica the
    /// only member. The replica continues with the log of the last epoch that it entered, or with an empty
    /// log if there is none.
    fn give_up_rebuilding(&mut self, out: &mut Effects) {
        self.abandon(out);
        if self.core.log.epoch == Epoch::ZERO {
            self.core.rebuild(out);
        }
        self.core.set_replica_state(ReplicaState::Complete, out);
    }

    /// Promises to follow the leader-elect of a higher epoch, giving up the replica's current role.
    fn follow(&mut self, promise: Promise, out: &mut Effects) {
        if self.holds(Rule::PromiseDeposes) {
            self.depose(out);
        }
        self.abandon(out);
        self.core.make_promise(promise, out);

        // The last serial and the gap that are known belong to the former leader's epoch.
        self.head = 0;
        self.missing = None;
    }

    /// Cancels any attempt to enter a new epoch and any catch-up transfer that is in progress.
    pub(crate) fn abandon(&mut self, out: &mut Effects) {
        if let Some(adopting) = self.adopting.take() {
            adopting.abandon(out);
        }
        if let Some(catch_up) = self.catch_up.take() {
            out.push(Effect::DropTransfer { transfer: catch_up.incoming.id });
        }
    }

    /// Handles a leader-elect's request to promise its epoch. Unless a conflicting promise forces a refusal, the
    /// reply has this member's log tail, or says that it has already adopted the epoch.
    pub(crate) fn gather(&mut self, from: StoreId, gather: &Gather, out: &mut Effects) {
        match self.core.asked_promise(gather.promise) {
            PromiseVerdict::Refuse => {
                self.core.refuse(from, gather.promise.epoch, out);
                return;
            }
            PromiseVerdict::New if self.holds(Rule::PromiseFirst) => self.follow(gather.promise, out),
            PromiseVerdict::New | PromiseVerdict::Again => {}
        }

        if self.core.log.epoch == gather.promise.epoch {
            self.core.send_when_durable(from, adopted_message(&self.core), self.core.adopted_record, out);
        } else {
            self.core.answer_gather(from, gather, out);
        }
    }

    /// Handles a refusal from a replica that has promised a higher epoch than the one that this replica
    /// manages or leads, by asking the control plane for an epoch above `promised`. A refusal that concerns another
    /// `epoch` is outdated, and is ignored.
    pub(crate) fn refused(&mut self, now: Moment, epoch: Epoch, promised: Epoch, out: &mut Effects) {
        let is_acting = match &self.role {
            Role::Manager(manager) => manager.promise.epoch == epoch,
            Role::Leader(leader) => leader.promise.epoch == epoch,
            _ => false,
        };
        if is_acting && promised >= epoch {
            self.core.ask(now, Ask::StaleEpoch, promised, out);
        }
    }

    /// Asks all members, including this replica, to adopt the new epoch's initial log (the basis), which has
    /// just been fixed.
    pub(crate) fn request_adoption(&mut self, now: Moment, out: &mut Effects) {
        let Role::Manager(manager) = &self.role else { return };
        let Some(adopt) = manager.adopt_message() else { return };

        manager.send_adopts(&self.core, out);
        let from = self.core.id;
        self.adopt(now, from, adopt, out);
    }

    /// Handles a request to enter a new epoch with the log that it starts with. Refuses it if it conflicts with
    /// this member's promise, and only confirms it if the epoch has been entered already. Otherwise fetches the
    /// missing data, and enters the epoch once that is complete.
    pub(crate) fn adopt(&mut self, now: Moment, from: StoreId, adopt: Adopt, out: &mut Effects) {
        match self.core.asked_promise(adopt.promise) {
            PromiseVerdict::Refuse => {
                self.core.refuse(from, adopt.promise.epoch, out);
                return;
            }
            PromiseVerdict::New => self.follow(adopt.promise, out),
            PromiseVerdict::Again => {}
        }

        if self.core.log.epoch == adopt.promise.epoch && self.holds(Rule::FrozenBasis) {
            self.core.send_when_durable(from, adopted_message(&self.core), self.core.adopted_record, out);
            return;
        }

        // An adopt message from the established leader supersedes one that it sent as leader-elect, because
        // the replicas that could serve the data up to the earlier message's applied index may be gone by
        // now.
        let is_from_leader = |adopt: &Adopt| adopt.basis_epoch == adopt.promise.epoch;
        let should_continue = |adopting: &AdoptionProgress| {
            adopting.adopt.promise == adopt.promise
                && (is_from_leader(&adopting.adopt) || !is_from_leader(&adopt))
                && !adopting.is_outrun_by(&adopt)
        };
        if !self.adopting.as_deref().is_some_and(should_continue) {
            self.abandon(out);
            self.adopting = Some(Box::new(AdoptionProgress::begin(&mut self.core, now, adopt, out)));
        }

        self.try_adopt(out);
    }

    /// Enters the new epoch if all the data fetched for it has arrived, and reports that to the epoch's leader or
    /// leader-elect (manager) once it is durable.
    fn try_adopt(&mut self, out: &mut Effects) {
        let Some(adopting) = self.adopting.take_if(|adopting| adopting.is_ready(&self.core)) else { return };

        if self.is_leading() {
            self.depose(out);
        }

        // Only an established leader names its own epoch as that of the basis. The epoch then has a leader, so the
        // outcomes of this replica's formerly pending items are final.
        let is_from_leader = adopting.adopt.basis_epoch == adopting.adopt.promise.epoch;
        adopting.adopt(&mut self.core, &mut self.held, out);
        if is_from_leader {
            self.settle_held_items(self.core.log.epoch, out);
        }

        self.reads.new_epoch();
        let manager = self.core.promise.manager;
        if manager != self.core.id {
            self.core.send_when_durable(manager, adopted_message(&self.core), self.core.adopted_record, out);
        }
    }

    /// Handles a member's report that it has entered `epoch`. A leader-elect becomes the leader once a majority
    /// has, and an established leader starts to bring the member up to date.
    pub(crate) fn peer_adopted(
        &mut self,
        now: Moment,
        from: StoreId,
        epoch: Epoch,
        applied: OpId,
        replica_state: ReplicaState,
        out: &mut Effects,
    ) {
        let may_lead = match &mut self.role {
            Role::Manager(manager) if manager.promise.epoch == epoch => {
                manager.adopted(&self.core, from, replica_state)
            }
            Role::Leader(leader) if leader.promise.epoch == epoch => {
                if let Some(position) = leader.position(from) {
                    leader.adopted(&mut self.core, now, position, applied, replica_state, out);
                }
                false
            }
            _ => false,
        };

        if may_lead {
            self.lead(now, out);
        }
    }

    /// Makes this leader-elect the leader. A majority that includes this replica has adopted the epoch, so
    /// every item that the epoch starts with is committed.
    pub(crate) fn lead(&mut self, now: Moment, out: &mut Effects) {
        let Role::Manager(manager) = &self.role else { return };
        let adopted: Vec<StoreId> = manager.adopted.iter().copied().collect();
        let mut leader = Leader::new(&self.core, now, &manager.membership, &adopted);

        let commit_index = leader.commit_index(&self.core.log);
        self.core.receive_commit_index(commit_index, None);
        self.core.advance_applied(out);

        // The members that have adopted the epoch get the commit index. The others are asked to report their state.
        for position in 0..leader.peers.len() {
            if position != leader.me {
                if leader.peers[position].state == crate::role::progress::ProgressState::Streaming {
                    leader.send_commit_index(&self.core, position, out);
                } else {
                    let to = leader.peers[position].id;
                    out.send(to, Message::Announce { promise: self.core.promise });
                }
            }
        }

        self.role = Role::Leader(Box::new(leader));
        let epoch = self.core.promise.epoch;
        out.push(Effect::Lead { epoch });
        // The epoch has a leader now, so the items that were pending when this replica last led have final outcomes.
        self.settle_held_items(epoch, out);
    }

    /// Handles `Resume`: starts fetching the committed data up to the target that the leader chose within the
    /// epoch.
    pub(crate) fn resume(
        &mut self,
        now: Moment,
        epoch: Epoch,
        upto: Applied,
        sources: &[StoreId],
        out: &mut Effects,
    ) {
        // Only a leader sends this message, so the items that were pending when this replica led have final outcomes.
        self.settle_held_items(epoch, out);

        // If the source replicas have garbage-collected the history that the running catch-up transfer needs,
        // restart it with the newer target index.
        let is_outrun = |running: &CatchUp| running.incoming.exhausted && upto.op > running.target.op;
        if self.catch_up.as_deref().is_some_and(is_outrun) {
            self.abandon(out);
        }

        // Ignore a request of another epoch, and one that arrives while data is already being fetched.
        if !self.core.in_epoch(epoch) || self.adopting.is_some() || self.catch_up.is_some() {
            return;
        }
        // Nothing is missing, so tell the leader what this replica has.
        if upto.op <= self.core.log.applied.op {
            self.core.say_hello(self.core.promise.manager, out);
            return;
        }

        let want = Want::Final {
            since: self.core.log.prefix_end().min(upto.op),
            upto: upto.op,
            doubtful: Vec::new(),
        };
        let incoming = Incoming::begin(&mut self.core, now, want, sources, out);
        self.catch_up = Some(Box::new(CatchUp { incoming, target: upto }));
    }

    /// Passes a received piece (chunk of data) to the transfer that it may belong to: one that fetches data for a
    /// new epoch, or else the catch-up transfer within the current epoch.
    pub(crate) fn piece(&mut self, now: Moment, piece: &Piece, out: &mut Effects) {
        if let Some(adopting) = &mut self.adopting
            && adopting.piece(&self.core, now, piece, out)
        {
            return;
        }

        self.end_obsolete_catch_up(out);
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.incoming.piece(&self.core, now, piece, out);
        }
    }

    /// Ends the catch-up transfer if items streamed by the leader have already closed the gap.
    ///
    /// Committed data may have been garbage-collected locally since then, so data for the older target could
    /// resurrect a value whose tombstone is gone. Also, if no source can serve that target any more, nothing
    /// else would end the transfer.
    pub(crate) fn end_obsolete_catch_up(&mut self, out: &mut Effects) {
        let applied = self.core.log.applied.op;
        if let Some(outrun) = self.catch_up.take_if(|catch_up| catch_up.target.op <= applied) {
            out.push(Effect::DropTransfer { transfer: outrun.incoming.id });
            self.core.say_hello(self.core.promise.manager, out);
        }
    }

    /// Returns all transfers that this replica receives, and the state that they need.
    fn incoming_transfers(&mut self) -> (impl Iterator<Item = &mut Incoming>, &Core) {
        let adopting = self.adopting.iter_mut().flat_map(|adopting| &mut adopting.incoming);
        let catch_up = self.catch_up.iter_mut().map(|catch_up| &mut catch_up.incoming);
        (adopting.chain(catch_up), &self.core)
    }

    pub(crate) fn preparing(&mut self, transfer: TransferId) {
        let (mut transfers, core) = self.incoming_transfers();
        if let Some(incoming) = transfers.find(|incoming| incoming.id == transfer) {
            incoming.preparing(core);
        }
    }

    pub(crate) fn piece_arriving(&mut self, from: StoreId) {
        let (transfers, _) = self.incoming_transfers();
        for incoming in transfers {
            incoming.piece_arriving(from);
        }
    }

    /// Handles a source's reply that it cannot serve an incoming transfer, by switching that transfer to its next
    /// source.
    pub(crate) fn cannot_serve(&mut self, now: Moment, transfer: TransferId, out: &mut Effects) {
        if let Some(adopting) = &mut self.adopting {
            adopting.cannot_serve(&mut self.core, now, transfer, out);
        }
        if let Some(catch_up) = &mut self.catch_up
            && catch_up.incoming.id == transfer
        {
            catch_up.incoming.next_source(&mut self.core, now, out);
        }
    }

    /// Handles the driver's report that piece `number` of an incoming transfer is stored. If that completes the
    /// data for a new epoch, the replica enters it. If it completes a catch-up transfer, the replica advances its
    /// applied index to the transfer's target, and reports its state to the leader.
    pub(crate) fn ingested(&mut self, now: Moment, transfer: TransferId, number: u64, out: &mut Effects) {
        if let Some(adopting) = &mut self.adopting {
            adopting.ingested(&mut self.core, now, transfer, number, out);
            self.try_adopt(out);
        }

        let Some(catch_up) = &mut self.catch_up else { return };
        if catch_up.incoming.id != transfer || !catch_up.incoming.ingested(&self.core, now, number, out) {
            return;
        }

        let transfer_kind = catch_up.incoming.transfer_kind;
        let upto = catch_up.target;
        self.catch_up = None;
        self.core.raise_watermarks_after_transfer(transfer_kind, upto.op);
        self.core.install(upto, out);
        self.core.advance_applied(out);
        self.core.say_hello(self.core.promise.manager, out);
    }
}
