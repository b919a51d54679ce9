//! Remembers the key ranges that a set of pending changes has emptied. Without them, each of many pops in a
//! transaction or script would read past the members that all earlier ones have deleted.

use super::TreeKey;
use std::sync::{Mutex, PoisonError};

/// The maximum number of ranges. The oldest is forgotten first.
const RANGES_MAX: usize = 16;

/// Ranges, from an inclusive to an exclusive key, in which no element exists once the changes are applied.
///
/// They are valid only on top of the state that was read together with the changes, so a copy starts empty.
#[derive(Debug, Default)]
pub(super) struct EmptyRanges(Mutex<Vec<(TreeKey, TreeKey)>>);

impl EmptyRanges {
    /// Narrows the bounds `low..high` of a scan, and returns them. If the scan would begin in a range that is known to
    /// hold no element, it begins at the far side of that range instead. A backward scan begins at `high`.
    pub(super) fn skip(&self, low: &TreeKey, high: &TreeKey, is_backward: bool) -> (TreeKey, TreeKey) {
        let ranges = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if is_backward {
            let lowest =
                ranges.iter().filter(|(from, to)| from < high && high <= to).map(|(from, _)| from).min();
            (low.clone(), lowest.unwrap_or(high).clone())
        } else {
            let highest = ranges.iter().filter(|(from, to)| from <= low && low < to).map(|(_, to)| to).max();
            (highest.unwrap_or(low).clone(), high.clone())
        }
    }

    /// Records that no element exists from `low` up to, but not including, `high`. Forgets the ranges that this one
    /// contains, and the oldest range if there are too many.
    pub(super) fn add(&self, low: TreeKey, high: TreeKey) {
        let mut ranges = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ranges.retain(|(from, to)| *from < low || high < *to);
        if ranges.len() >= RANGES_MAX {
            ranges.remove(0);
        }
        if low < high {
            ranges.push((low, high));
        }
    }

    /// Records that an element is written under `key`. Each range known to be empty that contains the key is split into
    /// the parts before and after it.
    pub(super) fn fill(&mut self, key: &TreeKey) {
        let ranges = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        if ranges.is_empty() {
            return;
        }

        let split: Vec<_> = ranges.extract_if(.., |(from, to)| *from <= *key && *key < *to).collect();
        for (from, to) in split {
            self.add(from, key.clone());
            self.add(successor(key.clone()), to);
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

/// Returns the lowest key that is greater than `key`.
pub(super) fn successor(mut key: TreeKey) -> TreeKey {
    key.push(0);
    key
}

impl Clone for EmptyRanges {
    fn clone(&self) -> EmptyRanges {
        EmptyRanges::default()
    }
}

/// The ranges are only a cache, so they never make two sets of changes differ.
impl PartialEq for EmptyRanges {
    fn eq(&self, _other: &EmptyRanges) -> bool {
        true
    }
}

impl Eq for EmptyRanges {}
