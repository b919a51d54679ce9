//! Seeded simulation of replica groups, and checkers for their histories. For development only.
//!
//! A seed determines a run. It yields a [`plan::Plan`] of the members, network, disks, faults and operations.
//! The plan is executed in virtual time with the real `kvorum-sync` core on every node, while a ledger
//! continuously checks the protocol's guarantees. After the faults stop, the group must converge, and the
//! clients' history must be linearizable.
#![forbid(unsafe_code)]

mod client;
mod control;
pub mod dice;
mod disk;
mod effects;
mod faults;
pub mod fifo;
pub mod history;
mod ledger;
pub mod linear;
mod list;
mod node;
pub mod plan;
mod profiles;
mod queue;
pub mod run;
mod server;
pub mod shrink;
mod times;
mod trace;
mod transfers;
mod tree;
mod world;
