//! Any node takes any command: this module finds the shards of its keys and their leaders, and
//! retries while there is no leader.

mod batcher;
mod detached;
mod dispatch;
mod fan_out;
mod folders;
mod follower_reads;
mod forward_batch;
mod forward_codec;
mod in_flight;
mod inbound;
mod leader_executor;
mod long_reads;
mod overtaken;
mod partial_replies;
mod pipeline;
mod retry;
mod router;
mod scan;
mod scripts;
mod shard_scan;
mod single_member;
mod split;
mod wait;
mod waiting;

pub use dispatch::Served;
pub use follower_reads::STALE_AGE_MAX_MS;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use forward_batch::decode as decode_asks;
#[cfg(test)]
pub(crate) use forward_codec::tests::corpus;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use forward_codec::{decode_answer, decode_ask};
pub(crate) use inbound::answer;
pub(crate) use long_reads::RemoteRead;
pub(crate) use partial_replies::PartialReplies;
pub use wait::Held;
pub(crate) use waiting::Batcher;
