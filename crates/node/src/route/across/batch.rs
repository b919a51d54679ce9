//! Runs one batch: executes the steps that its [`Coordinator`] asks for, and replies to its tasks.

use super::calls::CallFailure;
use super::queue::{Attempted, GroupItems, Obstacle, Queued, Sharing};
use crate::node::Node;
use crate::route::gateway::detached::DetachedRouting;
use crate::route::gateway::layout::Layout;
use crate::route::gateway::router::Router;
use crate::route::wire::commit_messages::{CommitReply, CommitRequest, GroupWrites, LockRequest, SpaceClaim};
use crate::runtime::{Exchange, now};
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::{ShardId, ShardRange, offload, reach};
use kvorum_commit::{
    Answer, BatchId, Coordinator, DECISION_KEPT_MICROS, GrantId, LEASE_MICROS, Outcome, Rules, Scope, Step,
};
use kvorum_execute::across::{BatchInput, Entries, LockedGroup, TaskResult};
use kvorum_execute::commit_records::ShardChanges;
use kvorum_history::Stamp;
use kvorum_model::SpaceUse;
use kvorum_sync::{Moment, OpId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The interval at which a batch renews its locks.
const RENEW_EVERY: Duration = Duration::from_micros(LEASE_MICROS / 5);
/// The maximum number of entries that are requested with a lock.
const READS_MAX: usize = 10_000;

/// Forms batches from this node's waiting transactions across groups, as long as the queue has one that can start. Each
/// batch runs in a task of its own, which also renews its locks.
pub(super) fn start_batches(node: &Node) {
    while let Some((number, tasks)) = node.inner.across.next_batch() {
        let running = Running { node: node.clone(), number };
        let run: Boxed<'static, ()> = Box::pin(async move {
            let Some(cluster) = running.node.inner.cluster.get() else { return };
            let detached = DetachedRouting::default();
            let router = detached.router(&running.node, cluster);
            let groups = groups_of(&router.layout(), &tasks);
            let batch =
                Batch { router, groups: &groups, id: None, time_ms: 0, expired_ms: 0, evaluated_at: now() };

            // `renew_locks` never ends, so it runs for as long as the batch does.
            tokio::select! {
                () = batch.run(tasks, &running) => {}
                () = renew_locks(router, &groups) => {}
            }
            running.end_and_start_waiting();
        });
        tokio::spawn(offload::allow(run));
    }
}

/// A batch's place among the running ones.
struct Running {
    node: Node,
    number: u64,
}

impl Running {
    /// Reports that the batch holds no more locks, and starts the batches that have waited for it.
    fn end_and_start_waiting(&self) {
        self.node.inner.across.end(self.number);
        start_batches(&self.node);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.node.inner.across.end(self.number);
    }
}

/// A group of the batch.
struct Group {
    lock: LockRequest,
    state: Mutex<GroupState>,
}

#[derive(Default)]
struct GroupState {
    /// The last lock that was granted, or zero.
    grant: GrantId,
    time_ms: u64,
    /// A stamp that the batch must exceed.
    stamp: Stamp,
    /// The moment at which `stamp` was set. It is `None` before the lock is granted, and once the batch has its stamp.
    stamp_set_at: Option<Moment>,
    entries: Entries,
    changes: Vec<ShardChanges>,
    space: SpaceClaim,
    /// See [`GroupItems`].
    logged: OpId,
    stored: Option<OpId>,
    obstacle: Obstacle,
}

impl Group {
    /// Returns the group's shards, and the last lock that it has granted.
    fn held(&self) -> (ShardRange, GrantId) {
        (self.lock.shards, self.state.lock().grant)
    }

    /// Returns the request that renews the lock, if it is held. While a lock is held, its group cannot declare later
    /// stamps (positions in the namespace's history) final, which would stop the change feed and the standbys during a
    /// long script. So until the batch has chosen its stamp, each renewal moves the lower
    /// bound for that stamp forward by the time that has passed.
    fn renewal(&self) -> Option<CommitRequest> {
        let mut state = self.state.lock();
        let grant = state.grant;
        if grant == OpId::ZERO {
            return None;
        }

        if let Some(set_at) = state.stamp_set_at {
            let passed_ms = now().micros_since(set_at) / 1000;
            state.stamp = state.stamp.max(Stamp::first_of(state.stamp.time_ms() + passed_ms));
            state.stamp_set_at = Some(now());
            return Some(CommitRequest::RenewAbove { grant, stamp: state.stamp });
        }
        Some(CommitRequest::Renew { grant })
    }

    /// Returns the stamp that the batch must exceed, and ends its rise.
    fn final_stamp(&self) -> Stamp {
        let mut state = self.state.lock();
        state.stamp_set_at = None;
        state.stamp
    }
}

/// Returns the replica groups that `tasks` need, in ascending order. Each has the request for its lock, which names the
/// keys to lock and those whose stored entries should come with the grant.
fn groups_of(layout: &Layout, tasks: &[Queued]) -> Vec<Group> {
    let empty = |shards: &ShardRange| LockRequest {
        shards: *shards,
        scope: Scope::default(),
        may_wait: false,
        reads: Vec::new(),
    };
    let mut locks = BTreeMap::new();

    let scopes = tasks.iter().flat_map(|queued| &queued.scopes);
    for (namespace, _) in scopes.filter(|(_, scope)| **scope == Scope::All) {
        for shards in layout.divide(ShardRange::all_of(*namespace)) {
            locks.entry(shards).or_insert_with_key(empty).scope = Scope::All;
        }
    }

    for queued in tasks {
        queued.task.for_each_key(|key| {
            let lock = locks.entry(layout.group(key.shard)).or_insert_with_key(empty);
            lock.scope.insert(key.lock());
            if key.is_read {
                lock.reads.push((key.shard, key.tree_key.clone()));
            }
        });
    }

    let group = |mut lock: LockRequest| {
        // Entries that do not come with the grant are queried during the evaluation.
        lock.reads.truncate(READS_MAX);
        lock.reads.sort_unstable();
        lock.reads.dedup();
        Group { lock, state: Mutex::default() }
    };
    locks.into_values().map(group).collect()
}

/// Renews the batch's locks for as long as it is polled. A lock that is lost is noticed by its next step.
async fn renew_locks(router: Router<'_>, groups: &[Group]) {
    loop {
        tokio::time::sleep(RENEW_EVERY).await;

        let calls = groups.iter().filter_map(|group| -> Option<Boxed<'_, _>> {
            let request = group.renewal()?;
            Some(Box::pin(router.call(group.lock.shards.first, request)))
        });
        _ = tokio::time::timeout(RENEW_EVERY, join(calls.collect())).await;
    }
}

struct Batch<'b> {
    router: Router<'b>,
    groups: &'b [Group],
    /// Set once the batch is known to write.
    id: Option<BatchId<ShardId>>,
    time_ms: u64,
    expired_ms: u64,
    /// A moment before the decision was sent.
    evaluated_at: Moment,
}

impl Batch<'_> {
    /// Executes the coordinator's rounds of steps, and replies to the tasks as soon as their outcome is known.
    async fn run(mut self, mut tasks: Vec<Queued>, running: &Running) {
        let node = self.router.node;
        let is_long = tasks.iter().any(|queued| queued.sharing == Sharing::Long);
        // The permit limits the number of long commands that run across groups at a time.
        let _permit =
            if is_long { node.inner.long_commands.slots.across_groups.acquire().await.ok() } else { None };

        // Dropping a namespace deletes its decisions, so no other namespace may still depend on them after the reply.
        let namespace = |group: &Group| group.lock.shards.first.namespace;
        // The groups are sorted, so the first and the last differ in their namespace if there are several.
        let awaits_resolution = tasks.iter().any(|queued| queued.awaits_resolution)
            || self.groups.first().map(namespace) != self.groups.last().map(namespace);

        let mut results = Vec::new();
        let mut coordinator = Coordinator::new(self.groups.len(), Rules::default());
        while let Some(&(_, step)) = coordinator.round().last() {
            match step {
                Step::Evaluate => {
                    // A client may have left while the batch waited for its locks.
                    tasks.retain(|queued| !queued.reply.is_closed());
                    self.update_flushed_databases(&mut tasks).await;
                    results = self.evaluate(&mut coordinator, &tasks, is_long).await;
                }
                _ => {
                    // The locks are gone by now, so the batches that wait for them can start.
                    if step == Step::Forget {
                        running.end_and_start_waiting();
                    }

                    let steps = coordinator.round().iter().map(|(index, step)| -> Boxed<'_, _> {
                        Box::pin(self.step(&self.groups[*index], *step, &coordinator))
                    });
                    let answers = join(steps.collect()).await;
                    coordinator.advance(&answers);
                }
            }

            let next = coordinator.round().last().map(|(_, step)| *step);
            mark_for_simulation(next);

            let is_resolved = || {
                coordinator.prepared().iter().all(|index| self.groups[*index].state.lock().stored.is_some())
            };
            // A reply that awaits resolution is held back until all prepared groups have stored the writes. If the
            // protocol ends before that, the outcome is reported as unknown.
            let outcome = match coordinator.outcome() {
                Some(Outcome::Committed) if awaits_resolution && !is_resolved() => {
                    next.is_none().then_some(Outcome::Unknown)
                }
                outcome => outcome,
            };
            if let Some(outcome) = outcome
                && !tasks.is_empty()
            {
                let failed_group = coordinator.failed_group();
                self.reply(outcome, failed_group, std::mem::take(&mut tasks), std::mem::take(&mut results));
            }
        }
    }

    /// Adds the databases that have come into use since a `FLUSHALL` chose its locks, so that its evaluation defers it
    /// until it has theirs too. If there are none, the flush takes effect on all keys of this moment. If the databases
    /// in use cannot be determined, the flushes are refused and removed from `tasks`.
    async fn update_flushed_databases(&self, tasks: &mut Vec<Queued>) {
        let is_flush = |queued: &Queued| !queued.task.databases().is_empty();
        if !tasks.iter().any(is_flush) {
            return;
        }

        match self.router.databases_in_use().await {
            Ok(databases) => {
                for queued in tasks.iter().filter(|queued| is_flush(queued)) {
                    queued.task.add_databases(&databases);
                }
            }
            Err(error) => {
                for queued in tasks.extract_if(.., |queued| is_flush(queued)) {
                    let refusal = TaskResult::Refused(error.clone());
                    _ = queued.reply.send(Attempted::Done(refusal, Arc::default()));
                }
            }
        }
    }

    /// Evaluates the tasks under the batch's locks, and tells the coordinator which groups they have used and written.
    /// Stores each group's changes for the later steps, and returns the result of each task. If a group does not answer
    /// a query, aborts the batch and returns no results.
    async fn evaluate(
        &mut self,
        coordinator: &mut Coordinator,
        tasks: &[Queued],
        may_take_long: bool,
    ) -> Vec<TaskResult> {
        let mut locked = Vec::new();
        let mut entries = Entries::new();
        for Group { lock, state } in self.groups {
            let mut state = state.lock();
            locked.push(LockedGroup { shards: lock.shards, grant: state.grant, scope: lock.scope.clone() });
            entries.extend(state.entries.drain());
            self.time_ms = self.time_ms.max(state.time_ms);
        }
        if self.groups.is_empty() {
            self.time_ms = self.router.node.inner.time.now();
        }

        let tasks = tasks.iter().map(|queued| Arc::clone(&queued.task)).collect();
        let input = BatchInput { tasks, locked, entries, now_ms: self.time_ms, may_take_long };
        let mut evaluated = match self.router.evaluate(input).await {
            Ok(evaluated) => evaluated,
            Err(lost_group) => {
                coordinator.abort(Some(lost_group));
                return Vec::new();
            }
        };
        self.time_ms = evaluated.time_ms;
        self.expired_ms = evaluated.expired_ms;
        self.evaluated_at = now();

        // All writes get one stamp (their position in the history), above the lower bound of every group.
        let stamp = self.groups.iter().map(Group::final_stamp).max().unwrap_or_default().next();
        for changes in evaluated.changes.iter_mut().flatten() {
            changes.stamp = stamp;
        }

        // `used` holds the indexes of the groups that the batch has used. `written` holds the size in bytes and the index
        // for each group that it writes.
        let mut used = Vec::new();
        let mut written = Vec::new();
        let map = self.router.cluster.control.map();
        for (index, (group, changes)) in self.groups.iter().zip(evaluated.changes).enumerate() {
            let bytes: usize = changes.iter().map(ShardChanges::bytes).sum();
            if !changes.is_empty() {
                used.push(index);
            }
            if bytes > 0 {
                written.push((bytes, index));
            }

            let first = group.lock.shards.first;
            let manager = map.group_of(first).and_then(|(_, row)| row.manager());
            let leads_group = manager.is_some_and(|(_, leader)| leader == self.router.cluster.me);

            let mut state = group.state.lock();
            let space_use =
                evaluated.space_uses.iter().find(|(namespace, _)| namespace.id() == first.namespace);
            let space_use = space_use.map_or(SpaceUse::Removes, |(_, space_use)| *space_use);
            // The evaluation has charged the writes to the size limit on this node, which suffices if it leads the
            // group.
            state.space = SpaceClaim::new(space_use, leads_group);
            state.changes = changes;
        }

        if written.is_empty() {
            // The batch may have seen a key expired that is still alive by its own group's clock. That group must
            // record the time before any other is unlocked, so the batch commits as if it had written there.
            let lags = |index: &&usize| self.groups[**index].state.lock().time_ms < self.expired_ms;
            if let Some(lagging) = used.iter().find(lags) {
                written.push((0, *lagging));
            }
        }

        // The home (the group that records the decision) logs its writes only once, and the others twice. So the group
        // with the most bytes becomes the home.
        written.sort_unstable_by(|one, other| other.cmp(one));
        self.id = written.first().map(|(_, home)| {
            let (shards, grant) = self.groups[*home].held();
            BatchId { home: shards.first, grant }
        });
        coordinator.evaluated(&used, &written.iter().map(|(_, index)| *index).collect::<Vec<_>>());

        // Encoding large writes would hold up a network thread.
        if written.first().is_some_and(|(bytes, _)| *bytes >= super::queue::BYTES_MAX) {
            offload::begin().await;
        }
        evaluated.results
    }

    /// Executes one step of the commit protocol for transactions across groups in one group, usually as one request to
    /// its leader, and returns the answer for the coordinator. What later steps need of the reply is kept in the
    /// group's state. The *home* is the group that records the batch's decision.
    async fn step(&self, group: &Group, step: Step, coordinator: &Coordinator) -> Answer {
        let router = &self.router;
        let (shards, grant) = group.held();
        let writes = || {
            let mut state = group.state.lock();
            GroupWrites {
                shards: std::mem::take(&mut state.changes),
                time_ms: self.time_ms,
                space: state.space,
            }
        };

        let request = match (step, self.id) {
            (Step::TryLock | Step::Lock, _) => CommitRequest::Lock {
                request: LockRequest { may_wait: step == Step::Lock, ..group.lock.clone() },
            },
            (Step::Release, _) => {
                // If the request is lost, the lease must end the lock.
                group.state.lock().grant = OpId::ZERO;
                CommitRequest::Release { grant }
            }
            (Step::Confirm, _) => CommitRequest::Confirm { grant, expired_ms: self.expired_ms },
            // `run` evaluates by itself, and the remaining steps need the id that only a batch with writes has.
            (Step::Evaluate, _) | (_, None) => return Answer::No,
            (Step::Prepare, Some(batch)) => CommitRequest::Prepare { grant, batch, writes: writes() },
            (Step::Decide, Some(batch)) => {
                let prepared =
                    coordinator.prepared().iter().map(|index| self.groups[*index].held()).collect();
                CommitRequest::Decide { batch, writes: writes(), prepared }
            }
            (Step::Forget, Some(batch)) => CommitRequest::Forget { batch },
            (Step::Inquire, Some(batch)) => return self.inquire(batch).await,
            (Step::Resolve(is_committed), Some(batch)) => {
                // Only a commit is retried. A group that misses an abort learns it from the home.
                let attempt = || router.resolve(batch, (shards, grant), is_committed);
                let stored =
                    if is_committed { router.retry_until_timeout(attempt).await } else { attempt().await };
                group.state.lock().stored = stored;
                return if stored.is_some() { Answer::Yes } else { Answer::Unknown };
            }
        };

        let reply = router.call(shards.first, request).await;
        group.state.lock().record(&group.lock, step, reply)
    }

    /// Asks the batch's home group whether it is committed, when the outcome of its decision is unknown. The home
    /// accepts no decision afterwards. The answer is unknown if the home cannot be reached, or has no decision but may
    /// already have deleted it.
    async fn inquire(&self, batch: BatchId<ShardId>) -> Answer {
        let gives_up = true;
        match self.router.retry_until_timeout(|| self.router.inquire(batch, gives_up)).await {
            Some(true) => Answer::Yes,
            // The margin allows for clocks that run at different rates.
            Some(false) if now().micros_since(self.evaluated_at) < DECISION_KEPT_MICROS * 3 / 4 => Answer::No,
            _ => Answer::Unknown,
        }
    }

    /// Sends each task the outcome of the batch. `failed` is the index of the group that has made it abort.
    fn reply(&self, outcome: Outcome, failed: Option<usize>, tasks: Vec<Queued>, results: Vec<TaskResult>) {
        let items_of = |group: &Group| {
            let state = group.state.lock();
            GroupItems {
                shards: group.lock.shards,
                logged: state.logged,
                stored: state.stored.unwrap_or_default(),
            }
        };
        let items: Arc<[_]> = self.groups.iter().map(items_of).collect();

        self.router.cluster.exchanges.note(Exchange::BatchReplied);
        let counters = &self.router.node.inner.transaction_counters;
        counters.batches.fetch_add(1, Relaxed);
        counters.aborted_batches.fetch_add(u64::from(outcome == Outcome::Aborted), Relaxed);

        let failed_group = failed.and_then(|index| self.groups.get(index));
        let mut results = results.into_iter();
        for queued in tasks {
            // A deferred task has had no effect, so it can join another batch even if the outcome of this one is
            // unknown.
            let attempted = match (outcome, results.next(), failed_group) {
                (Outcome::Committed, Some(result), _)
                | (Outcome::Unknown, Some(result @ TaskResult::Deferred(_)), _) => {
                    let is_done = matches!(result, TaskResult::Done(_));
                    counters.committed.fetch_add(u64::from(is_done), Relaxed);
                    Attempted::Done(result, Arc::clone(&items))
                }
                (Outcome::Aborted, _, Some(group)) => {
                    Attempted::Aborted(group.lock.shards, group.state.lock().obstacle.clone())
                }
                _ => Attempted::Unknown,
            };
            _ = queued.reply.send(attempted);
        }
    }
}

impl GroupState {
    /// Keeps what later steps need of a leader's reply, and returns its meaning for the protocol.
    fn record(&mut self, lock: &LockRequest, step: Step, reply: Result<CommitReply, CallFailure>) -> Answer {
        // The obstacle is read only if this group makes the batch abort.
        self.obstacle = match &reply {
            Ok(CommitReply::Occupied) => Obstacle::Occupied,
            Err(CallFailure::Refused(error)) => Obstacle::Refused(error.clone()),
            _ => Obstacle::Unavailable,
        };

        match reply {
            Ok(CommitReply::Granted { grant, time_ms, stamp, entries }) => {
                let found =
                    lock.reads.iter().zip(entries).filter_map(|(key, entry)| Some((key.clone(), entry?)));
                self.entries = found.collect();
                self.grant = grant;
                self.time_ms = time_ms;
                self.stamp = stamp;
                self.stamp_set_at = Some(now());
                Answer::Yes
            }
            Ok(CommitReply::Yes { op }) => {
                self.logged = self.logged.max(op);
                // The group that records the decision stores its writes in the same log item.
                if step == Step::Decide && self.stored.is_none() {
                    self.stored = Some(op);
                }
                Answer::Yes
            }
            Ok(CommitReply::No | CommitReply::Occupied)
            | Err(CallFailure::NotExecuted | CallFailure::Refused(_)) => Answer::No,
            Ok(CommitReply::Unknown | CommitReply::Answered { .. }) | Err(CallFailure::Lost) => {
                Answer::Unknown
            }
        }
    }
}

/// Marks the moment before the step `next` for the simulation.
fn mark_for_simulation(next: Option<Step>) {
    match next {
        Some(Step::Evaluate) => reach!("commit/locked"),
        Some(Step::Decide) => reach!("commit/prepared"),
        Some(Step::Resolve(true)) => reach!("commit/decided"),
        Some(Step::Resolve(false)) => reach!("commit/aborted"),
        Some(Step::Forget) => reach!("commit/resolved"),
        _ => {}
    }
}
