//! Comparison of the replicas' digests at a commit index, to find a replica that differs from the majority.

use std::collections::VecDeque;

use crate::types::{Digest, OpId};

/// The maximum number of commit indexes at which the replicas' data digests are being compared at a time.
const COMPARED_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Vote {
    commit_index: OpId,
    /// The digest of the leader's own data at the commit index being compared.
    own: Digest,
    /// The index and digest of each member that has reported.
    votes: Vec<(usize, Digest)>,
    alarmed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Digests {
    announced: VecDeque<Vote>,
}

/// The result of a digest comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Verdict {
    /// The data digests reported so far call for no action.
    Fine,
    /// The data digest of the member at this index differs from that of a majority.
    Divergent(usize),
    /// The replicas' data digests differ, and no majority agrees on one.
    NoMajority,
}

impl Digests {
    /// Records a commit index that the leader announced, with the leader's digest.
    pub(crate) fn announced(&mut self, commit_index: OpId, own: Digest) {
        if self.announced.len() == COMPARED_MAX {
            self.announced.pop_front();
        }
        self.announced.push_back(Vote { commit_index, own, votes: Vec::new(), alarmed: false });
    }

    /// Returns the leader's digest at a commit index that it announced.
    pub(crate) fn own(&self, commit_index: OpId) -> Option<Digest> {
        self.announced.iter().find(|vote| vote.commit_index == commit_index).map(|vote| vote.own)
    }

    /// Records the digest of the member at `position` for `commit_index`, and compares it with the other members'
    /// digests. Reports a member that differs from at least `majority` members that agree, or reports once that all
    /// `voters` have replied and no majority agrees. `needs_majority` is false only in tests that disable that
    /// rule.
    ///
    /// The positions from `voters` on are those of learners, whose digests are checked but count in no majority.
    pub(crate) fn vote(
        &mut self,
        commit_index: OpId,
        position: usize,
        digest: Digest,
        voters: usize,
        majority: usize,
        needs_majority: bool,
    ) -> Verdict {
        let Some(vote) = self.announced.iter_mut().find(|vote| vote.commit_index == commit_index) else {
            return Verdict::Fine;
        };
        if vote.votes.iter().any(|(voted, _)| *voted == position) {
            return Verdict::Fine;
        }
        vote.votes.push((position, digest));

        let of_voters = || vote.votes.iter().filter(|(position, _)| *position < voters);
        let count = |digest: Digest| of_voters().filter(|(_, other)| *other == digest).count();
        let most_common = of_voters().map(|(_, digest)| *digest).max_by_key(|digest| count(*digest));
        let Some(most_common) = most_common else { return Verdict::Fine };
        let Some(&(divergent, _)) = vote.votes.iter().find(|(_, digest)| *digest != most_common) else {
            return Verdict::Fine;
        };

        if count(most_common) >= majority || !needs_majority {
            // Remove the reported member's vote, so that later votes do not report it again.
            vote.votes.retain(|(position, _)| *position != divergent);
            Verdict::Divergent(divergent)
        } else if of_voters().count() >= voters && !vote.alarmed {
            vote.alarmed = true;
            Verdict::NoMajority
        } else {
            Verdict::Fine
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_divergent_only_if_it_differs_from_a_majority() {
        let commit_index = OpId::from_version(9);
        let mut digests = Digests::default();
        digests.announced(commit_index, Digest(1));
        let mut vote = |position, digest| digests.vote(commit_index, position, Digest(digest), 3, 2, true);
        assert_eq!(vote(0, 7), Verdict::Fine);
        assert_eq!(vote(1, 8), Verdict::Fine);
        assert_eq!(vote(1, 7), Verdict::Fine, "one voice each");
        assert_eq!(vote(2, 7), Verdict::Divergent(1));
    }

    #[test]
    fn without_a_majority_there_is_an_alarm_and_no_replica_is_rebuilt() {
        let commit_index = OpId::from_version(9);
        let mut digests = Digests::default();
        digests.announced(commit_index, Digest(1));
        assert_eq!(digests.vote(commit_index, 0, Digest(1), 2, 2, true), Verdict::Fine);
        assert_eq!(digests.vote(commit_index, 1, Digest(2), 2, 2, true), Verdict::NoMajority);
    }
}
