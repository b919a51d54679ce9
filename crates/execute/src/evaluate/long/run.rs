//! The state that the commands of one run share.

use super::anchors::Anchors;
use super::basis::Basis;
use super::footprint::Footprint;
use super::holds::Hold;
use super::memory::CommandMemory;
use super::pieces::PieceWriter;
use super::state::RunPlan;
use super::unit::LongUnit;
use crate::evaluate::script::time_limit::Holder;
use crate::local_store::LocalStore;
use kvorum_catalog::boot_time::now;
use kvorum_catalog::{ShardId, reach};
use kvorum_model::Incarnation;
use kvorum_sync::Moment;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// A run in progress.
pub(super) struct UnitRun<'u> {
    pub(super) local: &'u Arc<LocalStore>,
    pub(super) unit: &'u LongUnit,
    pub(super) plan: &'u RunPlan,
    pub(super) hold: &'u Hold,
    pub(super) basis: &'u Basis,
    pub(super) may_write: bool,
    pub(super) is_abandoned: &'u AtomicBool,
    /// When a run in a brief slot must end.
    pub(super) deadline: Option<Moment>,
    pub(super) footprint: RefCell<Footprint>,
    pub(super) writer: RefCell<Box<dyn PieceWriter>>,
    /// The collections that the run has stored in pieces, after its snapshot.
    pub(super) staged: RefCell<BTreeSet<(ShardId, Incarnation)>>,
    pub(super) anchors: RefCell<Anchors>,
    pub(super) memory: CommandMemory<'u>,
}

impl Holder for UnitRun<'_> {
    fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Relaxed) || self.deadline.is_some_and(|deadline| now() >= deadline)
    }

    fn ended_after(&self) -> Option<Duration> {
        self.plan.ended_after
    }

    fn release_keys(&self) {
        reach!("long/keys-released");
        self.hold.release();
    }
}
