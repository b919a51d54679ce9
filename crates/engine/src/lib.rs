//! Kvorum's storage engine: an embedded, multi-version LSM store.
//!
//! A [`Store`] is a directory that holds many [`Tree`]s, which share one write-ahead log, one cache and one
//! memory budget. A tree maps `(key, version)` to a value or a tombstone. **The caller assigns the version**,
//! such as an operation id, a timestamp or a counter. The highest version of a key wins, in whatever order
//! writes arrive. Reads can go back to an earlier version, and can hide individual versions.
//!
//! ```
//! use kvorum_engine::{Attributes, Batch, Durability, Parts, Settings, Store, TreeSettings, View};
//!
//! # fn main() -> kvorum_engine::Result<()> {
//! # let dir = tempfile::tempdir().expect("a temporary directory");
//! let store = Store::open(dir.path().join("store"), Settings::default(), Parts::real())?;
//! let users = store.tree("users", TreeSettings::default())?;
//!
//! let mut batch = Batch::new();
//! batch.put(&users, b"ada", 1, b"Lovelace", Attributes::default());
//! batch.put(&users, b"ada", 2, b"King", Attributes::default());
//! store.write(&batch, Durability::Synced)?.wait()?;
//!
//! let newest = users.get(b"ada", &View::newest())?.expect("it was written");
//! assert_eq!((newest.version, &newest.value[..]), (2, &b"King"[..]));
//! let earlier = users.get(b"ada", &View::at(1))?.expect("it was written");
//! assert_eq!(&earlier.value[..], b"Lovelace");
//! # Ok(())
//! # }
//! ```
//!
//! # Writing
//!
//! A [`Batch`] holds operations on any trees and is applied atomically. [`Store::write`] never blocks.
//! Readers see the batch when it returns, and the returned [`Commit`] resolves when the batch has the
//! requested [`Durability`]:
//!
//! | class | guarantee when the commit resolves |
//! | --- | --- |
//! | [`Durability::Buffered`] | the batch is in memory, and is lost if the process is killed |
//! | [`Durability::Written`] | the operating system has the batch; it survives a killed process, and after about a second a power failure |
//! | [`Durability::Synced`] | the batch and all earlier writes are on the device |
//!
//! Wait for a commit with [`Commit::wait`], or await it. Concurrent waiters share one write and one sync,
//! which one of them performs.
//!
//! ```
//! # use kvorum_engine::{Attributes, Batch, Durability, Parts, Settings, Store, TreeSettings, View};
//! # fn main() -> kvorum_engine::Result<()> {
//! # let dir = tempfile::tempdir().expect("a temporary directory");
//! # let store = Store::open(dir.path().join("store"), Settings::default(), Parts::real())?;
//! let (from, to) = (store.tree("from", TreeSettings::default())?, store.tree("to", TreeSettings::default())?);
//! let mut batch = Batch::new();
//! batch.delete(&from, b"k", 7, Attributes::default());
//! batch.put(&to, b"k", 7, b"moved", Attributes::default());
//! // Waits while the write buffers are full, where `write` would return `Busy`.
//! let commit = store.write_waiting(&batch, Durability::Written)?;
//! commit.wait()?;
//! # Ok(())
//! # }
//! ```
//!
//! When writes arrive faster than flushes and compactions can absorb them, the store limits their rate.
//! [`Store::write_waiting`] then pauses after each write, and [`Store::write`] returns `Busy` if it is too far ahead.
//! Asynchronous callers use [`Store::pause_after`].
//!
//! A write can be **late**: its version may be lower than existing versions of its key. It can be
//! **retracted** ([`Batch::retract`]), which undoes exactly that key and version. A whole tree can be
//! **cleared** up to a version in constant time ([`Batch::clear`]). [`Batch::note`] stores opaque bytes under
//! a version, such as a replication log entry, in the same log record and sync as the keys.
//!
//! # Reading
//!
//! A [`View`] selects what a read sees: the highest version, hidden versions, and optionally a [`Snapshot`].
//! [`Tree::get`] and [`Tree::range`] read through a view. [`Tree::version_of`] does not read the value, and
//! [`Tree::get_cached`] returns a result only if it needs no disk I/O. [`Tree::scan`] and
//! [`Tree::scan_cached`] read a range incrementally within a limit, the latter from memory only;
//! [`Scan::visit`] passes the entries to a callback. [`Store::prefetch`] prefetches for callers that are
//! about to look up many keys.
//!
//! ```
//! # use kvorum_engine::{Attributes, Batch, Direction, Durability, Parts, Settings, Store, TreeSettings, View};
//! # fn main() -> kvorum_engine::Result<()> {
//! # let dir = tempfile::tempdir().expect("a temporary directory");
//! # let store = Store::open(dir.path().join("store"), Settings::default(), Parts::real())?;
//! # let tree = store.tree("t", TreeSettings::default())?;
//! let mut batch = Batch::new();
//! for (version, key) in (1..).zip(["plum", "pear", "apple"]) {
//!     batch.put(&tree, key.as_bytes(), version, b"fruit", Attributes::default());
//! }
//! store.write(&batch, Durability::Buffered)?.wait()?;
//! let snapshot = store.snapshot();
//! let mut batch = Batch::new();
//! batch.clear(&tree, 10);
//! store.write(&batch, Durability::Buffered)?.wait()?;
//!
//! assert_eq!(tree.range(.., &View::newest(), Direction::Forward)?.count(), 0);
//! let then = View::newest().of(&snapshot);
//! let keys: Result<Vec<_>, _> = tree.prefix(b"p", &then, Direction::Backward)?.map(|pair| Ok(pair?.0)).collect();
//! assert_eq!(keys.map_err(|e: kvorum_engine::Error| e)?, ["plum", "pear"]);
//! # Ok(())
//! # }
//! ```
//!
//! # History and garbage collection
//!
//! Nothing is purged until the caller allows it by setting a floor:
//!
//! - [`Tree::set_floor`]: the history below this version may be dropped.
//! - [`Tree::set_tombstone_floor`]: deletions up to this version are known to all replicas.
//! - [`Tree::retain_notes_from`]: notes below this version may be dropped.
//! - [`Tree::set_expiry_floor`]: entries that expired by this time may be deleted.
//!
//! The first three floors only rise. The store never consults a clock to decide whether an entry has expired.
//! A tree with [`newest_only`](TreeSettings::newest_only) keeps no history at all. In a tree with a long history,
//! [`Tree::set_present_floor`] moves the old versions out of the way of current reads.
//!
//! A single entry, a *purge marker*, can declare a range of keys that is never read again as garbage. See
//! [`PurgeKeys`].
//!
//! # Copying and verifying data
//!
//! [`Tree::delta`] streams the changes between two versions. [`Tree::export`] and [`Tree::ingest`] transfer a
//! tree as files. [`Store::checkpoint`] creates a copy of the store from hard links. [`Store::verify`] reads
//! all files and verifies their checksums.
//!
//! # Failures
//!
//! The kinds of [`Error`] are chosen by how the caller should react. After a failed write or sync of the log
//! or the manifest, the state on disk is unknown. The store is then *poisoned*: it serves the acknowledged
//! data and rejects writes until it is reopened. On a full disk, writes are rejected before they take effect,
//! and resume automatically. Corruption yields an error with the file and offset, never a wrong result.
//!
//! # Files
//!
//! ```text
//! LOCK · FORMAT                    one process at a time; a store in an unknown format is not modified
//! CURRENT → MANIFEST-NNNNNN        which files the store consists of: a log of edits
//! BALLAST                          space that is released when the disk is full, so that deletes continue
//! CLOSED                           how far the log reached at the last clean shutdown, and a copy of the manifest
//! wal/NNNNNNNNNNNN.wal             batches, until they are in tables; may be on a separate disk (docs/internals/formats/log.md)
//! tables/NNNNNNNNNNNN.sst          sorted entries (docs/internals/formats/table.md)
//! blobs/NNNNNNNNNNNN.blob          large values, stored separately from their keys (docs/internals/formats/blob.md)
//! ```

mod background;
mod ballast;
mod batch;
mod blob;
mod cache;
mod check;
mod checksum;
mod closed;
mod codec;
mod compaction;
mod counters;
mod damage;
mod disk;
mod error;
#[cfg(test)]
mod fixtures;
mod flush;
pub mod fs;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod idle_trees;
mod invariant;
mod iter;
mod log_owner;
mod make_dir;
mod memtable;
mod mutations;
mod objects;
mod options;
mod output;
mod pacer;
mod panics;
mod prefetch;
mod rate_limiter;
mod record;
mod recovery;
mod schedule;
mod signals;
mod snapshot;
mod sst;
mod stall;
mod stats;
mod store;
mod tree;
mod types;
mod version;
mod view;
mod wal;

pub use batch::{Attributes, Batch};
pub use check::{
    CheckProgress, Checked, Misordered, Salvaged, check, check_showing, empty_trees, files_by_tree, rebuild,
    salvage,
};
pub use checksum::key_hash;
pub use compaction::{CompactionStats, PurgeRange};
pub use disk::SpaceClaim;
pub use error::{Error, Result};
pub use iter::{CountBudget, Range, Scan, ScanLimit, Scanned, Visited};
#[doc(hidden)]
pub use log_owner::{is_log_file, opening_mark};
#[cfg(feature = "mutations")]
pub use mutations::{Mutation, mutate};
pub use options::{
    Clock, ExpiryListener, KeySections, Parts, PurgeKeys, Settings, SystemClock, TreeSettings, WalRetention,
};
#[doc(hidden)]
pub use panics::panic_affects_store;
#[cfg(feature = "mutations")]
pub use schedule::schedule_with;
pub use snapshot::Snapshot;
pub use stats::{LevelStats, StoreStats};
pub use store::{Checkpoint, Room, Store, Verified};
pub use tree::{Baseline, ChangeMark, Delta, DeltaEntry, Exported, Tree, TreeStats};
pub use types::{Durability, KEY_BYTES_MAX, Kind, Sequence, TreeId, Version};
pub use view::{Cached, Direction, Found, FoundKind, FoundVersion, View};
pub use wal::Commit;

/// Runs the examples of the README as doctests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct ManualExamples;
