//! Performs the writes and syncs that the [`Core`] assigns to the calling thread.

use super::Log;
use crate::error::Result;
use crate::signals::Signals;
use crate::types::Durability;
use crate::wal::core::{Core, GroupWrite, LogSync, Work};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

impl Log {
    /// Lets the log ask for [`Log::catch_up`] through `signals`.
    pub(crate) fn report_to(&self, signals: &Arc<Signals>) {
        self.signals.get_or_init(|| Arc::clone(signals));
    }

    /// Runs a group commit on this thread if a caller is waiting for one and no other thread is running it: writes the
    /// buffered records, and syncs them if that was requested and `durability` is `Synced`. Returns whether it ran one.
    pub(crate) fn lead(&self, durability: Durability) -> bool {
        let Some(work) = self.core.lock().begin(durability) else { return false };
        self.carry_out(work);

        let eager = false;
        self.prepare_next_segment(eager);
        true
    }

    /// Performs background maintenance, and must be called at least once a second. Does the work of
    /// [`Log::catch_up`] and returns unused space. If the log is idle, records on disk that the last group is
    /// durable.
    pub(crate) fn maintain(&self) {
        let is_idle = self.core.lock().was_idle();
        self.catch_up();
        self.replace_oversized_segments();
        if is_idle {
            self.write_marker();
        }
        self.truncate_sealed();
    }

    /// Syncs data that was only written or buffered, and prepares the next segment.
    pub(crate) fn catch_up(&self) {
        {
            let mut core = self.core.lock();
            let last = core.last();
            core.want(last, Durability::Synced);
        }
        self.lead(Durability::Synced);

        let eager = true;
        self.prepare_next_segment(eager);
    }

    /// Frees the log buffer by writing its records on this thread. If another thread's write or sync prevents that,
    /// only waits for one to finish, so the caller must check for room again.
    pub(super) fn make_room(&self) {
        let mut core = self.core.lock();
        let last = core.last();
        core.want(last, Durability::Written);
        let work = core.begin(Durability::Written);
        if work.is_none() && core.has_leader() {
            self.finished.wait(&mut core);
        }

        drop(core);
        if let Some(work) = work {
            self.carry_out(work);
        }
    }

    /// Writes a marker: a group without records, which proves that all earlier groups are durable.
    pub(super) fn write_marker(&self) {
        let work = self.core.lock().begin_marker();
        if let Some(work) = work {
            self.carry_out(work);
        }
    }

    /// Performs the write and the sync that this thread was assigned as commit leader, and reports each to the
    /// waiting callers. Wakes the background thread after a switch of segments, or if much data is unsynced.
    fn carry_out(&self, Work { write, sync }: Work) {
        if let Some(mut write) = write {
            let result = self.write(&mut write);
            let mut needs_background = write.switch;
            self.finish(|core, wakers| {
                core.finish_write(write, result, wakers);
                needs_background |= core.has_much_unsynced();
            });
            if needs_background && let Some(signals) = self.signals.get() {
                signals.log_wanted();
            }
        }

        if let Some(sync) = &sync {
            self.sync(sync);
        }
    }

    /// Writes a group of records to the log, first switching to the new segment if the group brings one.
    fn write(&self, write: &mut GroupWrite) -> Result<()> {
        let mut writer = self.writer.lock();
        if let Some(prepared) = write.segment.take() {
            let bytes = prepared.bytes;
            let sealed = writer.switch(prepared, write.first)?;
            // The switch has synced all earlier records.
            write.durable_seq = write.first - 1;
            let mut segments = self.segments.lock();
            segments.sealed.extend(sealed);
            segments.current_first = Some(write.first);
            segments.current_bytes = bytes;
        }
        self.written_bytes.fetch_add(write.group.len() as u64, Ordering::Relaxed);
        writer.write(write)
    }

    /// Syncs the current segment, unless the log has failed, and reports the result to the waiting callers.
    fn sync(&self, sync: &LogSync) {
        // The writer's lock is released before the sync begins, so that other threads can write meanwhile.
        let segment = if self.is_poisoned() { Ok(None) } else { self.writer.lock().before_sync() };
        let result = segment.and_then(|segment| segment.map_or(Ok(()), |segment| segment.sync()));
        self.finish(|core, wakers| core.finish_sync(sync, result, wakers));
    }

    /// Ends a write or a sync: lets `report` record its result under the lock, and updates the lock-free copies of the
    /// sequences. After unlocking, wakes the threads that wait for room and the callers that `report` has collected.
    fn finish(&self, report: impl FnOnce(&mut Core, &mut Vec<Waker>)) {
        let mut wakers = Vec::new();
        let mut core = self.core.lock();
        report(&mut core, &mut wakers);
        self.publish(&core);

        drop(core);
        self.finished.notify_all();
        for waker in wakers {
            waker.wake();
        }
    }
}
