//! Leaderless replication for available namespaces. Any node can coordinate a request, `ack` of `from`
//! replicas must respond, and the highest hybrid timestamp wins.
//!
//! The protocol logic consists of functions *(event) → actions* that use no clock, socket or thread.
//! [`LeaderlessService`] executes the actions. Replicas converge through the following, in this order: the
//! coordinator's own requests, its read repair, hints for replicas that were down, and anti-entropy.
#![forbid(unsafe_code)]

mod anti_entropy;
mod batch;
mod completeness;
mod coordinator;
mod coordinator_io;
mod counts;
mod decommission;
mod durable_replies;
mod entry;
mod factor_changes;
mod factor_progress;
mod heartbeat;
mod hints;
mod host;
mod in_flight;
mod liveness_lease;
mod lookups;
#[cfg(test)]
mod lost_update_model;
mod merged_range;
mod mutations;
mod preference_list;
mod rank_counts;
mod rebuild;
mod rebuild_state;
mod repair_loop;
mod repair_schedule;
mod replica;
mod request;
mod request_handler;
mod restamp;
mod roster;
mod service;
mod share;
mod siblings;
#[cfg(test)]
mod sim;
mod streaming;
mod tombstone_gc;
mod wakeups;
mod wire;

pub use coordinator::{Operation, Outcome};
pub use entry::{COPIES_MAX, Entry, TRIES};
pub use host::{Host, NamespaceState};
pub use merged_range::{KeyRange, MergedRange};
pub use preference_list::Placement;
pub use replica::{KEYS_MAX, is_shadow};
pub use request::{ClientRequest, RequestContext};
pub use service::LeaderlessService;
pub use wire::{KeyVersion, ReplicaRequest, ReplicaResponse, ReplicaStatus, WriteReason};
