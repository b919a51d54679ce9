//! Passes the entries of a scan to a callback, which is cheaper than returning each of them.

use super::{EntryFilter, Next, SKIPPED_VERSIONS_MAX, Scan, Visited};
use crate::error::{Error, Result};
use crate::iter::{Cursor as _, ScanParts};
use crate::sst::BorrowedPayload;
use crate::types::Kind;
use crate::view::{Found, FoundVersion};
use bytes::Bytes;
use std::ops::ControlFlow;

/// A callback that receives a key, its value, and the buffer of which that value is a part.
type VisitValue<'v> = &'v mut dyn FnMut(&[u8], &[u8], &Bytes) -> ControlFlow<()>;

impl Scan {
    /// Passes each visible key and its entry to `each`, until it breaks. This is cheaper than calling
    /// [`Scan::step`] repeatedly. After each key, the entry limit is reset to `entries`.
    ///
    /// # Errors
    /// As [`Scan::step`].
    pub fn visit(
        &mut self,
        entries: u64,
        each: &mut dyn FnMut(&[u8], Found) -> ControlFlow<()>,
    ) -> Result<Visited> {
        self.visit_with(entries, |key, found, value| each(key, found.with_value(value.to_bytes())))
    }

    /// Like [`Scan::visit`], but `each` receives the key, the value, and the buffer of which the value is a part. No
    /// reference is counted unless the callback keeps a value, which it can do with [`Bytes::slice_ref`].
    ///
    /// # Errors
    /// As [`Scan::step`].
    pub fn visit_values(&mut self, entries: u64, each: VisitValue<'_>) -> Result<Visited> {
        self.visit_with(entries, |key, _, value| each(key, value.bytes, value.buffer))
    }

    /// Like [`Scan::visit`], for a caller that needs no values.
    ///
    /// # Errors
    /// As [`Scan::step`].
    pub fn visit_versions(
        &mut self,
        entries: u64,
        each: &mut dyn FnMut(&[u8], FoundVersion) -> ControlFlow<()>,
    ) -> Result<Visited> {
        self.visit_with(entries, |key, found, _| each(key, found))
    }

    /// Passes each visible key to `each`, in the direction of the scan, until it breaks or the work limit is used up.
    /// After each key, the entry limit is reset to `entries`. Reaching the end, an error, or a need for forbidden
    /// disk I/O ends the scan for good.
    fn visit_with(
        &mut self,
        entries: u64,
        mut each: impl FnMut(&[u8], FoundVersion, BorrowedPayload<'_>) -> ControlFlow<()>,
    ) -> Result<Visited> {
        if let Some(ended) = self.ended {
            return Ok(ended);
        }

        let visited = if self.parts.backward {
            self.visit_backward(entries, &mut each)
        } else {
            self.visit_forward(entries, &mut each)
        };

        match visited {
            Ok(Visited::Enough | Visited::LimitReached) => {}
            Err(Error::WouldRead) => {
                self.ended = Some(Visited::WouldRead);
                return Ok(Visited::WouldRead);
            }
            _ => self.ended = Some(Visited::End),
        }
        visited
    }

    /// Passes the visible keys to `each` in descending order, until it breaks or the work limit is used up. After
    /// each key, the entry limit is reset to `entries`.
    fn visit_backward(
        &mut self,
        entries: u64,
        each: &mut impl FnMut(&[u8], FoundVersion, BorrowedPayload<'_>) -> ControlFlow<()>,
    ) -> Result<Visited> {
        loop {
            let (key, found) = match self.step_backward()? {
                Next::Entry(entry) => entry,
                Next::LimitReached => return Ok(Visited::LimitReached),
                Next::End => return Ok(Visited::End),
            };

            if each(&key, found.without_value(), BorrowedPayload::of(&found.value)).is_break() {
                return Ok(Visited::Enough);
            }
            self.limit.entries = entries;
        }
    }

    /// Passes the visible keys to `each` in ascending order, until it breaks or the work limit is used up. Seeks past
    /// the old versions of a key that has many.
    fn visit_forward(
        &mut self,
        entries: u64,
        each: &mut impl FnMut(&[u8], FoundVersion, BorrowedPayload<'_>) -> ControlFlow<()>,
    ) -> Result<Visited> {
        loop {
            if std::mem::take(&mut self.needs_advance) {
                self.parts.merge.advance()?;
            }

            let visited = self.visit_until_seek(entries, each)?;
            if self.forward.skipped < SKIPPED_VERSIONS_MAX {
                return Ok(visited);
            }
            self.seek_next_key()?;
        }
    }

    /// Visits keys until the visit ends, or until it has met so many older entries of one key that it should seek. In
    /// that case `forward.skipped` has reached `SKIPPED_VERSIONS_MAX`, and the result is meaningless. After each key,
    /// the limit on examined entries is reset to `entries`.
    fn visit_until_seek(
        &mut self,
        entries: u64,
        each: &mut impl FnMut(&[u8], FoundVersion, BorrowedPayload<'_>) -> ControlFlow<()>,
    ) -> Result<Visited> {
        let Scan { parts, limit, forward, needs_advance, with_tombstones, blob_handling, .. } = self;
        let ScanParts { merge, view, cleared, access, pin, waste, .. } = parts;
        let filter = EntryFilter {
            cleared: *cleared,
            with_tombstones: *with_tombstones,
            blob_handling: *blob_handling,
            access: *access,
            pin,
        };

        let mut visited = Ok(Visited::End);
        merge.run(&mut |head, key, payload| {
            if limit.is_used_up() {
                visited = Ok(Visited::LimitReached);
                return ControlFlow::Break(());
            }

            limit.entries -= 1;
            waste.count_examined();
            forward.go_to(key);
            if forward.skipped >= SKIPPED_VERSIONS_MAX {
                return ControlFlow::Break(());
            }

            // Skip an entry that the reader does not see, that is not the newest of its key, or that is an unwanted
            // deletion.
            if !view.admits(head.version, head.sequence) || !forward.decides(head) || !filter.includes(head) {
                return ControlFlow::Continue(());
            }

            let blob;
            let mut value = payload;
            if head.kind == Kind::BlobPointer {
                match filter.blob(key, head.version, payload.bytes) {
                    Ok(read) => blob = read,
                    Err(error) => {
                        visited = Err(error);
                        return ControlFlow::Break(());
                    }
                }
                value = BorrowedPayload::of(&blob);
            }

            let found = FoundVersion::of(head);
            limit.deduct_bytes(key, value.bytes);
            waste.count_returned(found);
            if each(key, found, value).is_break() {
                visited = Ok(Visited::Enough);
                // The merge stays at the entry at which the visit breaks, and this one must not be visited again.
                *needs_advance = true;
                return ControlFlow::Break(());
            }

            limit.entries = entries;
            ControlFlow::Continue(())
        })?;
        visited
    }
}
