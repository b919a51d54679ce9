//! Rebuilds replicas that are incomplete or stale, and hands entries to their new owners when nodes
//! join and leave.

use super::host::Host;
use super::rebuild_state::LeaseTime;
use super::replica::{LeaderlessReplica, Sources};
use super::request::RequestContext;
use super::service::{LeaderlessService, ceiling, refused};
use super::streaming::{Handoff, HandoffStep, Stream, StreamStep};
use super::{Placement, ReplicaRequest, ReplicaResponse};
use kvorum_catalog::Result;
use kvorum_catalog::reach;
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_control::{Map, NodeState};
use kvorum_engine::Durability;
use kvorum_sync::StoreId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

impl LeaderlessService {
    /// Switches a replica to the set of nodes in the current cluster map, and wakes the repair loop if it then lacks
    /// entries. `is_opened` means that the replica is just being opened, in which case it also gets its liveness lease.
    /// Blocks on disk I/O.
    pub(super) fn set_placement(
        &self,
        host: &Arc<dyn Host>,
        replica: &LeaderlessReplica,
        is_opened: bool,
    ) -> Result<()> {
        let _changing = self.changing_placement.lock();
        let map = self.control.map();
        let placement = self.placement();
        // A new store must know which namespaces are older than itself, because it lacks their entries.
        self.record_first_map(&map)?;
        if !is_opened && replica.has_placement(&placement) {
            return Ok(());
        }

        let local = self.local_time(host, replica.namespace());
        let moment = LeaseTime { now_ms: local.now_ms, lease_ms: local.lease_ms() };
        // If this node begins or ceases to leave the cluster, the replica no longer counts as complete for any slot.
        self.rebuild_state.note_departure(replica.namespace(), &placement, self.me)?;
        self.rebuild_state.set_placement(replica, &placement, &self.sources(&map), moment, is_opened)?;

        if is_opened {
            self.open_lease(host, replica);
        }
        if !replica.is_complete() {
            self.rebuild_needed.notify_one();
        }
        Ok(())
    }

    /// The nodes from which a replica of this node is rebuilt.
    ///
    /// Also counts the nodes that have left the cluster, whose slots this node may own now.
    pub(super) fn sources(&self, map: &Map) -> Sources {
        let others = map.addresses().into_iter().map(|(store, _)| store);
        let name = |store: &StoreId| map.nodes.get(store).map(|row| &row.info.name);
        let local_name = name(&self.me);

        // This node owns the slots of its own earlier store without having its data, so that store counts as
        // removed. Another node that came back with an empty disk rebuilds itself, so it does not.
        let is_own_predecessor = |name: &String| Some(name) == local_name;
        let is_replaced = |name: &String| map.named(name).is_some();

        let left = map.nodes.values().filter(|row| row.state == NodeState::Left).map(|row| &row.info.name);
        Sources {
            others: others.filter(|store| *store != self.me).collect(),
            removed: left.filter(|name| is_own_predecessor(name) || !is_replaced(name)).count(),
        }
    }

    /// Records which namespaces were in the first cluster map that lists this store, since they may be older
    /// than the store. A new node passes through earlier maps while it receives the control plane's log, and those
    /// may lack a namespace that was full of entries before it joined.
    fn record_first_map(&self, map: &Map) -> Result<()> {
        if !map.nodes.contains_key(&self.me) {
            return Ok(());
        }
        self.rebuild_state.record_highest_namespace(map.namespaces.keys().next_back().copied().unwrap_or(0))
    }

    /// Opens the replicas of all available namespaces that have trees on this node. Returns whether it succeeded.
    pub(super) async fn open_replicas(self: &Arc<Self>) -> bool {
        let service = Arc::clone(self);
        let opened = blocking(move || {
            let Some(host) = service.host() else { return Ok(()) };
            service.record_first_map(&service.control.map())?;
            for namespace in host.namespaces_with_trees() {
                if super::service::is_served(&host, namespace) {
                    service.replica(&host, namespace)?;
                }
            }
            Ok(())
        });

        let opened = opened.await;
        if let Err(error) = &opened {
            tracing::warn!("a replica of an available namespace cannot be opened yet: {error}");
        }
        opened.is_ok()
    }

    /// Applies a changed set of nodes to all open replicas, some of which may now own more hash slots.
    pub(super) async fn update_replicas(self: &Arc<Self>, placement: &Placement) {
        for (_, replica) in self.opened().into_iter().filter(|(_, replica)| !replica.has_placement(placement))
        {
            let service = Arc::clone(self);
            let is_opened = false;
            let updated = blocking(move || match service.host() {
                Some(host) => service.set_placement(&host, &replica, is_opened),
                None => Ok(()),
            });
            if let Err(error) = updated.await {
                tracing::debug!("could not apply the new placement to a replica yet: {error}");
            }
        }
    }

    /// The open replicas, by namespace.
    pub(super) fn opened(&self) -> Vec<(u16, Arc<LeaderlessReplica>)> {
        let mut open: Vec<_> =
            self.replicas.lock().iter().map(|(id, replica)| (*id, Arc::clone(replica))).collect();
        open.sort_unstable_by_key(|(id, _)| *id);
        open
    }

    /// Rebuilds a replica from those of its remaining sources that are reachable, and records durably that it is complete
    /// once none remain.
    pub(super) async fn rebuild(self: &Arc<Self>, replica: &Arc<LeaderlessReplica>) {
        self.confirm_placement_with_peers(replica).await;

        let map = self.control.map();
        for peer in replica.not_streamed() {
            if map.state(peer) == NodeState::Left {
                // A node that has left will send nothing, so stop waiting for it.
                let is_complete = true;
                replica.streamed(peer, is_complete);
            } else if self.transport.is_up(peer) {
                self.stream_from(replica, peer).await;
            }
        }

        if replica.is_complete() {
            let service = Arc::clone(self);
            let replica = Arc::clone(replica);
            let recorded = blocking(move || {
                let _changing = service.changing_placement.lock();
                let placement = service.placement();
                // The placement may have changed before the lock was taken.
                let is_still_complete = replica.is_complete() && replica.has_placement(&placement);
                if is_still_complete {
                    service.rebuild_state.set_complete(replica.namespace(), placement.roster())
                } else {
                    Ok(())
                }
            });
            if let Err(error) = recorded.await {
                tracing::warn!("could not record that a replica is complete: {error}");
            }
        }
    }

    /// Finds out, in parallel, which of the other nodes already use this replica's placement, and so know that this node
    /// is now a replica. Writes to it count towards `ack` as soon as they know. A node answers the `Status` request only
    /// if it has the same placement.
    async fn confirm_placement_with_peers(self: &Arc<Self>, replica: &Arc<LeaderlessReplica>) {
        let context = RequestContext::internal(replica.namespace(), &self.placement());
        let is_reachable = |store: &StoreId| self.transport.is_up(*store);
        let ask = |store| -> Boxed<'_, _> {
            let context = &context;
            Box::pin(async move { (store, self.ask(context, store, ReplicaRequest::Status).await) })
        };
        let asked = replica.unaware().into_iter().filter(is_reachable).map(ask).collect();

        for (store, answer) in join(asked).await {
            if let Some(answer) = answer
                && replica.has_placement(&context.placement)
            {
                let is_complete = matches!(answer, ReplicaResponse::Status(status) if status.is_complete);
                replica.set_aware(store, is_complete);
            }
        }
    }

    /// Rebuilds a replica from one peer, shard by shard, and records that peer as done once the received entries are
    /// durable. On any failure it just returns, and the next repair round tries again.
    async fn stream_from(self: &Arc<Self>, replica: &Arc<LeaderlessReplica>, peer: StoreId) {
        reach!("available/entries-fetched");
        let context = RequestContext::internal(replica.namespace(), &self.placement());
        let (mut stream, mut ask) = Stream::begin(peer);
        while let Some(answer) = self.ask(&context, peer, ask).await {
            let Some(host) = self.host() else { return };
            let service = Arc::clone(self);
            let replica = Arc::clone(replica);
            let placement = Arc::clone(&context.placement);
            let stepped = blocking(move || {
                let isolated_from = service.isolated_from(&host, replica.namespace());
                let next = stream
                    .step(answer, &replica, &placement, (ceiling(&host), isolated_from))
                    .map_err(refused)?;
                let streamed = match &next {
                    StreamStep::Done(streamed) => Some(streamed),
                    // The peer cannot read some of its entries, but the other replicas may make up for them.
                    StreamStep::DoneExceptDamage(streamed) if service.can_do_without(&replica, peer) => {
                        service.warn_of_skipped_entries(&replica, peer);
                        Some(streamed)
                    }
                    _ => None,
                };

                if let Some(streamed) = streamed {
                    // The received entries must be durable before the rebuild from this peer is recorded as
                    // finished.
                    host.store().commit_at(host.store().visible(), Durability::Synced).wait()?;
                    let _changing = service.changing_placement.lock();
                    // Under a new placement, the replica may need further entries from this peer.
                    if replica.has_placement(&placement) {
                        streamed.record_in(&replica);
                    }
                }
                Ok((stream, next))
            });

            match stepped.await {
                Ok((continued, StreamStep::Send(next))) => {
                    stream = continued;
                    ask = next;
                }
                Ok(_) => return,
                Err(error) => {
                    tracing::debug!(store = peer.0, %error, "could not stream entries from a node yet");
                    return;
                }
            }
        }
    }

    /// Returns whether a rebuild may end without the entries that `peer` cannot read, because all other nodes have been
    /// copied, among them another replica of each entry. The peer replaces its damaged store only when this replica
    /// is complete, so the two would otherwise wait for each other.
    fn can_do_without(&self, replica: &LeaderlessReplica, peer: StoreId) -> bool {
        let has_third_replica = self.control.map().fewest_copies(replica.namespace()) >= 3;
        has_third_replica && replica.lacks_only(peer)
    }

    fn warn_of_skipped_entries(&self, replica: &LeaderlessReplica, peer: StoreId) {
        let namespace = self.control.map().namespace_name(replica.namespace());
        let peer = self.control.name(peer);
        tracing::warn!(
            event = "entries_skipped",
            namespace,
            peer,
            "{peer} cannot read all its entries of {namespace}, so this node does without the rest. If no other replica \
             has a write, only `kvorum check --salvage` on the damaged store of {peer} can recover it"
        );
    }

    /// Copies the entries of a shard that belong to other nodes to all of their owners, and removes them
    /// locally. Returns whether none remain.
    pub(super) async fn hand_off(self: &Arc<Self>, replica: &Arc<LeaderlessReplica>, index: u16) -> bool {
        reach!("remove/entries-handed-off");
        let context = RequestContext::internal(replica.namespace(), &self.placement());
        let mut handoff = Handoff::begin(index);
        let mut answer = None;

        loop {
            let replica = Arc::clone(replica);
            let placement = Arc::clone(&context.placement);
            let stepped = blocking(move || {
                let next = handoff.step(answer.as_ref(), &replica, &placement).map_err(refused)?;
                Ok((handoff, next))
            });

            match stepped.await {
                Ok((continued, HandoffStep::Send(to, ask))) => {
                    handoff = continued;
                    answer = self.ask(&context, to, ask).await;
                }
                Ok((_, HandoffStep::Done(is_all_handed_off))) => return is_all_handed_off,
                Err(error) => {
                    tracing::debug!(%error, "could not hand off misplaced entries; will retry in the next round");
                    return false;
                }
            }
        }
    }

    /// Returns the version up to which the grace period has ended, so that other nodes may have purged
    /// tombstones.
    pub(super) fn purged_upto(&self, namespace: u16) -> u64 {
        let Some(host) = self.host() else { return 0 };
        let Some(grace_ms) = host.grace_ms(namespace) else { return 0 };
        let clock = host.hybrid_clock();
        clock.floor(clock.now_ms(host.now_ms()).saturating_sub(grace_ms))
    }
}

/// Returns the time elapsed since `begun`.
pub(super) fn since(begun: Instant) -> Duration {
    Instant::now().saturating_duration_since(begun)
}
