//! A range of keys, entry by entry: it may be told to read memory only, and pauses where it has looked at as much as it may.

use super::visible::{Bounds, Cleared, Visibility};
use super::{Cursor, Merge};
use crate::error::{Error, Result};
use crate::sst::{Access, BlobPointer, Head, Reading};
use crate::tree::{CountBudget, Sources};
use crate::types::{Kind, Space, Version};
use crate::view::{Found, FoundKind};
use bytes::Bytes;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

/// For each key that a scan shows it may pass so many entries, and none of them counts as crossed in vain.
const ENTRIES_FOR_KEY: i64 = 4;
/// Fewer entries than this are not worth telling.
const CROSSED_MIN: i64 = 64;

/// Behind so many older entries of a key the next key is sought: that takes about as long as to pass them.
const HIDDEN_MAX: u32 = 32;

/// How much a [`Scan`] looks at before it pauses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanLimit {
    /// Entries, also those that are deleted or older than what is seen: they cost about as much time.
    pub entries: u64,
    /// Bytes of the keys and values that it answers. The last one may go beyond.
    pub bytes: u64,
}

impl ScanLimit {
    /// No limit.
    pub const NONE: ScanLimit = ScanLimit { entries: u64::MAX, bytes: u64::MAX };

    fn is_used_up(&self) -> bool {
        self.entries == 0 || self.bytes == 0
    }

    fn count(&mut self, key: &[u8], found: &Found) {
        self.bytes = self.bytes.saturating_sub((key.len() + found.value.len()) as u64);
    }
}

/// One step of a [`Scan`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scanned {
    /// The next key, and what is seen of it.
    Entry(Bytes, Found),
    /// There are no more.
    End,
    /// The limit is used up: [`Scan::renew`] continues from here.
    LimitReached,
    /// The disk would have to be waited for. The scan has ended: start another one where waiting does no harm.
    WouldRead,
}

/// How a [`Scan::visit`] ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visited {
    /// The visitor had enough. The scan may go on behind what it was shown last.
    Enough,
    /// As [`Scanned::End`].
    End,
    /// As [`Scanned::LimitReached`].
    LimitReached,
    /// As [`Scanned::WouldRead`].
    WouldRead,
}

/// What the view sees of a range of keys, as [`Tree::scan`](crate::Tree::scan) and [`Tree::scan_cached`](crate::Tree::scan_cached) read it: the
/// newest visible entry of each, in key order or backwards. It reads a fixed state, and keeps its files in place as long as it lives.
pub struct Scan {
    parts: ScanParts,
    limit: ScanLimit,
    pub(super) tombstones: bool,
    apart: Apart,
    /// Forwards: the key that the scan is at.
    ahead: Ahead,
    /// Backwards: the same.
    behind: Option<Behind>,
    /// The merge stands at an entry that was dealt with: it moves on when more is asked for, as that may have to read.
    taken: bool,
    ended: Option<Visited>,
}

/// What a scan is made of.
pub(crate) struct ScanParts {
    pub(crate) merge: Merge,
    pub(crate) view: Visibility,
    pub(crate) cleared: Option<Cleared>,
    pub(crate) backward: bool,
    /// Whether it may wait for the disk.
    pub(crate) access: Access,
    /// Keeps the files in place.
    pub(crate) pin: Arc<Sources>,
    /// Where its keys end, and how it reads tables.
    pub(crate) high: Bound<Bytes>,
    pub(crate) reading: Reading,
    /// Entries that were looked at, less those that the keys shown allow.
    pub(crate) crossed: i64,
}

impl Drop for ScanParts {
    fn drop(&mut self) {
        if let Some(active) = self.pin.active.as_ref().filter(|_| self.crossed >= CROSSED_MIN) {
            active.note_crossed(self.crossed.unsigned_abs());
        }
    }
}

/// What decides for a key: the entry, and its payload as it is.
type Decided = (Head, Bytes);

/// What becomes of keys whose values are stored apart from them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Apart {
    Read,
    Empty,
    LeftOut,
}

/// The next step of a scan; an entry where there is a key to be shown.
enum Next<E> {
    Entry(E),
    End,
    LimitReached,
}

/// What is known of a key whose entries come from the highest version down: the first that is seen decides.
#[derive(Default)]
struct Ahead {
    /// Its memory is used for all keys.
    key: Vec<u8>,
    /// False before the first key.
    is_at_key: bool,
    is_decided: bool,
    /// Entries behind the one that has decided.
    hidden: u32,
    /// The version that a marker took back last.
    retracted: Option<Version>,
}

impl Ahead {
    /// The merge is at an entry of this key.
    fn go_to(&mut self, key: &[u8]) {
        if self.is_at_key && self.key == key {
            self.hidden += u32::from(self.is_decided);
            return;
        }
        self.key.clear();
        self.key.extend_from_slice(key);
        (self.is_at_key, self.is_decided, self.hidden, self.retracted) = (true, false, 0, None);
    }

    /// Whether this entry decides, which the view admits.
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

/// What is known of a key whose entries come from the lowest version up, of one version the oldest first: the last that is seen decides.
struct Behind {
    key: Bytes,
    decided: Option<Decided>,
    /// The best of the versions below that of `decided`, in case that one is taken back.
    lower: Option<Decided>,
}

impl Behind {
    fn take(&mut self, head: Head, payload: impl FnOnce() -> Result<Bytes>) -> Result<()> {
        if self.decided.as_ref().is_some_and(|(seen, _)| seen.version != head.version) {
            self.lower = self.decided.take();
        }
        self.decided = if head.kind == Kind::Retract { None } else { Some((head, payload()?)) };
        Ok(())
    }
}

impl Scan {
    pub(crate) fn new(parts: ScanParts, limit: ScanLimit) -> Scan {
        let (ahead, behind) = (Ahead::default(), None);
        Scan { parts, limit, tombstones: false, apart: Apart::Read, ahead, behind, taken: false, ended: None }
    }

    /// One that could not even begin.
    pub(crate) fn that_would_read(self) -> Scan {
        Scan { ended: Some(Visited::WouldRead), ..self }
    }

    /// Leaves values that are stored apart from their keys unread: they come empty.
    #[must_use]
    pub fn keys_only(self) -> Scan {
        Scan { apart: Apart::Empty, ..self }
    }

    /// Leaves out keys whose values are stored apart from them.
    pub(crate) fn without_blobs(self) -> Scan {
        Scan { apart: Apart::LeftOut, ..self }
    }

    /// Adds up the sizes of the remaining entries of a forward scan, for [`Tree::live_bytes`](crate::Tree::live_bytes).
    pub(crate) fn sum_bytes(mut self, expiry_floor: u64, budget: &mut CountBudget) -> Result<Option<u64>> {
        /// The approximate size of an entry's version, lengths and flags in a table.
        const ENTRY_OVERHEAD_BYTES: u64 = 16;
        (self.apart, self.limit) = (Apart::Empty, ScanLimit { entries: budget.entries, bytes: u64::MAX });
        let mut sum = 0;
        loop {
            let next = self.found_ahead()?;
            budget.entries = self.limit.entries;
            let found = match next {
                Next::Entry(found) if found.expires_at.is_some_and(|at| at <= expiry_floor) => continue,
                Next::Entry(found) => found,
                Next::End => return Ok(Some(sum)),
                Next::LimitReached => return Ok(None),
            };
            let Some(keys_left) = budget.keys.checked_sub(1) else { return Ok(None) };
            budget.keys = keys_left;
            let merge = &self.parts.merge;
            let value_bytes = match merge.head().map(|head| head.kind) {
                Some(Kind::BlobPointer) => {
                    BlobPointer::decode(&merge.payload()?).map_or(0, |blob| blob.value_bytes)
                }
                _ => found.value.len() as u64,
            };
            sum += self.ahead.key.len() as u64 + value_bytes + ENTRY_OVERHEAD_BYTES;
        }
    }

    /// Lets it look at so much more.
    pub fn renew(&mut self, limit: ScanLimit) {
        self.limit = limit;
    }

    /// Goes on to the next key that is there. Behind the end, or an error, it answers the end.
    ///
    /// # Errors
    /// `Io` and `Damaged` of the files read.
    pub fn step(&mut self) -> Result<Scanned> {
        if let Some(ended) = self.ended {
            return Ok(if ended == Visited::WouldRead { Scanned::WouldRead } else { Scanned::End });
        }
        let step = if self.parts.backward { self.back() } else { self.step_forward() };
        Ok(match self.note_end(step)? {
            Some(Next::Entry((key, found))) => Scanned::Entry(key, found),
            Some(Next::LimitReached) => Scanned::LimitReached,
            Some(Next::End) => Scanned::End,
            None => Scanned::WouldRead,
        })
    }

    /// Goes on as [`Scan::step`] does, again and again, and shows each key that is there, with what is seen of it, until `each` has enough. That costs
    /// less. Behind each key it may look at so many entries again.
    ///
    /// # Errors
    /// As [`Scan::step`].
    pub fn visit(
        &mut self,
        entries: u64,
        each: &mut dyn FnMut(&[u8], Found) -> ControlFlow<()>,
    ) -> Result<Visited> {
        if let Some(ended) = self.ended {
            return Ok(ended);
        }
        loop {
            if !self.parts.backward && self.parts.merge.only().is_some() {
                let visited = self.visit_only(entries, each)?;
                if let Some(visited) = visited {
                    return Ok(visited);
                }
                continue;
            }
            let shown = if self.parts.backward {
                let step = self.back();
                self.note_end(step)?.map(|next| next.map(|(key, found)| each(&key, found)))
            } else {
                let step = self.found_ahead();
                self.note_end(step)?.map(|next| next.map(|found| each(&self.ahead.key, found)))
            };
            match shown {
                Some(Next::Entry(ControlFlow::Continue(()))) => self.limit.entries = entries,
                Some(Next::Entry(ControlFlow::Break(()))) => return Ok(Visited::Enough),
                Some(Next::LimitReached) => return Ok(Visited::LimitReached),
                Some(Next::End) => return Ok(Visited::End),
                None => return Ok(Visited::WouldRead),
            }
        }
    }

    /// As [`Scan::visit`], forwards over the only source that is left: most ranges are in one table or memtable, and need no merge. `None`: it has
    /// gone on to another key, and may have other sources now.
    fn visit_only(
        &mut self,
        entries: u64,
        each: &mut dyn FnMut(&[u8], Found) -> ControlFlow<()>,
    ) -> Result<Option<Visited>> {
        let (limit, ahead, taken) = (&mut self.limit, &mut self.ahead, &mut self.taken);
        let ScanParts { merge, view, cleared, access, pin, crossed, .. } = &mut self.parts;
        let Some(source) = merge.only() else { return Ok(Some(Visited::End)) };
        let (cleared, access, tombstones, apart) = (*cleared, *access, self.tombstones, self.apart);
        let sight = Sight { cleared, tombstones, apart, access, pin };
        let mut visited = Ok(Visited::End);
        let begun = if std::mem::take(taken) { source.advance() } else { Ok(()) };
        let run = begun.and_then(|()| {
            source.run(&mut |head, key, payload| {
                if limit.is_used_up() {
                    visited = Ok(Visited::LimitReached);
                    return ControlFlow::Break(());
                }
                limit.entries -= 1;
                *crossed += 1;
                ahead.go_to(key);
                if ahead.hidden >= HIDDEN_MAX {
                    return ControlFlow::Break(());
                }
                if !view.admits(head.version, head.sequence) || !ahead.decides(head) || !sight.has(head) {
                    return ControlFlow::Continue(());
                }
                let found = payload().and_then(|payload| sight.found(key, (*head, payload)));
                let shown = found.map(|found| {
                    limit.count(key, &found);
                    *crossed -= ENTRIES_FOR_KEY;
                    each(key, found)
                });
                match shown {
                    Ok(ControlFlow::Continue(())) => {
                        limit.entries = entries;
                        return ControlFlow::Continue(());
                    }
                    Ok(ControlFlow::Break(())) => visited = Ok(Visited::Enough),
                    Err(error) => visited = Err(error),
                }
                *taken = true;
                ControlFlow::Break(())
            })
        });
        let visited = match run.and(visited) {
            Ok(_) if self.ahead.hidden >= HIDDEN_MAX => self.seek_next_key().map(|()| None),
            visited => visited.map(Some),
        };
        self.note_end_of_visit(visited)
    }

    /// Remembers that the scan is over, if it is.
    fn note_end_of_visit(&mut self, visited: Result<Option<Visited>>) -> Result<Option<Visited>> {
        match visited {
            Ok(None | Some(Visited::Enough | Visited::LimitReached)) => {}
            Err(Error::WouldRead) => {
                self.ended = Some(Visited::WouldRead);
                return Ok(self.ended);
            }
            _ => self.ended = Some(Visited::End),
        }
        visited
    }

    /// Leaves out the other entries of the key that the scan is at. One that is written again and again, as a counter is, may have millions.
    fn seek_next_key(&mut self) -> Result<()> {
        let low = Bound::Included([&self.ahead.key[..], &[0]].concat().into());
        let bounds = Bounds { low, high: self.parts.high.clone() };
        let cursors = self.parts.pin.cursors_above(Space::Data, &bounds, false, None, self.parts.reading)?;
        self.parts.merge = Merge::new(cursors, Space::Data, false);
        (self.ahead.hidden, self.taken) = (0, false);
        Ok(())
    }

    /// Remembers that the scan is over, if it is; `None`: it would have to read.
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
        let found = self.found_ahead()?;
        Ok(found.map(|found| (self.parts.merge.key_bytes(), found)))
    }

    /// What is seen of the next key that is there, at which `ahead` and the merge are then.
    fn found_ahead(&mut self) -> Result<Next<Found>> {
        loop {
            if std::mem::take(&mut self.taken) {
                self.parts.merge.advance()?;
            }
            let merge = &self.parts.merge;
            let Some(head) = merge.head() else { return Ok(Next::End) };
            if self.limit.is_used_up() {
                return Ok(Next::LimitReached);
            }
            self.limit.entries -= 1;
            self.parts.crossed += 1;
            self.taken = true;
            self.ahead.go_to(merge.key());
            if self.ahead.hidden >= HIDDEN_MAX {
                self.seek_next_key()?;
                continue;
            }
            let is_seen = self.parts.view.admits(head.version, head.sequence);
            if is_seen && self.ahead.decides(head) && self.is_there(head) {
                let found = self.found(&self.ahead.key, (*head, merge.payload()?))?;
                self.limit.count(&self.ahead.key, &found);
                self.parts.crossed -= ENTRIES_FOR_KEY;
                return Ok(Next::Entry(found));
            }
        }
    }

    /// The next key that is there on the way back. It is decided only when all its entries were seen.
    fn back(&mut self) -> Result<Next<(Bytes, Found)>> {
        loop {
            if std::mem::take(&mut self.taken) {
                self.parts.merge.advance()?;
            }
            let merge = &self.parts.merge;
            let next = merge.head().copied();
            if self.behind.as_ref().is_some_and(|at| next.is_none() || at.key != merge.key()) {
                let decided = self.behind.take().and_then(|at| Some((at.key, at.decided.or(at.lower)?)));
                if let Some((key, decided)) = decided.filter(|(_, (head, _))| self.is_there(head)) {
                    let found = self.found(&key, decided)?;
                    self.limit.count(&key, &found);
                    self.parts.crossed -= ENTRIES_FOR_KEY;
                    return Ok(Next::Entry((key, found)));
                }
            }
            let Some(head) = next else { return Ok(Next::End) };
            if self.limit.is_used_up() {
                return Ok(Next::LimitReached);
            }
            self.limit.entries -= 1;
            self.parts.crossed += 1;
            self.taken = true;
            let new = || Behind { key: merge.key_bytes(), decided: None, lower: None };
            let at = self.behind.get_or_insert_with(new);
            if self.parts.view.admits(head.version, head.sequence) {
                at.take(head, || merge.payload())?;
            }
        }
    }

    fn is_there(&self, head: &Head) -> bool {
        Sight::of(&self.parts, self.tombstones, self.apart).has(head)
    }

    fn found(&self, key: &[u8], decided: Decided) -> Result<Found> {
        Sight::of(&self.parts, self.tombstones, self.apart).found(key, decided)
    }
}

/// What becomes of the entries that decide.
struct Sight<'s> {
    cleared: Option<Cleared>,
    tombstones: bool,
    apart: Apart,
    access: Access,
    pin: &'s Sources,
}

impl Sight<'_> {
    fn of(parts: &ScanParts, tombstones: bool, apart: Apart) -> Sight<'_> {
        Sight { cleared: parts.cleared, tombstones, apart, access: parts.access, pin: &parts.pin }
    }

    /// Whether a key is there, for which this entry decides.
    fn has(&self, head: &Head) -> bool {
        let is_cleared = self.cleared.is_some_and(|cleared| cleared.deletes(head));
        let is_left_out = head.kind == Kind::BlobPointer && self.apart == Apart::LeftOut;
        !is_cleared && !is_left_out && (self.tombstones || FoundKind::of(head.kind) == FoundKind::Value)
    }

    fn found(&self, key: &[u8], (head, payload): Decided) -> Result<Found> {
        let Head { version, sequence, expires_at, tag, kind, .. } = head;
        let value = match kind {
            Kind::BlobPointer if self.apart != Apart::Read => Bytes::new(),
            Kind::BlobPointer => {
                let blobs = &self.pin.blobs;
                blobs.read(&payload, key, version, self.access)?.ok_or(Error::WouldRead)?
            }
            _ => payload,
        };
        Ok(Found { version, sequence, kind: FoundKind::of(kind), value, expires_at, tag })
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
