//! Quarantine: a member whose digest differs from that of a majority is rebuilt, even if it is the leader.

use crate::digests::Verdict;
use crate::effect::{Alarm, Ask, Effect, Effects};
use crate::message::Message;
use crate::node::Replica;
use crate::role::Role;
use crate::types::{Digest, Moment, OpId};

impl Replica {
    /// Compares a member's digest at an announced commit index with the other members' digests. A member that
    /// differs from the majority is told to rebuild; if no majority agrees, an alarm is raised. If the leader itself
    /// differs, it steps down and rebuilds. `position` is the member's index among the leader's peers.
    pub(crate) fn compare(
        &mut self,
        now: Moment,
        position: usize,
        commit_index: OpId,
        digest: Digest,
        out: &mut Effects,
    ) {
        let needs_majority = self.holds(crate::mutations::Rule::QuarantineNeedsMajority);
        let Role::Leader(leader) = &mut self.role else { return };
        let voters = leader.membership.new.as_slice().len();
        let majority = leader.membership.new.majority();

        let mut verdict =
            leader.digests.vote(commit_index, position, digest, voters, majority, needs_majority);
        // The leader sends itself no report, so its own digest is added here. A repeated vote is ignored.
        if verdict == Verdict::Fine
            && let Some(leader_digest) = leader.digests.own(commit_index)
        {
            verdict =
                leader.digests.vote(commit_index, leader.me, leader_digest, voters, majority, needs_majority);
        }

        match verdict {
            Verdict::Fine => {}
            Verdict::NoMajority => out.push(Effect::Alarm(Alarm::Digests(commit_index))),
            Verdict::Divergent(divergent) if divergent == leader.me => {
                let epoch = leader.promise.epoch;
                self.core.ask(now, Ask::DivergentDigest, epoch, out);
                self.depose(out);
                self.quarantine(commit_index, out);
            }
            Verdict::Divergent(divergent) => {
                let to = leader.peers[divergent].id;
                out.send(to, Message::Quarantine { epoch: leader.promise.epoch, commit_index });
                out.push(Effect::Alarm(Alarm::Quarantined(to, commit_index)));
            }
        }
    }

    /// Discards this member's data, which can no longer be trusted, and starts a rebuild.
    pub(crate) fn quarantine(&mut self, commit_index: OpId, out: &mut Effects) {
        out.push(Effect::Alarm(Alarm::Quarantined(self.core.id, commit_index)));
        self.abandon(out);
        self.core.rebuild(out);

        // Tell the leader that this member now stores nothing, so that it sends the data.
        if self.core.promise.manager != self.core.id {
            self.core.say_hello(self.core.promise.manager, out);
        }
    }
}
