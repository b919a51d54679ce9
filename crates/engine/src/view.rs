//! The parameters and results of reads.

use crate::snapshot::Snapshot;
use crate::sst::Head;
use crate::types::{Kind, Sequence, Version};
use bytes::Bytes;

/// Selects the versions that a reader sees. The default sees the newest published version of every key.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// The highest visible version.
    pub at: Version,
    /// Versions at or below `at` to hide, such as those of writes that the caller has not committed yet. The
    /// list should be short.
    pub hidden: &'a [Version],
    /// The snapshot to read from, instead of the current state.
    pub snapshot: Option<&'a Snapshot>,
}

impl Default for View<'_> {
    fn default() -> Self {
        View { at: Version::MAX, hidden: &[], snapshot: None }
    }
}

impl<'a> View<'a> {
    /// Returns a view of the newest version of every key.
    pub fn newest() -> View<'static> {
        View::default()
    }

    /// Returns a view of the state at `version`, which ignores higher versions.
    pub fn at(version: Version) -> View<'static> {
        View { at: version, ..View::default() }
    }

    /// Returns this view with the given versions hidden.
    pub fn hiding(self, hidden: &'a [Version]) -> View<'a> {
        View { hidden, ..self }
    }

    /// Returns this view, reading from `snapshot`.
    pub fn of(self, snapshot: &'a Snapshot) -> View<'a> {
        View { snapshot: Some(snapshot), ..self }
    }
}

/// Whether a found entry is a value or a tombstone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FoundKind {
    /// A value.
    Value,
    /// The key was deleted at this version, by a tombstone or by a clear of the tree. A clear is returned for
    /// every key, including keys that never existed.
    Tombstone,
}

/// The entry that a view sees for a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The version assigned by the caller.
    pub version: Version,
    /// The entry's log sequence, which lets a reader wait until the entry is durable
    /// ([`Store::commit_at`](crate::Store::commit_at)). 0 for entries that have long been durable.
    pub sequence: Sequence,
    /// Value or tombstone.
    pub kind: FoundKind,
    /// The value; empty for a tombstone.
    pub value: Bytes,
    /// The expiry time. The store never compares it with a clock.
    pub expires_at: Option<u64>,
    /// A byte that the caller stored with the entry, and that the store does not interpret.
    pub tag: u8,
}

impl Found {
    /// Returns whether the entry is a value.
    pub fn is_value(&self) -> bool {
        self.kind == FoundKind::Value
    }

    pub(crate) fn without_value(&self) -> FoundVersion {
        let &Found { version, sequence, kind, expires_at, tag, .. } = self;
        FoundVersion { version, sequence, kind, expires_at, tag }
    }
}

/// A [`Found`] without the value, which was not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FoundVersion {
    /// The version assigned by the caller.
    pub version: Version,
    /// The entry's log sequence. 0 for entries that have long been durable.
    pub sequence: Sequence,
    /// Value or tombstone.
    pub kind: FoundKind,
    /// The expiry time.
    pub expires_at: Option<u64>,
    /// A byte that the caller stored with the entry, and that the store does not interpret.
    pub tag: u8,
}

impl FoundVersion {
    pub(crate) fn of(head: &Head) -> FoundVersion {
        let &Head { version, sequence, expires_at, tag, kind, .. } = head;
        FoundVersion { version, sequence, kind: FoundKind::of(kind), expires_at, tag }
    }

    pub(crate) fn with_value(self, value: Bytes) -> Found {
        let FoundVersion { version, sequence, kind, expires_at, tag } = self;
        Found { version, sequence, kind, value, expires_at, tag }
    }
}

/// The result of a read that must not wait for the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cached<T = Option<Found>> {
    /// The result was available in memory.
    Ready(T),
    /// The read needs disk I/O. Call the blocking variant on a thread that may wait.
    WouldRead,
}

/// The direction of a range scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Direction {
    /// From the smallest key up.
    #[default]
    Forward,
    /// From the largest key down.
    Backward,
}

impl FoundKind {
    pub(crate) fn of(kind: Kind) -> FoundKind {
        match kind {
            Kind::Value | Kind::BlobPointer => FoundKind::Value,
            _ => FoundKind::Tombstone,
        }
    }
}
