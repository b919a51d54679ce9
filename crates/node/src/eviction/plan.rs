//! Decides from a measurement how much this node evicts, and how much it may write until the next one.
//!
//! The leaders of a namespace do not coordinate. Each measures its own replicas, takes its part of the free
//! space and evicts its part of the excess. Between measurements it accounts only for its own writes and
//! evictions, so no leader makes up for another one that is slow.

use super::measurement::Sizes;
use super::scope::Scope;

/// The least fraction of the evictable keys among which victims are chosen, starting with the idlest. A smaller
/// one would follow the order of use more closely, but the search would read more keys for each victim.
const CANDIDATES_FRACTION_MIN: f64 = 0.25;

/// Nothing is evicted while the data fits into `max-size`. So that writers need not wait for each eviction, they may
/// exceed it by this fraction, as far as evictions can make up for that.
const HEADROOM_FRACTION: f64 = 0.1;

/// The consequences of a measurement for this node. All sizes are in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Plan {
    /// The size of one copy of the whole namespace.
    pub(super) total: u64,
    /// How much may be written before writers wait. Negative if the namespace is over its limit.
    pub(super) balance: i64,
    /// How much is to be evicted now, in addition to the oversized keys.
    pub(super) excess: u64,
    /// The fraction of the evictable keys among which victims are chosen.
    pub(super) candidates_fraction: f64,
    /// The balance below which the next measurement begins.
    pub(super) measure_below: i64,
}

impl Plan {
    /// Derives this node's plan from the `sizes` of its own shards. It extrapolates the size of the whole namespace,
    /// and takes a share of the free space, and of the excess over `max-size`, that corresponds to the shards that
    /// it leads.
    pub(super) fn of(scope: &Scope, sizes: Sizes) -> Plan {
        let ratio = |part: f64, whole: f64| if whole > 0.0 { part / whole } else { 0.0 };

        // The shards that this node does not store are assumed to be like those that it does.
        let stored_part = ratio(scope.shards.len() as f64, f64::from(scope.all_shards));
        let total = ratio(sizes.all as f64, stored_part);
        let bytes_max = scope.bytes_max as f64;
        let headroom = (bytes_max * HEADROOM_FRACTION).min(ratio(sizes.evictable as f64, stored_part));
        let limit = bytes_max + headroom;

        // `evicted_part` is this node's share of all evictions, and `written_part` its share of all writes.
        let evicted_part = ratio(sizes.led_evictable as f64, sizes.evictable as f64) * stored_part;
        let written_part = match scope.led_shards() {
            // This node only coordinates transactions across groups, whose leaders charge them again.
            0 => 1.0,
            led => ratio(led as f64, f64::from(scope.all_shards)).max(evicted_part),
        };

        // The balance is what this node may still write. Above the limit, it is negative by as much as this node's own
        // evictions can make up for.
        let is_own_debt = total > limit && sizes.evictable > 0;
        let balance = (limit - total) * if is_own_debt { evicted_part } else { written_part };
        let excess = (total - bytes_max).max(0.0) * evicted_part;

        Plan {
            // Oversized keys would not fit even into the empty cache. They take space until they are evicted, but no
            // other key has to make room for them, so they are not part of the excess.
            total: total as u64 + sizes.led_oversized,
            balance: (balance - sizes.led_oversized as f64) as i64,
            excess: excess as u64,
            candidates_fraction: candidates_fraction(ratio(excess, sizes.led_evictable as f64)),
            // Measure again when half of the space that is free after the eviction has been used.
            measure_below: ((balance + excess) / 2.0).max(0.0) as i64,
        }
    }
}

/// Returns the fraction of the evictable keys among which `victims_fraction` of them are chosen.
///
/// A surplus of candidates lets one search find enough although some are used meanwhile. But victims are taken from
/// the candidates in key order, so the more recently used half of the keys that can stay must not be among them.
fn candidates_fraction(victims_fraction: f64) -> f64 {
    let staying_fraction = (1.0 - victims_fraction).max(0.0);
    let surplus = victims_fraction.min(staying_fraction / 2.0);
    (victims_fraction + surplus).max(CANDIDATES_FRACTION_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::eviction::scope::LocalShard;
    use kvorum_catalog::eviction::Eviction;
    use kvorum_catalog::namespace::NamespaceId;
    use kvorum_catalog::testing::shard_id;

    /// Returns the balance and the excess of a node in a namespace of four shards and 1,000 bytes.
    fn plan(stored: u16, led: u16, all: u64, led_evictable: u64) -> (i64, u64) {
        let shard = |index| LocalShard { id: shard_id(index), led_group: (index < led).then_some(index) };
        let shards = (0..stored).map(shard).collect();
        let scope = Scope {
            namespace: NamespaceId::ZERO,
            policy: Eviction::AllKeysLru,
            bytes_max: 1000,
            all_shards: 4,
            shards,
        };
        let plan = Plan::of(&scope, Sizes { all, evictable: all, led_evictable, led_oversized: 0 });
        (plan.balance, plan.excess)
    }

    #[test]
    fn a_single_leader_evicts_down_to_the_limit() {
        assert_eq!(plan(4, 4, 1000, 1000), (100, 0));
        assert_eq!(plan(4, 4, 1060, 1060), (40, 60));
        assert_eq!(plan(4, 4, 3100, 3100), (-2000, 2100));
    }

    #[test]
    fn leaders_divide_the_free_space_and_the_excess() {
        assert_eq!(plan(4, 1, 1060, 265), (10, 15));
        assert_eq!(plan(2, 1, 530, 265), (10, 15), "half of the shards are on other nodes");
        assert_eq!(plan(4, 1, 1060, 1060), (40, 60), "all keys are in this leader's shard");
        assert_eq!(plan(4, 3, 1200, 0), (0, 0), "all keys are in another leader's shard");
        assert_eq!(plan(4, 0, 1060, 0), (40, 0), "a follower");
        assert_eq!(plan(0, 0, 0, 0), (1000, 0), "a node without replicas");
    }
}
