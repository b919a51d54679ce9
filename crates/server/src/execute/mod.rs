//! Runs commands on the node, in the same way for RESP, HTTP and the server itself.

pub(crate) mod caller;
pub(crate) mod databases;
pub(crate) mod eviction;
pub(crate) mod expiry;
pub(crate) mod feed;
mod own;
pub(crate) mod permitted_scan;
pub(crate) mod request_ids;
pub(crate) mod retryable_errors;
pub(crate) mod scripts_of_nodes;
