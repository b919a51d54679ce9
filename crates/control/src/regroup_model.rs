//! An exhaustive search of a small model of the protocol that merges two replica groups of three members.
//!
//! The control plane first *seals* both groups, which starts an epoch in which they accept no writes. Each
//! member then *reports* that it has applied its whole log, and the control plane merges the groups with the
//! change `Regroup`.
//!
//! Each group gets at most one write, which a later epoch may commit or drop. The members of the first group
//! act one at a time. Those of the second act together, which keeps the number of states small.
//!
//! No step ever has to happen, and a replica's state in the model is durable. So the search includes members
//! that lag or crash at any point, and messages that are late or lost. Maps are as stale as possible: a
//! leader never learns of a later seal, and the old replicas keep running after `Regroup`. Any member may
//! convert its replicas in any state after `Regroup`, so the invariants are checked in all these states.

use std::collections::{HashMap, VecDeque};

/// The highest epoch that the search explores. It lets the groups be sealed (stopped for the merge) once,
/// followed either by a leader change or by an abandoned merge and a second attempt.
const EPOCH_MAX: u8 = 3;

/// The majorities of three members, as bit sets.
const MAJORITIES: [u8; 4] = [0b011, 0b101, 0b110, 0b111];

/// A rule of the protocol that a search can disable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// A member's report that it has applied its whole log counts only for the latest epoch, once that has
    /// had a leader. Without the rule, a report counts for any epoch since the group was sealed (stopped for
    /// the merge).
    EpochHadLeader,
    /// A leader proposes no writes in an epoch in which its group is sealed (stopped for the merge).
    SealedLeaderProposesNothing,
    /// `Regroup` applies only if the groups are still in the epochs that it names.
    RegroupChecksEpochs,
    /// The merge (`Regroup`) applies only if the groups are still sealed, that is, closed to writes.
    RegroupChecksSeal,
    /// All members, not only a majority, must report that they have applied their whole log before the merge.
    AllMembersReport,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Member {
    promised: u8,
    adopted: u8,
    /// The epochs whose initial log the member has adopted as its own, as a bit set.
    has_adopted: u8,
    /// The epochs in which the member has stored the group's only write, as a bit set.
    has_stored: u8,
    /// The last epoch for which the planner has received this member's report that it has applied its whole
    /// log, or 0.
    reported: u8,
}

impl Member {
    fn holds_write(self) -> bool {
        self.has_stored & 1 << self.adopted != 0
    }
}

#[derive(Clone, Copy, Debug)]
struct Group {
    members: [Member; 3],
    /// The epochs whose nominated leaders have gathered promises (votes) from a majority, as a bit set.
    gathered: u8,
    /// The epochs whose initial log contained the group's only write, as a bit set.
    began_with_write: u8,
    /// The epoch in which the group's only write was proposed, or 0.
    proposed_in: u8,
    /// The leaders up to this epoch may have seen a cluster map in which the group is not sealed (stopped for
    /// the merge), and so may propose a write.
    unsealed_upto: u8,
    /// The latest epoch in the map. The remaining fields are also part of the map.
    epoch: u8,
    is_led: bool,
    /// The epoch in which the group was sealed (stopped for the merge), or 0 if it is not sealed.
    sealed_in: u8,
}

impl Group {
    fn is_majority(&self, test: impl Fn(Member) -> bool) -> bool {
        let [a, b, c] = self.members;
        u8::from(test(a)) + u8::from(test(b)) + u8::from(test(c)) >= 2
    }

    fn has_leader(&self, epoch: u8) -> bool {
        self.is_majority(|member| member.has_adopted & 1 << epoch != 0)
    }

    fn is_committed_in(&self, epoch: u8) -> bool {
        self.is_majority(|member| member.has_stored & 1 << epoch != 0)
    }

    fn is_committed(&self) -> bool {
        (1..=self.epoch).any(|epoch| self.is_committed_in(epoch))
    }

    /// The nominated leader of `epoch` gets promises (votes) from a majority. The epoch's initial log
    /// contains the group's write if one of those members holds it in the highest epoch that any of them has
    /// adopted.
    fn gather(mut self, epoch: u8, majority: u8) -> Option<Group> {
        if self.gathered & 1 << epoch != 0 {
            return None;
        }

        // The highest epoch that a member of the majority has adopted, and whether it holds the write in that epoch.
        let mut highest = (0, false);
        for at in (0..3).filter(|at| majority & 1 << at != 0) {
            let member = &mut self.members[at];
            if member.promised > epoch {
                return None;
            }
            member.promised = epoch;
            highest = highest.max((member.adopted, member.holds_write()));
        }

        self.gathered |= 1 << epoch;
        self.began_with_write |= u8::from(highest.1) << epoch;
        Some(self)
    }

    /// The member `at` replaces its log with the initial log of `epoch`, which may contain the group's write. Returns
    /// `None` if that epoch has no promises from a majority yet, or the member has promised a later epoch or adopted
    /// this one.
    fn adopt(mut self, at: usize, epoch: u8) -> Option<Group> {
        let member = &mut self.members[at];
        if self.gathered & 1 << epoch == 0 || member.promised > epoch || member.adopted >= epoch {
            return None;
        }
        (member.promised, member.adopted) = (epoch, epoch);
        member.has_adopted |= 1 << epoch;
        member.has_stored |= self.began_with_write & 1 << epoch;
        Some(self)
    }

    /// A member stores the write of the leader that it follows. The first such step also proposes the write.
    fn store(mut self, at: usize, disabled: Option<Rule>) -> Option<Group> {
        let Member { promised, adopted: epoch, .. } = self.members[at];
        let may_propose = epoch <= self.unsealed_upto || disabled == Some(Rule::SealedLeaderProposesNothing);
        let is_sent =
            self.proposed_in == epoch || self.proposed_in == 0 && may_propose && self.has_leader(epoch);
        self.proposed_in = epoch;
        self.members[at].has_stored |= 1 << epoch;
        (is_sent && promised == epoch).then_some(self)
    }

    /// A member reports that it has applied its whole log, which needs everything in it to be committed.
    fn report(mut self, at: usize) -> Option<Group> {
        let member = self.members[at];
        let is_applied = !member.holds_write() || self.is_committed_in(member.adopted);
        self.members[at].reported = member.adopted;
        (is_applied && self.sealed_in > 0 && member.adopted >= self.sealed_in).then_some(self)
    }

    fn record_leader(self) -> Option<Group> {
        (!self.is_led && self.has_leader(self.epoch)).then_some(Group { is_led: true, ..self })
    }

    /// All members adopt the log of the latest epoch, and report that they have applied all of it.
    fn catch_up(self) -> Option<Group> {
        let gathered = self.gather(self.epoch, 0b111)?;
        let adopted = (0..3).try_fold(gathered, |group, at| group.adopt(at, self.epoch))?;
        (0..3).try_fold(adopted, Group::report)?.record_leader()
    }

    /// The leader of a group that is sealed (stopped for the merge) is replaced.
    fn nominate(self) -> Option<Group> {
        let epoch = self.epoch + 1;
        (self.sealed_in > 0 && epoch <= EPOCH_MAX).then_some(Group { epoch, is_led: false, ..self })
    }

    /// Returns whether the planner considers the group's data to be final: the group is sealed, and all members have
    /// reported that they have applied the log of its latest epoch. A `disabled` rule weakens this test.
    fn is_final(&self, disabled: Option<Rule>) -> bool {
        let counts = |member: Member| match disabled {
            Some(Rule::EpochHadLeader) => member.reported >= self.sealed_in,
            _ => member.reported == self.epoch && self.is_led,
        };
        let are_enough = match disabled {
            Some(Rule::AllMembersReport) => self.is_majority(counts),
            _ => self.members.into_iter().all(counts),
        };
        self.sealed_in > 0 && are_enough
    }
}

#[derive(Clone, Copy, Debug)]
struct State {
    groups: [Group; 2],
    /// The epochs in the `Regroup` that the planner has proposed. It may be applied at any later time.
    proposal: Option<[u8; 2]>,
    /// For each group, whether its write was committed when `Regroup` was applied.
    merged: Option<[bool; 2]>,
}

/// The bytes of a state, which are much faster to hash than its fields.
type Fingerprint = [[u8; 24]; 2];

impl State {
    fn first() -> State {
        let member = Member { promised: 1, adopted: 1, has_adopted: 1 << 1, has_stored: 0, reported: 0 };
        let group = Group {
            members: [member; 3],
            gathered: 1 << 1,
            began_with_write: 0,
            proposed_in: 0,
            unsealed_upto: 1,
            epoch: 1,
            is_led: true,
            sealed_in: 0,
        };
        State { groups: [group; 2], proposal: None, merged: None }
    }

    /// Returns the same bytes for states that differ only in the order of the members.
    fn fingerprint(&self) -> Fingerprint {
        [0, 1].map(|at| {
            let Group {
                members,
                gathered,
                began_with_write,
                proposed_in,
                unsealed_upto,
                epoch,
                is_led,
                sealed_in,
            } = self.groups[at];
            let mut members =
                members.map(|m| [m.promised, m.adopted, m.has_adopted, m.has_stored, m.reported]);
            members.sort_unstable();
            let proposal = self.proposal.map_or(0, |epochs| epochs[at]);
            let merged = self.merged.map_or(2, |committed| committed[at].into());
            let mut bytes = [0; 24];
            bytes[..15].copy_from_slice(members.as_flattened());
            bytes[15..20].copy_from_slice(&[gathered, began_with_write, proposed_in, unsealed_upto, epoch]);
            bytes[20..].copy_from_slice(&[is_led.into(), sealed_in, proposal, merged]);
            bytes
        })
    }

    /// Passes each possible step and its result to `visit`. The members of the first group act one at a time, and those
    /// of the second act together, which keeps the number of states small.
    fn steps(self, disabled: Option<Rule>, visit: &mut impl FnMut(&'static str, State)) {
        let [first, second] = self.groups;
        let mut step = |name, at: usize, group: Option<Group>| {
            if let Some(group) = group {
                let mut next = self;
                next.groups[at] = group;
                visit(name, next);
            }
        };
        for epoch in 2..=first.epoch {
            for majority in MAJORITIES {
                step("gather", 0, first.gather(epoch, majority));
            }
            for at in 0..3 {
                step("adopt", 0, first.adopt(at, epoch));
            }
        }
        for at in 0..3 {
            step("store", 0, first.store(at, disabled));
        }
        step("second group writes", 1, (0..3).try_fold(second, |group, at| group.store(at, disabled)));

        // The old replicas keep running after the merge, but the control plane is done with their groups.
        if self.merged.is_some() {
            return;
        }

        for at in 0..3 {
            step("report", 0, first.report(at));
        }
        step("second group catches up", 1, second.catch_up());
        step("Led", 0, first.record_leader());
        step("Nominate", 0, first.nominate());

        let control = [
            ("Seal", self.seal()),
            ("Unseal", self.unseal()),
            ("propose", self.propose(disabled)),
            ("Regroup", self.regroup(disabled)),
        ];
        for (name, next) in control {
            if let Some(next) = next {
                visit(name, next);
            }
        }
    }

    fn epochs(&self) -> [u8; 2] {
        self.groups.map(|group| group.epoch)
    }

    fn seal(self) -> Option<State> {
        let epoch = self.groups[0].epoch.max(self.groups[1].epoch) + 1;
        let is_steady = self.groups.iter().all(|group| group.is_led && group.sealed_in == 0);
        let groups = self.groups.map(|group| Group { epoch, is_led: false, sealed_in: epoch, ..group });
        (is_steady && epoch <= EPOCH_MAX).then_some(State { groups, ..self })
    }

    /// The planner abandons the merge and reopens the groups for writes. It forgets the members' reports that
    /// they have applied their logs, which could not count for a later attempt.
    fn unseal(self) -> Option<State> {
        let groups = self.groups.map(|group| {
            let members = group.members.map(|member| Member { reported: 0, ..member });
            Group { members, sealed_in: 0, unsealed_upto: group.epoch, ..group }
        });
        (self.groups[0].sealed_in > 0).then_some(State { groups, ..self })
    }

    fn propose(self, disabled: Option<Rule>) -> Option<State> {
        let is_final = self.groups.iter().all(|group| group.is_final(disabled));
        is_final.then_some(State { proposal: Some(self.epochs()), ..self })
    }

    fn regroup(self, disabled: Option<Rule>) -> Option<State> {
        let [first, second] = self.groups;
        let applies = (self.proposal? == self.epochs() || disabled == Some(Rule::RegroupChecksEpochs))
            && (first.sealed_in > 0 && second.sealed_in == first.sealed_in
                || disabled == Some(Rule::RegroupChecksSeal))
            && (first.is_led && second.is_led || disabled == Some(Rule::EpochHadLeader));
        applies.then(|| State { merged: Some(self.groups.map(|group| group.is_committed())), ..self })
    }

    /// Describes the first invariant that this state breaks. They apply only once the groups have been merged.
    fn violation(&self) -> Option<&'static str> {
        for (group, was_committed) in self.groups.iter().zip(self.merged?) {
            if group.is_committed() != was_committed {
                return Some("an old leader commits after the merge");
            }
            if group.members.iter().any(|member| member.adopted < group.sealed_in) {
                return Some("a member must discard its data, because it has adopted no sealed epoch");
            }
            if group.members.iter().any(|member| member.holds_write() != was_committed) {
                return Some("a member converts data that differs from the committed writes");
            }
        }
        None
    }
}

/// Searches breadth first. Returns all reachable states, or the first violation with the steps that lead to
/// it.
fn search(disabled: Option<Rule>) -> Result<Vec<State>, String> {
    let first = State::first();
    let mut origins: HashMap<Fingerprint, Option<(Fingerprint, &str)>> =
        HashMap::from([(first.fingerprint(), None)]);
    let (mut queue, mut states) = (VecDeque::from([first]), Vec::new());
    while let Some(state) = queue.pop_front() {
        let fingerprint = state.fingerprint();
        if let Some(violation) = state.violation() {
            let path = std::iter::successors(origins[&fingerprint], |(before, _)| origins[before]);
            let mut steps: Vec<&str> = path.map(|(_, step)| step).collect();
            steps.reverse();
            return Err(format!("{violation}: {}", steps.join(", ")));
        }
        state.steps(disabled, &mut |step, next| {
            origins.entry(next.fingerprint()).or_insert_with(|| {
                queue.push_back(next);
                Some((fingerprint, step))
            });
        });
        states.push(state);
    }
    Ok(states)
}

#[test]
fn a_merged_group_begins_with_exactly_the_committed_writes() {
    let states = search(None).unwrap();
    println!("{} states", states.len());
    let merged: Vec<Group> =
        states.iter().filter(|state| state.merged.is_some()).map(|state| state.groups[0]).collect();
    let reaches = |test: fn(&Group) -> bool| merged.iter().any(test);
    assert!(reaches(|group| group.proposed_in > 0 && !group.is_committed()), "a pending write is dropped");
    assert!(reaches(|group| group.is_committed() && !group.is_committed_in(1)), "a later epoch commits");
    assert!(reaches(|group| group.epoch > group.sealed_in), "the leader changes during the seal");
    assert!(reaches(|group| group.proposed_in == 2 && group.sealed_in == 3), "a write between two seals");
}

#[test]
fn each_mutation_of_the_protocol_is_caught() {
    for rule in [
        Rule::EpochHadLeader,
        Rule::SealedLeaderProposesNothing,
        Rule::RegroupChecksEpochs,
        Rule::RegroupChecksSeal,
        Rule::AllMembersReport,
    ] {
        let violation = search(Some(rule)).err().unwrap_or_else(|| panic!("{rule:?} is not needed"));
        println!("{rule:?} off: {violation}");
    }
}
