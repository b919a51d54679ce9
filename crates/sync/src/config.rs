//! The settings of a replica. Each is a plain number with its unit in its name.

use crate::mutations::Rule;
use crate::types::SERIAL_MAX;

/// The limits and timeouts of one replica. All members of a group should use the same values, but safety does
/// not depend on that.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// The maximum number of log items in flight to one follower. A follower that reaches this limit is
    /// switched from normal replication to catch-up.
    pub window_items: usize,
    /// The number of items kept in memory below the commit index, to fill small gaps and to serve follower
    /// reads.
    pub retain_items: usize,
    /// The number of keys in the leader's items above which it retains fewer than `retain_items`. A key takes
    /// about 60 bytes, and one item can have thousands.
    pub retain_keys: usize,
    /// The number of data connections between two nodes. An item may be sent over any of them.
    pub lanes: u8,
    /// How long a leader-elect that has the log tails of a majority waits for those of the remaining members.
    pub gather_grace_micros: u64,
    /// How long to wait for a reply before a message is resent.
    pub resend_micros: u64,
    /// The interval between separate commit index messages while items, which also carry the commit index,
    /// are in flight.
    pub commit_index_micros: u64,
    /// How long the shard must have had no item in flight before the leader sends the latest commit index in
    /// a separate message.
    pub settled_micros: u64,
    /// The interval at which an advancing applied index is persisted.
    pub applied_micros: u64,
    /// How long a nominated replica may take to become leader before it notifies the control plane.
    pub manage_micros: u64,
    /// How long a leader may have pending items without committing any before it asks to be replaced.
    pub stall_micros: u64,
    /// The minimum time between two requests to the control plane.
    pub ask_micros: u64,
    /// How long a follower lets a read wait for a missing item before it forwards the read to the leader.
    pub read_wait_micros: u64,
    /// The maximum number of reads waiting at one replica.
    pub reads_waiting_max: usize,
    /// A replica that lacks at most this many log items receives them individually, rather than as a delta of
    /// changed keys.
    pub small_gap_items: u64,
    /// The maximum number of pieces (chunks of data) in flight in one transfer between replicas.
    pub piece_credit: u64,
    /// The maximum number of data transfers to other replicas that one replica serves concurrently.
    pub transfers_served_max: usize,
    /// The highest serial that may be assigned in one epoch.
    pub serial_max: u64,
    /// How far the shard's time may be ahead of the leader's wall clock, in milliseconds: the maximum skew
    /// between two correct clocks. A larger lead means that a clock was wrong, and the shard's time is set
    /// back to the wall clock.
    pub time_lead_ms: u64,
    /// The protocol rules that are disabled, to show that the tests detect their absence.
    #[cfg(feature = "mutations")]
    pub mutations: crate::mutations::Mutations,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            window_items: 4096,
            retain_items: 1024,
            retain_keys: 16_384,
            lanes: 2,
            gather_grace_micros: 20_000,
            resend_micros: 100_000,
            commit_index_micros: 100_000,
            settled_micros: 5_000,
            applied_micros: 50_000,
            manage_micros: 2_000_000,
            stall_micros: 2_000_000,
            ask_micros: 500_000,
            read_wait_micros: 50_000,
            reads_waiting_max: 65_536,
            small_gap_items: 1024,
            piece_credit: 4,
            transfers_served_max: 4,
            serial_max: SERIAL_MAX,
            time_lead_ms: 1000,
            #[cfg(feature = "mutations")]
            mutations: crate::mutations::Mutations::default(),
        }
    }
}

impl Config {
    /// Returns the shard's next time, given its previous time `last` and the wall clock `wall`, both in
    /// milliseconds. The time does not decrease unless `last` is ahead of `wall` by more than `time_lead_ms`.
    pub(crate) const fn shard_time(&self, last: u64, wall: u64) -> u64 {
        let stays = last > wall && (last - wall <= self.time_lead_ms || !self.holds(Rule::TimeFollowsClock));
        if stays { last } else { wall }
    }

    /// Returns whether `rule` is enabled. Only tests with the `mutations` feature can disable a rule.
    #[cfg(feature = "mutations")]
    pub(crate) const fn holds(&self, rule: Rule) -> bool {
        self.mutations.holds(rule)
    }

    /// Returns whether a rule is enabled, which is always the case without the `mutations` feature.
    #[cfg(not(feature = "mutations"))]
    #[inline]
    #[expect(clippy::unused_self, reason = "the variant with the `mutations` feature uses `self`")]
    pub(crate) const fn holds(&self, _rule: Rule) -> bool {
        true
    }
}
