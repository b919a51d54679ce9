//! Reads of the history on the node that has the shards: a standalone node, or the leader of their group.
//! [`kvorum_history`] explains stamps, windows and change records.

pub(crate) mod answer;
pub(crate) mod messages;
pub(crate) mod moment;
mod request_records;
pub(crate) mod standalone;

pub use answer::{ClosedShards, gone, no_history};
pub use messages::{Extent, HistoryReply, HistoryRequest, HistoryWork, RequestPage, RequestRecord};
pub use moment::PastMoment;
pub use standalone::{AWAIT_MAX, adjust_windows, answer as answer_standalone};
