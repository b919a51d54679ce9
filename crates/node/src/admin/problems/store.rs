//! Checks for problems of this node's store.

use super::Finding;
use crate::node::Inner;
use crate::runtime::Halt;
use kvorum_catalog::problem::Severity;

/// The duration of a sync at which an operator should investigate. Leadership moves away sooner.
const STALLED_AFTER_SECONDS: u64 = 5;

/// Reports that the store refuses writes, because its disk is full or a write has failed. A critical problem makes the
/// node unready, which for a full disk helps only if another node can take the writes.
pub(super) fn read_only(node: &Inner) -> Option<Finding> {
    let halt = Halt::of(&node.store)?;
    let has_writable_peer = node.cluster.get().is_some_and(|cluster| {
        let takes_writes = |store: &_| *store != cluster.me && cluster.control.takes_writes(*store);
        cluster.control.map().nodes.keys().any(takes_writes) && cluster.control.full_groups().is_empty()
    });

    let free_space = "free some space on that device, or delete keys of a namespace without a history; writes then resume automatically";
    let checkpoint_mib = node.other_files.latest().checkpoint_bytes >> 20;
    let free_space = match checkpoint_mib {
        0 => free_space.to_owned(),
        mib => format!(
            "{free_space}. A checkpoint keeps {mib} MiB: replace it with BGSAVE, or delete the directory checkpoints"
        ),
    };

    let (severity, remedy) = match halt {
        Halt::DiskFull(_) if has_writable_peer => (Severity::Critical, free_space),
        // The other nodes would refuse the same writes. If no node were ready, a load balancer would cut off the
        // clients that could delete keys.
        Halt::DiskFull(_) => (Severity::Error, free_space),
        Halt::Poisoned(_) => (Severity::Critical, "check the device, then restart this node".to_owned()),
    };
    Some(Finding::new("read_only", severity, format!("this node rejects writes: {}", halt.reason()), remedy))
}

/// Reports the replica groups that refuse writes because too many of their members are full.
pub(super) fn full_groups(node: &Inner) -> Option<Finding> {
    let control = &node.cluster.get()?.control;
    // For a node that is alone, `read_only` says the same.
    if node.standalone().is_some() {
        return None;
    }

    let groups = control.full_groups();
    let first = control.map().group_name(*groups.first()?);

    let more = if groups.len() > 1 { format!(" (and {} more)", groups.len() - 1) } else { String::new() };
    let text = format!(
        "the group {first}{more} rejects writes that add data: too few of its replicas have free space"
    );
    let remedy =
        "delete keys, enlarge the full disks, or add nodes with free space, to which the replicas then move";
    Some(Finding::new("group_full", Severity::Error, text, remedy))
}

/// Reports a replica that cannot catch up for lack of space.
pub(super) fn copy_too_large(node: &Inner) -> Option<Finding> {
    let cluster = node.cluster.get()?;
    let (shard, bytes) = cluster.first_refused_copy()?;
    let group = cluster.control.map().group_name(shard);

    let text = format!(
        "the replica of the group {group} needs a new copy of {} MiB, which does not fit beside its outdated one",
        bytes.div_ceil(1 << 20)
    );
    let remedy = "enlarge this node's disk or free space on it, and the replica catches up; while all other replicas are healthy, the node also deletes the outdated one by itself if that makes room";
    Some(Finding::new("copy_too_large", Severity::Error, text, remedy))
}

/// Reports that the store makes no progress with writes.
pub(super) fn stalled(node: &Inner) -> Option<Finding> {
    let waits = [
        (node.timings.running_syncs.age(&*node.clock), "a sync of the log has not returned", "log"),
        (node.store.blocked_for(), "the full write buffers have not been flushed", "data directory"),
    ];
    let (time, what, device) =
        waits.into_iter().find(|(time, ..)| time.as_secs() >= STALLED_AFTER_SECONDS)?;

    let text = format!("{what} for {} s, so this node stores no writes", time.as_secs());
    Some(Finding::new("disk_stalled", Severity::Critical, text, format!("check the device of the {device}")))
}

/// Reports that a file of the store is damaged. This is only a warning if other nodes have a sound copy of every
/// damaged shard.
pub(super) fn damaged(node: &Inner) -> Option<Finding> {
    let mut damage = node.store.damage();
    // The indexer drops a damaged index, and logs that.
    damage.retain(|(tree, _)| !tree.starts_with(kvorum_catalog::keys::INDEX_TREES));
    let (_, first) = damage.first()?;
    let more = if damage.len() > 1 { " (and more files)" } else { "" };

    let is_repairable = node.cluster.get().is_some_and(|cluster| {
        if node.standalone().is_some() {
            return false;
        }
        let damaged = cluster.damaged_shards(&cluster.control.map());
        damaged.into_iter().all(|shard| cluster.control.has_sound_copy(shard))
    });

    let (severity, remedy) = if is_repairable {
        (
            Severity::Warning,
            "the data is copied again from the other replicas, provided that a majority of all replicas can still elect a leader; check the device",
        )
    } else {
        (
            Severity::Error,
            "no running node has an undamaged copy of that shard: start the other replicas, restore a backup, or stop this node and run kvorum check DIR --salvage TARGET",
        )
    };
    let finding = Finding::new("file_damaged", severity, format!("{first}{more}"), remedy);
    // The higher stage has the problem logged again if the damage can no longer be repaired.
    Some(finding.at_stage(usize::from(!is_repairable)))
}
