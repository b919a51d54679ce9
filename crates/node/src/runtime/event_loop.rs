//! The event loop of the cluster runtime: ticks of busy groups, changes of the map, peers that connect and
//! disconnect, and health checks.

use super::Cluster;
use super::own_thread::IS_RUNTIME_THREAD;
use kvorum_catalog::tasks::spawn_blocking;
use kvorum_execute::LocalStore;
use kvorum_sync::{Lane, StoreId};
use kvorum_transport::{Channel, NotSent};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// The interval of the health checks. It must be well below the lifetime of the reports that they renew.
const CHECK_EVERY: Duration = Duration::from_millis(200);

/// The delay before retrying after the store failed to apply the cluster map.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The timeout for sending subscriptions to another node.
const SUBSCRIPTIONS_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval for resending subscriptions to nodes that have not confirmed them.
const RESEND_AFTER: Duration = Duration::from_millis(500);

/// Peers that have connected or disconnected and are yet to be reported to the replicas. At most one entry
/// per node.
#[derive(Default)]
pub(super) struct PeerEvents {
    pending: Mutex<BTreeMap<StoreId, PeerEvent>>,
    added: Notify,
}

#[derive(Default, Clone, Copy)]
struct PeerEvent {
    /// Whether messages in flight may have been lost, even if the peer has reconnected since.
    lost: bool,
    up: bool,
}

impl PeerEvents {
    pub(super) fn add(&self, store: StoreId, up: bool) {
        let mut pending = self.pending.lock();
        let event = pending.entry(store).or_default();
        event.lost |= !up;
        event.up = up;
        drop(pending);

        self.added.notify_one();
    }

    async fn next(&self) -> BTreeMap<StoreId, PeerEvent> {
        loop {
            let pending = std::mem::take(&mut *self.pending.lock());
            if !pending.is_empty() {
                return pending;
            }

            self.added.notified().await;
        }
    }
}

/// Runs the cluster runtime's event loop until the node stops: replica ticks, cluster map changes, peer
/// events, health checks and the propagation of subscriptions.
pub(super) async fn run(cluster: Arc<Cluster>, local: Weak<LocalStore>) {
    let mut stopped = cluster.stopped.subscribe();
    let until_stopped = async move {
        // An error means that the sender, and with it the node, has been dropped.
        let _ = stopped.wait_for(|stopped| *stopped).await;
    };

    tokio::select! {
        biased;
        () = until_stopped => {}
        () = cluster.ticks.run(|shards| cluster.tick_all(shards)) => {}
        () = follow_map(&cluster) => {}
        () = report_peer_events(&cluster) => {}
        () = reconcile(&cluster, &local) => {}
        () = check_health(&cluster) => {}
        () = propagate_subscriptions(&cluster) => {}
    }
}

/// Applies each change of the cluster map to the open replicas, and leaves work that blocks to [`reconcile`].
async fn follow_map(cluster: &Arc<Cluster>) {
    let mut map = cluster.control.changes();
    map.mark_changed();

    while map.changed().await.is_ok() {
        map.mark_unchanged();
        let has_blocking_work = cluster.follow_map();
        if has_blocking_work {
            cluster.signals.reconcile.notify_one();
        }
    }
}

/// Tells the replicas which peers have disconnected or connected. A peer that has done both since the last report is
/// first reported as unreachable, because messages to it may have been lost.
async fn report_peer_events(cluster: &Arc<Cluster>) {
    loop {
        for (store, PeerEvent { lost, up }) in cluster.reached.next().await {
            if lost {
                cluster.notify_replicas_of_peer(store, false);
            }
            if up {
                cluster.notify_replicas_of_peer(store, true);
            }
        }
    }
}

/// Applies the cluster map on a blocking thread, because opening and closing replicas waits for the disk and
/// must not delay ticks.
async fn reconcile(cluster: &Arc<Cluster>, local: &Weak<LocalStore>) {
    loop {
        cluster.signals.reconcile.notified().await;

        let applying = spawn_blocking({
            let cluster = Arc::clone(cluster);
            let local = Weak::clone(local);
            move || {
                IS_RUNTIME_THREAD.set(true);
                let Some(local) = local.upgrade() else { return Ok(()) };
                cluster.apply_map_blocking(&local, &cluster.control.map())
            }
        });

        if let Ok(Err(error)) = applying.await {
            tracing::error!(event = "map_not_followed", "cannot apply the cluster map yet: {error}");
            // The store may accept writes again without any change of the map.
            tokio::time::sleep(TRY_AGAIN_AFTER).await;
            cluster.signals.reconcile.notify_one();
        }
    }
}

/// Sends the subscriptions of this node's clients to the other nodes, in parts and whenever they change, and handles the
/// confirmations. Periodically repeats refused parts, and tells the nodes that have missed an invalidation of
/// client-side caches to invalidate all keys. Never returns.
async fn propagate_subscriptions(cluster: &Arc<Cluster>) {
    let pubsub = &cluster.pubsub;
    let transport = &cluster.transport;

    // Catch up on the connections that were established before this node could be notified.
    for peer in transport.stats().peers.iter().filter(|peer| peer.up) {
        pubsub.reach(peer.store, true);
    }

    let mut resend = tokio::time::interval(RESEND_AFTER);
    resend.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    // Call the nodes concurrently, so that an unresponsive one delays no other.
    let mut calls: JoinSet<(_, Result<_, _>)> = JoinSet::new();
    loop {
        tokio::select! {
            () = pubsub.pending_changes() => {}
            _ = resend.tick() => {
                pubsub.retry_refused();

                let (missed, invalidate_all) = pubsub.take_missed();
                for store in missed {
                    let sent = transport.send(store, Lane::Data(0), Channel::Forward, invalidate_all.clone());
                    // Retry a failed send later, unless the node is unreachable: such a node invalidates its
                    // clients' caches by itself.
                    if matches!(sent, Err(reason) if reason != NotSent::Down) {
                        pubsub.add_missed(store);
                    }
                }
            }
            Some(Ok((part, answer))) = calls.join_next() => {
                pubsub.confirm(&part, answer.is_ok(), |to, lane, body| transport.send(to, lane, Channel::Forward, body));
            }
        }

        for part in pubsub.parts() {
            let body = part.body.clone();
            let call = transport.call(part.to, Lane::Data(0), Channel::Forward, body, SUBSCRIPTIONS_TIMEOUT);
            calls.spawn(async move { (part, call.await) });
        }
    }
}

async fn check_health(cluster: &Arc<Cluster>) {
    let mut interval = tokio::time::interval(CHECK_EVERY);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        interval.tick().await;
        cluster.check_health();
    }
}
