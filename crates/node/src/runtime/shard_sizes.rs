//! The sizes of this node's shards, as it reports them to the planner.

use kvorum_catalog::{ShardId, ShardRange};
use kvorum_control::{ReplicaReport, ShardValue};
use kvorum_sync::Moment;

/// Sizes change slowly, and measuring them visits every table.
const MEASURE_EVERY_MICROS: u64 = 10_000_000;

/// The last measurement of each open replica, in the order of the groups.
#[derive(Default)]
pub(super) struct ShardSizes(Vec<GroupSizes>);

struct GroupSizes {
    shards: ShardRange,
    measured: Moment,
    total_bytes: u64,
    /// The size of each shard in MiB, omitting zeros.
    each_mib: Vec<ShardValue>,
}

impl ShardSizes {
    /// Measures those of the ascending `groups` that are due. A replica that has just been opened is measured at once,
    /// because its size decides whether it is merged.
    pub(super) fn update(
        &mut self,
        groups: &[ShardRange],
        now: Moment,
        bytes_of: impl Fn(ShardId) -> Option<u64>,
    ) {
        let mut earlier = std::mem::take(&mut self.0).into_iter().peekable();
        for &shards in groups {
            // Both lists are in order. Discard the earlier measurements that precede this group.
            while earlier.next_if(|sizes| sizes.shards.first < shards.first).is_some() {}

            let is_current = |sizes: &GroupSizes| {
                sizes.shards == shards && now.micros_since(sizes.measured) < MEASURE_EVERY_MICROS
            };
            self.0.push(
                earlier.next_if(is_current).unwrap_or_else(|| GroupSizes::measure(shards, now, &bytes_of)),
            );
        }
    }

    /// Returns the mean size of a shard in each namespace whose shards are large.
    pub(super) fn large_means(&self) -> Vec<(u16, u64)> {
        let large_mean = |groups: &[GroupSizes]| {
            let namespace = groups.first()?.shards.first.namespace;
            let bytes: u64 = groups.iter().map(|group| group.total_bytes).sum();
            let shards: u64 = groups.iter().map(|group| u64::from(group.shards.count)).sum();

            let mean = bytes / shards;
            (mean > ReplicaReport::SMALL_SHARD_BYTES).then_some((namespace, mean))
        };
        let namespaces =
            self.0.chunk_by(|one, other| one.shards.first.namespace == other.shards.first.namespace);
        namespaces.filter_map(large_mean).collect()
    }

    /// Returns the size of each shard in MiB, omitting zeros.
    pub(super) fn each_mib(&self) -> Vec<ShardValue> {
        self.0.iter().flat_map(|group| &group.each_mib).copied().collect()
    }
}

impl GroupSizes {
    fn measure(shards: ShardRange, now: Moment, bytes_of: impl Fn(ShardId) -> Option<u64>) -> GroupSizes {
        let mut sizes = GroupSizes { shards, measured: now, total_bytes: 0, each_mib: Vec::new() };
        for shard in shards.iter() {
            let bytes = bytes_of(shard).unwrap_or(0);
            sizes.total_bytes += bytes;

            let mib = bytes >> 20;
            if mib > 0 {
                sizes.each_mib.push((shard.namespace, shard.index, mib));
            }
        }
        sizes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: all shards of the node were measured whenever one replica had been opened.
    #[test]
    fn only_new_groups_and_old_measurements_are_renewed() {
        let group = |namespace| ShardRange { first: ShardId { namespace, index: 0 }, count: 2 };
        let mut sizes = ShardSizes::default();

        sizes.update(&[group(1), group(3)], Moment(0), |_| Some(1 << 30));
        sizes.update(&[group(2), group(3)], Moment(1), |_| Some(2 << 30));
        assert_eq!(sizes.large_means(), [(2, 2 << 30), (3, 1 << 30)]);

        sizes.update(&[group(2), group(3)], Moment(MEASURE_EVERY_MICROS), |_| Some(1000));
        assert_eq!(sizes.large_means(), [(2, 2 << 30)]);
        assert_eq!(sizes.each_mib(), [(2, 0, 2048), (2, 1, 2048)]);
    }
}
