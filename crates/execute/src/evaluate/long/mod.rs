//! The slow path, for a *unit* (a command, script or transaction) that needs too much work or too many disk reads to
//! be evaluated under the latches.
//!
//! 1. The unit is copied (`unit`), and waits until it holds its keys (`holds`, `job`).
//! 2. It takes a snapshot and the time (`basis`), and is evaluated as a whole on a thread that may block (`commands`).
//!    Other keys are held when it first uses them (`footprint`). Large results are stored in pieces (`pieces`).
//! 3. Under the latches again, its writes are stored if nothing that it has used has changed (`adoption`).
//!
//! Correctness depends only on the last step, and the holds make it succeed. If it fails, the next run holds more
//! (`state`). A unit that writes nothing has taken effect at its snapshot, so it cannot fail there.

mod adoption;
mod anchors;
mod basis;
mod commands;
mod footprint;
pub(crate) mod holds;
pub(crate) mod job;
pub(crate) mod memory;
pub(crate) mod memory_right;
mod output;
pub(crate) mod pieces;
mod ranks;
mod run;
pub(crate) mod slots;
mod staging;
pub(crate) mod state;
pub(crate) mod unit;
mod view;
mod waits;

pub use holds::LockTurn;
pub use job::RunInterest;
pub use pieces::{Piece, PieceError, PieceWriter, STAGED_TAG};

use holds::KeyHolds;
use memory_right::MemoryRight;
use slots::Slots;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The state that a node's long units share.
#[derive(Default)]
pub struct LongCommands {
    pub holds: Arc<KeyHolds>,
    pub slots: Slots,
    pub(crate) much_memory: MemoryRight,
    /// Whether a collection was staged on this node since the orphan sweep last reset this.
    pub has_staged: AtomicBool,
}
