//! The leader's hot path: proposing, counting acknowledgements, committing.

use crate::core::Core;
use crate::digests::Digests;
use crate::durable::Record;
use crate::effect::{After, Ask, Durability, Effect, Effects, Lane};
use crate::error::Refusal;
use crate::input::StepDown;
use crate::item::{Item, Proposal};
use crate::key_index::KeyIndex;
use crate::log::{COMMITTED, Log};
use crate::membership::{Members, Membership};
use crate::message::Message;
use crate::mutations::Rule;
use crate::read::Reads;
use crate::records::Pending;
use crate::role::progress::{Progress, ProgressState};
use crate::types::{Digest, Moment, OpId, Promise, StoreId};

/// The flag for a log slot whose item waits for one of its dependencies to commit, and is in that item's list
/// of waiters.
pub(crate) const WAITING: u8 = 8;

/// The replicas that store an item durably.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holders {
    /// Whether the leader stores the item.
    pub leader: bool,
    /// The number of other members that store the item.
    pub others: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leader {
    pub(crate) promise: Promise,
    pub(crate) membership: Membership,
    /// The progress of all replicas that receive items, including this one. A replica's index is its bit in a
    /// slot's acknowledgement mask.
    pub(crate) peers: Vec<Progress>,
    pub(crate) me: usize,
    /// The acknowledgement mask in which the bits of all voters are set.
    pub(crate) voters: u32,
    /// The number of voters that form a majority.
    pub(crate) need: u32,
    /// The serial number that the next proposed item will get.
    pub(crate) next: u64,
    /// Serials up to this one are committed.
    pub(crate) committed: u64,
    /// The highest committed serial. It is above `committed` while items, which travel over several
    /// connections, commit out of order.
    pub(crate) highest: u64,
    pub(crate) commit_digest: Digest,
    /// The timestamp of the newest log item, in milliseconds of the shard's time.
    pub(crate) time: u64,
    pub(crate) index: KeyIndex,
    pub(crate) reads: Reads,
    pub(crate) digests: Digests,
    pub(crate) wants_capacity: bool,
    pub(crate) draining: Option<StepDown>,
    /// The commit index last sent in a separate message. `announced_at` is the time of sending.
    pub(crate) announced_commit: OpId,
    pub(crate) announced_at: Moment,
    /// The time at which the commit index last advanced, or at which the first item after an idle period was
    /// proposed.
    pub(crate) moved: Moment,
    /// The serials that `settle` still has to examine. The list is a field so that its allocation is reused.
    work: Vec<u64>,
}

impl Leader {
    /// Creates the state of a leader at the start of its epoch. The members in `adopted` have entered the epoch and
    /// receive items at once; the state of the others is unknown.
    pub(crate) fn new(core: &Core, now: Moment, membership: &Membership, adopted: &[StoreId]) -> Leader {
        let mut leader = Leader {
            promise: core.promise,
            membership: membership.clone(),
            peers: Vec::new(),
            me: 0,
            voters: 0,
            need: u32::try_from(membership.new.majority()).unwrap_or(u32::MAX),
            next: 1,
            committed: 0,
            highest: 0,
            commit_digest: core.log.basis_digest(),
            time: if core.config.holds(Rule::TimeNeverFalls) { core.log.newest_time() } else { 0 },
            index: KeyIndex::default(),
            reads: Reads::default(),
            digests: Digests::default(),
            wants_capacity: false,
            draining: None,
            announced_commit: OpId::ZERO,
            announced_at: Moment::default(),
            moved: now,
            work: Vec::new(),
        };
        // Only tests disable a rule of the protocol, to check that the resulting violation is detected.
        if !core.config.holds(Rule::Majority) {
            leader.need = leader.need.saturating_sub(1).max(1);
        }

        for store in membership.new.as_slice() {
            let is_voter = true;
            let mut peer = Progress::new(*store, is_voter, now);
            if adopted.contains(store) {
                peer.state = ProgressState::Streaming;
                peer.is_complete = true;
            }
            leader.peers.push(peer);
        }

        leader.me = leader.position(core.id).expect("only a member accepts a nomination");
        leader.voters = (0..leader.peers.len()).fold(0, |mask, position| mask | 1 << position);
        leader
    }

    pub(crate) fn position(&self, store: StoreId) -> Option<usize> {
        self.peers.iter().position(|peer| peer.id == store)
    }

    /// Sets the learners: the replicas that receive items without counting in majorities. Former learners are
    /// marked as dropped.
    pub(crate) fn set_learners(&mut self, learners: &Members, now: Moment) {
        let voters = &self.membership.new;
        // A removed learner keeps its bit in the acknowledgement masks for the rest of the epoch, so that its
        // acknowledgements are never attributed to another member.
        for peer in &mut self.peers {
            peer.dropped = !peer.voter && !learners.contains(peer.id);
        }

        for store in learners.as_slice() {
            let known = self.peers.iter().any(|peer| peer.id == *store);
            if !voters.contains(*store) && !known && self.peers.len() < crate::membership::MEMBERS_MAX {
                let is_voter = false;
                self.peers.push(Progress::new(*store, is_voter, now));
            }
        }
    }

    /// Returns the commit index. Until an item of this epoch is committed, it is the end of the log that the epoch
    /// inherited.
    pub(crate) fn commit_index(&self, log: &Log) -> OpId {
        if self.committed == 0 {
            log.basis_end.max(log.applied.op)
        } else {
            OpId::new(self.promise.epoch, self.committed)
        }
    }

    /// Returns the highest committed op id, even if there are uncommitted items below it.
    pub(crate) fn highest_committed(&self, log: &Log) -> OpId {
        if self.highest == 0 { self.commit_index(log) } else { OpId::new(self.promise.epoch, self.highest) }
    }

    /// Returns whether no other replica, not even a learner, has been added to receive this epoch's items.
    pub(crate) fn is_only_replica(&self) -> bool {
        self.peers.len() == 1
    }

    /// Gives a proposal the next op id, stores it and sends it to the streaming replicas, or refuses it.
    pub(crate) fn propose(&mut self, core: &mut Core, now: Moment, proposal: Proposal, out: &mut Effects) {
        let token = proposal.token;
        if let Some(why) = self.refusal(core, now, out) {
            out.push(Effect::Refused { token, why });
            return;
        }

        let op = OpId::new(self.promise.epoch, self.next);
        if core.config.holds(Rule::TimeNeverFalls) {
            self.time = core.config.shard_time(self.time, proposal.time);
        } else {
            self.time = proposal.time;
        }
        let Proposal { digest, keys, reads, .. } = proposal;
        let item = Item { op, time: self.time, digest, keys, reads };

        // Nothing was pending, so the time without a commit, which detects a stall, begins only now.
        if self.next == self.committed + 1 {
            self.moved = now;
        }

        self.index.wrote(&item.keys, op);
        core.log.hold(item.clone());
        out.push(Effect::Accepted { token, op });

        // Only a replica without peers may use the shard's durability class, which can be weaker than a sync.
        let durability = if self.is_only_replica() { Durability::Class } else { Durability::Synced };
        core.persist(Record::Item(item.clone()), durability, Pending::Item(op), out);

        let epoch = self.promise.epoch;
        let commit_index = self.commit_index(&core.log);
        let lane = Lane::Data(u8::try_from(self.next % u64::from(core.config.lanes.max(1))).unwrap_or(0));
        for (position, peer) in self.peers.iter().enumerate() {
            if position != self.me && peer.state == ProgressState::Streaming {
                let message = Message::Write { epoch, item: item.clone(), commit_index };
                out.push(Effect::Send { to: peer.id, lane, message, after: After::Now });
            }
        }

        self.next += 1;
        // The leader's own copy counts once it is durable. Only tests that disable this rule count it at once.
        if !core.config.holds(Rule::OwnDurableCounts) {
            self.acked(core, now, self.me, (op.serial(), op.serial()), out);
        }
    }

    /// Returns why a proposal must be refused now, if it must. When the serials have run out, also asks for a new epoch.
    fn refusal(&mut self, core: &mut Core, now: Moment, out: &mut Effects) -> Option<Refusal> {
        let why = self.capacity(core).err()?;
        if why == Refusal::SerialsExhausted {
            core.ask(now, Ask::Serials, self.promise.epoch, out);
        }
        Some(why)
    }

    /// Checks whether one more proposal would be accepted now. On success, followers whose window is full are no longer
    /// streamed to. After `Refusal::Busy`, an `Effect::Capacity` follows when there is room again.
    pub(crate) fn capacity(&mut self, core: &Core) -> Result<(), Refusal> {
        if self.draining.is_some() {
            return Err(Refusal::Draining);
        }
        if self.next > core.config.serial_max {
            return Err(Refusal::SerialsExhausted);
        }
        if !self.check_room_and_demote_laggards(core) {
            self.wants_capacity = true;
            return Err(Refusal::Busy);
        }
        Ok(())
    }

    /// Returns whether a majority that includes this replica has room for one more item. If so, followers
    /// that have reached the limit of unacknowledged items are demoted to catch-up.
    fn check_room_and_demote_laggards(&mut self, core: &Core) -> bool {
        let window = core.config.window_items as u64;
        let in_flight = |acked: u64| self.next - 1 - acked.min(self.next - 1);
        if in_flight(core.log.durable_serial()) >= window {
            return false;
        }

        let has_room = |position: usize, peer: &Progress| {
            position == self.me || (peer.state == ProgressState::Streaming && in_flight(peer.acked) < window)
        };
        let voters_with_room =
            self.peers.iter().enumerate().filter(|(position, peer)| peer.voter && has_room(*position, peer));
        if voters_with_room.count() < self.need as usize {
            return false;
        }

        // A majority can go on without the followers whose window is full, so they must not hold it back.
        let next = self.next;
        for (position, peer) in self.peers.iter_mut().enumerate() {
            if position != self.me
                && peer.state == ProgressState::Streaming
                && next - 1 - peer.acked.min(next - 1) >= window
            {
                peer.state = ProgressState::Lagging;
            }
        }

        true
    }

    pub(crate) fn is_committed(&self, log: &Log, op: OpId) -> bool {
        op.epoch() < self.promise.epoch
            || op.serial() <= self.committed
            || log.slot(op.serial()).is_some_and(|slot| slot.is(COMMITTED))
    }

    /// Returns whether the leader, and how many other voters, are known to store the item `op` durably. Rebuilding
    /// members do not count.
    pub(crate) fn holders(&self, core: &Core, op: OpId) -> Holders {
        let epoch = self.promise.epoch;
        let acks =
            if op.epoch() == epoch { core.log.slot(op.serial()).map_or(0, |slot| slot.acks) } else { 0 };

        let holds = |position: usize, peer: &Progress| {
            // A replica that has adopted this epoch has every committed item of the earlier epochs.
            let has_adopted = matches!(
                peer.state,
                ProgressState::Streaming | ProgressState::Lagging | ProgressState::Resuming { .. }
            );
            let is_in_prefix = op.epoch() < epoch || (op.epoch() == epoch && op.serial() <= peer.acked);
            let has_item = acks & (1 << position) != 0 || peer.applied >= op || (has_adopted && is_in_prefix);
            peer.voter && !peer.dropped && peer.is_complete && has_item
        };

        let others = self.peers.iter().enumerate().filter(|(position, _)| *position != self.me);
        Holders {
            leader: self.peers.get(self.me).is_some_and(|leader| holds(self.me, leader)),
            others: others.filter(|(position, peer)| holds(*position, peer)).count(),
        }
    }

    /// Returns the first of the dependencies in `reads` that is not committed.
    pub(crate) fn first_unmet(&self, log: &Log, reads: &[OpId]) -> Option<OpId> {
        reads.iter().copied().find(|read| !self.is_committed(log, *read))
    }

    /// Records that the serials `first..=last` are durable on the member at `position`, and commits the items
    /// that now have a majority. Then evicts the items that are no longer needed, and announces any new capacity.
    pub(crate) fn acked(
        &mut self,
        core: &mut Core,
        now: Moment,
        position: usize,
        (first, last): (u64, u64),
        out: &mut Effects,
    ) {
        let member_bit = 1 << position;
        let last = last.min(self.next - 1);

        // Skip the serials that have been evicted, or are both committed and within the member's acknowledged prefix.
        let counted = core.log.base().max(self.committed.min(self.peers[position].acked));
        for serial in first.max(counted + 1)..=last {
            let Some(slot) = core.log.slot_mut(serial) else { break };
            slot.acks |= member_bit;
            if !slot.is(COMMITTED) && (slot.acks & self.voters).count_ones() >= self.need {
                self.settle(core, serial, out);
            }
        }

        let peer = &mut self.peers[position];
        let former_prefix = peer.acked;
        while core.log.slot(peer.acked + 1).is_some_and(|slot| slot.acks & member_bit != 0) {
            peer.acked += 1;
        }

        // Acknowledgements behind a gap must not delay resending the item that is missing there.
        if peer.acked > former_prefix || peer.state != ProgressState::Streaming {
            peer.last_heard = now;
        }

        self.advance_commit_index(core, now, out);
        self.trim(core);
        self.notify_capacity(core, out);
    }

    /// Notifies callers that were refused as busy that there is capacity again.
    pub(crate) fn notify_capacity(&mut self, core: &Core, out: &mut Effects) {
        if self.wants_capacity && self.draining.is_none() && self.check_room_and_demote_laggards(core) {
            self.wants_capacity = false;
            out.push(Effect::Capacity);
        }
    }

    /// Commits a serial that has reached a majority, and then the items that were waiting for it. An item
    /// with an uncommitted dependency waits for that dependency instead.
    fn settle(&mut self, core: &mut Core, serial: u64, out: &mut Effects) {
        self.work.push(serial);
        while let Some(serial) = self.work.pop() {
            let log = &mut core.log;
            let Some(slot) = log.slot(serial) else { continue };
            if slot.flags & (COMMITTED | WAITING) != 0 {
                continue;
            }

            if core.config.holds(Rule::CommitAfterReads)
                && let Some(unmet) = self.first_unmet(log, slot.item.reads.as_slice())
            {
                // An item depends only on lower op ids, which stay in memory until they are committed.
                let Some(dependency) = log.slot_mut(unmet.serial()) else { continue };
                // Put the item at the head of the dependency's linked list of waiters.
                let former_head = std::mem::replace(&mut dependency.first_waiter, serial);
                if let Some(slot) = log.slot_mut(serial) {
                    slot.next_waiter = former_head;
                    slot.flags |= WAITING;
                }
                continue;
            }

            self.commit(core, serial, out);
        }
    }

    /// Marks an item as committed, queues the items that waited for it, and rechecks the waiting reads.
    fn commit(&mut self, core: &mut Core, serial: u64, out: &mut Effects) {
        let Some(slot) = core.log.slot_mut(serial) else { return };
        slot.flags |= COMMITTED;
        let op = slot.item.op;
        let mut waiter = std::mem::take(&mut slot.first_waiter);
        let waiting_reads = std::mem::take(&mut slot.reads);

        self.highest = self.highest.max(serial);
        self.index.committed(&slot.item.keys, op);
        out.committed(op);

        // The waiters form a list that is linked by serial and ends with 0. `settle` examines them again.
        while waiter != 0 {
            let Some(slot) = core.log.slot_mut(waiter) else { break };
            slot.flags &= !WAITING;
            self.work.push(waiter);
            waiter = std::mem::take(&mut slot.next_waiter);
        }

        if waiting_reads != 0 {
            self.wake_reads(core, waiting_reads, out);
        }
    }

    /// Advances the commit index over the committed items that follow it without a gap, and then the leader's
    /// applied index.
    fn advance_commit_index(&mut self, core: &mut Core, now: Moment, out: &mut Effects) {
        let before = self.committed;
        while let Some(slot) = core.log.slot(self.committed + 1).filter(|slot| slot.is(COMMITTED)) {
            self.commit_digest = self.commit_digest.with(slot.item.digest);
            self.committed += 1;
        }

        if self.committed > before {
            self.moved = now;
        }

        core.announced = core.announced.max(self.commit_index(&core.log));
        core.advance_applied(out);
    }

    /// Evicts the items that all streaming replicas have acknowledged, except for the newest ones that
    /// `retain_items` and `retain_keys` allow.
    fn trim(&mut self, core: &mut Core) {
        let window = core.config.window_items;
        let mut upto = self.committed.min(core.log.durable_serial());
        for (position, peer) in self.peers.iter().enumerate() {
            match peer.state {
                _ if position == self.me || peer.dropped => {}
                ProgressState::Streaming => upto = upto.min(peer.acked),
                // For a member that is catching up, keep the items after the target of its transfer, as long
                // as they fit in the window of items in flight.
                ProgressState::Resuming { upto: target } if core.log.len() < window => {
                    upto = upto.min(target);
                }
                _ => {}
            }
        }

        // The newest `retain_items` of the evictable items stay, unless the index of written keys is over its limit.
        let retained_above = upto.saturating_sub(core.config.retain_items as u64);
        let keys_max = core.config.retain_keys;
        loop {
            let evict_upto = if self.index.writes() > keys_max { upto } else { retained_above };
            if core.log.base() >= evict_upto {
                break;
            }
            let Some(slot) = core.log.pop() else { break };
            self.index.forget(&slot.item.keys, slot.item.op);
        }

        self.index.shrink(keys_max);
    }
}
