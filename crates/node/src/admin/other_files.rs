//! Measures the files in the data directory that the store's statistics leave out.

use crate::backup::CHECKPOINTS;
use kvorum_catalog::boot_time::thread_cpu_micros;
use kvorum_catalog::files::list;
use kvorum_engine::fs::Fs;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

const MEASURE_EVERY: Duration = Duration::from_secs(2);
/// Listing the files of many namespaces takes long, so it may use only this part of the time.
const MEASURING_PART: u32 = 200;
/// The directories of the store whose files never change, and are therefore shared with its copies as hard links.
const LINKED_DIRS: [&str; 2] = ["tables", "blobs"];
const LOG_DIR: &str = "wal";
const BALLAST: &str = "BALLAST";
/// The depth at which the search ends, in case of a loop of symbolic links.
const DEPTH_MAX: usize = 6;

/// The disk space that files beside the tables, the blob files and the log take, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OtherFiles {
    /// The file that is removed so that deletes can run if another program fills the disk.
    pub ballast_bytes: u64,
    /// The files of checkpoints that the store no longer uses itself.
    pub checkpoint_bytes: u64,
    /// The rest: the manifest, running transfers and backups, and stores that were set aside.
    pub other_bytes: u64,
}

impl OtherFiles {
    /// Returns the sum of all kinds.
    pub fn bytes(&self) -> u64 {
        self.ballast_bytes + self.checkpoint_bytes + self.other_bytes
    }

    /// Measures a data directory. Files that disappear meanwhile count as empty. Blocks.
    fn of(fs: &dyn Fs, data: &Path) -> OtherFiles {
        // A file with the name of one of the store's own is a hard link to it, and takes no further space.
        let linked = LINKED_DIRS.iter().flat_map(|dir| list(fs, &data.join(dir)).unwrap_or_default());
        let linked = BTreeSet::from_iter(linked.map(|entry| entry.name));
        let none = BTreeSet::new();

        let mut files = OtherFiles::default();
        for entry in list(fs, data).unwrap_or_default() {
            let bytes = |linked| bytes_of(fs, &data.join(&entry.name), entry.is_dir, linked, DEPTH_MAX);
            match entry.name.as_str() {
                // The store's own statistics cover these.
                name if name == LOG_DIR || LINKED_DIRS.contains(&name) => {}
                BALLAST => files.ballast_bytes += bytes(&none),
                CHECKPOINTS => files.checkpoint_bytes += bytes(&linked),
                // A store that was set aside numbers its files in the same way, so equal names are no hard links there.
                name if crate::repair::is_set_aside(name) => files.other_bytes += bytes(&none),
                _ => files.other_bytes += bytes(&linked),
            }
        }
        files
    }
}

/// Returns the size of a file or directory, without the files whose names are in `linked`. Descends at most `depth`
/// levels, in case of a loop of symbolic links. What cannot be read counts as empty.
fn bytes_of(fs: &dyn Fs, path: &Path, is_dir: bool, linked: &BTreeSet<String>, depth: usize) -> u64 {
    if !is_dir {
        return fs.open(path, false).and_then(|file| file.len()).unwrap_or(0);
    }
    let Some(depth) = depth.checked_sub(1) else { return 0 };

    let entries = list(fs, path).unwrap_or_default();
    let own = entries.iter().filter(|entry| !linked.contains(&entry.name));
    own.map(|entry| bytes_of(fs, &path.join(&entry.name), entry.is_dir, linked, depth)).sum()
}

/// The last measurement, and the time of the next one.
#[derive(Default)]
pub(crate) struct OtherFilesMeter(Mutex<(OtherFiles, Duration)>);

impl OtherFilesMeter {
    /// Measures the directory if that is due. Listing many files takes long, so the pause until the next measurement
    /// grows with the CPU time of this one. Blocks.
    pub(crate) fn update(&self, fs: &dyn Fs, data: &Path, now: Duration) {
        let (_, due_at) = *self.0.lock();
        if now < due_at {
            return;
        }

        let cpu_micros = thread_cpu_micros();
        let files = OtherFiles::of(fs, data);
        let took = Duration::from_micros(thread_cpu_micros().saturating_sub(cpu_micros));
        *self.0.lock() = (files, now + MEASURE_EVERY.max(took * MEASURING_PART));
    }

    pub(crate) fn latest(&self) -> OtherFiles {
        self.0.lock().0
    }
}
