//! The digest of a replica of a strong shard, which `kvorum cluster verify` compares.

use kvorum_catalog::purged::PurgeFilter;
use kvorum_catalog::{Error, Result, ShardId};
use kvorum_engine::{Direction, Found, FoundKind, Tree, View};
use kvorum_execute::LocalStore;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// How long after a request the replica keeps its full history, because all replicas are read at one version.
const HISTORY_KEPT_MICROS: u64 = 60_000_000;

/// Returns the applied index of this node's replica, and the digest of its data at `version`, without the keys that
/// expire by `expired_ms`. The digest is `None` without a version, or if the replica has not reached that version or no
/// longer has it. The replica also keeps its old versions for a while, for the requests that follow. Waits for the
/// disk.
pub(crate) fn replica_digest(
    local: &LocalStore,
    shard: ShardId,
    version: Option<u64>,
    expired_ms: u64,
) -> Result<(u64, Option<u64>)> {
    let gone = || Error::Storage("this node has no readable replica of the shard".into());
    // The replica of a group is guarded by the latch of its first shard.
    if let Some((_, first)) = local.namespaces.first_of_group(shard) {
        let until = kvorum_catalog::boot_time::now().after_micros(HISTORY_KEPT_MICROS);
        if let Some(replica) = &mut first.latch().replica {
            replica.keep_history_until(until);
        }
    }

    let readable = local.namespaces.read_replica(shard, |replica| {
        let tree = replica.tree(shard).filter(|_| replica.is_readable())?;
        Some((replica.applied().op.version(), tree.clone()))
    });
    let (applied_index, tree) = readable.flatten().ok_or_else(gone)?;

    let Some(version) = version.filter(|version| *version <= applied_index) else {
        return Ok((applied_index, None));
    };
    // The salt is meant to differ between nodes, so that the same defect does not give equal digests.
    let salt = local.epoch ^ u64::from(local.store_id[0]);
    Ok((applied_index, tree_digest(&tree, version, expired_ms, salt)?))
}

/// Returns the digest of a tree's data at `version`, or `None` if the history does not reach back that
/// far. An entry on which a lookup and the scan disagree is hashed again with `salt`, so that two replicas
/// with the same defect still differ. The digest covers keys and versions, and leaves out the entries that are deleted
/// or purged, or expire by `expired_ms`.
fn tree_digest(tree: &Tree, version: u64, expired_ms: u64, salt: u64) -> Result<Option<u64>> {
    let view = View::at(version);
    let range = match tree.range(.., &view, Direction::Forward) {
        Ok(range) => range,
        Err(kvorum_engine::Error::HistoryGone { .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };

    let mut purged = PurgeFilter::read(tree, &view)?;
    let mut digest = 0;
    for found in range {
        let (key, found) = found?;
        if !purged.has(&key, found.version)
            && found.kind == FoundKind::Value
            && found.expires_at.is_none_or(|expires_at| expires_at > expired_ms)
        {
            // Clients read by lookups, which take another path through the tables than a scan.
            let looked_up = match tree.get(&key, &view) {
                // The scan holds on to its files, and so may outlast the history.
                Err(kvorum_engine::Error::HistoryGone { .. }) => Some(found.clone()),
                looked_up => looked_up?.filter(Found::is_value),
            };
            let looked_up = looked_up.as_ref().map(|other| (other.version, &other.value[..]));
            digest ^= entry_digest(&key, (found.version, &found.value), looked_up, salt);
        }
    }

    Ok(Some(digest))
}

/// Returns the digest of one entry. It depends on `salt` only if the scan and the lookup disagree, so that
/// sound replicas have equal digests.
fn entry_digest(key: &[u8], scanned: (u64, &[u8]), looked_up: Option<(u64, &[u8])>, salt: u64) -> u64 {
    let (version, _) = scanned;
    let disagreement = if looked_up == Some(scanned) { 0 } else { xxh3_64_with_seed(key, salt) };
    xxh3_64_with_seed(key, version) ^ disagreement
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: only scans were compared, so a replica whose lookups returned old values counted as equal.
    #[test]
    fn a_replica_whose_lookups_disagree_with_its_scans_has_another_digest() {
        let scanned = (2, &b"new"[..]);
        let digest = |looked_up, salt| entry_digest(b"k", scanned, looked_up, salt);
        let sound = digest(Some(scanned), 11);
        assert_eq!(digest(Some(scanned), 12), sound);
        for wrong in [None, Some((1, &b"old"[..])), Some((2, &b"other"[..]))] {
            assert_ne!(digest(wrong, 12), sound);
            assert_ne!(digest(wrong, 12), digest(wrong, 13));
        }
    }
}
