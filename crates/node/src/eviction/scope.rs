//! The part of a namespace that this node measures, and the part in which it evicts.

use kvorum_catalog::eviction::Eviction;
use kvorum_catalog::{NamespaceId, ShardId};
use kvorum_execute::LocalStore;
use kvorum_execute::namespaces::{Namespace, active_eviction};

/// The conditions that a measurement is valid for. When they change, the evictor measures again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Scope {
    pub(super) namespace: NamespaceId,
    pub(super) policy: Eviction,
    pub(super) bytes_max: u64,
    /// The number of shards of the namespace.
    pub(super) all_shards: u16,
    /// The shards that this node stores, in order.
    pub(super) shards: Vec<LocalShard>,
}

/// A shard that this node stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LocalShard {
    pub(super) id: ShardId,
    /// The index of the first shard of its replica group, if this node executes the group's writes.
    pub(super) led_group: Option<u16>,
}

impl Scope {
    /// Returns the current scope: the namespace's policy and limit, and the shards that this node stores and leads.
    /// Returns `None` if the namespace does not evict, or has been dropped. Takes latches.
    pub(super) fn of(local: &LocalStore, namespace: &Namespace) -> Option<Scope> {
        let (policy, bytes_max) = active_eviction(&namespace.settings())?;
        if namespace.is_dropped() {
            return None;
        }

        let is_standalone = local.standalone().is_some();
        let shards = namespace.shards().filter_map(|(id, _)| {
            if is_standalone {
                // A standalone node executes the writes of all shards, as if they formed one group that it leads.
                return Some(LocalShard { id, led_group: Some(0) });
            }
            local.namespaces.read_replica(id, |replica| LocalShard {
                id,
                led_group: replica.leads().then(|| replica.group().shards.first.index),
            })
        });

        Some(Scope {
            namespace: namespace.id(),
            policy,
            bytes_max,
            all_shards: namespace.id().shards(),
            shards: shards.collect(),
        })
    }

    /// Returns whether the policy may evict a key.
    pub(super) fn may_evict(&self, has_expiry: bool) -> bool {
        has_expiry || self.policy == Eviction::AllKeysLru
    }

    /// Returns the number of shards that this node leads.
    pub(super) fn led_shards(&self) -> usize {
        self.shards.iter().filter(|shard| shard.led_group.is_some()).count()
    }
}
