//! Routers for work that has no session to report wait times and lost replies to.

use super::router::Router;
use crate::node::Node;
use crate::runtime::Cluster;
use kvorum_execute::counters::Waits;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The wait times and the lost-reply flag for a router that has no session.
#[derive(Default)]
pub(crate) struct DetachedRouting {
    lost_answer: AtomicBool,
    waits: Waits,
}

impl DetachedRouting {
    /// Returns whether a reply was lost.
    pub(crate) fn has_lost_answer(&self) -> bool {
        self.lost_answer.load(Relaxed)
    }

    pub(crate) fn router<'n>(&'n self, node: &'n Node, cluster: &'n Arc<Cluster>) -> Router<'n> {
        Router { node, cluster, own_shards: false, lost_answer: &self.lost_answer, waits: &self.waits }
    }
}
