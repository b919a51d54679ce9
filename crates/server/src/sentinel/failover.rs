//! Keeps Sentinel clients from being sent to a primary that has just died.
//!
//! The cluster map names a dead leader until its successor is nominated, which takes about a second if the
//! control plane has to elect a leader too. A client whose connection is refused in that time backs off for
//! longer than the failover takes, and Celery's worker can crash.

use crate::base::time;
use kvorum_node::{Node, Primaries, SentinelNode};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long after the loss of a primary the replies of the sentinel wait for its successor. It is less than
/// the timeout of one second that the manual recommends for sentinels.
const SUCCESSOR_WITHIN: Duration = Duration::from_millis(800);

const CHECK_EVERY: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(crate) struct Failover {
    /// The time since which some primary has been disconnected from this node, if one is.
    lost_since: Mutex<Option<Instant>>,
    /// The last time at which some primary was disconnected from this node.
    last_lost_at: Mutex<Option<Instant>>,
    /// The namespaces for which this node has named itself in place of the primary, and has not revoked that.
    stood_in_for: Mutex<BTreeSet<String>>,
}

impl Failover {
    /// Records whether a primary is disconnected, and returns whether it is still worth waiting for a new
    /// one.
    pub(super) fn observe(&self, state: &Primaries) -> bool {
        let is_lost = state.primaries.iter().any(|primary| !is_connected(&state.nodes, primary.node));
        if is_lost {
            *self.last_lost_at.lock() = Some(time::now());
        }

        let mut since = self.lost_since.lock();
        *since = (is_lost && state.is_current).then(|| since.unwrap_or_else(time::now));
        since.is_some_and(|since| since.elapsed() < SUCCESSOR_WITHIN)
    }

    /// Returns whether a primary was disconnected a moment ago, so that clients may be looking for its successor.
    pub(super) fn has_lost_primary(&self) -> bool {
        self.last_lost_at.lock().is_some_and(|lost_at| lost_at.elapsed() < SUCCESSOR_WITHIN)
    }

    /// Returns the primaries to report to a client. If one is disconnected and gets no successor in time,
    /// this node stands in for it. That is correct because every node forwards commands to the leader.
    pub(super) async fn reachable_primaries(&self, node: &Node) -> Primaries {
        let mut state = node.primaries();
        while self.observe(&state) {
            tokio::time::sleep(CHECK_EVERY).await;
            state = node.primaries();
        }

        for primary in state.primaries.iter_mut().filter(|primary| !is_connected(&state.nodes, primary.node))
        {
            // The list of nodes begins with this one.
            primary.node = 0;
            self.stood_in_for.lock().insert(primary.namespace.clone());
        }
        state
    }

    /// Returns the namespaces for which this node has stood in, and whose primaries it reaches again.
    pub(super) fn end_standing_in(&self, state: &Primaries) -> BTreeSet<String> {
        let is_lost = |namespace: &String| {
            let mut primaries = state.primaries.iter();
            primaries
                .any(|primary| primary.namespace == *namespace && !is_connected(&state.nodes, primary.node))
        };
        self.stood_in_for.lock().extract_if(.., |namespace| !is_lost(namespace)).collect()
    }
}

fn is_connected(nodes: &[SentinelNode], index: usize) -> bool {
    nodes.get(index).is_some_and(|node| node.is_connected)
}
