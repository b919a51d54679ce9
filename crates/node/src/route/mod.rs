//! Any node takes any command: this module finds the groups of its keys and their leaders, and
//! retries while there is no leader.

mod across;
mod calls;
mod cancel;
mod databases;
mod detached;
mod dispatch;
mod driver;
mod fan_out;
mod folders;
mod forward;
mod gatherer;
pub(crate) mod history;
mod interruption;
mod key_list;
mod layout;
mod leader;
pub(crate) mod long_read;
mod long_reads;
mod one_group;
mod overtaken;
mod partial_replies;
mod publish;
mod recall;
mod reroute;
mod retry;
mod router;
mod scan;
pub(crate) mod scan_order;
mod scripts;
mod shared_writes;
mod single_member;
mod split;
mod transactions;
mod wait;
mod wire;

pub(crate) use across::queue::TaskQueue;
pub(crate) use across::recovery::recover_transactions;
pub use cancel::Cancellation;
pub use driver::Caller;
pub use leader::follower_reads::STALE_AGE_MAX_MS;
pub(crate) use leader::inbound::answer;
pub(crate) use leader::waiting::Batcher;
pub(crate) use long_reads::RemoteRead;
pub use transactions::transaction_replies;
pub use wait::Held;
#[cfg(test)]
pub(crate) use wire::commit_messages::{CommitReply, CommitRequest, GroupWrites, LockRequest};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use wire::forward_batch::decode as decode_batch;
#[cfg(test)]
pub(crate) use wire::forward_codec::tests::corpus;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use wire::forward_codec::{decode_reply, decode_request};
