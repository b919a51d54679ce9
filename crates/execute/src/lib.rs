//! Evaluates the commands of `kvorum_model` on the data of one node.
//!
//! This crate knows no network: it depends on neither the transport nor the control plane. `kvorum-node`
//! decides where a command runs and replicates its effects. Start at [`LocalStore`] and [`execute`].
#![forbid(unsafe_code)]
#![expect(
    missing_docs,
    reason = "the items are public only for `kvorum-node`, and documented where a name does not suffice"
)]

mod base;
mod cache;
mod counters;
mod evaluate;
mod functions;
mod history;
mod local_store;
mod namespaces;
mod pubsub;
mod search;
mod session;
mod settings;
#[cfg(test)]
mod test_store;

pub use base::codec;
pub use base::codec::{
    DecodeError, ErrorFormat, Field, Reader, Result, put_bytes, put_count, put_maybe, reply, reply_bytes,
};
pub use base::commit_records::{
    DecisionContent, ElementWrite, KeyChange, PrepareContent, ShardChanges, decision_key, lowest_prepared,
    may_have_prepares, prepare_key, recover, user_lock,
};
pub use base::consistency::{Consistency, EffectiveConsistency, NODES, Quorum};
pub use base::durations::{DurationCounter, Durations};
pub use base::interruption::Interruption;
pub use base::limits::{
    ATOMIC_KEYS_MAX, FORWARD_BYTES_MAX, FRAME_BYTES_MAX, ITEM_BYTES_MAX, REPLIES_BYTES, REPLIES_BYTES_MAX,
    ReplySizeCounter,
};
pub use base::node_parts::NodeParts;
pub use base::paths::ExecutionPath;
pub use base::request::{COMPOSITE_PREFIX, TransactionMode};
pub use base::thresholds::{PAGE_BYTES, Thresholds};
pub use base::waits::{Waited, Waits};
pub use base::watched::{Watch, decode_versions, decode_watches, encode_watches};
pub use base::worker::{Pause, Worker};
pub use cache::cursor::{Cursor, Cursors, ScanPosition};
pub use cache::key_counts::KeyCounts;
pub use cache::ranks::{RankChanges, RankSettings};
pub use counters::attempts::Attempts;
pub use counters::hot_keys::{AccessSampler, Counts};
pub use counters::lag::LagSample;
pub use counters::measured_fs::RunningSyncs;
pub use counters::timings::Timings;
pub use counters::traffic::{Traffic, Unit};
pub use counters::transactions::TransactionCounters;
pub use counters::work_timer::{REPORTED_WORK_MIN, WorkObserver};
pub use evaluate::across::batch;
pub use evaluate::across::batch::EvaluatedTasks;
pub use evaluate::across::changes::add_elements;
pub use evaluate::across::groups::{Entries, Groups, LockedGroup, QueryError};
pub use evaluate::across::members::read_members;
pub use evaluate::across::query::{LockedTree, MemberRead, Query, QueryResult, StoredEntry, scan_group};
pub use evaluate::across::task::{Deferral, Task, TaskResult, replace_version, request_bytes};
pub use evaluate::disk::fetched::Fetched;
pub use evaluate::disk::long_pages::{LongRequest, OpenReads, Pages, State, blocking};
pub use evaluate::disk::pending_read::PendingRead;
pub use evaluate::disk::prefetch::{Prefetch, Work, dropped, tree_settings};
pub use evaluate::kept_records::{RecordKeeper, has_records, incomplete_key};
pub use evaluate::keyspace::folders::{
    FolderEntry, FolderPage, FolderQuery, KeyMetadata, ShardListing, behind,
};
pub use evaluate::keyspace::visible_keys::VisibleKeys;
pub use evaluate::keyspace::walk::{KEY_OVERHEAD_BYTES, Page, SCAN_BYTES_MAX, Walk, too_many_keys};
pub use evaluate::keyspace::{KeyspaceCommand, SCAN_COUNT_MAX, keys_in_slot};
pub use evaluate::leader::blind_writes::BlindWrites;
pub use evaluate::leader::{Command, EvalContext, Evaluated, Item, Leader, Ops, ReadDependencies};
pub use evaluate::long::holds::LockTurn;
pub use evaluate::long::job::RunInterest;
pub use evaluate::long::pieces::{Piece, PieceError, PieceWriter, STAGED_TAG};
pub use evaluate::standalone::strings::BufferSink;
pub use evaluate::standalone::transaction::transaction_as_sole_replica;
pub use evaluate::standalone::{STRINGS_BYTES, direct_reads, early_loads, transaction};
pub use evaluate::{
    CALL_KEYS, IdempotencyRecord, Needs, OWN_AGE_MS_MAX, OWN_KEYS, OWN_MS, RestrictedRequests, RunningCode,
    ScriptGuard, Seeds, StringEncoding, StringsRead, TransactionResult, across, add_effect, add_element,
    commit, execute, find_script, idempotency_record_key, kept_records, leader, read_strings, recorded_reply,
    seed_of, with_record_namespace,
};
pub use functions::SentTo;
pub use history::answer::{ClosedShards, gone, no_history};
pub use history::messages::{Extent, HistoryReply, HistoryRequest, HistoryWork, RequestPage, RequestRecord};
pub use history::moment::PastMoment;
pub use history::standalone;
pub use history::standalone::{AWAIT_MAX, adjust_windows};
pub use kvorum_catalog::purged::PurgeFilter;
pub use local_store::{LocalStore, store_settings};
pub use namespaces::last_uses::KeyHash;
pub use namespaces::pending_reads::PendingReads;
pub use namespaces::shard::{Shard, Writer};
pub use namespaces::standalone::{ReplicationMode, StandaloneMode};
pub use namespaces::{
    Databases, LocalShare, Namespace, NamespaceInfo, SPACE_WAIT_MAX, Table, TreeLease, active_eviction,
    check_not_replaced, info, replaces_namesake, used_database,
};
pub use pubsub::wire::is_list;
pub use pubsub::{PubSub, PubSubStats, Subscriber, Topic, wire};
pub use search::indexer::Indexer;
pub use search::job::{SearchJob, SearchRequest, SearchStep, SearchedShards};
pub use search::shard_indexer::Activity;
pub use session::{
    HeldReplies, Progress, Request, Session, Step, Transaction, TransactionOutcome, Watched, Written,
};
pub use settings::{
    Bootstrap, ClusterSettings, Durability, NodeSettings, PeerListener, PeerTls, SCRIPT_TIME_DEFAULT_MS,
};
