//! Publish/subscribe. Each node knows the subscriptions of its own clients and those that other
//! nodes have reported, and sends a message only to nodes with subscribers.
//!
//! - A subscription is confirmed once all reachable nodes know it. Later messages then arrive, on
//!   whichever node they are published.
//! - A message does not overtake the subscriptions that its node has received before it, even unconfirmed
//!   ones.
//! - Messages from one publisher to one channel stay in order, because the channel name determines which
//!   connection carries them to another node.
//! - Delivery is at most once: a message is dropped if there is no subscriber, no connection or no room in
//!   the queue.

mod enabled_events;
mod expiring;
mod expiry_queue;
mod group_streams;
mod held_messages;
mod names;
mod notifications;
mod propagation;
#[cfg(test)]
mod tests;
pub mod wire;

pub use wire::is_list;

pub use names::Topic;
pub(crate) use propagation::ListPart;

use bytes::Bytes;
use enabled_events::EnabledEvents;
use held_messages::Message;
use kvorum_model::{Audience, Publication};
use kvorum_sync::{Lane, StoreId};
use names::Names;
use parking_lot::{Mutex, RwLock};
use propagation::Propagation;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use wire::List;
use xxhash_rust::xxh3::xxh3_64;

/// The modulus that maps a channel's hash to a lane number. It is higher than the actual number of lanes.
const LANES: u64 = 64;

/// A client with subscriptions.
pub trait Subscriber: Send + Sync {
    /// Receives a message; with the pattern, if it was matched by one. Runs on the publisher's
    /// thread, so it must not block.
    fn deliver(&self, publication: &Arc<Publication>, pattern: Option<&Bytes>);
}

/// The subscriptions at this node and at the others.
#[derive(Default)]
pub struct PubSub {
    /// The subscriptions of this node and of its peers. Lock order: before the state in `propagation`, which
    /// tracks what was sent to the peers.
    subscriptions: RwLock<Subscriptions>,
    propagation: Propagation,
    enabled: EnabledEvents,
    expiry_queue: expiry_queue::ExpiryQueue,
    pub(crate) group_streams: group_streams::GroupStreams,
    /// Nodes that missed the invalidation of a written key, although their clients may have cached it.
    missed: Mutex<BTreeSet<StoreId>>,
    lost: AtomicU64,
}

#[derive(Default)]
struct Subscriptions {
    /// This node's subscribers by id. Each name has at least one.
    own: Names<HashMap<u64, Arc<dyn Subscriber>>>,
    others: BTreeMap<StoreId, PeerSubscriptions>,
}

/// The subscriptions that another node has reported.
#[derive(Default)]
struct PeerSubscriptions {
    /// The id of the peer's current subscription list. Updates that belong to another list are refused.
    list: u64,
    is_up: bool,
    /// The peer's number of subscribers for each channel or pattern; never zero.
    names: Names<u64>,
}

/// Statistics of publish/subscribe at a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PubSubStats {
    /// Channels with subscribers at this node.
    pub channels: usize,
    /// Patterns with subscribers at this node.
    pub patterns: usize,
    /// Shard channels with subscribers at this node.
    pub shard_channels: usize,
    /// Messages to other nodes that were dropped for lack of a connection or queue capacity.
    pub lost: u64,
}

impl PubSub {
    /// Creates the registry. `epoch` is the store's epoch, which increases with every start.
    pub(crate) fn new(epoch: u64) -> PubSub {
        PubSub { propagation: Propagation::new(epoch << 32), ..PubSub::default() }
    }

    /// Adds a subscription for the subscriber with this id, and queues the change for the other nodes. An internal topic
    /// (one for client-side caching or blocked clients) also affects whether commands must publish their writes.
    pub fn subscribe(&self, topic: Topic, name: &Bytes, id: u64, subscriber: Arc<dyn Subscriber>) {
        let mut subscriptions = self.subscriptions.write();
        let subscribers = subscriptions.own.of_mut(topic).entry(name.clone()).or_default();
        if subscribers.insert(id, subscriber).is_none() {
            let is_new_name = subscribers.len() == 1 && !topic.is_internal();
            self.propagation.queue_change(topic, name, is_new_name);
        }
        drop(subscriptions);

        if topic.is_internal() {
            self.recompute_event_flags();
        }
    }

    /// Removes a subscription, and queues the change for the other nodes. An internal topic (one for client-side caching
    /// or blocked clients) also affects whether commands must publish their writes.
    pub fn unsubscribe(&self, topic: Topic, name: &Bytes, id: u64) {
        let mut subscriptions = self.subscriptions.write();
        let names = subscriptions.own.of_mut(topic);
        let Some(subscribers) = names.get_mut(name) else { return };

        if subscribers.remove(&id).is_some() {
            if subscribers.is_empty() {
                names.remove(name);
            }
            let is_new_name = false;
            self.propagation.queue_change(topic, name, is_new_name);
        }
        drop(subscriptions);

        if topic.is_internal() {
            self.recompute_event_flags();
        }
    }

    /// Waits until all reachable nodes know the subscriptions so far, for a second at most.
    pub async fn known(&self) {
        self.propagation.known().await;
    }

    /// Returns the number of subscriptions on all nodes that would receive a message.
    pub fn receivers(&self, publication: &Publication) -> i64 {
        let subscriptions = self.subscriptions.read();
        let local: usize =
            subscriptions.own.reached_by(publication).map(|(_, subscribers)| subscribers.len()).sum();
        let others = subscriptions.within_reach().map(|(_, other)| other.receivers(publication)).sum::<u64>();
        i64::try_from(local as u64 + others).unwrap_or(i64::MAX)
    }

    /// Returns the number of subscribers of a name on all nodes.
    pub fn subscribers(&self, topic: Topic, name: &[u8]) -> i64 {
        let subscriptions = self.subscriptions.read();
        let local = subscriptions.own.of(topic).get(name).map_or(0, HashMap::len);
        let others = subscriptions.within_reach();
        let others = others.filter_map(|(_, other)| other.names.of(topic).get(name)).sum::<u64>();
        i64::try_from(local as u64 + others).unwrap_or(i64::MAX)
    }

    /// Returns the number of subscribers of a name on this node.
    pub fn own_subscribers(&self, topic: Topic, name: &[u8]) -> usize {
        self.subscriptions.read().own.of(topic).get(name).map_or(0, HashMap::len)
    }

    /// Returns the names with subscribers on this node.
    pub fn own_names(&self, topic: Topic) -> BTreeSet<Bytes> {
        self.subscriptions.read().own.of(topic).keys().cloned().collect()
    }

    /// Returns the names with subscribers on any node.
    pub fn names(&self, topic: Topic) -> BTreeSet<Bytes> {
        let subscriptions = self.subscriptions.read();
        let others = subscriptions.within_reach().flat_map(|(_, other)| other.names.of(topic).keys());
        subscriptions.own.of(topic).keys().chain(others).cloned().collect()
    }

    /// Returns the kind, name and subscriber id of each channel or pattern subscription of this node's
    /// clients.
    pub fn own_subscriptions(&self) -> Vec<(Topic, Bytes, u64)> {
        let subscriptions = self.subscriptions.read();
        let of_topic = |topic| {
            let names = subscriptions.own.of(topic).iter();
            names.flat_map(move |(name, subscribers)| {
                subscribers.keys().map(move |id| (topic, name.clone(), *id))
            })
        };
        [Topic::Channel, Topic::Pattern, Topic::ShardChannel].into_iter().flat_map(of_topic).collect()
    }

    /// Returns statistics for this node's own clients.
    pub fn stats(&self) -> PubSubStats {
        let subscriptions = self.subscriptions.read();
        let count = |topic| subscriptions.own.of(topic).len();
        PubSubStats {
            channels: count(Topic::Channel),
            patterns: count(Topic::Pattern),
            shard_channels: count(Topic::ShardChannel),
            lost: self.lost.load(Relaxed),
        }
    }

    /// Delivers a message to this node's subscribers.
    pub fn deliver(&self, publication: Publication) {
        self.subscriptions.read().deliver(publication);
    }

    /// Sends a message to all nodes with subscribers, other than `except`. It may wait until a node knows this node's
    /// subscriptions. An invalidation of client caches does not, and a node that misses one is remembered. Subscribers
    /// on this node are not served here.
    pub fn publish<E: Display>(
        &self,
        publication: &Publication,
        except: Option<StoreId>,
        send: impl Fn(StoreId, Lane, Bytes) -> Result<(), E>,
    ) {
        let subscriptions = self.subscriptions.read();
        let mut encoded = None;

        for (store, other) in subscriptions.within_reach() {
            let has_subscribers = || other.names.reached_by(publication).next().is_some();
            if Some(*store) == except || !has_subscribers() {
                continue;
            }

            let body = encoded.get_or_insert_with(|| wire::encode_message(publication)).clone();
            // All messages of a channel take the same connection, which keeps them in order.
            let lane = Lane::Data((xxh3_64(&publication.channel) % LANES) as u8);
            let message = Message { lane, body };

            if publication.audience != Audience::Caches {
                let send = |message| _ = self.send_counted(*store, message, &send);
                self.propagation.send_after_subscriptions(*store, message, send);
            } else if !self.send_counted(*store, message, &send) {
                self.missed.lock().insert(*store);
            }
        }
    }

    /// Sends a message to another node, or counts it as lost. Returns whether it was sent.
    fn send_counted<E: Display>(
        &self,
        to: StoreId,
        message: Message,
        send: impl Fn(StoreId, Lane, Bytes) -> Result<(), E>,
    ) -> bool {
        let Err(reason) = send(to, message.lane, message.body) else { return true };
        self.lost.fetch_add(1, Relaxed);
        tracing::debug!(%reason, "a message for subscribers of another node is lost");
        false
    }

    /// Takes the nodes that missed invalidations, and returns them with a message that invalidates all cached
    /// keys.
    pub fn take_missed(&self) -> (BTreeSet<StoreId>, Bytes) {
        (std::mem::take(&mut self.missed.lock()), wire::encode_message(&Publication::any_written()))
    }

    /// Records that a node has missed an invalidation.
    pub fn add_missed(&self, store: StoreId) {
        self.missed.lock().insert(store);
    }

    /// Delivers a message from another node.
    pub fn receive_message(&self, body: &Bytes) -> Result<(), String> {
        let publication = wire::decode_message(body).map_err(|bad| format!("a message lacks {}", bad.0))?;
        self.subscriptions.read().deliver(publication);
        Ok(())
    }

    /// Stores a part of another node's list of subscriptions. The first part replaces all that the node has reported
    /// before. Fails for a later part of another list. The reply is empty.
    pub fn receive_list(&self, from: StoreId, body: Bytes) -> Result<Bytes, String> {
        let list = List::decode(body).map_err(|bad| format!("a list of subscriptions lacks {}", bad.0))?;

        let mut subscriptions = self.subscriptions.write();
        let other = subscriptions.others.entry(from).or_default();
        if list.is_first {
            *other = PeerSubscriptions { list: list.number, is_up: true, names: Names::default() };
        } else if other.list != list.number {
            return Err("the first part of the list is missing".into());
        }

        for (topic, name, subscribers) in list.entries {
            let names = other.names.of_mut(topic);
            if subscribers == 0 {
                names.remove(&name);
            } else {
                names.insert(name, subscribers);
            }
        }
        drop(subscriptions);

        self.recompute_event_flags();
        Ok(Bytes::new())
    }

    /// Records that another node has become reachable or unreachable. Its subscriptions are kept until it
    /// reports new ones, because these may have arrived before this call.
    pub fn reach(&self, store: StoreId, up: bool) {
        let mut subscriptions = self.subscriptions.write();
        if let Some(other) = subscriptions.others.get_mut(&store) {
            other.is_up = up;
        }

        let lost_messages = self.propagation.set_reachable(store, up, subscriptions.own.all());
        self.lost.fetch_add(lost_messages as u64, Relaxed);
        drop(subscriptions);

        self.recompute_event_flags();
        // Invalidations from `store` may have been lost along with its connection, so the caches of this
        // node's clients may be out of date.
        self.invalidate_client_caches();
    }

    /// Resolves when there may be changes to send to other nodes.
    pub async fn pending_changes(&self) {
        self.propagation.pending_changes().await;
    }

    /// Lets subscription updates be sent again to the nodes that have refused one.
    pub fn retry_refused(&self) {
        self.propagation.retry_refused();
    }

    /// Returns the parts of subscription lists that are ready to be sent.
    pub fn parts(&self) -> Vec<ListPart> {
        let subscriptions = self.subscriptions.read();
        let subscribers = |topic, name: &Bytes| subscriptions.own.of(topic).get(name).map_or(0, HashMap::len);
        self.propagation.parts(|topic, name| subscribers(topic, name) as u64)
    }

    /// Handles another node's reply to a part of this node's subscription list, and sends the messages
    /// that have waited for it.
    pub fn confirm<E: Display>(
        &self,
        part: &ListPart,
        is_confirmed: bool,
        send: impl Fn(StoreId, Lane, Bytes) -> Result<(), E>,
    ) {
        let send = |message| _ = self.send_counted(part.to, message, &send);
        self.propagation.handle_reply(part, is_confirmed, self.subscriptions.read().own.all(), send);

        if part.is_first && is_confirmed {
            // The other node has only now learned of this node's subscriptions, so it sent no invalidations
            // for earlier writes.
            self.invalidate_client_caches();
        }
    }
}

impl Subscriptions {
    fn within_reach(&self) -> impl Iterator<Item = (&StoreId, &PeerSubscriptions)> {
        self.others.iter().filter(|(_, other)| other.is_up)
    }

    fn deliver(&self, publication: Publication) {
        let publication = Arc::new(publication);
        for (pattern, subscribers) in self.own.reached_by(&publication) {
            for subscriber in subscribers.values() {
                subscriber.deliver(&publication, pattern);
            }
        }
    }
}

impl PeerSubscriptions {
    fn receivers(&self, publication: &Publication) -> u64 {
        self.names.reached_by(publication).map(|(_, subscribers)| subscribers).sum()
    }
}
