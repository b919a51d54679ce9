//! Combines leadership gains that happen at about the same time into one log line. After the failure of
//! another node there can be many.

use super::Cluster;
use kvorum_catalog::ShardId;
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// The maximum number of groups named in a line.
const NAMED_MAX: usize = 8;

/// The newly led groups that have not been logged yet.
#[derive(Default)]
pub(super) struct LedShards(Mutex<UnloggedShards>);

#[derive(Default)]
struct UnloggedShards {
    new: BTreeSet<ShardId>,
    /// The number of newly led replica groups that were waiting to be logged at the last check.
    seen: usize,
}

impl LedShards {
    pub(super) fn add(&self, shard: ShardId) {
        self.0.lock().new.insert(shard);
    }

    /// Takes the newly led replica groups for logging. Returns none if more were added since the last check,
    /// so that they end up in one line.
    fn take_if_unchanged(&self) -> BTreeSet<ShardId> {
        let mut led = self.0.lock();
        if led.seen != led.new.len() {
            led.seen = led.new.len();
            return BTreeSet::new();
        }

        led.seen = 0;
        std::mem::take(&mut led.new)
    }
}

impl Cluster {
    /// Logs which groups this node has begun to lead.
    pub(super) fn log_led_shards(&self) {
        let map = self.control.map();
        // Some of the groups may have been merged since.
        let led: BTreeSet<ShardId> =
            self.led.take_if_unchanged().into_iter().filter(|shard| map.groups.contains_key(shard)).collect();
        let names: Vec<_> = led.iter().take(NAMED_MAX).map(|shard| self.name_of_shard(*shard)).collect();
        let named = names.join(", ");

        match led.len() {
            0 => {}
            1 => tracing::info!(event = "leader_changed", shard = named, "leads the group {named} now"),
            all => {
                let rest = if all > NAMED_MAX { ", …" } else { "" };
                tracing::info!(
                    event = "leader_changed",
                    shard = named,
                    "leads {all} more groups now: {named}{rest}"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_added_in_quick_succession_are_reported_together() {
        let led = LedShards::default();
        let shard = |index| ShardId { namespace: 0, index };
        assert!(led.take_if_unchanged().is_empty());
        led.add(shard(1));
        assert!(led.take_if_unchanged().is_empty(), "more may come");
        led.add(shard(2));
        assert!(led.take_if_unchanged().is_empty(), "more came");
        assert_eq!(led.take_if_unchanged(), BTreeSet::from([shard(1), shard(2)]));
        assert!(led.take_if_unchanged().is_empty());
    }
}
