//! The order of a batch's steps. The coordinator stores nothing: if it fails, leases end the locks that are not
//! prepared, and the prepared groups ask the home.

use crate::decisions::Outcome;
use crate::rules::{Rule, Rules};
use std::collections::BTreeSet;

/// A request to a group, or the evaluation of the batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Take the lock if it is free. The answer is [`Answer::No`] if it is not.
    TryLock,
    /// Wait for the lock.
    Lock,
    /// Release the lock, unless an item was proposed under it.
    Release,
    /// Evaluate the batch, and call [`Coordinator::evaluated`] or [`Coordinator::abort`].
    Evaluate,
    /// Confirm that the leader still leads and has the lock, and release it.
    Confirm,
    /// Log the prepare records.
    Prepare,
    /// Log the decision.
    Decide,
    /// Release the home's lock, and ask whether the batch is committed.
    Inquire,
    /// Tell the group whether the batch is committed. This also releases a lock that was never prepared.
    Resolve(bool),
    /// Tell the home that every group has resolved the batch.
    Forget,
}

/// Steps that run concurrently, each with its group. Groups are numbered in ascending order of their shards.
pub type Round = Vec<(usize, Step)>;

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The step has succeeded, and its item is committed.
    Yes,
    /// The step has not taken effect, and never will.
    No,
    /// The step may or may not take effect.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Locking,
    Confirming,
    Preparing,
    Deciding,
    Inquiring,
    Resolving,
    Ending,
}

/// The progress of one batch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Coordinator {
    rules: Rules,
    groups: usize,
    phase: Phase,
    round: Round,
    /// The groups in which the batch holds a lock.
    locked: BTreeSet<usize>,
    /// The groups that were asked to prepare.
    prepared: Vec<usize>,
    home: usize,
    outcome: Option<Outcome>,
    failed_group: Option<usize>,
}

impl Coordinator {
    /// Starts a batch of transactions that needs locks in `groups` replica groups. Its first round tries all locks at
    /// once, or evaluates the batch if it needs none.
    pub fn new(groups: usize, rules: Rules) -> Coordinator {
        let round = if groups == 0 {
            vec![(0, Step::Evaluate)]
        } else {
            (0..groups).map(|group| (group, Step::TryLock)).collect()
        };

        Coordinator {
            rules,
            groups,
            phase: Phase::Locking,
            round,
            locked: BTreeSet::new(),
            prepared: Vec::new(),
            home: 0,
            outcome: None,
            failed_group: None,
        }
    }

    /// Returns the steps to run next. The batch has ended if there are none.
    pub fn round(&self) -> &Round {
        &self.round
    }

    /// Returns the outcome that clients may be told, once there is one.
    pub fn outcome(&self) -> Option<Outcome> {
        self.outcome
    }

    /// Returns the group because of which the batch was aborted.
    pub fn failed_group(&self) -> Option<usize> {
        self.failed_group
    }

    /// Returns the groups that were asked to prepare.
    pub fn prepared(&self) -> &[usize] {
        &self.prepared
    }

    /// Plans the next round after the batch has been evaluated. `used` has the groups that it has read or written, and
    /// `written` those that it has written, of which the first becomes the home, whose log decides the outcome. Unused
    /// groups are released. The others confirm their locks if nothing was written, and otherwise prepare, except for the
    /// home. All `rules` hold, except in tests that switch one off.
    pub fn evaluated(&mut self, used: &[usize], written: &[usize]) {
        let step = |group: usize| match written.first() {
            _ if !used.contains(&group) => Some(Step::Release),
            None if self.rules.holds(Rule::ConfirmReads) => Some(Step::Confirm),
            None => Some(Step::Release),
            // The home logs its writes later, together with the decision.
            Some(home) if *home == group => None,
            Some(_) if written.contains(&group) || self.rules.holds(Rule::ReadersPrepare) => {
                Some(Step::Prepare)
            }
            Some(_) => Some(Step::Confirm),
        };

        self.round = (0..self.groups).filter_map(|group| Some((group, step(group)?))).collect();
        let prepares = self.round.iter().filter(|(_, step)| *step == Step::Prepare);
        self.prepared = prepares.map(|(group, _)| *group).collect();

        self.home = written.first().copied().unwrap_or(0);
        self.phase = if written.is_empty() { Phase::Confirming } else { Phase::Preparing };

        // An empty round would tell the caller that the batch has ended, so go on to the next phase.
        if self.round.is_empty() {
            self.advance(&[]);
        }
    }

    /// Aborts the batch, and plans a last round that tells the prepared groups so and releases the other locks. The
    /// caller may use this instead of [`Coordinator::evaluated`]. `failed_group` is the group that caused the abort, if
    /// any.
    pub fn abort(&mut self, failed_group: Option<usize>) {
        let step = |group| if self.prepared.contains(group) { Step::Resolve(false) } else { Step::Release };
        self.round = self.locked.iter().map(|group| (*group, step(group))).collect();

        self.phase = Phase::Ending;
        self.failed_group = failed_group;
        self.conclude(Outcome::Aborted);
    }

    /// Takes the answers to the steps of the current round, in their order, and plans the next round of the two-phase
    /// commit. A failure aborts the batch unless it may already be committed: if the answer to the decision is unknown,
    /// the home is asked for the outcome. The home is the group whose log decides the outcome. All `rules` hold, except
    /// in tests that switch one off.
    pub fn advance(&mut self, answers: &[Answer]) {
        // A missing answer would count as a success.
        assert_eq!(answers.len(), self.round.len(), "each step has one answer");

        // The first step that failed, as its group and answer. A lock that was not free is no failure.
        let mut failed = None;
        for ((group, step), answer) in std::mem::take(&mut self.round).into_iter().zip(answers) {
            match (step, answer) {
                (Step::TryLock | Step::Lock, Answer::Yes) => _ = self.locked.insert(group),
                (Step::Release, _) | (Step::Confirm, Answer::Yes) => _ = self.locked.remove(&group),
                (Step::Prepare, Answer::Unknown) if !self.rules.holds(Rule::DecideAfterPrepares) => {}
                (Step::TryLock, Answer::No) | (_, Answer::Yes) => {}
                _ => failed = failed.or(Some((group, *answer))),
            }
        }

        match (self.phase, failed) {
            (Phase::Ending, _) => {}
            (Phase::Locking, None) => self.lock_next(),
            (Phase::Confirming, None) => self.conclude(Outcome::Committed),
            (Phase::Preparing, None) => self.ask_home(Phase::Deciding, Step::Decide),
            (Phase::Deciding | Phase::Inquiring, None) => self.commit(),
            (Phase::Deciding, Some((_, Answer::Unknown))) => self.ask_home(Phase::Inquiring, Step::Inquire),
            (Phase::Inquiring, Some((_, Answer::Unknown))) => self.conclude(Outcome::Unknown),
            // A group may not have learnt the outcome, so the home must keep its decision record.
            (Phase::Resolving, Some(_)) if self.rules.holds(Rule::KeepDecision) => {}
            (Phase::Resolving, _) => self.ask_home(Phase::Ending, Step::Forget),
            (_, Some((group, _))) => self.abort(Some(group)),
        }
    }

    fn conclude(&mut self, outcome: Outcome) {
        let earlier = self.outcome.replace(outcome);
        assert_eq!(earlier, None, "the outcome of a batch never changes");
    }

    /// Waits for the lock of the lowest group that the batch lacks, or evaluates the batch if it has all locks. Releases
    /// the locks in higher groups while it waits, so that batches cannot deadlock.
    fn lock_next(&mut self) {
        let Some(next) = (0..self.groups).find(|group| !self.locked.contains(group)) else {
            self.round.push((0, Step::Evaluate));
            return;
        };

        if self.rules.holds(Rule::LockInOrder) {
            self.round.extend(self.locked.range(next..).map(|group| (*group, Step::Release)));
        }

        self.round.push((next, Step::Lock));
    }

    fn ask_home(&mut self, phase: Phase, step: Step) {
        self.phase = phase;
        self.round = vec![(self.home, step)];
    }

    /// Records that the batch is committed, and plans the round that tells the prepared groups so.
    fn commit(&mut self) {
        self.phase = Phase::Resolving;
        self.conclude(Outcome::Committed);

        self.round = self.prepared.iter().map(|group| (*group, Step::Resolve(true))).collect();
        if self.round.is_empty() {
            self.advance(&[]);
        }
    }
}
