//! A file system wrapper that measures the sync latency of the write-ahead log and passes everything else
//! through.

use crate::base::durations::DurationCounter;
use kvorum_engine::Clock;
use kvorum_engine::fs::{DirEntry, File, Fs};
use std::io::Result;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The start times of the log syncs in progress.
#[derive(Default)]
pub struct RunningSyncs(parking_lot::Mutex<Vec<Duration>>);

impl RunningSyncs {
    /// Returns how long the oldest log sync in progress has been running.
    pub fn age(&self, clock: &dyn Clock) -> Duration {
        self.0.lock().iter().min().map(|begun| clock.monotonic().saturating_sub(*begun)).unwrap_or_default()
    }

    fn end(&self, begun: Duration) {
        let mut running = self.0.lock();
        if let Some(index) = running.iter().position(|other| *other == begun) {
            running.swap_remove(index);
        }
    }
}

pub(crate) struct MeasuredFs {
    pub(crate) below: Arc<dyn Fs>,
    pub(crate) clock: Arc<dyn Clock>,
    /// The directory whose files are measured.
    pub(crate) log_dir: PathBuf,
    pub(crate) sync_times: Arc<DurationCounter>,
    pub(crate) running: Arc<RunningSyncs>,
}

struct MeasuredFile {
    below: Arc<dyn File>,
    clock: Arc<dyn Clock>,
    sync_times: Arc<DurationCounter>,
    running: Arc<RunningSyncs>,
}

impl MeasuredFs {
    /// Wraps a file so that its syncs are timed, if it is in the directory of the write-ahead log.
    fn measured(&self, path: &Path, below: Arc<dyn File>) -> Arc<dyn File> {
        if path.parent() != Some(&self.log_dir) {
            return below;
        }
        Arc::new(MeasuredFile {
            below,
            clock: Arc::clone(&self.clock),
            sync_times: Arc::clone(&self.sync_times),
            running: Arc::clone(&self.running),
        })
    }
}

impl File for MeasuredFile {
    fn sync(&self) -> Result<()> {
        let begun = self.clock.monotonic();
        self.running.0.lock().push(begun);
        let synced = self.below.sync();
        self.running.end(begun);
        self.sync_times.note(self.clock.monotonic().saturating_sub(begun), 1);
        synced
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        self.below.read_at(buffer, offset)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> Result<Option<usize>> {
        self.below.read_cached_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.below.write_at(bytes, offset)
    }

    fn len(&self) -> Result<u64> {
        self.below.len()
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.below.set_len(len)
    }

    fn allocate(&self, len: u64) -> Result<()> {
        self.below.allocate(len)
    }

    fn discard(&self, offsets: std::ops::Range<u64>) -> Result<()> {
        self.below.discard(offsets)
    }
}

impl Fs for MeasuredFs {
    fn create(&self, path: &Path) -> Result<Arc<dyn File>> {
        Ok(self.measured(path, self.below.create(path)?))
    }

    fn open(&self, path: &Path, writable: bool) -> Result<Arc<dyn File>> {
        Ok(self.measured(path, self.below.open(path, writable)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.below.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> Result<()> {
        self.below.hard_link(from, to)
    }

    fn remove(&self, path: &Path) -> Result<()> {
        self.below.remove(path)
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        self.below.remove_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> Result<()> {
        self.below.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> Result<Vec<DirEntry>> {
        self.below.list(dir)
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        self.below.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        self.below.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn Send + Sync>> {
        self.below.lock(path)
    }

    fn lock_existing(&self, path: &Path) -> Result<Option<Box<dyn Send + Sync>>> {
        self.below.lock_existing(path)
    }

    fn is_same_dir(&self, one: &Path, other: &Path) -> bool {
        self.below.is_same_dir(one, other)
    }

    fn is_open_to_others(&self, dir: &Path) -> Result<bool> {
        self.below.is_open_to_others(dir)
    }

    fn close_to_others(&self, dir: &Path) -> Result<()> {
        self.below.close_to_others(dir)
    }

    fn free_bytes(&self, path: &Path) -> Result<u64> {
        self.below.free_bytes(path)
    }

    fn total_bytes(&self, path: &Path) -> Result<u64> {
        self.below.total_bytes(path)
    }

    fn random(&self) -> u64 {
        self.below.random()
    }
}
