//! Forms batches from the tasks of a node's connections.
//!
//! Tasks that conflict with a running batch wait here and form the next one, so any number of them on the same keys
//! share one commit. The queue holds at most one task for each connection.

use super::undeclared::UndeclaredKeys;
use crate::runtime::now;
use kvorum_catalog::{NamespaceId, ShardId, ShardRange};
use kvorum_commit::Scope;
use kvorum_execute::across::{Task, TaskResult};
use kvorum_model::ErrorReply;
use kvorum_sync::{Moment, OpId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The number of tasks or commands, and their size, at which a batch takes no more.
pub(super) const TASKS_MAX: usize = 1_024;
pub(super) const BYTES_MAX: usize = 1 << 20;
/// Few concurrent batches are large, which saves commits. A batch that has run for `SLOW_MICROS` does not count, so
/// that it delays no others.
const QUICK_BATCHES_MAX: usize = 2;
pub(super) const SLOW_MICROS: u64 = 20_000;
const BATCHES_MAX: usize = 64;

/// The keys to lock in each namespace.
pub(super) type Scopes = BTreeMap<NamespaceId, Scope>;

/// The tasks with which a task may share a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sharing {
    Any,
    /// Those that this group has made fail too. They are likely to fail again.
    FailedAt(ShardId),
    Alone,
    /// None, and it counts towards the limit on long commands.
    Long,
}

/// A task that waits for a batch.
pub(super) struct Queued {
    pub(super) task: Arc<Task>,
    pub(super) scopes: Scopes,
    pub(super) sharing: Sharing,
    /// Whether the reply must wait until every group has stored the writes.
    pub(super) awaits_resolution: bool,
    /// When the task first asked for a batch. It keeps that place in the queue when it is deferred.
    pub(super) arrived: Moment,
    pub(super) reply: oneshot::Sender<Attempted>,
}

/// The result of a task's batch.
pub(super) enum Attempted {
    /// The batch is committed.
    Done(TaskResult, Arc<[GroupItems]>),
    /// The batch was aborted because of this group.
    Aborted(ShardRange, Obstacle),
    Unknown,
}

/// The items of a committed batch in one group. They are zero if there is none, or if they are not known.
#[derive(Clone, Copy)]
pub(super) struct GroupItems {
    pub(super) shards: ShardRange,
    /// The prepare or the decision, which makes the writes durable.
    pub(super) logged: OpId,
    /// The item that has stored the writes, and so is their version.
    pub(super) stored: OpId,
}

/// Why a group has made a batch abort.
#[derive(Clone, Default)]
pub(super) enum Obstacle {
    #[default]
    Unavailable,
    /// A long command or script has the keys.
    Occupied,
    /// The leader refuses the writes, for example because its disk is full.
    Refused(ErrorReply),
}

/// The waiting tasks and running batches of a node.
#[derive(Default)]
pub(crate) struct TaskQueue {
    state: Mutex<State>,
    /// Each pipeline over several groups holds a reference to this.
    pipelines: Arc<()>,
    pub(crate) undeclared: UndeclaredKeys,
}

#[derive(Default)]
struct State {
    waiting: Vec<Queued>,
    running: BTreeMap<u64, (Moment, Scopes)>,
    last_number: u64,
    /// When all waiting tasks were found blocked, unless a task has arrived or a batch has ended since. Each task asks for
    /// a batch regularly, and searching the queue for each would take quadratic time.
    blocked_at: Option<Moment>,
}

impl TaskQueue {
    /// Adds one to [`TaskQueue::pipelines`] until the result is dropped.
    pub(super) fn count_pipeline(&self) -> Arc<()> {
        Arc::clone(&self.pipelines)
    }

    /// Returns the number of pipelines over several groups that this node is executing.
    pub(super) fn pipelines(&self) -> usize {
        Arc::strong_count(&self.pipelines) - 1
    }

    pub(super) fn push(&self, queued: Queued) {
        let State { waiting, blocked_at, .. } = &mut *self.state.lock();
        *blocked_at = None;
        let place = waiting.partition_point(|other| other.arrived <= queued.arrived);
        waiting.insert(place, queued);
    }

    pub(super) fn len(&self) -> usize {
        self.state.lock().waiting.len()
    }

    /// Removes the waiting tasks that form the next batch: those whose keys overlap with no running batch and with no
    /// earlier blocked task. Returns `None` if there are none, or too many batches are running. The batch's number must
    /// later be passed to [`TaskQueue::end`].
    pub(super) fn next_batch(&self) -> Option<(u64, Vec<Queued>)> {
        let state = &mut *self.state.lock();
        let now = now();

        // Few concurrent batches are large, which saves commits. A slow batch does not count, so that it delays no
        // others.
        let quick_batches =
            state.running.values().filter(|(begun, _)| now.micros_since(*begun) < SLOW_MICROS).count();
        // Skip the search if it has recently found all tasks blocked, and nothing has changed since.
        let is_unchanged =
            state.blocked_at.is_some_and(|blocked_at| now.micros_since(blocked_at) < SLOW_MICROS);
        if is_unchanged || quick_batches >= QUICK_BATCHES_MAX || state.running.len() >= BATCHES_MAX {
            return None;
        }

        let mut blocked = Scopes::new();
        let mut tasks = Vec::<Queued>::new();
        let mut scopes = Scopes::new();
        let mut bytes = 0;
        for queued in std::mem::take(&mut state.waiting) {
            if queued.reply.is_closed() {
                // The client has left, so the task is dropped.
                continue;
            }

            // A task also waits behind earlier blocked ones, so that one which needs many keys does not starve.
            let mut obstacles = state.running.values().map(|(_, running)| running);
            let is_blocked =
                overlap(&blocked, &queued.scopes) || obstacles.any(|keys| overlap(keys, &queued.scopes));
            if is_blocked {
                extend(&mut blocked, &queued.scopes);
            }

            let can_join = |first: &Queued| {
                first.sharing == queued.sharing
                    && matches!(first.sharing, Sharing::Any | Sharing::FailedAt(_))
            };
            let is_full = tasks.len() >= TASKS_MAX || bytes >= BYTES_MAX;
            if is_blocked || is_full || !tasks.first().is_none_or(can_join) {
                state.waiting.push(queued);
                continue;
            }

            extend(&mut scopes, &queued.scopes);
            bytes += queued.task.bytes + queued.task.undeclared_bytes();
            tasks.push(queued);
        }

        if tasks.is_empty() {
            state.blocked_at = Some(now);
            return None;
        }

        state.blocked_at = None;
        state.last_number += 1;
        state.running.insert(state.last_number, (now, scopes));
        Some((state.last_number, tasks))
    }

    /// Reports that a batch holds no more locks.
    pub(super) fn end(&self, number: u64) {
        let mut state = self.state.lock();
        if state.running.remove(&number).is_some() {
            state.blocked_at = None;
        }
    }
}

fn overlap(one: &Scopes, other: &Scopes) -> bool {
    one.iter().any(|(namespace, keys)| other.get(namespace).is_some_and(|others| keys.overlaps(others)))
}

fn extend(scopes: &mut Scopes, more: &Scopes) {
    for (namespace, keys) in more {
        scopes.entry(*namespace).or_default().extend(keys);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &TaskQueue, scope: Scope, arrived: u64) -> oneshot::Receiver<Attempted> {
        let ((reply, replied), task) = (oneshot::channel(), Arc::new(Task::new(&[], None, None)));
        let scopes = Scopes::from([(NamespaceId::ZERO, scope)]);
        queue.push(Queued {
            task,
            scopes,
            sharing: Sharing::Any,
            awaits_resolution: false,
            arrived: Moment(arrived),
            reply,
        });
        replied
    }

    /// Regression test: tasks that had waited long each started a batch, which made all of them wait longer.
    #[test]
    fn blocked_tasks_form_one_batch_in_the_order_of_their_arrival() {
        let (queue, key) = (TaskQueue::default(), |key| Scope::from_iter([key]));
        let _first = push(&queue, key(1), 0);
        let (running, _) = queue.next_batch().unwrap();
        let _others = [push(&queue, key(2), 3), push(&queue, Scope::All, 2), push(&queue, key(1), 1)];
        assert!(queue.next_batch().is_none());
        queue.end(running);
        let (_, tasks) = queue.next_batch().unwrap();
        assert_eq!(tasks.iter().map(|task| task.arrived.0).collect::<Vec<_>>(), [1, 2, 3]);
    }
}
