//! The background threads of a store: one syncs the log, one flushes memtables, and one compacts tables. Further
//! threads compact other trees while there is a backlog.

use crate::error::{Error, Result};
use crate::store::Shared;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// The interval of log maintenance, which ensures that `Written` data is synced within a second.
const LOG_TURN: Duration = Duration::from_millis(500);
/// How often the flush thread checks for work when it is not woken.
const FLUSH_TURN: Duration = Duration::from_secs(1);
/// How often the compaction thread checks for work when it is not woken. Work can arise without a write,
/// because garbage collection limits can rise and entries can expire.
const COMPACTION_TURN: Duration = Duration::from_secs(2);
/// That search visits every tree, so a store with thousands of them waits this long for each.
const COMPACTION_TURN_PER_TREE: Duration = Duration::from_millis(1);
/// The initial delay after a failed flush or compaction. It doubles with each failure.
const BACK_OFF_MIN: Duration = Duration::from_millis(50);
const BACK_OFF_MAX: Duration = Duration::from_secs(10);

/// The threads of an open store.
pub(crate) struct Workers {
    threads: Vec<JoinHandle<()>>,
}

impl Workers {
    /// Starts the log thread, the flush thread and `shared.jobs` compaction threads, of which all but the first only
    /// help with a backlog. If one cannot be started, stops the others and waits for them.
    pub(crate) fn start(shared: &Arc<Shared>) -> Result<Workers> {
        let mut workers = Workers { threads: Vec::new() };
        let work =
            [("kvorum-log", keep_log as fn(&Shared)), ("kvorum-flush", flush), ("kvorum-compact", compact)];
        let helpers =
            std::iter::repeat_n(("kvorum-compact", help_compacting as fn(&Shared)), shared.jobs - 1);

        for (name, work) in work.into_iter().chain(helpers) {
            let of_thread = Arc::clone(shared);
            match std::thread::Builder::new().name(name.to_owned()).spawn(move || work(&of_thread)) {
                Ok(thread) => workers.threads.push(thread),
                Err(error) => {
                    // The threads that have started would keep the directory locked.
                    shared.signals.stop();
                    workers.join();
                    return Err(Error::io("start a thread for", std::path::Path::new(name), error));
                }
            }
        }
        Ok(workers)
    }

    /// Waits for the threads to exit. They must already have been asked to stop.
    pub(crate) fn join(self) {
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!(event = "store_thread_panicked", "a background thread of the store panicked");
            }
        }
    }
}

/// Runs the log thread until the store closes. Every `LOG_TURN` it checks the disk space, maintains the log, evicts
/// hot objects and persists the GC watermarks. A request in between only syncs the log and prepares its next segment.
fn keep_log(shared: &Shared) {
    let now = || shared.parts.clock.monotonic();
    let mut last_turn = now();
    while let Some(is_requested) = shared.signals.await_log(LOG_TURN) {
        if is_requested && now() < last_turn + LOG_TURN {
            shared.log.catch_up();
            continue;
        }

        last_turn = now();
        check_disk_space(shared);
        shared.log.maintain();
        shared.evict_objects();
        if let Err(error) = shared.persist_floors() {
            tracing::warn!(%error, "cannot persist the GC watermarks");
        }
    }
}

/// Checks the free disk space, updates write admission, and grows or releases the ballast file.
pub(crate) fn check_disk_space(shared: &Shared) {
    let free = shared.disk.measure();
    let now = shared.parts.clock.monotonic();
    shared.ballast.adjust(&*shared.parts.fs, &shared.path, shared.settings.disk_reserve_bytes, free, now);
}

/// Runs the flush thread until the store closes. A failed flush is retried with exponential back-off, unless the
/// store is poisoned.
fn flush(shared: &Shared) {
    let mut back_off = BACK_OFF_MIN;
    while shared.signals.await_flush(FLUSH_TURN) {
        match turn(shared) {
            Ok(flushed) => {
                back_off = BACK_OFF_MIN;
                // There may be more to flush, so the next round starts without waiting.
                if flushed {
                    shared.signals.flush_wanted();
                }
            }
            // The log or the manifest has failed. Reads continue, but nothing can be flushed until the store
            // is reopened.
            Err(Error::Poisoned { .. }) => {}
            Err(error) => {
                tracing::warn!(event = "flush_failed", %error, retry_ms = u64::try_from(back_off.as_millis()).unwrap_or(u64::MAX), "a flush failed and will be retried");
                if !shared.signals.pause(back_off) {
                    return;
                }
                back_off = (back_off * 2).min(BACK_OFF_MAX);
                shared.signals.flush_wanted();
            }
        }
    }
}

/// Runs one round of the flush thread: flushes the memtables that need it, reloads evicted filters that lookups have
/// missed, and removes obsolete files. Returns whether it flushed, in which case there may be more to do.
pub(crate) fn turn(shared: &Shared) -> Result<bool> {
    let flushed = shared.flush_some()?;
    if flushed {
        shared.signals.compaction_wanted();
        // The first compaction thread may be busy for a long time.
        shared.signals.help_wanted();
    }

    shared.files.cache.balance_metadata(shared.parts.clock.monotonic());
    shared.files.graveyard.sweep(&*shared.parts.fs);
    Ok(flushed)
}

fn compact(shared: &Shared) {
    let await_work = || {
        let trees = shared.trees.read().by_id.len() as u32;
        shared.signals.await_compaction(COMPACTION_TURN.max(COMPACTION_TURN_PER_TREE * trees))
    };
    run_compactions(shared, await_work, Shared::compact_some);
}

fn help_compacting(shared: &Shared) {
    run_compactions(shared, || shared.signals.await_help(), Shared::help_compacting);
}

/// Calls `compact_one` whenever `await_work` returns `true`, until the store closes. A failed compaction is retried
/// with exponential back-off, unless the store is poisoned.
///
/// `compact_one` returns whether there may be more to do, in which case the compaction threads are woken again at once.
fn run_compactions(shared: &Shared, await_work: impl Fn() -> bool, compact_one: fn(&Shared) -> Result<bool>) {
    let mut back_off = BACK_OFF_MIN;
    while await_work() {
        match compact_one(shared) {
            Ok(more) => {
                back_off = BACK_OFF_MIN;
                // Remove the files that have become obsolete and that no reader uses any more.
                shared.files.graveyard.sweep(&*shared.parts.fs);
                if more {
                    shared.signals.compaction_wanted();
                    shared.signals.help_wanted();
                }
                // A flush may have waited for level 0 to become smaller. Looking for one visits every tree, so one that
                // is not urgent waits for its regular turn.
                // `excess` is the number of bytes in memtables that should be flushed now.
                if more && shared.stall.excess() > 0 {
                    shared.signals.flush_wanted();
                }
            }
            Err(Error::Poisoned { .. } | Error::Closed) => {}
            Err(error) => {
                tracing::warn!(event = "compaction_failed", %error, retry_ms = u64::try_from(back_off.as_millis()).unwrap_or(u64::MAX), "a compaction failed and will be retried");
                if !shared.signals.pause(back_off) {
                    return;
                }
                back_off = (back_off * 2).min(BACK_OFF_MAX);
                shared.signals.compaction_wanted();
            }
        }
    }
}
