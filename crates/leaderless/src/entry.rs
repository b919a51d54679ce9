//! The entry that a replica stores for a key.

use bytes::Bytes;

/// The maximum number of copies of an entry. It fits into an entry's tag and is far more than any cluster
/// needs.
pub const COPIES_MAX: u8 = 64;

/// The maximum number of attempts for a write that finds a higher version from a clock that is ahead. Each
/// attempt uses a version above all versions seen so far, so that a write acknowledged earlier does not win
/// over it.
pub const TRIES: usize = 4;

/// The state of a key at one version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// A hybrid timestamp, given once by the coordinator of the write.
    pub version: u64,
    /// The value, or `None` for a tombstone.
    pub value: Option<Bytes>,
    /// The expiry time in Unix milliseconds. Only coordinators evaluate it.
    pub expires_at: Option<u64>,
    /// The number of replicas that store the entry: the first `from` nodes of its slot's preference list.
    pub from: u8,
    /// Whether this is a shadow: a marker that a replica keeps instead of the entry when it only had to
    /// remove an older copy. A shadow has no value, and the real entry of the same version takes precedence.
    pub shadow: bool,
    /// The version of the key that the writer had read. Set in namespaces that keep the losing values of
    /// concurrent writes (siblings).
    pub base: Option<u64>,
}
