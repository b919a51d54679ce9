//! Follower reads: the follower asks the leader for the state of the keys, then serves the read from its own
//! store.

use std::collections::VecDeque;

use crate::core::Core;
use crate::effect::{Effect, Effects};
use crate::error::Refusal;
use crate::message::{AskRead, KeyState, Message, ReadAnswer, ReadScope};
use crate::mutations::Rule;
use crate::short_list::ShortList;
use crate::types::{Epoch, Moment, OpId, StoreId, Token};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PendingRead {
    id: u64,
    token: Token,
    epoch: Epoch,
    since: Moment,
    labelled: bool,
    answer: Option<ShortList<KeyState>>,
}

/// The reads waiting at this follower, and the information needed to bound the staleness of its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct FollowerReads {
    waiting: VecDeque<PendingRead>,
    /// The number of read requests sent to the leader since startup.
    asked: u64,
    /// The last commit index that the leader confirmed with a quorum round, and the time at which the request
    /// for it was sent.
    confirmed: Option<(Moment, OpId)>,
    /// The last time at which this follower's data is known to have been current: the send time of the latest
    /// request for the commit index whose result the applied index has reached.
    fresh: Option<Moment>,
    asked_commit_index: Option<Moment>,
}

impl FollowerReads {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns how many microseconds the applied index may lag behind the committed state, or `None` if that
    /// is unknown.
    pub(crate) fn age_micros(&self, now: Moment) -> Option<u64> {
        self.fresh.map(|sent| now.micros_since(sent))
    }

    /// Removes all waiting reads and returns their tokens.
    pub(crate) fn drain(&mut self) -> Vec<Token> {
        self.waiting.drain(..).map(|read| read.token).collect()
    }

    /// Starts a follower read: asks the leader for the last writes of its keys, and queues the read until the reply
    /// arrives. Refuses the read if too many are waiting. A `labelled` read (`GETV`) also reports a write in
    /// flight.
    pub(crate) fn ask(
        &mut self,
        core: &Core,
        now: Moment,
        leader: StoreId,
        (token, what, labelled): (Token, ReadScope, bool),
        out: &mut Effects,
    ) {
        if self.waiting.len() >= core.config.reads_waiting_max {
            out.push(Effect::Refused { token, why: Refusal::Busy });
            return;
        }

        // Read ids start at the random number drawn at startup, because the reply to a read from before a
        // restart, in the same epoch, may arrive arbitrarily late.
        let id = core.nonce.wrapping_add(self.asked);
        self.asked += 1;

        let epoch = core.log.epoch;
        self.waiting.push_back(PendingRead { id, token, epoch, since: now, labelled, answer: None });
        let ask = AskRead { epoch, id, applied: core.log.applied.op, what };
        out.send(leader, Message::AskRead(Box::new(ask)));
    }

    pub(crate) fn answered(&mut self, core: &Core, answer: &ReadAnswer, out: &mut Effects) {
        let read = self.waiting.iter_mut().find(|read| read.id == answer.id && read.epoch == answer.epoch);
        if let Some(read) = read {
            read.answer = Some(answer.keys.clone());
            self.release_ready(core, out);
        }
    }

    /// Records the commit index that the leader has confirmed in reply to the request made at the time `sent`.
    pub(crate) fn commit_index_confirmed(&mut self, core: &Core, sent: Moment, committed: OpId) {
        if self.confirmed.is_none_or(|(last, _)| last < sent) {
            self.confirmed = Some((sent, committed));
        }
        self.update_freshness(core);
    }

    /// Advances the time at which the data was current, if the applied index has reached the confirmed commit index.
    pub(crate) fn update_freshness(&mut self, core: &Core) {
        if let Some((sent, commit_index)) = self.confirmed
            && commit_index <= core.log.applied.op
        {
            self.fresh = self.fresh.max(Some(sent));
        }
    }

    /// Releases the waiting follower reads that can now be served locally: the leader has reported the last
    /// committed writes of their keys, and this replica stores those.
    pub(crate) fn release_ready(&mut self, core: &Core, out: &mut Effects) {
        self.update_freshness(core);
        // After a transfer, the store may lack the old versions that a read at the applied index needs.
        if !core.has_history() {
            return;
        }

        let applied = core.log.applied.op;
        self.waiting.retain(|read| {
            let Some(keys) = &read.answer else { return true };
            // A read from another epoch stays until `tick` forwards it to the leader.
            if read.epoch != core.promise.epoch && core.config.holds(Rule::ReadSameEpoch) {
                return true;
            }

            // `wait` is the applied index that the leader requires for this read.
            let is_ready = |state: &KeyState| {
                state.wait <= applied && (core.log.has(state.committed) || state.committed == OpId::ZERO)
            };
            if !keys.as_slice().iter().all(is_ready) {
                return true;
            }

            // Zero in `committed` means that the key is read at the applied index. Only a labelled read (`GETV`)
            // reports a write that is still in flight.
            let visible: Vec<KeyState> = keys
                .as_slice()
                .iter()
                .map(|state| KeyState {
                    committed: if state.committed > applied { state.committed } else { OpId::ZERO },
                    pending: if read.labelled && state.pending > state.committed {
                        state.pending
                    } else {
                        OpId::ZERO
                    },
                    wait: OpId::ZERO,
                })
                .collect();
            out.push(Effect::ReadHere { token: read.token, applied, keys: ShortList::of(&visible) });
            false
        });
    }

    /// Forwards reads to the leader if they have waited too long or were started in another epoch.
    pub(crate) fn tick(&mut self, core: &Core, now: Moment, leader: Option<StoreId>, out: &mut Effects) {
        self.waiting.retain(|read| {
            let has_timed_out = now.micros_since(read.since) >= core.config.read_wait_micros;
            if has_timed_out || read.epoch != core.promise.epoch {
                out.push(Effect::ReadAtLeader { token: read.token, leader });
                return false;
            }
            true
        });
    }

    /// Asks the leader for its confirmed commit index, at most once per `resend_micros`.
    pub(crate) fn ask_commit_index(&mut self, core: &Core, now: Moment, leader: StoreId, out: &mut Effects) {
        if self.asked_commit_index.is_some_and(|asked| now.micros_since(asked) < core.config.resend_micros) {
            return;
        }

        self.asked_commit_index = Some(now);
        out.send(leader, Message::AskCommitIndex { epoch: core.log.epoch, sent: now });
    }

    /// Forgets the confirmed commit index and the last request for one, after the member has adopted another
    /// epoch.
    pub(crate) fn new_epoch(&mut self) {
        self.confirmed = None;
        self.asked_commit_index = None;
    }
}
