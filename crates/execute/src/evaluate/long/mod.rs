//! Long commands: those that read or write too many elements to be evaluated under a latch.
//!
//! A long command is handled like a cache miss, so it works alike alone, in a transaction and in a script:
//!
//! 1. Under the latches, the evaluation stops and records the state of the command's keys ([`call`]).
//! 2. A thread that may block evaluates the command against that state ([`job`]). It stores the elements of
//!    new collections in pieces, under incarnations that no key refers to yet ([`pieces`]).
//! 3. The request is evaluated again. If the keys are unchanged, the job's reply and remaining effects become
//!    those of the command, and storing the effects publishes the new collections ([`host`]).
//!
//! Correctness depends only on the comparison in the last step. To make it succeed, other writers of the keys
//! wait meanwhile ([`holds`]). If the last step never happens, the orphan sweep removes the pieces.

pub(crate) mod call;
pub(crate) mod holds;
pub(crate) mod host;
pub(crate) mod job;
pub(crate) mod memory;
pub(crate) mod pieces;
mod turns;

use holds::KeyHolds;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The maximum number of long commands that a node evaluates at the same time.
const RUNNING_MAX: usize = 4;

/// The state that a node's long commands share.
pub struct LongCommands {
    pub holds: Arc<KeyHolds>,
    pub running: Arc<Semaphore>,
    /// Held by the one command that may keep many elements in memory.
    pub(crate) much_memory: Mutex<()>,
}

impl Default for LongCommands {
    fn default() -> LongCommands {
        let running = Arc::new(Semaphore::new(RUNNING_MAX));
        LongCommands { holds: Arc::default(), running, much_memory: Mutex::new(()) }
    }
}
