//! Abstracts where commands are executed, as far as their reads are concerned. A standalone node reads what
//! it has written. The leader of a shard also reads items that may still be cancelled, and must track which.

use super::code::KnownCode;
use crate::candidates::Candidates;
use crate::cursor::Cursors;
use crate::expired::ExpiredKeys;
use crate::fetching::Fetching;
use crate::hot_keys::Accesses;
use crate::limits::Limits;
use crate::namespaces::Table;
use crate::pubsub::PubSub;
use crate::ranks::Ranks;
use kvorum_catalog::ShardId;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_engine::{Sequence, Tree};
use kvorum_model::Label;
use kvorum_sync::OpId;
use parking_lot::Mutex;

/// Whether requests are executed individually or as a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// Each request is independent. A single-key read needs no latch.
    Each,
    /// All requests are atomic. Nothing that they touch may change meanwhile.
    All,
}

/// The services that commands need on every execution path.
#[derive(Clone, Copy)]
pub(crate) struct Tools<'n> {
    pub(crate) limits: &'n Limits,
    pub(crate) code: &'n KnownCode,
    pub(crate) pubsub: &'n PubSub,
    /// Also provides the random generator for seeds.
    pub(crate) cursors: &'n Mutex<Cursors>,
    pub(crate) accesses: &'n Accesses,
    pub(crate) namespaces: &'n Table,
    pub(crate) ranks: &'n Ranks,
    pub(crate) candidates: &'n Candidates,
    pub(crate) expired: &'n ExpiredKeys,
    /// Whether the data directory's format supports elements of expanded collections.
    pub(crate) takes_elements: bool,
}

/// The state in which all keys were read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AllSeen {
    /// The snapshot's sequence. No later write was seen.
    pub(crate) as_of: Sequence,
    /// The reply may be sent once this is durable.
    pub(crate) rests_on: Sequence,
    /// The latest expiry that hid a key.
    pub(crate) expired: Option<u64>,
    /// On a leader: the op id of the shard's next item at that time.
    pub(crate) next: Option<OpId>,
}

/// A read dependency of a command. The reply may be sent once it is final.
pub(crate) enum Read<'s> {
    /// The newest entry of a key in its tree.
    Entry { version: u64, sequence: Sequence, is_value: bool },
    /// The absence of any entry for a key.
    NoEntry,
    /// The record of the request itself, which was executed before.
    Record { version: u64, sequence: Sequence },
    /// A change made by the same buffer, with its version, or `None` for a clear of the namespace.
    Own(Option<u64>),
    /// The absence of something that expired at this time.
    Expired(u64),
    /// All keys.
    AllKeys(&'s AllSeen),
}

/// Provides the trees that commands read, and tracks the dependencies of their replies.
pub(crate) trait Site {
    /// On the leader of a shard, where all keys belong to that shard, returns the shard and its next op id.
    fn one_shard(&self) -> Option<(ShardId, OpId)>;

    /// The tree of a key; `None` if its namespace was never written to.
    fn tree(&self, namespace: NamespaceId, key: &[u8]) -> Option<&Tree>;

    /// The number of a key's shard.
    fn shard(&self, namespace: NamespaceId, key: &[u8]) -> u16;

    /// Which keys of a key's shard are being read from the disk; `None` if the shard is not
    /// latched.
    fn fetching(&self, namespace: NamespaceId, key: &[u8]) -> Option<&Fetching>;

    /// Records a dependency of the command's reply.
    fn rest_on(&self, read: Read<'_>);

    /// Returns the version that a write of the key will get. `rewritten_at` is the version of its last write
    /// in the same buffer.
    fn next_version(&self, namespace: NamespaceId, key: &[u8], rewritten_at: Option<u64>) -> u64;

    /// Returns the version up to which the key's tree may never have received tombstones.
    fn without_tombstones(&self, namespace: NamespaceId, key: &[u8]) -> u64;

    /// Whether the command has read something that is in flight.
    fn label(&self) -> Label;

    /// Returns whether a script may access a key, or all keys if `key` is `None`.
    fn is_held(&self, namespace: NamespaceId, key: Option<&[u8]>) -> bool;

    /// Returns whether a script can get the latches of additional shards.
    fn can_hold_all(&self) -> bool;

    /// Whether no key has changed since all were read. The shards of the namespace are latched.
    fn is_current(&self, namespace: NamespaceId, seen: &AllSeen) -> bool;
}
