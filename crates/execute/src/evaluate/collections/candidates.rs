//! Random members for pops in quick succession. One scan of a random window yields candidates for all of
//! them. Candidates are not kept up to date: each is looked up when it is used, and any member that still
//! exists is a correct result.

use super::elements::VisitSummary;
use super::window_scan::{READ_MEMBERS_MAX, WindowScan};
use crate::cache::candidates::{MEMBERS_MAX, Next};
use crate::evaluate::disk::cache_miss::Needs;
use crate::evaluate::site::Site;
use crate::evaluate::view::BufferView;
use kvorum_engine::{Cached, FoundKind, Tree};
use kvorum_model::{ElementRange, Stop, TreeKey, View, Window};
use std::ops::ControlFlow;

/// The maximum number of random ranges (windows) of a set that a pop scans, or waits for, before it searches
/// for a member itself. Each window is twice as wide as the previous one, or four times after a
/// wait, of which a request gets only a few.
const WINDOWS_MAX: usize = 6;

impl<S: Site> BufferView<'_, '_, S> {
    /// Returns the next random candidate for a pop from a large set. See [`kvorum_model::Hints::candidate`]. If the
    /// members that were read ahead are used up, it scans a random range of the set, which `window` chooses. `None` means
    /// that the pop must search for a member itself.
    pub(crate) fn next_candidate(
        &self,
        all: &ElementRange<'_>,
        window: Window<'_, '_>,
    ) -> Result<Option<TreeKey>, Stop> {
        if !self.is_write {
            return Ok(None);
        }
        let Some(tree) = self.site.tree(self.namespace, all.owner()) else { return Ok(None) };
        self.check_latched(all.owner())?;

        let (prefix, _) = all.bounds();
        let set = (tree.id(), prefix);
        let blocking_scans = self.fetched.window_scans;
        let mut reads = 0;
        loop {
            match self.local.candidates.next(set, self.now_ms) {
                Next::Key(key) if self.is_known_member(tree, all.owner(), &key) => return Ok(Some(key)),
                // Candidates are not kept up to date, so this one may have been removed.
                Next::Key(_) => {}
                // No candidates are left. Each further scan covers a range that is twice as wide, or four times as wide
                // if the request has had to wait for the previous one.
                Next::Read(members) if reads < WINDOWS_MAX => {
                    let (keys, summary) = self.read_candidates(tree, prefix, &window(members << reads))?;
                    // A member has a long name, which its key does not hold, so keys cannot serve as candidates.
                    if keys.is_empty() && summary.elements > 0 {
                        return Ok(None);
                    }
                    // The scan needs the disk or has met too many tombstones, so another thread must do it.
                    if keys.is_empty() && summary.cut.is_some() {
                        if blocking_scans >= WINDOWS_MAX {
                            return Ok(None);
                        }
                        return Err(self.stop_for_window_scan(
                            tree,
                            prefix,
                            &window(MEMBERS_MAX << (2 * blocking_scans)),
                        ));
                    }

                    self.local.candidates.keep(set, self.now_ms, keys);
                    reads += 1;
                }
                Next::Read(_) | Next::NoRecentPop => return Ok(None),
            }
        }
    }

    fn stop_for_window_scan(&self, tree: &Tree, prefix: &[u8], window: &ElementRange<'_>) -> Stop {
        let (low, high) = window.bounds();
        let tree = tree.clone();
        let seed = !self.seed();
        let scan = WindowScan { tree, prefix: prefix.into(), low: low.into(), high: high.into(), seed };
        self.stop_for(Needs::Window(Box::new(scan)))
    }

    /// Returns whether the member is known to exist without a disk read. The unstored writes of earlier commands take
    /// precedence over the tree.
    fn is_known_member(&self, tree: &Tree, owner: &[u8], key: &[u8]) -> bool {
        let changes = self.overlay.elements(self.namespace);
        match changes.and_then(|all| all.get(self.shard(owner), key)) {
            Some(change) => change.value.is_some(),
            None => {
                matches!(tree.version_to_write(key), Ok(Cached::Ready(Some(found))) if found.kind == FoundKind::Value)
            }
        }
    }

    /// Returns the in-memory members of a random range of a set, in random order. Returns none if a member
    /// has a long name, which is stored in its value. The members are returned as tree keys, which begin with the set's
    /// `prefix`, together with a summary that tells whether the scan has stopped early.
    fn read_candidates(
        &self,
        tree: &Tree,
        prefix: &[u8],
        window: &ElementRange<'_>,
    ) -> Result<(Vec<TreeKey>, VisitSummary), Stop> {
        let mut keys = Vec::new();
        let summary =
            self.visit_entries(tree, &window.clone().limit(READ_MEMBERS_MAX), &mut |rest, value| {
                if !value.is_empty() {
                    keys.clear();
                    return ControlFlow::Break(());
                }
                let mut key = TreeKey::from_slice(prefix);
                key.extend_from_slice(rest);
                keys.push(key);
                ControlFlow::Continue(())
            })?;

        fastrand::Rng::with_seed(!self.seed()).shuffle(&mut keys);
        Ok((keys, summary))
    }
}
