//! Settings of a replica: plain numbers, each with its unit in its name.

use crate::mutations::Rule;
use crate::types::SERIAL_MAX;

/// Limits and times of one replica. All members of a group should have the same ones; safety does not depend on it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// Items in flight to one follower; a follower with a full window is demoted to catch-up.
    pub window_items: usize,
    /// Items kept in memory below the commit index: small gaps are filled, and follower reads
    /// answered, from them.
    pub retain_items: usize,
    /// Data connections between two nodes; items travel over any of them.
    pub lanes: u8,
    /// How long a manager with a majority of answers waits for the rest.
    pub gather_grace_micros: u64,
    /// After how long without an answer a message is repeated.
    pub resend_micros: u64,
    /// How often the commit index is told by itself while items are in flight, which carry it too.
    pub commit_index_micros: u64,
    /// After how long without an item in flight the last commit index is told.
    pub settled_micros: u64,
    /// How often an applied index that moves is stored.
    pub applied_micros: u64,
    /// How long a manager may take to lead before it reports.
    pub manage_micros: u64,
    /// How long a leader may go without committing what is proposed before it asks to be replaced.
    pub stall_micros: u64,
    /// Least time between two requests to the control plane.
    pub ask_micros: u64,
    /// How long a follower holds a read for an item that it does not have yet, before it hands the read to the leader.
    pub read_wait_micros: u64,
    /// Reads waiting at one replica.
    pub reads_waiting_max: usize,
    /// A gap of at most this many items is filled item by item.
    pub small_gap_items: u64,
    /// Pieces that a receiver has in flight in one transfer.
    pub piece_credit: u64,
    /// Transfers that one replica serves at the same time.
    pub transfers_served_max: usize,
    /// The last serial given out in one epoch.
    pub serial_max: u64,
    /// How far the shard's time may be ahead of the leader's wall clock, in milliseconds: as much as two good clocks may differ. Further ahead, a
    /// clock was wrong, and the shard's time follows the clock back.
    pub time_lead_ms: u64,
    /// Rules switched off, to show that their absence is noticed.
    #[cfg(feature = "mutations")]
    pub mutations: crate::mutations::Mutations,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            window_items: 4096,
            retain_items: 1024,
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
    /// The time that follows on `last` when the wall clock says `wall`, both in milliseconds: it does not fall, unless it is further ahead than good
    /// clocks differ.
    pub(crate) const fn shard_time(&self, last: u64, wall: u64) -> u64 {
        let stays = last > wall && (last - wall <= self.time_lead_ms || !self.holds(Rule::TimeFollowsClock));
        if stays { last } else { wall }
    }

    /// Whether a rule holds: always, outside tests with the `mutations` feature.
    #[cfg(feature = "mutations")]
    pub(crate) const fn holds(&self, rule: Rule) -> bool {
        self.mutations.holds(rule)
    }

    /// Whether a rule holds: always, outside tests with the `mutations` feature.
    #[cfg(not(feature = "mutations"))]
    #[inline]
    #[expect(clippy::unused_self, reason = "this build asks its settings")]
    pub(crate) const fn holds(&self, _rule: Rule) -> bool {
        true
    }
}
