//! Blob files: immutable files that store large values separately from their keys. Tables point to their
//! records. See `docs/internals/formats/blob.md`.

mod file;
mod format;
mod garbage;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use file::{BlobSet, BlobStore};
pub(crate) use format::HEAD_BYTES;
pub(crate) use garbage::{live_bytes, small_files, victims};
pub(crate) use writer::BlobWriter;
