//! Heartbeats between the nodes of an available namespace. They renew liveness leases and report anti-entropy
//! progress, which together determine up to which version tombstones may be purged. A node whose lease has
//! expired marks its replicas as stale.

use super::host::Host;
use super::liveness_lease::LivenessLease;
use super::replica::LeaderlessReplica;
use super::request::RequestContext;
use super::service::{LeaderlessService, is_served, is_unused, refused};
use super::tombstone_gc::{LocalTime, PeerHeartbeat, unresponsive};
use super::{Placement, ReplicaRequest, ReplicaResponse};
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::{Error, Result};
use kvorum_engine::Durability;
use kvorum_sync::StoreId;
use std::sync::Arc;
use std::sync::atomic::Ordering::*;
use std::time::Duration;

/// The minimum interval between lease checks.
const CHECK_EVERY_MS: u64 = 1000;

/// How often heartbeats are sent, and GC watermarks raised.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(30);

impl LeaderlessService {
    /// Checks the liveness lease, and marks the replicas as stale before they serve another request if it has
    /// expired. The lease expires when the process is paused, the machine is suspended or the network is
    /// partitioned for so long that other nodes may have purged tombstones that this node has not seen.
    pub(super) fn check_lease(&self, host: &Arc<dyn Host>) {
        if self.uptime_ms() >= self.checked_uptime_ms.load(Acquire).saturating_add(CHECK_EVERY_MS) {
            self.check_lease_now(host);
        }
    }

    /// Marks each open replica as stale, and has it rebuilt, if its liveness lease has expired or the process was
    /// paused for longer than the timeout. Other nodes may then have purged tombstones that it has not seen. Unlike
    /// [`LeaderlessService::check_lease`], this has no rate limit.
    fn check_lease_now(&self, host: &Arc<dyn Host>) {
        let _changing = self.changing_placement.lock();
        let now_ms = host.hybrid_clock().now_ms(host.now_ms());
        let previous_check_ms = self.checked_ms.swap(now_ms, AcqRel);
        let placement = self.placement();
        let others = self.others(&placement);

        for (namespace, replica) in self.opened() {
            let local = self.local_time(host, namespace);
            let was_paused =
                previous_check_ms > 0 && now_ms.saturating_sub(previous_check_ms) > local.timeout_ms();

            let mut leases = self.leases.lock();
            let Some(lease) = leases.get_mut(&namespace) else { continue };
            if was_paused || lease.has_expired(local, &others) {
                if !replica.is_stale() {
                    let map = self.control.map();
                    let name = map.namespaces.get(&namespace).map_or("", |row| row.name.as_str());
                    tracing::warn!(
                        event = "replica_rebuilt",
                        namespace = name,
                        "this node was paused or isolated for the tombstone grace period: rebuilding its replica of {name}"
                    );
                }

                replica.mark_stale(&placement, &self.sources(&self.control.map()));
                lease.restart(local, self.contact_ms.load(Acquire));
                self.rebuild_needed.notify_one();
            }
        }

        // If a lease expires later, this time tells from when the node was isolated.
        if others.iter().any(|store| self.transport.is_up(*store)) {
            self.contact_ms.store(now_ms, Release);
        }
        self.checked_uptime_ms.store(self.uptime_ms(), Release);
    }

    /// Runs until the node shuts down. Each round checks the liveness leases, sends the heartbeats of all replicas that
    /// are not stale, and persists the time of the last renewal.
    pub async fn run_heartbeats(self: Arc<Self>) {
        loop {
            if self.nodes() > 0
                && let Some(host) = self.host()
            {
                self.check_lease(&host);
                for (namespace, replica) in
                    self.opened().into_iter().filter(|(_, replica)| !replica.is_stale())
                {
                    self.send_heartbeats(&host, namespace, &replica).await;
                }
                self.store_liveness().await;
            }
            tokio::time::sleep(HEARTBEAT_EVERY).await;
        }
    }

    /// Sends heartbeats to the other nodes for a replica that is not stale, renews its liveness lease with their
    /// responses, and raises the watermark below which tombstones are purged. Purging waits for all nodes except those
    /// that a majority suspects, that is, has not heard from for the timeout.
    async fn send_heartbeats(
        self: &Arc<Self>,
        host: &Arc<dyn Host>,
        namespace: u16,
        replica: &Arc<LeaderlessReplica>,
    ) {
        let context = RequestContext::internal(namespace, &self.placement());
        let others = self.others(&context.placement);
        let begun = self.local_time(host, namespace);

        // Each heartbeat tells the peer up to which time this node has received its entries. The peer may purge
        // tombstones on that basis, so the times are read first, and the entries are then made durable.
        let with_seen_ms = |store: &StoreId| {
            (*store, self.leases.lock().get(&namespace).map_or(0, |lease| lease.seen_ms(*store)))
        };
        let reachable = others.iter().filter(|store| self.transport.is_up(**store));
        let reachable: Vec<_> = reachable.map(with_seen_ms).collect();

        if !self.sync_repaired_entries(host).await {
            return;
        }

        let mut suspected_by_each = vec![self.heartbeats.lock().suspected(namespace, &others, begun)];
        let send = |(store, seen_ms)| -> Boxed<'_, _> {
            let ask = ReplicaRequest::Heartbeat { now_ms: begun.now_ms, seen_ms };
            let context = &context;
            Box::pin(async move { (store, self.ask(context, store, ask).await) })
        };
        let answers = join(reachable.into_iter().map(send).collect()).await;

        // The process may have been paused while waiting. Check the lease before using the responses, which
        // may predate the pause.
        self.check_lease_now(host);
        for (store, answer) in answers {
            let Some(ReplicaResponse::HeartbeatAck { now_ms, is_unused, suspected }) = answer else {
                continue;
            };

            if let Some(lease) = self.leases.lock().get_mut(&namespace) {
                lease.renew(store, begun.uptime_ms, now_ms);
            }
            if is_unused {
                // The peer has no data, so it cannot bring back anything that was deleted.
                let heartbeat = PeerHeartbeat { now_ms, seen_ms: begun.now_ms, after_ms: begun.uptime_ms };
                self.heartbeats.lock().record(namespace, store, heartbeat);
            }
            suspected_by_each.push(suspected);
        }

        let local = self.local_time(host, namespace);
        // The lists of silent nodes may be combined only if they were all made at nearly the same time.
        if replica.is_stale() || local.uptime_ms - begun.uptime_ms > local.clock_margin_ms() {
            return;
        }

        let unresponsive = unresponsive(others.len() + 1, &suspected_by_each);
        let Some(purge_upto_ms) =
            self.heartbeats.lock().purge_upto_ms(namespace, &others, &unresponsive, local)
        else {
            return;
        };

        let replica = Arc::clone(replica);
        let floor = host.hybrid_clock().floor(purge_upto_ms);
        if let Err(error) = blocking(move || replica.set_tombstone_floor(floor).map_err(refused)).await {
            tracing::warn!("tombstones cannot be purged: {error}");
        }
    }

    /// Syncs the log, and returns whether that succeeded. A peer may purge tombstones once it learns that
    /// anti-entropy with it has finished, so the entries received from that peer must survive a power
    /// failure.
    async fn sync_repaired_entries(&self, host: &Arc<dyn Host>) -> bool {
        let store = host.store().clone();
        let synced = blocking(move || Ok(store.commit_at(store.visible(), Durability::Synced).wait()?)).await;
        if let Err(error) = &synced {
            tracing::warn!("could not sync the results of anti-entropy: {error}");
        }
        synced.is_ok()
    }

    /// Handles a heartbeat from another node. The sender has completed anti-entropy for all entries that this
    /// node held at `seen_ms`, by this node's clock. `now_ms` is the sender's time. The response lists the nodes that
    /// this node has not heard from for the timeout.
    pub(super) fn handle_heartbeat(
        &self,
        host: &Arc<dyn Host>,
        from: StoreId,
        namespace: u16,
        now_ms: u64,
        seen_ms: u64,
    ) -> Result<ReplicaResponse> {
        if !is_served(host, namespace) {
            return Err(Error::NoNamespace(namespace.to_string()));
        }

        let local = self.local_time(host, namespace);
        let is_unused = is_unused(host, namespace) && !self.replicas.lock().contains_key(&namespace);
        let others = self.others(&self.placement());

        let mut heartbeats = self.heartbeats.lock();
        heartbeats.record(namespace, from, PeerHeartbeat { now_ms, seen_ms, after_ms: local.uptime_ms });
        let suspected = heartbeats.suspected(namespace, &others, local);
        Ok(ReplicaResponse::HeartbeatAck { now_ms: local.now_ms, is_unused, suspected })
    }

    /// Creates the lease of a replica, starting from the time this node was last known to be alive.
    pub(super) fn open_lease(&self, host: &Arc<dyn Host>, replica: &LeaderlessReplica) {
        let local = self.local_time(host, replica.namespace());
        let ago_ms = match self.rebuild_state.alive_ms() {
            Some(alive_ms) if !replica.is_stale() => local.now_ms.saturating_sub(alive_ms),
            // A new node starts with a full lease, and so does a stale replica, which is rebuilt anyway.
            _ => 0,
        };
        let lease = LivenessLease::begin(ago_ms, local.uptime_ms, self.begun_ms);
        self.leases.lock().insert(replica.namespace(), lease);
    }

    /// Records that a shard is about to be compared with `peer`.
    pub(super) fn begin_comparison(&self, replica: &LeaderlessReplica, peer: StoreId) {
        if let Some(lease) = self.leases.lock().get_mut(&replica.namespace()) {
            lease.begin_comparison(peer, replica.shards());
        }
    }

    /// Records that shard `index` has been fully compared with `peer`.
    pub(super) fn end_comparison(&self, replica: &LeaderlessReplica, peer: StoreId, index: u16) {
        if let Some(lease) = self.leases.lock().get_mut(&replica.namespace()) {
            lease.end_comparison(peer, index);
        }
    }

    /// Returns the version above which a stale replica's entries were written while it was isolated. No other
    /// node can have deleted those entries.
    pub(super) fn isolated_from(&self, host: &Arc<dyn Host>, namespace: u16) -> u64 {
        let isolated_ms = self.leases.lock().get(&namespace).map_or(u64::MAX, LivenessLease::isolated_ms);
        super::service::ceiling_at(host, isolated_ms)
    }

    /// Persists the time of the last lease renewal. Does nothing while a replica is stale, because a restart
    /// would then forget that it is stale.
    async fn store_liveness(self: &Arc<Self>) {
        // A replica finds out whether it is stale when it is opened, from the time that is replaced here.
        if !self.open_replicas().await {
            return;
        }

        let open = self.opened();
        let Some(host) = self.host() else { return };
        if open.iter().any(|(_, replica)| replica.is_stale()) {
            return;
        }

        let others = self.others(&self.placement());
        let mut alive_ms = Some(host.hybrid_clock().now_ms(host.now_ms()));
        for (namespace, _) in open {
            let local = self.local_time(&host, namespace);
            let renewed_ms =
                self.leases.lock().get(&namespace).and_then(|lease| lease.alive_ms(local, &others));
            // `None` is the smallest value, so nothing is stored if any lease has not been renewed since the start.
            alive_ms = alive_ms.min(renewed_ms);
        }

        let Some(alive_ms) = alive_ms else { return };
        let service = Arc::clone(self);
        if let Err(error) = blocking(move || service.rebuild_state.set_alive(alive_ms)).await {
            tracing::debug!("could not store the time of this node's liveness lease: {error}");
        }
    }

    fn others(&self, placement: &Placement) -> Vec<StoreId> {
        placement.stores().filter(|store| *store != self.me).collect()
    }

    /// Returns the node's current time together with the namespace's tombstone grace period.
    pub(super) fn local_time(&self, host: &Arc<dyn Host>, namespace: u16) -> LocalTime {
        let grace_ms = host.grace_ms(namespace).unwrap_or(u64::MAX);
        let now_ms = host.hybrid_clock().now_ms(host.now_ms());
        LocalTime { begun_ms: self.begun_ms, now_ms, uptime_ms: self.uptime_ms(), grace_ms }
    }

    fn uptime_ms(&self) -> u64 {
        u64::try_from(super::rebuild::since(self.begun).as_millis()).unwrap_or(u64::MAX)
    }
}
