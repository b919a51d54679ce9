//! Runs clusters of the real `kvorum` program in a [simulated world](kvorum_sim_machines), under workloads and faults.
//!
//! A seed yields a [`Plan`]. [`run`] executes it and returns the first violation, if there is one. The same plan
//! and program always give the same trace. `docs/internals/simulation.md` describes what is checked.
#![cfg(all(target_os = "linux", target_env = "gnu"))]
#![forbid(unsafe_code)]

mod checks;
mod clients;
mod cluster;
mod concurrency;
mod dice;
mod expectations;
mod faults;
mod node;
mod plan;
mod programs;
mod progress;
mod report;
mod search;
mod setup;
mod shrink;
mod trial;
mod workloads;

pub use plan::{Choices, Plan, catalogue};
pub use programs::Programs;
pub use report::{PATH_PREFIX, Violation};
pub use search::{Extent, Summary, run_temporarily, search};
pub use shrink::shrink;
pub use trial::{Outcome, run, world_settings};
