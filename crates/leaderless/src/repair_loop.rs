//! The background repair loop. It runs rebuilds, hint delivery and anti-entropy in sequence, at a limited
//! rate.

use super::anti_entropy::{RepairStep, ShardRepair};
use super::counts;
use super::decommission::HandedOff;
use super::factor_changes::FollowedChanges;
use super::rebuild::since;
use super::repair_schedule::RepairSchedule;
use super::replica::LeaderlessReplica;
use super::request::RequestContext;
use super::service::{LeaderlessService, ceiling, refused};
use super::{Placement, ReplicaRequest, ReplicaResponse, WriteReason};
use kvorum_catalog::tasks::blocking;
use kvorum_control::NodeState;
use kvorum_sync::StoreId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The minimum interval between repair steps.
const REPAIR_EVERY: Duration = Duration::from_millis(100);

/// The minimum interval while there is nothing to repair, because no replica is open and there are no hints.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Each repair step is followed by a pause of this multiple of its duration, so that repair uses only a small
/// fraction of a core.
const PAUSE_FACTOR: u32 = 9;

/// The longest pause before a rebuild that could not finish is tried again.
const REBUILD_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The maximum number of hints delivered in one step.
const HINTS_AT_ONCE: usize = 32;

/// The progress of the background repair loop since the set of nodes last changed.
#[derive(Default)]
struct RepairRound {
    next: usize,
    /// A hash of the set of nodes that this repair progress applies to.
    nodes: u64,
    /// Whether every namespace without an open replica is known to need no entries.
    is_checked: bool,
    /// The shards that, under the current set of nodes, hold no more entries that belong on other nodes.
    handed_off: HandedOff,
    schedule: RepairSchedule,
}

impl LeaderlessService {
    /// Runs the repair loop until the node shuts down. Each round rebuilds incomplete replicas, or hands off entries if
    /// this node is being removed, and then does one throttled step of hint delivery and anti-entropy. A change of the
    /// placement or a replica that needs a rebuild ends the pause between rounds.
    pub async fn run_repair(self: Arc<Self>) {
        let mut round = RepairRound::default();
        let mut changes = FollowedChanges::default();
        let mut pause = REPAIR_EVERY;
        loop {
            tokio::select! {
                () = self.rebuild_needed.notified() => {}
                () = self.placement_differs(round.nodes) => {}
                () = tokio::time::sleep(pause) => {}
            }

            // The node does not belong to a running cluster.
            if self.nodes() == 0 {
                continue;
            }
            if let Some(host) = self.host() {
                self.check_lease(&host);
            }

            // Rebuilds, removals and changes of a replication factor are not throttled, because the cluster lacks copies
            // until they end.
            let placement = self.placement();
            let begun = Instant::now();
            self.move_entries(&placement, &mut round).await;
            let is_copying = self.follow_factor_changes(&mut changes, &placement, round.is_checked).await;

            let repair_begun = Instant::now();
            if placement.has(self.me) {
                self.repair_once(&placement, &mut round).await;
            }

            let pause_min = if self.has_nothing_to_repair() { POLL_EVERY } else { REPAIR_EVERY };
            pause = if is_copying { REPAIR_EVERY } else { pause_min.max(since(repair_begun) * PAUSE_FACTOR) };

            let is_complete =
                round.is_checked && self.opened().iter().all(|(_, replica)| replica.is_complete());
            // An unfinished rebuild is tried again after a pause as long as this whole round took, within limits.
            if placement.has(self.me) && !is_complete {
                pause = since(begun).clamp(pause_min, REBUILD_PAUSE_MAX);
            }
        }
    }

    /// Waits until there is a placement whose fingerprint is not `known`.
    async fn placement_differs(&self, known: u64) {
        let mut maps = self.control.changes();
        while self.nodes() == 0 || self.placement().fingerprint() == known {
            if maps.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Returns whether this node has no open replicas, has no hints, and is not being removed.
    fn has_nothing_to_repair(&self) -> bool {
        let is_stable = self.placement().has(self.me);
        is_stable
            && self.replicas.lock().is_empty()
            && self.hints.try_lock().is_some_and(|hints| hints.all_bytes() == 0)
    }

    /// Follows a change of the placement. Then fetches the entries that this node lacks or, if it is being removed,
    /// hands off some of those that it has.
    async fn move_entries(self: &Arc<Self>, placement: &Arc<Placement>, round: &mut RepairRound) {
        if round.nodes != placement.fingerprint() {
            self.open_replicas().await;
            *round = RepairRound { nodes: placement.fingerprint(), ..RepairRound::default() };
            *self.remaining.lock() = None;
        }

        self.drop_hints_for_removed_nodes().await;
        self.update_replicas(placement).await;
        if !placement.has(self.me) {
            self.decommission(placement, round).await;
            return;
        }

        // This opens the replicas that are still closed but lack entries, so that they are rebuilt below.
        if !round.is_checked {
            round.is_checked = self.check_closed_replicas(placement).await;
        }
        for (_, replica) in self.opened().iter().filter(|(_, replica)| !replica.is_complete()) {
            self.rebuild(replica).await;
        }
    }

    /// Runs one step of background repair with the next reachable peer: delivers its hints, hands off the entries of one
    /// shard that belong to other nodes, and runs anti-entropy on the next shard that is due.
    async fn repair_once(self: &Arc<Self>, placement: &Arc<Placement>, round: &mut RepairRound) {
        let open = self.opened();
        let is_reachable_peer = |store: &StoreId| *store != self.me && self.transport.is_up(*store);
        let others: Vec<_> = placement.stores().filter(is_reachable_peer).collect();
        let Some(peer) = others.get(round.next % others.len().max(1)).copied() else { return };
        round.next += 1;

        self.deliver_hints(peer).await;

        // Rotate through the peers, and through the shards for each peer.
        let shards =
            open.iter().flat_map(|(_, replica)| (0..replica.shards()).map(move |index| (replica, index)));
        let shards: Vec<(&Arc<LeaderlessReplica>, u16)> = shards.collect();
        let next = (round.next / others.len().max(1)).checked_rem(shards.len()).unwrap_or_default();
        let Some((replica, index)) = shards.get(next).copied() else { return };

        let id = (replica.namespace(), index);
        if !round.handed_off.contains(&id) && self.hand_off(replica, index).await {
            round.handed_off.insert(id);
        }

        let now = Instant::now();
        // Search all shards once, beginning with the current one.
        let mut in_turn = shards.iter().cycle().skip(next).take(shards.len());
        let due = in_turn.find(|(replica, index)| {
            let id = (replica.namespace(), *index);
            let changes = replica.changes(*index);
            !replica.is_stale() && round.schedule.is_due(id, peer, changes, now)
        });

        if let Some((replica, index)) = due.copied() {
            round.schedule.begin_comparison((replica.namespace(), index), peer, now);
            let context = RequestContext::internal(replica.namespace(), placement);
            // The schedule above only spaces out comparisons. This call and `end_comparison` record the progress in the
            // liveness lease, from which heartbeats tell the peer which of its tombstones this node has seen.
            self.begin_comparison(replica, peer);
            if self.repair(&context, replica, peer, ShardRepair::begin(peer, index)).await {
                self.end_comparison(replica, peer, index);
            }
        }
    }

    /// Runs one step of handing off all data, on a node that is being removed or has left.
    async fn decommission(self: &Arc<Self>, placement: &Placement, round: &mut RepairRound) {
        let open = self.opened();
        self.hand_off_shards(&open, &mut round.handed_off, round.next).await;
        round.next += 1;
        self.count_remaining(placement, &open, &round.handed_off);
    }

    /// Drops the hints for nodes that have left, which can never be delivered. A node is out of the placement before it has
    /// left, and a write that was in flight can add a hint even later, so each round looks for them.
    async fn drop_hints_for_removed_nodes(self: &Arc<Self>) {
        if self.hints.try_lock().is_none_or(|hints| hints.all_bytes() == 0) {
            return;
        }

        let hints = Arc::clone(&self.hints);
        let map = self.control.map();
        let comes_back = move |store| map.state(store) != NodeState::Left;
        if let Err(error) = blocking(move || hints.lock().retain(comes_back)).await {
            tracing::warn!("could not drop the hints for removed nodes; will retry: {error}");
        }
    }

    /// Sends up to `HINTS_AT_ONCE` hints (writes that node `to` has missed) to that node, and removes each once it is
    /// stored there. Stops at the first one that fails. Obsolete hints are removed without being sent.
    async fn deliver_hints(self: &Arc<Self>, to: StoreId) {
        // Usually there are no hints. Do not block on the lock, whose holder may be waiting for the disk.
        if self.hints.try_lock().is_some_and(|hints| hints.bytes(to) == 0) {
            return;
        }

        let placement = self.placement();
        let hints = Arc::clone(&self.hints);
        let Ok(to_deliver) = blocking(move || hints.lock().next(to, None, HINTS_AT_ONCE)).await else {
            return;
        };

        for hint in to_deliver {
            let ask = ReplicaRequest::Write {
                key: hint.key.clone(),
                entry: hint.entry.clone(),
                reason: WriteReason::Repair,
            };
            let mut context = RequestContext::internal(hint.namespace, &placement);
            context.durability = self.class_for_replicas(hint.namespace, None);

            // Drop hints older than the grace period: a tombstone that superseded the entry may have been
            // purged by now.
            let is_expired = hint.entry.version <= self.purged_upto(hint.namespace);
            // No node accepts a hint for a dropped namespace, so it would block all later ones.
            let namespace = self.host().and_then(|host| host.namespace(hint.namespace));
            let is_dropped = namespace.is_some_and(|state| state.is_dropped);
            if !is_expired
                && !is_dropped
                && !matches!(self.ask(&context, to, ask).await, Some(ReplicaResponse::Stored { .. }))
            {
                return;
            }

            counts::add(&self.counts.delivered, 1);
            let hints = Arc::clone(&self.hints);
            if blocking(move || hints.lock().remove(&hint)).await.is_err() {
                return;
            }
        }
    }

    /// Runs a shard repair with `peer`, starting from `begun`: the new repair and its first request. Returns whether it
    /// finished without skipping any entry.
    pub(super) async fn repair(
        self: &Arc<Self>,
        context: &RequestContext,
        replica: &Arc<LeaderlessReplica>,
        peer: StoreId,
        begun: (ShardRepair, ReplicaRequest),
    ) -> bool {
        let (mut repair, mut ask) = begun;
        while let Some(answer) = self.ask(context, peer, ask).await {
            let Some(host) = self.host() else { return false };
            let replica = Arc::clone(replica);
            let placement = Arc::clone(&context.placement);
            let stepped = blocking(move || {
                let next = repair.step(answer, &replica, &placement, ceiling(&host));
                Ok((repair, next.map_err(refused)?))
            });

            match stepped.await {
                Ok((continued, RepairStep::Send(next))) => {
                    repair = continued;
                    ask = next;
                }
                Ok((_, RepairStep::Done { slots, moved, refused })) => {
                    counts::add(&self.counts.moved, moved);
                    if refused > 0 {
                        tracing::warn!(
                            from = self.control.name(peer),
                            refused,
                            "postponed entries whose versions come from a clock that is too far ahead"
                        );
                    }
                    tracing::trace!(store = peer.0, slots, moved, "compared a shard");
                    return refused == 0;
                }
                Err(error) => {
                    tracing::debug!(store = peer.0, %error, "a comparison of replicas ended early");
                    return false;
                }
            }
        }
        false
    }
}
