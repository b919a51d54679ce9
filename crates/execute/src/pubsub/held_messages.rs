//! Messages for another node that wait until it knows of this node's earlier subscriptions.
//!
//! Clients commonly subscribe to a reply channel on one connection and publish a request on another, without
//! waiting for the confirmation. If the request overtook the subscription, the other node would drop the reply.

use bytes::Bytes;
use kvorum_sync::Lane;
use std::collections::VecDeque;

/// The size of the messages above which they are sent without further waiting.
const BYTES_MAX: usize = 1 << 20;

/// The memory that a held message takes besides its body, in bytes.
const OVERHEAD_BYTES: usize = 64;

/// An encoded message, and the connection that carries it.
pub(super) struct Message {
    pub(super) lane: Lane,
    pub(super) body: Bytes,
}

/// The held messages for one node, in the order of publication.
#[derive(Default)]
pub(super) struct HeldMessages {
    /// Each message has the number of the subscription change for which it waits. The numbers never decrease.
    queue: VecDeque<(u64, Message)>,
    bytes: usize,
}

impl HeldMessages {
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Holds a message until the node knows the changes up to number `awaits`. If there is no room, all
    /// messages are passed to `send` instead, because a certain loss is worse than a possible one.
    pub(super) fn hold(&mut self, awaits: u64, message: Message, send: impl Fn(Message)) {
        self.bytes += message.body.len() + OVERHEAD_BYTES;
        self.queue.push_back((awaits, message));
        if self.bytes > BYTES_MAX {
            self.release(u64::MAX, send);
        }
    }

    /// Passes the messages to `send` that wait only for the changes up to number `knows`.
    pub(super) fn release(&mut self, knows: u64, send: impl Fn(Message)) {
        while let Some((_, message)) = self.queue.pop_front_if(|(awaits, _)| *awaits <= knows) {
            self.bytes -= message.body.len() + OVERHEAD_BYTES;
            send(message);
        }
    }
}
