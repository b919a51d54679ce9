//! The read paths of a replica: leader reads, follower reads and stale reads.

use crate::attachment::Attachment;
use crate::outbox::{Done, Outbox};
use crate::replica::ShardReplica;
use kvorum_catalog::has_test_mutation;
use kvorum_sync::{Applied, Confirmation, Input, Moment, OpId, ShortList, Token};

impl ShardReplica {
    /// Asks the replica when a reply that wrote nothing may be sent. The reply was evaluated on the newest
    /// state of [`ShardReplica::trees`] and depends on the pending items in `depends_on`. `token` completes
    /// with `ReadReady`, `Again` or `Refused`, in this outbox or a later one.
    pub fn read(&mut self, now: Moment, token: Token, depends_on: &[OpId], out: &mut Outbox) {
        if self.halted.is_some() {
            out.done.push((token, Done::Again));
            return;
        }
        if has_test_mutation!("read-not-confirmed") && depends_on.is_empty() {
            out.done.push((token, Done::ReadReady));
            return;
        }

        let input = Input::Read { token, depends_on: ShortList::of(depends_on) };
        self.feed(now, input, Attachment::Nothing, out);
        self.start_jobs(out);
    }

    /// Returns this replica's statement that it still follows the leader's epoch, to accompany a read that
    /// arrived at this node and is being forwarded to the leader.
    pub fn confirmation(&self) -> Option<Confirmation> {
        if self.halted.is_some() { None } else { self.replica.confirmation() }
    }

    /// Returns whether a reply that wrote nothing may be sent without calling [`ShardReplica::read`], because
    /// the follower that forwarded the read has confirmed the leadership and every item in `depends_on` is
    /// committed.
    pub fn is_confirmed(&self, confirmation: Confirmation, depends_on: &[OpId]) -> bool {
        self.halted.is_none() && self.replica.is_confirmed(confirmation, depends_on)
    }

    /// Returns the version for a stale read, and how many microseconds it may lag behind the committed state,
    /// if known. Returns `None` if the replica is not readable.
    pub fn stale_view(&self, now: Moment) -> Option<(OpId, Option<u64>)> {
        self.replica.stale_view(now)
    }

    /// Requests the commit index, so that the age of stale reads stays known. Call this regularly while stale
    /// reads are being served.
    pub fn refresh_age(&mut self, now: Moment, out: &mut Outbox) {
        if self.halted.is_some() {
            return;
        }

        let mut effects = std::mem::take(&mut self.effects);
        self.replica.refresh_age(now, &mut effects);
        for effect in effects.drain() {
            self.execute_effect(now, effect, &Attachment::Nothing, out);
        }
        self.effects = effects;
    }

    /// Returns whether reads at the applied index are allowed.
    pub fn is_readable(&self) -> bool {
        self.replica.is_readable()
    }

    /// Returns the applied index, up to which every item is committed and stored locally.
    pub fn applied(&self) -> Applied {
        self.replica.applied()
    }

    /// Returns the commit index, as far as this replica knows it.
    pub fn commit_index(&self) -> OpId {
        self.replica.commit_index()
    }

    /// Returns whether an item is known to be committed.
    pub fn is_committed(&self, op: OpId) -> bool {
        self.replica.is_committed(op)
    }
}
