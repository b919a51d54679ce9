//! Points in the history of a namespace.

use crate::error::{Result, fail, printable};
use crate::reply::Reply;
use serde::{Deserialize, Serialize};

/// A point in the history, as the user names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum When {
    /// The present.
    Now,
    /// A time in any form that `ASOF` accepts.
    Time(String),
    /// A cursor, which belongs to one namespace.
    Cursor(String),
}

/// A point in the history of one namespace, as the server has resolved it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    /// The exact position in the order of changes.
    pub cursor: String,
    /// The time in Unix milliseconds.
    pub time_ms: u64,
}

impl Moment {
    /// Reads the reply to `ASOF` without arguments.
    pub(crate) fn of_reply(reply: &Reply) -> Result<Moment> {
        let Some(time_ms) = reply.field("time").number() else { fail!("the reply to ASOF has no time") };
        Ok(Moment { cursor: cursor_of(reply.field("cursor"))?, time_ms })
    }
}

/// Reads a cursor, which is then safe to print.
pub(crate) fn cursor_of(reply: &Reply) -> Result<String> {
    let bytes = reply.bytes();
    if bytes.is_empty() || !bytes.iter().all(u8::is_ascii_graphic) {
        fail!("the server has returned the invalid cursor \"{}\"", printable(bytes));
    }
    Ok(reply.text())
}
