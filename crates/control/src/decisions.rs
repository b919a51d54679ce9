//! The planner's decisions about load and size, as the cluster map stores them. A new leader of the control
//! plane therefore completes what its predecessor began and does not undo it, and every node can show why a
//! group has changed.

use crate::obstacle::Obstacle;
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_sync::StoreId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The number of ended decisions that are kept for operators.
const HISTORY_MAX: usize = 64;

/// The change that a decision makes to its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Divides a group before the shard with this index.
    Split(u16),
    /// Joins the groups into one.
    Merge,
    /// Makes this node the leader of a group, after giving it a replica if necessary.
    MoveLeader(StoreId),
}

impl Action {
    /// Returns the name used in the status, the log and metrics.
    pub fn word(self) -> &'static str {
        match self {
            Action::Split(_) => "split",
            Action::Merge => "merge",
            Action::MoveLeader(_) => "move_leader",
        }
    }
}

/// The rule that caused a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reason {
    /// The leader is overloaded.
    Load,
    /// The group is large.
    Size,
    /// A member is running out of space.
    Disk,
    /// Many commands use several of the groups.
    Crossing,
    /// One leader is enough for the groups.
    Idle,
    /// Most commands arrive at another node.
    Clients,
    /// A split has not helped.
    Ineffective,
    /// The namespace prefers another zone.
    Zone,
    /// The leader is far from the other nodes.
    Distance,
}

impl Reason {
    /// Returns the name used in the status, the log and metrics.
    pub fn word(self) -> &'static str {
        match self {
            Reason::Load => "load",
            Reason::Size => "size",
            Reason::Disk => "disk",
            Reason::Crossing => "crossing",
            Reason::Idle => "idle",
            Reason::Clients => "clients",
            Reason::Ineffective => "ineffective",
            Reason::Zone => "zone",
            Reason::Distance => "distance",
        }
    }
}

/// A split, a merge or a move of a leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The first shard of the groups concerned.
    pub first: ShardId,
    /// The number of shards in those groups.
    pub count: u16,
    /// The change to make.
    pub action: Action,
    /// The rule that caused the decision.
    pub reason: Reason,
    /// The measurements that led to the decision, as a sentence for operators.
    pub detail: String,
    /// The Unix time of the decision in milliseconds. It is only displayed, so a wrong clock does no harm.
    pub at_ms: u64,
}

impl Decision {
    /// Returns the shards of the groups concerned.
    pub fn shards(&self) -> ShardRange {
        ShardRange { first: self.first, count: self.count }
    }
}

/// A split for load whose result has not been checked yet, with the measurements from before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    pub(crate) first: ShardId,
    pub(crate) count: u16,
    /// The commands per second.
    pub(crate) rate: u64,
    /// The load of the leader or of the latch, whichever was higher, in thousandths.
    pub(crate) load_permille: u64,
}

impl Trial {
    pub(crate) fn shards(&self) -> ShardRange {
        ShardRange { first: self.first, count: self.count }
    }
}

/// A temporary ban on the changes that would undo a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Hold {
    /// Groups of this namespace had to be merged although they were busy, so it is not split.
    Splits(u16),
    /// This node was overloaded, so it gets more load only to relieve another overloaded node.
    Node(StoreId),
}

/// The state of a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HoldState {
    pub hold: Hold,
    pub is_active: bool,
    /// How often the hold was needed again after its release. Each time doubles its duration.
    pub repeats: u32,
}

/// A change to the stored decisions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Records a decision, unless another one is running for any of its shards.
    Begin(Decision),
    /// Ends the running decision that begins at the shard `first`.
    End {
        first: ShardId,
        is_done: bool,
    },
    /// Activates a hold.
    Hold(Hold),
    /// Releases an active hold, or forgets a released one.
    Release(Hold),
    /// Records that a namespace needs the several groups that it already has.
    Adopt(u16),
    BeginTrial(Trial),
    /// Ends the trial that begins at this shard.
    EndTrial(ShardId),
    /// Replaces the list of overloaded groups that are not split.
    Explain(Vec<(ShardId, Obstacle)>),
}

/// The decisions in the cluster map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decisions {
    /// The decisions that are being carried out, oldest first.
    pub running: Vec<Decision>,
    /// The latest decisions that have ended, oldest first, each with whether it was completed.
    pub ended: VecDeque<(Decision, bool)>,
    /// The number of completed decisions, by the name of the action and by reason.
    pub completed: BTreeMap<String, BTreeMap<Reason, u64>>,
    /// The overloaded groups that are not split, each by its first shard.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub obstacles: Vec<(ShardId, Obstacle)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) trials: Vec<Trial>,
    pub(crate) holds: Vec<HoldState>,
    /// The namespaces whose groups the planner has chosen, as opposed to an operator or an earlier release.
    pub(crate) adopted: BTreeSet<u16>,
}

impl Decisions {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Decisions::default()
    }

    /// Applies a step, and returns whether it was still applicable.
    pub(crate) fn apply(&mut self, step: &Step) -> bool {
        match step {
            Step::Begin(decision) => {
                if self.running.iter().any(|other| other.shards().overlaps(decision.shards())) {
                    return false;
                }
                // After a split, the namespace's groups count as chosen by the planner rather than by an operator.
                if matches!(decision.action, Action::Split(_)) {
                    self.adopted.insert(decision.first.namespace);
                }
                self.running.push(decision.clone());
            }
            Step::End { first, is_done } => return self.end(*first, *is_done),
            // A hold is a temporary ban on undoing a decision. It lasts longer each time that it is needed again.
            Step::Hold(hold) => match self.holds.iter_mut().find(|state| state.hold == *hold) {
                Some(state) if state.is_active => return false,
                Some(state) => {
                    state.is_active = true;
                    state.repeats = state.repeats.saturating_add(1);
                }
                None => self.holds.push(HoldState { hold: *hold, is_active: true, repeats: 0 }),
            },
            Step::Release(hold) => {
                // An active hold becomes inactive but stays, so that its repeats are counted. An inactive one is
                // removed.
                self.holds.retain_mut(|state| state.hold != *hold || std::mem::take(&mut state.is_active));
            }
            Step::BeginTrial(trial) if self.is_on_trial(trial.shards()) => return false,
            Step::BeginTrial(trial) => self.trials.push(*trial),
            Step::EndTrial(first) => self.trials.retain(|trial| trial.first != *first),
            Step::Explain(obstacles) => self.obstacles.clone_from(obstacles),
            Step::Adopt(namespace) => return self.adopted.insert(*namespace),
        }
        true
    }

    pub(crate) fn is_on_trial(&self, shards: ShardRange) -> bool {
        self.trials.iter().any(|trial| trial.shards().overlaps(shards))
    }

    /// Moves the running decision that begins at the shard `first` to the history, and counts it if it was
    /// completed (`is_done`). Returns `false` if no such decision is running.
    fn end(&mut self, first: ShardId, is_done: bool) -> bool {
        let Some(index) = self.running.iter().position(|decision| decision.first == first) else {
            return false;
        };
        let decision = self.running.remove(index);

        if is_done {
            let of_action = self.completed.entry(decision.action.word().to_owned()).or_default();
            *of_action.entry(decision.reason).or_default() += 1;
        }

        if self.ended.len() == HISTORY_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back((decision, is_done));
        true
    }

    /// Forgets what the planner has learnt about a namespace whose groups it no longer chooses.
    pub(crate) fn forget(&mut self, namespace: u16) {
        self.adopted.remove(&namespace);
        self.trials.retain(|trial| trial.first.namespace != namespace);
        self.holds.retain(|state| state.hold != Hold::Splits(namespace));
    }
}
