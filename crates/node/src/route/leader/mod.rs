//! The side of a forwarded request that holds a replica: it executes the request and replies.

pub(super) mod batcher;
pub(super) mod follower_reads;
pub(super) mod in_flight;
pub(super) mod inbound;
pub(super) mod leader_executor;
mod pieces;
pub(super) mod pipeline;
pub(super) mod shard_scan;
pub(super) mod waiting;
