//! Where commands are executed, as far as that matters to what they read. A standalone node reads
//! what it has written; the leader of a shard also reads items that may yet be cancelled, and has
//! to know which.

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

/// Whether requests are executed one by one or as one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// Each request for itself: a read of one key needs no latch.
    Each,
    /// All as one: nothing that they touch may change meanwhile.
    All,
}

/// What commands use wherever they are executed.
#[derive(Clone, Copy)]
pub(crate) struct Tools<'n> {
    pub(crate) limits: &'n Limits,
    pub(crate) code: &'n KnownCode,
    pub(crate) pubsub: &'n PubSub,
    /// Also the dice that seeds are drawn with.
    pub(crate) cursors: &'n Mutex<Cursors>,
    pub(crate) accesses: &'n Accesses,
    pub(crate) namespaces: &'n Table,
    pub(crate) ranks: &'n Ranks,
    pub(crate) candidates: &'n Candidates,
    pub(crate) expired: &'n ExpiredKeys,
    /// Whether the store's folder has the format that elements of expanded collections need.
    pub(crate) takes_elements: bool,
}

/// The state in which all keys were read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AllSeen {
    /// The snapshot's: nothing written later was seen.
    pub(crate) as_of: Sequence,
    /// The reply may be sent once this is durable.
    pub(crate) rests_on: Sequence,
    /// The latest expiry that hid a key.
    pub(crate) expired: Option<u64>,
    /// Of a leader: the item that came next in the shard.
    pub(crate) next: Option<OpId>,
}

/// Something that a command has read. Its reply may be sent once that is certain.
pub(crate) enum Read<'s> {
    /// The newest entry of a key in its tree.
    Entry { version: u64, sequence: Sequence, is_value: bool },
    /// That there is no entry of a key.
    NoEntry,
    /// The record of the request itself, which was executed before.
    Record { version: u64, sequence: Sequence },
    /// A change of the same buffer, by its version; `None`: that the buffer has cleared the
    /// namespace.
    Own(Option<u64>),
    /// That something is gone because it expired at this time.
    Expired(u64),
    /// All keys.
    AllKeys(&'s AllSeen),
}

/// The trees that commands read, and what their replies rest on.
pub(crate) trait Site {
    /// Set at the leader of a shard, where all keys are in it: the shard, and the item that comes
    /// next.
    fn one_shard(&self) -> Option<(ShardId, OpId)>;

    /// The tree of a key; `None` if its namespace was never written to.
    fn tree(&self, namespace: NamespaceId, key: &[u8]) -> Option<&Tree>;

    /// The number of a key's shard.
    fn shard(&self, namespace: NamespaceId, key: &[u8]) -> u16;

    /// Which keys of a key's shard are being read from the disk; `None` if the shard is not
    /// latched.
    fn fetching(&self, namespace: NamespaceId, key: &[u8]) -> Option<&Fetching>;

    /// Notes that the command's reply rests on something.
    fn rest_on(&self, read: Read<'_>);

    /// The version that a write of the key gets. `rewritten_at`: that of its last write in the same
    /// buffer.
    fn next_version(&self, namespace: NamespaceId, key: &[u8], rewritten_at: Option<u64>) -> u64;

    /// The version up to which tombstones may never have come to the tree of a key.
    fn without_tombstones(&self, namespace: NamespaceId, key: &[u8]) -> u64;

    /// Whether the command has read something that is in flight.
    fn label(&self) -> Label;

    /// Whether a script may touch a key; `None`: all keys.
    fn is_held(&self, namespace: NamespaceId, key: Option<&[u8]>) -> bool;

    /// Whether the latches of more shards can be had, for a script that needs them.
    fn can_hold_all(&self) -> bool;

    /// Whether no key has changed since all were read. The shards of the namespace are latched.
    fn is_current(&self, namespace: NamespaceId, seen: &AllSeen) -> bool;
}
