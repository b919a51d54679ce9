//! The history of the clients' operations and their results, which is the input of the linearizability check.

/// The version of a write that no client has seen.
pub const NO_VERSION: u64 = 0;

/// The request of an operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Asked {
    /// Read the key.
    Read,
    /// Write `value` (`None` deletes the key). If `expected` is set, write only if the key still has that
    /// version. Values are unique within a history.
    Write {
        /// The value.
        value: Option<u64>,
        /// The version that the key must have.
        expected: Option<u64>,
    },
}

/// The result that the client received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Told {
    /// The read returned this value and version (0 if the key was never written).
    Saw {
        /// The value, or `None` if the key is absent.
        value: Option<u64>,
        /// The value's version.
        version: u64,
    },
    /// The write succeeded with this version.
    Done {
        /// The version.
        version: u64,
    },
    /// The condition failed because the key had this version.
    Conflict {
        /// The version.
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
    /// The key.
    pub key: u32,
    /// The time of the call, in microseconds of virtual time.
    pub call: u64,
    /// The time of the reply. Meaningless if the outcome is unknown.
    pub end: u64,
    /// The request.
    pub asked: Asked,
    /// The result.
    pub told: Told,
}
