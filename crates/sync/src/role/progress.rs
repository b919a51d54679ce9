//! The leader's record of each member's replication progress, and the logic that brings a member up to date.

use crate::core::Core;
use crate::effect::{After, Ask, Effect, Effects, Lane};
use crate::log::HELD;
use crate::message::{Adopt, Hello, Message};
use crate::role::leader::Leader;
use crate::short_list::ShortList;
use crate::types::{Applied, Moment, OpId, ReplicaState, StoreId};

/// The maximum number of items resent to one member at a time.
const RESEND_ITEMS_MAX: u64 = 256;
/// The number of resend intervals without a message after which the leader stops retaining data for a member's transfer.
const RESUMING_SILENCE: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ProgressState {
    /// The member's state is unknown until it sends a `Hello`.
    Unknown,
    /// The member has been asked to adopt the leader's epoch.
    Adopting,
    /// The member has too many unacknowledged log items, so the leader has stopped streaming to it until it
    /// catches up.
    Lagging,
    /// The member is fetching the committed data up to a target.
    Resuming {
        /// The serial number of the log item up to which the member is fetching committed data.
        upto: u64,
    },
    /// The member receives items as they are proposed.
    Streaming,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Progress {
    pub(crate) id: StoreId,
    pub(crate) voter: bool,
    /// Whether this is a learner that has been removed from the list of learners.
    pub(crate) dropped: bool,
    pub(crate) state: ProgressState,
    /// The serial up to which all items are durable on the member.
    pub(crate) acked: u64,
    pub(crate) applied: OpId,
    pub(crate) last_heard: Moment,
    /// The time at which a message was last resent to the member.
    pub(crate) resent: Moment,
    pub(crate) reachable: bool,
    /// Whether the member last reported that its data is complete, so that it counts in majorities.
    pub(crate) is_complete: bool,
}

impl Progress {
    pub(crate) fn new(id: StoreId, voter: bool, now: Moment) -> Progress {
        Progress {
            id,
            voter,
            dropped: false,
            state: ProgressState::Unknown,
            acked: 0,
            applied: OpId::ZERO,
            last_heard: now,
            resent: Moment::default(),
            reachable: true,
            is_complete: false,
        }
    }
}

impl Leader {
    /// Returns the replicas from which the member `except` can fetch the data up to `upto`. The leader comes last.
    fn sources(&self, core: &Core, except: StoreId, upto: OpId) -> ShortList<StoreId> {
        let others = self.peers.iter().filter(|peer| peer.reachable && peer.applied >= upto);
        let mut sources: Vec<StoreId> =
            others.map(|peer| peer.id).filter(|id| *id != except && *id != core.id).collect();
        sources.push(core.id);
        ShortList::of(&sources)
    }

    /// Builds the adopt message for a member that joins the epoch late. All items that the epoch started with
    /// are committed by now, so the message lists no items above the leader's applied index.
    pub(crate) fn adopt_message(&self, core: &Core, to: StoreId) -> Message {
        let applied = core.log.applied;
        Message::Adopt(Box::new(Adopt {
            promise: self.promise,
            // The applied index was reached in this epoch, which may have skipped lower items that members of
            // an earlier epoch still hold. So the member must not assume that its own items below that index
            // are committed.
            basis_epoch: self.promise.epoch,
            applied,
            basis: Vec::new(),
            basis_end: core.log.basis_end,
            sources: self.sources(core, to, applied.op),
            head: self.head(core).max(applied.op),
        }))
    }

    /// Returns the op id of the last item. Until something is proposed in this epoch, that is the last item
    /// inherited from earlier epochs.
    fn head(&self, core: &Core) -> OpId {
        if self.next > 1 { OpId::new(self.promise.epoch, self.next - 1) } else { core.log.basis_end }
    }

    /// Handles the report of the member at `position` that it has entered this leader's epoch. Starts to catch it
    /// up from its applied index, unless that has begun already.
    pub(crate) fn adopted(
        &mut self,
        core: &mut Core,
        now: Moment,
        position: usize,
        applied: OpId,
        replica_state: ReplicaState,
        out: &mut Effects,
    ) {
        let peer = &mut self.peers[position];
        peer.last_heard = now;
        peer.is_complete = replica_state == ReplicaState::Complete;
        peer.applied = peer.applied.max(applied);

        if matches!(peer.state, ProgressState::Unknown | ProgressState::Adopting) {
            let serial = if applied.epoch() == self.promise.epoch { applied.serial() } else { 0 };
            self.catch_up_member(core, now, position, serial, out);
        }
    }

    /// Handles a `Hello`, in which the member at `position` reports what it stores. A member in an earlier epoch is
    /// asked to adopt this one, and a promise to a higher epoch makes the leader ask for a new one. Otherwise the
    /// report replaces the leader's record of the member's acknowledgements, and the member is caught up from
    /// there.
    pub(crate) fn hello(
        &mut self,
        core: &mut Core,
        now: Moment,
        position: usize,
        hello: &Hello,
        out: &mut Effects,
    ) {
        let epoch = self.promise.epoch;
        if hello.promised > epoch {
            core.ask(now, Ask::StaleEpoch, hello.promised, out);
            return;
        }

        let peer = &mut self.peers[position];
        peer.last_heard = now;
        peer.resent = now;
        peer.applied = hello.applied;
        peer.is_complete = hello.replica_state == ReplicaState::Complete;

        if hello.epoch != epoch {
            peer.state = ProgressState::Adopting;
            let message = self.adopt_message(core, self.peers[position].id);
            out.send(self.peers[position].id, message);
            return;
        }

        let bit = 1_u32 << position;
        for serial in core.log.base() + 1..self.next {
            if let Some(slot) = core.log.slot_mut(serial) {
                slot.acks &= !bit;
            }
        }

        let applied_serial = if hello.applied.epoch() == epoch { hello.applied.serial() } else { 0 };
        // The first range of durable serials extends the member's gap-free prefix only if it adjoins the applied index.
        let prefix_end = match hello.held.first() {
            Some(&(first, last)) if first <= applied_serial + 1 => last,
            _ => 0,
        };
        self.peers[position].acked = applied_serial.max(prefix_end).min(self.next - 1);

        // The items of a rebuilding member count in no majority.
        if self.peers[position].is_complete {
            for range in hello.held.iter().chain([(1, applied_serial)].iter()) {
                self.acked(core, now, position, *range, out);
            }
        }

        let serial = self.peers[position].acked;
        self.catch_up_member(core, now, position, serial, out);
    }

    /// Returns whether the items after `serial` can be resent: they are still in memory, and their values
    /// have not been garbage-collected from the tree.
    fn can_resend_after(&self, core: &Core, serial: u64) -> bool {
        serial >= core.log.base() && OpId::new(self.promise.epoch, serial) >= core.floor
    }

    /// Catches up a member that has everything up to `serial`, from memory if possible and otherwise with a
    /// transfer.
    fn catch_up_member(
        &mut self,
        core: &mut Core,
        now: Moment,
        position: usize,
        serial: u64,
        out: &mut Effects,
    ) {
        let window = core.config.window_items as u64;
        let id = self.peers[position].id;

        if self.can_resend_after(core, serial) {
            self.peers[position].acked = self.peers[position].acked.max(serial);
            self.peers[position].state = ProgressState::Streaming;
            self.resend_items(core, position, (serial + 1, self.next - 1), window, out);
            self.send_commit_index(core, position, out);
        } else {
            let applied = core.log.applied;
            let upto = match self.peers[position].state {
                // The member reports its state regularly while a transfer runs, and keeps that transfer's
                // target. The items after that target must stay, or it would need one transfer after another.
                ProgressState::Resuming { upto } if self.can_resend_after(core, upto) => upto,
                _ if applied.op.epoch() == self.promise.epoch => applied.op.serial(),
                _ => 0,
            };
            self.peers[position].state = ProgressState::Resuming { upto };

            let sources = self.sources(core, id, applied.op);
            out.send(id, Message::Resume { epoch: self.promise.epoch, upto: applied, sources });
        }

        self.peers[position].resent = now;
    }

    /// Resends the items in `first..=last` that the member has not acknowledged, at most `items_max` of them.
    pub(crate) fn resend_items(
        &self,
        core: &Core,
        position: usize,
        (first, last): (u64, u64),
        items_max: u64,
        out: &mut Effects,
    ) {
        let epoch = self.promise.epoch;
        let commit_index = self.commit_index(&core.log);
        let to = self.peers[position].id;
        let bit = 1_u32 << position;

        let mut items_left = items_max;
        for serial in first.max(core.log.base() + 1)..=last.min(self.next - 1) {
            let Some(slot) = core.log.slot(serial) else { break };
            if items_left == 0 {
                break;
            }

            if slot.acks & bit == 0 && slot.is(HELD) {
                items_left -= 1;
                let lane =
                    Lane::Data(u8::try_from(serial % u64::from(core.config.lanes.max(1))).unwrap_or(0));
                let message = Message::Write { epoch, item: slot.item.clone(), commit_index };
                out.push(Effect::Send { to, lane, message, after: After::Now });
            }
        }
    }

    /// Handles a streaming follower's report that it lacks the serials `first..=last`. Resends those items if they
    /// are still available, and otherwise has the follower catch up with a transfer.
    pub(crate) fn report_missing(
        &mut self,
        core: &mut Core,
        now: Moment,
        position: usize,
        (first, last): (u64, u64),
        out: &mut Effects,
    ) {
        self.peers[position].last_heard = now;
        if self.peers[position].state != ProgressState::Streaming {
            return;
        }

        let before_gap = first.saturating_sub(1);
        if !self.can_resend_after(core, before_gap) {
            self.catch_up_member(core, now, position, before_gap, out);
        } else {
            // The report overrides earlier acknowledgements, which would keep these items from being resent.
            let bit = 1_u32 << position;
            for serial in first..=last.min(self.next - 1) {
                if let Some(slot) = core.log.slot_mut(serial) {
                    slot.acks &= !bit;
                }
            }
            self.resend_items(core, position, (first, last), RESEND_ITEMS_MAX, out);
        }
    }

    pub(crate) fn send_commit_index(&mut self, core: &Core, position: usize, out: &mut Effects) {
        let commit_index = self.commit_index(&core.log);
        let message = Message::CommitIndex {
            epoch: self.promise.epoch,
            commit_index,
            digest: self.commit_digest,
            head: self.next - 1,
        };
        out.send(self.peers[position].id, message);
    }

    /// Resends lost messages and sends the commit index. Asks the control plane for a new epoch if commits have
    /// stalled, the leader is ready to step down, or the serials are about to run out. Called on each tick.
    pub(crate) fn tick(&mut self, core: &mut Core, now: Moment, out: &mut Effects) {
        let commit_index = self.commit_index(&core.log);
        // Send no separate message during a short pause of a busy shard: the next item carries the commit
        // index at no cost.
        let is_settled =
            self.next == self.committed + 1 && now.micros_since(self.moved) >= core.config.settled_micros;
        let is_due = is_settled || now.micros_since(self.announced_at) >= core.config.commit_index_micros;
        let should_announce = commit_index != self.announced_commit && is_due;
        if should_announce {
            self.announced_at = now;
            self.digests.announced(commit_index, self.commit_digest);
            self.announced_commit = commit_index;
        }

        for position in 0..self.peers.len() {
            if position != self.me && !self.peers[position].dropped && self.peers[position].reachable {
                self.tick_progress(core, now, position, should_announce, out);
            }
        }

        self.tick_reads(core, now, out);
        self.notify_capacity(core, out);

        let has_uncommitted = self.next - 1 > self.committed;
        if has_uncommitted && now.micros_since(self.moved) >= core.config.stall_micros {
            core.ask(now, Ask::NoCommit, self.promise.epoch, out);
        }

        // Only a drain waits for the pending items to commit. Any other reason to step down is reported at once.
        if let Some(why) = self.draining
            && (!has_uncommitted || why != crate::input::StepDown::Drain)
        {
            core.ask(now, Ask::StepDown(why), self.promise.epoch, out);
        }

        if self.next > core.config.serial_max.saturating_sub(core.config.window_items as u64) {
            core.ask(now, Ask::Serials, self.promise.epoch, out);
        }
    }

    /// Repeats the message that the member at `position` needs in its state, if it is overdue: a request to report
    /// its state or to adopt the epoch, or the items that it has not acknowledged. With `should_announce`, a
    /// streaming member gets the commit index in any case. A member answers `Message::Announce` by reporting its state.
    fn tick_progress(
        &mut self,
        core: &mut Core,
        now: Moment,
        position: usize,
        should_announce: bool,
        out: &mut Effects,
    ) {
        let peer = &self.peers[position];
        let is_resend_due = now.micros_since(peer.resent) >= core.config.resend_micros;
        let id = peer.id;

        match peer.state {
            ProgressState::Unknown if is_resend_due => {
                out.send(id, Message::Announce { promise: self.promise });
            }
            ProgressState::Adopting if is_resend_due => {
                let message = self.adopt_message(core, id);
                out.send(id, message);
            }
            // A transfer holds back the leader's GC watermark, so a halted member would keep deleted data from being freed.
            ProgressState::Resuming { .. }
                if now.micros_since(peer.last_heard) >= RESUMING_SILENCE * core.config.resend_micros =>
            {
                self.peers[position].state = ProgressState::Unknown;
                return;
            }
            ProgressState::Lagging | ProgressState::Resuming { .. } if is_resend_due => {
                out.send(id, Message::Announce { promise: self.promise });
            }
            ProgressState::Streaming => {
                let acked = peer.acked;
                let is_behind = acked < self.next - 1;
                let is_silent = now.micros_since(peer.last_heard) >= core.config.resend_micros;
                let is_overdue = is_silent && is_resend_due;
                if should_announce
                    || (is_overdue && (is_behind || peer.applied < self.commit_index(&core.log)))
                {
                    self.send_commit_index(core, position, out);
                }

                if !(is_behind && is_overdue) {
                    return;
                }
                if !self.can_resend_after(core, acked) {
                    self.catch_up_member(core, now, position, acked, out);
                    return;
                }

                self.resend_items(core, position, (acked + 1, self.next - 1), RESEND_ITEMS_MAX, out);
            }
            _ => return,
        }

        self.peers[position].resent = now;
    }

    /// Records that the connection to a member was established or lost. Messages may be lost in both cases, so the
    /// member's state is unknown until it reports it, which a reachable one is asked to do.
    pub(crate) fn peer_reachable(&mut self, now: Moment, store: StoreId, reachable: bool, out: &mut Effects) {
        let Some(position) = self.position(store).filter(|position| *position != self.me) else { return };
        let peer = &mut self.peers[position];
        peer.reachable = reachable;
        peer.state = ProgressState::Unknown;

        if reachable {
            peer.resent = now;
            out.send(store, Message::Announce { promise: self.promise });
        }
    }

    /// Returns whether a member lacks only items that are in flight to it, so that it can keep up without a
    /// transfer.
    pub(crate) fn is_caught_up(&self, core: &Core, position: usize) -> bool {
        let peer = &self.peers[position];
        position == self.me
            || (peer.is_complete
                && peer.reachable
                && !peer.dropped
                && peer.state == ProgressState::Streaming
                && self.lacks(position) <= core.config.window_items as u64 / 2)
    }

    /// Returns the number of items that a member has not acknowledged.
    pub(crate) fn lacks(&self, position: usize) -> u64 {
        let last = self.next - 1;
        if position == self.me { 0 } else { last - self.peers[position].acked.min(last) }
    }

    /// Returns the lowest target of a member's catch-up transfer whose later items can still be resent.
    pub(crate) fn lowest_target(&self, core: &Core) -> Option<OpId> {
        let target = |peer: &Progress| match peer.state {
            ProgressState::Resuming { upto } if !peer.dropped && self.can_resend_after(core, upto) => {
                Some(OpId::new(self.promise.epoch, upto))
            }
            _ => None,
        };
        self.peers.iter().filter_map(target).min()
    }

    /// Returns the lowest applied index among the members that receive items. Tombstones up to that index may
    /// be purged, because all these members have them.
    pub(crate) fn slowest(&self, leader_applied: Applied) -> OpId {
        let receivers =
            self.peers.iter().enumerate().filter(|(position, peer)| *position != self.me && !peer.dropped);
        receivers.map(|(_, peer)| peer.applied).fold(leader_applied.op, OpId::min)
    }
}
