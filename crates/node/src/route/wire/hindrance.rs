//! The reasons for which a leader asks for a request to be sent again.

use bytes::BytesMut;
use kvorum_execute::codec::{DecodeError, Field, Reader, fields};
use std::fmt;

/// Why a leader cannot execute a request at the moment. A client sees it in `TRYAGAIN` if it lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hindrance {
    /// The write buffers, the replicated log or a queue of the leader is full.
    Overloaded,
    /// The leader is beginning or ending its epoch, or a majority has not confirmed it.
    Unconfirmed,
    Sealed,
    Damaged,
    Locked,
    /// The request, or one in the same batch, belongs to a call that its gateway node has closed.
    CallClosed,
    OutdatedMap,
}

fields!(enum Hindrance {
    1 => Overloaded,
    2 => Unconfirmed,
    3 => Sealed,
    4 => Damaged,
    5 => Locked,
    6 => CallClosed,
    7 => OutdatedMap,
});

impl fmt::Display for Hindrance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Hindrance::Overloaded => "the leader is overloaded, or waits for a majority",
            Hindrance::Unconfirmed => "a majority has not confirmed the leader",
            Hindrance::Sealed => "the replica group is being split or merged",
            Hindrance::Damaged => "the leader's replica is damaged",
            Hindrance::Locked => "a transaction across groups holds locks",
            Hindrance::CallClosed => "the last attempt was given up",
            Hindrance::OutdatedMap => "the leader has not received the latest settings",
        })
    }
}
