//! Keeps the [`Tally`] of one shard up to date. All keys are read once, from a snapshot. After that, only the keys that
//! differ between the last snapshot and the next are read, in both.

use super::changed_elements::ChangedElements;
use super::element_sizes::ElementSizes;
use super::scope::Scope;
use super::tally::Tally;
use super::walk::{Budget, KeyInfo, KeyLookup, Visitor, Walk};
use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::keys::user_key;
use kvorum_engine::{Baseline, Tree, View};
use kvorum_execute::LocalStore;
use std::ops::ControlFlow;
use std::time::Duration;

/// The maximum number of changed keys, which bounds their memory. With more, all keys are read again.
const CHANGED_KEYS_MAX: usize = 1 << 18;

/// A shard that has changed is counted from the beginning this often, which corrects for elements that have expired.
const RECOUNT_INTERVAL_MIN: Duration = Duration::from_secs(600);

/// The time between two such counts is at least this many times as long as the first has taken.
const RECOUNT_INTERVAL_FACTOR: u32 = 100;

pub(super) struct ShardCount {
    pub(super) tally: Tally,
    /// The state that the tally describes once the work is done.
    baseline: Baseline,
    /// The largest collections that have changed since all keys were read, in the same state.
    sizes: ElementSizes,
    work: Option<Work>,
    /// When the baseline was taken. This and the following times are on the monotonic clock.
    pub(super) taken_at: Duration,
    /// When all keys had been read, and how long that took.
    counted_at: Duration,
    count_took: Duration,
    has_changed: bool,
}

enum Work {
    All(Walk),
    Changes(Box<Changes>),
}

/// The keys that differ between two snapshots.
struct Changes {
    former: Baseline,
    former_sizes: ElementSizes,
    elements: ChangedElements,
    /// The tree keys that are left, in descending order.
    keys: Vec<Bytes>,
    /// Whether the last of them has been removed from the tally, and is to be added again.
    is_removed: bool,
    lookup: KeyLookup,
}

/// Adds the keys of a walk to a tally.
struct Adder<'a> {
    scope: &'a Scope,
    tally: &'a mut Tally,
}

impl Visitor for Adder<'_> {
    fn wants(&self, _key: &[u8], _has_expiry: bool) -> bool {
        true
    }

    fn visit(&mut self, key: &[u8], info: KeyInfo) -> ControlFlow<()> {
        self.tally.add(self.scope, key, info);
        ControlFlow::Continue(())
    }
}

impl ShardCount {
    /// Returns an empty count at a snapshot of the present. `advance` then reads all keys of that snapshot.
    pub(super) fn new(local: &LocalStore, scope: &Scope, tree: &Tree) -> ShardCount {
        let taken_at = local.clock.monotonic();
        ShardCount {
            tally: Tally::new(scope, local.time.now()),
            baseline: tree.baseline(&local.store.snapshot()),
            sizes: ElementSizes::default(),
            work: Some(Work::All(Walk::default())),
            taken_at,
            counted_at: taken_at,
            count_took: Duration::ZERO,
            has_changed: false,
        }
    }

    pub(super) fn is_reading_all(&self) -> bool {
        matches!(self.work, Some(Work::All(_)))
    }

    pub(super) fn has_work(&self) -> bool {
        self.work.is_some()
    }

    /// Returns whether it is time to read all keys again.
    pub(super) fn wants_recount(&self, now: Duration) -> bool {
        let age = now.saturating_sub(self.counted_at);
        let is_allowed = age >= self.count_took * RECOUNT_INTERVAL_FACTOR;
        let may_have_drifted = self.has_changed && age >= RECOUNT_INTERVAL_MIN;
        is_allowed && (self.tally.is_outdated() || may_have_drifted)
    }

    /// Takes a new snapshot, and lists the keys and elements that differ from the last one, for `advance` to apply to
    /// the tally. Returns `false` if the changes are unknown or too many, so that all keys must be read instead.
    /// Blocks.
    pub(super) fn begin_update(&mut self, local: &LocalStore, tree: &Tree) -> Result<bool> {
        debug_assert!(!self.has_work());
        self.taken_at = local.clock.monotonic();
        let snapshot = local.store.snapshot();
        let former = std::mem::replace(&mut self.baseline, tree.baseline(&snapshot));
        let Some(mut keys) = tree.changed_keys(&user_key(b""), &former, &snapshot, CHANGED_KEYS_MAX)? else {
            return Ok(false);
        };

        // `Changes::advance` takes the keys from the end.
        keys.reverse();
        self.has_changed |= !keys.is_empty();
        self.tally.pass_time(local.time.now());

        // Removing a key's former state from the tally needs the sizes that its collection had in the former snapshot.
        let former_sizes = self.sizes.clone();
        let elements = ChangedElements::between(tree, &former, &snapshot, &mut self.sizes)?;
        let changes =
            Changes { former, former_sizes, elements, keys, is_removed: false, lookup: KeyLookup::default() };
        self.work = Some(Work::Changes(Box::new(changes)));
        Ok(true)
    }

    /// Continues to bring the tally up to date with its snapshot, by reading either the changed keys or all keys, until
    /// that is done or the budget is used up. Blocks.
    pub(super) fn advance(
        &mut self,
        local: &LocalStore,
        scope: &Scope,
        tree: &Tree,
        budget: &mut Budget,
    ) -> Result<()> {
        let view = View::newest().of(self.baseline.snapshot());
        let tally = &mut self.tally;
        let is_done = match &mut self.work {
            None => true,
            Some(Work::Changes(changes)) => {
                changes.advance(scope, tree, &view, &mut self.sizes, tally, budget)?
            }
            Some(Work::All(walk)) => {
                let is_done =
                    walk.advance(tree, &view, tally.counted_from_ms(), budget, &mut Adder { scope, tally })?;
                // These times decide when all keys are read again.
                self.counted_at = local.clock.monotonic();
                self.count_took = self.counted_at.saturating_sub(self.taken_at);
                is_done
            }
        };

        if is_done {
            self.work = None;
        }
        Ok(())
    }
}

impl Changes {
    /// Updates `tally` for the changed keys, by removing each as it was in the former snapshot and adding it as it is
    /// in `current`. Returns `false` if the budget was used up before all were done. Blocks.
    fn advance(
        &mut self,
        scope: &Scope,
        tree: &Tree,
        current: &View<'_>,
        sizes: &mut ElementSizes,
        tally: &mut Tally,
        budget: &mut Budget,
    ) -> Result<bool> {
        let former = View::newest().of(self.former.snapshot());
        // The sizes of the large collections are brought up to date first, because the lookups below use them.
        if !self.elements.advance(tree, &former, current, sizes, budget)? {
            return Ok(false);
        }

        // Each key takes two passes: the first removes its former state, and the second (`is_removed`) adds the
        // current.
        while let Some(tree_key) = self.keys.last() {
            let (view, sizes) =
                if self.is_removed { (current, &mut *sizes) } else { (&former, &mut self.former_sizes) };
            let found = self.lookup.advance(tree, view, sizes, tree_key, tally.counted_from_ms(), budget)?;
            let ControlFlow::Break(info) = found else { return Ok(false) };

            if let Some(info) = info {
                // The first byte of a tree key marks it as a user key.
                if self.is_removed {
                    tally.add(scope, &tree_key[1..], info);
                } else {
                    tally.remove(scope, &tree_key[1..], info);
                }
            }

            if self.is_removed {
                self.keys.pop();
            }
            self.is_removed = !self.is_removed;
        }
        Ok(true)
    }
}
