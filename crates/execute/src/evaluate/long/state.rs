//! What a request remembers about the slow path, and how much each of its runs holds.
//!
//! The first run holds the declared keys, the second also those that the first has found, and the third all keys. The
//! remaining runs are for what a hold cannot stop, such as a full write buffer or a client that stops reading.

use super::footprint::Footprint;
use super::holds::{Claim, Hold, KeyHolds, Waiter};
use super::output::Output;
use super::unit::LongUnit;
use crate::base::commit_records::user_lock;
use crate::base::request::Request;
use crate::local_store::LocalStore;
use kvorum_catalog::NamespaceId;
use kvorum_commit::Scope;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The number of runs after which a unit holds all keys, and after which it is refused.
const NAMED_RUNS_MAX: usize = 2;
pub(super) const RUNS_MAX: usize = 6;

/// The number of holds that a request waits for before it takes a turn of its own.
const WAITS_MAX: usize = 4;

#[derive(Default)]
pub struct LongState {
    waiters: Vec<Waiter>,
    pub(super) progress: Option<Box<UnitProgress>>,
}

/// A unit that has taken the slow path.
pub(super) struct UnitProgress {
    pub(super) unit: Arc<LongUnit>,
    pub(super) plan: RunPlan,
    pub(super) hold: Option<Hold>,
    /// The outcome of the last attempt to run under `plan`.
    pub(super) outcome: Option<Outcome>,
}

/// How a unit runs next.
#[derive(Default)]
pub(super) struct RunPlan {
    pub(super) earlier_runs: usize,
    /// The keys that are held from the start, unless all are.
    pub(super) keys: BTreeSet<(NamespaceId, Vec<u8>)>,
    pub(super) holds_all: bool,
    /// The duration of the longest run that has reached its end. A script that takes much longer may be endless.
    pub(super) ended_after: Option<Duration>,
    /// The number of runs in which a script has asked for the version of its own write.
    pub(super) version_misses: u32,
    /// Whether a run in a brief slot has taken too long.
    pub(super) needs_lasting_slot: bool,
}

pub(super) enum Outcome {
    /// The run has not begun, because a transaction across groups has locked some keys.
    AwaitsUnlock,
    Ran(Box<FinishedRun>),
}

pub(super) struct FinishedRun {
    pub(super) footprint: Footprint,
    pub(super) ended_after: Option<Duration>,
    /// `None` if the run was interrupted, and once an evaluation has taken its output.
    pub(super) output: Mutex<Option<Output>>,
}

impl LongState {
    pub(crate) const NONE: LongState = LongState { waiters: Vec::new(), progress: None };

    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty() && self.progress.is_none()
    }

    /// Returns whether the request has the result of a run.
    pub fn has_run(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.last_run().is_some())
    }

    /// Returns the size of the replies of the last run.
    pub(crate) fn reply_bytes(&self) -> u64 {
        let run = self.progress.as_ref().and_then(|progress| progress.last_run());
        run.map_or(0, |run| run.output.lock().as_ref().map_or(0, Output::reply_bytes))
    }

    pub(super) fn hold(&self) -> Option<&Hold> {
        self.progress.as_ref()?.hold.as_ref()
    }

    pub(super) fn may_wait(&self) -> bool {
        self.waiters.len() < WAITS_MAX
    }

    pub(crate) fn add_waiter(&mut self, waiter: Waiter) {
        self.waiters.push(waiter);
    }

    /// Makes sure that `unit` is queued for its next run. If it has the result of a run that was not adopted, that is
    /// discarded, and the next run holds more keys.
    pub(super) fn queue(&mut self, local: &LocalStore, unit: &Arc<LongUnit>) -> &mut UnitProgress {
        // The request stops waiting for the holds of others, and forgets the progress of any other unit.
        self.waiters.clear();
        self.progress.take_if(|progress| !Arc::ptr_eq(&progress.unit, unit));
        let progress = self.progress.get_or_insert_with(|| {
            let plan = RunPlan { keys: unit.requests.with_requests(declared_keys), ..RunPlan::default() };
            Box::new(UnitProgress { unit: Arc::clone(unit), plan, hold: None, outcome: None })
        });

        if let Some(Outcome::Ran(lost)) = progress.outcome.take() {
            kvorum_catalog::reach!("long/repeated");
            if let Some(output) = &*lost.output.lock() {
                output.release_space(local);
            }
            progress.plan.learn_from(&lost);
            progress.queue_claim(&local.long_commands.holds);
        } else if progress.hold.is_none() {
            progress.queue_claim(&local.long_commands.holds);
        }
        progress
    }
}

fn declared_keys(requests: &[Request<'_>]) -> BTreeSet<(NamespaceId, Vec<u8>)> {
    let mut keys = BTreeSet::new();
    for Request { namespace, spec, args } in requests {
        keys.extend(spec.keys_of(*args).map(|key| (*namespace, key.to_vec())));
    }
    keys
}

impl RunPlan {
    /// Plans the next run after `lost` could not be adopted. It also holds the keys that `lost` has used. It holds all
    /// keys after `NAMED_RUNS_MAX` runs, or if `lost` has used all keys or shown a script the version of its own write.
    fn learn_from(&mut self, lost: &FinishedRun) {
        let footprint = &lost.footprint;
        self.earlier_runs += 1;
        self.ended_after = self.ended_after.max(lost.ended_after);
        self.version_misses += u32::from(footprint.reveals_versions);
        self.holds_all |=
            self.earlier_runs >= NAMED_RUNS_MAX || footprint.has_all_keys || footprint.reveals_versions;

        if self.holds_all {
            self.keys.clear();
        } else {
            self.keys.extend(footprint.keys().map(|(namespace, key)| (namespace, key.to_vec())));
        }
    }
}

impl UnitProgress {
    pub(super) fn last_run(&self) -> Option<&FinishedRun> {
        match self.outcome.as_ref()? {
            Outcome::Ran(run) => Some(run),
            Outcome::AwaitsUnlock => None,
        }
    }

    /// Returns whether the run needs no hold. A reader takes one only to keep transactions across groups away.
    pub(super) fn is_read_only(&self) -> bool {
        !self.unit.may_write() && self.plan.earlier_runs == 0
    }

    /// Queues the unit again in its turn, and gives up what it holds.
    pub(super) fn queue_claim(&mut self, holds: &Arc<KeyHolds>) {
        let keys = if self.plan.holds_all {
            Scope::All
        } else {
            self.plan.keys.iter().map(|(_, key)| user_lock(key)).collect()
        };
        let claim = Claim { shards: self.unit.shards.clone(), keys, is_read_only: self.is_read_only() };
        self.hold = Some(holds.queue(claim, self.hold.as_ref()));
    }
}
