//! Determines up to which time tombstones may be purged. Invariant: no running node can bring back a deleted
//! entry, whatever its clock says and whichever nodes it can reach.

use super::mutations::{Mutation, has_test_mutation};
use kvorum_sync::StoreId;
use std::collections::{BTreeMap, BTreeSet};

/// The granularity of the time up to which tombstones may be purged. That time is rounded down to a multiple
/// of at most this value, so that replicas usually purge the same tombstones.
const FLOOR_STEP_MS: u64 = 60_000;

/// The minimum timeout before a node counts as unresponsive or considers its own lease expired, however short
/// the grace period is. Heartbeats are sent only every 30 seconds.
const TIMEOUT_MS_MIN: u64 = 60_000;

/// The last heartbeat of each peer, per namespace.
#[derive(Debug, Default)]
pub(super) struct PeerHeartbeats(BTreeMap<(u16, StoreId), PeerHeartbeat>);

/// A heartbeat from another node. Nodes send heartbeats only while their replica is not stale, that is, while
/// it cannot have missed a purged tombstone.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerHeartbeat {
    /// The sender's time, in Unix milliseconds.
    pub(super) now_ms: u64,
    /// The sender has completed anti-entropy for all entries that this node held at this time, by this node's
    /// clock.
    pub(super) seen_ms: u64,
    /// When the heartbeat arrived, in milliseconds of process uptime.
    pub(super) after_ms: u64,
}

/// A reading of this node's clocks, with the tombstone grace period.
#[derive(Debug, Clone, Copy)]
pub(super) struct LocalTime {
    /// The hybrid time at process start and now, in Unix milliseconds.
    pub(super) begun_ms: u64,
    pub(super) now_ms: u64,
    /// How long the process has been up, by the monotonic clock.
    pub(super) uptime_ms: u64,
    /// The tombstone grace period.
    pub(super) grace_ms: u64,
}

impl LocalTime {
    /// Returns how long a node may be silent before the others purge tombstones without it.
    pub(super) fn timeout_ms(self) -> u64 {
        self.grace_ms.max(TIMEOUT_MS_MIN)
    }

    /// Returns how long a node may be without contact before it considers itself stale, that is, assumes that
    /// it has missed purged tombstones. This is shorter than `timeout_ms`, so that the node becomes stale
    /// before any other node purges without it, even if their clocks run at different rates.
    pub(super) fn lease_ms(self) -> u64 {
        self.timeout_ms() - self.clock_margin_ms()
    }

    /// Returns the margin for clock drift. The peers' lists of silent nodes are combined into a majority only
    /// if they were all requested within this time.
    pub(super) fn clock_margin_ms(self) -> u64 {
        self.timeout_ms() / 16
    }
}

/// Returns the size of a majority of `nodes` nodes.
fn majority(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// Returns how many peers must have heard from a node recently, in a cluster of `nodes` nodes, so that no
/// majority can report it as silent.
pub(super) fn peers_needed(nodes: usize) -> usize {
    nodes.saturating_sub(majority(nodes))
}

/// Returns the nodes that a majority of `nodes` nodes report as silent. `missed` holds one list of silent
/// nodes for each node that was asked.
pub(super) fn unresponsive(nodes: usize, missed: &[Vec<StoreId>]) -> BTreeSet<StoreId> {
    let mut reports: BTreeMap<StoreId, usize> = BTreeMap::new();
    for store in missed.iter().flatten() {
        *reports.entry(*store).or_default() += 1;
    }

    let needed = if has_test_mutation(Mutation::EachPurgesAlone) { 1 } else { majority(nodes) };
    reports.into_iter().filter(|(_, count)| *count >= needed).map(|(store, _)| store).collect()
}

impl PeerHeartbeats {
    /// Records the latest heartbeat from node `store` for a namespace.
    pub(super) fn record(&mut self, namespace: u16, store: StoreId, heartbeat: PeerHeartbeat) {
        self.0.insert((namespace, store), heartbeat);
    }

    /// Returns the nodes among `others` that have been silent for at least the timeout.
    pub(super) fn suspected(&self, namespace: u16, others: &[StoreId], local: LocalTime) -> Vec<StoreId> {
        let is_silent = |store: &StoreId| {
            let heartbeat = self.0.get(&(namespace, *store));
            let silent_ms =
                local.uptime_ms.saturating_sub(heartbeat.map_or(0, |heartbeat| heartbeat.after_ms));
            silent_ms >= local.timeout_ms()
        };
        others.iter().copied().filter(is_silent).collect()
    }

    /// Returns the time, in Unix milliseconds, up to which tombstones may be purged. Returns `None` while any
    /// node that is not `unresponsive` has yet to send a heartbeat.
    ///
    /// All responsive nodes have seen those tombstones for the grace period, measured by the earliest clock,
    /// so that a clock that was set forward purges nothing. An unresponsive node does not delay purging,
    /// because its lease will have expired when it returns, and it must then rebuild its replica.
    pub(super) fn purge_upto_ms(
        &self,
        namespace: u16,
        others: &[StoreId],
        unresponsive: &BTreeSet<StoreId>,
        local: LocalTime,
    ) -> Option<u64> {
        // The start time plus the uptime is unaffected if this node's clock has been set forward since.
        let mut seen_by_all_ms = local.now_ms.min(local.begun_ms.saturating_add(local.uptime_ms));
        for store in others.iter().filter(|store| !unresponsive.contains(store)) {
            let heartbeat = self.0.get(&(namespace, *store))?;
            let seen_ms =
                if has_test_mutation(Mutation::PurgesUnseen) { u64::MAX } else { heartbeat.seen_ms };
            seen_by_all_ms = seen_by_all_ms.min(heartbeat.now_ms).min(seen_ms);
        }
        if has_test_mutation(Mutation::PurgesByOwnClock) {
            seen_by_all_ms = local.now_ms;
        }

        let purge_upto_ms = seen_by_all_ms.saturating_sub(local.grace_ms);
        // Round down, so that replicas usually purge the same tombstones.
        Some(purge_upto_ms - purge_upto_ms % FLOOR_STEP_MS.min(local.grace_ms / 4).max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const BEGUN: u64 = 1_000_000 * HOUR;
    const OTHERS: [StoreId; 2] = [StoreId(2), StoreId(3)];

    fn local(uptime_ms: u64) -> LocalTime {
        LocalTime { begun_ms: BEGUN, now_ms: BEGUN + uptime_ms, uptime_ms, grace_ms: 24 * HOUR }
    }

    fn heartbeat(now_ms: u64, seen_ms: u64, after_ms: u64) -> PeerHeartbeat {
        PeerHeartbeat { now_ms, seen_ms, after_ms }
    }

    fn gone(heartbeats: &PeerHeartbeats, unresponsive: &[StoreId], local: LocalTime) -> Option<u64> {
        heartbeats.purge_upto_ms(16, &OTHERS, &unresponsive.iter().copied().collect(), local)
    }

    #[test]
    fn no_tombstone_is_purged_that_a_node_has_not_seen() {
        let mut heartbeats = PeerHeartbeats::default();
        heartbeats.record(16, OTHERS[0], heartbeat(BEGUN + 50 * HOUR, BEGUN + 49 * HOUR, 50 * HOUR));
        assert_eq!(gone(&heartbeats, &[], local(50 * HOUR)), None, "the other one was never heard");
        heartbeats.record(16, OTHERS[1], heartbeat(BEGUN + 40 * HOUR, BEGUN + 30 * HOUR, 40 * HOUR));
        assert_eq!(gone(&heartbeats, &[], local(50 * HOUR)), Some(BEGUN + 6 * HOUR));
        assert_eq!(
            gone(&heartbeats, &[], local(99 * HOUR)),
            Some(BEGUN + 6 * HOUR),
            "time alone does nothing"
        );
        assert_eq!(
            heartbeats.purge_upto_ms(17, &OTHERS, &BTreeSet::new(), local(HOUR)),
            None,
            "another namespace"
        );
        // An unresponsive node does not delay purging, because its lease will have expired when it returns,
        // and it must then rebuild its replica.
        assert_eq!(gone(&heartbeats, &OTHERS[1..], local(50 * HOUR)), Some(BEGUN + 25 * HOUR));
        assert_eq!(gone(&heartbeats, &OTHERS, local(50 * HOUR)), Some(BEGUN + 26 * HOUR));
    }

    #[test]
    fn a_clock_that_was_set_forward_purges_no_tombstone() {
        let mut heartbeats = PeerHeartbeats::default();
        let jumped = LocalTime { now_ms: BEGUN + 9000 * HOUR, ..local(HOUR) };
        let far = BEGUN + 9000 * HOUR;
        OTHERS.iter().for_each(|store| heartbeats.record(16, *store, heartbeat(BEGUN, far, 0)));
        assert_eq!(gone(&heartbeats, &[], jumped), Some(BEGUN - 24 * HOUR), "its own");
        heartbeats.record(16, OTHERS[0], heartbeat(far, far, HOUR));
        assert_eq!(gone(&heartbeats, &[], local(HOUR)), Some(BEGUN - 24 * HOUR), "another one's");
        heartbeats.record(16, OTHERS[1], heartbeat(BEGUN - 5 * HOUR, far, HOUR));
        assert_eq!(gone(&heartbeats, &[], local(HOUR)), Some(BEGUN - 29 * HOUR), "the earliest counts");
    }

    #[test]
    fn a_node_is_unresponsive_once_a_majority_suspects_it() {
        let mut heartbeats = PeerHeartbeats::default();
        heartbeats.record(16, OTHERS[0], heartbeat(BEGUN, BEGUN, HOUR));
        assert_eq!(heartbeats.suspected(16, &OTHERS, local(23 * HOUR)), []);
        assert_eq!(heartbeats.suspected(16, &OTHERS, local(24 * HOUR)), [OTHERS[1]], "never heard");
        assert_eq!(heartbeats.suspected(16, &OTHERS, local(25 * HOUR)), OTHERS);
        let missed = |count| vec![vec![OTHERS[1]]; count];
        for (nodes, least) in [(2, 2), (3, 2), (4, 3), (5, 3)] {
            assert_eq!(unresponsive(nodes, &missed(least - 1)), BTreeSet::new());
            assert_eq!(unresponsive(nodes, &missed(least)), BTreeSet::from([OTHERS[1]]));
        }
    }

    #[test]
    fn a_node_with_a_lease_is_never_suspected_by_more_than_half() {
        for nodes in 1..=64 {
            let missed_by_at_most = nodes - 1 - peers_needed(nodes);
            assert!(missed_by_at_most < majority(nodes), "{nodes}");
            // Check that `peers_needed` is minimal: with one peer fewer, a majority could report the node as
            // silent.
            assert!(peers_needed(nodes) == 0 || missed_by_at_most + 1 >= majority(nodes), "{nodes}");
        }
    }
}
