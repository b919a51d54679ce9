//! Chooses the locks for each attempt of a task.
//!
//! A task locks the keys that it declares, and those that its dry runs have found. Some scripts use other keys each time,
//! as when they number jobs by a contended counter. To finish at all, they then lock all keys *as a precaution*.

use super::queue::Scopes;
use super::undeclared::{Need, UndeclaredKeys, may_use_undeclared};
use kvorum_catalog::{NamespaceId, ShardRange, reach};
use kvorum_commit::Scope;
use kvorum_execute::Request;
use kvorum_execute::across::{Deferral, Task};
use std::collections::BTreeSet;

/// The number of dry runs after which a task locks all keys.
const DRY_RUNS_MAX: usize = 3;

/// What is known about the keys of a task.
pub(super) struct LockPlan<'p> {
    task: &'p Task,
    requests: &'p [Request<'p>],
    history: &'p UndeclaredKeys,
    /// The namespaces of which the task needs all keys.
    needed: BTreeSet<NamespaceId>,
    precautions: BTreeSet<NamespaceId>,
    dry_runs_left: usize,
}

impl<'p> LockPlan<'p> {
    /// Plans the first attempt of a task. It locks all keys of the `needed` namespaces and, as a precaution, of those
    /// in which one of its scripts has recently needed that according to `history`.
    pub(super) fn new(
        task: &'p Task,
        requests: &'p [Request<'p>],
        history: &'p UndeclaredKeys,
        needed: BTreeSet<NamespaceId>,
    ) -> LockPlan<'p> {
        let unpredictable = requests.iter().filter(|request| history.expects(request, Need::AllKeys));
        let precautions = unpredictable.map(|request| request.namespace).collect();

        // A dry run of a pipeline covers one script, so each would otherwise take two batches of its own.
        let has_several =
            task.is_pipeline() && requests.iter().filter(|request| may_use_undeclared(request)).count() > 1;
        let dry_runs_left = if has_several { 1 } else { DRY_RUNS_MAX };

        LockPlan { task, requests, history, needed, precautions, dry_runs_left }
    }

    /// Returns the keys to lock in each namespace for the next attempt: all of them where that is needed or a
    /// precaution, and otherwise those that the task is known to use.
    pub(super) fn scopes(&self) -> Scopes {
        let mut scopes: Scopes =
            self.needed.union(&self.precautions).map(|namespace| (*namespace, Scope::All)).collect();
        self.task.for_each_key(|key| scopes.entry(key.namespace).or_default().insert(key.lock()));

        // A script may declare no keys, but its namespace must still be checked.
        for script in self.scripts() {
            scopes.entry(script.namespace).or_default();
        }
        scopes
    }

    /// Adapts the locks for the next attempt, after an evaluation was deferred without any effect. A task that keeps
    /// finding more keys, or needs all of them, then locks its whole namespace.
    pub(super) fn defer(&mut self, why: Deferral) {
        match why {
            // The batch had no room for the task, which says nothing about its keys.
            Deferral::Full => {}
            // A long task would hold a precautionary lock on all keys for all of its time.
            Deferral::Long => self.drop_precautions(),
            Deferral::MoreKeys(_) if self.dry_runs_left > 1 => {
                reach!("commit/keys-discovered");
                self.dry_runs_left -= 1;
            }
            Deferral::MoreKeys(namespace) => {
                self.precautions.insert(namespace);
                self.note_need_for_all_keys();
            }
            Deferral::AllKeys(namespace) => {
                self.needed.insert(namespace);
                self.note_need_for_all_keys();
            }
        }
    }

    /// Makes the next calls of the task's first script lock all keys from the start.
    fn note_need_for_all_keys(&self) {
        if let Some(script) = self.scripts().next() {
            self.history.note(script, Need::AllKeys);
        }
    }

    /// Notes that the group of `shards` has made a batch abort. Returns whether this task had asked for locks there. If
    /// it had done so only as a precaution, the next attempt does without the precautions.
    pub(super) fn fail_at(&mut self, shards: ShardRange) -> bool {
        let covers = |namespaces: &BTreeSet<NamespaceId>| {
            namespaces.iter().any(|namespace| namespace.id() == shards.first.namespace)
        };
        let is_precaution = covers(&self.precautions);
        let mut is_needed = covers(&self.needed);
        self.task.for_each_key(|key| is_needed |= shards.contains(key.shard));

        if is_precaution && !is_needed {
            self.drop_precautions();
        }
        is_needed || is_precaution
    }

    fn drop_precautions(&mut self) {
        self.precautions.clear();
        self.dry_runs_left = DRY_RUNS_MAX;
    }

    fn scripts(&self) -> impl Iterator<Item = &Request<'p>> {
        self.requests.iter().filter(|request| may_use_undeclared(request))
    }
}
