//! Alternates between measuring a namespace and evicting its excess.

use super::measurement::Measurement;
use super::plan::Plan;
use super::scope::Scope;
use super::victims::{Search, Victims};
use crate::local_store::LocalStore;
use crate::namespaces::{Namespace, active_eviction};
use kvorum_catalog::Result;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::Reply;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The least interval between measurements that no write of this node has asked for. They notice deletes and
/// the writes of other leaders.
const PERIODIC_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// That interval is also at least this many times as long as the last measurement took.
const PERIODIC_INTERVAL_FACTOR: u32 = 20;

/// The least interval between measurements while writers wait for the evictions of other leaders.
const FULL_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The number of measurements in a row without an eviction after which idle times are ignored, because all
/// candidates keep being used before the search reaches them.
const FRUITLESS_ROUNDS_MAX: u32 = 2;

/// What the caller of [`Evictor::step`] has to do next.
#[derive(Debug)]
pub enum EvictionStep {
    /// Execute the victims' command, and pass the outcome to [`Evictor::record`].
    Evict(Victims),
    /// Call `step` again.
    Continue,
    /// Call `step` again after a short pause, because nothing could be evicted.
    Pause,
    /// Call `step` again after [`Evictor::wait`].
    Idle,
    /// Drop the evictor, because the namespace no longer evicts.
    End,
}

/// Keeps one namespace below its `max-size`, as far as this node is responsible for that.
pub struct Evictor {
    local: Arc<LocalStore>,
    namespace: NamespaceId,
    scope: Option<Scope>,
    state: State,
}

/// The progress of an evictor under one scope.
#[derive(Default)]
struct State {
    running: Option<Running>,
    /// The last measurement, or `None` if the next one is due at once.
    measured: Option<Measured>,
    /// The last plan. Its excess shrinks as keys are evicted.
    plan: Plan,
    search: Search,
    /// The number of measurements that have found an excess since the last eviction.
    fruitless_rounds: u32,
}

/// A measurement in progress, with the state at its start.
struct Running {
    measurement: Measurement,
    began: Duration,
    balance: i64,
    trees: TreeTotals,
    /// The bytes that were evicted since the start.
    evicted_bytes: u64,
}

/// A complete measurement. The times are on the monotonic clock.
#[derive(Clone, Copy)]
struct Measured {
    ended: Duration,
    took: Duration,
    trees: TreeTotals,
}

/// The number of entries and the memory of a namespace's trees. Every write changes them.
type TreeTotals = (u64, u64);

impl Evictor {
    pub(super) fn new(local: Arc<LocalStore>, namespace: NamespaceId) -> Evictor {
        Evictor { local, namespace, scope: None, state: State::default() }
    }

    /// Does a bounded amount of work. Blocks.
    ///
    /// # Errors
    /// Fails if the store cannot be read. The next step then begins a new measurement.
    pub fn step(&mut self) -> Result<EvictionStep> {
        let local = &*self.local;
        let Some(namespace) = local.namespaces.get(self.namespace.id()) else { return Ok(EvictionStep::End) };
        let Some(scope) = Scope::of(local, namespace) else { return Ok(EvictionStep::End) };
        if self.scope.as_ref() != Some(&scope) {
            (self.scope, self.state) = (Some(scope.clone()), State::default());
        }
        let step = self.state.step(local, namespace, &scope).inspect_err(|_| self.state.forget_plan())?;
        // A key that was written after a change of the settings must not be evicted under the old ones.
        let is_current = active_eviction(&namespace.settings()) == Some((scope.policy, scope.bytes_max));
        Ok(if is_current { step } else { EvictionStep::Continue })
    }

    /// Records the reply to the command of `victims`, or `None` if the command has failed.
    pub fn record(&mut self, victims: &Victims, reply: Option<&Reply>) {
        let Some((namespace, reply)) = self.local.namespaces.get(self.namespace.id()).zip(reply) else {
            // The keys may or may not have been deleted, so the size is unknown.
            return self.state.forget_plan();
        };
        let (keys, bytes) = victims.deleted(reply);
        namespace.eviction.evicted.fetch_add(keys, Relaxed);
        self.local.namespaces.evicted.fetch_add(keys, Relaxed);
        namespace.release_space(bytes);
        let state = &mut self.state;
        state.plan.excess = state.plan.excess.saturating_sub(bytes);
        state.running.iter_mut().for_each(|running| running.evicted_bytes += bytes);
        if keys > 0 {
            state.fruitless_rounds = 0;
        }
    }

    /// Waits until there may be work to do.
    pub async fn wait(&self) {
        if let Some(namespace) = self.local.namespaces.get(self.namespace.id()) {
            let interval = interval_after(Duration::ZERO, namespace);
            _ = tokio::time::timeout(interval, namespace.eviction.needed.notified()).await;
        }
    }
}

impl State {
    fn forget_plan(&mut self) {
        (self.running, self.measured, self.plan.excess) = (None, None, 0);
    }

    fn step(&mut self, local: &LocalStore, namespace: &Namespace, scope: &Scope) -> Result<EvictionStep> {
        if self.plan.excess > 0 {
            if !self.search.is_exhausted() {
                return self.search(local, namespace, scope, self.plan.excess);
            }
            self.forget_plan();
            return Ok(if self.fruitless_rounds > 0 { EvictionStep::Pause } else { EvictionStep::Continue });
        }
        let Some(mut running) = self.running.take().or_else(|| self.begin_if_due(local, namespace)) else {
            return Ok(EvictionStep::Idle);
        };
        if running.measurement.advance(local, scope)? {
            // This key goes first. It is probably the newest, so all others would otherwise be evicted before it.
            let oversized = running.measurement.oversized.take();
            self.adopt(running, local, namespace, scope);
            return Ok(oversized.map_or(EvictionStep::Continue, EvictionStep::Evict));
        }
        self.running = Some(running);
        // The balance charges overwrites in full, so acting on it may evict too much. But writers must not
        // stall while a large namespace is measured.
        match u64::try_from(self.plan.urgent_below.saturating_sub(namespace.balance())) {
            Ok(bytes @ 1..) => self.search(local, namespace, scope, bytes),
            _ => Ok(EvictionStep::Continue),
        }
    }

    fn search(
        &mut self,
        local: &LocalStore,
        namespace: &Namespace,
        scope: &Scope,
        bytes: u64,
    ) -> Result<EvictionStep> {
        let victims = self.search.advance(local, namespace, scope, bytes)?;
        Ok(victims.map_or(EvictionStep::Continue, EvictionStep::Evict))
    }

    fn begin_if_due(&self, local: &LocalStore, namespace: &Namespace) -> Option<Running> {
        let (began, balance) = (local.clock.monotonic(), namespace.balance());
        let stats = local.trees(namespace.id).map(|(_, tree)| tree.stats());
        let trees = stats.fold((0, 0), |sum, tree| (sum.0 + tree.entries, sum.1 + tree.memtable_bytes));
        let is_outdated = |last: Measured| {
            trees != last.trees && began >= last.ended + interval_after(last.took, namespace)
        };
        let is_due = namespace.eviction.is_needed_at(balance) || self.measured.is_none_or(is_outdated);
        is_due.then(|| Running {
            measurement: Measurement::default(),
            began,
            balance,
            trees,
            evicted_bytes: 0,
        })
    }

    /// Acts on a complete measurement.
    fn adopt(&mut self, running: Running, local: &LocalStore, namespace: &Namespace, scope: &Scope) {
        let Running { mut measurement, began, balance, trees, evicted_bytes } = running;
        let ended = local.clock.monotonic();
        self.measured = Some(Measured { ended, took: ended.saturating_sub(began), trees });
        self.plan = Plan::of(scope, measurement.sizes);
        self.plan.excess = self.plan.excess.saturating_sub(evicted_bytes);
        let idle_ms = measurement.idle_times.reached_by(self.plan.candidates_fraction);
        let respects_use = self.fruitless_rounds < FRUITLESS_ROUNDS_MAX;
        self.search.renew(scope, respects_use.then_some((idle_ms, local.time.now())));
        self.fruitless_rounds =
            if self.plan.excess > 0 { self.fruitless_rounds.saturating_add(1) } else { 0 };
        namespace.eviction.note_candidates(measurement.sizes.evictable > 0);
        namespace.eviction.set_wake_below(self.plan.measure_below);
        namespace.set_measured(self.plan.total, self.plan.balance.saturating_sub(balance));
    }
}

/// Returns the time from the end of a measurement to the next periodic one.
fn interval_after(took: Duration, namespace: &Namespace) -> Duration {
    match namespace.awaits_eviction() {
        true => took.max(FULL_INTERVAL_MIN),
        false => (took * PERIODIC_INTERVAL_FACTOR).max(PERIODIC_INTERVAL_MIN),
    }
}
