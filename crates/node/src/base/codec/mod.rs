//! The encoding of fields and replies in messages between nodes and in idempotency records.

mod bytes;
pub(crate) mod reply;

pub(crate) use bytes::{DecodeError, Reader, Result, put_bytes, put_count, put_maybe};
pub(crate) use reply::reply_bytes;
