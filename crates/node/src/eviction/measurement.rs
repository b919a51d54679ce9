//! Measures the live keys of a namespace on this node, by bringing the count of each shard up to date.

use super::scope::Scope;
use super::shard_count::ShardCount;
use super::victims::Victims;
use super::walk::Budget;
use kvorum_catalog::{Result, ShardId};
use kvorum_execute::LocalStore;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// While other shards are read in full, a count is updated at this interval. Its changes would otherwise become too
/// many, and its snapshot would keep compaction from freeing space.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// The sizes that a measurement has found, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Sizes {
    /// All keys of the shards that this node stores, except the oversized ones.
    pub(super) all: u64,
    /// Those of them that the policy may evict.
    pub(super) evictable: u64,
    /// The evictable keys of the shards that this node leads.
    pub(super) led_evictable: u64,
    /// The oversized keys of the shards that this node leads. No other key has to make room for them.
    pub(super) led_oversized: u64,
}

/// The counts of a namespace's shards. They are valid for one policy and one limit.
#[derive(Default)]
pub(super) struct Counts {
    of_shards: BTreeMap<ShardId, ShardCount>,
    /// The shards whose counts must be updated before the current measurement is complete.
    outdated: BTreeSet<ShardId>,
}

impl Counts {
    /// Begins a measurement, by marking the counts of all shards in `scope` as outdated. Discards the counts of other
    /// shards, and those that an abandoned measurement has left unfinished. Of the shards whose periodic recount is
    /// due, only one is read in full.
    pub(super) fn begin_measurement(&mut self, local: &LocalStore, scope: &Scope) {
        self.outdated = scope.shards.iter().map(|shard| shard.id).collect();
        self.of_shards.retain(|id, count| self.outdated.contains(id) && !count.has_work());

        let now = local.clock.monotonic();
        // A shard without a count is read in full.
        if let Some((&id, _)) = self.of_shards.iter().find(|(_, count)| count.wants_recount(now)) {
            self.of_shards.remove(&id);
        }
    }

    /// Does one step of the measurement, and returns whether it is complete. Blocks.
    ///
    /// # Errors
    /// Fails if the store cannot be read. The counts are invalid then.
    pub(super) fn advance(&mut self, local: &LocalStore, scope: &Scope) -> Result<bool> {
        let are_all_counted = self.count_new_shards(local, scope)?;

        let mut budget = Budget::of_step();
        let now = local.clock.monotonic();
        let mut counted: Vec<_> =
            self.of_shards.iter().filter(|(_, count)| !count.is_reading_all()).collect();
        // Unfinished updates come first, and then the oldest counts.
        counted.sort_by_key(|(_, count)| (!count.has_work(), count.taken_at));

        // While new shards are still being read in full, the other counts are only kept from falling far behind. After
        // that, each gets its final update.
        let is_due = |(id, count): &(&ShardId, &ShardCount)| {
            if count.has_work() {
                return true;
            }
            if are_all_counted { self.outdated.contains(id) } else { count.taken_at + UPDATE_INTERVAL <= now }
        };
        let due: Vec<_> = counted.into_iter().filter(is_due).map(|(id, _)| *id).collect();

        for id in due {
            if !budget.is_used_up() {
                self.update(local, scope, id, are_all_counted, &mut budget)?;
            }
        }

        Ok(self.outdated.is_empty() && self.of_shards.values().all(|count| !count.has_work()))
    }

    /// Reads all keys of the shards without a count, one shard at a time, until the budget of a step is used up.
    /// Returns whether all shards have been read. Shards without a tree are left out of the measurement.
    fn count_new_shards(&mut self, local: &LocalStore, scope: &Scope) -> Result<bool> {
        let mut budget = Budget::of_step();
        for shard in &scope.shards {
            let Some(tree) = local.tree(shard.id) else {
                self.of_shards.remove(&shard.id);
                self.outdated.remove(&shard.id);
                continue;
            };

            let count = self.of_shards.entry(shard.id).or_insert_with(|| ShardCount::new(local, scope, tree));
            if count.is_reading_all() {
                count.advance(local, scope, tree, &mut budget)?;
                if count.is_reading_all() {
                    return Ok(false);
                }
            }
        }

        Ok(true)
    }

    /// Continues or begins the update of a count. `is_final` means that the measurement needs no later one.
    fn update(
        &mut self,
        local: &LocalStore,
        scope: &Scope,
        id: ShardId,
        is_final: bool,
        budget: &mut Budget,
    ) -> Result<()> {
        let (Some(count), Some(tree)) = (self.of_shards.get_mut(&id), local.tree(id)) else { return Ok(()) };

        if !count.has_work() {
            // If the changes are unknown or too many, all keys are read again. That still counts as this update, so a
            // shard that changes faster than it can be updated is read only once more for this measurement.
            let has_found_changes = count.begin_update(local, tree)?;
            if !has_found_changes {
                *count = ShardCount::new(local, scope, tree);
            }
            if is_final {
                self.outdated.remove(&id);
            }
        }

        count.advance(local, scope, tree, budget)
    }

    /// Returns the counts, each with whether this node leads its shard.
    fn of_scope<'c>(&'c self, scope: &'c Scope) -> impl Iterator<Item = (&'c ShardCount, bool)> {
        scope
            .shards
            .iter()
            .filter_map(|shard| Some((self.of_shards.get(&shard.id)?, shard.led_group.is_some())))
    }

    /// Adds up the sizes of the counted shards: of all that this node stores, and of those that it leads.
    pub(super) fn sizes(&self, scope: &Scope) -> Sizes {
        let mut sizes = Sizes::default();
        for (count, is_led) in self.of_scope(scope) {
            let size = count.tally.size();
            sizes.all += size.all;
            sizes.evictable += size.evictable;
            if is_led {
                sizes.led_evictable += size.evictable;
                sizes.led_oversized += count.tally.oversized().map(|(_, info)| info.bytes).sum::<u64>();
            }
        }

        sizes
    }

    /// Returns the keys of led shards that would not fit even into the empty cache.
    pub(super) fn oversized(&self, scope: &Scope) -> Vec<Victims> {
        let led = self.of_scope(scope).filter(|(_, is_led)| *is_led);
        let keys = led.flat_map(|(count, _)| count.tally.oversized());
        keys.map(|(key, info)| Victims::oversized(scope, key, info)).collect()
    }

    /// Returns the idle time in milliseconds that the given fraction of the evictable keys of led shards has reached.
    pub(super) fn idle_ms_of(&self, local: &LocalStore, scope: &Scope, fraction: f64) -> u32 {
        let last_uses = &local.namespaces.last_uses;
        let now_ms = local.time.now();
        let sample =
            self.of_scope(scope).filter(|(_, is_led)| *is_led).flat_map(|(count, _)| count.tally.sample());
        // Each sampled key becomes its idle time and the number of keys that it stands for, with the idlest first.
        let mut sample: Vec<_> = sample.map(|(hash, keys)| (last_uses.idle_ms(hash, now_ms), keys)).collect();
        sample.sort_unstable_by(|one, other| other.cmp(one));

        let mut keys_left = sample.iter().map(|(_, keys)| *keys as f64).sum::<f64>() * fraction;
        let reached = sample.iter().find(|(_, keys)| {
            keys_left -= *keys as f64;
            keys_left < 0.0
        });
        reached.or(sample.last()).map_or(0, |(idle_ms, _)| *idle_ms)
    }
}

#[cfg(test)]
mod tests;
