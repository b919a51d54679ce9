//! Reads of the history on the node that has the shards: a standalone node, or the leader of their group.
//! [`kvorum_history`] explains stamps, windows and change records.

pub(crate) mod answer;
pub(crate) mod messages;
pub(crate) mod moment;
mod request_records;
pub mod standalone;
