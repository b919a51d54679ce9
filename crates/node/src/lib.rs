//! A Kvorum node: command execution, routing, shard runtimes and cluster membership.
//!
//! A standalone [`Node`] is a cluster of one. It executes the commands of `kvorum_model` ([`Node::execute`],
//! [`Node::transaction`]) on strong namespaces and serves the available one ([`Node::entity`]). No function
//! blocks on the disk unless it is documented to: work that needs the disk is returned as a [`Prefetch`], and
//! replies that depend on writes that are not yet durable come with a [`Commit`].
#![forbid(unsafe_code)]

// The unit tests share a fixture with the integration tests, which refers to this crate by name.
#[cfg(test)]
extern crate self as kvorum_node;

mod admin;
mod available;
pub mod backup;
/// TLS configurations that reload when their files change, and readers for certificates and keys.
pub mod certificates {
    pub use kvorum_transport::pem::{
        ends, pair_with_key, read_authorities, read_certificates, read_key, read_pem,
    };
    pub use kvorum_transport::tls_advice::{advice, with_advice};
    pub use kvorum_transport::{
        CertificateStatus, Certificates, FromFiles, NameField, ValidatedCertificates, crypto_provider, names,
    };
}
mod eviction;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod manage;
mod node;
mod orphans;
mod repair;
mod route;
mod runtime;
#[cfg(test)]
mod test_node;

pub use admin::census::Census;
pub use admin::data_snapshot::DataSnapshot;
pub use admin::hot_keys_of_nodes::{HotKeyRow, HotKeys, SilentNode};
pub use admin::link_status::LinkStatus;
pub use admin::measures::{Lag, LeaderChanges, NodeMetrics, PeerMetrics};
pub use admin::other_files::OtherFiles;
pub use admin::primaries::{Primaries, Primary, SentinelNode};
pub use admin::problems::{Activity, Sample, ScriptLimit, WatchedStep};
pub use admin::servers::NodeAnswer;
pub use admin::stats::{NamespaceStats, NodeStats};
pub use admin::stopping::StopPermission;
pub use admin::topology::{SlotRange, Topology, TopologyNode};
pub use admin::verify::{Verified, VerifiedShard};
pub use available::entity::{Entity, Entry, Range};
pub use eviction::{EvictionStep, Evictor, Victims};
pub use kvorum_catalog::eviction::Eviction;
pub use kvorum_catalog::files::replace_settings_file;
pub use kvorum_catalog::functions::{FunctionRow, Libraries, LibraryRow, RestorePolicy};
pub use kvorum_catalog::indexes::IndexDefinition;
pub use kvorum_catalog::keys::end_of_prefix;
pub use kvorum_catalog::keys::{PURGE_KEYS, store_settings};
pub use kvorum_catalog::namespace::{
    DATABASES_MAX, Mode, NamespaceId, SHARDS_DEFAULT, SHARDS_MAX, STRONG_NAMESPACES, database_number,
};
pub use kvorum_catalog::problem::{Problem, Severity};
pub use kvorum_catalog::settings::{
    Conflicts, MAX_SIZE_MIN_BYTES, NAMESPACES_MAX, NamespaceChange, NamespaceSettings, REPLICATION_MAX,
};
pub use kvorum_catalog::tasks::{spawn, spawn_blocking};
pub use kvorum_catalog::users::{Text, Users, UsersChange};
pub use kvorum_catalog::words::{ReadMode, durability_name, parse_durability};
pub use kvorum_catalog::{Commit, Error, Result};
#[doc(hidden)]
pub use kvorum_catalog::{has_test_mutation, reach};
pub use kvorum_catalog::{offload, operations, version, zone};
pub use kvorum_control::{NodeRelease, Recovery, Upgrade};
pub use kvorum_engine::{LevelStats, StoreStats};
pub use kvorum_execute::consistency::{Consistency, EffectiveConsistency, Quorum};
#[doc(hidden)]
pub use kvorum_execute::counters::{
    Attempts, DurationCounter, Durations, ExecutionPath, REPORTED_WORK_MIN, TransactionCounters, Waited,
};
pub use kvorum_execute::disk::{Fetched, Prefetch};
pub use kvorum_execute::history::PastMoment;
pub use kvorum_execute::idempotency::OWN_KEYS;
pub use kvorum_execute::keyspace::{FolderEntry, FolderPage, FolderQuery, KeyMetadata};
pub use kvorum_execute::limits::{PAGE_BYTES, RankSettings};
pub use kvorum_execute::long::RunInterest;
pub use kvorum_execute::namespaces::NamespaceInfo;
pub use kvorum_execute::pubsub::{PubSub, PubSubStats, Subscriber, Topic};
pub use kvorum_execute::script::{RunningCode, ScriptGuard, SentTo};
pub use kvorum_execute::settings::{
    Bootstrap, ClusterSettings, Durability, NodeSettings, PeerListener, PeerTls, SCRIPT_TIME_DEFAULT_MS,
};
pub use kvorum_execute::standalone::{StringEncoding, StringsRead};
pub use kvorum_execute::{
    COMPOSITE_PREFIX, Interruption, Progress, Request, Session, Step, Transaction, TransactionMode,
    TransactionOutcome, Watched,
};
pub use kvorum_history::{Change, ChangeKind, FeedPage, Position};
pub use kvorum_history::{local_zone, parse_time, parse_time_in};
pub use kvorum_model::{containment, duration_ms};
pub use kvorum_transport::text_file;
pub use manage::links::WriteDelay;
pub use manage::namespaces::Namespaces;
pub use node::{Node, NodeParts};
pub use route::history::pages::{
    ChangeFields, ChangeOptions, ChangePage, FeedRequest, KeyFilter, ReplyMemory,
};
pub use route::history::patches::HistoryActivity;
pub use route::history::points::HistoryPoint;
pub use route::history::tail::{FeedWait, SharedPage};
pub use route::long_read::LongRead;
pub use route::scan_order::ScanOrder;
pub use route::{Caller, Cancellation, Held, REPLY_LIMIT_ERROR, STALE_AGE_MAX_MS, transaction_replies};
pub use runtime::{
    ClusterStatus, DecisionCount, DecisionStatus, FetchingStatus, GroupStatus, LeavingStatus, NodeStatus,
    Nodes, OverloadedGroup, PlannerStatus, Removal, ReplicaStatus, ShardStatus, TransferStatus,
};
