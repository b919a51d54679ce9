//! Decommissioning. A node that is being removed is no longer in any preference list, so it hands off all of
//! its entries to their new owners.

use super::Placement;
use super::replica::LeaderlessReplica;
use super::service::{LeaderlessService, is_served};
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_control::Remaining;
use kvorum_model::SLOTS;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The number of shards handed off concurrently.
const SHARDS_AT_ONCE: usize = 8;

/// The shards whose handoff is complete, as pairs of namespace id and shard index.
pub(super) type HandedOff = BTreeSet<(u16, u16)>;

impl LeaderlessService {
    /// On a node that is being removed, moves the entries of up to `SHARDS_AT_ONCE` shards to their new owners, and adds
    /// the finished shards to `handed_off`. Each `round` starts at different shards, so that a shard that cannot
    /// be handed off right now does not delay the others.
    pub(super) async fn hand_off_shards(
        self: &Arc<Self>,
        open: &[(u16, Arc<LeaderlessReplica>)],
        handed_off: &mut HandedOff,
        round: usize,
    ) {
        let shards = open
            .iter()
            .flat_map(|(id, replica)| (0..replica.shards()).map(move |index| (*id, index, replica)));
        let mut remaining: Vec<_> =
            shards.filter(|(id, index, _)| !handed_off.contains(&(*id, *index))).collect();
        let first = (round * SHARDS_AT_ONCE).checked_rem(remaining.len()).unwrap_or_default();
        remaining.rotate_left(first);

        let start_handoff = |(id, index, replica)| -> Boxed<'_, _> {
            Box::pin(async move { ((id, index), self.hand_off(replica, index).await) })
        };
        let handoff = remaining.into_iter().take(SHARDS_AT_ONCE).map(start_handoff).collect();
        let moved = join(handoff).await;
        for (shard, is_done) in moved {
            if is_done {
                handed_off.insert(shard);
            }
        }
    }

    /// Updates the number of slots that remain to be handed off under `placement`. Sets it to `None` while it
    /// is unknown.
    pub(super) fn count_remaining(
        &self,
        placement: &Placement,
        open: &[(u16, Arc<LeaderlessReplica>)],
        handed_off: &HandedOff,
    ) {
        let Some(host) = self.host() else { return };
        let has_unopened = host
            .namespaces_with_trees()
            .into_iter()
            .any(|id| is_served(&host, id) && !open.iter().any(|(other, _)| *other == id));
        // The count would be incomplete while a namespace with data is not open, or a replica uses another placement.
        let all_use_placement = open.iter().all(|(_, replica)| replica.has_placement(placement));

        let slots_left = |(id, replica): &(u16, Arc<LeaderlessReplica>)| {
            let shards = replica.shards();
            let left = (0..shards).filter(|index| !handed_off.contains(&(*id, *index))).count() as u64;
            left * u64::from(SLOTS / shards.max(1))
        };

        let remaining =
            Remaining { among: placement.stores().collect(), slots: open.iter().map(slots_left).sum() };
        *self.remaining.lock() = (all_use_placement && !has_unopened).then_some(remaining);
    }
}
