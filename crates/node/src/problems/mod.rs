//! What is wrong with a node and its cluster: one list, from which status, readiness, metrics and log lines come.
//!
//! A problem is found anew whenever the list is asked for, by functions over what is true now; only since when it holds is remembered. To add one:
//! a function that answers a [`Finding`], its place in [`of_node`] or [`cluster::look`], and its row in `docs/problems.md`.

mod certificates;
mod cluster;
mod finding;
mod ledger;
mod store;

pub(crate) use finding::Finding;
pub(crate) use ledger::Ledger;

use crate::node::{Inner, Node};
use crate::runtime::ClusterStatus;
use kvorum_catalog::problem::Problem;
use kvorum_control::Report;

/// Problems that a node sends to the others, at most.
const TOLD_MAX: usize = 16;

/// What is wrong with a node itself.
fn of_node(node: &Inner) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(store::read_only(node));
    found.extend(store::stalled(node));
    found.extend(store::damaged(node));
    found.extend(certificates::look(node));
    found.extend(node.settings.cluster.as_ref().and_then(cluster::no_secret));
    found
}

impl Node {
    /// What is wrong with this node, with its cluster as this node sees it, and with other nodes by their own word; the worst first.
    pub fn problems(&self) -> Vec<Problem> {
        self.inner.problems().0
    }

    /// [`Node::problems`], and the [`Node::cluster_status`] in which they were found.
    pub fn problems_and_cluster(&self) -> (Vec<Problem>, Option<ClusterStatus>) {
        self.inner.problems()
    }

    /// Why this node serves no reads or no writes, if so.
    pub fn unready(&self) -> Option<Problem> {
        self.problems().into_iter().find(Problem::is_unready)
    }
}

impl Inner {
    /// As [`Node::problems_and_cluster`]. Logs what began and what ended, and lets the other nodes know.
    pub(crate) fn problems(&self) -> (Vec<Problem>, Option<ClusterStatus>) {
        let mut found = of_node(self);
        let cluster = self.cluster.get().map(|cluster| (cluster, cluster.status()));
        found.extend(cluster.as_ref().and_then(|(_, status)| cluster::diverged(status)));
        let own = found.len();
        if let Some((_, status)) = &cluster {
            found.extend(cluster::look(status));
        }
        let now = self.clock.monotonic();
        if now.saturating_sub(self.opened_at) < cluster::FOUND_WITHIN {
            // A cluster that starts lacks much of this for a while: no healthy start shall look like a fault.
            let passing = found.iter_mut().filter(|finding| !finding.timeout.is_zero());
            passing.for_each(|finding| finding.timeout = finding.timeout.max(cluster::FOUND_WITHIN));
        }
        let mut problems = self.ledger.note(found, now, self.time.now());
        if let Some((cluster, _)) = &cluster {
            let told = problems.iter().take(own.min(TOLD_MAX)).cloned().collect();
            cluster.control.report(&Report::Problems(told));
            problems.extend(cluster.problems_of_others());
        }
        problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        (problems, cluster.map(|(_, status)| status))
    }
}
