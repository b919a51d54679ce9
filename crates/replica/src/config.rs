//! The limits and timeouts of a replica.

use crate::entry_cache::CachedBytes;
use crate::mutations::ReplicaRule;
use kvorum_sync::Config;

/// The upper bound on the bytes of values that a leader may have in flight and still accept another item.
pub const WINDOW_BYTES_MAX: usize = 64 << 20;

/// The upper bound on the bytes of values that a leader caches for resending.
const RECENT_BYTES_MAX: usize = 128 << 20;

/// The limit on the bytes of values that a replica buffers in memory while it adopts a new epoch. The limit
/// covers the items that a leader had in flight, and as many earlier ones that the other members did not yet
/// know to be committed.
pub const STAGED_BYTES_MAX: usize = 512 << 20;

/// The settings of a replica. Each number has its unit in its name. The settings in `core` should
/// be the same on all members.
#[derive(Debug, Clone)]
pub struct ReplicaConfig {
    /// The settings of the replication state machine (`kvorum-sync`).
    pub core: Config,
    /// The limit on the total size of the values in log items that are proposed but not yet committed. A
    /// leader that has reached it refuses proposals, except for a few small ones.
    pub window_bytes: usize,
    /// The limit on the item values cached for resending to members that lack them, including the items in
    /// flight.
    pub recent_bytes: usize,
    /// The part of `recent_bytes` that is in use. All replicas with a clone of these settings share that limit.
    pub cached_bytes: CachedBytes,
    /// The size of each piece (chunk) of a transfer between replicas, unless a single entry is larger.
    pub piece_bytes: usize,
    /// The limit on the values that are buffered in memory during the adoption of a new epoch. It is
    /// independent of this store's memory budget, because other members have already accepted these values.
    pub staged_bytes_max: usize,
    /// The tombstone grace period: tombstones are kept at least this long, unless all members are known to
    /// have them. A replica that was away for a shorter time can still receive the deletions.
    pub tombstone_micros: u64,
    /// How long the write that persists a new applied index may wait, so that it is synced together with
    /// other writes.
    pub lazy_micros: u64,
    /// The rules that are disabled, to show that the tests detect their absence.
    #[cfg(feature = "mutations")]
    pub mutations: crate::mutations::ReplicaMutations,
}

impl ReplicaConfig {
    /// Returns the limits for a store whose memory budget, across all its shards, is `memory_bytes`.
    pub fn for_memory(memory_bytes: u64) -> ReplicaConfig {
        let share = |part: u64, least: usize, most: usize| {
            usize::try_from(memory_bytes / part).unwrap_or(most).clamp(least, most)
        };
        ReplicaConfig {
            core: Config::default(),
            window_bytes: share(64, 1 << 20, WINDOW_BYTES_MAX),
            recent_bytes: share(32, 2 << 20, RECENT_BYTES_MAX),
            cached_bytes: CachedBytes::default(),
            piece_bytes: 256 << 10,
            staged_bytes_max: STAGED_BYTES_MAX,
            tombstone_micros: 600_000_000,
            lazy_micros: 200_000,
            #[cfg(feature = "mutations")]
            mutations: crate::mutations::ReplicaMutations::default(),
        }
    }

    /// Returns whether `rule` is enabled. Only tests with the `mutations` feature can disable a rule.
    #[cfg(feature = "mutations")]
    pub(super) const fn holds(&self, rule: ReplicaRule) -> bool {
        self.mutations.holds(rule)
    }

    /// Returns whether a rule is enabled, which is always the case without the `mutations` feature.
    #[cfg(not(feature = "mutations"))]
    #[inline]
    #[expect(clippy::unused_self, reason = "the variant with the `mutations` feature uses `self`")]
    pub(super) const fn holds(&self, _rule: ReplicaRule) -> bool {
        true
    }
}

impl Default for ReplicaConfig {
    fn default() -> Self {
        ReplicaConfig::for_memory(256 << 20)
    }
}
