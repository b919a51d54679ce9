//! The table of faults, and what they share.

mod assertions;
pub(crate) mod backups;
pub(crate) mod ballast;
mod clocks;
mod damage;
mod disks;
mod max_size;
pub(crate) mod membership;
mod network;
mod operations;
mod processes;
mod recovery;
mod regions;
mod regions_cluster_load;
mod regions_load;
mod repairs;
mod replication;
mod reshard;
mod second_cluster;
mod stop_requests;
mod targets;
mod transfers;
mod traps;

use crate::cluster::Cluster;
use fastrand::Rng;
use futures::future::LocalBoxFuture;

/// How a fault can be combined with others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Destroys nothing durable and ends by itself, so it can overlap with anything.
    Transient,
    /// Like a transient fault, but it is an operation of several steps, which must not disturb clients.
    Operation,
    /// Changes the members or destroys a disk. It needs a whole cluster, and then other faults may overlap.
    Structural,
    /// Needs a whole cluster, and runs alone.
    Exclusive,
    /// Accompanies an operation or a structural fault.
    Trap,
    /// May lose acknowledged writes, so it ends the run.
    Finale,
}

pub(crate) struct Fault {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) kind: Kind,
    /// The events that any node may log as errors after it.
    pub(crate) errors: &'static [&'static [&'static str]],
    pub(crate) inject: for<'c> fn(&'c Cluster, Rng) -> LocalBoxFuture<'c, ()>,
}

impl Fault {
    pub(crate) fn needs_cluster(&self) -> bool {
        !STANDALONE.contains(&self.name)
    }
}

/// The faults that can strike a standalone node.
const STANDALONE: &[&str] = &[
    "kill",
    "stop",
    "pause",
    "power-loss",
    "stall-reads",
    "slow-sync",
    "hung-sync",
    "full-disk",
    "backup",
    "max-size",
    "reshard",
    "failed-evaluation",
];

/// A node that is unresponsive, or that is just returning, can look like a broken link to the others.
const OUTAGE: &[&str] = &[
    "no_cluster",
    "no_control_plane",
    "shard_without_leader",
    "no_quorum",
    "transaction_unresolved",
    "outcome_unknown",
    "catching_up",
    "link_broken",
    "commands_time_out",
];
const STALL: &[&str] = &["disk_stalled", "write_overload"];
const SECOND_CLUSTER: &[&str] = &["second_cluster"];
const ASSERTION: &[&str] = &["assertion_failed"];
const ROLES: &[&str] = &["primary_superseded", "switch_unfinished"];

macro_rules! faults {
    ($($name:literal $kind:ident $errors:expr, $inject:path, $description:literal;)*) => {
        &[$(Fault {
            name: $name,
            description: $description,
            kind: Kind::$kind,
            errors: &$errors,
            inject: |cluster, rng| Box::pin($inject(cluster, rng)),
        }),*]
    };
}

pub(crate) const FAULTS: &[Fault] = faults! {
    "kill" Transient [OUTAGE], processes::kill, "Kills one, most or all nodes.";
    "stop" Transient [OUTAGE], processes::stop, "Stops a node with SIGTERM.";
    "pause" Transient [OUTAGE, STALL], processes::pause, "Suspends one, most or all nodes.";
    "power-loss" Transient [OUTAGE], processes::power_loss, "Cuts the power of nodes, which lose what they have not synced.";
    "crash-at-commit" Transient [OUTAGE], traps::crash_at_commit, "Ends a node at a step of a transaction across groups.";
    "crash-at-every-commit-step" Exclusive [OUTAGE], traps::crash_at_every_commit_step, "Ends a node at each of these steps in turn.";
    "crash-at-step" Trap [OUTAGE], traps::crash_at_step, "Ends a node at a step of the operation in its round.";
    "stall-at-step" Transient [OUTAGE, STALL], traps::stall_at_step, "Suspends the threads that reach one kind of step.";
    "partition" Transient [OUTAGE], network::partition, "Separates a minority from the other nodes.";
    "broken-link" Transient [OUTAGE], network::broken_link, "Cuts the link between two nodes.";
    "one-way" Transient [OUTAGE], network::one_way, "Holds back the packets from or to a node.";
    "flapping" Transient [OUTAGE], network::flapping, "Cuts and repairs the links of a node in quick succession.";
    "resets" Transient [OUTAGE], network::resets, "Resets the connections between nodes again and again.";
    "slow-link" Transient [OUTAGE], network::slow_link, "Delays all packets from and to a node.";
    "narrow-link" Transient [OUTAGE], network::narrow_link, "Limits the bandwidth of a node.";
    "slow-sync" Transient [OUTAGE], disks::slow_sync, "Delays every sync of one, most or all nodes.";
    "hung-sync" Transient [OUTAGE, STALL], disks::hung_sync, "Blocks the syncs of a node's log, its tables or all its files.";
    "failed-sync" Transient [OUTAGE], disks::failed_sync, "Fails the syncs of a node, and restarts it later.";
    "full-disk" Transient [OUTAGE], disks::full_disk, "Fills the disk of a node.";
    "clock" Transient [], clocks::clock, "Sets the wall clock of a node ahead or back.";
    "skew" Transient [], clocks::skew, "Lets the clocks differ by almost as much as is allowed.";
    "drain" Operation [], operations::drain, "Drains a node, and ends the drain.";
    "regroup" Operation [], operations::regroup, "Splits and merges replica groups.";
    "upgrade" Operation [], operations::upgrade, "Finalizes an upgrade, if the cluster has begun at the previous version.";
    "backup" Operation [], backups::backup, "Takes a backup, which is restored and checked after the faults.";
    "join" Structural [OUTAGE], membership::join, "Adds a node.";
    "remove" Structural [OUTAGE], membership::remove, "Removes a node.";
    "force-remove" Structural [OUTAGE], membership::force_remove, "Loses a node for good, and removes it by force.";
    "wipe" Structural [OUTAGE], damage::wipe, "Restarts a node with an empty disk.";
    "failed-transfer" Structural [OUTAGE], damage::failed_transfer, "Restarts a node with an empty disk that cannot store received files at first.";
    "voter-change" Structural [OUTAGE], traps::crash_in_voter_change, "Replaces a node's disk, and ends the control plane's leader while it changes the voters.";
    "flip" Structural [OUTAGE], damage::flip, "Flips a bit in a table file.";
    "truncate" Structural [OUTAGE], damage::truncate, "Cuts off the end of a node's log.";
    "rollback" Exclusive [OUTAGE, STALL], damage::rollback, "Restarts a node from an old snapshot of its disk.";
    "wipe-founder" Exclusive [OUTAGE], damage::wipe_founder, "Restarts a node with an empty disk, and tells it to found a cluster.";
    "rolling-wipe" Exclusive [OUTAGE], damage::rolling_wipe, "Gives each node an empty disk in turn, and waits only for /readyz.";
    "two-broken-links" Exclusive [OUTAGE], network::two_broken_links, "Cuts two links between four nodes, which must all go on serving.";
    "cancelled-removal" Structural [OUTAGE], membership::cancelled_removal, "Begins to remove a node, and cancels that.";
    "hung-tables" Finale [OUTAGE, STALL], disks::hung_tables, "Blocks the syncs of a leader's tables until its write buffers are full.";
    "all-disks-full" Finale [OUTAGE], disks::all_full, "Fills all disks. The cluster must stay ready, and free the keys that expire.";
    "damaged-leader" Finale [OUTAGE], repairs::damaged_leader, "Damages a table of the only node that is not drained.";
    "flips-everywhere" Finale [OUTAGE], repairs::flips_everywhere, "Damages a different shard on each node.";
    "interrupted-transfer" Finale [OUTAGE], transfers::interrupted, "Breaks the links of an emptied node more often than a transfer takes.";
    "narrow-transfer" Finale [OUTAGE], transfers::narrow, "Empties a node behind a narrow link, whose heartbeats must still arrive.";
    "large-map" Finale [OUTAGE], transfers::large_map, "Deletes a user while a node needs seconds to fetch the cluster map.";
    "abandoned-backup" Exclusive [OUTAGE], backups::abandoned, "Loses the coordinator of a backup. The next backup must succeed soon.";
    "isolated-founder" Finale [OUTAGE, SECOND_CLUSTER], second_cluster::isolated_founder, "Lets an emptied node found a cluster and accept writes before the others reach it.";
    "clocks-ahead" Finale [OUTAGE], clocks::all_ahead, "Sets all clocks far ahead, and corrects them.";
    "standby" Finale [OUTAGE, STALL, ROLES], regions::standby, "Follows, switches to and promotes a standby in a second cluster, with faults in both and between them.";
    "standby-cluster" Finale [OUTAGE, STALL, ROLES], regions::standby_cluster, "The same with a link of the whole cluster, whose namespaces must stay at one moment.";
    "recover" Finale [OUTAGE], recovery::recover, "Loses a majority for good, and recovers with the survivors.";
    "stall-reads" Transient [OUTAGE], traps::stall_reads, "Suspends the threads that read without a latch.";
    "max-size" Exclusive [], max_size::reach_limit, "Keeps database 0 above its max-size for a while.";
    "reshard" Exclusive [], reshard::reshard, "Replaces database 0 by a copy with another number of shards.";
    "failed-replica" Exclusive [OUTAGE, ASSERTION], assertions::failed_replica, "Fails assertions in the replicas of one, most or all nodes.";
    "failed-evaluation" Finale [ASSERTION], assertions::failed_evaluation, "Fails assertions while transactions and scripts are evaluated.";
    "stop-requests" Structural [OUTAGE], stop_requests::stop_requests, "Requests the permission to stop for several nodes at once, and restarts most of them when they get it.";
    "replication" Structural [OUTAGE], replication::change, "Changes the replication factor of an available namespace twice, while it is written and read.";
};
