//! Items: the log's description of a write transaction, which identifies its keys but contains no values.

use crate::short_list::ShortList;
use crate::types::{Digest, KeyHash, OpId};

/// The keys that an item writes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Keys {
    /// Every key of the shard (a clear). The item counts as a pending write for all of them.
    All,
    /// The listed keys. The list is empty for an item that only advances the shard's time.
    Of(ShortList<KeyHash>),
}

impl Default for Keys {
    fn default() -> Self {
        Keys::Of(ShortList::empty())
    }
}

/// An entry of the *log index*. The values are stored once, in the tree, at `version = op`; the
/// driver finds them by the op id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Item {
    /// The item's permanent, unique id.
    pub op: OpId,
    /// The shard's time in milliseconds. It decreases along the log, within or across epochs, only if a clock
    /// was wrong (see [`crate::Config::time_lead_ms`]).
    pub time: u64,
    /// The digest of the values, which each member computes over the data that it stores.
    pub digest: Digest,
    /// The keys that the item writes.
    pub keys: Keys,
    /// The uncommitted log items whose writes were visible when this item was evaluated. This item commits
    /// only if all of them commit.
    pub reads: ShortList<OpId>,
}

/// A write that the driver submits to the leader. It becomes an [`Item`] with the next op id
/// ([`crate::Replica::next_op`]).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Proposal {
    /// An id that the caller chooses for the proposed write, and that is returned with the result.
    pub token: crate::types::Token,
    /// The leader's wall clock in milliseconds, from which the item's time is derived.
    pub time: u64,
    /// The digest of the proposed keys and values, computed with the op id that the write will get.
    pub digest: Digest,
    /// The keys that the proposal writes.
    pub keys: Keys,
    /// The pending items that the proposal depends on: the session's last item, and the last writer of each
    /// key that it read.
    pub reads: ShortList<OpId>,
}
