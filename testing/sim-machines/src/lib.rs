//! Runs unmodified programs on simulated machines, so that a seed determines everything that they do.
//!
//! Each program is a real process into which `kvorum-sim-preload` is preloaded. That library replaces the threads'
//! scheduling, the clocks, the sockets and the random numbers of the C library. It thereby turns the process into a
//! state machine: given the time and its inputs, the process runs until all its threads wait, and reports its
//! effects. The [`World`] gives one process at a time such a turn, in the order of simulated time.
//!
//! Clients and faults are futures that run in the world's own thread. This crate knows nothing about Kvorum.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

mod child;
mod host;
mod journal;
mod machine;
mod network;
mod process;
mod process_state;
pub mod protocol;
mod socket;
mod state;
pub mod stream;
mod time;
mod timeline;
mod trace;
mod world;

pub use host::{Host, usable_cores};
pub use journal::Survival;
pub use machine::Machine;
pub use network::NetworkSettings;
pub use process::Process;
pub use process_state::Exit;
pub use socket::Socket;
pub use state::{Notice, Settings};
pub use trace::Trace;
pub use world::World;
