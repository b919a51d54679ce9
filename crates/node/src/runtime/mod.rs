//! What joins transport, control plane and the members of shards into a node of a cluster: threads, queues and clocks. It decides nothing.
//!
//! ```text
//! peer-control              signs of life, promises       ─┐
//! net-N                     commands, data of other nodes  ├─► a shard's member, one step under its latch ─► frames, answers, records, jobs
//! shards                    ticks, the map, peers          │
//! transfer-N                slow work that a member asked ─┤
//! log                       records that became durable   ─┘
//! ```

mod admin;
mod become_replicated;
mod check_state;
mod completions;
mod consistent_cut;
mod control_links;
mod drain;
mod event_loop;
mod group_commit;
mod halt;
mod health_checks;
mod inbound;
mod inquirer;
mod jobs;
pub(crate) mod known_peers;
mod led_shards;
mod outbound;
mod own_thread;
mod reconcile;
mod replica_report;
mod replicas;
mod start;
mod status;
#[cfg(test)]
mod tests;
mod ticks;
mod unreached_writers;

pub use admin::{Nodes, Removal};
pub(crate) use completions::{Completion, Completions};
#[cfg(test)]
pub(crate) use control_links::ControlLinks;
pub(crate) use halt::Halt;
pub(crate) use inbound::{Answering, refuse};
pub(crate) use inquirer::Inquirer;
pub(crate) use kvorum_catalog::boot_time::now;
pub(crate) use outbound::with_data;
pub(crate) use start::store_id;
pub use status::{ClusterStatus, LeavingStatus, NodeStatus, ReplicaStatus, ShardStatus, TransferStatus};

use crate::namespaces::Table;
use crate::pubsub::PubSub;
use crate::standalone::StandaloneMode;
use event_loop::Reached;
use group_commit::GroupCommit;
use jobs::Jobs;
use kvorum_catalog::ShardId;
use kvorum_control::Control;
use kvorum_engine::Store;
use kvorum_engine::fs::Fs;
use kvorum_leaderless::LeaderlessService;
use kvorum_replica::{Done, HardStates, JobDone, ReplicaConfig};
use kvorum_sync::{OpId, StoreId};
use kvorum_transport::Transport;
use led_shards::LedShards;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::JoinHandle;
use ticks::Ticks;
use tokio::sync::{Notify, watch};

/// A node's part in its cluster.
pub(crate) struct Cluster {
    pub(crate) me: StoreId,
    config: ReplicaConfig,
    table: Arc<Table>,
    store: Store,
    fs: Arc<dyn Fs>,
    rows: HardStates,
    pub(crate) transport: Transport,
    pub(crate) control: Control,
    /// Whether it keeps all of them by itself.
    pub(crate) standalone: Arc<StandaloneMode>,
    /// What it wrote alone, up to which op id, by shard. Set when groups have it.
    pub(crate) transferred: OnceLock<BTreeMap<ShardId, OpId>>,
    /// Its part in available namespaces.
    pub(crate) available: Arc<LeaderlessService>,
    pub(crate) pubsub: Arc<PubSub>,
    /// Requests that wait for answers of members.
    pub(crate) completions: Completions<Done>,
    /// Notified when a replica has capacity again, shows more, began to lead, or leads no more.
    pub(crate) moved: Notify,
    group_commit: Arc<GroupCommit>,
    ticks: Ticks,
    jobs: Jobs,
    /// Jobs that did not fit into the queue, to be reported to their replicas. A few of each shard
    /// at most.
    refused: Mutex<Vec<(ShardId, Box<JobDone>)>>,
    /// Shards with a member here.
    open: Mutex<BTreeSet<ShardId>>,
    /// Shards whose replicas are halted, because the store refused their records.
    still: Mutex<BTreeSet<ShardId>>,
    /// Shards that others keep, of which nothing is here any more.
    left: Mutex<BTreeSet<ShardId>>,
    told: Mutex<reconcile::Told>,
    /// The version of the libraries of functions that was noted in the store, in this life.
    functions_noted: AtomicU64,
    /// The version of the users that is in the store.
    users_stored: AtomicU64,
    following: Mutex<()>,
    halt: Mutex<Option<Halt>>,
    clock: Arc<dyn kvorum_engine::Clock>,
    running_syncs: Arc<crate::measured_fs::RunningSyncs>,
    shard_sizes: Mutex<check_state::ShardSizes>,
    /// The addresses in the file of known peers.
    known_peers: Mutex<Option<Vec<String>>>,
    unreached_writers: Mutex<check_state::UnreachedWriters>,
    /// Set once this node has held all its replicas. Later moves of replicas do not make it unready.
    has_caught_up: std::sync::atomic::AtomicBool,
    reached: Reached,
    led: LedShards,
    reconcile: Notify,
    stopped: watch::Sender<bool>,
    /// Tells when the control plane has ended.
    control_ended: Mutex<mpsc::Receiver<()>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}
