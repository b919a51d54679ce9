//! Logs the planner's decisions on the node that leads the control plane.

use crate::decisions::Step;
use crate::map::Map;

/// Logs a step of the planner that has been applied, if it begins or ends a decision. `map` is the cluster map from
/// before the step, in which a decision that ends is still running.
pub(crate) fn log(map: &Map, step: &Step) {
    let (decision, state) = match step {
        Step::Begin(decision) => (Some(decision), "running"),
        Step::End { first, is_done } => {
            let decision = map.decisions.running.iter().find(|decision| decision.first == *first);
            (decision, if *is_done { "done" } else { "abandoned" })
        }
        Step::Hold(_)
        | Step::Release(_)
        | Step::Adopt(_)
        | Step::BeginTrial(_)
        | Step::EndTrial(_)
        | Step::Explain(_) => return,
    };
    let Some(decision) = decision else { return };

    let group = format!("{}/{}", map.namespace_name(decision.first.namespace), decision.shards());
    let action = decision.action.word();
    let reason = decision.reason.word();
    tracing::info!(event = "planner_decision", shard = group, action, reason, state, "{}", decision.detail);
}
