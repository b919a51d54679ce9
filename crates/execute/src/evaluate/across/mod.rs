//! Evaluates a batch of transactions across replica groups, on the node that coordinates it.
//!
//! The batch holds locks on its keys, so nothing that it reads can change. The evaluation therefore runs once, on a
//! thread that may block, and simply waits for each read from a group's leader.

pub mod batch;
pub mod changes;
mod command;
mod discovery;
pub mod groups;
mod keyspace;
mod lookups;
pub mod members;
pub mod query;
mod read_ahead;
pub mod task;
mod view;
