//! How commands read the node's own trees, and how the dependencies of their replies are tracked.

use super::{LocalSite, stamp};
use crate::evaluate::site::{Read, Site};
use crate::namespaces::pending_reads::PendingReads;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{Mode, NamespaceId, ShardId, ShardRange};
use kvorum_engine::Tree;
use kvorum_model::Label;
use kvorum_sync::OpId;

impl Site for LocalSite<'_> {
    fn led_group(&self) -> Option<(ShardRange, OpId)> {
        None
    }

    fn tree(&self, namespace: NamespaceId, key: &[u8]) -> Option<&Tree> {
        self.local.tree(self.known.shard_of(namespace, key))
    }

    fn shard(&self, namespace: NamespaceId, key: &[u8]) -> u16 {
        self.known.shard_of(namespace, key).index
    }

    fn pending_reads(&self, namespace: NamespaceId, key: &[u8]) -> Option<&PendingReads> {
        Some(&self.latches.get(self.known.shard_of(namespace, key))?.pending_reads)
    }

    /// Records what must be durable before the reply to a read is sent: the log sequence of the data, the batch with an
    /// earlier write of the same input buffer, or a persisted time at which a key had expired.
    fn depend_on(&self, read: Read) {
        match read {
            Read::Entry { sequence, .. } | Read::Record { sequence, .. } | Read::Snapshot(sequence) => {
                self.dependencies.on(sequence);
            }
            Read::NoEntry => {}
            Read::Own(_) => self.is_dependent.set(true),
            Read::Expired(expires_at) => {
                // The sequence of a write that has persisted a time at which the key had expired, if there is one.
                match self.local.time.recorded_at_sequence(expires_at) {
                    Some(sequence) => self.dependencies.on(sequence),
                    None => self.dependencies.on_time.set(true),
                }
            }
        }
    }

    fn next_version(&self, namespace: NamespaceId, key: &[u8], rewritten_at: Option<u64>) -> u64 {
        if namespace.mode() == Mode::Available {
            return stamp(self.local, &self.stamp);
        }

        // Only writes and `WATCH` call this, and both hold the latch of the key's shard.
        let writer = self.latches.get(self.known.shard_of(namespace, key));
        writer.map_or(0, |writer| writer.next(rewritten_at))
    }

    /// Only a replica installs trees from the files of another node.
    fn without_tombstones(&self, _namespace: NamespaceId, _key: &[u8]) -> u64 {
        0
    }

    fn label(&self) -> Label {
        Label::Stable
    }

    fn is_held(&self, namespace: NamespaceId, key: Option<&[u8]>) -> bool {
        match key {
            Some(key) => self.latches.get(shard_of(namespace, key)).is_some(),
            None => ShardId::all_of(namespace).all(|shard| self.latches.get(shard).is_some()),
        }
    }

    fn pending_reads_in(&self, shard: ShardId) -> Option<&PendingReads> {
        Some(&self.latches.get(shard)?.pending_reads)
    }
}
