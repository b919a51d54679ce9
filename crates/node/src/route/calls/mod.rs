//! Calls make a forwarded write run exactly once, although its reply can be lost.
//!
//! A *call* is one attempt to execute some commands of one connection in one replica group. It is never sent twice.
//!
//! 1. The gateway node gives the call an identity, and names the latest epoch in which it may run ([`slots`]).
//! 2. Each log item with writes of the call also stores the replies up to these writes ([`record`]). If the leader
//!    is the gateway node, long replies stay in its memory instead ([`local`]).
//! 3. If the outcome is lost, the gateway node *closes* the call at the current leader of the shard to which it was
//!    addressed. That leader keeps the rest of the call from running ([`closed`]), waits for its pending items, and
//!    returns the stored replies.
//! 4. The commands without a stored reply have had no effect. They are routed again, in new calls ([`gateway`]).
//!
//! The shard of step 3 has all records of the call, so splits and merges need no care. Closing writes nothing: a leader of
//! the call's epoch remembers it in memory, and one of a later epoch refuses the call anyway.

pub(crate) mod closed;
pub(super) mod gateway;
pub(crate) mod local;
#[cfg(test)]
mod model_tests;
pub(crate) mod record;
pub(crate) mod slots;

use bytes::BytesMut;
use kvorum_execute::codec::{DecodeError, Field, Reader, fields};
use kvorum_sync::Epoch;

/// The identity of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Call {
    /// A random number for one run of the gateway node.
    pub(crate) session: u64,
    /// A slot has one call at a time, whose records replace those of the earlier ones.
    pub(crate) slot: u64,
    /// The number of the call in its slot.
    pub(crate) number: u64,
    /// The latest epoch in which the call may run.
    pub(crate) epoch: Epoch,
}

fields!(struct Call { session, slot, number, epoch });
