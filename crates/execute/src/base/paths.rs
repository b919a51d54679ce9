//! The execution paths of `docs/internals/execution.md`, and a deliberate bug for each.
//!
//! The test of agreement switches these mutations on, one at a time, to show that it notices a difference on every
//! path. A build without debug assertions contains none of them.

use kvorum_model::Reply;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExecutionPath {
    DirectRead = 1,
    DirectWrite,
    Standalone,
    Chunked,
    LeaderRead,
    BlindWrite,
    Leader,
    Block,
    FollowerRead,
    AcrossGroups,
    LongScript,
    LongCommand,
    Paged,
    Past,
    Available,
}

/// The path whose mutation is switched on, if any.
#[derive(Default)]
pub struct MutatedPath(AtomicU8);

impl MutatedPath {
    pub fn set(&self, path: Option<ExecutionPath>) {
        self.0.store(path.map_or(0, |path| path as u8), Relaxed);
    }

    #[inline]
    pub fn is(&self, path: ExecutionPath) -> bool {
        cfg!(debug_assertions) && self.0.load(Relaxed) == path as u8
    }

    /// If `path` is mutated, makes a number one too high and reverses a list.
    #[inline]
    pub fn apply(&self, path: ExecutionPath, reply: Reply) -> Reply {
        if self.is(path) { falsified(reply) } else { reply }
    }
}

/// Makes a reply wrong on purpose, for the test that compares the execution paths.
fn falsified(reply: Reply) -> Reply {
    match reply {
        Reply::Integer(number) => Reply::Integer(number.wrapping_add(1)),
        Reply::Array(items) => Reply::Array(items.into_iter().rev().collect()),
        Reply::Strings(strings) => falsified(strings.unpack()),
        other => other,
    }
}
