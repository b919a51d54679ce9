//! Small types and limits that the rest of the crate builds on.

pub mod codec;
pub mod commit_records;
pub mod consistency;
pub(crate) mod durations;
pub(crate) mod interruption;
pub(crate) mod known_users;
pub mod limits;
pub(crate) mod node_parts;
pub(crate) mod owned_requests;
pub(crate) mod paths;
pub(crate) mod request;
pub(crate) mod thresholds;
pub(crate) mod waits;
pub mod watched;
pub mod worker;
