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
    #[inline]
    pub fn of_slot(namespace: NamespaceId, slot: u16) -> ShardId {
        let index = u32::from(slot) * u32::from(namespace.shards()) / u32::from(SLOTS);
        ShardId { namespace: namespace.id(), index: index as u16 }
    }

    /// Returns all shards of a namespace, in order.
    pub fn all_of(namespace: NamespaceId) -> impl Iterator<Item = ShardId> + Clone {
        (0..namespace.shards()).map(move |index| ShardId { namespace: namespace.id(), index })
    }
}

/// A non-empty run of neighbouring shards of one namespace, such as the shards of a replica group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ShardRange {
    /// The first shard of the range.
    pub first: ShardId,
    /// The number of shards in the range.
    pub count: u16,
}

impl ShardRange {
    /// Returns the range of all shards of a namespace.
    pub fn all_of(namespace: NamespaceId) -> ShardRange {
        ShardRange { first: ShardId::of(namespace, 0), count: namespace.shards() }
    }

    /// Returns the index that follows the last shard of the range.
    pub fn end(self) -> u16 {
        self.first.index.saturating_add(self.count)
    }

    /// Returns the position of a shard within the range, or `None` if the shard is outside it.
    #[inline]
    pub fn offset(self, shard: ShardId) -> Option<u16> {
        let offset = shard.index.checked_sub(self.first.index)?;
        (shard.namespace == self.first.namespace && offset < self.count).then_some(offset)
    }

    /// Returns whether the shard is in the range.
    #[inline]
    pub fn contains(self, shard: ShardId) -> bool {
        self.offset(shard).is_some()
    }

    /// Returns whether every shard of `other` is in this range.
    pub fn covers(self, other: ShardRange) -> bool {
        self.contains(other.first) && other.end() <= self.end()
    }

    /// Returns whether the two ranges have a shard in common.
    pub fn overlaps(self, other: ShardRange) -> bool {
        self.contains(other.first) || other.contains(self.first)
    }

    /// Returns the smallest range that covers this one and `other`, which must be of the same namespace.
    #[must_use]
    pub fn join(self, other: ShardRange) -> ShardRange {
        let first = self.first.min(other.first);
        ShardRange { first, count: self.end().max(other.end()) - first.index }
    }

    /// Returns the shards of the range, in order.
    pub fn iter(self) -> impl Iterator<Item = ShardId> + Clone {
        (self.first.index..self.end()).map(move |index| ShardId { index, ..self.first })
    }
}

impl From<ShardId> for ShardRange {
    fn from(first: ShardId) -> ShardRange {
        ShardRange { first, count: 1 }
    }
}

/// Shows the indexes of the shards, as in `3` or `0-15`.
impl std::fmt::Display for ShardRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.count {
            1 => write!(f, "{}", self.first.index),
            _ => write!(f, "{}-{}", self.first.index, self.end().saturating_sub(1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{Mode, SHARDS_MAX};

    #[test]
    fn slots_are_divided_evenly_among_shards() {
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
