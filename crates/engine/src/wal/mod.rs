//! The write-ahead log: one record for each batch, one write and one sync for all waiting callers.
//!
//! ```text
//! NNNNNNNNNNNN.wal   allocated in full and made durable before its header is written
//! ┌──────────────┬─────────┬─────────┬───┬──────────────────────┐
//! │ header, 4096 │ group   │ group   │ … │ zeros to the end     │
//! └──────────────┴─────────┴─────────┴───┴──────────────────────┘
//! header: magic "KVRMWAL\0" · format u32 · checksum u32 · id u64 · previous id u64 · previous end u64
//!         · first sequence u64 · salt u64 · zeros
//! group, at a multiple of 8 bytes:
//! ┌────────────┬──────────────┬────────────────────┬─────────────────┬───────────┐
//! │ length u32 │ checksum u32 │ first sequence u64 │ durable_seq u64 │ records … │   length: from its own first byte
//! └────────────┴──────────────┴────────────────────┴─────────────────┴───────────┘   to the end of the records
//! record: length u32 · operations u32 · bytes
//! ```
//!
//! Numbers are little-endian. A group's checksum is the CRC-32C of the salt, the file offset, and the group
//! without its checksum field. Data from another segment or another offset is therefore detected as invalid.
//!
//! **Order of durability.** A segment's header is written only after all earlier segments are synced, and is
//! synced before its first group is written. A header therefore fixes the end of the previous segment, and
//! only the newest segment can have a torn tail. Between its header and its first group, a segment is durably recorded
//! as the [newest], so no segment with a record can vanish unnoticed.
//!
//! **Recovery.** A bad group starting at sequence *s* in the newest segment is damage if any later valid
//! group has `durable_seq ≥ s`, which proves that it had been synced. Otherwise it is a tail torn by a crash,
//! and everything after it is discarded. Old segments are never appended to; the header of the next segment
//! records the end that recovery found.

mod catalog;
mod commit;
mod core;
#[cfg(test)]
mod crash_tests;
mod format;
mod lenient;
mod log;
mod newest;
mod reader;
mod recovery;
#[cfg(test)]
mod segment_tests;
mod segments;
#[cfg(test)]
mod tests;
mod waiters;
#[cfg(test)]
mod wakeup_tests;
mod writer;

pub(crate) use catalog::{read_catalog, write_catalog};
pub use commit::Commit;
pub(crate) use lenient::read_intact_records;
pub(crate) use log::{Log, LogSettings, LogUsage};
pub(crate) use newest::recorded_id;
pub(crate) use recovery::{Recovered, Replay, Torn, UnreplayedLog, inspect};
pub(crate) use segments::segment_id;
