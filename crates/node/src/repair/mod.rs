//! Finds damaged files, and replaces a store that cannot be trusted any more.
//!
//! A damaged replica of a strong shard is replaced by the control plane. Everything else that a
//! store holds, such as its votes and promises, cannot be copied from other nodes: a node that loses
//! any of it must come back as a new store.

pub(crate) mod rejoin;
mod replace_store;
pub(crate) mod replica_digest;
mod scrub;
mod set_aside;

pub(crate) use set_aside::is_set_aside;

pub(crate) use replace_store::{Replacement, request_if_needed};
pub(crate) use scrub::Scrubber;
