//! Tables: immutable sorted files. The format is described in `docs/internals/formats/table.md`.

mod block;
mod block_builder;
mod expiry_spread;
mod filter;
mod first_bytes;
mod format;
mod index;
mod iter;
mod meta;
mod parts;
mod payload;
mod properties;
mod sample;
mod table;
#[cfg(test)]
mod tests;
#[cfg(any(test, feature = "fuzzing"))]
mod walk;
mod writer;

pub(crate) use crate::types::Space;
pub(crate) use block::Block;
pub(crate) use block_builder::Head;
#[cfg(test)]
pub(crate) use expiry_spread::ExpirySampler;
pub(crate) use format::{Compression, RAW_BLOCK_BYTES_MAX as VALUE_BYTES_MAX};
pub(crate) use iter::{Reading, TableIter};
pub(crate) use meta::{BlobPointer, TableMeta};
pub(crate) use payload::BorrowedPayload;
#[cfg(test)]
pub(crate) use properties::BlobUse;
pub(crate) use properties::{LateBits, Properties};
pub(crate) use sample::{RandomBelow, SLOTS_PER_ENTRY};
pub(crate) use table::{Access, Lookup, LookupOutcome, Table, hash_file, hash_file_paced};
pub(crate) use writer::{TableOptions, TableWriter};

/// The number of key spaces in a table: data, notes (opaque records that the caller stores by version) and
/// clears (tombstones for the whole tree). Each has its own blocks and index.
pub(crate) const SPACES: usize = 3;

/// The key spaces in the order in which a table stores them.
pub(crate) const ALL_SPACES: [Space; SPACES] = [Space::Data, Space::Notes, Space::Clears];
#[cfg(test)]
pub(crate) use format::open_block;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use walk::{walk_block, walk_table};
