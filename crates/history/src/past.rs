//! Finds the state of a shard at a stamp. All functions block.

use crate::record::{Commit, LAST_FLUSH_KEY, Record, decode_flush, first_key, stamp_in, written_bytes};
use crate::stamp::Stamp;
use crate::window::Window;
use kvorum_catalog::Result;
use kvorum_engine::{Direction, ScanLimit, Snapshot, Tree, Version, View};
use std::ops::ControlFlow;

/// The history of one shard, as a snapshot has it.
#[derive(Clone, Copy)]
pub struct ShardHistory<'s> {
    pub(crate) tree: &'s Tree,
    pub(crate) snapshot: &'s Snapshot,
    /// The highest version that is read.
    pub(crate) top: Version,
    pub(crate) window: Window,
    /// All segments after the horizon, if the reader has looked them up once for many reads.
    pub(crate) known_segments: Option<&'s [Segment]>,
}

/// The versions of a shard's tree that make up its state at a stamp.
#[derive(Debug, Clone)]
pub struct PastState {
    tree: Tree,
    at: Version,
    /// The commits up to `at` that have later stamps.
    hidden: Vec<Version>,
}

/// The limits that a shard's history sets for compaction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retention {
    /// The highest history floor that is allowed.
    pub version: Version,
    /// Entries that still exist at this time, in Unix milliseconds, must not be dropped as expired.
    pub time_ms: u64,
}

impl Retention {
    /// The retention of a shard without a history.
    pub const UNLIMITED: Retention = Retention { version: Version::MAX, time_ms: u64::MAX };

    /// Returns the limits that keep the history of `tree`, judged by its entries up to the version `top`. Later
    /// entries cannot lower them.
    pub fn of(tree: &Tree, snapshot: &Snapshot, top: Version) -> Result<Retention> {
        let Some(history) = ShardHistory::open_at(tree, snapshot, top)? else {
            return Ok(Retention { version: top, ..Retention::UNLIMITED });
        };

        // The oldest readable state needs the versions from just before the first commit after the horizon.
        let horizon = history.window.horizon;
        let (segment, first) = history.first_after(horizon)?;
        Ok(Retention { version: first.map_or(segment.top, |first| first.before), time_ms: horizon.time_ms() })
    }

    /// Lets compaction take the versions that are overwritten at `floor` out of the present, and drop those that the
    /// history does not need.
    pub fn free_overwritten(self, tree: &Tree, floor: Version) -> kvorum_engine::Result<()> {
        // In the other order, a compaction in between could move to the past what it may drop.
        tree.set_floor(floor.min(self.version))?;
        tree.set_present_floor(floor)
    }

    /// Returns limits that satisfy both.
    #[must_use]
    pub fn and(self, other: Retention) -> Retention {
        Retention { version: self.version.min(other.version), time_ms: self.time_ms.min(other.time_ms) }
    }
}

impl PastState {
    /// Returns the handle through which this state is read. It also finds the keys that have expired since.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Returns the view of this state in the snapshot for which it was found.
    pub fn view<'v>(&'v self, snapshot: &'v Snapshot) -> View<'v> {
        View::at(self.at).hiding(&self.hidden).of(snapshot)
    }

    /// Returns whether the state includes the write with this version.
    pub(crate) fn includes(&self, version: Version) -> bool {
        version <= self.at && !self.hidden.contains(&version)
    }
}

impl<'s> ShardHistory<'s> {
    /// Returns the history of a shard, or `None` if it has none.
    pub fn open(tree: &'s Tree, snapshot: &'s Snapshot) -> Result<Option<ShardHistory<'s>>> {
        ShardHistory::open_at(tree, snapshot, Version::MAX)
    }

    fn open_at(tree: &'s Tree, snapshot: &'s Snapshot, top: Version) -> Result<Option<ShardHistory<'s>>> {
        let window = Window::read(tree, &View::at(top).of(snapshot))?;
        Ok(window.map(|window| ShardHistory { tree, snapshot, top, window, known_segments: None }))
    }

    /// Returns the shard's window, with `reserved` raised to the stamp of its last commit. A writer continues from
    /// there.
    pub fn recover(tree: &Tree, snapshot: &Snapshot) -> Result<Option<Window>> {
        let Some(history) = ShardHistory::open(tree, snapshot)? else { return Ok(None) };
        let window = history.window;
        let last = history.scan(history.top, window.reserved, Stamp::MAX, Direction::Backward)?.next();
        let reserved = last.transpose()?.map_or(window.reserved, |last| last.commit.stamp);
        Ok(Some(Window { reserved, ..window }))
    }

    /// Returns the shard's state at `stamp`, which must be closed and not before the horizon. A stamp is a place in the
    /// order of commits. It is closed once all commits up to it are stored, and the horizon is the oldest one that can
    /// be read. The state is a version of the tree, without the commits below that version that have later stamps.
    pub fn state_at(&self, stamp: Stamp) -> Result<PastState> {
        let (segment, first) = self.first_after(stamp)?;
        let tree = self.tree_since(stamp);
        let Some(first) = first else { return Ok(PastState { tree, at: segment.top, hidden: Vec::new() }) };

        // Add the transactions across groups that belong to the state but were stored after `first`. Their keys
        // were locked in between, so they do not depend on the commits that are hidden.
        let mut at = first.before;
        let mut high = stamp;
        for record in self.records(segment, first.low, stamp)? {
            let commit = record?.commit;
            if commit.op > first.op {
                at = at.max(commit.op);
                high = high.max(commit.high);
            }
        }

        // Hide the commits below `at` with later stamps. A record can have several parts, which share their `op`.
        let mut hidden: Vec<Version> = Vec::new();
        for record in self.records(segment, stamp, high)? {
            let op = record?.commit.op;
            if op < at && hidden.last() != Some(&op) {
                hidden.push(op);
            }
        }

        Ok(PastState { tree, at, hidden })
    }

    /// Returns a handle that finds all entries that had not expired at `stamp`, and so all records with later stamps. It
    /// leaves out the older parts of the past (the tables of old entries that only the history needs), which makes a
    /// scan of recent stamps cheap.
    fn tree_since(&self, stamp: Stamp) -> Tree {
        self.tree.with_past(stamp.time_ms())
    }

    /// Returns a handle that finds all expired entries and tombstones that the tree still has.
    pub(crate) fn whole_tree(&self) -> Tree {
        self.tree.with_past(0)
    }

    /// Returns the segment (the part of the history between two flushes) that contains `stamp`, and the commit with the
    /// lowest version among those that it has after `stamp`, if there are any. A stamp is a place in the order of
    /// commits, which can differ from the order of versions for transactions across groups.
    fn first_after(&self, stamp: Stamp) -> Result<(Segment, Option<Commit>)> {
        let segment = self.segments(stamp, stamp)?.pop().unwrap_or(Segment::whole(self.top));
        let mut later = self.records(segment, stamp, Stamp::MAX)?;
        let Some(mut first) = later.next().transpose()?.map(|record| record.commit) else {
            return Ok((segment, None));
        };

        let high = first.high;
        // Commits with stamps up to `high` may have been stored before `first`, and so have lower versions.
        if high > first.stamp {
            for record in later {
                let commit = record?.commit;
                if commit.stamp > high {
                    break;
                }
                if commit.op < first.op {
                    first = commit;
                }
            }
        }

        Ok((segment, Some(first)))
    }

    /// Returns the segments (the parts of the history between two flushes) that have records after `stamp` and up to
    /// `upto`, newest first. The last one has the state at `stamp`.
    pub(crate) fn segments(&self, stamp: Stamp, upto: Stamp) -> Result<Vec<Segment>> {
        if let Some(all) = self.known_segments {
            // The reader has already looked up all segments, newest first, so the result is a slice of them.
            let index = |stamp| all.partition_point(|segment| segment.after >= stamp).min(all.len() - 1);
            return Ok(all[index(upto.max(stamp))..=index(stamp)].to_vec());
        }

        let mut segment = Segment::whole(self.top);
        let mut segments = Vec::new();
        let tree = self.tree_since(stamp);
        // Walk back through the flushes after `stamp`. Each names the version before it, at which the previous flush is
        // visible.
        while let Some(found) = tree.get(LAST_FLUSH_KEY, &View::at(segment.top).of(self.snapshot))?
            && found.is_value()
            && found.version > self.window.since
            && let (flush, before) = decode_flush(found)?
            && flush > stamp
        {
            if flush <= upto {
                segments.push(Segment { after: flush.previous(), ..segment });
            }
            segment = Segment { upto: flush.previous(), ..Segment::whole(before) };
        }

        segments.push(segment);
        Ok(segments)
    }

    /// Iterates over the records of a segment with stamps above `after` and up to `upto`.
    pub(crate) fn records(&self, segment: Segment, after: Stamp, upto: Stamp) -> Result<Records> {
        self.scan(segment.top, after.max(segment.after), upto.min(segment.upto), Direction::Forward)
    }

    /// Passes the stamp and the approximate size of each commit after `after` to `visitor`, oldest first, until it breaks.
    /// The size is encoded in the tag of the commit's change record, so no value is read. Records up to the version
    /// `window.since` belong to an earlier history, and are skipped.
    pub(crate) fn sizes_after(
        &self,
        after: Stamp,
        mut visitor: impl FnMut(Stamp, u64) -> ControlFlow<()>,
    ) -> Result<()> {
        let mut flow = ControlFlow::Continue(());
        for segment in self.segments(after, Stamp::MAX)?.into_iter().rev() {
            let after = after.max(segment.after);
            if flow.is_break() || after >= segment.upto {
                continue;
            }

            let low = first_key(after.next());
            let high = first_key(segment.upto.next());
            let view = View::at(segment.top).of(self.snapshot);
            let tree = self.tree_since(after);
            let mut scan = tree.scan(&low[..]..&high[..], &view, Direction::Forward, ScanLimit::NONE)?;
            scan.visit_versions(ScanLimit::NONE.entries, &mut |key, found| {
                if let Some(stamp) = stamp_in(key)
                    && found.version > self.window.since
                {
                    flow = visitor(stamp, written_bytes(found.tag));
                }
                flow
            })?;
        }
        Ok(())
    }

    fn scan(&self, top: Version, after: Stamp, upto: Stamp, direction: Direction) -> Result<Records> {
        let low = first_key(after.next());
        let high = first_key(upto.next());
        let view = View::at(top).of(self.snapshot);

        let range =
            (after < upto).then(|| self.tree_since(after).range(&low[..]..&high[..], &view, direction));
        Ok(Records { range: range.transpose()?, since: self.window.since })
    }
}

/// A part of a history between two flushes. No commit overtakes a flush, so it is a range of both versions and stamps.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Segment {
    /// The last version before the next flush, which hides the segment's records.
    pub(crate) top: Version,
    /// The bounds of the stamps that are read. They keep scans from passing over the records of other segments.
    after: Stamp,
    upto: Stamp,
}

impl Segment {
    fn whole(top: Version) -> Segment {
        Segment { top, after: Stamp::default(), upto: Stamp::MAX }
    }
}

/// An iterator over change records.
pub(crate) struct Records {
    range: Option<kvorum_engine::Range>,
    since: Version,
}

impl Iterator for Records {
    type Item = Result<Record>;

    fn next(&mut self) -> Option<Result<Record>> {
        let since = self.since;
        let entry =
            self.range.as_mut()?.find(|entry| !matches!(entry, Ok((_, found)) if found.version <= since))?;
        Some(entry.map_err(Into::into).and_then(|(key, found)| Record::decode(&key, found.value)))
    }
}
