//! Checks for problems of this node's store.

use super::Finding;
use crate::node::Inner;
use crate::runtime::Halt;
use kvorum_catalog::problem::Severity;

/// The duration of a sync at which an operator should investigate. Leadership moves away sooner.
const STALLED_AFTER_SECONDS: u64 = 5;

/// Reports that the store refuses writes.
pub(super) fn read_only(node: &Inner) -> Option<Finding> {
    let halt = Halt::of(&node.store, &*node.fs)?;
    let remedy = match halt {
        Halt::DiskFull(_) => "free some space on that device; writes then resume automatically",
        Halt::Poisoned(_) => "check the device, then restart this node",
    };
    Some(Finding::new(
        "read_only",
        Severity::Critical,
        format!("this node rejects writes: {}", halt.reason()),
        remedy,
    ))
}

/// Reports that scheduled backups are failing.
pub(super) fn backup_old(node: &Inner) -> Option<Finding> {
    let text = node.saves.schedule_problem.lock().clone()?;
    let remedy = "remove the cause; the node retries automatically";
    Some(Finding::new("backup_old", Severity::Warning, text, remedy))
}

/// Reports that a sync of the log hangs.
pub(super) fn stalled(node: &Inner) -> Option<Finding> {
    let seconds = node.timings.running_syncs.age(&*node.clock).as_secs();
    let text = format!("a sync of the log has not returned for {seconds} s, so this node stores no writes");
    (seconds >= STALLED_AFTER_SECONDS)
        .then(|| Finding::new("disk_stalled", Severity::Critical, text, "check the device of the log"))
}

/// Reports that a file of the store is damaged.
pub(super) fn damaged(node: &Inner) -> Option<Finding> {
    let damage = node.store.damage();
    let (_, first) = damage.first()?;
    let more = if damage.len() > 1 { " (and more files)" } else { "" };
    let is_repaired = node.cluster.get().filter(|_| node.standalone().is_none()).is_some_and(|cluster| {
        let damaged = cluster.damaged_shards(&cluster.control.map());
        damaged.into_iter().all(|shard| cluster.control.has_sound_replica(shard))
    });
    let (severity, remedy) = if is_repaired {
        (
            Severity::Warning,
            "the data is copied again from the other replicas, provided that a majority of all replicas can still elect a leader; check the device",
        )
    } else {
        (
            Severity::Error,
            "no running node has an entirely undamaged replica: start the other replicas, restore a backup, or stop this node and run kvorum check DIR --salvage TARGET",
        )
    };
    Some(
        Finding::new("file_damaged", severity, format!("{first}{more}"), remedy)
            .at_stage(usize::from(!is_repaired)),
    )
}
