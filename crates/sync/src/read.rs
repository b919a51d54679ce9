//! Linearizable reads at the leader. A read waits for a numbered quorum round that confirms the leadership,
//! and for the pending items that it observed to commit.

use std::collections::VecDeque;

use crate::core::Core;
use crate::effect::{Effect, Effects};
use crate::error::Refusal;
use crate::message::{AskRead, KeyState, Message, ReadAnswer, ReadScope};
use crate::mutations::Rule;
use crate::role::leader::Leader;
use crate::role::progress::ProgressState;
use crate::short_list::ShortList;
use crate::types::{Epoch, Moment, OpId, StoreId, Token};

/// How long a leadership confirmation round waits for the members that it pinged first before it also pings
/// the others.
const SECOND_ASK_MICROS: u64 = 5_000;

/// A follower's statement that it still followed an epoch when a read arrived at it.
///
/// For that read, it counts like the follower's reply in a quorum round that started at that moment. A read
/// forwarded to the leader with a confirmation therefore needs no round if the follower and the leader form a
/// majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Confirmation {
    /// The follower that confirms that it still follows the leader.
    pub by: StoreId,
    /// The epoch that the follower follows.
    pub epoch: Epoch,
}

/// The origin of a waiting read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum ReadOrigin {
    /// No read is waiting: this value marks a free slot in the leader's slab of waiting reads.
    #[default]
    Internal,
    /// A client read on this node.
    Client(Token),
    /// A follower's request for the last writes of the keys that it wants to read.
    Follower(StoreId, Box<AskRead>),
    /// A request for the commit index, from a follower or from the leader itself.
    CommitIndex(StoreId, Moment),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Waiting {
    asker: ReadOrigin,
    /// The number of the quorum round that must confirm the leadership before the read may complete.
    round: u64,
    depends_on: ShortList<OpId>,
    /// The next slot, as an index + 1, in the free list or in the list of reads waiting for the same item.
    next: u32,
}

/// All reads waiting at the leader. Slots are reused, so a read does not allocate once the slab has grown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Reads {
    slab: Vec<Waiting>,
    /// The head of the list of free slots, as an index + 1. Zero means that no slot is free.
    free: u32,
    count: usize,
    /// The slab positions of the reads that wait for a quorum round to confirm the leadership, ordered by
    /// round.
    by_round: VecDeque<u32>,
    /// The number of the last quorum round that was started.
    started: u64,
    /// The number of the last quorum round that a majority confirmed.
    confirmed: u64,
    /// The mask of the members that have replied in the current round.
    answered: u32,
    /// Whether the current round has pinged all members, rather than only as many as a majority needs.
    asked_all: bool,
    /// The index of the member that last replied to a leadership confirmation ping. The next round pings it
    /// first.
    answers_first: Option<usize>,
    /// The time at which the leader last pinged members to confirm its leadership.
    asked: Moment,
    /// The last time at which the leader's own data is known to have been current: the time of the latest
    /// request for which a quorum round confirmed that the applied index covered everything committed.
    own_fresh: Option<Moment>,
}

impl Reads {
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Stores a read and returns its position, which is its index in the slab + 1.
    fn add(&mut self, waiting: Waiting) -> u32 {
        self.count += 1;
        if self.free == 0 {
            self.slab.push(waiting);
            return u32::try_from(self.slab.len()).unwrap_or(u32::MAX);
        }

        // Reuse the first slot of the free list.
        let position = self.free;
        if let Some(slot) = self.slab.get_mut(position as usize - 1) {
            self.free = slot.next;
            *slot = waiting;
        }
        position
    }

    /// Removes and returns the read at `position`, which is its index in the slab + 1, and puts its slot on the free list.
    fn take(&mut self, position: u32) -> Waiting {
        let Some(slot) = self.slab.get_mut((position as usize).wrapping_sub(1)) else {
            return Waiting::default();
        };

        let waiting = std::mem::take(slot);
        slot.next = self.free;
        self.free = position;
        self.count -= 1;
        waiting
    }

    fn get(&self, position: u32) -> Option<&Waiting> {
        self.slab.get((position as usize).wrapping_sub(1))
    }

    /// Removes all waiting reads and returns the tokens of the client reads, which a deposed leader
    /// redirects.
    pub(crate) fn drain_clients(&mut self) -> impl Iterator<Item = Token> {
        std::mem::take(self).slab.into_iter().filter_map(|waiting| match waiting.asker {
            ReadOrigin::Client(token) => Some(token),
            _ => None,
        })
    }
}

impl Leader {
    /// Returns how many microseconds the leader's applied index may lag behind the committed state. It can
    /// lag because a deposed leader may not know yet that it was deposed.
    pub(crate) fn age_micros(&self, now: Moment) -> Option<u64> {
        if self.need == 1 { Some(0) } else { self.reads.own_fresh.map(|sent| now.micros_since(sent)) }
    }

    /// Registers a read that was or will be computed from the newest state. Its reply waits for a confirmed
    /// round and for the items in `depends_on` to commit. A round is an exchange of pings by which a majority confirms
    /// the leadership. If too many reads are waiting, that of a client is refused, and any other is dropped.
    pub(crate) fn read(
        &mut self,
        core: &mut Core,
        now: Moment,
        asker: ReadOrigin,
        depends_on: ShortList<OpId>,
        out: &mut Effects,
    ) {
        if self.reads.count >= core.config.reads_waiting_max {
            if let ReadOrigin::Client(token) = asker {
                out.push(Effect::Refused { token, why: Refusal::Busy });
            }
            return;
        }

        // The leader alone is a majority, so no round has to confirm its leadership.
        if self.need == 1 {
            let position = self.reads.add(Waiting { asker, round: 0, depends_on, next: 0 });
            self.await_dependencies(core, position, out);
            return;
        }

        // A round that is already running began before this read arrived, so only the next one can confirm it.
        let round = if self.reads.started == self.reads.confirmed {
            self.start_round(core, now, out);
            self.reads.started
        } else if core.config.holds(Rule::RoundAfterArrival) {
            self.reads.started + 1
        } else {
            self.reads.started
        };

        let position = self.reads.add(Waiting { asker, round, depends_on, next: 0 });
        self.reads.by_round.push_back(position);
    }

    /// Handles a follower's question about the keys that it wants to read. A follower asks only while it follows the
    /// epoch, and after the read has arrived, so the question is also its [`Confirmation`].
    pub(crate) fn read_for_follower(
        &mut self,
        core: &mut Core,
        now: Moment,
        from: StoreId,
        ask: Box<AskRead>,
        out: &mut Effects,
    ) {
        if self.is_confirmed(core, Confirmation { by: from, epoch: ask.epoch }, &[]) {
            self.answer(core, from, &ask, out);
        } else {
            self.read(core, now, ReadOrigin::Follower(from, ask), ShortList::empty(), out);
        }
    }

    /// Returns whether a reply that was just computed may be sent immediately: the confirming follower and
    /// this replica form a majority, and every item in `depends_on` is committed.
    pub(crate) fn is_confirmed(&self, core: &Core, confirmation: Confirmation, depends_on: &[OpId]) -> bool {
        // These masks have one bit for each member. A rebuilding leader would count in no majority.
        let leader = if core.counts() { 1 << self.me } else { 0 };
        let follower = self.position(confirmation.by).map_or(0, |position| 1 << position);
        let is_of_epoch =
            confirmation.epoch == self.promise.epoch || !core.config.holds(Rule::ConfirmationOfEpoch);
        is_of_epoch
            && ((leader | follower) & self.voters).count_ones() >= self.need
            && self.first_unmet(&core.log, depends_on).is_none()
    }

    /// Starts the next quorum round, in which a majority confirms for the waiting reads that this replica still
    /// leads.
    fn start_round(&mut self, core: &Core, now: Moment, out: &mut Effects) {
        self.reads.started += 1;
        self.reads.answered = if core.counts() { 1 << self.me } else { 0 };
        self.reads.asked_all = false;

        // Ping only as many members as a majority needs. Start with the one that replied last, which is
        // likely to be reachable.
        let members = self.peers.len();
        let first = self.reads.answers_first.unwrap_or(self.me + 1);
        let in_turn = (0..members).map(|step| (first + step) % members);
        let candidates = in_turn.filter(|position| {
            let peer = &self.peers[*position];
            *position != self.me && peer.voter && peer.reachable && peer.state == ProgressState::Streaming
        });

        let missing = self.need.saturating_sub(self.reads.answered.count_ones());
        let to_ping = candidates.take(missing as usize).fold(0_u32, |mask, position| mask | 1 << position);
        if to_ping.count_ones() < missing {
            self.ping_all_voters(now, out);
        } else {
            self.send_pings(now, to_ping, out);
        }
    }

    fn ping_all_voters(&mut self, now: Moment, out: &mut Effects) {
        self.reads.asked_all = true;
        self.send_pings(now, self.voters, out);
    }

    /// Sends the ping of the running round to the other members in the bit mask `to` that have not replied in it yet.
    fn send_pings(&mut self, now: Moment, to: u32, out: &mut Effects) {
        self.reads.asked = now;
        let message = Message::Ping { epoch: self.promise.epoch, round: self.reads.started };
        for (position, peer) in self.peers.iter().enumerate() {
            if position != self.me && to & !self.reads.answered & (1 << position) != 0 {
                out.send(peer.id, message.clone());
            }
        }
    }

    /// Counts the reply of the member at `position` in the running round that confirms the leadership. Once a
    /// majority has replied, the reads of that round continue, and the next round starts if later reads are
    /// waiting.
    pub(crate) fn pong(
        &mut self,
        core: &mut Core,
        now: Moment,
        position: usize,
        round: u64,
        out: &mut Effects,
    ) {
        // Do not update `last_heard`: a pong says nothing about items, so it must not delay resending lost
        // ones.
        let is_other_round = round != self.reads.started && core.config.holds(Rule::RoundAfterArrival);
        if is_other_round || self.reads.started == self.reads.confirmed {
            return;
        }

        self.reads.answered |= 1 << position;
        self.reads.answers_first = Some(position);
        if (self.reads.answered & self.voters).count_ones() < self.need {
            return;
        }

        self.reads.confirmed = self.reads.started;
        while let Some(position) = self.reads.by_round.front().copied() {
            if self.reads.get(position).is_some_and(|waiting| waiting.round > self.reads.confirmed) {
                break;
            }
            self.reads.by_round.pop_front();
            self.await_dependencies(core, position, out);
        }

        if !self.reads.by_round.is_empty() {
            self.start_round(core, now, out);
        }
    }

    /// Continues a read whose round is confirmed. The read waits for its first uncommitted dependency, or
    /// completes if there is none.
    ///
    /// A round is an exchange of pings by which a majority confirms the leadership. `position` is the read's index in
    /// the slab plus one.
    fn await_dependencies(&mut self, core: &mut Core, position: u32, out: &mut Effects) {
        let unmet = match self.reads.get(position) {
            Some(waiting) if core.config.holds(Rule::ReadAfterDependencies) => {
                self.first_unmet(&core.log, waiting.depends_on.as_slice())
            }
            _ => None,
        };

        if let Some(slot) = unmet.and_then(|unmet| core.log.slot_mut(unmet.serial())) {
            // Put the read at the head of the linked list of reads that wait for this item.
            let next = std::mem::replace(&mut slot.reads, position);
            if let Some(waiting) = self.reads.slab.get_mut(position as usize - 1) {
                waiting.next = next;
            }
            return;
        }

        match self.reads.take(position).asker {
            ReadOrigin::Internal => {}
            ReadOrigin::Client(token) => out.push(Effect::ReadReady { token }),
            ReadOrigin::Follower(to, ask) => self.answer(core, to, &ask, out),
            ReadOrigin::CommitIndex(to, sent) => {
                let committed = self.highest_committed(&core.log);
                // The leader has asked itself, in order to learn how current its own data is.
                if to == core.id {
                    if committed <= core.log.applied.op {
                        self.reads.own_fresh = self.reads.own_fresh.max(Some(sent));
                    }
                    return;
                }
                out.send(to, Message::CommitIndexAt { epoch: self.promise.epoch, sent, committed });
            }
        }
    }

    /// Rechecks the reads that were waiting for an item that has just committed. `first` is the head of their
    /// list.
    pub(crate) fn wake_reads(&mut self, core: &mut Core, first: u32, out: &mut Effects) {
        let mut position = first;
        while position != 0 {
            // Unlink the read first, because it may be freed or join the list of another item.
            let next = self
                .reads
                .slab
                .get_mut(position as usize - 1)
                .map(|waiting| std::mem::take(&mut waiting.next));
            self.await_dependencies(core, position, out);
            position = next.unwrap_or(0);
        }
    }

    /// Replies to a follower that wants to serve a read: sends the last committed and pending writes of each key,
    /// and the applied index that the follower must reach first if it reads a range or is far behind.
    fn answer(&mut self, core: &Core, to: StoreId, ask: &AskRead, out: &mut Effects) {
        let highest = self.highest_committed(&core.log);

        // The key index covers only this epoch's items that are still in memory. A follower whose applied
        // index is below them must first catch up with everything committed.
        let base = core.log.base();
        let covered = if base == 0 { core.log.basis_end } else { OpId::new(self.promise.epoch, base) };
        let is_behind = ask.applied < covered;
        let with_wait = |state: KeyState| if is_behind { KeyState { wait: highest, ..state } } else { state };

        let keys = match &ask.what {
            ReadScope::Keys(keys) => {
                self.index.prepare(&core.log);
                let states: Vec<KeyState> = keys
                    .as_slice()
                    .iter()
                    .map(|key| with_wait(self.index.state(*key, ask.applied)))
                    .collect();
                ShortList::of(&states)
            }
            ReadScope::Range => ShortList::one(KeyState { wait: highest, ..KeyState::default() }),
        };

        let answer = ReadAnswer { epoch: self.promise.epoch, id: ask.id, keys };
        out.send(to, Message::ReadAnswer(Box::new(answer)));
    }

    /// Pings all voters that have not replied if the running round, which confirms the leadership, is overdue. A round
    /// that has pinged only some members so far gets the shorter timeout `SECOND_ASK_MICROS`.
    pub(crate) fn tick_reads(&mut self, core: &Core, now: Moment, out: &mut Effects) {
        let timeout = if self.reads.asked_all { u64::MAX } else { SECOND_ASK_MICROS };
        if self.reads.started > self.reads.confirmed
            && now.micros_since(self.reads.asked) >= core.config.resend_micros.min(timeout)
        {
            self.ping_all_voters(now, out);
        }
    }
}
