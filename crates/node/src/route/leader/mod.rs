//! The side of a forwarded request that holds a replica: it executes the request and replies.

pub(super) mod batcher;
mod calls;
mod cancellations;
mod containment;
pub(super) mod follower_reads;
mod history;
pub(super) mod in_flight;
pub(super) mod inbound;
pub(super) mod leader_executor;
mod lock_waits;
pub(super) mod locked_reads;
mod marks;
mod pacing;
pub(super) mod pages;
mod participant;
mod pieces;
pub(super) mod pipeline;
mod prefetched;
mod read_inquiry;
pub(super) mod shard_scan;
mod string_reads;
mod unblock;
pub(super) mod waiting;
pub(super) mod work;
