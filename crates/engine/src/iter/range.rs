//! A blocking iterator over the entries that a view sees in a range of keys.

use super::scan::{Scan, Scanned};
use crate::error::{Error, Result};
use crate::view::Found;
use bytes::Bytes;

/// An iterator over the newest visible entry of each key, in ascending or descending key order. It reads a
/// fixed state that concurrent writes do not affect, and keeps the files of that state from being removed
/// until it is dropped.
#[derive(Debug)]
pub struct Range {
    scan: Scan,
}

impl Range {
    pub(crate) fn new(scan: Scan) -> Range {
        Range { scan }
    }

    /// Includes the tombstones of individual keys, but not deletions by a clear of the whole tree.
    #[must_use]
    pub fn with_tombstones(self) -> Range {
        Range { scan: self.scan.with_tombstones() }
    }

    /// Skips reading values from blob files. Such values are returned empty.
    #[must_use]
    pub fn keys_only(self) -> Range {
        Range { scan: self.scan.keys_only() }
    }
}

impl Iterator for Range {
    type Item = Result<(Bytes, Found)>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.scan.step() {
            Ok(Scanned::Entry(key, found)) => Some(Ok((key, found))),
            Ok(Scanned::End) => None,
            Ok(Scanned::LimitReached | Scanned::WouldRead) => Some(Err(Error::WouldRead)),
            Err(error) => Some(Err(error)),
        }
    }
}
