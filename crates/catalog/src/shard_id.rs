//! Shard ids, and the mapping from hash slots to shards.

use crate::namespace::NamespaceId;
use serde::{Deserialize, Serialize};

/// Identifies a shard by its namespace and its index in that namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ShardId {
    /// The namespace's id.
    pub namespace: u16,
    /// The index of the shard in its namespace.
    #[serde(rename = "place")]
    pub index: u16,
}

/// The number of hash slots in a namespace, the same as in Redis Cluster.
pub const SLOTS: u16 = 16_384;

impl ShardId {
    /// Returns the shard at `index` in a namespace.
    pub fn of(namespace: NamespaceId, index: u16) -> ShardId {
        debug_assert!(index < namespace.shards(), "shard {index}");
        ShardId { namespace: namespace.id(), index }
    }

    /// Returns the shard that contains a hash slot.
    pub fn of_slot(namespace: NamespaceId, slot: u16) -> ShardId {
        let index = u32::from(slot) * u32::from(namespace.shards()) / u32::from(SLOTS);
        ShardId { namespace: namespace.id(), index: index as u16 }
    }

    /// Returns all shards of a namespace, in order.
    pub fn all_of(namespace: NamespaceId) -> impl Iterator<Item = ShardId> + Clone {
        (0..namespace.shards()).map(move |index| ShardId { namespace: namespace.id(), index })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{Mode, SHARDS_MAX};

    #[test]
    fn slots_are_cut_evenly() {
        for shards in [1, 3, 16, 1000, SHARDS_MAX] {
            let namespace = NamespaceId::new(20, Mode::Strong, shards);
            let mut counts = vec![0u16; usize::from(shards)];
            (0..SLOTS).for_each(|slot| counts[usize::from(ShardId::of_slot(namespace, slot).index)] += 1);
            let (fewest, most) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
            assert!(most - fewest <= 1, "{shards} shards: {fewest} to {most} slots");
        }
        assert_eq!(ShardId::of_slot(NamespaceId::ZERO, 1023).index, 0);
        assert_eq!(ShardId::of_slot(NamespaceId::ZERO, 1024).index, 1);
    }
}
