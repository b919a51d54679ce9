//! A Kvorum node: command execution, routing, shard runtimes and cluster membership.
//!
//! A standalone [`Node`] is a cluster of one. It executes the commands of `kvorum_model` ([`Node::execute`],
//! [`Node::transaction`]) on strong namespaces and serves the available one ([`Node::entity`]). No function
//! blocks on the disk unless it is documented to: work that needs the disk is returned as a [`Prefetch`], and
//! replies that depend on writes that are not yet durable come with a [`Commit`].
#![forbid(unsafe_code)]

mod answering;
mod available;
pub mod backup;
mod candidates;
mod census;
/// TLS configurations that reload when their files change, and readers for certificates and keys.
pub mod certificates {
    pub use kvorum_transport::pem::{ends, read_authorities, read_certificates, read_key};
    pub use kvorum_transport::{CertificateStatus, Certificates, Checked, FromFiles, NameField, names};
}
mod codec;
mod consistency;
mod cursor;
mod durations;
mod entity;
mod execute;
mod expired;
mod fetching;
mod folders;
mod functions;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod hot_keys;
mod hot_keys_of_nodes;
mod interest;
mod key_list;
mod keyspace;
mod known_users;
mod lag;
mod limits;
mod local_store;
mod long_pages;
mod long_read;
mod maintenance;
mod measured_fs;
mod measures;
mod namespace_sizes;
mod namespaces;
mod node;
mod node_parts;
mod orphans;
mod other_nodes;
mod prefetch;
mod problems;
mod pubsub;
mod ranks;
mod repair;
mod replica_digest;
mod request;
mod route;
mod runtime;
mod servers;
mod session;
mod settings;
mod shard;
mod standalone;
mod stats;
mod timings;
mod topology;
mod transaction;
mod users;
mod verify;
mod waits;
mod walk;
mod watched;
mod worker;

pub use census::Census;
pub use consistency::{Consistency, InForce, Quorum};
pub use durations::{DurationCounter, Durations};
pub use entity::{Entity, Entry, Range};
pub use execute::{OWN_KEYS, RunningCode, ScriptGuard, StringForm, StringsRead};
pub use folders::{FolderEntry, FolderPage, FolderQuery, KeyFacts};
pub use hot_keys_of_nodes::{HotKeyRow, HotKeys, SilentNode};
pub use key_list::KeyList;
pub use kvorum_catalog::functions::{FunctionRow, Libraries, LibraryRow, RestorePolicy};
pub use kvorum_catalog::keys::{PURGE_KEYS, store_settings};
pub use kvorum_catalog::namespace::{Mode, NamespaceId, SHARDS_DEFAULT, SHARDS_MAX, STRONG_NAMESPACES};
pub use kvorum_catalog::problem::{Problem, Severity};
pub use kvorum_catalog::settings::NAMESPACES_MAX;
pub use kvorum_catalog::settings::{Conflicts, NamespaceChange, NamespaceSettings, REPLICATION_MAX};
pub use kvorum_catalog::users::{Text, Users, UsersChange};
pub use kvorum_catalog::words::{ReadMode, durability_of_word, durability_word};
pub use kvorum_catalog::{Commit, Error, Result};
pub use kvorum_control::Recovery;
pub use kvorum_engine::{LevelStats, StoreStats};
pub use long_pages::PAGE_BYTES;
pub use long_read::LongRead;
pub use measures::{Lag, LeaderChanges, Measures, PeerMeasures};
pub use namespaces::{NamespaceInfo, Namespaces};
pub use node::{Node, NodeParts};
pub use prefetch::{Fetched, Prefetch};
pub use pubsub::{PubSub, PubSubStats, Subscriber, Topic};
pub use ranks::RankSettings;
pub use route::{Held, STALE_AGE_MAX_MS, Served};
pub use runtime::{
    ClusterStatus, LeavingStatus, NodeStatus, Nodes, Removal, ReplicaStatus, ShardStatus, TransferStatus,
};
pub use servers::NodeAnswer;
pub use session::{Outcome, Progress, Request, Session, Transaction, Watched};
pub use settings::{Bootstrap, ClusterSettings, Durability, NodeSettings, PeerListener, PeerTls};
pub use stats::{NamespaceStats, NodeStats};
pub use topology::{SlotRange, Topology, TopologyNode};
pub use verify::{Verified, VerifiedShard};
pub use waits::Waited;
