//! Abstracts where commands are executed, as far as their reads are concerned. A standalone node reads what
//! it has written. The leader of a shard also reads items that may still be cancelled, and must track which.

use super::lock_contacts::LockContacts;
use crate::namespaces::pending_reads::PendingReads;
use kvorum_catalog::{NamespaceId, ShardId, ShardRange};
use kvorum_engine::{Sequence, Tree};
use kvorum_model::Label;
use kvorum_sync::OpId;

/// Whether requests are executed individually or as a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// Each request is independent. A single-key read needs no latch, unless it follows a write of its round.
    Each,
    /// The requests are executed as one transaction. Nothing that they touch may change meanwhile.
    All,
}

/// Something that a command has read. Its reply may be sent only once that can no longer be lost or rolled
/// back.
pub(crate) enum Read {
    /// The newest entry of a key in its tree.
    Entry { version: u64, sequence: Sequence, is_value: bool },
    /// The absence of any entry for a key.
    NoEntry,
    /// The request's own idempotency record, which shows that it was executed before.
    Record { version: u64, sequence: Sequence },
    /// The command read a change made earlier in the same pipeline. Holds the change's version, or `None` for
    /// a clear of the namespace.
    Own(Option<u64>),
    /// The absence of something that expired at this time.
    Expired(u64),
    /// A snapshot with this sequence.
    Snapshot(Sequence),
}

/// Provides the trees that commands read, and tracks the dependencies of their replies.
pub(crate) trait Site {
    /// On the leader of a replica group, which all keys belong to, returns the group's shards and its next op id.
    fn led_group(&self) -> Option<(ShardRange, OpId)>;

    /// The tree of a key; `None` if its namespace was never written to.
    fn tree(&self, namespace: NamespaceId, key: &[u8]) -> Option<&Tree>;

    /// The number of a key's shard.
    fn shard(&self, namespace: NamespaceId, key: &[u8]) -> u16;

    /// Returns the disk reads in progress in a key's shard, or `None` if the shard is not latched.
    fn pending_reads(&self, namespace: NamespaceId, key: &[u8]) -> Option<&PendingReads>;

    /// Returns the tracker for locked keys, if a transaction across groups holds any lock here.
    fn lock_contacts(&self) -> Option<&LockContacts<'_>> {
        None
    }

    /// Records a dependency of the command's reply.
    fn depend_on(&self, read: Read);

    /// Returns the version that a write of the key will get. `rewritten_at` is the version of its last write
    /// in the same buffer.
    fn next_version(&self, namespace: NamespaceId, key: &[u8], rewritten_at: Option<u64>) -> u64;

    /// See [`View::expose_versions`](kvorum_model::View::expose_versions).
    fn expose_versions(&self) {}

    /// Returns the version up to which deletes may have left no tombstone in the key's tree, as when the tree
    /// was installed from files whose tombstones were already purged.
    fn without_tombstones(&self, namespace: NamespaceId, key: &[u8]) -> u64;

    /// Returns `Label::New` if the command has read an uncommitted write, and otherwise `Label::Stable`.
    fn label(&self) -> Label;

    /// Returns whether a script may access a key, or all keys if `key` is `None`.
    fn is_held(&self, namespace: NamespaceId, key: Option<&[u8]>) -> bool;

    /// Like [`Site::pending_reads`], for a shard.
    fn pending_reads_in(&self, shard: ShardId) -> Option<&PendingReads>;
}
