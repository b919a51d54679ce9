//! One run of a long unit: its wait for a turn and a thread, and its start.

use super::basis::{Basis, latch_all};
use super::footprint::Footprint;
use super::memory::CommandMemory;
use super::pieces::{PieceWriter, StandaloneWriter};
use super::run::UnitRun;
use super::slots::Slot;
use super::state::{FinishedRun, LongState, Outcome, UnitProgress};
use super::unit::LongUnit;
use crate::base::request::Request;
use crate::local_store::LocalStore;
use kvorum_catalog::boot_time::now;
use kvorum_catalog::offload;
use kvorum_model::Run;
use kvorum_sync::Moment;
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// A leader also logs items that no hold stops, such as those that record the time. So a script that needs the version
/// of its write is promised a later one. The distance grows by this factor each time that it was too small.
const VERSION_GAP_FACTOR: u64 = 8;
const VERSION_GAP_MAX: u64 = 4_096;

/// How long a run may take in a brief slot.
const BRIEF_MICROS_MAX: u64 = 500_000;

/// A long unit that is ready for its next run.
pub struct LongJob {
    unit: Arc<LongUnit>,
    /// The writer of a group's leader. `None` on a standalone node.
    pub writer: Option<Box<dyn PieceWriter>>,
    /// The job's share of the limit on concurrent long units.
    slot: Slot,
    is_abandoned: Arc<AtomicBool>,
}

/// Stops a run when it is dropped, because nothing would take its result.
pub struct RunInterest {
    is_abandoned: Arc<AtomicBool>,
    /// Whether the run may write. It should then be finished even if its client has left, as in Redis.
    pub may_write: bool,
}

impl Drop for RunInterest {
    fn drop(&mut self) {
        self.is_abandoned.store(true, Relaxed);
    }
}

impl LongJob {
    pub(crate) fn new(unit: Arc<LongUnit>) -> LongJob {
        LongJob { unit, writer: None, slot: Slot::default(), is_abandoned: Arc::default() }
    }

    pub(crate) fn interest(&self) -> RunInterest {
        RunInterest { is_abandoned: Arc::clone(&self.is_abandoned), may_write: self.unit.may_write() }
    }

    /// Gives up the hold of a run that has lost, and keeps its turn.
    pub(crate) fn queue_again(&self, local: &LocalStore, state: &mut LongState) {
        if state.has_run() {
            state.queue(local, &self.unit);
        }
    }

    /// Queues the unit, and waits until no other unit comes first for its keys and a slot for running it is free.
    pub(crate) async fn wait_for_turn(&mut self, local: &LocalStore, state: &mut LongState) {
        // The task continues on another thread, where its caller has allowed that.
        offload::begin().await;
        let progress = state.queue(local, &self.unit);
        let hold = progress.hold.as_ref().expect("the unit is queued");
        // A hold that is not busy lapses after a while, and the unit would lose its place.
        hold.set_busy(true);
        hold.wait_for_turn().await;

        let may_be_brief = self.unit.may_be_brief && !progress.plan.needs_lasting_slot;
        self.slot = local.long_commands.slots.acquire(self.unit.script_hash(), may_be_brief).await;
    }

    /// Runs the unit, unless another one has come first. Blocks. The outcome is left in `state`. A run that has overrun
    /// its brief slot is queued again for a lasting one.
    pub(crate) fn run(self, local: &Arc<LocalStore>, state: &mut LongState) {
        let progress = state.queue(local, &self.unit);
        let hold = progress.hold.as_ref().expect("the unit is queued");

        // The hold on the keys lapses soon after the run, unless the request comes back for the result.
        hold.set_busy(true);
        let deadline = self.slot.is_brief.then(|| now().after_micros(BRIEF_MICROS_MAX));
        let outcome =
            progress.unit.requests.with_requests(|requests| self.start(local, progress, requests, deadline));
        hold.set_busy(false);

        // A run that has missed its deadline has not lost to another request, so the next one holds no more keys.
        let was_interrupted = matches!(&outcome, Some(Outcome::Ran(run)) if run.ended_after.is_none());
        if was_interrupted && deadline.is_some_and(|deadline| now() >= deadline) {
            progress.plan.needs_lasting_slot = true;
            progress.queue_claim(&local.long_commands.holds);
        } else {
            progress.outcome = outcome;
        }
    }

    /// Takes a snapshot and the hold on the unit's keys under the latches, and then evaluates the unit without them.
    /// Returns `None` if another unit comes first. A unit that holds all keys does not run while a transaction across
    /// groups has any lock. Blocks.
    fn start(
        self,
        local: &Arc<LocalStore>,
        progress: &UnitProgress,
        requests: &[Request<'_>],
        deadline: Option<Moment>,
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

        // While a namespace suspends expiry, the unit sees keys whose expiry time is before its own time. Readers do not
        // wait for those, so the unit must assume that others have seen them expire.
        if unit.shards.iter().any(|shards| local.namespaces.holds_expiry(shards.first.namespace)) {
            hold.expose();
        }

        // A script has asked for the version of its own write before, and other log items may take the next ones. So it
        // is promised a later version, and the log is padded up to that before its writes are stored.
        if unit.is_replicated && plan.version_misses > 0 {
            let gap = VERSION_GAP_FACTOR.pow(plan.version_misses).min(VERSION_GAP_MAX);
            for group in &mut basis.groups {
                group.next_version += gap;
            }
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
            is_abandoned: &self.is_abandoned,
            deadline,
            footprint: RefCell::new(Footprint::new(Arc::clone(&basis), plan.holds_all)),
            writer: RefCell::new(writer),
            staged: RefCell::default(),
            anchors: RefCell::default(),
            memory: CommandMemory::new(local),
        };

        let begun = now();
        let (footprint, output) = run.evaluate(requests);
        let ended_after = output.is_some().then(|| Duration::from_micros(now().micros_since(begun)));
        let finished = FinishedRun { footprint, ended_after, output: output.into() };
        Some(Outcome::Ran(Box::new(finished)))
    }
}
