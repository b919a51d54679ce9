//! Decides which tree is compacted next. Several threads may do that at once, and each tree has at most one compaction.
//!
//! Without a backlog, the trees are searched in turn. With one, a deep level 0 is merged within itself, which is cheap, and
//! only the tree with the most waiting data is merged downwards. Trees that are written to evenly would otherwise all need
//! their expensive merge at the same time, and the rate of writes would swing between that phase and the cheap one.

use super::job::{Job, Outcome};
use super::strategy::Aim;
use crate::error::{Error, Result};
use crate::store::Shared;
use crate::tree::TreeState;
use crate::types::TreeId;
use parking_lot::Mutex;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// After this many urgent compactions, the search through all trees has a turn, so that their garbage is removed under any
/// load.
const URGENT_TURNS_MAX: u32 = 3;

impl Shared {
    /// Runs one compaction if a tree needs it and the rate limit allows it. Trees with a backlog come first, but
    /// after `URGENT_TURNS_MAX` of those the others get a turn. Returns whether there may be more to do.
    pub(crate) fn compact_some(&self) -> Result<bool> {
        if !self.may_compact_now()? {
            return Ok(false);
        }

        let mut rotation = self.compactions.rotation.lock();
        let idle = rotation.is_quiet(self.published.load(Acquire), self.parts.clock.monotonic());
        let is_turn_of_others = rotation.urgent_turns >= URGENT_TURNS_MAX;
        drop(rotation);

        // Under a large backlog, only the most urgent trees move data down. The others merely have their garbage
        // removed.
        let aim = if self.compactions.backlog.is_large() { Aim::Garbage } else { Aim::Any };
        let job = Job { idle, aim, waits: false };
        if is_turn_of_others {
            return Ok(self.compact_in_turn(job)? || self.compact_most_urgent()?);
        }
        Ok(self.compact_most_urgent()? || self.compact_in_turn(job)?)
    }

    /// Like [`Shared::compact_some`], but only for trees with a large backlog. Further threads are worth their CPU time
    /// only for those.
    pub(crate) fn help_compacting(&self) -> Result<bool> {
        Ok(self.may_compact_now()? && self.compact_most_urgent()?)
    }

    /// Like [`Shared::compact_some`], but also runs compactions that are not urgent, and waits for those of other threads.
    pub(crate) fn settle_some(&self) -> Result<bool> {
        let _hurry = self.compactions.hurry.register_waiter();
        self.compact_in_turn(Job { idle: true, aim: Aim::Any, waits: true })
    }

    /// Runs one compaction in the tree with the most urgent backlog that no other thread is compacting. Returns
    /// whether there was one.
    fn compact_most_urgent(&self) -> Result<bool> {
        // Merging a backlog downwards takes one of these permits. A thread without one only keeps level 0 shallow
        // while the backlog is large.
        let long_merge = self.compactions.long_merges.iter().find_map(Mutex::try_lock);
        // The other threads, and a caller of `Store::compact`, may be busy with the first of these.
        let count = self.jobs + 1;
        let is_last_free_thread = long_merge.is_none();
        let urgent = self.compactions.backlog.most_urgent(count, is_last_free_thread);

        let jobs = urgent.into_iter().filter_map(|(id, aim)| {
            let tree = self.trees.read().by_id.get(&id).cloned()?;
            Some((tree, Job { idle: false, aim, waits: false }))
        });
        self.compact_first_of(jobs, |_| self.compactions.rotation.lock().urgent_turns += 1)
    }

    /// Runs one compaction in the next tree that needs it, searching all trees round-robin from the one after the
    /// last that had its turn. Returns whether there was one.
    fn compact_in_turn(&self, job: Job) -> Result<bool> {
        let mut rotation = self.compactions.rotation.lock();
        rotation.urgent_turns = 0;
        let start = rotation.last_tree;
        drop(rotation);

        let after =
            |id: TreeId| std::iter::successors(self.tree_after(Bound::Excluded(id)), self.next_tree());
        let from_first = std::iter::successors(self.tree_after(Bound::Unbounded), self.next_tree());
        let trees = after(start).chain(from_first.take_while(|tree| tree.id <= start));
        let jobs = trees.map(|tree| {
            // A tree whose last compaction has failed is never urgent, so this is its only chance to move data down.
            let is_retried = job.aim == Aim::Garbage && self.compactions.backlog.has_failed(tree.id);
            (tree, if is_retried { Job { aim: Aim::Any, ..job } } else { job })
        });
        self.compact_first_of(jobs, |tree| self.compactions.rotation.lock().last_tree = tree)
    }

    fn next_tree(&self) -> impl Fn(&Arc<TreeState>) -> Option<Arc<TreeState>> {
        |tree| self.tree_after(Bound::Excluded(tree.id))
    }

    fn tree_after(&self, bound: Bound<TreeId>) -> Option<Arc<TreeState>> {
        let trees = self.trees.read();
        trees.by_id.range((bound, Bound::Unbounded)).next().map(|(_, tree)| Arc::clone(tree))
    }

    /// Runs one compaction in the first of these trees that needs it, and passes that tree to `had_turn`, also if the
    /// compaction fails. Returns whether there was one. A lack of disk space is an error only if no other tree could be
    /// compacted.
    fn compact_first_of(
        &self,
        jobs: impl Iterator<Item = (Arc<TreeState>, Job)>,
        had_turn: impl FnOnce(TreeId),
    ) -> Result<bool> {
        let mut disk_full = None;
        for (tree, job) in jobs {
            match self.compact_unless_busy(&tree, job) {
                Ok(Outcome::NotNeeded | Outcome::Postponed) => {}
                // The disk is too full to compact this tree. Try the others, whose compactions may need less
                // space and free some.
                Err(error) if error.is_full() => {
                    // Request the release of the ballast file, which holds disk space for emergencies.
                    self.ballast.want_after(&error);
                    disk_full = Some(error);
                }
                outcome => {
                    had_turn(tree.id);
                    return outcome.map(|_| true);
                }
            }
        }
        match disk_full {
            Some(error) => Err(error),
            None => Ok(false),
        }
    }

    /// Runs one compaction in a tree if it needs one, and updates the backlog with the result. Returns `Postponed` if
    /// another thread is compacting the tree and `job` does not wait.
    fn compact_unless_busy(&self, tree: &TreeState, job: Job) -> Result<Outcome> {
        let state = if job.waits { Some(tree.compactions.lock()) } else { tree.compactions.try_lock() };
        let Some(mut state) = state else { return Ok(Outcome::Postponed) };

        let outcome = self.compact_tree(&mut state, tree, job);
        let has_failed = match &outcome {
            // Nothing was done, so the backlog is unchanged.
            Ok(Outcome::NotNeeded | Outcome::Postponed) => return outcome,
            // Being interrupted because the store closes is not a failure of the tree.
            Ok(Outcome::Compacted) | Err(Error::Closed) => false,
            Err(_) => true,
        };
        self.note_outcome(tree, has_failed);
        outcome
    }
}
