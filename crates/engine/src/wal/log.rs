//! The log, which combines the [`Core`] state machine, under a briefly held lock, with the segment writer.

mod leading;
mod sizing;

use super::commit::Commit;
use super::core::{Core, GROUP_BYTES_MAX, PollOutcome, Pushed};
use super::newest::Newest;
use super::recovery::UnreplayedLog;
use super::segments;
use super::waiters::Ticket;
use super::writer::{SealedSegment, Writer};
use crate::error::{Error, Result};
use crate::fs::Fs;
use crate::make_dir::make_dir;
use crate::mutations::{Mutation, has_test_mutation};
use crate::options::WalRetention;
use crate::signals::Signals;
use crate::types::{Durability, Sequence};
use parking_lot::{Condvar, Mutex};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

/// The lock file that keeps a second store from using the log directory.
const LOCK_NAME: &str = "LOCK";

/// The configuration of the log.
#[derive(Debug, Clone)]
pub(crate) struct LogSettings {
    /// The size up to which segments grow with the rate of writes. A group that is larger gets a larger one.
    pub(crate) segment_bytes: u64,
    /// The maximum size of the records that are buffered for the next group commit, and thus of a single
    /// record. A second buffer of this size may be in the process of being written.
    pub(crate) buffer_bytes_max: usize,
    /// The retention policy for segments that are no longer needed.
    pub(crate) retention: WalRetention,
    /// The lowest sequence that may be missing from the tables, or 1 if there are none. The log must contain
    /// all records from this sequence on. Earlier records in the same segment are replayed too.
    pub(crate) needed_from: Sequence,
    /// The sequence that the log is known to reach: records that were flushed to tables or preceded a clean
    /// shutdown were durable.
    pub(crate) reaches: Sequence,
    /// The first sequence of a log without segments. This is 1, or more if the tables were copied without
    /// their log.
    pub(crate) begins_at: Sequence,
    /// The disk space that the store keeps free. Segments become smaller as the free space approaches it.
    pub(crate) reserve_bytes: u64,
}

impl LogSettings {
    /// Returns whether a log without any segments is valid.
    pub(crate) fn may_be_empty(&self) -> bool {
        self.reaches.max(self.needed_from.saturating_sub(1)) < self.begins_at
    }
}

/// The disk usage of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct LogUsage {
    /// Segments with records, the current one included.
    pub(crate) segments: u64,
    /// The total size of the log segments that hold records, in bytes.
    pub(crate) bytes: u64,
    /// The size of the segment that is allocated for later records.
    pub(crate) next_segment_bytes: u64,
    /// The free space on the log's device when it was last checked.
    pub(crate) free_bytes: u64,
    /// Whether so little is written that segments have their smallest size.
    pub(crate) is_quiet: bool,
    /// The first sequence of the oldest segment.
    pub(crate) oldest: Sequence,
    /// The first sequence of the newest segment.
    pub(crate) newest: Sequence,
    /// Bytes of all groups written since the log was opened.
    pub(crate) written_bytes: u64,
}

/// The write-ahead log. See the [module](super).
pub(crate) struct Log {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    retention: WalRetention,
    segment_bytes: u64,
    reserve_bytes: u64,
    core: Mutex<Core>,
    /// Notified when a write or sync has finished.
    finished: Condvar,
    /// Wakes the thread that calls [`Log::maintain`].
    signals: OnceLock<Arc<Signals>>,
    writer: Mutex<Writer>,
    segments: Mutex<Segments>,
    /// Copies of the written, synced and acknowledged sequences, which can be read without locking `core`.
    written: AtomicU64,
    synced: AtomicU64,
    acknowledged: AtomicU64,
    poisoned: AtomicBool,
    written_bytes: AtomicU64,
    free_bytes: AtomicU64,
    _lock: Box<dyn Send + Sync>,
}

#[derive(Debug, Default)]
struct Segments {
    sealed: Vec<SealedSegment>,
    /// The first sequence of the current segment.
    current_first: Option<Sequence>,
    current_bytes: u64,
    next_id: u64,
}

impl Log {
    /// Opens the log in `dir`, creating the directory if necessary, and finds its end. The caller must replay
    /// the records before pushing. This works on a full disk: unused segments are removed, and pushes are
    /// rejected until there is space for a segment.
    ///
    /// # Errors
    /// `Damaged` with file and offset, `Locked`, or an error of the file system.
    pub(crate) fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        settings: &LogSettings,
    ) -> Result<(Arc<Log>, UnreplayedLog)> {
        let lock = open_directory(&*fs, dir)?;
        let chain = segments::resolve(&*fs, dir, settings.needed_from)?;
        // Finding the end also makes the newest segment durable, because new records will depend on it.
        let writable = true;
        let stored = UnreplayedLog::settle(&*fs, dir, settings, &chain, writable)?;

        // Remove the segments that never had a record, and unneeded ones with a damaged header unless all are retained.
        let mut unwanted = chain.void.clone();
        for path in &chain.unreadable {
            if settings.retention == WalRetention::All {
                tracing::warn!(
                    "the header of {} is damaged, so a rebuild from the log would lack its records",
                    path.display()
                );
            } else {
                unwanted.push(path.clone());
            }
        }
        for path in &unwanted {
            fs.remove(path).map_err(|error| Error::io("remove", path, error))?;
        }

        let sealed: Vec<_> = chain.older.iter().map(SealedSegment::unneeded).chain(stored.sealed()).collect();
        let last = stored.next_sequence() - 1;
        // The header of the next segment records the id and the end offset of this one, or zeros if there is none.
        let previous = sealed.last().map_or((0, 0), |segment| (segment.id, segment.end));

        let log = Arc::new(Log {
            dir: dir.to_owned(),
            retention: settings.retention,
            segment_bytes: settings.segment_bytes,
            core: Mutex::new(Core::new(settings.buffer_bytes_max.min(GROUP_BYTES_MAX / 2), last + 1)),
            finished: Condvar::new(),
            signals: OnceLock::new(),
            writer: Mutex::new(Writer::new(fs.clone(), previous, Newest::new(dir, chain.recorded_id))),
            reserve_bytes: settings.reserve_bytes,
            segments: Mutex::new(Segments { sealed, next_id: chain.highest_id + 1, ..Segments::default() }),
            written: AtomicU64::new(last),
            synced: AtomicU64::new(last),
            acknowledged: AtomicU64::new(last),
            poisoned: AtomicBool::new(false),
            written_bytes: AtomicU64::new(0),
            free_bytes: AtomicU64::new(u64::MAX),
            fs,
            _lock: lock,
        });
        Ok((log, stored))
    }

    /// Like [`Log::open`], but also passes all records to `replay`.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn open_replaying(
        fs: Arc<dyn Fs>,
        dir: &Path,
        settings: &LogSettings,
        replay: &mut dyn FnMut(Sequence, &[u8]) -> Result<()>,
    ) -> Result<(Arc<Log>, super::recovery::Recovered)> {
        let (log, stored) = Log::open(fs, dir, settings)?;
        let eager = true;
        log.prepare_next_segment(eager);
        let recovered = stored.replay(&*log.fs, replay)?;
        Ok((log, recovered))
    }

    /// Adds a record that takes `operations` (at least 1) sequence numbers to the forming group, and returns
    /// the first of them. Never waits for a write or a sync, but may have to allocate a segment.
    ///
    /// # Errors
    /// `Busy` when the buffer is full, `DiskFull`, `TooLarge`, `Poisoned`, `Closed`. No sequence is assigned
    /// in these cases.
    pub(crate) fn push(&self, record: &[u8], operations: u64, durability: Durability) -> Result<Sequence> {
        self.push_as(record, operations, durability, false)
    }

    /// Adds a record to the buffer for the next group commit and returns its first sequence, creating a segment if
    /// none has space for it. `admitted` means that the writer cannot retry, so the record may be larger than the
    /// buffer.
    fn push_as(
        &self,
        record: &[u8],
        operations: u64,
        durability: Durability,
        admitted: bool,
    ) -> Result<Sequence> {
        loop {
            let mut core = self.core.lock();
            match core.push(record, operations, durability, admitted)? {
                Pushed::At(first) => {
                    // Such a record is acknowledged at once, so the lock-free copy of that sequence must follow.
                    if durability == Durability::Buffered {
                        self.publish(&core);
                    }
                    return Ok(first);
                }
                Pushed::NeedsSegment(request) => {
                    drop(core);
                    self.allocate_for(request)?;
                }
            }
        }
    }

    /// Like [`Log::push`], but never returns `Busy`, for writers that cannot retry. It makes space by writing
    /// the forming group on this thread, or waits for the thread that does. That is rarely necessary, because
    /// half of the buffer is free after [`Log::admission`]. The record may be larger than the buffer.
    ///
    /// # Errors
    /// As [`Log::push`], without `Busy`.
    pub(crate) fn push_admitted(
        &self,
        record: &[u8],
        operations: u64,
        durability: Durability,
    ) -> Result<Sequence> {
        loop {
            match self.push_as(record, operations, durability, true) {
                Err(Error::Busy { .. }) => self.make_room(),
                result => return result,
            }
        }
    }

    /// Checks that the buffer for the next group commit has space to spare. If it does not, the next
    /// [`Log::lead`] writes the buffer out.
    ///
    /// # Errors
    /// `Busy` when half of the buffer is used; `DiskFull` or `Io` if the current segment is full and preparing
    /// the next one failed.
    pub(crate) fn admission(&self) -> Result<()> {
        self.core.lock().admission()
    }

    /// Returns a commit that resolves when all writes up to `last` have reached `durability`. Used for
    /// writes, and for reads that depend on them.
    pub(crate) fn commit(self: &Arc<Self>, last: Sequence, durability: Durability) -> Commit {
        Commit::new(self.clone(), last, durability)
    }

    /// Returns the last sequence that was handed to the operating system.
    pub(crate) fn written(&self) -> Sequence {
        self.written.load(Ordering::Acquire)
    }

    /// Returns the last sequence that survives a power failure.
    pub(crate) fn synced(&self) -> Sequence {
        self.synced.load(Ordering::Acquire)
    }

    /// Returns the last sequence that was acknowledged at its requested durability. Readers of a poisoned
    /// store see nothing later.
    pub(crate) fn acknowledged(&self) -> Sequence {
        self.acknowledged.load(Ordering::Acquire)
    }

    /// Returns whether a write or sync has failed. This becomes true before any caller gets the error.
    pub(crate) fn is_poisoned(&self) -> bool {
        self.poisoned.load(Ordering::Acquire)
    }

    /// Returns the reason why the log is poisoned, if it is.
    pub(crate) fn poison_reason(&self) -> Option<Arc<str>> {
        self.core.lock().poisoned()
    }

    /// Poisons the log because of an external failure, namely of the manifest. No further write is accepted
    /// or acknowledged.
    pub(crate) fn poison(&self, reason: &str) {
        let mut wakers = Vec::new();
        let mut core = self.core.lock();
        core.poison(reason, &mut wakers);
        self.publish(&core);
        drop(core);

        for waker in wakers {
            waker.wake();
        }
    }

    /// Returns the error if the log is nearly out of space: the disk has no space for the next segment, and
    /// the current one is nearly full.
    pub(crate) fn out_of_space(&self) -> Option<Error> {
        self.core.lock().out_of_space()
    }

    /// Removes the segments whose records are all below `watermark`, except the current one.
    ///
    /// # Errors
    /// An error of the file system. The remaining segments are removed by the next call.
    pub(crate) fn release_below(&self, watermark: Sequence) -> Result<()> {
        if self.retention == WalRetention::All {
            return Ok(());
        }

        let mut freed = self.take_sealed_below(watermark).into_iter();

        // Remove the files outside the lock, because the thread that runs a group commit needs that lock. It
        // is harmless if a power failure undoes a removal, because recovery starts at the segment that it
        // needs.
        while let Some(segment) = freed.next() {
            if let Err(error) = self.fs.remove(&segment.path) {
                let error = Error::io("remove", &segment.path, error);
                // Put the remaining segments back at the front of the list, for the next call.
                let not_removed = std::iter::once(segment).chain(freed);
                self.segments.lock().sealed.splice(0..0, not_removed);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Takes the oldest segments out of the list of sealed ones, as long as their records are all below `watermark`.
    fn take_sealed_below(&self, watermark: Sequence) -> Vec<SealedSegment> {
        let mut segments = self.segments.lock();
        let first_needed = segments.sealed.iter().position(|segment| {
            segment.last >= watermark
                && !(has_test_mutation(Mutation::SegmentFreedTooEarly) && segment.first <= watermark)
        });

        // Until the first write after opening, only the newest segment records the next sequence, so it
        // must be kept.
        let retained = usize::from(segments.current_first.is_none());
        let freeable = segments.sealed.len().saturating_sub(retained);

        let count = first_needed.unwrap_or(freeable).min(freeable);
        segments.sealed.drain(..count).collect()
    }

    /// Makes the next group go to a new segment, so that the current one can be freed once it is flushed.
    #[cfg(test)]
    pub(crate) fn rotate(&self) {
        let eager = true;
        self.prepare_next_segment(eager);
        self.core.lock().rotate();
    }

    /// Returns the space that the log has allocated and not yet used.
    pub(crate) fn unused_bytes(&self) -> u64 {
        self.core.lock().unused_bytes()
    }

    /// Returns the disk usage of the log.
    pub(crate) fn usage(&self) -> LogUsage {
        let core = self.core.lock();
        let next_segment_bytes = core.ready_bytes();
        let is_quiet = sizing::is_quiet(core.recent_bytes());
        drop(core);

        let segments = self.segments.lock();
        let sealed_bytes: u64 = segments.sealed.iter().map(|segment| segment.file_bytes).sum();
        let oldest = segments.sealed.first().map(|segment| segment.first).or(segments.current_first);
        let newest = segments.current_first.or(segments.sealed.last().map(|segment| segment.first));

        LogUsage {
            segments: segments.sealed.len() as u64 + u64::from(segments.current_first.is_some()),
            bytes: sealed_bytes + segments.current_bytes,
            next_segment_bytes,
            free_bytes: self.free_bytes.load(Ordering::Relaxed),
            is_quiet,
            oldest: oldest.unwrap_or_else(|| self.synced() + 1),
            newest: newest.unwrap_or_else(|| self.synced() + 1),
            written_bytes: self.written_bytes.load(Ordering::Relaxed),
        }
    }

    /// Rejects further pushes, makes everything durable, and records that on disk.
    ///
    /// # Errors
    /// `Poisoned`.
    pub(crate) fn close(self: &Arc<Self>) -> Result<()> {
        let last = {
            let mut core = self.core.lock();
            core.close();
            core.last()
        };

        self.commit(last, Durability::Synced).wait()?;
        self.write_marker();
        Ok(())
    }

    /// Copies the written, synced and acknowledged sequences into their atomics. The lock of `core` must be
    /// held, so that the copies never decrease.
    fn publish(&self, core: &Core) {
        let marks = core.watermarks();
        self.written.store(marks.written, Ordering::Release);
        self.synced.store(marks.synced, Ordering::Release);
        self.acknowledged.store(marks.acknowledged, Ordering::Release);
        self.poisoned.store(core.poisoned().is_some(), Ordering::Release);
    }

    /// Returns `Some` once `sequence` has reached `durability`, or never will.
    pub(super) fn outcome(&self, sequence: Sequence, durability: Durability) -> Option<Result<()>> {
        if sequence <= self.synced() {
            return Some(Ok(()));
        }

        let mut core = self.core.lock();
        let outcome = core.outcome(sequence, durability);
        // A success may have advanced the acknowledged sequence.
        self.publish(&core);
        outcome
    }

    /// Makes a `Buffered` writer, which never has to wait, write the buffer when it is half full. Otherwise
    /// later writers would find no space.
    pub(super) fn write_if_half_full(&self, durability: Durability) {
        if durability == Durability::Buffered && self.core.lock().request_write_if_half_full() {
            self.lead(Durability::Written);
        }
    }

    /// Polls for `sequence` to reach `durability`. The caller is either done, must lead the next group
    /// commit, or is registered to be woken. See [`Core::look`].
    pub(super) fn look(
        &self,
        sequence: Sequence,
        durability: Durability,
        ticket: &mut Option<Ticket>,
        waker: impl FnOnce() -> Waker,
    ) -> PollOutcome {
        // This needs no lock, unless the caller has a waiter slot (`ticket`) that must be released.
        if ticket.is_none() && sequence <= self.synced() {
            return PollOutcome::Done(Ok(()));
        }

        let mut core = self.core.lock();
        let outcome = core.look(sequence, durability, ticket, waker);
        if matches!(outcome, PollOutcome::Done(_)) {
            // The acknowledged sequence may have advanced, so update its lock-free copy.
            self.publish(&core);
        }
        outcome
    }

    /// Removes the waiter of a `Commit` that was dropped before it resolved. If that waiter had been woken to
    /// run the next group commit, another waiter is woken instead.
    pub(super) fn forget(&self, ticket: Ticket) {
        let mut wakers = Vec::new();
        let mut core = self.core.lock();
        core.forget(ticket, &mut wakers);
        drop(core);

        for waker in wakers {
            waker.wake();
        }
    }
}

/// Durably creates the directory if necessary, and locks it.
fn open_directory(fs: &dyn Fs, dir: &Path) -> Result<Box<dyn Send + Sync>> {
    make_dir(fs, dir)?;
    let path = dir.join(LOCK_NAME);
    fs.lock(&path).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => Error::Locked { path: dir.to_owned() },
        _ => Error::io("lock", &path, error),
    })
}
