//! Measures the live keys of a namespace on this node, and samples how long they have been idle.

use super::scope::Scope;
use super::victims::Victims;
use super::walk::{Budget, KeyInfo, Visitor, Walk};
use crate::local_store::LocalStore;
use kvorum_catalog::Result;
use std::ops::ControlFlow;

/// The maximum number of idle times in a sample.
const SAMPLES_MAX: usize = 2048;

/// The sizes that a measurement has found, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sizes {
    /// All keys of the shards that this node stores.
    pub(super) all: u64,
    /// Those of them that the policy may evict.
    pub(super) evictable: u64,
    /// The evictable keys of the shards that this node leads.
    pub(super) led_evictable: u64,
}

/// A measurement in progress.
#[derive(Default)]
pub(super) struct Measurement {
    /// The index of the current shard in the scope.
    shard: usize,
    walk: Walk,
    pub(super) sizes: Sizes,
    pub(super) idle_times: IdleSample,
    /// A key of a led shard that would not fit even into the empty cache.
    pub(super) oversized: Option<Victims>,
}

impl Measurement {
    /// Does one step of the work, and returns whether the measurement is complete. Blocks.
    pub(super) fn advance(&mut self, local: &LocalStore, scope: &Scope) -> Result<bool> {
        let (mut budget, now_ms) = (Budget::of_step(), local.time.now());
        while let Some(shard) = scope.shards.get(self.shard) {
            let idle_ms = |key: &[u8]| local.namespaces.last_uses.idle_ms(shard.id.namespace, key, now_ms);
            let mut counter = Counter {
                scope,
                is_led: shard.led_group.is_some(),
                idle_ms: &idle_ms,
                sizes: &mut self.sizes,
                idle_times: &mut self.idle_times,
                oversized: &mut self.oversized,
            };
            if let Some(tree) = local.tree(shard.id)
                && !self.walk.advance(tree, now_ms, &mut budget, &mut counter)?
            {
                return Ok(false);
            }
            (self.shard, self.walk) = (self.shard + 1, Walk::default());
        }
        Ok(true)
    }
}

/// Adds the keys of one shard to a measurement.
struct Counter<'c> {
    scope: &'c Scope,
    is_led: bool,
    idle_ms: &'c dyn Fn(&[u8]) -> u32,
    sizes: &'c mut Sizes,
    idle_times: &'c mut IdleSample,
    oversized: &'c mut Option<Victims>,
}

impl Visitor for Counter<'_> {
    fn wants(&self, _key: &[u8], _has_expiry: bool) -> bool {
        true
    }

    fn visit(&mut self, key: &[u8], info: KeyInfo) -> ControlFlow<()> {
        if self.scope.may_evict(info.has_expiry) && info.bytes > self.scope.target_bytes() {
            if !self.is_led {
                // Its leader evicts it, so other keys need not make room for it.
                return ControlFlow::Continue(());
            }
            *self.oversized = Some(Victims::one(self.scope, key, info));
        }
        self.sizes.all += info.bytes;
        if self.scope.may_evict(info.has_expiry) {
            self.sizes.evictable += info.bytes;
            if self.is_led {
                self.sizes.led_evictable += info.bytes;
                self.idle_times.offer(|| (self.idle_ms)(key));
            }
        }
        ControlFlow::Continue(())
    }
}

/// The idle times of evenly spaced keys, in milliseconds.
#[derive(Default)]
pub(super) struct IdleSample {
    times: Vec<u32>,
    offered: u64,
    /// The sample has one in `2^halvings` keys.
    halvings: u32,
}

impl IdleSample {
    fn offer(&mut self, idle_ms: impl FnOnce() -> u32) {
        if self.offered.trailing_zeros() >= self.halvings {
            self.times.push(idle_ms());
        }
        self.offered += 1;
        if self.times.len() == SAMPLES_MAX {
            self.times = self.times.iter().copied().step_by(2).collect();
            self.halvings += 1;
        }
    }

    /// Returns the idle time that the given fraction of the keys has reached.
    pub(super) fn reached_by(&mut self, fraction: f64) -> u32 {
        self.times.sort_unstable_by(|one, other| other.cmp(one));
        let index = (self.times.len() as f64 * fraction) as usize;
        self.times.get(index).or(self.times.last()).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_is_bounded_and_represents_all_keys() {
        let mut sample = IdleSample::default();
        (0..1_000_000).for_each(|idle_ms| sample.offer(|| idle_ms));
        assert!(sample.times.len() < SAMPLES_MAX);
        assert!(sample.reached_by(0.25).abs_diff(750_000) < 2_000);
        assert_eq!(sample.reached_by(3.0), 0);
    }
}
