//! The cluster runtime: the threads, queues and timers that connect the transport, the control plane and the
//! replicas of a node. It makes no protocol decisions.
//!
//! ```text
//! peer-control  heartbeats, promises             ─┐
//! net-N         commands, data from other nodes   ├─► one step of a replica ─► frames, results,
//! shards        ticks, map changes, peer events   │   under its latch          log records, jobs
//! transfer-N    results of disk-bound jobs        │
//! log           records that became durable      ─┘
//! ```

mod admin;
mod available_status;
mod become_replicated;
mod check_state;
mod completions;
mod consistent_cut;
mod control_links;
mod current_map;
mod drain;
mod event_loop;
mod exchanges;
mod failed_replicas;
mod founding;
mod group_commit;
mod group_identity;
mod group_status;
mod halt;
mod health_checks;
mod inbound;
mod inquirer;
mod jobs;
pub(crate) mod known_peers;
mod led_shards;
mod load_report;
pub(crate) mod migration;
mod open_replicas;
mod outbound;
mod own_thread;
mod planner_status;
mod reconcile;
mod refused_copies;
mod relay;
mod replica_report;
mod replicas;
mod shard_sizes;
mod start;
mod status;
#[cfg(test)]
mod tests;
mod ticks;
mod unreached_writers;

pub use admin::{Nodes, Removal};
pub use available_status::FetchingStatus;
pub(crate) use completions::{Completion, Completions};
#[cfg(test)]
pub(crate) use control_links::ControlLinks;
pub(crate) use exchanges::{Exchange, Exchanges};
pub use group_status::GroupStatus;
pub(crate) use halt::Halt;
pub(crate) use inbound::{NodeHandler, refuse};
pub(crate) use inquirer::Inquirer;
pub(crate) use kvorum_catalog::boot_time::now;
pub(crate) use outbound::data_lane;
pub use planner_status::{DecisionCount, DecisionStatus, OverloadedGroup, PlannerStatus};
pub(crate) use start::store_id;
pub use status::{ClusterStatus, LeavingStatus, NodeStatus, ReplicaStatus, ShardStatus, TransferStatus};

use event_loop::PeerEvents;
use group_commit::GroupCommit;
use jobs::Jobs;
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_control::Control;
use kvorum_engine::fs::Fs;
use kvorum_engine::{Sequence, Store};
use kvorum_execute::namespaces::{StandaloneMode, Table};
use kvorum_execute::pubsub::PubSub;
use kvorum_leaderless::LeaderlessService;
use kvorum_replica::{Done, Group, HardStates, JobDone, ReplicaConfig, RunningJobs};
use kvorum_sync::{OpId, StoreId};
use kvorum_transport::Transport;
use led_shards::LedShards;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;
use ticks::Ticks;
use tokio::sync::{Notify, watch};

/// The cluster runtime of a node.
pub(crate) struct Cluster {
    pub(crate) me: StoreId,
    config: ReplicaConfig,
    table: Arc<Table>,
    store: Store,
    fs: Arc<dyn Fs>,
    rows: HardStates,
    pub(crate) transport: Transport,
    pub(crate) control: Control,
    /// Tracks whether this node is standalone or replicated.
    pub(crate) standalone: Arc<StandaloneMode>,
    /// The leaderless replication service for available namespaces.
    pub(crate) available: Arc<LeaderlessService>,
    pub(crate) pubsub: Arc<PubSub>,
    /// The requests that wait for results from replicas.
    pub(crate) completions: Completions<Done>,
    pub(crate) exchanges: Exchanges,
    /// The moment, in microseconds, until which no lock is granted, because a backup waits for open transactions.
    locks_refused_until: AtomicU64,
    pub(crate) replicas: LocalReplicas,
    pub(crate) signals: Signals,
    stored: StoredVersions,
    checks: CheckState,
    group_commit: Arc<GroupCommit>,
    ticks: Ticks,
    jobs: Jobs,
    /// The single thread that reads replicas for other nodes while `transfer_rate` limits that.
    paced_jobs: Jobs,
    operations: Arc<kvorum_catalog::operations::Operations>,
    following: Mutex<()>,
    halt: Mutex<Option<Halt>>,
    clock: Arc<dyn kvorum_engine::Clock>,
    running_syncs: Arc<kvorum_execute::counters::RunningSyncs>,
    traffic: Arc<kvorum_execute::counters::Traffic>,
    reached: PeerEvents,
    led: LedShards,
    stopped: watch::Sender<bool>,
    /// Disconnects when the control plane has stopped.
    control_ended: Mutex<mpsc::Receiver<()>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// The replicas that this node has, or has had.
#[derive(Default)]
pub(crate) struct LocalReplicas {
    /// The groups with an open replica on this node, by their first shard.
    open: Mutex<BTreeMap<ShardId, Group>>,
    /// Groups whose replicas are halted, because the store refused their records.
    halted: Mutex<BTreeSet<ShardId>>,
    reopening: Mutex<halt::Reopening>,
    /// Groups whose replicas are halted because a new copy of their data does not fit.
    refused_copies: Mutex<BTreeMap<ShardId, halt::RefusedCopy>>,
    /// The groups whose replicas have recently failed an assertion.
    failed: Mutex<BTreeMap<ShardId, ReplicaFailure>>,
    /// The disk jobs of closed replicas that may still be running.
    closed_jobs: Mutex<Vec<(ShardRange, RunningJobs)>>,
    /// For shards without an open replica, the op id after which their trees have every tombstone. Without it,
    /// a split, a merge or the end of standalone mode would abort each transaction that watches an absent key.
    tombstones_known_after: Mutex<BTreeMap<ShardId, OpId>>,
    /// The groups that are placed on other nodes and whose local data has been removed, by their first shard.
    departed: Mutex<BTreeMap<ShardId, Group>>,
    delivered: Mutex<reconcile::DeliveredToReplicas>,
    /// Jobs that did not fit into the queue, to be reported to their replicas. At most a few per group.
    refused_jobs: Mutex<Vec<(ShardId, Box<JobDone>)>>,
    /// The last op id that each shard wrote in standalone mode. Set once the shards have become replicated.
    pub(crate) standalone_ends: OnceLock<BTreeMap<ShardId, OpId>>,
}

/// The latest failure of a group's replica.
#[derive(Default)]
struct ReplicaFailure {
    time: Duration,
    pause: Duration,
    is_paused: bool,
    /// The sequence of the replica's last batch in the write-ahead log.
    last_write: Sequence,
}

/// The events for which requests and background tasks wait.
#[derive(Default)]
pub(crate) struct Signals {
    /// Notified when a replica regains capacity, makes more writes visible, or gains or loses leadership.
    pub(crate) moved: Notify,
    /// Notified when a lock of a transaction across groups may have become free.
    pub(crate) unlocked: Notify,
    /// Notified when a replica has begun to lead, so that its transaction records are read.
    pub(crate) began_to_lead: Notify,
    reconcile: Notify,
}

/// The parts of the cluster map that have been copied to the store.
#[derive(Default)]
struct StoredVersions {
    /// The version of the function libraries that this process has persisted in the store.
    functions: AtomicU64,
    /// The version of the users that is persisted in the store.
    users: AtomicU64,
    /// The cluster version that this process has persisted in the store.
    cluster: std::sync::atomic::AtomicU16,
}

/// The state that the periodic checks keep between their runs.
#[derive(Default)]
struct CheckState {
    /// The nodes that this one reaches only through another, each with that other node.
    relays: Mutex<BTreeMap<StoreId, StoreId>>,
    load_meter: Mutex<check_state::LoadMeter>,
    shard_sizes: Mutex<shard_sizes::ShardSizes>,
    /// The addresses in the file of known peers.
    known_peers: Mutex<Option<Vec<String>>>,
    unreached_writers: Mutex<check_state::UnreachedWriters>,
    /// Set once this node has held all its replicas. Later moves of replicas do not make it unready.
    has_caught_up: std::sync::atomic::AtomicBool,
    is_stop_announced: std::sync::atomic::AtomicBool,
    /// Whether the last check has found a group that is full.
    has_full_groups: std::sync::atomic::AtomicBool,
}
