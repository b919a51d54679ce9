//! Evaluates a batch of transactions across replica groups, on the node that coordinates it.
//!
//! The batch holds locks on its keys, so nothing that it reads can change. The evaluation therefore runs once, on a
//! thread that may block, and simply waits for each read from a group's leader.

pub(crate) mod batch;
pub(crate) mod changes;
mod command;
mod discovery;
pub(crate) mod groups;
mod keyspace;
mod lookups;
pub(crate) mod members;
pub(crate) mod query;
mod read_ahead;
pub(crate) mod task;
mod view;

pub use batch::{BatchInput, EvaluatedTasks, evaluate_batch};
pub use changes::add_elements;
pub use groups::{Entries, LockedGroup, QueryError};
pub use members::read_members;
pub use query::{LockedTree, MemberRead, Query, QueryResult, StoredEntry, scan_group};
pub use task::{Deferral, Task, TaskResult, replace_version, request_bytes};
