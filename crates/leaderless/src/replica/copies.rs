//! Samples with how many copies the entries of a replica were written.

use super::{LeaderlessReplica, Refusal, of_tag};
use kvorum_catalog::keys::KeyKind;
use kvorum_engine::{Direction, ScanLimit, Tree, View};
use std::ops::{Bound, ControlFlow};
use std::time::Duration;

/// The number of keys that are drawn, in equal parts from all shards.
const SAMPLE_KEYS: usize = 512;

/// The minimum interval between two samples.
const SAMPLE_EVERY: Duration = Duration::from_secs(10);

/// A random entry: with how many copies it was written, and its size.
#[derive(Clone, Copy)]
pub(crate) struct SampledEntry {
    pub(crate) copies: u8,
    pub(crate) bytes: u64,
}

/// Some random entries of a replica.
#[derive(Default)]
pub(super) struct CopiesSample {
    entries: Vec<SampledEntry>,
    /// The number of changes to the replica, and the monotonic time, when the keys were drawn.
    drawn_at: Option<(u64, Duration)>,
}

impl LeaderlessReplica {
    /// Returns some random entries. They are drawn again if the replica has changed, and
    /// the last sample is old or empty. `now` is the monotonic time. Blocks.
    pub(crate) fn sampled_entries(&self, now: Duration) -> Vec<SampledEntry> {
        let changes: u64 = (0..self.trees.len()).map(|index| self.changes(index as u16)).sum();
        let mut sample = self.copies_sample.lock();
        let is_due = sample.drawn_at.is_none_or(|(former_changes, time)| {
            former_changes != changes && (sample.entries.is_empty() || now >= time + SAMPLE_EVERY)
        });

        if is_due {
            sample.drawn_at = Some((changes, now));
            match self.draw_entries(changes) {
                // Among many deleted entries, the draws may find no key.
                Ok(entries) if entries.is_empty() => {}
                Ok(entries) => sample.entries = entries,
                Err(error) => tracing::debug!("cannot sample an available namespace: {error}"),
            }
        }
        sample.entries.clone()
    }

    /// Draws random keys from the shards in turn, at least one from each, and returns the number of copies and the size
    /// of their entries. A draw may find no key.
    fn draw_entries(&self, seed: u64) -> Result<Vec<SampledEntry>, Refusal> {
        let mut dice = fastrand::Rng::with_seed(seed);
        let mut random_below = |end| dice.u64(..end);
        let mut entries = Vec::new();

        for tree in self.trees.iter().cycle().take(SAMPLE_KEYS.max(self.trees.len())) {
            let drawn =
                tree.sample_key(KeyKind::User as u8, &View::newest(), &mut random_below, &mut |_, _| true)?;
            if let Some(key) = drawn {
                entries.extend(describe(tree, &key)?);
            }
        }
        Ok(entries)
    }
}

/// Describes the entry of a key of the tree, without reading a large value.
fn describe(tree: &Tree, key: &[u8]) -> Result<Option<SampledEntry>, Refusal> {
    let bounds = (Bound::Included(key), Bound::Included(key));
    let limit = ScanLimit { entries: u64::MAX, bytes: u64::MAX };
    let view = View::newest();

    let mut entry = None;
    tree.scan(bounds, &view, Direction::Forward, limit)?.visit_sizes(&mut |_, found, bytes| {
        let (copies, _is_shadow) = of_tag(found.tag);
        entry = Some(SampledEntry { copies, bytes });
        ControlFlow::Break(())
    })?;
    Ok(entry)
}
