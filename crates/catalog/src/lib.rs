//! Definitions shared by all parts of a node: shard and namespace ids, key encoding, clocks, the system tree
//! and errors. A type belongs here if two other crates need it.
#![forbid(unsafe_code)]

pub mod boot_time;
pub mod clock;
mod commit;
mod error;
pub mod eviction;
pub mod files;
pub mod full_disk;
pub mod functions;
pub mod indexes;
pub mod keys;
pub mod link;
mod linked_settings;
pub mod namespace;
pub mod namespace_row;
pub mod offload;
pub mod op_id;
pub mod operations;
pub mod problem;
pub mod purged;
pub mod random_key;
pub mod receipts;
pub mod replication_change;
pub mod scan_cursors;
pub mod settings;
mod shard_id;
pub mod simulation;
mod spare_batch;
mod steady;
pub mod system;
pub mod tasks;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod trusted_time;
pub mod users;
pub mod version;
pub mod words;
pub mod zone;

pub use commit::{CAPACITY_WAIT_MAX, Commit};
pub use error::{Error, Result};
pub use kvorum_model::{Invariant, containment};
pub use namespace::{Mode, NamespaceId};
pub use shard_id::{SLOTS, ShardId, ShardRange};
pub use spare_batch::SpareBatch;
