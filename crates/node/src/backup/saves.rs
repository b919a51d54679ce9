//! Tracks the checkpoints and backups that a node makes.

use super::page::Page;
use super::restore::{WORK, read_page};
use kvorum_catalog::Result;
use kvorum_catalog::files::{create_durably, failed, list, remove_all, write_whole};
use kvorum_engine::Clock;
use kvorum_engine::fs::Fs;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

pub(crate) const CHECKPOINTS: &str = "checkpoints";
const STREAMS: &str = "backup.tmp";
/// A directory with one file, whose name is the time of the last backup that this node sent completely.
const LAST_BACKUP: &str = "last-backup";
/// The suffix of a checkpoint's name while it is being written.
pub(super) const UNFINISHED: &str = ".tmp";

/// The state of a node's checkpoints and backups.
pub(crate) struct CheckpointTracker {
    pub(super) fs: Arc<dyn Fs>,
    pub(super) data: PathBuf,
    clock: Arc<dyn Clock>,
    /// Whether a backup is being sent.
    pub(super) streaming: AtomicBool,
    /// The reason why scheduled backups are failing, if they are.
    pub(crate) schedule_problem: Mutex<Option<String>>,
    /// The result of the last verification of stored objects, if this node runs the schedule.
    pub(crate) verification: Mutex<Option<Verification>>,
    /// Whether backups are scheduled. A local checkpoint must not hide their failure then.
    pub(super) is_scheduled: AtomicBool,
    streams: AtomicU64,
    state: Mutex<State>,
}

/// What the schedule knows about the integrity of the backups that it has stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verification {
    /// The Unix time in milliseconds since which some stored object has not been read back; `None` if none are read.
    pub oldest_ms: Option<u64>,
    /// A description of the backups that have damage which could not be repaired, if there are any.
    pub damage: Option<String>,
}

struct State {
    /// The start of the running checkpoint, on the monotonic clock.
    running_since: Option<Duration>,
    last_ms: u64,
    last_sequence: u64,
    last_took: Option<Duration>,
    last_failed: bool,
    saves: u64,
    last_checkpoint_ms: Option<u64>,
    last_backup_ms: Option<u64>,
}

/// The state of the checkpoints that `BGSAVE` and `SAVE` make.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SaveStats {
    /// The time since the running checkpoint started.
    pub running: Option<Duration>,
    /// The time of the last checkpoint in Unix milliseconds, or of the node's start if there is none.
    pub last_ms: u64,
    /// The duration of the last checkpoint since the node started.
    pub last_took: Option<Duration>,
    /// Whether the last attempt failed.
    pub last_failed: bool,
    /// The number of checkpoints since the node started.
    pub saves: u64,
    /// When the last checkpoint or completely sent backup was taken, in Unix milliseconds.
    pub last_success_ms: Option<u64>,
    /// The time for which some object of the scheduled backups has not been read back, in milliseconds.
    pub unverified_ms: Option<u64>,
    /// The number of writes since the last checkpoint.
    pub changes: u64,
    /// Whether a backup is being sent.
    pub streaming: bool,
}

impl CheckpointTracker {
    /// Finds the times of the last checkpoint and of the last backup that was sent. Removes what a killed process has
    /// left behind of checkpoints, backup streams and a restore. The store must be locked.
    pub(crate) fn open(fs: Arc<dyn Fs>, data: &Path, clock: Arc<dyn Clock>) -> Result<CheckpointTracker> {
        for unfinished in [STREAMS, WORK] {
            remove_all(&*fs, &data.join(unfinished))?;
        }

        let mut state = State {
            running_since: None,
            last_ms: clock.unix_ms(),
            last_sequence: 0,
            last_took: None,
            last_failed: false,
            saves: 0,
            last_checkpoint_ms: None,
            last_backup_ms: None,
        };

        let dir = data.join(CHECKPOINTS);
        let mut found = Vec::new();
        for entry in list(&*fs, &dir)? {
            if entry.name.strip_suffix(UNFINISHED).is_some_and(|name| time_of(name).is_some()) {
                remove_all(&*fs, &dir.join(&entry.name))?;
            } else {
                found.extend(time_of(&entry.name));
            }
        }

        if let Some(last) = found.iter().max() {
            state.last_ms = *last;
            state.last_sequence = read_sequence(&*fs, &dir.join(last.to_string()));
        }

        let sent = list(&*fs, &data.join(LAST_BACKUP))?.into_iter().filter_map(|entry| time_of(&entry.name));
        state.last_backup_ms = sent.max();
        state.last_checkpoint_ms = found.into_iter().max();
        let streaming = AtomicBool::new(false);
        let streams = AtomicU64::new(0);

        Ok(CheckpointTracker {
            fs,
            data: data.to_owned(),
            clock,
            streaming,
            schedule_problem: Mutex::default(),
            verification: Mutex::default(),
            is_scheduled: AtomicBool::default(),
            streams,
            state: Mutex::new(state),
        })
    }

    /// Returns a unique directory for the next backup to be streamed.
    pub(super) fn next_stream_dir(&self) -> PathBuf {
        self.data.join(STREAMS).join(self.streams.fetch_add(1, Relaxed).to_string())
    }

    /// Returns the state of the checkpoints and backups. `visible` is the store's latest sequence, from which the
    /// number of writes since the last checkpoint is derived.
    pub(crate) fn stats(&self, visible: u64) -> SaveStats {
        let verified_ms = self.verification.lock().as_ref().and_then(|verification| verification.oldest_ms);
        let state = self.state.lock();
        // If backups are scheduled, a local checkpoint does not count as a success, because it would hide their
        // failure.
        let last_checkpoint_ms =
            if self.is_scheduled.load(Relaxed) { None } else { state.last_checkpoint_ms };

        SaveStats {
            unverified_ms: verified_ms.map(|time_ms| self.clock.unix_ms().saturating_sub(time_ms)),
            running: state.running_since.map(|since| self.clock.monotonic().saturating_sub(since)),
            last_ms: state.last_ms,
            last_took: state.last_took,
            last_failed: state.last_failed,
            saves: state.saves,
            last_success_ms: state.last_backup_ms.max(last_checkpoint_ms),
            changes: visible.saturating_sub(state.last_sequence),
            streaming: self.streaming.load(Relaxed),
        }
    }

    /// Records the start of a checkpoint. Returns `false` if one is already running.
    pub(super) fn begin(&self) -> bool {
        let mut state = self.state.lock();
        let is_free = state.running_since.is_none();
        if is_free {
            state.running_since = Some(self.clock.monotonic());
        }
        is_free
    }

    /// Records that the running checkpoint has ended, with its manifest or its error.
    pub(super) fn end(&self, saved: &Result<Page>) {
        if let Ok(page) = saved {
            self.state.lock().last_checkpoint_ms = Some(page.taken_ms);
        }
        self.end_at(saved.as_ref().ok().map(|page| (page.taken_ms, page.sequence)));
    }

    /// Records that the running save has ended, with the time and the sequence of its data unless it has failed.
    pub(super) fn end_at(&self, saved: Option<(u64, u64)>) {
        let mut state = self.state.lock();
        let took = state.running_since.take().map(|since| self.clock.monotonic().saturating_sub(since));
        state.last_failed = saved.is_none();
        if let Some((taken_ms, sequence)) = saved {
            state.last_ms = taken_ms;
            state.last_sequence = sequence;
            state.last_took = took;
            state.saves += 1;
        }
    }

    /// Records that the backup taken at this time was sent completely. Blocks.
    pub(super) fn sent(&self, taken_ms: u64) {
        self.state.lock().last_backup_ms = Some(taken_ms);
        if let Err(error) = self.store_sent(taken_ms) {
            tracing::warn!("the time of this backup will be unknown after a restart: {error}");
        }
    }

    /// Durably records the time of the last sent backup, as the name of the only file in the directory `LAST_BACKUP`.
    fn store_sent(&self, taken_ms: u64) -> Result<()> {
        let fs = &*self.fs;
        let dir = self.data.join(LAST_BACKUP);
        let path = dir.join(taken_ms.to_string());

        match list(fs, &dir)?.first() {
            Some(entry) => {
                fs.rename(&dir.join(&entry.name), &path).map_err(|error| failed("rename", &path, error))?;
            }
            None => create_durably(fs, &dir).and_then(|()| write_whole(fs, &path, b""))?,
        }

        fs.sync_dir(&dir).map_err(|error| failed("sync", &dir, error))
    }
}

/// Parses the time in the name of a checkpoint's directory.
pub(super) fn time_of(name: &str) -> Option<u64> {
    name.parse().ok().filter(|time: &u64| time.to_string() == name)
}

/// Returns the log sequence of a checkpoint, or 0 if its `BACKUP` manifest cannot be read. That only makes
/// `INFO` report too many changes.
fn read_sequence(fs: &dyn Fs, dir: &Path) -> u64 {
    match read_page(fs, dir) {
        Ok(page) => page.sequence,
        Err(error) => {
            tracing::warn!("{error}");
            0
        }
    }
}
