//! Any node takes any command: this module finds the groups of its keys and their leaders, and
//! retries while there is no leader.

mod across;
mod calls;
mod copies;
mod driver;
mod gateway;
mod gatherer;
pub(crate) mod history;
mod key_list;
mod leader;
pub(crate) mod long_read;
mod publish;
mod reply_limit;
pub(crate) mod scan_order;
mod wire;

pub(crate) use across::queue::TaskQueue;
pub(crate) use across::recovery::recover_transactions;
pub use driver::Caller;
pub use gateway::cancel::Cancellation;
pub(crate) use gateway::remote_read::RemoteRead;
pub use gateway::transactions::transaction_replies;
pub use gateway::wait::Held;
pub use leader::follower_reads::STALE_AGE_MAX_MS;
pub(crate) use leader::inbound::answer;
pub(crate) use leader::waiting::Batcher;
pub use reply_limit::REPLY_LIMIT_ERROR;
#[cfg(test)]
pub(crate) use wire::commit_messages::{CommitReply, CommitRequest, GroupWrites, LockRequest, SpaceClaim};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use wire::forward_batch::decode as decode_batch;
#[cfg(test)]
pub(crate) use wire::forward_codec::tests::corpus;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use wire::forward_codec::{decode_reply, decode_request};
