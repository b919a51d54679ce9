//! The history of the clients' operations and their results, which is the input of the linearizability check.

/// The version that clients see for an absent key.
pub const NO_VERSION: u64 = 0;

/// The request of an operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClientRequest {
    /// Read the key.
    Read,
    /// Write `value` (`None` deletes the key). If `expected` is set, write only if the key still has that
    /// version. Values are unique within a history.
    Write {
        /// The value to write, or `None` to delete the key.
        value: Option<u64>,
        /// The version that the key must have.
        expected: Option<u64>,
    },
}

/// The result that the client received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClientResult {
    /// The read returned this value and version (0 if the key was never written).
    Saw {
        /// The value, or `None` if the key is absent.
        value: Option<u64>,
        /// The version of the value that the read returned.
        version: u64,
    },
    /// The write succeeded with this version.
    Done {
        /// The version that the write was assigned.
        version: u64,
    },
    /// The condition failed because the key had this version.
    Conflict {
        /// The version that the key had instead of the expected one.
        version: u64,
    },
    /// The outcome is unknown. The operation may have taken effect at any time after the call.
    Unknown,
}

/// One operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Operation {
    /// The client that performed the operation.
    pub client: u32,
    /// The key that the operation accessed.
    pub key: u32,
    /// The time of the call, in microseconds of virtual time.
    pub call: u64,
    /// The time of the reply. Meaningless if the outcome is unknown.
    pub end: u64,
    /// The read or write that the client requested.
    pub asked: ClientRequest,
    /// The result that the client received.
    pub told: ClientResult,
}
