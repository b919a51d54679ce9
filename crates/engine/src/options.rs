//! The settings of a store, which are plain data, and its injected dependencies, such as the file system and
//! the clock.

use crate::checksum::key_hash;
use crate::fs::{Fs, StdFs};
use crate::types::{KEY_BYTES_MAX, Version};
use bytes::Bytes;
use rustix::time::{ClockId, clock_gettime};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The log's two buffers take [`Settings::memory_bytes`] divided by this number.
const LOG_PART: u64 = 16;
/// The allowance for memory that is not tracked: code, threads, connections, the working memory of flushes
/// and compactions, and freed memory that the allocator retains. It hardly depends on the memory setting: 55
/// to 85 MiB were measured at settings from 32 to 256 MiB.
const PROCESS_BYTES: u64 = 104 << 20;
/// The maximum allowance for untracked process memory (code, threads, connections), in eighths of the memory
/// setting. A small setting is exceeded instead, because a store without a cache would be useless.
const PROCESS_EIGHTHS_MAX: u64 = 3;

/// The maximum target size of level 0, regardless of the write buffers, because every lookup searches that
/// level.
const LEVEL_0_BYTES_MAX: u64 = 128 << 20;
/// By default, there is one background job for this much of the memory budget, and at most `JOBS_MAX`.
const MEMORY_BYTES_PER_JOB: u64 = 128 << 20;
const JOBS_MAX: usize = 32;
/// The number of background jobs whose working memory `PROCESS_BYTES` includes, and the allowance for each further one.
const JOBS_INCLUDED: usize = 2;
const JOB_BYTES: u64 = 16 << 20;

/// The configuration of a store. Sizes are in bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// The memory budget of the whole process, in bytes. Default 256 MiB. It is divided as follows:
    ///
    /// - A quarter for the write buffers ([`Settings::write_buffer_bytes`]).
    /// - A sixteenth for the log's two buffers.
    /// - 104 MiB, but at most three eighths, for the program itself: threads, connections, flushes,
    ///   compactions, and memory that the allocator retains. Each [background job](Settings::background_jobs) beyond
    ///   the second adds 16 MiB.
    /// - The rest, 80 MiB by default, for the caches. Up to seven tenths of this hold hot objects: keys that
    ///   have been read, with their newest values, up to 4 KiB each. Up to three quarters hold the indexes and
    ///   filters of tables. The remainder holds blocks.
    ///
    /// A budget below about 128 MiB is exceeded, because the program needs about 50 MiB even with few
    /// connections.
    pub memory_bytes: u64,
    /// The part of [`Settings::memory_bytes`] that memtables may take, sealed ones included. `None`: a quarter. A batch must fit in half of it.
    pub write_buffer_bytes: Option<u64>,
    /// A tree's memtable is sealed and flushed when it reaches this size, even when the budget has space. `None`: half of the write buffers.
    pub memtable_bytes: Option<u64>,
    /// The maximum size of a value. `None`: an eighth of [`Settings::memory_bytes`], at most 512 MiB.
    pub max_value_bytes: Option<u64>,
    /// The directory of the write-ahead log, for a log on a separate device. `None`: `wal` in the store's
    /// directory.
    pub wal_dir: Option<PathBuf>,
    /// Whether log segments are freed once their content is in tables.
    pub wal_retention: WalRetention,
    /// The size up to which log segments grow with the rate of writes, from 2 MiB. Default 64 MiB. A batch that
    /// does not fit into a segment gets a larger one.
    pub wal_segment_bytes: u64,
    /// The target size of the log. When the log reaches half of it, the trees that pin the oldest segment are
    /// flushed. Default 512 MiB. It is raised to the size of the write buffers.
    pub wal_bytes_max: u64,
    /// Writes fail with [`Error::DiskFull`](crate::Error::DiskFull) when the free disk space is below this
    /// size, and resume when a quarter more is free. Before that, they are paced so that compaction can keep up.
    /// The reserve is for deletions and the compactions that free their space, so it should be four times the size of a
    /// table, which is 16 MiB or 1/32 of a smaller device. Default 64 MiB.
    pub disk_reserve_bytes: u64,
    /// Values of at least this size are stored in blob files, separately from their keys. Default 4 KiB; 0
    /// separates every value.
    pub blob_threshold_bytes: u64,
    /// The uncompressed size of a table's data block. Default 4 KiB.
    pub block_bytes: u32,
    /// The number of Bloom filter bits per key in a table. Default 10.
    pub filter_bits_per_key: u32,
    /// Whether blocks and blobs are compressed (LZ4). Default on.
    pub compression: bool,
    /// The limit on the bytes that flushes and compactions read and write per second. The default, 0, means
    /// unlimited. Flushes count towards the limit but never wait. Compactions wait, unless the backlog is so
    /// large that writes would soon be throttled.
    pub background_bytes_per_second: u64,
    /// The number of trees that are compacted at once when there is a backlog. Half as many are flushed at once. `None`:
    /// three for every four cores and at least two, but only one for each 128 MiB of [`Settings::memory_bytes`].
    pub background_jobs: Option<usize>,
    /// The number of table and blob files that are kept open for reading. Default 512.
    pub open_files_max: usize,
    /// Identifies the keys that are purge markers. Default `None`: there are no markers, and the data that
    /// they would cover keeps taking space.
    pub purge: Option<PurgeKeys>,
    /// Divides keys with the same first byte into sections that are scanned independently. Default `None`.
    pub sections: Option<KeySections>,
    /// The first byte of keys that only [reads of the past](crate::Tree::with_past) use, such as those of a change log.
    /// If such an entry has an expiry time, it leaves the present as if it had already expired. Default `None`.
    pub past_keys: Option<u8>,
    /// The first two bytes of keys that continue with a rising counter of eight bytes in big-endian order, such as those
    /// of a change log. Neighbouring ones share a slot in the indexes in memory, which makes them cheaper to write and
    /// slower to look up. This affects no result. Default `None`.
    pub counter_keys: Option<[u8; 2]>,
    /// Whether the store runs its own background threads. Without them, background flushes and compactions
    /// run only in [`Store::run_background`](crate::Store::run_background), which lets a simulation control
    /// the schedule. Default on.
    pub background_threads: bool,
}

/// Defines which entries are *purge markers*. A marker with the key `marker` followed by `r` declares as
/// garbage all entries whose key starts with `covered` followed by `r` and whose version is below the
/// marker's. Its value ([`PurgeKeys::value`]) may end the range earlier.
///
/// Reads ignore markers, so after writing one, the caller must read only those keys of the range that it has
/// written again. Compaction applies a marker once the history at its version is gone and every
/// [`Snapshot`](crate::Snapshot) sees it, and drops the marker with the last entry that it covers. Until then
/// the marker can be retracted. If several markers have the same key, the last must cover everything that the
/// others do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PurgeKeys {
    /// The first key byte of purge markers, which are range deletions that only compaction applies.
    pub marker: u8,
    /// The first byte of the keys that purge markers (range deletions) can cover.
    pub covered: u8,
    /// The name prefix of the trees that have purge markers (range deletions). In other trees, the key bytes
    /// `marker` and `covered` have no special meaning.
    pub trees: &'static str,
}

/// Divides the keys with a given first byte into *sections* by a fixed-length prefix. For any other first
/// byte, all keys with that byte form one section. A scan sorts the entries of a memtable only in the
/// sections that it touches. This affects the cost of scans, never their results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeySections {
    /// The first byte of the keys that are divided into independently sorted sections.
    pub first: u8,
    /// The length of the prefix that the keys of a section share, including the first byte. Values above 16
    /// are treated as 16.
    pub bytes: u8,
}

/// The retention policy for log segments whose content has been flushed to tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalRetention {
    /// Log segments are deleted once their contents have been flushed to tables.
    Freed,
    /// Segments are never freed, so an empty data directory can be rebuilt from the log.
    All,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            memory_bytes: 256 << 20,
            write_buffer_bytes: None,
            memtable_bytes: None,
            max_value_bytes: None,
            wal_dir: None,
            wal_retention: WalRetention::Freed,
            wal_segment_bytes: 64 << 20,
            wal_bytes_max: 512 << 20,
            disk_reserve_bytes: 64 << 20,
            blob_threshold_bytes: 4 << 10,
            block_bytes: 4 << 10,
            filter_bits_per_key: 10,
            compression: true,
            background_bytes_per_second: 0,
            background_jobs: None,
            open_files_max: 512,
            purge: None,
            sections: None,
            past_keys: None,
            counter_keys: None,
            background_threads: true,
        }
    }
}

impl Settings {
    /// The defaults with the features that the server turns on, for trees of any name.
    #[cfg(test)]
    pub(crate) fn of_server() -> Settings {
        let purge = Some(PurgeKeys { marker: 0x22, covered: 0x20, trees: "" });
        Settings { purge, sections: Some(KeySections { first: 0x20, bytes: 12 }), ..Settings::default() }
    }

    /// Returns the hash by which the indexes in memory find a key. For one of the `counter_keys`, which consist of a
    /// prefix of two bytes and a rising counter of eight, the hash ends before the counter's last byte.
    #[inline]
    pub(crate) fn index_hash(&self, key: &[u8]) -> u64 {
        match key.first_chunk::<9>() {
            // Without the last byte of its counter, a new key usually gets a slot that is still in the CPU's cache.
            Some(start @ [first, second, ..]) if Some([*first, *second]) == self.counter_keys => {
                key_hash(start)
            }
            _ => key_hash(key),
        }
    }

    /// Returns the log directory of the store in `path`.
    pub(crate) fn log_dir(&self, path: &Path) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| path.join("wal"))
    }

    /// Returns the memory budget of all memtables, including sealed ones.
    pub(crate) fn write_budget_bytes(&self) -> u64 {
        self.write_buffer_bytes.unwrap_or(self.memory_bytes / 4).max(1 << 12)
    }

    /// Returns the size of the log at which the trees that pin its older half are flushed.
    pub(crate) fn log_limit_bytes(&self) -> u64 {
        self.wal_bytes_max.max(self.write_budget_bytes()) / 2
    }

    /// Returns the size at which level 0 is compacted. Each such compaction rewrites most of the level below, so a larger
    /// level 0 reduces write amplification.
    pub(crate) fn level_0_bytes(&self) -> u64 {
        (self.write_budget_bytes() * 2).min(LEVEL_0_BYTES_MAX)
    }

    /// Returns the number of compactions that may run at once. Unless it is configured, it is three for every four
    /// cores and at least two, as far as the memory budget allows. Asks the operating system for the number of cores.
    pub(crate) fn jobs(&self) -> usize {
        if let Some(jobs) = self.background_jobs {
            return jobs.clamp(1, JOBS_MAX);
        }
        // A simulation must not depend on the machine.
        if !self.background_threads {
            return 1;
        }

        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let by_memory = usize::try_from(self.memory_bytes / MEMORY_BYTES_PER_JOB).unwrap_or(usize::MAX);
        (cores * 3 / 4).max(2).min(by_memory).clamp(1, JOBS_MAX)
    }

    /// Returns the size at which a single memtable is sealed.
    pub(crate) fn memtable_limit_bytes(&self) -> u64 {
        let half = self.write_budget_bytes() / 2;
        self.memtable_bytes.unwrap_or(half).min(half).max(1 << 12)
    }

    /// Returns the memory budget of all caches, which is whatever the other uses leave (see
    /// [`Settings::memory_bytes`]).
    pub(crate) fn cache_bytes(&self) -> u64 {
        let others = self.write_budget_bytes()
            + self.memory_bytes / LOG_PART
            + PROCESS_BYTES.min(self.memory_bytes / 8 * PROCESS_EIGHTHS_MAX)
            + self.jobs().saturating_sub(JOBS_INCLUDED) as u64 * JOB_BYTES;
        self.memory_bytes.saturating_sub(others).max(1 << 16)
    }

    /// Returns the maximum size of a batch's log record. It fits a value of half the write buffers, its key,
    /// and a small opaque record that the caller stores with the batch.
    pub(crate) fn batch_limit_bytes(&self) -> u64 {
        (self.write_budget_bytes() / 2 + 2 * KEY_BYTES_MAX as u64).min(u64::from(u32::MAX))
    }

    /// Returns the maximum size of a value.
    pub(crate) fn value_limit_bytes(&self) -> u64 {
        self.max_value_bytes.unwrap_or((self.memory_bytes / 8).min(512 << 20))
    }
}

/// The configuration of a tree, which is fixed when the tree is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct TreeSettings {
    /// Whether the tree keeps no history: a shadowed entry is dropped once no snapshot sees it, whatever its
    /// version. Such a tree has no `floor`.
    pub newest_only: bool,
}

impl TreeSettings {
    /// Returns the settings of a tree that keeps older versions of its keys until its GC watermark (`floor`)
    /// passes them. This is the default.
    pub fn with_history() -> TreeSettings {
        TreeSettings { newest_only: false }
    }

    /// Returns the settings of a tree that keeps only the newest entry of each key.
    pub fn newest_only() -> TreeSettings {
        TreeSettings { newest_only: true }
    }
}

/// The store's source of time. It is injected so that simulations are reproducible.
pub trait Clock: Send + Sync + 'static {
    /// Returns the time since an arbitrary fixed point. It never decreases.
    fn monotonic(&self) -> Duration;
    /// Returns the milliseconds since the Unix epoch, for the creation time of files.
    fn unix_ms(&self) -> u64;
    /// Returns the time since boot, including suspension. This clock cannot be set, so it reveals whether
    /// [`Clock::unix_ms`] was stepped.
    fn boot(&self) -> Duration {
        self.monotonic()
    }
    /// Returns the id of the boot that [`Clock::boot`] counts from, if the system provides one.
    fn boot_id(&self) -> Option<String> {
        None
    }
}

/// The machine's clock.
#[derive(Debug)]
pub struct SystemClock {
    origin: std::time::Instant,
}

impl SystemClock {
    /// Creates a clock whose monotonic time starts now.
    #[expect(clippy::disallowed_methods, reason = "this is the injected clock")]
    pub fn new() -> SystemClock {
        SystemClock { origin: std::time::Instant::now() }
    }
}

impl Default for SystemClock {
    fn default() -> SystemClock {
        SystemClock::new()
    }
}

impl Clock for SystemClock {
    fn monotonic(&self) -> Duration {
        self.origin.elapsed()
    }

    #[expect(clippy::disallowed_methods, reason = "this is the injected clock")]
    fn unix_ms(&self) -> u64 {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        since.map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
    }

    fn boot(&self) -> Duration {
        let time = clock_gettime(BOOT_CLOCK);
        let part = |number: i64| u64::try_from(number).unwrap_or(0);
        Duration::from_secs(part(time.tv_sec)) + Duration::from_nanos(part(time.tv_nsec))
    }

    fn boot_id(&self) -> Option<String> {
        let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        Some(id.trim().to_owned())
    }
}

/// The clock that continues while the machine sleeps.
#[cfg(any(target_os = "linux", target_os = "android"))]
const BOOT_CLOCK: ClockId = ClockId::Boottime;

/// On these systems, the monotonic clock continues while the machine sleeps.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// Receives notifications of expired entries that flushes and compactions delete. See
/// [`Parts::expiry_listener`].
pub trait ExpiryListener: Send + Sync + 'static {
    /// Reports that `entries` entries of a tree are being deleted. Each was the newest entry of its key in
    /// the job's input; the tree may have a newer one elsewhere. `some` lists all of their keys or an evenly
    /// spaced sample, each with an upper bound on the entry's version. A job that fails and is retried
    /// reports its entries again.
    ///
    /// Called on the store's background threads. It may read the tree, but must not write.
    fn expired(&self, tree: &str, entries: u64, some: &[(Bytes, Version)]);
}

/// The dependencies of a store, which simulations replace.
#[derive(Clone)]
#[non_exhaustive]
pub struct Parts {
    /// The file system.
    pub fs: Arc<dyn Fs>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The listener that is notified when expired entries are deleted. Default: none.
    pub expiry_listener: Option<Arc<dyn ExpiryListener>>,
}

impl Parts {
    /// Returns the machine's file system and clock.
    pub fn real() -> Parts {
        Parts::new(Arc::new(StdFs), Arc::new(SystemClock::new()))
    }

    /// Combines a file system and a clock, without an expiry listener.
    pub fn new(fs: Arc<dyn Fs>, clock: Arc<dyn Clock>) -> Parts {
        Parts { fs, clock, expiry_listener: None }
    }
}
