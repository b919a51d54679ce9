//! What is wrong with the own store.

use super::Finding;
use crate::node::Inner;
use crate::runtime::Halt;
use kvorum_catalog::problem::Severity;

/// Leaders move away sooner. This is the point at which a person should look.
const STALLED_AFTER_SECONDS: u64 = 5;

/// The store takes no writes.
pub(super) fn read_only(node: &Inner) -> Option<Finding> {
    let halt = Halt::of(&node.store, &*node.fs)?;
    let remedy = match halt {
        Halt::DiskFull(_) => "free some space on that device; writes go on by themselves then",
        Halt::Poisoned(_) => "look at the device, then start this node again",
    };
    Some(Finding::new(
        "read_only",
        Severity::Critical,
        format!("this node takes no writes: {}", halt.reason()),
        remedy,
    ))
}

/// A sync of the log does not return.
pub(super) fn stalled(node: &Inner) -> Option<Finding> {
    let seconds = node.timings.running_syncs.age(&*node.clock).as_secs();
    let text = format!("a sync of the log has not returned for {seconds} s, so this node stores no writes");
    (seconds >= STALLED_AFTER_SECONDS)
        .then(|| Finding::new("disk_stalled", Severity::Critical, text, "check the device of the log"))
}

/// A file of the store is damaged.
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
            "the data is copied again from other nodes once they are a majority; check the device",
        )
    } else {
        (
            Severity::Error,
            "no running node has an undamaged copy: start the other replicas, restore a backup, or stop this node and run kvorum check DIR --salvage TARGET",
        )
    };
    Some(
        Finding::new("file_damaged", severity, format!("{first}{more}"), remedy)
            .at_stage(usize::from(!is_repaired)),
    )
}
