//! Withholds from a subscriber the keyspace notifications that are not meant for it.

use super::Client;
use super::mailbox::Mailbox;
use crate::acl::Acl;
use crate::base::endpoint::Endpoint;
use crate::base::key_event::KeyEvent;
use bytes::Bytes;
use kvorum_model::{Audience, Publication, slot};
use kvorum_node::{Node, Subscriber};
use std::sync::Arc;

/// Passes published messages to a client's mailbox.
pub(crate) struct EventFilter {
    pub(crate) client: Arc<Client>,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) acl: Arc<Acl>,
    pub(crate) node: Node,
}

impl EventFilter {
    /// Returns whether the subscriber gets a message. Only keyspace notifications are withheld: those that its user may
    /// not receive and, for a Redis Cluster client, those about keys that another node serves.
    fn passes(&self, publication: &Publication) -> bool {
        let Publication { audience: Audience::Channel, channel, message } = publication else { return true };
        let Some(event) = KeyEvent::parse(channel, message) else { return true };

        // Cluster clients subscribe at every node, and expect each event from the node that serves its key.
        if self.client.endpoint == Endpoint::RespCluster && !self.node.is_primary_of(slot(event.key)) {
            return false;
        }

        let rights = self.client.rights(&self.acl.table());
        rights.is_some_and(|rights| rights.may_receive(&event, channel))
    }
}

impl Subscriber for EventFilter {
    fn deliver(&self, publication: &Arc<Publication>, pattern: Option<&Bytes>) {
        if self.passes(publication) {
            self.mailbox.deliver(publication, pattern);
        }
    }
}
