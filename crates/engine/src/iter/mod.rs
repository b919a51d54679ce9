//! Turns the entries of memtables and tables into the results that a view sees, for point lookups and range
//! scans.

mod lookup;
mod memory;
mod merge;
mod parts;
mod range;
mod scan;
mod table;
mod visible;

pub(crate) use lookup::{Lookup, Step};
pub(crate) use memory::MemoryCursor;
pub(crate) use merge::Merge;
pub(crate) use parts::{ScanParts, Waste};
pub use range::Range;
pub(crate) use scan::ENTRY_OVERHEAD_BYTES;
pub use scan::{CountBudget, Scan, ScanLimit, Scanned, Visited};
pub(crate) use table::{LevelCursor, TableCursor};
pub(crate) use visible::{Bounds, ClearMark, Cleared, Clears, Visibility};

use crate::error::Result;
use crate::memtable::VisitWithKey;
use crate::sst::Head;
use bytes::Bytes;

/// A cursor that moves in one direction over sorted entries of a memtable or of tables.
pub(crate) trait Cursor: Send {
    /// Returns the current entry without key and payload, or `None` at the end.
    fn head(&self) -> Option<&Head>;
    /// Returns the current key.
    fn key(&self) -> &[u8];
    /// Returns the current key as an owned value.
    fn key_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self.key())
    }
    /// Returns the current payload. A blob pointer is not resolved.
    fn payload(&self) -> Result<Bytes>;
    /// Moves to the next entry.
    fn advance(&mut self) -> Result<()>;
    /// Passes the current and following entries to `visit` until it breaks. The cursor stays at the entry at
    /// which it broke.
    fn run(&mut self, visit: VisitWithKey<'_>) -> Result<()>;
}
