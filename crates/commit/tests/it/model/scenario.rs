//! The clients, faults and mutations of one search.

use super::data::{A, B, Command, Key, Op, Shards};
use kvorum_commit::{Rule, Rules};

/// The way in which a request is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// A batch that locks its keys.
    Batch,
    /// A batch that locks `All` in every group.
    Script,
    /// A command at one leader. It becomes a batch if its keys are in several groups.
    Leader,
    /// A read at a follower, which passes it to the leader if necessary.
    Follower,
    /// A read of several groups without locks. The keys must be in ascending order.
    LockFree,
    /// A backup, which counts as a read. The keys must be in ascending order.
    Backup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A group begins a new epoch, and its old leader is gone.
    Failover,
    /// A group begins a new epoch, and its old leader goes on answering, as do those before a split or merge.
    Deposition,
    /// A coordinator stops waiting for a request, which may still arrive.
    Timeout,
    /// A coordinator dies.
    Death,
    /// A lease ends or a repair starts while the coordinator is still at work.
    EarlyTimer,
}

pub(crate) const ANY_FAULT: &[Fault] = &[Fault::Deposition, Fault::Timeout, Fault::Death, Fault::EarlyTimer];

/// A mistake of the driver for which there is no [`Rule`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A merged group's epoch is only above that of the first old group.
    LowEpoch,
    /// A leader reports a batch as resolved in shards that it does not cover.
    PartialResolve,
    /// A coordinator believes "aborted" when the decision may have been forgotten.
    TrustLateAbort,
    /// A batch derives its incarnations from serials that log items also get.
    SharedIncarnation,
    SweepIgnoresLocks,
    FollowerIgnoresPrepares,
    /// A follower reports a key as expired, although it cannot know whether the key is locked.
    FollowerReportsExpiry,
    /// Prepare and decision items do not carry the batch's time.
    ItemsOmitTime,
    /// A confirmation that relies on an expiry logs no time if the leader's own clock is past the deadline.
    ConfirmTrustsClock,
    /// A batch without writes only confirms, although a key has expired by another group's clock alone.
    ConfirmForeignExpiry,
}

#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) route: Route,
    pub(crate) commands: Vec<Command>,
    /// The client whose reply this one waits for before it starts.
    pub(crate) follows: Option<usize>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Scenario {
    pub(crate) rules: Rules,
    bug: Option<Bug>,
    /// The groups at the start, and after each split or merge.
    pub(crate) layouts: Vec<&'static [Shards]>,
    pub(crate) programs: Vec<Program>,
    pub(crate) volatile: &'static [Key],
    pub(crate) fault_kinds: &'static [Fault],
    pub(crate) faults_max: u8,
    /// Whether the search follows random runs.
    pub(crate) is_sampled: bool,
    transactions: u8,
}

pub(crate) fn groups(layout: &'static [Shards]) -> Scenario {
    Scenario { layouts: vec![layout], ..Scenario::default() }
}

pub(crate) fn two_groups() -> Scenario {
    groups(&[A, B])
}

impl Scenario {
    /// Adds a client that may start at any time. The group of its first write is its home.
    pub(crate) fn client(mut self, route: Route, ops: &[Op]) -> Scenario {
        self.programs.push(Program { route, commands: Vec::new(), follows: None });
        self.batched_with(ops)
    }

    /// Adds a client that starts after the previous one has its reply.
    pub(crate) fn then(mut self, route: Route, ops: &[Op]) -> Scenario {
        self.programs.push(Program { route, commands: Vec::new(), follows: Some(self.programs.len() - 1) });
        self.batched_with(ops)
    }

    /// Adds a transaction to the previous client's batch.
    pub(crate) fn batched_with(mut self, ops: &[Op]) -> Scenario {
        let commands = ops.iter().map(|op| (*op, 1 << self.transactions));
        self.programs.last_mut().unwrap().commands.extend(commands);
        self.transactions += 1;
        self
    }

    /// Allows a split or merge at any time, in addition to the faults.
    pub(crate) fn regroup(mut self, layout: &'static [Shards]) -> Scenario {
        self.layouts.push(layout);
        self
    }

    pub(crate) fn volatile(self, volatile: &'static [Key]) -> Scenario {
        Scenario { volatile, ..self }
    }

    pub(crate) fn faults(self, faults_max: u8, fault_kinds: &'static [Fault]) -> Scenario {
        Scenario { faults_max, fault_kinds, ..self }
    }

    pub(crate) fn without(self, rule: Rule) -> Scenario {
        Scenario { rules: self.rules.without(rule), ..self }
    }

    pub(crate) fn with(self, bug: Bug) -> Scenario {
        Scenario { bug: Some(bug), ..self }
    }

    pub(crate) fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }
}
