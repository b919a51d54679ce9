//! Dispatches messages and calls from other nodes.

use super::Cluster;
use super::relay::Relayed;
use bytes::Bytes;
use kvorum_engine::Error;
use kvorum_execute::pubsub::is_list;
use kvorum_sync::{Lane, StoreId};
use kvorum_transport::{Channel, Handler, Identity, Pending};
use std::sync::{Arc, OnceLock, Weak};

/// The handler for the transport. It is created before the cluster runtime, and messages that arrive in
/// between are dropped like lost packets.
pub(super) struct Inbound<A> {
    me: StoreId,
    cluster: OnceLock<Weak<Cluster>>,
    pub(super) answering: A,
}

/// Handles the calls that need access to the whole node: forwarded commands and backup requests.
pub(crate) trait NodeHandler: Send + Sync + 'static {
    /// Executes forwarded client commands, or answers another request on the `Forward` channel. An error means that no
    /// command was executed.
    fn forwarded(&self, from: StoreId, body: Bytes) -> Pending<Result<Bytes, String>>;

    /// Returns the task that completes interrupted transactions across groups while the node runs.
    fn recover_transactions(&self, cluster: Arc<Cluster>) -> Pending<()>;

    /// Handles a request that belongs to a backup of the cluster.
    fn backup(&self, from: StoreId, body: Bytes) -> Pending<Result<Bytes, String>>;
}

impl<A> Inbound<A> {
    pub(super) fn new(me: StoreId, answering: A) -> Inbound<A> {
        Inbound { me, cluster: OnceLock::new(), answering }
    }

    pub(super) fn open(&self, cluster: &Arc<Cluster>) {
        let _ = self.cluster.set(Arc::downgrade(cluster));
    }

    fn cluster(&self) -> Option<Arc<Cluster>> {
        self.cluster.get()?.upgrade()
    }
}

/// Returns whether traffic on a channel is accepted. A diverged node accepts only that of the control plane, so that the
/// writes of the other history do not reach its data. So does a node that is being migrated.
fn accepts(cluster: &Cluster, channel: Channel) -> bool {
    channel == Channel::Control || !(cluster.control.is_diverged() || cluster.control.is_migrating())
}

impl<A: NodeHandler> Handler for Inbound<A> {
    /// Passes a one-way message from another node to the part of this node that serves its channel. Drops it while the
    /// node is starting or has stopped, and if a diverged node must not accept it.
    fn message(&self, from: StoreId, lane: Lane, channel: Channel, body: Bytes) {
        let Some(cluster) = self.cluster() else { return };
        if !accepts(&cluster, channel) {
            return;
        }

        match channel {
            Channel::Shard => cluster.deliver(from, lane, &body),
            Channel::Control => cluster.control.handle_message(from, &body),
            Channel::Entity => cluster.available.receive(from, lane, body),
            // Forwarded commands arrive as calls, so the only messages on this channel are those of pub/sub.
            Channel::Forward => {
                if let Err(reason) = cluster.pubsub.receive_message(&body) {
                    let from = cluster.control.name(from);
                    tracing::warn!(from, reason, "dropped a malformed pub/sub message");
                }
            }
        }
    }

    /// Passes a call from another node to the part of this node that serves its channel. A relayed request that is
    /// meant for a third node is sent on to it.
    fn call(&self, from: StoreId, channel: Channel, body: Bytes) -> Pending<Result<Bytes, String>> {
        let Some(cluster) = self.cluster() else { return refuse("the node is starting") };
        if !accepts(&cluster, channel) {
            let is_diverged = cluster.control.is_diverged();
            return refuse(if is_diverged {
                "the node has diverged from its cluster"
            } else {
                "the node is starting"
            });
        }

        match channel {
            Channel::Control => Box::pin(async move { cluster.control.handle_call(from, &body).await }),
            Channel::Forward if is_list(&body) => {
                // Process the call synchronously, because the messages of a subscription list must be applied
                // in order.
                let answer = cluster.pubsub.receive_list(from, body);
                Box::pin(async move { answer })
            }
            Channel::Forward => match Relayed::decode(&body) {
                None => self.answering.forwarded(from, body),
                Some(relayed) if relayed.target == self.me => {
                    self.answering.forwarded(relayed.origin, relayed.request)
                }
                Some(relayed) => Box::pin(cluster.relay(&relayed, body)),
            },
            Channel::Entity => Box::pin(Arc::clone(&cluster.available).answer(from, body)),
            // Replicas send only one-way messages, so the calls on their channel are those of backups.
            Channel::Shard => self.answering.backup(from, body),
        }
    }

    /// Answers a node that need not be a member, such as one that wants to join. Only the control plane accepts such
    /// calls.
    fn non_peer_call(&self, _: &Identity, channel: Channel, body: Bytes) -> Pending<Result<Bytes, String>> {
        let Some(cluster) = self.cluster() else {
            let answer = kvorum_control::answer_while_starting(self.me, &body);
            return Box::pin(async move { answer });
        };

        match channel {
            Channel::Control => Box::pin(async move {
                let answer = cluster.control.handle_question(&body).await;
                // The question may have shown that another cluster has a node at this one's name and address. The
                // replicas must then be closed, which `reconcile` does.
                if cluster.control.is_displaced() {
                    cluster.signals.reconcile.notify_one();
                }
                answer
            }),
            _ => refuse("unauthenticated peers may only ask to join"),
        }
    }

    /// Compares the histories of the two nodes before they exchange data. After a rollback of disks, the replicas could
    /// otherwise take the writes of the other history before the control plane notices.
    fn admit(&self, peer: StoreId) -> Pending<Result<(), String>> {
        let control = self.cluster().map(|cluster| cluster.control.clone());
        Box::pin(async move {
            // A starting node compares its history with that of the others by itself.
            let Some(control) = control else { return Ok(()) };
            control.check_same_history(peer).await
        })
    }

    fn reachable(&self, store: StoreId, up: bool) {
        if let Some(cluster) = self.cluster() {
            cluster.reached.add(store, up);
            cluster.pubsub.reach(store, up);

            if !up {
                cluster.available.connection_lost(store);
            }
        }
    }

    fn quiet(&self) {
        if let Some(cluster) = self.cluster() {
            cluster.available.flush();
        }
    }

    /// Returns a future that delays reading data from other nodes while the store is throttling writes, or `None` if it
    /// is not.
    fn pause(&self) -> Option<Pending<()>> {
        let cluster = self.cluster()?;
        let Err(Error::Busy { retry_after }) = kvorum_catalog::full_disk::FullDisk::admission(&cluster.store)
        else {
            return None;
        };

        let capacity = cluster.store.room();
        Some(Box::pin(async move {
            // Write throttling can also end by the passage of time, without a notification.
            let _ = tokio::time::timeout(retry_after, capacity).await;
        }))
    }
}

pub(crate) fn refuse(why: &str) -> Pending<Result<Bytes, String>> {
    let why = why.to_owned();
    Box::pin(async move { Err(why) })
}
