//! The codes with which error replies begin.

/// The first word of an error reply, as far as Kvorum or its clients act on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// `ERR`, the general code.
    Err,
    /// The key has another type.
    WrongType,
    /// The key does not have the required version.
    Conflict,
    /// The stream has no such consumer group.
    NoGroup,
    /// The keys are not in one slot.
    CrossSlot,
    /// Another node of a Redis Cluster serves the key.
    Moved,
    /// Like `Moved`, for one request.
    Ask,
    /// The client has not logged in.
    NoAuth,
    /// The login has failed.
    WrongPass,
    /// The user lacks a permission.
    NoPerm,
    /// The user has reached a limit on requests or connections.
    Limit,
    /// The namespace has reached its `max-size`.
    Oom,
    /// The store rejects writes until the node is restarted.
    Misconf,
    /// The namespace, or its past, cannot be written.
    ReadOnly,
    /// The node is overloaded.
    Busy,
    /// The node does not have the data or the users yet.
    Loading,
    /// No leader has accepted the request.
    TryAgain,
    /// The node cannot reach a majority of its cluster.
    ClusterDown,
    /// A Redis replica has lost its primary.
    MasterDown,
    /// Too few replicas have answered.
    NoReplicas,
    /// A sentinel cannot reach a majority of its cluster.
    NoQuorum,
    /// A temporary refusal that client libraries do not retry by themselves.
    Unavailable,
    /// The request may have been executed.
    Unknown,
    /// The history no longer reaches back far enough.
    HistoryGone,
    /// A standby lacks a collection that its source has changed.
    NoBase,
    /// The source of a standby has lost changes.
    RolledBack,
    /// Any other word, such as `NOSCRIPT`, and every word that a script has chosen.
    Other,
}

impl Code {
    /// Returns the code with which the text of an error begins.
    pub fn of_text(text: &str) -> Code {
        match text.split(' ').next().unwrap_or_default() {
            "ERR" => Code::Err,
            "WRONGTYPE" => Code::WrongType,
            "CONFLICT" => Code::Conflict,
            "NOGROUP" => Code::NoGroup,
            "CROSSSLOT" => Code::CrossSlot,
            "MOVED" => Code::Moved,
            "ASK" => Code::Ask,
            "NOAUTH" => Code::NoAuth,
            "WRONGPASS" => Code::WrongPass,
            "NOPERM" => Code::NoPerm,
            "LIMIT" => Code::Limit,
            "OOM" => Code::Oom,
            "MISCONF" => Code::Misconf,
            "READONLY" => Code::ReadOnly,
            "BUSY" => Code::Busy,
            "LOADING" => Code::Loading,
            "TRYAGAIN" => Code::TryAgain,
            "CLUSTERDOWN" => Code::ClusterDown,
            "MASTERDOWN" => Code::MasterDown,
            "NOREPLICAS" => Code::NoReplicas,
            "NOQUORUM" => Code::NoQuorum,
            "UNAVAILABLE" => Code::Unavailable,
            "UNKNOWN" => Code::Unknown,
            "HISTORYGONE" => Code::HistoryGone,
            "NOBASE" => Code::NoBase,
            "ROLLEDBACK" => Code::RolledBack,
            _ => Code::Other,
        }
    }

    /// Returns whether a request that has failed with this code is worth repeating, and who repeats it.
    pub(crate) fn retry(self) -> Retry {
        match self {
            Code::TryAgain
            | Code::ClusterDown
            | Code::MasterDown
            | Code::NoReplicas
            | Code::Busy
            | Code::Loading
            | Code::ReadOnly => Retry::ByLibrary,
            Code::Unavailable | Code::Unknown | Code::Limit | Code::NoQuorum => Retry::ByApplication,
            Code::Err
            | Code::WrongType
            | Code::Conflict
            | Code::NoGroup
            | Code::CrossSlot
            | Code::Moved
            | Code::Ask
            | Code::NoAuth
            | Code::WrongPass
            | Code::NoPerm
            | Code::Oom
            | Code::Misconf
            | Code::HistoryGone
            | Code::NoBase
            | Code::RolledBack
            | Code::Other => Retry::Never,
        }
    }
}

/// Who repeats a failed request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    /// The request fails again until it, the data or a setting has changed.
    Never,
    ByApplication,
    /// Some client libraries repeat the request, or its whole pipeline, without telling the application.
    ByLibrary,
}
