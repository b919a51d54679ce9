//! Evaluates the commands of `kvorum_model` on the data of one node.
//!
//! This crate knows no network: it depends on neither the transport nor the control plane. `kvorum-node`, its only
//! user, decides where a command runs and replicates its effects. Start at [`local_store::LocalStore`] and
//! [`evaluate`].
#![forbid(unsafe_code)]
#![expect(
    missing_docs,
    reason = "the items are public only for `kvorum-node`, and documented where a name does not suffice"
)]

pub mod base;
pub mod cache;
pub mod counters;
pub mod evaluate;
pub mod functions;
pub mod history;
pub mod local_store;
pub mod namespaces;
pub mod pubsub;
pub mod session;
pub mod settings;
#[cfg(test)]
mod test_store;
