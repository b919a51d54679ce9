//! The checks that apply whatever the workloads are, and the checkers of histories.

pub(crate) mod health;
pub(crate) mod liveness;
pub(crate) mod logs;
pub(crate) mod serializability;
