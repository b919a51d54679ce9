//! Incremental range scans, which can be restricted to memory and which pause when they reach a work limit.

mod visit;

use super::parts::ScanParts;
use super::visible::{Bounds, Cleared};
use super::{Cursor, Merge};
use crate::error::{Error, Result};
use crate::sst::{Access, BlobPointer, Head};
use crate::tree::Sources;
use crate::types::{Kind, Space, Version};
use crate::view::{Found, FoundKind, FoundVersion};
use bytes::Bytes;
use std::ops::{Bound, ControlFlow};

/// After this many older entries of one key, the scan seeks to the next key. A seek takes about as long as
/// skipping them.
const SKIPPED_VERSIONS_MAX: u32 = 32;

/// The approximate size of an entry's version, lengths and flags in a table.
pub(crate) const ENTRY_OVERHEAD_BYTES: u64 = 16;

/// The amount of work after which a [`Scan`] pauses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanLimit {
    /// The number of entries to examine, including deleted entries and old versions, which take about as long
    /// as visible ones.
    pub entries: u64,
    /// The total size of the returned keys and values. The last entry may exceed it.
    pub bytes: u64,
}

/// The work that calls of [`Tree::live_bytes`](crate::Tree::live_bytes) may still do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CountBudget {
    /// The number of live keys.
    pub keys: u64,
    /// The number of entries, including tombstones and old versions.
    pub entries: u64,
}

impl ScanLimit {
    /// No limit.
    pub const NONE: ScanLimit = ScanLimit { entries: u64::MAX, bytes: u64::MAX };

    fn is_used_up(&self) -> bool {
        self.entries == 0 || self.bytes == 0
    }

    fn deduct_bytes(&mut self, key: &[u8], value: &[u8]) {
        self.bytes = self.bytes.saturating_sub((key.len() + value.len()) as u64);
    }
}

/// The result of one step of a [`Scan`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scanned {
    /// The next key and its visible entry.
    Entry(Bytes, Found),
    /// There are no more keys.
    End,
    /// The limit is used up: [`Scan::renew`] continues from here.
    LimitReached,
    /// The scan needs disk I/O and has ended. Start a blocking scan on a thread that may wait.
    WouldRead,
}

/// The reason why [`Scan::visit`] returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visited {
    /// The visitor stopped. The scan can continue after the last visited key.
    Enough,
    /// There are no more keys.
    End,
    /// The scan's work limit is used up. [`Scan::renew`] lets it continue.
    LimitReached,
    /// The memory-only scan needs disk I/O and has ended. Start a blocking scan on a thread that may wait.
    WouldRead,
}

/// A scan over the newest visible entry of each key in a range, in ascending or descending order. Created by
/// [`Tree::scan`](crate::Tree::scan) and [`Tree::scan_cached`](crate::Tree::scan_cached). It reads a fixed
/// state, and keeps its files from being removed until it is dropped.
pub struct Scan {
    parts: ScanParts,
    limit: ScanLimit,
    with_tombstones: bool,
    blob_handling: BlobHandling,
    /// The current key of a forward scan.
    forward: ForwardState,
    /// The current key of a backward scan.
    backward: Option<BackwardState>,
    /// Whether the merge's current entry has been processed. Advancing may need I/O, so it is deferred until
    /// the next step.
    needs_advance: bool,
    ended: Option<Visited>,
}

/// The newest visible entry of a key, and its payload, which may still be a pointer into a blob file.
type WinningEntry = (Head, Bytes);

/// The treatment of keys whose values are in blob files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BlobHandling {
    Read,
    Empty,
}

/// The outcome of advancing a scan, with an entry if there is a key to return.
enum Next<E> {
    Entry(E),
    End,
    LimitReached,
}

/// The state of the current key in a forward scan. Versions descend, so the first visible entry wins.
#[derive(Default)]
struct ForwardState {
    /// The current key. The buffer is reused.
    key: Vec<u8>,
    /// Whether the scan has reached its first key, so that `key` is valid.
    is_at_key: bool,
    is_decided: bool,
    /// The number of older entries of the current key that were skipped after its visible entry.
    skipped: u32,
    /// The most recently retracted version.
    retracted: Option<Version>,
}

impl ForwardState {
    /// Records that the merge is at an entry of this key. A new key resets the state. A further entry of a key whose
    /// result is already decided counts as skipped.
    #[inline]
    fn go_to(&mut self, key: &[u8]) {
        // Adjacent keys have a long common prefix, and nearly always differ in their last bytes.
        if self.is_at_key && self.key.last() == key.last() && self.key == key {
            self.skipped += u32::from(self.is_decided);
            return;
        }

        self.key.clear();
        self.key.extend_from_slice(key);
        self.is_at_key = true;
        self.is_decided = false;
        self.skipped = 0;
        self.retracted = None;
    }

    /// Returns whether this entry determines the result for the current key, as its first entry that was not
    /// undone. The caller must pass only entries that the reader sees.
    fn decides(&mut self, head: &Head) -> bool {
        if self.is_decided || self.retracted == Some(head.version) {
            return false;
        }
        if head.kind == Kind::Retract {
            self.retracted = Some(head.version);
            return false;
        }

        self.is_decided = true;
        true
    }
}

/// The state of the current key in a backward scan. Versions ascend, with the oldest entry of each version
/// first, so the last visible entry wins.
struct BackwardState {
    key: Bytes,
    decided: Option<WinningEntry>,
    /// The newest visible entry of the key with a version below that of `decided`. It is the fallback if
    /// `decided` turns out to be retracted.
    lower: Option<WinningEntry>,
}

impl BackwardState {
    /// Processes the key's next visible entry.
    fn offer(&mut self, head: Head, payload: impl FnOnce() -> Result<Bytes>) -> Result<()> {
        if let Some((decided, _)) = &self.decided
            && decided.version != head.version
        {
            self.lower = self.decided.take();
        }
        self.decided = if head.kind == Kind::Retract { None } else { Some((head, payload()?)) };
        Ok(())
    }

    /// Returns the key with its winning entry, if it has one, once all its entries have been offered.
    #[inline]
    fn into_winner(self) -> Option<(Bytes, WinningEntry)> {
        let winner = self.decided.or(self.lower)?;
        Some((self.key, winner))
    }
}

impl Scan {
    pub(crate) fn new(parts: ScanParts, limit: ScanLimit) -> Scan {
        Scan {
            parts,
            limit,
            with_tombstones: false,
            blob_handling: BlobHandling::Read,
            forward: ForwardState::default(),
            backward: None,
            needs_advance: false,
            ended: None,
        }
    }

    /// Marks the scan as unable to start without disk I/O.
    pub(crate) fn that_would_read(self) -> Scan {
        Scan { ended: Some(Visited::WouldRead), ..self }
    }

    /// See [`Range::with_tombstones`](crate::Range::with_tombstones).
    pub(crate) fn with_tombstones(self) -> Scan {
        Scan { with_tombstones: true, ..self }
    }

    /// Skips reading values from blob files. Such values are returned empty.
    #[must_use]
    pub fn keys_only(self) -> Scan {
        Scan { blob_handling: BlobHandling::Empty, ..self }
    }

    /// Adds up the sizes of the remaining entries of a forward scan, for
    /// [`Tree::live_bytes`](crate::Tree::live_bytes). Entries that expired by `expiry_floor` are left out. Returns
    /// `None` if `budget` runs out first. The examined entries and the counted keys are deducted from it.
    pub(crate) fn sum_bytes(mut self, expiry_floor: u64, budget: &mut CountBudget) -> Result<Option<u64>> {
        self.blob_handling = BlobHandling::Empty;
        self.limit = ScanLimit { entries: budget.entries, bytes: u64::MAX };

        let mut sum = 0;
        loop {
            let next = self.find_forward()?;
            budget.entries = self.limit.entries;
            let found = match next {
                Next::Entry(found) if found.expires_at.is_some_and(|expiry| expiry <= expiry_floor) => {
                    continue;
                }
                Next::Entry(found) => found,
                Next::End => return Ok(Some(sum)),
                Next::LimitReached => return Ok(None),
            };

            let Some(keys_left) = budget.keys.checked_sub(1) else { return Ok(None) };
            budget.keys = keys_left;
            sum += self.current_bytes(&found)?;
        }
    }

    /// Passes each remaining key of a forward scan to `each` until it breaks, with its entry and the size that
    /// [`Tree::live_bytes`](crate::Tree::live_bytes) counts for it. Values in blob files are passed empty.
    ///
    /// # Errors
    /// As [`Scan::step`].
    pub fn visit_sizes(
        mut self,
        each: &mut impl FnMut(&[u8], &Found, u64) -> ControlFlow<()>,
    ) -> Result<Visited> {
        debug_assert!(!self.parts.backward, "sizes are visited in ascending order");
        if let Some(ended) = self.ended {
            return Ok(ended);
        }

        self.blob_handling = BlobHandling::Empty;
        loop {
            let step = self.find_forward();
            let found = match self.note_end(step)? {
                Some(Next::Entry(found)) => found,
                Some(Next::LimitReached) => return Ok(Visited::LimitReached),
                Some(Next::End) => return Ok(Visited::End),
                None => return Ok(Visited::WouldRead),
            };

            let bytes = self.current_bytes(&found)?;
            if each(&self.forward.key, &found, bytes).is_break() {
                return Ok(Visited::Enough);
            }
        }
    }

    /// Returns the uncompressed size of the entry that a forward scan has just found.
    fn current_bytes(&self, found: &Found) -> Result<u64> {
        let merge = &self.parts.merge;
        let value_bytes = match merge.head().map(|head| head.kind) {
            Some(Kind::BlobPointer) => {
                BlobPointer::decode(&merge.payload()?).map_or(0, |blob| blob.value_bytes)
            }
            _ => found.value.len() as u64,
        };
        Ok(self.forward.key.len() as u64 + value_bytes + ENTRY_OVERHEAD_BYTES)
    }

    /// Replaces the remaining limit, so that a paused scan can continue.
    pub fn renew(&mut self, limit: ScanLimit) {
        self.limit = limit;
    }

    /// Advances to the next visible key. Returns `End` after the end or after an error.
    ///
    /// # Errors
    /// `Io` and `Damaged` from reading files.
    pub fn step(&mut self) -> Result<Scanned> {
        if let Some(ended) = self.ended {
            return Ok(if ended == Visited::WouldRead { Scanned::WouldRead } else { Scanned::End });
        }

        let step = if self.parts.backward { self.step_backward() } else { self.step_forward() };
        Ok(match self.note_end(step)? {
            Some(Next::Entry((key, found))) => Scanned::Entry(key, found),
            Some(Next::LimitReached) => Scanned::LimitReached,
            Some(Next::End) => Scanned::End,
            None => Scanned::WouldRead,
        })
    }

    /// Seeks past the remaining entries of the current key. A frequently written key, such as a counter, may
    /// have millions.
    fn seek_next_key(&mut self) -> Result<()> {
        // Appending a zero byte gives the smallest key above the current one.
        let low = Bound::Included([&self.forward.key[..], &[0]].concat().into());
        let bounds = Bounds { low, high: self.parts.bounds.high.clone() };
        // Cursors cannot seek, so new ones are created for the rest of the range.
        let backward = false;
        let cursors = self.parts.pin.cursors_of(
            Space::Data,
            &bounds,
            backward,
            self.parts.wanted,
            self.parts.reading,
        )?;

        self.parts.merge = Merge::new(cursors, Space::Data, backward);
        self.forward.skipped = 0;
        self.needs_advance = false;
        Ok(())
    }

    /// Passes on the result of a step, and remembers in `ended` if the scan is over: at its last key, or after an
    /// error. The error `WouldRead` (the scan needs disk I/O) becomes `Ok(None)`.
    fn note_end<E>(&mut self, next: Result<Next<E>>) -> Result<Option<Next<E>>> {
        match next {
            Ok(Next::Entry(_) | Next::LimitReached) => {}
            Err(Error::WouldRead) => {
                self.ended = Some(Visited::WouldRead);
                return Ok(None);
            }
            Ok(Next::End) | Err(_) => self.ended = Some(Visited::End),
        }
        next.map(Some)
    }

    fn step_forward(&mut self) -> Result<Next<(Bytes, Found)>> {
        let found = self.find_forward()?;
        Ok(found.map(|found| (self.parts.merge.key_bytes(), found)))
    }

    /// Returns the entry of the next visible key of a forward scan. The scan stays positioned at that key, so
    /// that the caller can read it. Every examined entry counts against the work limit. After `SKIPPED_VERSIONS_MAX`
    /// old versions of one key, the scan seeks past the rest.
    fn find_forward(&mut self) -> Result<Next<Found>> {
        loop {
            if std::mem::take(&mut self.needs_advance) {
                self.parts.merge.advance()?;
            }

            let merge = &self.parts.merge;
            let Some(head) = merge.head() else { return Ok(Next::End) };
            if self.limit.is_used_up() {
                return Ok(Next::LimitReached);
            }

            self.limit.entries -= 1;
            self.parts.waste.count_examined();
            self.needs_advance = true;

            self.forward.go_to(merge.key());
            if self.forward.skipped >= SKIPPED_VERSIONS_MAX {
                self.seek_next_key()?;
                continue;
            }

            let is_visible = self.parts.view.admits(head.version, head.sequence);
            // Versions descend, so the first visible entry that was not undone decides. The key is left out if that is
            // a deletion which the caller does not want.
            if is_visible && self.forward.decides(head) && self.includes(head) {
                let found = self.found(&self.forward.key, (*head, merge.payload()?))?;
                self.limit.deduct_bytes(&self.forward.key, &found.value);
                self.parts.waste.count_returned(found.without_value());
                return Ok(Next::Entry(found));
            }
        }
    }

    /// Returns the next visible key of a backward scan. Its winning entry is known only after all its entries
    /// have been read, because they arrive with ascending versions. They are collected in `self.backward`, so the scan
    /// can pause at its work limit in the middle of a key.
    fn step_backward(&mut self) -> Result<Next<(Bytes, Found)>> {
        loop {
            if std::mem::take(&mut self.needs_advance) {
                self.parts.merge.advance()?;
            }

            let merge = &self.parts.merge;
            let next = merge.head().copied();

            // When a key is returned here, the entry of the following key stays unprocessed until the next call.
            let is_key_complete =
                self.backward.as_ref().is_some_and(|state| next.is_none() || state.key != merge.key());
            if is_key_complete
                && let Some((key, (head, payload))) =
                    self.backward.take().and_then(BackwardState::into_winner)
                && self.includes(&head)
            {
                let found = self.found(&key, (head, payload))?;
                self.limit.deduct_bytes(&key, &found.value);
                self.parts.waste.count_returned(found.without_value());
                return Ok(Next::Entry((key, found)));
            }

            let Some(head) = next else { return Ok(Next::End) };
            if self.limit.is_used_up() {
                return Ok(Next::LimitReached);
            }

            self.limit.entries -= 1;
            self.parts.waste.count_examined();
            self.needs_advance = true;

            let new_state = || BackwardState { key: merge.key_bytes(), decided: None, lower: None };
            let state = self.backward.get_or_insert_with(new_state);
            if self.parts.view.admits(head.version, head.sequence) {
                state.offer(head, || merge.payload())?;
            }
        }
    }

    fn includes(&self, head: &Head) -> bool {
        EntryFilter::of(&self.parts, self.with_tombstones, self.blob_handling).includes(head)
    }

    fn found(&self, key: &[u8], decided: WinningEntry) -> Result<Found> {
        EntryFilter::of(&self.parts, self.with_tombstones, self.blob_handling).found(key, decided)
    }
}

/// Decides whether a scan returns a key, given its newest visible entry, and converts that entry to a result.
struct EntryFilter<'s> {
    cleared: Option<Cleared>,
    with_tombstones: bool,
    blob_handling: BlobHandling,
    access: Access,
    pin: &'s Sources,
}

impl EntryFilter<'_> {
    fn of(parts: &ScanParts, with_tombstones: bool, blob_handling: BlobHandling) -> EntryFilter<'_> {
        EntryFilter {
            cleared: parts.cleared,
            with_tombstones,
            blob_handling,
            access: parts.access,
            pin: &parts.pin,
        }
    }

    /// Returns whether the scan includes a key with this winning entry.
    fn includes(&self, head: &Head) -> bool {
        let is_cleared = self.cleared.is_some_and(|cleared| cleared.deletes(head));
        !is_cleared && (self.with_tombstones || FoundKind::of(head.kind) == FoundKind::Value)
    }

    fn found(&self, key: &[u8], (head, payload): WinningEntry) -> Result<Found> {
        let value =
            if head.kind == Kind::BlobPointer { self.blob(key, head.version, &payload)? } else { payload };
        Ok(FoundVersion::of(&head).with_value(value))
    }

    /// Returns the value for an entry whose payload is a pointer into a blob file.
    fn blob(&self, key: &[u8], version: Version, pointer: &[u8]) -> Result<Bytes> {
        if self.blob_handling != BlobHandling::Read {
            return Ok(Bytes::new());
        }
        self.pin.blobs.read(pointer, key, version, self.access)?.ok_or(Error::WouldRead)
    }
}

impl<E> Next<E> {
    fn map<T>(self, change: impl FnOnce(E) -> T) -> Next<T> {
        match self {
            Next::Entry(entry) => Next::Entry(change(entry)),
            Next::End => Next::End,
            Next::LimitReached => Next::LimitReached,
        }
    }
}

impl std::fmt::Debug for Scan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let tables = self.parts.pin.levels.tables().count();
        f.debug_struct("Scan")
            .field("view", &self.parts.view)
            .field("tables", &tables)
            .field("limit", &self.limit)
            .finish_non_exhaustive()
    }
}
