//! Samples with how many copies the entries of a replica were written.

use super::{LeaderlessReplica, Refusal, of_tag};
use kvorum_catalog::keys::KeyKind;
use kvorum_engine::View;
use std::time::Duration;

/// The number of keys that are drawn, in equal parts from all shards.
const SAMPLE_KEYS: usize = 128;

/// The minimum interval between two samples.
const SAMPLE_EVERY: Duration = Duration::from_secs(10);

/// The number of copies of some random keys.
#[derive(Default)]
pub(super) struct CopiesSample {
    copies: Vec<u8>,
    /// The number of changes to the replica, and the monotonic time, when the keys were drawn.
    drawn_at: Option<(u64, Duration)>,
}

impl LeaderlessReplica {
    /// Returns the number of copies (`from`) of some random keys. They are drawn again if the replica has changed, and
    /// the last sample is old or empty. `now` is the monotonic time. Blocks.
    pub(crate) fn sampled_copies(&self, now: Duration) -> Vec<u8> {
        let changes: u64 = (0..self.trees.len()).map(|index| self.changes(index as u16)).sum();
        let mut sample = self.copies_sample.lock();
        let is_due = sample.drawn_at.is_none_or(|(former_changes, time)| {
            former_changes != changes && (sample.copies.is_empty() || now >= time + SAMPLE_EVERY)
        });

        if is_due {
            sample.drawn_at = Some((changes, now));
            match self.draw_copies(changes) {
                // Among many deleted entries, the draws may find no key.
                Ok(copies) if copies.is_empty() => {}
                Ok(copies) => sample.copies = copies,
                Err(error) => tracing::debug!("cannot sample an available namespace: {error}"),
            }
        }
        sample.copies.clone()
    }

    fn draw_copies(&self, seed: u64) -> Result<Vec<u8>, Refusal> {
        let mut dice = fastrand::Rng::with_seed(seed);
        let mut copies = Vec::new();

        for tree in self.trees.iter().cycle().take(SAMPLE_KEYS.max(self.trees.len())) {
            tree.sample_key(
                KeyKind::User as u8,
                &View::newest(),
                &mut |end| dice.u64(..end),
                &mut |_, found| {
                    let (from, _) = of_tag(found.tag);
                    copies.push(from);
                    true
                },
            )?;
        }
        Ok(copies)
    }
}
