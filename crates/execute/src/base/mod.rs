//! Small types and limits that the rest of the crate builds on.

pub mod codec;
pub mod commit_records;
pub mod consistency;
pub mod durations;
pub(crate) mod known_users;
pub mod limits;
pub mod node_parts;
pub mod paths;
pub mod purged;
pub mod request;
pub mod waits;
pub mod watched;
pub mod worker;
