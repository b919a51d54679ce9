//! The common part of flushes and compactions: reads the inputs, filters them through the stream, and writes the entries
//! that are kept to the present and to the past.

use super::output::{BlobOptions, OutputFiles, Outputs};
use super::rules::Rules;
use super::stream::{DropSummary, KeptEntry, Stream};
use super::throttle::Progress;
use crate::blob::{BlobSet, BlobStore};
use crate::disk::Loan;
use crate::error::{Error, Result};
use crate::iter::{Clears, Cursor, Merge};
use crate::sst::{ALL_SPACES, Head, TableOptions};
use crate::store::Shared;
use crate::tree::TreeState;
use crate::types::{InternalEntry, Sequence, Space, TreeId, Version};
use crate::version::{Change, Files, FloorKind, LEVELS, Run, RunRecord, TableFile, Until};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};

/// The number of entries after which a job reports its progress and checks whether the store is being closed.
const ENTRIES_PER_REPORT: u64 = 1024;
/// The level that is recorded in the tables of the past.
pub(super) const PAST_LEVEL: usize = LEVELS;

/// The description of a job's output files.
#[derive(Clone, Copy)]
pub(super) struct Layout<'a> {
    pub(super) level: usize,
    /// The size at which a table is closed.
    pub(super) table_bytes: u64,
    /// The keys before which a table is closed.
    pub(super) cuts: &'a [Bytes],
    /// The blob files that are being emptied.
    pub(super) victims: &'a [u64],
    pub(super) blobs: &'a BlobSet,
    /// The largest sequence in the inputs.
    pub(super) largest_sequence: Sequence,
    /// The version up to which all purge markers have been applied.
    pub(super) purged_upto: Version,
}

/// The complete files of a job. They are removed on drop unless they are kept.
pub(crate) struct Rewritten<'f> {
    pub(super) present: OutputFiles<'f>,
    pub(super) past: OutputFiles<'f>,
    /// The number of the run that the tables of the past form.
    pub(super) run_number: u64,
    pub(super) until: Until,
    pub(super) dropped: DropSummary,
}

/// The files of a job in the form in which readers use them.
#[derive(Default)]
pub(crate) struct Added {
    pub(crate) tables: Vec<Arc<TableFile>>,
    pub(crate) run: Option<Arc<Run>>,
    pub(crate) blobs: Vec<Arc<BlobStore>>,
}

impl<'f> Rewritten<'f> {
    /// Returns the result of a job that only removes files.
    pub(super) fn nothing(files: &'f Files) -> Rewritten<'f> {
        Rewritten {
            present: OutputFiles::none(files),
            past: OutputFiles::none(files),
            run_number: 0,
            until: Until::default(),
            dropped: DropSummary::default(),
        }
    }

    pub(crate) fn files(&self) -> [&OutputFiles<'f>; 2] {
        [&self.present, &self.past]
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.present.bytes() + self.past.bytes()
    }

    /// See [`OutputFiles::keep`].
    pub(crate) fn keep(&mut self) {
        self.present.keep();
        self.past.keep();
    }

    /// Announces that the job has dropped or moved deletions. This must precede the publication of its files.
    pub(crate) fn raise_watermarks(&self, tree: &TreeState) {
        tree.raise_floor(FloorKind::Gc, self.dropped.tombstone.unwrap_or(0));
        tree.moved_deletions.fetch_max(self.dropped.moved_deletion, Release);
    }

    /// Returns the manifest changes that add the files to a tree: the tables of the present in `level`, those of the
    /// past as one run, and the blob files. If the job has dropped deletions, a last change raises the GC floor to
    /// cover them.
    pub(crate) fn changes(&self, tree: TreeId, level: usize) -> Vec<Change> {
        let tables = self.present.tables.iter().map(|meta| Change::TableAdded {
            tree,
            level: level as u8,
            meta: Box::new(meta.clone()),
            foreign: None,
        });
        let run = self.run().map(|run| Change::RunAdded { tree, number: self.run_number, run });
        let blobs = self.files().into_iter().flat_map(|files| &files.blobs);
        let floor = self.dropped.tombstone.map(|value| Change::Floor { tree, floor: FloorKind::Gc, value });

        tables
            .chain(run)
            .chain(blobs.map(|blob| Change::BlobAdded { tree, blob: *blob }))
            .chain(floor)
            .collect()
    }

    /// Returns the clears of a tree without those that the job has dropped.
    pub(crate) fn remaining_clears(&self, clears: Option<&Arc<Clears>>) -> Option<Arc<Clears>> {
        let dropped_clears = &self.dropped.clears;
        if dropped_clears.is_empty() {
            return clears.cloned();
        }

        let mut marks = clears?.marks.clone();
        marks.retain(|mark| !dropped_clears.contains(&(mark.cleared.version, mark.cleared.sequence)));
        (!marks.is_empty()).then(|| Arc::new(Clears { marks }))
    }

    /// Creates new handles through which readers can use the job's tables, its run of the past and its blob files. No
    /// file is opened yet.
    pub(crate) fn added(&self, files: &Arc<Files>) -> Added {
        let blobs = self.files().into_iter().flat_map(|files| &files.blobs);
        Added {
            tables: self
                .present
                .tables
                .iter()
                .map(|meta| TableFile::new(files, meta.clone(), None))
                .collect(),
            run: self.run().map(|record| Run::new(files, self.run_number, &record)),
            blobs: blobs.map(|blob| BlobStore::new(files, *blob)).collect(),
        }
    }

    fn run(&self) -> Option<RunRecord> {
        let tables: Vec<_> = self.past.tables.iter().map(|meta| (meta.clone(), None)).collect();
        (!tables.is_empty()).then_some(RunRecord { until: self.until, tables })
    }
}

/// Writes the entries of a job, and reports its progress.
pub(super) struct Sink<'f, 'a> {
    shared: &'f Shared,
    present: Outputs<'f, 'a>,
    past: Outputs<'f, 'a>,
    loan: &'a mut Loan<'f>,
    progress: Progress<'a>,
    /// The entries that were read since the last report.
    unreported: u64,
    reported_bytes: u64,
    /// The uncompressed size of the outputs at which the next report is due.
    next_report: u64,
}

impl<'f, 'a> Sink<'f, 'a> {
    /// Creates the sink of a flush or compaction, with two sets of output files: one for the level in `layout`, and one
    /// for the past, which holds old entries that only reads of earlier states need. The written bytes are reported to
    /// `loan`, which accounts for disk space, and to `progress`.
    pub(super) fn new(
        shared: &'f Shared,
        layout: Layout<'a>,
        loan: &'a mut Loan<'f>,
        progress: Progress<'a>,
    ) -> Self {
        let blob_options = BlobOptions {
            threshold_bytes: shared.settings.blob_threshold_bytes,
            file_bytes: shared.file_bytes_max(),
            compress: shared.settings.compression,
            victims: layout.victims,
            blobs: layout.blobs,
        };
        let outputs = |level: usize, table_bytes: u64| {
            let options =
                TableOptions { purged_upto: layout.purged_upto, ..shared.table_options(level as u8) };
            Outputs::new(
                &shared.files,
                &shared.versions,
                options,
                blob_options,
                table_bytes,
                layout.largest_sequence,
            )
        };
        Sink {
            shared,
            present: outputs(layout.level, layout.table_bytes).cut_at(layout.cuts),
            past: outputs(PAST_LEVEL, shared.file_bytes_max()),
            next_report: loan.interval_bytes(),
            loan,
            progress,
            unreported: 0,
            reported_bytes: 0,
        }
    }

    pub(super) fn add(&mut self, space: Space, kept: KeptEntry) -> Result<()> {
        if kept.is_past { self.past.add(space, kept) } else { self.present.add(space, kept) }
    }

    /// Counts an entry that a flush or compaction has read. At intervals, checks that the store is open and reports
    /// the job's progress and disk usage, which may sleep for the rate limit. Returns whether it has reported.
    ///
    /// # Errors
    /// `Closed` and `DiskFull` if the job must stop.
    pub(super) fn count_entry(&mut self) -> Result<bool> {
        self.unreported += 1;
        let raw_bytes = self.present.raw_bytes() + self.past.raw_bytes();
        if self.unreported < ENTRIES_PER_REPORT && raw_bytes < self.next_report {
            return Ok(false);
        }

        if self.shared.closed.load(Acquire) {
            return Err(Error::Closed);
        }
        self.next_report = raw_bytes + self.loan.interval_bytes();
        self.report()?;
        Ok(true)
    }

    fn report(&mut self) -> Result<()> {
        let bytes = self.reported_bytes.max(self.present.bytes() + self.past.bytes());
        let reported_before = std::mem::replace(&mut self.reported_bytes, bytes);
        self.loan.add(bytes - reported_before)?;
        (self.progress)(std::mem::take(&mut self.unreported), bytes)
    }

    /// Closes the files. The tables of the past form a run whose place is after all runs that existed when the job
    /// began. The directories are not synced yet.
    pub(super) fn finish(mut self, until: Until, dropped: DropSummary) -> Result<Rewritten<'f>> {
        self.report()?;
        let present = self.present.finish()?;
        let past = self.past.finish()?;
        let run_number = past.tables.first().map_or(0, |table| table.id);
        Ok(Rewritten { present, past, run_number, until, dropped })
    }
}

/// Returns the entry at which `merge` is.
pub(super) fn current_entry(merge: &Merge) -> Result<Option<InternalEntry>> {
    let Some(&Head { version, sequence, kind, late, expires_at, tag }) = merge.head() else {
        return Ok(None);
    };
    let key = merge.key_bytes();
    let payload = merge.payload()?;
    Ok(Some(InternalEntry { key, version, sequence, kind, late, expires_at, tag, payload }))
}

impl Shared {
    /// Writes the entries that must be kept of those that `inputs` returns for each key space.
    ///
    /// This is the common part of flushes and compactions. Kept entries go to ordinary tables, or to a run of the
    /// past if only reads of earlier states need them. The new files are not yet part of the tree.
    pub(super) fn rewrite<'f>(
        &self,
        tree: &TreeState,
        rules: &Rules,
        inputs: impl Fn(Space) -> Result<Merge>,
        mut sink: Sink<'f, '_>,
    ) -> Result<Rewritten<'f>> {
        let mut dropped = DropSummary::default();
        for space in ALL_SPACES {
            let dropped_in_space =
                self.filter(tree, Stream::new(rules, space), space, inputs(space)?, &mut sink)?;
            dropped.add(dropped_in_space);
        }

        // Readers at or above this version, and past this expiry time, do not need the new run.
        let version = rules.present.map_or(0, |present| present.floor);
        sink.finish(Until { version, time: dropped.moved_expiry }, dropped)
    }

    /// Writes the entries of one key space that `stream` keeps from `merge` to `sink`, and reports expired keys to
    /// the expiry listener. Returns a summary of what was dropped.
    fn filter(
        &self,
        tree: &TreeState,
        mut stream: Stream<'_>,
        space: Space,
        mut merge: Merge,
        sink: &mut Sink<'_, '_>,
    ) -> Result<DropSummary> {
        let mut retained = Vec::new();
        while let Some(entry) = current_entry(&merge)? {
            stream.offer(entry, &mut retained);
            for entry in retained.drain(..) {
                sink.add(space, entry)?;
            }

            merge.advance()?;
            // Expired keys are passed on in batches, at the same intervals as the job's progress.
            let has_reported_progress = sink.count_entry()?;
            if has_reported_progress {
                self.report_expired(tree, stream.expired());
            }
        }

        let mut dropped = stream.finish(&mut retained);
        self.report_expired(tree, &mut dropped.expired);
        for entry in retained {
            sink.add(space, entry)?;
        }
        Ok(dropped)
    }
}
