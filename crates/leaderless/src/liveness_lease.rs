//! The liveness lease of a node: while it is held, the other nodes do not purge tombstones that
//! this node has not seen.
//!
//! Each heartbeat that another node answers renews the lease for a timeout, counted from when the
//! heartbeat was sent. Tombstones are purged without a node only if more than half of all nodes
//! have not heard from it for that timeout. So a node with enough recent answers is waited for. A
//! node without them, suspended or cut off, finds its lease expired before any other node could
//! have purged a tombstone.

use super::mutations::{Mutation, has_test_mutation};
use super::tombstone_gc::{LocalTime, peers_needed};
use kvorum_sync::StoreId;
use std::collections::{BTreeMap, BTreeSet};

/// A node's liveness lease and anti-entropy progress with its peers, for one namespace.
#[derive(Debug)]
pub(super) struct LivenessLease {
    /// A lower bound on the time of the last renewal, in milliseconds of process uptime. Negative if it was
    /// before the process started.
    base_ms: i64,
    peers: BTreeMap<StoreId, Peer>,
    /// The time from which the node was isolated until its lease expired, in Unix milliseconds of its own
    /// clock. No other node knew the entries written after it.
    isolated_ms: u64,
}

#[derive(Debug, Default)]
struct Peer {
    /// The send time of the last heartbeat that the peer answered, in process uptime.
    asked_ms: Option<u64>,
    /// The peer's time in its last reply to a heartbeat, in Unix milliseconds.
    now_ms: u64,
    /// Anti-entropy has compared all entries that the peer held at this time, by the peer's clock.
    seen_ms: u64,
    /// The current anti-entropy pass with this peer: its start time by the peer's clock, and the shards that
    /// remain to be compared.
    round: Option<(u64, BTreeSet<u16>)>,
}

impl LivenessLease {
    /// Creates a lease that was last renewed `ago_ms` ago. `now_ms` is the node's time in Unix milliseconds.
    pub(super) fn begin(ago_ms: u64, uptime_ms: u64, now_ms: u64) -> LivenessLease {
        let base_ms = signed(uptime_ms).saturating_sub(signed(ago_ms));
        LivenessLease { base_ms, peers: BTreeMap::new(), isolated_ms: now_ms }
    }

    /// Records that `peer` answered a heartbeat with its time `now_ms`. `asked_ms` is the process uptime at
    /// which the heartbeat was sent.
    pub(super) fn renew(&mut self, peer: StoreId, asked_ms: u64, now_ms: u64) {
        let peer = self.peers.entry(peer).or_default();
        peer.asked_ms = Some(asked_ms);
        peer.now_ms = now_ms;
    }

    /// Returns the time up to which anti-entropy has compared all of the peer's data, in Unix milliseconds of
    /// the peer's clock. Returns zero if no full comparison has finished.
    pub(super) fn seen_ms(&self, peer: StoreId) -> u64 {
        self.peers.get(&peer).map_or(0, |peer| peer.seen_ms)
    }

    /// Records that anti-entropy is about to compare a shard with `peer`. Starts a new pass over all `shards`
    /// if none is running.
    pub(super) fn begin_comparison(&mut self, peer: StoreId, shards: u16) {
        if let Some(peer) = self.peers.get_mut(&peer)
            && peer.round.is_none()
            && peer.now_ms > 0
        {
            peer.round = Some((peer.now_ms, (0..shards).collect()));
        }
    }

    /// Records that shard `index` has been fully compared with `peer`.
    pub(super) fn end_comparison(&mut self, peer: StoreId, index: u16) {
        let Some(peer) = self.peers.get_mut(&peer) else { return };
        if let Some((_, left)) = &mut peer.round {
            left.remove(&index);
        }
        if let Some((began_ms, _)) = peer.round.take_if(|(_, left)| left.is_empty()) {
            peer.seen_ms = began_ms;
        }
    }

    /// Returns the latest time, in process uptime, at which the lease was renewed. That is the time by which
    /// enough peers had heard from this node that no majority could consider it silent.
    fn renewed_ms(&self, local: LocalTime, others: &[StoreId]) -> i64 {
        let needed = peers_needed(others.len() + 1);
        if needed == 0 {
            return signed(local.uptime_ms);
        }

        // Take the send time of the last heartbeat that each peer has answered, newest first. The `needed`th of them
        // counts, but nothing earlier than the start of the lease (`base_ms`).
        let asked = |store| self.peers.get(store).and_then(|peer| peer.asked_ms);
        let mut asked: Vec<i64> = others.iter().filter_map(asked).map(signed).collect();
        asked.sort_unstable_by(|one, other| other.cmp(one));
        asked.get(needed - 1).map_or(self.base_ms, |asked_ms| self.base_ms.max(*asked_ms))
    }

    /// Whether the lease has expired: others may have purged tombstones that this node has not
    /// seen.
    pub(super) fn has_expired(&self, local: LocalTime, others: &[StoreId]) -> bool {
        let since_renewal_ms = signed(local.uptime_ms).saturating_sub(self.renewed_ms(local, others));
        let is_blind =
            has_test_mutation(Mutation::IsolatedMerges) || has_test_mutation(Mutation::StaleMerges);
        since_renewal_ms > signed(local.lease_ms()) && !is_blind
    }

    /// Restarts the lease when the replica becomes stale, that is, may have missed deletions and must be
    /// rebuilt. What the replica then learns from its peers is valid for one lease timeout; a rebuild that
    /// has not finished by then starts over. `contact_ms` is when the node last reached any peer, in Unix
    /// milliseconds of its own clock.
    pub(super) fn restart(&mut self, local: LocalTime, contact_ms: u64) {
        self.base_ms = signed(local.uptime_ms);
        self.isolated_ms = contact_ms;
    }

    /// Returns the time from which this node was isolated until its lease expired, in Unix milliseconds of
    /// its own clock. No other node knew the entries that it wrote after that time.
    pub(super) fn isolated_ms(&self) -> u64 {
        self.isolated_ms
    }

    /// When the lease was last renewed, in Unix milliseconds: by this node's clock or, if all
    /// others have an earlier time, by theirs. `None` if it was not renewed since this start.
    pub(super) fn alive_ms(&self, local: LocalTime, others: &[StoreId]) -> Option<u64> {
        let renewed_ms = u64::try_from(self.renewed_ms(local, others)).ok()?;
        let ago_ms = local.uptime_ms.saturating_sub(renewed_ms);

        // Estimate each peer's present time from its last response and the uptime since that heartbeat. Capping the
        // local time by it keeps a clock that is wrongly ahead from extending the lease.
        let peer_times_ms = others.iter().filter_map(|store| {
            let peer = self.peers.get(store)?;
            let asked_ms = peer.asked_ms?;
            Some(peer.now_ms.saturating_add(local.uptime_ms.saturating_sub(asked_ms)))
        });
        let now_ms = match peer_times_ms.max() {
            Some(latest_ms) => local.now_ms.min(latest_ms),
            None if peers_needed(others.len() + 1) == 0 => local.now_ms,
            None => return None,
        };
        Some(now_ms.saturating_sub(ago_ms))
    }
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const BEGUN: u64 = 1_000_000 * HOUR;
    const OTHERS: [StoreId; 4] = [StoreId(2), StoreId(3), StoreId(4), StoreId(5)];

    fn local(uptime_ms: u64) -> LocalTime {
        LocalTime { begun_ms: BEGUN, now_ms: BEGUN + uptime_ms, uptime_ms, grace_ms: 32 * HOUR }
    }

    #[test]
    fn the_lease_expires_if_too_few_peers_renew_it_for_almost_the_grace_period() {
        let has_expired =
            |lease: &LivenessLease, hours, others| lease.has_expired(local(hours * HOUR), &OTHERS[..others]);
        let mut lease = LivenessLease::begin(0, 0, BEGUN);
        assert!(!has_expired(&lease, 30, 2) && has_expired(&lease, 31, 2));
        lease.renew(OTHERS[0], 10 * HOUR, BEGUN);
        assert!(!has_expired(&lease, 40, 2) && has_expired(&lease, 41, 2));
        assert!(has_expired(&lease, 40, 4), "one of four is not enough");
        lease.renew(OTHERS[2], 5 * HOUR, BEGUN);
        assert!(!has_expired(&lease, 35, 4) && has_expired(&lease, 36, 4));
        assert!(!has_expired(&lease, 999, 1), "of two nodes none purges without the other");
        lease.restart(local(41 * HOUR), BEGUN + HOUR);
        assert!(!has_expired(&lease, 70, 2) && has_expired(&lease, 72, 2), "the lease begins anew");
        assert_eq!(lease.isolated_ms(), BEGUN + HOUR);
        assert!(
            has_expired(&LivenessLease::begin(30 * HOUR, 0, BEGUN), 1, 2),
            "it expired before this start"
        );
    }

    #[test]
    fn the_seen_time_advances_only_after_all_shards_were_compared() {
        let mut lease = LivenessLease::begin(0, 0, BEGUN);
        lease.begin_comparison(OTHERS[0], 2);
        [0, 1].iter().for_each(|index| lease.end_comparison(OTHERS[0], *index));
        assert_eq!(lease.seen_ms(OTHERS[0]), 0, "its time is not known");
        lease.renew(OTHERS[0], 1, BEGUN + 1);
        for (index, seen) in [(1, 0), (1, 0), (0, BEGUN + 1)] {
            lease.begin_comparison(OTHERS[0], 2);
            lease.renew(OTHERS[0], 2, BEGUN + 2);
            lease.end_comparison(OTHERS[0], index);
            assert_eq!(lease.seen_ms(OTHERS[0]), seen);
        }
        assert_eq!(lease.seen_ms(OTHERS[1]), 0);
    }

    #[test]
    fn a_clock_that_was_set_forward_does_not_hide_a_suspension() {
        let mut lease = LivenessLease::begin(3 * HOUR, 0, BEGUN);
        let far = LocalTime { now_ms: BEGUN + 999 * HOUR, ..local(5 * HOUR) };
        assert_eq!(lease.alive_ms(far, &OTHERS[..2]), None, "of an earlier life");
        lease.renew(OTHERS[0], 4 * HOUR, BEGUN + 4 * HOUR);
        assert_eq!(lease.alive_ms(far, &OTHERS[..2]), Some(BEGUN + 4 * HOUR));
        lease.renew(OTHERS[1], 5 * HOUR, BEGUN + 998 * HOUR);
        assert_eq!(
            lease.alive_ms(local(5 * HOUR), &OTHERS[..2]),
            Some(BEGUN + 5 * HOUR),
            "its own is earlier"
        );
        assert_eq!(lease.alive_ms(local(6 * HOUR), &[]), Some(BEGUN + 6 * HOUR), "no others");
    }
}
