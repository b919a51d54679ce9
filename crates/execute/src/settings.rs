//! The settings of a node: plain data.

use crate::base::thresholds::{Thresholds, draw_packed_limits, pick};
use crate::cache::ranks::RankSettings;
use kvorum_catalog::namespace::SHARDS_DEFAULT;
use kvorum_catalog::operations::Rates;
pub use kvorum_engine::Durability;
use kvorum_model::PackedLimits;
use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;

/// The CPU time after which a script is aborted unless `max_script_time` is set, in milliseconds.
pub const SCRIPT_TIME_DEFAULT_MS: u64 = 60_000;

/// Settings of a node.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct NodeSettings {
    /// The data directory. Created if missing.
    pub data_dir: PathBuf,
    /// The directory of the write-ahead log, if it is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Files that the next start needs, such as certificates. If they are in the data directory, they stay in place
    /// when the store is set aside.
    pub configuration_files: Vec<PathBuf>,
    /// Memory for write buffers, caches and filters, in bytes.
    pub memory_bytes: u64,
    /// Measures the resident memory of the process, if `memory_bytes` is meant to limit all of it.
    pub resident_bytes: Option<fn() -> u64>,
    /// Largest value, in bytes; `None` for the engine's default (an eighth of `memory_bytes`, at most 512 MiB).
    pub max_value_bytes: Option<u64>,
    /// The CPU time after which a script or function is aborted, in milliseconds. With `None` it is
    /// [`SCRIPT_TIME_DEFAULT_MS`], or less for a script that would delay others.
    pub max_script_time_ms: Option<u64>,
    /// The I/O rate limit of flushes and compactions, in bytes per second. 0 means unlimited.
    pub background_bytes_per_second: u64,
    /// The initial rate limits of long operations.
    pub rates: Rates,
    /// For tests: makes rare paths common, by tiny memtables, short grace periods and frequent sweeps.
    #[doc(hidden)]
    pub stress: bool,
    /// For tests: lets light load cause splits, merges and moves of leaders within seconds.
    #[doc(hidden)]
    pub eager_planner: bool,
    /// The durability class of acknowledged writes. Can be changed at run time with
    /// `Node::set_durability`.
    pub durability: Durability,
    /// The name of the available namespace served at `/v0/entity`.
    pub entity_namespace: String,
    /// The number of shards per numbered database. Applies when the node is new or bootstraps an empty
    /// cluster.
    pub database_shards: u16,
    /// The cluster version at which a new store or cluster begins. An earlier version than the newest keeps it
    /// usable by the release of that version until the upgrade is finalized.
    pub initial_version: u16,
    /// The number of table and blob files that the store keeps open. `None`: the engine's default.
    pub open_files_max: Option<usize>,
    /// Keeps the whole write-ahead log, so that an empty data directory can be rebuilt from it.
    pub keep_whole_wal: bool,
    /// The maximum tolerated clock skew, in milliseconds. A clock that differs more is considered wrong.
    pub max_clock_skew_ms: u64,
    /// How long a backup of a cluster is retried while a leader changes, a node leaves or a replica is filled.
    #[doc(hidden)]
    pub backup_retry_ms: u64,
    /// The time without progress after which a request or a background task is listed as a problem.
    #[doc(hidden)]
    pub stalled_after_ms: u64,
    /// Collections up to this size are packed into one value; larger ones are expanded, with one entry per
    /// element. With `None`, all collections are packed, up to
    /// [`PACKED_BYTES_MAX`](kvorum_model::PACKED_BYTES_MAX).
    #[doc(hidden)]
    pub packed: Option<PackedLimits>,
    /// A command that reads or writes more elements than this runs without latches, on a thread of its own.
    pub short_elements_max: usize,
    /// Settings of the caches for large sorted sets.
    #[doc(hidden)]
    pub ranks: RankSettings,
    /// The other budgets and page sizes of execution.
    #[doc(hidden)]
    pub thresholds: Thresholds,
    /// The cluster settings, or `None` for a node without a cluster.
    pub cluster: Option<ClusterSettings>,
}

impl NodeSettings {
    /// The defaults, for a store in `data_dir`.
    pub fn new(data_dir: impl Into<PathBuf>) -> NodeSettings {
        NodeSettings {
            data_dir: data_dir.into(),
            wal_dir: None,
            configuration_files: Vec::new(),
            memory_bytes: 256 << 20,
            resident_bytes: None,
            max_value_bytes: None,
            max_script_time_ms: None,
            background_bytes_per_second: 0,
            rates: Rates { scrub: 8 << 20, ..Rates::default() },
            stress: false,
            eager_planner: false,
            durability: Durability::Synced,
            entity_namespace: "entity".to_owned(),
            database_shards: SHARDS_DEFAULT,
            initial_version: kvorum_catalog::version::NEWEST,
            open_files_max: None,
            keep_whole_wal: false,
            max_clock_skew_ms: 500,
            backup_retry_ms: 20_000,
            stalled_after_ms: 30_000,
            packed: Some(PackedLimits::default()),
            short_elements_max: 8_192,
            ranks: RankSettings::default(),
            thresholds: Thresholds::default(),
            cluster: None,
        }
    }

    /// For tests: chooses a tiny, a small or the usual value for each budget, page size, packing limit and cache.
    #[doc(hidden)]
    pub fn draw_thresholds(&mut self, seed: u64) {
        let rng = &mut fastrand::Rng::with_seed(seed);
        self.thresholds = Thresholds::draw(rng);
        self.packed = Some(draw_packed_limits(rng));
        self.short_elements_max = pick(rng, [3, 30, self.short_elements_max]);
        self.ranks.every = pick(rng, [2, 8, self.ranks.every]);
        self.ranks.bytes_max = pick(rng, [Some(1_000), Some(20_000), None]);
    }
}

/// The settings of a node that belongs to a cluster.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClusterSettings {
    /// The node's name, unique in the cluster. A new store under the name of a lost node replaces that node.
    pub name: String,
    /// The node's failure domain, such as a rack or an availability zone; empty if it has none.
    pub zone: String,
    /// Where other nodes connect.
    pub listener: PeerListener,
    /// The `host:port` at which other nodes reach this node; `None` for the listener's address.
    pub advertise: Option<String>,
    /// The `host:port` at which clients reach the RESP listener. Empty if there is none.
    pub resp: String,
    /// The `host:port` at which Redis Cluster clients reach their listener. Empty if there is none.
    pub resp_cluster: String,
    /// `host:port` of the Sentinel listener, as clients reach it; empty if there is none.
    pub sentinel: String,
    /// `host:port` of the listener that reports the role of a replica; empty if there is none.
    pub resp_replica: String,
    /// The `host:port` at which clients reach the HTTP listener. Empty if there is none.
    pub http: String,
    /// How the node finds its cluster if its store does not belong to one yet.
    pub bootstrap: Bootstrap,
    /// Whether this node immediately replaces the node of the same name, or the node whose data directory it
    /// was copied from. The operator thereby asserts that the old node is permanently gone.
    pub replaces: bool,
    /// The cluster secret, known to all its nodes and to no other process; `None`: every peer that
    /// reaches the listener is trusted.
    pub secret: Option<Vec<u8>>,
    /// The secret that other nodes may still have while it is being changed. It is empty if they have none.
    pub previous_secret: Option<Vec<u8>>,
    /// Whether nodes without a certificate are accepted, while TLS is being turned on or off.
    pub is_tls_optional: bool,
    /// The files for mutual TLS between nodes. `None` disables TLS.
    pub tls: Option<PeerTls>,
    /// Called several times a second on the threads that serve other nodes, to release memory that the
    /// allocator caches for them.
    pub tidy: Option<fn()>,
    /// The number of threads that carry peer traffic and also serve clients: see
    /// `Node::network_threads`. With 0, one dedicated thread carries peer
    /// traffic, and the server's own threads wake it for each command that involves another node.
    pub threads: usize,
}

/// The PEM files for mutual TLS between nodes. Certificates must be valid for the host in the node's peer
/// address, for both server and client authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerTls {
    /// This node's certificate, with any intermediate certificates.
    pub certificate_file: PathBuf,
    /// The private key of this node's certificate.
    pub key_file: PathBuf,
    /// The authority that signed the certificates of all nodes.
    pub authority_file: PathBuf,
}

impl ClusterSettings {
    /// Returns the settings of a node with this name and listener that bootstraps a new cluster, which others
    /// may join.
    pub fn new(name: impl Into<String>, listener: PeerListener) -> ClusterSettings {
        ClusterSettings {
            name: name.into(),
            zone: String::new(),
            listener,
            advertise: None,
            resp: String::new(),
            resp_cluster: String::new(),
            sentinel: String::new(),
            resp_replica: String::new(),
            http: String::new(),
            bootstrap: Bootstrap::Alone,
            replaces: false,
            secret: None,
            previous_secret: None,
            is_tls_optional: false,
            tls: None,
            tidy: None,
            threads: 0,
        }
    }
}

/// How a node finds its cluster. This applies only until its store belongs to a cluster; from then on the
/// node stays in that cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Bootstrap {
    /// Founds a cluster by itself, even if its store is empty.
    Alone,
    /// Founds a cluster only if its store has data. An empty store may stand for a missing volume, so the node then
    /// serves nothing until a cluster that expects it calls.
    FromStore,
    /// All nodes get the same list of names and addresses (`host:port`), including their own, and bootstrap a
    /// cluster if each reports that it is new.
    Peers(Vec<(String, String)>),
    /// Joins the cluster of the node at this address (`host:port`).
    Join(String),
}

/// A listener for connections from other nodes. It is bound before the node writes any file.
#[derive(Clone)]
pub struct PeerListener {
    listener: Arc<TcpListener>,
    address: SocketAddr,
}

impl PeerListener {
    /// Binds `address`. With port 0 the system chooses one.
    ///
    /// # Errors
    /// Returns the operating system's error, such as an address in use.
    pub fn bind(address: SocketAddr) -> io::Result<PeerListener> {
        let listener = TcpListener::bind(address)?;
        let address = listener.local_addr()?;
        Ok(PeerListener { listener: Arc::new(listener), address })
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a duplicate handle of the listening socket.
    pub fn socket(&self) -> io::Result<TcpListener> {
        self.listener.try_clone()
    }
}

impl fmt::Debug for PeerListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PeerListener").field(&self.address).finish()
    }
}
