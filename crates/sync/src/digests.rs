//! Comparison of the replicas' digests at a commit index, to find a replica that differs from the majority.

use std::collections::VecDeque;

use crate::types::{Digest, OpId};

/// The maximum number of commit indexes under comparison at a time.
const COMPARED_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Vote {
    commit_index: OpId,
    /// The leader's own digest.
    own: Digest,
    /// The index and digest of each member that has reported.
    votes: Vec<(usize, Digest)>,
    alarmed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Digests {
    told: VecDeque<Vote>,
}

/// The result of a digest comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Verdict {
    /// No action is needed so far.
    Fine,
    /// The member at this index differs from a majority.
    Odd(usize),
    /// The digests differ, and no majority agrees on one.
    Torn,
}

impl Digests {
    /// Records a commit index that the leader announced, with the leader's digest.
    pub(crate) fn told(&mut self, commit_index: OpId, own: Digest) {
        if self.told.len() == COMPARED_MAX {
            self.told.pop_front();
        }
        self.told.push_back(Vote { commit_index, own, votes: Vec::new(), alarmed: false });
    }

    /// Returns the leader's digest at a commit index that it announced.
    pub(crate) fn own(&self, commit_index: OpId) -> Option<Digest> {
        self.told.iter().find(|vote| vote.commit_index == commit_index).map(|vote| vote.own)
    }

    /// Records a member's digest at `commit_index` and compares it with the others. `voters` is the number of
    /// voting members, and `need` is the size of a majority.
    pub(crate) fn vote(
        &mut self,
        commit_index: OpId,
        position: usize,
        digest: Digest,
        (voters, need): (usize, usize),
        needs_majority: bool,
    ) -> Verdict {
        let Some(vote) = self.told.iter_mut().find(|vote| vote.commit_index == commit_index) else {
            return Verdict::Fine;
        };
        if vote.votes.iter().any(|(voted, _)| *voted == position) {
            return Verdict::Fine;
        }
        vote.votes.push((position, digest));
        let count = |digest: Digest| vote.votes.iter().filter(|(_, other)| *other == digest).count();
        let best = vote.votes.iter().map(|(_, digest)| *digest).max_by_key(|digest| count(*digest));
        let odd = best.and_then(|best| vote.votes.iter().find(|(_, digest)| *digest != best));
        let Some((odd, best)) = odd.map(|(position, _)| *position).zip(best) else { return Verdict::Fine };
        if count(best) >= need || !needs_majority {
            vote.votes.retain(|(position, _)| *position != odd);
            Verdict::Odd(odd)
        } else if vote.votes.len() >= voters && !vote.alarmed {
            vote.alarmed = true;
            Verdict::Torn
        } else {
            Verdict::Fine
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_odd_one_is_named_only_against_a_majority() {
        let commit_index = OpId::from_version(9);
        let mut digests = Digests::default();
        digests.told(commit_index, Digest(1));
        let mut vote = |position, digest| digests.vote(commit_index, position, Digest(digest), (3, 2), true);
        assert_eq!(vote(0, 7), Verdict::Fine);
        assert_eq!(vote(1, 8), Verdict::Fine);
        assert_eq!(vote(1, 7), Verdict::Fine, "one voice each");
        assert_eq!(vote(2, 7), Verdict::Odd(1));
    }

    #[test]
    fn without_a_majority_there_is_an_alarm_and_no_replica_is_rebuilt() {
        let commit_index = OpId::from_version(9);
        let mut digests = Digests::default();
        digests.told(commit_index, Digest(1));
        assert_eq!(digests.vote(commit_index, 0, Digest(1), (2, 2), true), Verdict::Fine);
        assert_eq!(digests.vote(commit_index, 1, Digest(2), (2, 2), true), Verdict::Torn);
    }
}
