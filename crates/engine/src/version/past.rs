//! The past of a tree: the entries that only reads of earlier states need, stored apart from the present.
//!
//! Each flush or compaction that moves entries out of the present writes them as one *run*, a list of tables with
//! disjoint keys. These rules hold for every run:
//!
//! - A key and version is in one place only, and can no longer be written or retracted. So a read may search the
//!   runs in any order, and takes the highest version that it finds.
//! - Each entry is shadowed, deleted or expired for a reader that has reached the run's [`Until`].
//! - A tombstone is never in an earlier run than the entries that it hides.
//!
//! The oldest runs can therefore be skipped by a reader, or dropped, but never a run after one that stays.

use super::edit::IngestedMeta;
use super::levels::{Files, TableFile, covering};
use crate::sst::TableMeta;
use crate::types::Version;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The point from which readers no longer need a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Until {
    /// The present floor with which the run was written.
    pub(crate) version: Version,
    /// The latest expiry time of an entry that is in the run because it has expired, or 0.
    pub(crate) time: u64,
}

impl Until {
    /// Returns the point from which both runs are unneeded.
    pub(crate) fn max(self, other: Until) -> Until {
        Until { version: self.version.max(other.version), time: self.time.max(other.time) }
    }
}

/// The manifest's record of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RunRecord {
    pub(crate) until: Until,
    /// The tables, in the order of their keys.
    pub(crate) tables: Vec<(TableMeta, Option<IngestedMeta>)>,
}

/// A run with its files.
pub(crate) struct Run {
    /// The run's place in the order of the runs. Numbers come from the store's file ids.
    pub(crate) number: u64,
    pub(crate) until: Until,
    /// The tables, in the order of their keys.
    pub(crate) tables: Arc<Vec<Arc<TableFile>>>,
    pub(crate) file_bytes: u64,
    pub(crate) smallest_version: Version,
    pub(crate) largest_version: Version,
}

impl Run {
    /// Builds a run of the past (a sorted list of tables with old entries) from its manifest record, and computes its
    /// size and its range of versions. Opens no file.
    pub(crate) fn new(files: &Arc<Files>, number: u64, record: &RunRecord) -> Arc<Run> {
        let metas = || record.tables.iter().map(|(meta, _)| meta);
        let tables =
            record.tables.iter().map(|(meta, foreign)| TableFile::new(files, meta.clone(), *foreign));
        Arc::new(Run {
            number,
            until: record.until,
            tables: Arc::new(tables.collect()),
            file_bytes: metas().map(|meta| meta.file_bytes).sum(),
            smallest_version: metas()
                .map(|meta| meta.properties.smallest_version)
                .min()
                .unwrap_or(Version::MAX),
            largest_version: metas().map(|meta| meta.properties.largest_version).max().unwrap_or(0),
        })
    }

    /// Returns the table that may hold the key.
    pub(crate) fn covering(&self, key: &[u8]) -> Option<&Arc<TableFile>> {
        covering(&self.tables, key)
    }
}

/// The runs of a tree. The value is never modified, only replaced.
#[derive(Clone, Default)]
pub(crate) struct Past {
    /// The runs, oldest first.
    runs: Vec<Arc<Run>>,
    /// The point from which no run is needed.
    until: Until,
}

impl Past {
    /// Builds the past from the runs in a tree's manifest record.
    pub(crate) fn of(records: &BTreeMap<u64, RunRecord>, files: &Arc<Files>) -> Past {
        Past::new(records.iter().map(|(number, record)| Run::new(files, *number, record)).collect())
    }

    fn new(mut runs: Vec<Arc<Run>>) -> Past {
        runs.sort_by_key(|run| run.number);
        let until = runs.iter().map(|run| run.until).fold(Until::default(), Until::max);
        Past { runs, until }
    }

    /// Returns the past without the runs with the numbers in `removed`, and with the runs in `added`.
    pub(crate) fn changed(&self, removed: &[u64], added: &[Arc<Run>]) -> Past {
        let remaining = self.runs.iter().filter(|run| !removed.contains(&run.number));
        Past::new(remaining.chain(added).cloned().collect())
    }

    /// Returns the runs, oldest first.
    pub(crate) fn runs(&self) -> &[Arc<Run>] {
        &self.runs
    }

    /// Returns the point from which no run is needed.
    pub(crate) fn until(&self) -> Until {
        self.until
    }

    /// Iterates over all tables, those of the newest run first.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<TableFile>> {
        self.runs.iter().rev().flat_map(|run| run.tables.iter())
    }

    /// Returns the number of the oldest runs that are unneeded, because they all satisfy `is_passed`.
    #[inline]
    pub(crate) fn count_passed(&self, is_passed: impl Fn(Until) -> bool) -> usize {
        // `self.until` is the maximum over all runs, so this saves examining each.
        if is_passed(self.until) {
            return self.runs.len();
        }
        self.runs.iter().take_while(|run| is_passed(run.until)).count()
    }
}
