//! The encoding of fields and replies in messages between nodes and in idempotency records.

mod bytes;
mod error;
mod fields;
pub mod reply;

pub use bytes::{DecodeError, Reader, Result, put_bytes, put_count, put_maybe};
pub use fields::{Field, fields};
pub use reply::reply_bytes;
