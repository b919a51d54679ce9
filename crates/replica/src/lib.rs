//! One member of a replica group: the replication core of `kvorum_sync`, on top of the storage engine's
//! trees.
//!
//! A [`ShardReplica`] has no clock, socket or thread of its own. It is stepped under its group's latch and
//! returns its output in an [`Outbox`]: messages to send, results for waiting callers, and blocking disk
//! jobs. Records are passed to [`kvorum_engine::Store::write`] within the step, so they reach the store in
//! the order in which the core produces them.
//!
//! ```text
//!   values of an item          its note (item and keys)      promise, epoch, applied index …
//!   tree, version = op    +    tree, note of version op      `sys`, `shard/{namespace}/{first shard}`       one batch, one record of the log
//! ```
#![forbid(unsafe_code)]

mod ack_watch;
mod attachment;
mod bytes_in;
mod config;
#[cfg(any(test, feature = "fuzzing"))]
mod corpus;
mod destroy;
mod effects;
mod entry_cache;
mod gc_watermarks;
mod group;
mod hard_state;
mod history;
mod job_control;
mod jobs;
mod large_items;
mod log_entry;
mod mutations;
mod outbox;
mod pause;
mod pending_records;
mod persist;
mod propose;
mod read;
mod recovery;
mod regroup;
mod replica;
mod seal;
mod space;
mod status;
mod transactions;
mod transfer;
mod upkeep;
pub mod wire;
mod write_set;

pub use config::{ReplicaConfig, STAGED_BYTES_MAX, WINDOW_BYTES_MAX};
#[cfg(any(test, feature = "fuzzing"))]
pub use corpus::{corpus, is_read};
pub use entry_cache::CachedBytes;
pub use group::{Group, Trees};
pub use hard_state::HardStates;
pub use hard_state::promised_epoch;
pub use history::RecoveredHistory;
pub use jobs::{Job, JobDone, RunningJobs};
pub use kvorum_catalog::keys::{PURGE_KEYS, store_settings};
pub use kvorum_catalog::{ShardId, ShardRange};
#[cfg(feature = "mutations")]
pub use mutations::ReplicaMutations;
pub use mutations::ReplicaRule;
pub use outbox::{ControlReport, Done, Outbox, ReplicaInput, Send};
pub use propose::Draft;
pub use recovery::ReplicaParts;
pub use regroup::MappedGroup;
pub use replica::ShardReplica;
pub use status::{ReplicaRole, ReplicaStatus};
pub use transactions::Transactions;
pub use transfer::{TransferProgress, clean_up_dropped};
pub use wire::ShardMessage;
pub use write_set::{WriteSet, key_hash};

/// Decodes `bytes` as each kind of data that is stored or attached to messages. Used for fuzzing.
#[cfg(any(test, feature = "fuzzing"))]
pub fn read_data(bytes: &bytes::Bytes) {
    use kvorum_sync::{OpId, TransferKind};
    let _row = hard_state::HardState::decode(bytes);
    let _note = log_entry::decode(OpId::ZERO, bytes);
    let _writes = write_set::Payload::parse(bytes.clone()).map(|writes| writes.digest(OpId::ZERO));
    for transfer_kind in [TransferKind::Items, TransferKind::Delta, TransferKind::Files] {
        let _piece = transfer::check_piece(transfer_kind, bytes, u16::MAX);
    }
}
