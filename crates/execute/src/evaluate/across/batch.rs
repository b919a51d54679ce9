//! Evaluates the tasks of a batch in order. Each sees the writes of those before it.

use super::changes::{Writes, add_effects_by_shard};
use super::command::CommandState;
use super::groups::{Entries, Groups, LockedGroup, QueryError};
use super::keyspace::run_keyspace_command;
use super::query::{Query, QueryResult};
use super::task::{Deferral, LockedKey, Task, TaskResult, replace_version};
use super::view::GroupsView;
use crate::base::commit_records::{KeyChange, ShardChanges};
use crate::base::interruption::Interruption;
use crate::base::limits::{REPLIES_BYTES, check_item, effects_bytes};
use crate::base::request::Request;
use crate::base::watched::{Presence, Watch};
use crate::evaluate::atomic_unit::AtomicUnit;
use crate::evaluate::idempotency::{recorded_reply, reused_id};
use crate::evaluate::idempotency_record::IdempotencyRecord;
use crate::evaluate::seeds::seed_of;
use crate::evaluate::transaction_steps::{CommandSteps, Conclusion, TransactionSteps, run_transaction};
use crate::local_store::LocalStore;
use bytes::Bytes;
use kvorum_catalog::boot_time::now;
use kvorum_catalog::should_panic;
use kvorum_catalog::{NamespaceId, ShardId};
use kvorum_commit::GrantId;
use kvorum_model::containment::contain;
use kvorum_model::{
    Args, Effect, Effects, ErrorReply, Keyspace, Reply, Run, Stop, ValueType, View, check_flush,
};
use kvorum_sync::Moment;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The size of the writes and replies, and the duration, at which a batch takes no further transactions.
const BATCH_BYTES: u64 = 1 << 20;
const BATCH_MICROS: u64 = 50_000;
/// The room that a transaction leaves in an item for the rest of its batch, and for the lists of locked keys.
const RESERVED_BYTES: u64 = 4 << 20;

/// The result of a batch's evaluation.
#[derive(Default)]
pub struct EvaluatedTasks {
    /// One result for each task.
    pub results: Vec<TaskResult>,
    /// For each group, the shards that the batch has used.
    pub changes: Vec<Vec<ShardChanges>>,
    /// The time at which the commands have run.
    pub time_ms: u64,
    /// The latest expiry time that the batch has treated as past.
    pub expired_ms: u64,
    /// The highest use of space among the commands, for each namespace that they have written to.
    pub space_uses: BTreeMap<NamespaceId, kvorum_model::SpaceUse>,
}

struct Evaluation<'e> {
    groups: &'e Groups<'e>,
    may_take_long: bool,
    begun: Moment,
    writes: Writes,
    records: BTreeMap<(ShardId, Bytes), KeyChange>,
    space_uses: BTreeMap<NamespaceId, kvorum_model::SpaceUse>,
    /// The size of the writes, and that of the replies.
    bytes: u64,
    reply_bytes: u64,
    /// The number of collections that the batch has created.
    incarnations: u16,
    /// The number of commands that the current task has begun.
    commands: usize,
}

/// Everything that the evaluation of a batch needs.
pub struct BatchInput {
    pub tasks: Vec<Arc<Task>>,
    pub locked: Vec<LockedGroup>,
    pub entries: Entries,
    pub now_ms: u64,
    pub may_take_long: bool,
}

/// Evaluates a batch, and reads what it lacks through `ask`. Fails with the index of a group whose lock may have been
/// lost. A panic is caught, and makes all tasks fail without any writes. Blocks.
pub fn evaluate_batch(
    local: &Arc<LocalStore>,
    input: BatchInput,
    ask: &dyn Fn(GrantId, ShardId, Query) -> Result<QueryResult, QueryError>,
) -> Result<EvaluatedTasks, usize> {
    let BatchInput { tasks, locked, entries, now_ms, may_take_long } = input;
    let groups = Groups::new(local, &locked, ask, now_ms, entries);

    match contain(|| evaluate_tasks(&groups, &tasks, may_take_long)) {
        Ok(outcome) => outcome,
        Err(panicked) => {
            let results = tasks.iter().map(|_| TaskResult::Refused(panicked.error_reply())).collect();
            let changes = vec![Vec::new(); groups.locked.len()];
            Ok(EvaluatedTasks { results, changes, time_ms: groups.now_ms, ..EvaluatedTasks::default() })
        }
    }
}

/// Evaluates the tasks of a batch in order, and defers those that no longer fit or that need further locks. Fails with
/// the index of a group whose lock may have been lost.
fn evaluate_tasks(
    groups: &Groups<'_>,
    tasks: &[Arc<Task>],
    may_take_long: bool,
) -> Result<EvaluatedTasks, usize> {
    let mut batch = Evaluation {
        groups,
        may_take_long,
        begun: now(),
        writes: Writes::default(),
        records: BTreeMap::new(),
        space_uses: BTreeMap::new(),
        bytes: 0,
        reply_bytes: 0,
        incarnations: 0,
        commands: 0,
    };

    let mut results = Vec::with_capacity(tasks.len());
    for task in tasks {
        batch.commands = 0;
        let result = match &task.watched {
            _ if !results.is_empty() && batch.is_full() => Ok(TaskResult::Deferred(Deferral::Full)),
            Some(watched) => task.with_requests(|requests| batch.transaction(task, requests, watched)),
            None => task.with_requests(|requests| batch.pipeline(task, requests)),
        };
        if let Some(group_index) = groups.lost_group.get() {
            return Err(group_index);
        }

        // A task that has used keys without a lock (a dry run) must run again with them locked, whatever its result.
        let deferral = groups.deferral.take();
        let discovered = groups.discovery.take().finish(task);
        results.push(match (result, discovered) {
            (Ok(result), None) => result,
            (Err(Stop::Error(error)), None) => TaskResult::Refused(error),
            (_, discovered) => TaskResult::Deferred(deferral.or(discovered).unwrap_or(Deferral::Full)),
        });
    }

    assert!(!should_panic!("evaluation"), "the simulation has injected this failure");
    Ok(batch.finish(results))
}

impl Evaluation<'_> {
    fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES
            || self.reply_bytes >= REPLIES_BYTES
            || now().micros_since(self.begun) >= BATCH_MICROS
    }

    /// Executes the commands of a pipeline individually, and returns the replies so far when one must be deferred, a
    /// write fails for a temporary reason, or the batch is full. Fails only if the first command must be deferred.
    fn pipeline(&mut self, task: &Task, requests: &[Request<'_>]) -> Result<TaskResult, Stop> {
        let mut replies = Vec::with_capacity(requests.len());
        for (index, request) in requests.iter().enumerate() {
            let record =
                task.record.as_ref().filter(|(record_index, _)| *record_index == index).map(|(_, key)| key);
            let reply = match self.pipelined_command(task, request, record) {
                Ok(reply) => reply,
                Err(Stop::Error(error)) if !self.groups.is_dry_run() => Reply::Error(error),
                Err(stop) if replies.is_empty() => return Err(stop),
                Err(_) => {
                    // The command begins the next task of its connection. The undeclared keys that it has found are
                    // discarded, because they would defer the commands that have finished.
                    self.groups.discovery.take();
                    break;
                }
            };

            self.reply_bytes += reply.value_bytes();
            let is_interrupted = Interruption::by_reply(request.spec, &reply).is_some();
            replies.push(reply);
            if is_interrupted || self.is_full() {
                break;
            }
        }
        Ok(TaskResult::Done(replies))
    }

    /// Executes one command of a pipeline and adds its writes to the batch, unless its idempotency record has the reply
    /// already. `record` is the key of that record, if the client has given the command an idempotency key.
    fn pipelined_command(
        &mut self,
        task: &Task,
        request: &Request<'_>,
        record: Option<&LockedKey>,
    ) -> Result<Reply, Stop> {
        let requests = std::slice::from_ref(request);
        let mut own_writes = Writes::new();
        if let Some(reply) = self.recorded_reply_of(record, requests)? {
            return Ok(reply);
        }

        let (reply, _) = self.command(task, request, &mut own_writes, None)?;
        self.add_to_batch(own_writes, record, requests, || reply.clone())?;
        Ok(reply)
    }

    /// Evaluates a task as one transaction of the batch. It has no effect if one of the `watched` keys has changed, or
    /// if its replies are `Recalled` from an earlier execution under the same idempotency key.
    fn transaction(
        &mut self,
        task: &Task,
        requests: &[Request<'_>],
        watched: &[(NamespaceId, Bytes, Watch)],
    ) -> Result<TaskResult, Stop> {
        let local = self.groups.local;
        let mut steps = Steps { batch: self, task, requests, own_writes: Writes::new(), written_bytes: 0 };
        match run_transaction(&mut steps, requests, watched, task.mode, local)? {
            Conclusion::Executed(replies) | Conclusion::Recalled(replies) => {
                self.reply_bytes += replies.iter().map(Reply::value_bytes).sum::<u64>();
                Ok(TaskResult::Done(replies))
            }
            Conclusion::Changed => Ok(TaskResult::Changed),
            Conclusion::Aborted(error) => Err(error.into()),
        }
    }

    /// Evaluates a command, and adds its writes to those of its transaction. Returns its reply and their size. `unit`
    /// is its transaction, or `None` in a pipeline. Nothing is stored yet.
    fn command(
        &mut self,
        task: &Task,
        request: &Request<'_>,
        own_writes: &mut Writes,
        unit: Option<&mut AtomicUnit<'_>>,
    ) -> Result<(Reply, u64), Stop> {
        let namespace = request.namespace;
        let no_writes = Effects::new();
        let mut effects = Effects::new();
        let layers = [&self.writes, &*own_writes].map(|writes| writes.get(&namespace).unwrap_or(&no_writes));

        let run = match request.spec.run {
            Run::Data(run) => run,
            Run::Answer(answer) => return Ok((answer(request.args)?, 0)),
            Run::Keyspace(Keyspace::FlushDb) => return self.flush(request, &[namespace], own_writes),
            Run::Keyspace(Keyspace::FlushAll) => return self.flush(request, &task.databases(), own_writes),
            Run::Keyspace(kind) => {
                return Ok((run_keyspace_command(self.groups, kind, request, &layers)?, 0));
            }
            Run::Session(_) | Run::Container => {
                return Err(crate::evaluate::errors::not_a_data_command(request));
            }
        };

        let state = CommandState {
            stored: GroupsView::new(self.groups, namespace).for_command(request.spec),
            layers,
            task,
            may_take_long: self.may_take_long,
            seed: seed_of(*task.seed.get_or_init(|| self.groups.local.cursors.lock().draw()), self.commands),
        };
        self.commands += 1;
        let reply = state.evaluate(run, request, &mut effects)?;

        // Each new large collection gets an id (an incarnation) from a version and its number within the batch.
        let Some(incarnations_after) = self.incarnations.checked_add(effects.requested_incarnations()) else {
            return Err(ErrorReply::unsupported("ERR too many large collections are written at once").into());
        };
        let incarnations_before = std::mem::replace(&mut self.incarnations, incarnations_after);
        effects.settle_incarnations(incarnations_before, |key| state.stored.next_version(key));
        drop(state);

        if let Some(unit) = unit {
            unit.add_effects(namespace, request.spec, &effects);
        }

        let bytes = effects_bytes(&effects);
        if !effects.is_empty() {
            let space_use = self.space_uses.entry(namespace).or_default();
            *space_use = effects.space_use().max(*space_use);
            own_writes.entry(namespace).or_default().extend(effects.into_owned());
        }
        Ok((reply, bytes))
    }

    /// Records in `own_writes` that `FLUSHDB` or `FLUSHALL` clears `namespaces`, or defers the task unless all their keys
    /// are locked. Returns the reply, and 0 as the size of the writes.
    fn flush(
        &self,
        request: &Request<'_>,
        namespaces: &[NamespaceId],
        own_writes: &mut Writes,
    ) -> Result<(Reply, u64), Stop> {
        check_flush(request.args)?;
        for namespace in namespaces {
            self.groups.local.namespaces.check_access(*namespace, request.spec)?;
            self.groups.use_all(*namespace)?;
            own_writes.entry(*namespace).or_default().clear_all();
        }
        Ok((Reply::Ok, 0))
    }

    /// Returns the state of a watched key after the batch's earlier transactions. If one of them has written the key or
    /// flushed its namespace, the key gets the provisional version of the batch's writes.
    fn presence(&self, namespace: NamespaceId, key: &[u8]) -> Result<Presence, Stop> {
        let stored = GroupsView::new(self.groups, namespace);
        let with_value = false;
        let entry = stored.entry(key, with_value)?;

        let (exists, version) = match self.writes.get(&namespace) {
            Some(writes) if writes.clears_all() || writes.contains(key) => {
                (matches!(writes.get(key), Some(Effect::Put { .. })), stored.next_version(key))
            }
            _ => (stored.is_live(&entry), entry.version),
        };
        Ok(if exists { Presence::Version(version) } else { Presence::AbsentSince(version) })
    }

    /// Returns the reply of an earlier execution under the same idempotency key. `record` is the key of its idempotency
    /// record, which may have been written earlier in this batch. Fails if that key was used for other commands.
    fn recorded_reply_of(
        &self,
        record: Option<&LockedKey>,
        requests: &[Request<'_>],
    ) -> Result<Option<Reply>, Stop> {
        let Some(key) = record else { return Ok(None) };
        let place = (key.shard, key.tree_key.clone());
        let value = match self.records.get(&place) {
            Some(earlier) => earlier.value.clone(),
            None => {
                let with_value = true;
                let entry = self.groups.locked_entry(key.namespace, place, with_value)?;
                entry.value.filter(|_| !self.groups.is_expired(entry.expires_at))
            }
        };
        value.map(|value| recorded_reply(&value, requests).ok_or_else(reused_id)).transpose()
    }

    /// Adds the writes of a finished transaction to the batch, together with its idempotency record. Nothing is stored
    /// yet, and there is no record without writes. Fails if the transaction has used keys without a lock (a dry run),
    /// or if its writes would not fit into a log item.
    fn add_to_batch(
        &mut self,
        own_writes: Writes,
        record: Option<&LockedKey>,
        requests: &[Request<'_>],
        reply: impl FnOnce() -> Reply,
    ) -> Result<(), Stop> {
        self.groups.stop_if_dry_run()?;

        let record = match record {
            Some(key) if !own_writes.is_empty() => {
                Some((key, IdempotencyRecord::new(&key.tree_key, requests, &reply(), self.groups.now_ms)))
            }
            _ => None,
        };
        let record_bytes = record.as_ref().map_or(0, |(_, record)| record.value.len() as u64);

        for effects in own_writes.values() {
            // A merge can bring all prepare records of a namespace into one group, which resolves them in one item.
            // By then the namespace may have a history too.
            let has_history = true;
            check_item(effects.as_slice(), effects.elements(), record_bytes + RESERVED_BYTES, has_history)
                .map_err(|error| error.error_reply())?;
        }

        self.bytes += record_bytes + own_writes.values().map(effects_bytes).sum::<u64>();
        for (namespace, effects) in own_writes {
            self.writes.entry(namespace).or_default().extend(effects);
        }
        if let Some((place, IdempotencyRecord { key, value, expires_at })) = record {
            let change = KeyChange {
                key: key.into(),
                value: Some(value.into()),
                expires_at: Some(expires_at),
                value_type: ValueType::String,
            };
            self.records.insert((place.shard, place.tree_key.clone()), change);
        }
        Ok(())
    }

    /// Ends the evaluation of a batch: divides its used keys, writes and idempotency records by shard, and lists the
    /// shards under their locked groups.
    fn finish(self, results: Vec<TaskResult>) -> EvaluatedTasks {
        let used = self.groups.used.take().into_iter();
        let mut shards: BTreeMap<_, _> =
            used.map(|(shard, used)| (shard, ShardChanges { used, ..ShardChanges::default() })).collect();
        for (namespace, effects) in &self.writes {
            add_effects_by_shard(*namespace, effects, &mut shards);
        }
        for ((shard, _), record) in self.records {
            shards.entry(shard).or_default().requests.push(record);
        }

        let mut changes = vec![Vec::new(); self.groups.locked.len()];
        for (shard, shard_changes) in shards {
            assert!(!shard_changes.used.is_empty(), "every key that is written has been locked");
            let group = self.groups.of(shard).and_then(|(index, _)| changes.get_mut(index));
            match group {
                Some(group) => group.push(ShardChanges { index: shard.index, ..shard_changes }),
                None => {
                    assert_eq!(shard_changes.bytes(), 0, "every shard that is written is in a locked group");
                }
            }
        }

        EvaluatedTasks {
            time_ms: self.groups.now_ms,
            results,
            changes,
            expired_ms: self.groups.expired_ms.get(),
            space_uses: self.space_uses,
        }
    }
}

/// A transaction of a batch, with the writes that it has made so far.
struct Steps<'s, 'e> {
    batch: &'s mut Evaluation<'e>,
    task: &'s Task,
    requests: &'s [Request<'s>],
    own_writes: Writes,
    /// An upper bound on the size of `own_writes`.
    written_bytes: u64,
}

impl<'r> CommandSteps<'r> for Steps<'_, '_> {
    type Stop = Stop;

    /// Evaluates one command of the transaction, with `args` instead of its own arguments if they are given, and
    /// collects its writes in `own_writes`. An error of the command becomes its reply.
    fn execute(
        &mut self,
        _: usize,
        request: &Request<'r>,
        args: Option<Args<'_>>,
        unit: &mut AtomicUnit<'_>,
    ) -> Result<Reply, Stop> {
        let request = &Request { args: args.unwrap_or(request.args), ..*request };
        let (reply, bytes) = match self.batch.command(self.task, request, &mut self.own_writes, Some(unit)) {
            Err(Stop::Error(error)) => (Reply::Error(error), 0),
            other => other?,
        };
        self.written_bytes += bytes;
        Ok(reply)
    }

    fn written_bytes(&mut self) -> u64 {
        if self.written_bytes > self.batch.groups.local.limits.batch_bytes_max {
            // The sum includes the writes that later commands have replaced.
            self.written_bytes = self.own_writes.values().map(effects_bytes).sum();
        }
        self.written_bytes
    }
}

impl<'r> TransactionSteps<'r> for Steps<'_, '_> {
    fn recall(&mut self) -> Result<Option<Reply>, Stop> {
        self.batch.recorded_reply_of(self.task.record.as_ref().map(|(_, key)| key), self.requests)
    }

    fn presence(&mut self, namespace: NamespaceId, key: &[u8]) -> Result<Presence, Stop> {
        self.batch.presence(namespace, key)
    }

    /// Adds the transaction's writes to its batch. If it has an idempotency key, `replies` are recorded under that key,
    /// with 0 in place of any provisional version.
    fn keep(&mut self, replies: &[Reply]) -> Result<(), Stop> {
        let record = self.task.record.as_ref().map(|(_, key)| key);
        let requests = self.requests;
        self.batch.add_to_batch(std::mem::take(&mut self.own_writes), record, requests, || {
            // The record is written before the versions are known.
            let mut stored = replies.to_vec();
            for (request, reply) in requests.iter().zip(&mut stored) {
                replace_version(request, reply, |_| 0);
            }
            Reply::Array(stored)
        })
    }
}
