//! A client's request, and the context in which replicas answer it.

use super::wire::RequestHeader;
use super::{Operation, Placement};
use bytes::Bytes;
use kvorum_catalog::receipts::Receipt;
use kvorum_engine::Durability;
use std::sync::Arc;

/// A request that a node coordinates.
#[derive(Debug, Clone)]
pub struct ClientRequest {
    /// The id of the namespace that contains the requested key.
    pub namespace: u16,
    /// The key that the client reads or writes.
    pub key: Bytes,
    /// A read or a write.
    pub operation: Operation,
    /// Replicas that must answer.
    pub ack: u8,
    /// The durability class that the client requested for a write on each replica, if any.
    pub durability: Option<Durability>,
}

/// The namespace of a request, and the set of nodes from which its replicas are chosen.
#[derive(Clone)]
pub struct RequestContext {
    pub(super) namespace: u16,
    pub(super) placement: Arc<Placement>,
    pub(super) durability: Option<Durability>,
    /// Whether to retry a replica that is being rebuilt until it answers or the deadline passes.
    pub(super) waits_for_rebuild: bool,
    /// Counts the copies of a client's write. The write is in flight for as long as its context exists.
    pub(super) receipt: Option<Arc<Receipt>>,
}

impl RequestContext {
    /// Creates the context for a request that the node makes on its own behalf.
    pub fn internal(namespace: u16, placement: &Arc<Placement>) -> RequestContext {
        RequestContext {
            namespace,
            placement: Arc::clone(placement),
            durability: None,
            waits_for_rebuild: false,
            receipt: None,
        }
    }

    /// Creates the context for a client request, which waits for replicas that are being rebuilt.
    pub(super) fn for_client(
        namespace: u16,
        placement: &Arc<Placement>,
        durability: Option<Durability>,
    ) -> RequestContext {
        RequestContext {
            durability,
            waits_for_rebuild: true,
            ..RequestContext::internal(namespace, placement)
        }
    }

    pub(super) fn head(&self) -> RequestHeader {
        RequestHeader {
            namespace: self.namespace,
            nodes: self.placement.fingerprint(),
            durability: self.durability,
        }
    }
}
