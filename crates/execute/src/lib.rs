//! Evaluates the commands of `kvorum_model` on the data of one node.
//!
//! This crate knows no network: it depends on neither the transport nor the control plane. `kvorum-node` decides where a
//! command runs and replicates its effects. It holds a [`LocalStore`], and passes it with a client's [`Request`]s to one
//! of three execution sites:
//!
//! | site | operations | the effects are |
//! | --- | --- | --- |
//! | [`standalone`] | [`execute`](standalone::execute), [`transaction`](standalone::transaction) | written to the store |
//! | [`leader`] | [`commands`](leader::commands), [`transaction`](leader::transaction) | returned as items for the log of a group |
//! | [`across`] | [`evaluate_batch`](across::evaluate_batch) | returned as changes for a commit in several groups |
//!
//! The first two never block. They return the reads that they lack to the caller, which runs them through [`disk`], and
//! leave work that takes [`long`] to other threads. [`shard_scan`], [`keyspace`], [`search`] and [`history`] read many keys
//! at one moment. The other modules hold the state, the settings and the formats that these operations share.
#![forbid(unsafe_code)]
#![expect(
    missing_docs,
    reason = "the items are public only for `kvorum-node`, and documented where a name does not suffice"
)]

mod base;
mod cache;
pub mod counters;
mod evaluate;
mod functions;
pub mod history;
mod local_store;
pub mod namespaces;
pub mod pubsub;
pub mod search;
mod session;
pub mod settings;
pub mod shard_scan;
#[cfg(test)]
mod test_store;

// The execution sites.
pub use evaluate::{across, leader, standalone};

// The parts of an execution that the caller takes part in.
pub use evaluate::{disk, idempotency, keyspace, long, script};

// Limits and formats.
pub use base::{codec, commit_records, consistency, limits, watched, worker};

// The data of a node.
pub use base::node_parts::NodeParts;
pub use local_store::{LocalStore, store_settings};

// What a client asks, and what it gets back.
pub use base::interruption::Interruption;
pub use base::request::{COMPOSITE_PREFIX, TransactionMode};
pub use evaluate::RestrictedRequests;
pub use session::{
    HeldReplies, Progress, Request, Session, Step, Transaction, TransactionOutcome, Watched, Written,
};
