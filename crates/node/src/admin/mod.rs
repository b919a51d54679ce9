//! Administration and monitoring: statistics, problems, verification, users and periodic maintenance.

pub(crate) mod answering;
pub(crate) mod census;
pub(crate) mod data_snapshot;
mod history;
mod history_holds;
pub(crate) mod hot_keys_of_nodes;
pub(crate) mod link_status;
pub(crate) mod maintenance;
pub(crate) mod measures;
pub(crate) mod namespace_sizes;
mod operations;
pub(crate) mod other_files;
pub(crate) mod primaries;
pub(crate) mod problems;
pub(crate) mod servers;
pub(crate) mod stats;
pub(crate) mod stopping;
pub(crate) mod topology;
mod upgrade;
pub(crate) mod users;
pub(crate) mod verify;
