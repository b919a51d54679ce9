//! The planner's decisions, for operators and their tools.

use kvorum_control::{Action, Decision, Map};
use serde::Serialize;

/// The splits, merges and moves of leaders that the cluster has decided by itself.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct PlannerStatus {
    /// The share of the time in which the reporting node's network threads were busy, from 0 to 1.
    pub busy: f64,
    /// The running decisions, followed by the latest that have ended, newest first.
    pub decisions: Vec<DecisionStatus>,
    /// The overloaded groups that are not split.
    pub overloaded: Vec<OverloadedGroup>,
    /// The number of decisions that the cluster has ever completed.
    pub completed: Vec<DecisionCount>,
}

/// An overloaded group that the planner does not split.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct OverloadedGroup {
    /// The name of the namespace.
    pub namespace: String,
    /// The name of the group.
    pub group: String,
    /// A word for what keeps the group together.
    pub obstacle: &'static str,
    /// That reason, and what would help.
    pub advice: &'static str,
}

/// One decision of the planner.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct DecisionStatus {
    /// The Unix time of the decision in milliseconds.
    pub time: u64,
    /// The name of the namespace.
    pub namespace: String,
    /// The group that is split or moved, or that results from a merge.
    pub group: String,
    /// `split`, `merge` or `move_leader`.
    pub action: &'static str,
    /// The name of the new leader, if the leader moves.
    pub to: Option<String>,
    /// `load`, `size`, `disk`, `crossing`, `idle`, `clients`, `ineffective`, `zone` or `distance`.
    pub reason: &'static str,
    /// The measurements that led to the decision.
    pub detail: String,
    /// `running`, `done` or `abandoned`.
    pub state: &'static str,
}

/// The number of completed decisions of one kind.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct DecisionCount {
    /// See [`DecisionStatus::action`].
    pub action: String,
    /// See [`DecisionStatus::reason`].
    pub reason: &'static str,
    /// The number of decisions.
    pub count: u64,
}

impl PlannerStatus {
    /// Describes the planner's decisions in `map`, with the running ones first and the newest first within each kind.
    /// `busy_permille` is the utilization of this node's network threads, in thousandths.
    pub(super) fn of(map: &Map, busy_permille: u64) -> PlannerStatus {
        let running = map.decisions.running.iter().map(|decision| describe(map, decision, "running"));
        let ended = map.decisions.ended.iter().map(|(decision, is_done)| {
            let state = if *is_done { "done" } else { "abandoned" };
            describe(map, decision, state)
        });

        let completed = map.decisions.completed.iter().flat_map(|(action, counts)| {
            counts.iter().map(|(reason, &count)| DecisionCount {
                action: action.clone(),
                reason: reason.word(),
                count,
            })
        });

        let overloaded = map.decisions.obstacles.iter().map(|(first, obstacle)| {
            let (obstacle, advice) = obstacle.describe();
            OverloadedGroup {
                namespace: map.namespace_name(first.namespace),
                group: map.group_name(*first),
                obstacle,
                advice,
            }
        });

        PlannerStatus {
            overloaded: overloaded.collect(),
            busy: busy_permille as f64 / 1000.0,
            decisions: ended.chain(running).rev().collect(),
            completed: completed.collect(),
        }
    }
}

fn describe(map: &Map, decision: &Decision, state: &'static str) -> DecisionStatus {
    let namespace = map.namespace_name(decision.first.namespace);
    let to = match decision.action {
        Action::MoveLeader(to) => map.nodes.get(&to).map(|row| row.info.name.clone()),
        Action::Split(_) | Action::Merge => None,
    };

    DecisionStatus {
        time: decision.at_ms,
        group: format!("{namespace}/{}", decision.shards()),
        namespace,
        action: decision.action.word(),
        to,
        reason: decision.reason.word(),
        detail: decision.detail.clone(),
        state,
    }
}
