//! Finds the replica groups of keys and commands, according to one version of the cluster map.

use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{NamespaceId, ShardId, ShardRange};
use kvorum_control::Map;
use kvorum_model::{Args, CommandSpec, Run};
use std::sync::Arc;

/// How the shards were divided into replica groups at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Layout(pub(crate) Arc<Map>);

impl Layout {
    /// Returns the shards of the group that contains `shard`. For a namespace that is not in use yet, this is
    /// the group that its first use will create.
    pub(crate) fn group(&self, shard: ShardId) -> ShardRange {
        if let Some((shards, _)) = self.0.group_of(shard) {
            return shards;
        }

        let first_groups = self.0.first_groups(shard.namespace);
        first_groups.into_iter().find(|group| group.contains(shard)).unwrap_or(shard.into())
    }

    /// Returns whether one group has all of `shards`.
    pub(crate) fn is_one_group(&self, shards: ShardRange) -> bool {
        shards.count == 1 || self.group(shards.first).covers(shards)
    }

    /// Divides `shards` into the parts that lie in one group each.
    pub(crate) fn divide(&self, shards: ShardRange) -> Vec<ShardRange> {
        let mut parts = Vec::new();
        let mut first = shards.first;

        while shards.contains(first) {
            let end = self.group(first).end().min(shards.end());
            parts.push(ShardRange { first, count: end - first.index });
            first.index = end;
        }
        parts
    }
}

/// Returns the smallest range of shards that has everything a command is known to use, or `None` if it uses no
/// data.
pub(crate) fn shards_used(namespace: NamespaceId, spec: &CommandSpec, args: Args<'_>) -> Option<ShardRange> {
    if matches!(spec.run, Run::Keyspace(_)) {
        return Some(ShardRange::all_of(namespace));
    }
    let of_keys = spec.keys_of(args).map(|key| ShardRange::from(shard_of(namespace, key)));
    match of_keys.reduce(ShardRange::join) {
        None if spec.runs_scripts() => Some(without_keys(namespace).into()),
        used => used,
    }
}

/// Returns the shard to which a script without declared keys is sent. It may use any key of that shard's group.
pub(crate) fn without_keys(namespace: NamespaceId) -> ShardId {
    shard_of(namespace, b"")
}
