//! The encoding of fields and replies in messages between nodes and in idempotency records.

mod bytes;
mod fields;
pub(crate) mod reply;

pub(crate) use bytes::{DecodeError, Reader, Result, put_bytes, put_count, put_maybe};
pub(crate) use fields::{Field, fields};
pub(crate) use reply::reply_bytes;
