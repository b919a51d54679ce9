//! Values in Redis' own format, for `DUMP`, `RESTORE` and `FUNCTION DUMP`.
//!
//! ```text
//! payload = body · version (u16) · CRC-64 of all before it (u64)        little-endian
//! body    = type (1 byte) · what the type needs                         of a value
//!         | 245 · string · 245 · string · …                             of libraries of functions: their texts
//! ```
//!
//! Values are written with the types that Redis 7.0 uses for them, or Redis 7.4 for hashes with field expiry.
//! The reader also accepts the types of all earlier releases, and those of Redis 8.8 and Valkey 9.
//!
//! `load` and `save` have a function for each type. `blobs` reads the encodings that Redis uses for
//! small collections, and `listpack` writes the current one. The public items serve import and export.

mod blobs;
mod elements;
mod foreign;
mod hash_times;
mod libraries;
mod listpack;
mod load;
mod lzf;
mod modules;
mod reader;
mod save;
mod stream;
mod templates;
mod visit;

pub use elements::{
    Decoded, Element, TIMED_HASH_OF_VALKEY, open_payload, read_value, seal_payload, type_byte, version_for,
    write_length, write_stream_entries, write_string,
};
pub use foreign::{module_name, skip_key_metadata, skip_module_items};
pub(crate) use hash_times::save_hash_with_times;
pub use libraries::{dumped_libraries, restored_libraries};
pub(crate) use load::{Loaded, is_string, load_value};
pub use modules::{BLOOM_CHUNK_BYTES, BloomWriter, write_json};
pub(crate) use modules::{save_bloom, save_json};
pub use reader::Reader;
pub(crate) use save::{save_collection, save_string};
pub use stream::{
    DumpedConsumer, DumpedGroup, DumpedPending, DumpedStream, StreamEntry, save_stream, write_stream_state,
};
pub use templates::Templates;
pub use visit::{Visited, visit_value};

use crate::error::{Cause, ErrorReply};
use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Table};

/// The RDB version of written payloads: that of Redis 7.0, which all later releases can read.
const VERSION: u16 = 10;

/// The RDB version of Redis 7.4, the first with expiry times for hash fields.
const VERSION_WITH_TIMES: u16 = 12;

/// The newest RDB version of Redis that `RESTORE` accepts, that of Redis 8.10.
const VERSION_READ_MAX: u16 = 15;

/// The RDB version of Valkey 9, whose value types from 22 on differ from those of Redis.
pub const VERSION_OF_VALKEY: u16 = 80;

/// Returns whether a format version has the value types and opcodes of Valkey.
pub fn is_of_valkey(version: u16) -> bool {
    version >= VERSION_OF_VALKEY
}

/// The size of the footer: version and checksum.
const FOOTER_BYTES: usize = 10;

/// The checksum of payloads and RDB files.
pub static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The value types, identified by the first byte of a body.
mod kind {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    pub(super) const SORTED_SET_OF_TEXTS: u8 = 3;
    pub(super) const HASH: u8 = 4;
    pub(super) const SORTED_SET: u8 = 5;
    pub(super) const HASH_ZIPMAP: u8 = 9;
    pub(super) const LIST_ZIPLIST: u8 = 10;
    pub(super) const SET_INTSET: u8 = 11;
    pub(super) const SORTED_SET_ZIPLIST: u8 = 12;
    pub(super) const HASH_ZIPLIST: u8 = 13;
    pub(super) const LIST_OF_ZIPLISTS: u8 = 14;
    pub(super) const HASH_LISTPACK: u8 = 16;
    pub(super) const SORTED_SET_LISTPACK: u8 = 17;
    pub(super) const LIST_OF_LISTPACKS: u8 = 18;
    pub(super) const SET_LISTPACK: u8 = 20;
    pub(super) const HASH_WITH_TIMES: u8 = 24;
    pub(super) const HASH_LISTPACK_WITH_TIMES: u8 = 25;
    pub(super) const STREAM_OF_5: u8 = 15;
    pub(super) const STREAM: u8 = 19;
    pub(super) const STREAM_OF_7_2: u8 = 21;
    pub(super) const STREAM_OF_8_6: u8 = 26;
    pub(super) const STREAM_OF_8_8: u8 = 27;
    pub(super) const HASH_OF_VALKEY: u8 = 22;
    pub(super) const EARLY_HASH_WITH_TIMES: u8 = 22;
    pub(super) const EARLY_HASH_LISTPACK_WITH_TIMES: u8 = 23;
    pub(super) const TEMPLATE_LISTPACK: u8 = 30;
    pub(super) const TEMPLATE_ARRAY: u8 = 32;
    pub(super) const MODULE: u8 = 7;
    pub(super) const ARRAY: u8 = 28;
    pub(super) const LIBRARY: u8 = 245;
}

/// Special string encodings, stored in the low six bits of a length byte whose top two bits are set.
mod special {
    pub(super) const INT8: u8 = 0;
    pub(super) const INT16: u8 = 1;
    pub(super) const INT32: u8 = 2;
    pub(super) const COMPRESSED: u8 = 3;
}

/// The reason why the body of a `DUMP` payload cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unreadable {
    /// The `DUMP` payload is truncated, has trailing bytes, or is otherwise invalid.
    Damaged,
    /// The `DUMP` payload is valid but its value cannot be stored, for the reason in the error.
    Refused(ErrorReply),
}

impl Unreadable {
    /// Converts the failure to an error reply. `damaged` is the error text for a malformed `DUMP` payload.
    fn into_error(self, damaged: &'static str) -> ErrorReply {
        match self {
            Unreadable::Damaged => ErrorReply::new(damaged),
            Unreadable::Refused(error) => error,
        }
    }
}

type Read<T> = Result<T, Unreadable>;

fn too_large(bytes_max: usize) -> Unreadable {
    let text = format!("ERR the payload holds more than the limit of {bytes_max} bytes");
    Unreadable::Refused(ErrorReply::new(text).because_of(Cause::TooLarge))
}

/// Appends the version and checksum to a body.
pub(crate) fn seal(body: Vec<u8>) -> Bytes {
    seal_as(body, VERSION)
}

fn seal_as(mut body: Vec<u8>, version: u16) -> Bytes {
    body.extend_from_slice(&version.to_le_bytes());
    let checksum = CHECKSUM.checksum(&body);
    body.extend_from_slice(&checksum.to_le_bytes());
    body.into()
}

/// Checks the version and checksum of a payload and returns its body.
pub(crate) fn unseal(payload: &[u8]) -> Result<&[u8], ErrorReply> {
    unseal_with_version(payload).map(|(_, body)| body)
}

fn unseal_with_version(payload: &[u8]) -> Result<(u16, &[u8]), ErrorReply> {
    let is_known =
        |(version, _): &(u16, &[u8])| *version <= VERSION_READ_MAX || *version == VERSION_OF_VALKEY;
    unseal_any_version(payload).filter(is_known).ok_or_else(wrong_footer)
}

fn unseal_any_version(payload: &[u8]) -> Option<(u16, &[u8])> {
    let (summed, checksum) = payload.split_last_chunk::<8>()?;
    let (body, version) = summed.split_last_chunk::<2>()?;
    let is_intact = u64::from_le_bytes(*checksum) == CHECKSUM.checksum(summed);
    is_intact.then_some((u16::from_le_bytes(*version), body))
}

fn wrong_footer() -> ErrorReply {
    ErrorReply::new("ERR DUMP payload version or checksum are wrong")
}

/// Allocates a buffer for a body of `bytes` bytes and its footer.
fn room_for(bytes: usize) -> Vec<u8> {
    Vec::with_capacity(bytes.saturating_add(FOOTER_BYTES))
}

#[cfg(test)]
mod tests;
