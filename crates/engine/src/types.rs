//! Basic types shared by all parts of the engine.

use bytes::Bytes;

/// A tree's number; never reused.
pub type TreeId = u32;

/// The version of an entry, assigned by the caller: an operation id, a hybrid timestamp, a counter. The higher version of a key wins, in
/// whatever order the writes arrived.
pub type Version = u64;

/// An operation's position in the write-ahead log. The store assigns sequences in increasing order without
/// gaps, also within a batch. They determine what a reader may see, and break ties between entries with the
/// same key *and* version: the later one wins.
pub type Sequence = u64;

/// The maximum length of a key, in bytes.
pub const KEY_BYTES_MAX: usize = 65_535;

/// The kind of an entry. The numbers are part of the file formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Kind {
    /// A value, stored inline.
    Value = 1,
    /// A value that is in a blob file; the entry's payload is the pointer.
    BlobPointer = 2,
    /// The key does not exist at this version.
    Tombstone = 3,
    /// Hides entries of exactly this `(key, version)` with a lower sequence.
    Retract = 4,
    /// A tombstone over the whole tree: hides every entry with a version at or below its own.
    Clear = 5,
    /// Opaque bytes of the caller, indexed by version and separate from the keys.
    Note = 6,
}

impl Kind {
    /// Decodes a kind from its byte in a file. Returns `None` for a byte that no released format uses.
    pub fn from_byte(byte: u8) -> Option<Kind> {
        match byte {
            1 => Some(Kind::Value),
            2 => Some(Kind::BlobPointer),
            3 => Some(Kind::Tombstone),
            4 => Some(Kind::Retract),
            5 => Some(Kind::Clear),
            6 => Some(Kind::Note),
            _ => None,
        }
    }
}

/// The three key spaces of a tree, which are kept separate in both memtables and tables. The numbers are part
/// of the file formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Space {
    /// Entries with keys: values, blob pointers, tombstones, and retract markers, which undo one write.
    Data = 0,
    /// Notes, which are opaque bytes that the caller stores under a version, and the markers that undo a
    /// note.
    Notes = 1,
    /// Clears, which are tombstones for the whole tree up to a version, and the markers that undo a clear.
    Clears = 2,
}

/// An entry as it is passed between memtables, tables and iterators. Order: `(key ↑, version ↓, sequence ↓)`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InternalEntry {
    /// The caller's key. It is empty for clears (tombstones for the whole tree) and notes (the caller's
    /// opaque records), which are stored separately from keyed entries.
    pub(crate) key: Bytes,
    /// The caller's version.
    pub(crate) version: Version,
    /// The position in the write-ahead log. An entry from a table has 0 if no live snapshot needed its
    /// sequence when the table was written.
    pub(crate) sequence: Sequence,
    /// The kind of the entry.
    pub(crate) kind: Kind,
    /// Whether the entry's version was not above the largest version in the tree's sealed memtables and
    /// tables when it was written.
    pub(crate) late: bool,
    /// The expiry time, in the caller's unit (Kvorum: Unix milliseconds), or `None` if the entry does not
    /// expire.
    pub(crate) expires_at: Option<u64>,
    /// A byte that the engine does not interpret. Kvorum stores the data type here in strong namespaces, and
    /// the replication factor (`from`) in available ones.
    pub(crate) tag: u8,
    /// The value, the blob pointer or the note. For a clear, the first sequence of its batch. Empty for other
    /// kinds.
    pub(crate) payload: Bytes,
}

/// The durability that a write has when its commit resolves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Durability {
    /// In memory: lost with the process.
    Buffered,
    /// Handed to the operating system: survives a killed process; synced within a second.
    Written,
    /// On the device (`fdatasync`): survives power loss.
    Synced,
}
