//! Reads the keys of a namespace shard by shard, for a copy or a comparison.

use crate::messages::{CopyPlace, PAGE_BYTES, ShardPages};
use crate::peer::unreadable;
use crate::site::{Result, Site};
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_history::{Stamp, StoredPlace};
use kvorum_model::{Patch, SLOTS, expired_since};
use kvorum_node::NamespaceId;
use std::ops::RangeInclusive;

/// The size that a key counts for besides its name and its patch.
const KEY_BYTES: usize = 64;

/// Returns the shards of `own` that have slots of the shard with this index among `shards`, if there is such a shard.
pub(crate) fn overlapping_shards(index: u16, shards: u16, own: NamespaceId) -> Option<RangeInclusive<u16>> {
    if index >= shards {
        return None;
    }
    let first_slot = |index: u16| (u32::from(index) * u32::from(SLOTS)).div_ceil(shards.into()) as u16;
    let first = ShardId::of_slot(own, first_slot(index)).index;
    let last = ShardId::of_slot(own, first_slot(index + 1) - 1).index;
    Some(first..=last)
}

/// Returns the digest of a stored key up to the element `end`. It is 0 if the key has expired at `time_ms`, because either
/// side may have discarded it.
pub(crate) fn digest_of(patch: &[u8], end: Option<&[u8]>, time_ms: u64) -> Result<u64> {
    let patch = Patch::read(patch).ok_or_else(unreadable)?;
    if expired_since(patch.expires_at, time_ms).is_some() {
        return Ok(0);
    }
    patch.digest(end).ok_or_else(unreadable)
}

impl Site {
    /// Returns the time against which a namespace checks expiry at `time_ms`, which is earlier while its expiry is held.
    pub(crate) fn expiry_time(&self, namespace: NamespaceId, time_ms: u64) -> u64 {
        let held_since = self.namespaces().by_id(namespace).and_then(|info| info.settings.expiry_held_since);
        held_since.map_or(time_ms, |since| since.min(time_ms))
    }

    /// Answers [`Request::Shards`](crate::messages::Request::Shards). Reads about one page of the keys at `stamp`,
    /// starting at `from` and continuing into the following shards. With `digests_at_ms`, returns a digest in place of
    /// each value.
    pub(crate) async fn read_shards(
        &self,
        namespace: NamespaceId,
        stamp: Stamp,
        from: CopyPlace,
        digests_at_ms: Option<u64>,
    ) -> Result<ShardPages> {
        let mut all = ShardPages { shards: namespace.shards(), pages: Vec::new() };
        let mut room = PAGE_BYTES;
        let shards = from.shard..namespace.shards();
        let mut place = from.into_stored();

        for shard in shards {
            let mut page = self.node.stored(namespace, stamp, Some(shard), &place, room).await?;
            let bytes: usize =
                page.patches.iter().map(|(key, patch)| key.len() + patch.len() + KEY_BYTES).sum();
            room = room.saturating_sub(u32::try_from(bytes).unwrap_or(u32::MAX));
            place = StoredPlace::default();

            if let Some(time_ms) = digests_at_ms.map(|time_ms| self.expiry_time(namespace, time_ms)) {
                for (_, patch) in &mut page.patches {
                    *patch = Bytes::copy_from_slice(&digest_of(patch, None, time_ms)?.to_le_bytes());
                }
            }

            let is_last = room == 0 || page.next.is_some();
            all.pages.push(page);
            if is_last {
                break;
            }
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_node::Mode;
    use std::collections::BTreeSet;

    #[test]
    fn the_overlapping_shards_are_those_with_a_common_slot() {
        let namespace = |shards| NamespaceId::new(0, Mode::Strong, shards);
        for (theirs, ours) in [(16, 16), (16, 64), (64, 16), (7, 5), (3, 1024), (1, 3), (1000, 7)] {
            let mut expected = vec![BTreeSet::new(); theirs.into()];
            for slot in 0..SLOTS {
                let index = ShardId::of_slot(namespace(theirs), slot).index;
                expected[usize::from(index)].insert(ShardId::of_slot(namespace(ours), slot).index);
            }
            for (index, expected) in (0..).zip(expected) {
                assert_eq!(
                    BTreeSet::from_iter(overlapping_shards(index, theirs, namespace(ours)).unwrap()),
                    expected
                );
            }
            assert_eq!(overlapping_shards(theirs, theirs, namespace(ours)), None);
        }
    }
}
