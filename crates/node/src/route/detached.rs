//! Routers for work that has no session to report wait times and lost replies to.

use super::router::Router;
use crate::node::Node;
use crate::runtime::Cluster;
use crate::waits::Waits;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The bookkeeping of such a router, which is discarded with the work.
#[derive(Default)]
pub(super) struct Detached {
    lost_answer: AtomicBool,
    waits: Waits,
}

impl Detached {
    pub(super) fn router<'n>(&'n self, node: &'n Node, cluster: &'n Arc<Cluster>) -> Router<'n> {
        Router { node, cluster, own_shards: false, lost_answer: &self.lost_answer, waits: &self.waits }
    }
}
