//! Alternates between measuring a namespace and evicting its excess.

use super::measurement::Counts;
use super::plan::Plan;
use super::scope::Scope;
use super::victims::{Search, Victims};
use kvorum_catalog::{NamespaceId, Result};
use kvorum_execute::LocalStore;
use kvorum_execute::namespaces::{Namespace, active_eviction};
use kvorum_model::Reply;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The interval between measurements that no write of this node has asked for. They notice deletes and the writes of
/// other leaders, and renew the snapshots of the counts.
const PERIODIC_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between measurements while writers wait for the evictions of other leaders.
const FULL_INTERVAL: Duration = Duration::from_millis(20);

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

/// Keeps one namespace within its `max-size`, as far as this node is responsible for that.
pub struct Evictor {
    local: Arc<LocalStore>,
    namespace: NamespaceId,
    scope: Option<Scope>,
    counts: Counts,
    state: State,
}

/// The progress of an evictor under one scope.
#[derive(Default)]
struct State {
    /// The balance with which the current measurement began, if one is in progress.
    balance_at_start: Option<i64>,
    /// When the last measurement ended, on the monotonic clock, or `None` if the next one is due at once.
    measured_at: Option<Duration>,
    /// The last plan. Its excess shrinks as keys are evicted.
    plan: Plan,
    /// The oversized keys that the last measurement has found. They are probably the newest, so the search would
    /// reach them last.
    oversized: Vec<Victims>,
    search: Search,
    /// The number of measurements that have found an excess since the last eviction.
    fruitless_rounds: u32,
}

impl Evictor {
    pub(super) fn new(local: Arc<LocalStore>, namespace: NamespaceId) -> Evictor {
        Evictor { local, namespace, scope: None, counts: Counts::default(), state: State::default() }
    }

    /// Does a bounded amount of work on measuring the namespace or choosing keys to evict, and returns what the caller
    /// has to do next. Blocks.
    ///
    /// # Errors
    /// Fails if the store cannot be read. The next step then begins a new measurement.
    pub fn step(&mut self) -> Result<EvictionStep> {
        let local = &*self.local;
        let Some(namespace) = local.namespaces.get(self.namespace.id()) else { return Ok(EvictionStep::End) };
        let Some(scope) = Scope::of(local, namespace) else { return Ok(EvictionStep::End) };

        // The scope consists of the namespace's limit and policy, and the shards that this node stores and leads. Any
        // change invalidates the plan, but the shards' counts stay valid if only the shards have changed.
        if self.scope.as_ref() != Some(&scope) {
            let rules = |scope: &Scope| (scope.namespace, scope.policy, scope.bytes_max);
            if self.scope.as_ref().map(rules) != Some(rules(&scope)) {
                self.counts = Counts::default();
            }
            self.scope = Some(scope.clone());
            self.state = State::default();
        }

        let step = self.state.step(&mut self.counts, local, namespace, &scope).inspect_err(|_| {
            self.counts = Counts::default();
            self.state.forget_plan();
        })?;

        // A key that was written after a change of the settings must not be evicted under the old ones.
        let is_current = active_eviction(&namespace.settings()) == Some((scope.policy, scope.bytes_max));
        Ok(if is_current { step } else { EvictionStep::Continue })
    }

    /// Records the reply to the command of `victims`, or `None` if the command has failed. The keys that it has deleted
    /// are counted as evicted, their space is released, and they reduce the excess that is still to be evicted.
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
        // Oversized keys are evicted in addition to the plan's excess, so they do not reduce it.
        if victims.is_excess {
            state.plan.excess = state.plan.excess.saturating_sub(bytes);
        }
        if keys > 0 {
            state.fruitless_rounds = 0;
        }
    }

    /// Waits until there may be work to do.
    pub async fn wait(&self) {
        if let Some(namespace) = self.local.namespaces.get(self.namespace.id()) {
            _ = tokio::time::timeout(interval(namespace), namespace.eviction.needed.notified()).await;
        }
    }
}

impl State {
    fn forget_plan(&mut self) {
        self.balance_at_start = None;
        self.measured_at = None;
        self.plan.excess = 0;
    }

    /// Does the next piece of work, in this order of priority: evicts an oversized key, searches for victims while the
    /// last plan has an excess, or continues a measurement. Returns `Idle` if no measurement is due either. Blocks.
    fn step(
        &mut self,
        counts: &mut Counts,
        local: &LocalStore,
        namespace: &Namespace,
        scope: &Scope,
    ) -> Result<EvictionStep> {
        if let Some(victims) = self.oversized.pop() {
            return Ok(EvictionStep::Evict(victims));
        }

        if self.plan.excess > 0 {
            if !self.search.is_exhausted() {
                let victims = self.search.advance(local, namespace, scope, self.plan.excess)?;
                return Ok(victims.map_or(EvictionStep::Continue, EvictionStep::Evict));
            }

            // The search has ended with an excess left, so measure again: after a pause, if it has evicted nothing.
            self.forget_plan();
            return Ok(if self.fruitless_rounds > 0 { EvictionStep::Pause } else { EvictionStep::Continue });
        }

        let is_measuring = self.balance_at_start.is_some();
        if !is_measuring {
            let now = local.clock.monotonic();
            // The balance is the number of bytes that may still be written before writers wait.
            let balance = namespace.balance();
            let is_due = self.measured_at.is_none_or(|last| now >= last + interval(namespace));
            if !is_due && !namespace.eviction.is_needed_at(balance) {
                return Ok(EvictionStep::Idle);
            }

            self.balance_at_start = Some(balance);
            counts.begin_measurement(local, scope);
        }

        let is_complete = counts.advance(local, scope)?;
        if is_complete {
            self.adopt_measurement(counts, local, namespace, scope);
        }
        Ok(EvictionStep::Continue)
    }

    /// Turns a complete measurement into a new plan: starts a search for victims if there is an excess, and tells the
    /// namespace how much may be written until the next measurement.
    fn adopt_measurement(
        &mut self,
        counts: &Counts,
        local: &LocalStore,
        namespace: &Namespace,
        scope: &Scope,
    ) {
        let sizes = counts.sizes(scope);
        self.measured_at = Some(local.clock.monotonic());
        self.plan = Plan::of(scope, sizes);
        self.oversized = counts.oversized(scope);

        if self.plan.excess > 0 {
            // Victims must normally have been idle for a minimum time, which is recorded with the present moment. After
            // several rounds without an eviction that is dropped, because the candidates keep being used.
            let uses_idle_times = self.fruitless_rounds < FRUITLESS_ROUNDS_MAX;
            let idle_min = uses_idle_times
                .then(|| (counts.idle_ms_of(local, scope, self.plan.candidates_fraction), local.time.now()));
            self.search.renew(scope, idle_min);
        }

        // A round counts as fruitless until `Evictor::record` sees an evicted key.
        self.fruitless_rounds =
            if self.plan.excess > 0 { self.fruitless_rounds.saturating_add(1) } else { 0 };

        // With space to spare, the next measurement can credit the writes that have only replaced other data.
        let has_space = self.plan.total < scope.bytes_max;
        let can_make_room = has_space || sizes.evictable + sizes.led_oversized > 0;
        namespace.eviction.note_progress(can_make_room);
        namespace.eviction.set_wake_below(self.plan.measure_below);

        let balance = self.balance_at_start.take().unwrap_or_else(|| namespace.balance());
        // The balance is adjusted by a difference, so that what was written during the measurement stays charged.
        namespace.set_measured(self.plan.total, self.plan.balance.saturating_sub(balance));
    }
}

/// Returns the time from the end of a measurement to the next periodic one.
fn interval(namespace: &Namespace) -> Duration {
    if namespace.awaits_eviction() { FULL_INTERVAL } else { PERIODIC_INTERVAL }
}
