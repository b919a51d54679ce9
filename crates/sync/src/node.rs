//! The `Replica` state machine, which dispatches each input to the current role.

use crate::adoption::AdoptionProgress;
use crate::config::Config;
use crate::core::Core;
use crate::durable::Durable;
use crate::effect::{Ask, Effect, Effects, Outcome};
use crate::error::Refusal;
use crate::follower_read::FollowerReads;
use crate::input::{Input, StepDown};
use crate::log::COMMITTED;
use crate::message::{Message, ReadScope};
use crate::read::ReadOrigin;
use crate::records::Pending;
use crate::role::Role;
use crate::role::leader::Leader;
use crate::transfer::{Incoming, Servings};
use crate::types::{Applied, Epoch, Moment, OpId, Promise, RecordId, ReplicaState, StoreId, Token};

/// A catch-up transfer, which fetches the committed data that a follower lacks within its epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CatchUp {
    pub(crate) incoming: Incoming,
    /// The applied index that the replica has once the transfer is complete.
    pub(crate) target: Applied,
}

/// One member of a replica group. See the crate documentation for the requirements on its driver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replica {
    pub(crate) core: Core,
    pub(crate) role: Role,
    pub(crate) adopting: Option<Box<AdoptionProgress>>,
    /// The running catch-up transfer within the adopted epoch, with its target.
    pub(crate) catch_up: Option<Box<CatchUp>>,
    pub(crate) servings: Servings,
    pub(crate) reads: FollowerReads,
    /// The items that were pending when this replica was deposed and whose clients are waiting. Each has the
    /// outcome that applies if the adopted epoch gets a leader.
    pub(crate) held: Vec<(OpId, Outcome)>,
    /// A gap in this follower's log: the serial of an announced commit index up to which items are missing,
    /// and the time at which the gap was noticed. The leader had sent all those items by then.
    pub(crate) missing: Option<(u64, Moment)>,
    /// The last serial that the leader has reported.
    pub(crate) head: u64,
}

/// The current role of a replica, for the driver, metrics and invariants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RoleName {
    /// Follows the leader, or leader-elect, of the epoch that it has promised.
    Follower,
    /// A follower whose leader is unreachable.
    Candidate,
    /// The leader-elect of an epoch, which collects promises and log tails, and has the members adopt the
    /// resulting log.
    Manager,
    /// Orders and replicates the writes.
    Leader,
}

impl Replica {
    /// Creates a replica from its durable state, which is all that survives a restart.
    ///
    /// `nonce` must be drawn anew at every start. `intact` is false if a power failure truncated the store's
    /// log, which can happen in a weaker durability class. The member is then treated like a wiped one.
    #[must_use]
    pub fn recover(
        id: StoreId,
        nonce: u64,
        config: Config,
        durable: &Durable,
        intact: bool,
        out: &mut Effects,
    ) -> Replica {
        let mut core = Core::recover(id, nonce, config, durable);
        if !intact && core.config.holds(crate::mutations::Rule::CutLogRebuilds) {
            core.rebuild(out);
        }

        Replica {
            core,
            role: Role::Follower,
            adopting: None,
            catch_up: None,
            servings: Servings::default(),
            reads: FollowerReads::default(),
            held: Vec::new(),
            missing: None,
            head: 0,
        }
    }

    /// Processes one input and appends the resulting effects to `out`.
    ///
    /// # Panics
    /// Panics if the step has violated an invariant. The replica and the effects must then be discarded.
    pub fn step(&mut self, now: Moment, input: Input, out: &mut Effects) {
        match input {
            Input::Message { from, message } => self.message(now, from, message, out),
            Input::Propose(proposal) => {
                let token = proposal.token;
                if let Role::Leader(leader) = &mut self.role {
                    leader.propose(&mut self.core, now, proposal, out);
                } else {
                    out.push(Effect::Refused { token, why: Refusal::NotLeader(self.leader()) });
                }
            }
            Input::Persisted { upto } => self.persisted(now, upto, out),
            Input::Tick => self.tick(now, out),
            Input::Read { token, depends_on } => match &mut self.role {
                Role::Leader(leader) => {
                    leader.read(&mut self.core, now, ReadOrigin::Client(token), depends_on, out);
                }
                _ => out.push(Effect::ReadAgain { token }),
            },
            Input::FollowerRead { token, what, labelled } => {
                self.follower_read(now, token, what, labelled, out);
            }
            Input::Nominate { epoch, membership } => self.nominate(now, epoch, membership, out),
            Input::Learners(learners) => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.set_learners(&learners, now);
                }
            }
            Input::Peer { store, reachable } => self.peer(now, store, reachable, out),
            Input::GcWatermarks { floor, gc_floor } => {
                self.core.floor = self.core.floor.max(floor);
                self.core.gc_floor = self.core.gc_floor.max(gc_floor);
            }
            Input::PieceArriving { from } => self.piece_arriving(from),
            Input::Ingested { transfer, number } => self.ingested(now, transfer, number, out),
            Input::StepDown(why) => self.step_down(now, why, out),
            input @ (Input::PieceRead { .. } | Input::PieceFailed { .. }) => {
                self.servings.piece_read(input, out);
            }
        }

        self.assert_invariants();
    }

    /// Handles the records up to `upto`, which have become durable: acknowledges their log items, continues an epoch
    /// change that has waited for a promise or an adoption, and then advances the applied index.
    fn persisted(&mut self, now: Moment, upto: RecordId, out: &mut Effects) {
        // Consecutive items are acknowledged together. This is their epoch, first serial and last serial.
        let mut run: Option<(Epoch, u64, u64)> = None;
        while let Some(pending) = self.core.records.take(upto) {
            if let Pending::Item(op) = pending {
                let serial = op.serial();
                if op.epoch() == self.core.log.epoch {
                    self.core.log.mark_durable(serial);
                }

                match &mut run {
                    Some((epoch, _, last)) if *epoch == op.epoch() && *last + 1 == serial => *last = serial,
                    _ => {
                        self.acknowledge(now, run, out);
                        run = Some((op.epoch(), serial, serial));
                    }
                }
                continue;
            }

            match pending {
                Pending::Promise => self.promise_durable(now, out),
                Pending::Adoption(applied) => {
                    self.core.durable_applied = applied;
                    self.adoption_durable(now, out);
                }
                Pending::Applied(applied) => self.core.durable_applied = applied,
                _ => {}
            }
        }

        self.acknowledge(now, run, out);
        self.core.advance_applied(out);
        self.after_applied(out);
    }

    /// Handles a range of consecutive log items that has become durable locally. A leader counts itself, and
    /// a follower sends an acknowledgement to its leader, provided that it has not promised to follow a
    /// higher epoch since it stored the items.
    fn acknowledge(&mut self, now: Moment, run: Option<(Epoch, u64, u64)>, out: &mut Effects) {
        use crate::mutations::Rule;
        let Some((epoch, first, last)) = run else { return };

        if let Role::Leader(leader) = &mut self.role {
            if leader.promise.epoch == epoch {
                let me = leader.me;
                leader.acked(&mut self.core, now, me, (first, last), out);
            }
            return;
        }

        // Every rule holds unless a test disables it, so normally only the first condition matters.
        let adopted = self.core.in_epoch(epoch)
            || (self.core.promise.epoch == epoch && !self.core.config.holds(Rule::StoreNeedsAdoption));
        if adopted {
            self.core.ack(self.core.promise.manager, epoch, first, last, out);
        } else if !self.core.config.holds(Rule::AckNeedsPromise) {
            // With `Rule::AckNeedsPromise` disabled, send the acknowledgement to the leader of the previous
            // epoch.
            self.core.ack(self.core.former_manager, epoch, first, last, out);
        }
    }

    /// Handles a promise that has become durable. A leader-elect now counts its own promise and log tail like a
    /// member's reply, which may complete the majority that it needs.
    fn promise_durable(&mut self, now: Moment, out: &mut Effects) {
        let Role::Manager(manager) = &mut self.role else { return };
        if manager.promise != self.core.promise || !self.core.is_durable(self.core.promise_record) {
            return;
        }

        let answer = self.core.promised(manager.promise);
        let has_fixed_initial_log = manager.promised(&self.core, now, self.core.id, answer);
        if has_fixed_initial_log {
            self.request_adoption(now, out);
        }
    }

    /// Handles the record that enters an epoch, once the latest such record is durable. A leader-elect now counts
    /// itself as having adopted the epoch, and becomes the leader if that completes a majority.
    fn adoption_durable(&mut self, now: Moment, out: &mut Effects) {
        if !self.core.is_durable(self.core.adopted_record) {
            return;
        }

        self.core.log.settled = true;
        if let Role::Manager(manager) = &mut self.role
            && self.core.in_epoch(manager.promise.epoch)
            && manager.adopted(&self.core, self.core.id, self.core.replica_state)
        {
            self.lead(now, out);
        }
    }

    /// Dispatches a message from another replica. Writes, acknowledgements, epoch changes and transfers are handled
    /// here, and all other messages by `epoch_message`.
    fn message(&mut self, now: Moment, from: StoreId, message: Message, out: &mut Effects) {
        match message {
            Message::Write { epoch, item, commit_index } => {
                self.core.write(from, epoch, item, commit_index, out);
                // The epoch has a leader, so the items that were pending when this replica led have final outcomes.
                self.settle_held_items(epoch, out);
                self.after_applied(out);
            }
            Message::Ack { epoch, first, last, applied } => {
                if let Role::Leader(leader) = &mut self.role
                    && leader.promise.epoch == epoch
                    && let Some(position) = leader.position(from)
                {
                    let peer = &mut leader.peers[position];
                    peer.applied = peer.applied.max(applied);
                    // A member that is rebuilding sends no acknowledgements.
                    peer.is_complete = true;

                    leader.acked(&mut self.core, now, position, (first, last), out);
                    self.after_applied(out);
                }
            }
            Message::Gather(gather) => self.gather(from, &gather, out),
            Message::Promised(answer) => {
                if let Role::Manager(manager) = &mut self.role
                    && manager.promised(&self.core, now, from, *answer)
                {
                    self.request_adoption(now, out);
                }
            }
            Message::Refused { epoch, promised } => self.refused(now, epoch, promised, out),
            Message::Adopt(adopt) => self.adopt(now, from, *adopt, out),
            Message::Adopted { epoch, applied, replica_state } => {
                self.peer_adopted(now, from, epoch, applied, replica_state, out);
            }
            Message::Fetch(fetch) => self.servings.fetch(&self.core, now, from, *fetch, out),
            Message::Piece(piece) => self.piece(now, &piece, out),
            Message::Preparing { transfer } => self.preparing(transfer),
            Message::CannotServe { transfer } => self.cannot_serve(now, transfer, out),
            message => self.epoch_message(now, from, message, out),
        }
    }

    /// Handles the messages between a leader and the replicas that have adopted its epoch.
    fn epoch_message(&mut self, now: Moment, from: StoreId, message: Message, out: &mut Effects) {
        match message {
            Message::CommitIndex { epoch, commit_index, digest, head } => {
                // The digest is recorded before the applied index advances, so that it can be compared on the way.
                if self.core.in_epoch(epoch) {
                    self.core.receive_commit_index(commit_index, Some(digest));
                    self.head = self.head.max(head);
                }

                self.core.commit_index(epoch, commit_index, out);
                self.settle_held_items(epoch, out);
                self.after_applied(out);

                // Acknowledge the whole durable prefix again, in case an earlier acknowledgement was lost.
                if self.core.in_epoch(epoch) && self.core.counts() {
                    self.core.ack(from, epoch, 1, self.core.log.durable_serial(), out);
                } else if self.core.promise.epoch > epoch {
                    self.core.refuse(from, epoch, out);
                }
            }
            Message::Announce { promise } => {
                if self.core.promise.epoch > promise.epoch {
                    self.core.refuse(from, promise.epoch, out);
                } else if promise.manager != self.core.id {
                    // Tell the new leader what this replica stores.
                    self.core.say_hello(from, out);
                }
            }
            Message::Resume { epoch, upto, sources } => {
                self.resume(now, epoch, upto, sources.as_slice(), out);
            }
            Message::Ping { epoch, round } => self.ping(from, epoch, round, out),
            Message::ReadAnswer(answer) => {
                if self.core.in_epoch(answer.epoch) || !self.holds(crate::mutations::Rule::ReadSameEpoch) {
                    self.reads.answered(&self.core, &answer, out);
                }
            }
            Message::CommitIndexAt { epoch, sent, committed } => {
                if self.core.in_epoch(epoch) {
                    self.reads.commit_index_confirmed(&self.core, sent, committed);
                }
            }
            Message::Quarantine { epoch, commit_index } => {
                if self.core.in_epoch(epoch) && self.core.replica_state == ReplicaState::Complete {
                    self.quarantine(commit_index, out);
                }
            }
            message => self.leader_message(now, from, message, out),
        }
    }

    /// Handles the messages that only a leader accepts. It ignores those from unknown replicas and, except for `Hello`,
    /// those of another epoch.
    fn leader_message(&mut self, now: Moment, from: StoreId, message: Message, out: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(position) = leader.position(from) else { return };
        let core = &mut self.core;
        let led_epoch = leader.promise.epoch;

        match message {
            Message::Hello(hello) => leader.hello(core, now, position, &hello, out),
            Message::Missing { epoch, first, last } if epoch == led_epoch => {
                leader.report_missing(core, now, position, (first, last), out);
            }
            Message::Pong { epoch, round } if epoch == led_epoch => {
                leader.pong(core, now, position, round, out);
            }
            Message::AskRead(ask) if ask.epoch == led_epoch => {
                leader.read_for_follower(core, now, from, ask, out);
            }
            Message::AskCommitIndex { epoch, sent } if epoch == led_epoch => {
                // Like a read, the reply must wait until a majority has confirmed the leadership.
                let origin = ReadOrigin::CommitIndex(from, sent);
                leader.read(core, now, origin, crate::short_list::ShortList::empty(), out);
            }
            Message::Reached { epoch, commit_index, digest } if epoch == led_epoch => {
                self.compare(now, position, commit_index, digest, out);
            }
            _ => {}
        }

        self.after_applied(out);
    }

    /// Confirms to the leader of `epoch` that this member still follows it, which the leader needs for linearizable
    /// reads. A member that has promised a higher epoch refuses, and one that is rebuilding or has not adopted the
    /// epoch stays silent.
    fn ping(&mut self, from: StoreId, epoch: Epoch, round: u64, out: &mut Effects) {
        if !self.core.in_epoch(epoch) {
            if self.core.promise.epoch > epoch {
                self.core.refuse(from, epoch, out);
            }
            return;
        }

        if self.core.counts() {
            out.send(from, Message::Pong { epoch, round });
        }
    }

    /// Follows up on an advance of the applied index. A follower sends the leader its digests at the commit
    /// indexes reached, trims its log, and releases the reads that can now be served.
    fn after_applied(&mut self, out: &mut Effects) {
        while let Some((commit_index, digest)) = self.core.take_reached() {
            if !self.is_leading() && self.core.counts() {
                let message = Message::Reached { epoch: self.core.log.epoch, commit_index, digest };
                out.send(self.core.promise.manager, message);
            }
        }

        if let Role::Follower | Role::Candidate = self.role {
            let upto = self.core.log.applied.op;
            if upto.epoch() == self.core.log.epoch {
                self.core.log.trim(upto.serial());
            }
            self.reads.update_freshness(&self.core);
            if !self.reads.is_empty() {
                self.reads.release_ready(&self.core, out);
            }
        }
    }

    /// Starts a linearizable read at a follower by asking the leader about its keys. If this replica is not a
    /// readable follower, the read is forwarded to the leader instead.
    fn follower_read(
        &mut self,
        now: Moment,
        token: Token,
        what: ReadScope,
        labelled: bool,
        out: &mut Effects,
    ) {
        let leader = self.leader();
        match leader {
            Some(leader) if self.is_readable() && leader != self.core.id => {
                self.reads.ask(&self.core, now, leader, (token, what, labelled), out);
            }
            _ => out.push(Effect::ReadAtLeader { token, leader }),
        }
    }

    /// Makes a leader stop accepting proposals and ask the control plane for a successor. For a drain, it asks only
    /// once all its pending items are committed.
    fn step_down(&mut self, now: Moment, why: StepDown, out: &mut Effects) {
        if let Role::Leader(leader) = &mut self.role {
            leader.draining = Some(why);
            let is_drained = leader.next - 1 == leader.committed;
            if is_drained || why != StepDown::Drain {
                let epoch = leader.promise.epoch;
                self.core.ask(now, Ask::StepDown(why), epoch, out);
            }
        }
    }

    /// Runs the timers of the replica: persists the applied index, drives the incoming and outgoing transfers, and then
    /// runs the timers of its role.
    fn tick(&mut self, now: Moment, out: &mut Effects) {
        self.core.tick_applied(now, out);
        self.servings.tick(&self.core, now, out);

        if let Some(mut adopting) = self.adopting.take() {
            adopting.tick(&mut self.core, now, out);
            self.adopting = Some(adopting);
        }

        self.end_obsolete_catch_up(out);
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.incoming.tick(&mut self.core, now, out);
        }

        match &mut self.role {
            Role::Leader(leader) => leader.tick(&mut self.core, now, out),
            Role::Manager(manager) => {
                let has_fixed_initial_log = manager.tick(&mut self.core, now, out);
                if has_fixed_initial_log {
                    self.request_adoption(now, out);
                }
            }
            Role::Follower | Role::Candidate => self.tick_follower(now, out),
        }
    }

    /// Runs a follower's timers: forwards reads that have waited too long, and asks the leader for committed items
    /// that have been missing for `resend_micros`. A replica that is its epoch's nominated leader but no longer
    /// acts as one asks for a new epoch.
    fn tick_follower(&mut self, now: Moment, out: &mut Effects) {
        if self.has_no_leader() {
            let epoch = self.core.promise.epoch;
            self.core.ask(now, Ask::StaleEpoch, epoch, out);
        }

        let leader = self.leader();
        self.reads.tick(&self.core, now, leader, out);

        let epoch = self.core.log.epoch;
        // `target` is the serial of the announced commit index, up to which this replica should have all items.
        let target = if self.core.announced.epoch() == epoch { self.core.announced.serial() } else { 0 };
        let has_nothing_to_request = self.catch_up.is_some() || self.core.holes(target).next().is_none();
        self.missing = match self.missing {
            _ if has_nothing_to_request => None,
            // Wait before reporting the gap: the missing items may still arrive on other connections.
            None => Some((target, now)),
            Some((announced, since)) if now.micros_since(since) >= self.core.config.resend_micros => {
                self.core.report_missing(announced, out);
                Some((target, now))
            }
            still_waiting => still_waiting,
        };
    }

    /// Handles a connection to `store` that was established or lost. A leader resets what it knows of that member.
    /// A follower reports its state when its leader is reachable again, and notifies the control plane when it is
    /// not.
    fn peer(&mut self, now: Moment, store: StoreId, reachable: bool, out: &mut Effects) {
        if !reachable {
            // A lost connection explains why the source of a data transfer was silent, so reset the timeouts
            // that were lengthened for a slow source.
            self.core.transfer_backoff = 0;
        }

        match &mut self.role {
            Role::Leader(leader) => leader.peer_reachable(now, store, reachable, out),
            Role::Manager(_) => {}
            Role::Follower | Role::Candidate if store == self.core.promise.manager => {
                if reachable {
                    self.role = Role::Follower;
                    self.core.say_hello(store, out);
                } else if self.role == Role::Follower {
                    self.role = Role::Candidate;
                    out.push(Effect::LeaderMissing { epoch: self.core.promise.epoch });
                }
            }
            Role::Follower | Role::Candidate => {}
        }
    }

    /// Gives up the role of leader or leader-elect. Uncommitted items are kept in `held` until the log of a
    /// later epoch, which may or may not contain them, decides their outcome. Waiting reads of clients must be evaluated
    /// again.
    pub(crate) fn depose(&mut self, out: &mut Effects) {
        let role = std::mem::replace(&mut self.role, Role::Follower);
        let Role::Leader(mut leader) = role else { return };

        for token in leader.reads.drain_clients() {
            out.push(Effect::ReadAgain { token });
        }

        let epoch = leader.promise.epoch;
        for serial in leader.committed + 1..leader.next {
            if self.core.log.slot(serial).is_some_and(|slot| !slot.is(COMMITTED)) {
                self.held.push((OpId::new(epoch, serial), Outcome::Unknown));
            }
        }

        out.push(Effect::Deposed);
    }

    /// Reports the outcomes of a deposed leader's items. They are final once the adopted epoch is known to
    /// have a leader.
    pub(crate) fn settle_held_items(&mut self, epoch: Epoch, out: &mut Effects) {
        if !self.held.is_empty() && self.core.in_epoch(epoch) {
            for (op, outcome) in self.held.drain(..) {
                out.push(Effect::Settled { op, outcome });
            }
        }
    }

    /// Returns whether this replica is itself the leader of the epoch that it has promised, but no longer
    /// acts in that epoch because it restarted or was quarantined. The other members can still reach it, so
    /// they keep waiting and do not notice.
    pub(crate) fn has_no_leader(&self) -> bool {
        self.core.promise.manager == self.core.id
            && self.core.promise.epoch != Epoch::ZERO
            && matches!(self.role, Role::Follower | Role::Candidate)
    }

    pub(crate) fn is_leading(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    pub(crate) fn holds(&self, rule: crate::mutations::Rule) -> bool {
        self.core.config.holds(rule)
    }

    pub(crate) fn leading(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    pub(crate) fn own_promise(&self, epoch: Epoch) -> Promise {
        Promise { epoch, manager: self.core.id, nonce: self.core.nonce }
    }
}
