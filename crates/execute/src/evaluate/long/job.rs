//! One run of a long unit: its wait for a turn and a thread, and its start.

use super::basis::{Basis, latch_all};
use super::footprint::Footprint;
use super::memory::CommandMemory;
use super::pieces::{PieceWriter, StandaloneWriter};
use super::run::UnitRun;
use super::state::{FinishedRun, LongState, Outcome, UnitProgress};
use super::unit::LongUnit;
use crate::base::request::Request;
use crate::local_store::LocalStore;
use kvorum_catalog::offload;
use kvorum_model::Run;
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::sync::OwnedSemaphorePermit;

/// A leader also logs items that no hold stops, such as those that record the time. So a script that needs the version
/// of its write is promised a later one. The distance grows by this factor each time that it was too small.
const VERSION_GAP_FACTOR: u64 = 8;
const VERSION_GAP_MAX: u64 = 4_096;

/// A long unit that is ready for its next run.
pub struct LongJob {
    unit: Arc<LongUnit>,
    /// The writer of a group's leader. `None` on a standalone node.
    pub writer: Option<Box<dyn PieceWriter>>,
    /// The job's share of the limit on concurrent long units.
    permit: Option<OwnedSemaphorePermit>,
    signals: Arc<Signals>,
}

/// What a run and its request tell each other.
#[derive(Default)]
pub(super) struct Signals {
    pub(super) is_abandoned: AtomicBool,
    pub(super) is_expendable: AtomicBool,
}

/// Stops a run when it is dropped, because nothing would take its result.
pub struct RunInterest(Arc<Signals>);

impl RunInterest {
    /// Returns whether the run only reads, or is a script that appears to be endless. Other writes should be finished
    /// even if their client has left, as in Redis.
    pub fn is_expendable(&self) -> bool {
        self.0.is_expendable.load(Relaxed)
    }
}

impl Drop for RunInterest {
    fn drop(&mut self) {
        self.0.is_abandoned.store(true, Relaxed);
    }
}

impl LongJob {
    pub(crate) fn new(unit: Arc<LongUnit>) -> LongJob {
        let signals = Signals { is_expendable: AtomicBool::new(!unit.may_write()), ..Signals::default() };
        LongJob { unit, writer: None, permit: None, signals: Arc::new(signals) }
    }

    pub(crate) fn interest(&self) -> RunInterest {
        RunInterest(Arc::clone(&self.signals))
    }

    /// Gives up the hold of a run that has lost, and keeps its turn.
    pub(crate) fn queue_again(&self, local: &LocalStore, state: &mut LongState) {
        if state.has_run() {
            state.queue(local, &self.unit);
        }
    }

    pub(crate) async fn wait_for_turn(&mut self, local: &LocalStore, state: &mut LongState) {
        offload::begin().await;
        let hold = state.queue(local, &self.unit).hold.as_ref().expect("the unit is queued");
        hold.set_busy(true);
        hold.wait_for_turn().await;
        self.permit = Arc::clone(&local.long_commands.running).acquire_owned().await.ok();
    }

    /// Runs the unit, unless another one has come first. Blocks.
    pub(crate) fn run(self, local: &Arc<LocalStore>, state: &mut LongState) {
        let progress = state.queue(local, &self.unit);
        let hold = progress.hold.as_ref().expect("the unit is queued");

        hold.set_busy(true);
        let outcome = progress.unit.requests.with_requests(|requests| self.start(local, progress, requests));
        hold.set_busy(false);
        progress.outcome = outcome;
    }

    fn start(
        self,
        local: &Arc<LocalStore>,
        progress: &UnitProgress,
        requests: &[Request<'_>],
    ) -> Option<Outcome> {
        let UnitProgress { unit, plan, .. } = progress;
        let hold = progress.hold.as_ref()?;
        let may_use_any_key = requests.iter().any(|Request { spec, args, .. }| {
            spec.runs_scripts() || spec.makes_keys(*args) || matches!(spec.run, Run::Keyspace(_))
        });

        let mut latches = latch_all(local, &unit.shards);
        let mut basis = Basis::take(local, &mut latches);
        if plan.holds_all && basis.has_locks() {
            return Some(Outcome::AwaitsUnlock);
        }
        if !hold.start(basis.now_ms, may_use_any_key) {
            return None;
        }
        drop(latches);

        if unit.is_replicated && plan.version_misses > 0 {
            let gap = VERSION_GAP_FACTOR.pow(plan.version_misses).min(VERSION_GAP_MAX);
            basis.groups.iter_mut().for_each(|group| group.next_version += gap);
        }

        let basis = Arc::new(basis);
        let writer = self.writer.unwrap_or_else(|| Box::new(StandaloneWriter(Arc::clone(local))));
        let run = UnitRun {
            local,
            unit,
            plan,
            hold,
            basis: &basis,
            may_write: unit.may_write(),
            signals: &self.signals,
            footprint: RefCell::new(Footprint::new(Arc::clone(&basis), plan.holds_all)),
            writer: RefCell::new(writer),
            staged: RefCell::default(),
            anchors: RefCell::default(),
            memory: CommandMemory::new(local),
        };

        let (footprint, output) = run.evaluate(requests);
        let finished = FinishedRun { footprint, has_ended: output.is_some(), output: output.into() };
        Some(Outcome::Ran(Box::new(finished)))
    }
}
