//! The ranks of some members that a run has passed in its sorted sets.

use crate::cache::ranks::SetId;
use hashbrown::HashMap;
use kvorum_model::Anchor;

/// The maximum number of anchors that a run remembers.
const ANCHORS_MAX: usize = 16_384;

/// Members with their ranks, in ascending order for each set.
#[derive(Default)]
pub(super) struct Anchors {
    sets: HashMap<SetId, Vec<Anchor>, foldhash::fast::FixedState>,
    count: usize,
}

impl Anchors {
    /// Returns the last remembered member that satisfies `is_before`, or else the start of the set.
    pub(super) fn last(&self, set: SetId, is_before: impl Fn(&Anchor) -> bool) -> Anchor {
        let known = self.sets.get(&set).map_or(&[][..], Vec::as_slice);
        known[..known.partition_point(is_before)].last().cloned().unwrap_or_default()
    }

    /// Remembers the member with the key suffix `rest` at `rank`, unless that rank is known or the limit is reached.
    pub(super) fn add(&mut self, set: SetId, rest: &[u8], rank: u64) {
        if self.count < ANCHORS_MAX {
            let known = self.sets.entry(set).or_default();
            if let Err(place) = known.binary_search_by_key(&rank, |(_, rank)| *rank) {
                known.insert(place, (rest.into(), rank));
                self.count += 1;
            }
        }
    }
}
