//! Publishing from a node.

use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::{NamespaceId, Result};
use kvorum_execute::pubsub::PubSub;
use kvorum_model::{Audience, Publication};
use kvorum_sync::StoreId;
use kvorum_transport::{Channel, NotSent};
use std::collections::BTreeSet;

impl Node {
    /// Returns the node's subscription registry.
    pub fn pubsub(&self) -> &PubSub {
        &self.inner.pubsub
    }

    /// Sends a client-side cache invalidation to all nodes except `gateway`, which forwarded the write and gets
    /// the invalidation with its reply. Returns the message for that node, marked so that it is not sent
    /// again. Other messages are returned as they are.
    pub(crate) fn send_invalidation(&self, gateway: StoreId, publication: Publication) -> Publication {
        if publication.audience != Audience::Caches || publication.is_propagated() {
            return publication;
        }

        self.inner.pubsub.deliver(publication.clone());
        self.send(&publication, Some(gateway));

        // An invalidation of all keys is not marked as propagated, because the mark would change the content
        // by which it is recognized. It is sent twice instead.
        if publication.is_any_written() { publication } else { publication.propagated() }
    }

    /// Publishes a message to the subscribers on all nodes. A client-side cache invalidation goes to the
    /// other nodes only.
    pub fn publish(&self, publication: Publication) {
        if publication.audience != Audience::Caches {
            self.send(&publication, None);
            self.inner.pubsub.deliver(publication);
        } else if !publication.is_propagated() {
            self.send(&publication, None);
        }
    }

    /// Returns whether there are subscriptions for which [`expired_keys`](Node::expired_keys) has to be
    /// called.
    pub fn publishes_key_changes(&self) -> bool {
        self.inner.pubsub.is_enabled()
    }

    /// Returns up to 1,000 keys that have expired and were not returned before. Keys are tracked only in
    /// namespaces that have expiry events enabled, or while clients cache values. `REAP` deletes them and
    /// publishes the events. Blocks if it has to scan all keys.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn expired_keys(&self) -> Result<Vec<(NamespaceId, Bytes)>> {
        self.inner.expired_keys(&|| self.led_shards())
    }

    /// Returns the shards that this node leads, by namespace name and index, or `None` if it knows no replica group.
    fn led_shards(&self) -> Option<BTreeSet<(String, u16)>> {
        let groups = self.cluster_summary()?.groups;

        let mut led = BTreeSet::new();
        for group in &groups {
            if group.local_role() == Some("leader") {
                led.extend(group.indexes().map(|index| (group.namespace.clone(), index)));
            }
        }

        (!groups.is_empty()).then_some(led)
    }

    fn send(&self, publication: &Publication, except: Option<StoreId>) {
        let transport = self.inner.cluster.get().map(|cluster| &cluster.transport);
        self.inner.pubsub.publish(publication, except, |to, lane, body| match transport {
            Some(transport) => transport.send(to, lane, Channel::Forward, body),
            None => Err(NotSent::Down),
        });
    }
}
