//! Coordinates commands, transactions and pipelines that use several replica groups. The client's node is the
//! coordinator, and [`kvorum_commit`] describes the protocol.

mod batch;
mod calls;
mod evaluate;
mod lock_free;
mod lock_plan;
mod order;
pub(super) mod queue;
pub(super) mod recovery;
mod steps;
mod submit;
pub(super) mod undeclared;
