//! Log recovery: finds the end of the log, then replays its records.

use super::log::LogSettings;
use super::reader::{BadGroup, FIRST_GROUP_AT, Group, SegmentReader};
use super::segments::{self, Chain, Segment};
use super::writer::SealedSegment;
use crate::error::{Error, Result};
use crate::fs::Fs;
use crate::mutations::{Mutation, has_test_mutation};
use crate::types::Sequence;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};

/// The result of recovery.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Recovered {
    /// The sequence that the next operation gets.
    pub(crate) next_sequence: Sequence,
    /// The number of records passed to `replay`.
    pub(crate) records: u64,
    /// The total size of those records, in bytes.
    pub(crate) record_bytes: u64,
    /// The torn tail that a crash left after the last complete group.
    pub(crate) torn: Option<Torn>,
}

/// A torn tail: invalid bytes after the last complete group of the log. No later group proves that they were
/// synced, so they are treated as a write that a crash interrupted, and are discarded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Torn {
    pub(crate) path: PathBuf,
    /// The offset at which the tail begins.
    pub(crate) offset: u64,
    /// The length of the tail, excluding trailing zeros.
    pub(crate) bytes: u64,
    /// The number of operations that can still be counted in the tail. At least this many were dropped.
    pub(crate) operations: u64,
}

/// A log whose end is known and whose records have not been replayed yet.
pub(crate) struct UnreplayedLog {
    segments: Vec<SegmentEnd>,
    next_sequence: Sequence,
    /// The lowest sequence that may be missing from the tables.
    needed_from: Sequence,
    torn: Option<Torn>,
}

/// The receiver of the records of a log.
pub(crate) trait Replay {
    /// Applies the record whose first operation has the sequence `first`.
    fn record(&mut self, first: Sequence, record: &[u8]) -> Result<()>;

    /// Called after each group of records. Returns whether all records so far are durable elsewhere, and their
    /// space in the log is needed now.
    fn needs_space(&mut self) -> Result<bool> {
        Ok(false)
    }
}

impl<F: FnMut(Sequence, &[u8]) -> Result<()> + ?Sized> Replay for F {
    fn record(&mut self, first: Sequence, record: &[u8]) -> Result<()> {
        self(first, record)
    }
}

/// A segment and the offset at which its groups end.
struct SegmentEnd {
    segment: Segment,
    end: u64,
    last: Sequence,
}

/// Reads the log as opening the store would, but modifies nothing.
pub(crate) fn inspect(
    fs: &dyn Fs,
    dir: &Path,
    settings: &LogSettings,
    replay: &mut dyn FnMut(Sequence, &[u8]) -> Result<()>,
) -> Result<Recovered> {
    let chain = segments::resolve(fs, dir, settings.needed_from)?;
    let writable = false;
    UnreplayedLog::settle(fs, dir, settings, &chain, writable)?.replay(fs, replay)
}

impl UnreplayedLog {
    /// Finds the end of the log. The headers record where all segments but the newest end. If `writable` is
    /// set, the contents of the newest segment are made durable before anything depends on them.
    ///
    /// # Errors
    /// `Damaged`, including when the log ends before a sequence that is known to have been durable.
    pub(super) fn settle(
        fs: &dyn Fs,
        dir: &Path,
        settings: &LogSettings,
        chain: &Chain,
        writable: bool,
    ) -> Result<UnreplayedLog> {
        refuse_foreign(dir, settings.begins_at, chain)?;

        let mut stored = UnreplayedLog {
            segments: Vec::new(),
            next_sequence: settings.begins_at,
            needed_from: settings.needed_from,
            torn: None,
        };

        for (index, segment) in chain.live.iter().enumerate() {
            let segment = segment.clone();
            let (end, last) = match chain.live.get(index + 1) {
                Some(next) => (next.header.previous_end, next.header.first_sequence.saturating_sub(1)),
                None => {
                    let (end, next_sequence) = stored.find_end(fs, &segment, writable)?;
                    stored.next_sequence = next_sequence;
                    (end, next_sequence - 1)
                }
            };
            stored.segments.push(SegmentEnd { segment, end, last });
        }

        // The log must reach the last sequence that is known to be durable. This check also catches a flipped
        // bit that looks like a torn tail. Dropping a batch that is partly in tables would break atomicity.
        let reaches = settings.reaches.max(settings.needed_from.saturating_sub(1));
        if stored.next_sequence <= reaches {
            let found = format!("a log that ends before sequence {}", stored.next_sequence);
            let expected = format!("every record up to sequence {reaches}, which was durable");
            return Err(Error::damaged(dir, 0, expected, found));
        }
        Ok(stored)
    }

    /// Returns the end offset of the newest segment and the next sequence, and records a torn tail in `self.torn`. If
    /// `writable` is set, rewrites and syncs the last groups, which no later group proves to be durable.
    fn find_end(&mut self, fs: &dyn Fs, segment: &Segment, writable: bool) -> Result<(u64, Sequence)> {
        let mut reader = SegmentReader::open(fs, segment.clone())?;
        let mut unproven = Unproven::default();
        let mut next = segment.header.first_sequence;
        let (end, bad) =
            read_groups(&mut reader, None, self.needed_from, &mut next, &mut |reader, group| {
                let next = reader.records(group, &mut |_, _| Ok(()))?;
                // Flushed records are durable, and there may be gaps between them.
                if next > self.needed_from {
                    unproven.add(group, next);
                }
                Ok(next)
            })?;

        if let Some(bad) = bad {
            // This fails if a later group proves that the invalid data had been synced.
            self.torn = judge_end(&mut reader, end, next, bad)?;
        }
        if writable && !has_test_mutation(Mutation::ReplayedNotMadeDurable) {
            reader.make_durable(fs, unproven.first_offset_or(end), end)?;
        }
        Ok((end, next))
    }

    /// Returns the sequence before the first record.
    pub(crate) fn before_first(&self) -> Sequence {
        let first = self.segments.first().map(|settled| settled.segment.header.first_sequence);
        first.unwrap_or(self.next_sequence).saturating_sub(1)
    }

    /// Returns the sequence of the next operation.
    pub(crate) fn next_sequence(&self) -> Sequence {
        self.next_sequence
    }

    /// Returns the segments as `SealedSegment`s, oldest first.
    pub(super) fn sealed(&self) -> impl Iterator<Item = SealedSegment> {
        self.segments.iter().map(|SegmentEnd { segment, end, last }| SealedSegment {
            id: segment.header.id,
            path: segment.path.clone(),
            first: segment.header.first_sequence,
            last: *last,
            end: *end,
            file_bytes: segment.file_bytes,
        })
    }

    /// Passes every record to `replay`, in order. Whenever `replay` says that it needs the disk space, the part of
    /// the current segment that it has already received is discarded, except for the last group.
    ///
    /// # Errors
    /// `Damaged` for an invalid group, since all groups are known to have been durable. Any error from
    /// `replay`.
    pub(crate) fn replay(&self, fs: &dyn Fs, replay: &mut (impl Replay + ?Sized)) -> Result<Recovered> {
        let mut records = 0;
        let mut record_bytes = 0;
        let mut can_discard = true;
        let mut next = self.before_first() + 1;

        for (index, settled) in self.segments.iter().enumerate() {
            self.check_link(index, next)?;
            let mut reader = SegmentReader::open(fs, settled.segment.clone())?;
            let mut retained_from = FIRST_GROUP_AT;

            let mut replay_group = |reader: &mut SegmentReader, group: Group| {
                let after = reader.records(group, &mut |sequence, record| {
                    records += 1;
                    record_bytes += record.len() as u64;
                    replay.record(sequence, record)
                })?;

                // The group itself stays, because it may be the only evidence of how far the log reaches.
                if can_discard && replay.needs_space()? && retained_from < group.offset {
                    can_discard = reader.discard(fs, retained_from..group.offset).is_ok();
                    retained_from = group.offset;
                }
                Ok(after)
            };

            let (offset, bad) =
                read_groups(&mut reader, Some(settled.end), self.needed_from, &mut next, &mut replay_group)?;
            if let Some(bad) = bad {
                let expected =
                    format!("a group that begins at sequence {next} (the segment ends at {})", settled.end);
                return Err(Error::damaged(&settled.segment.path, offset, expected, bad.found));
            }
        }
        Ok(Recovered { next_sequence: self.next_sequence, records, record_bytes, torn: self.torn.clone() })
    }

    /// Checks that the segment at `index` continues the previous one: it must begin at the sequence `expected`, and its
    /// header must name that segment.
    fn check_link(&self, index: usize, expected: Sequence) -> Result<()> {
        let Some(SegmentEnd { segment, .. }) = self.segments.get(index) else { return Ok(()) };
        let header = &segment.header;
        let damaged = |expected, found| Err(Error::damaged(&segment.path, 0, expected, found));

        if header.first_sequence != expected {
            let found = format!("one that begins at {}", header.first_sequence);
            return damaged(format!("a segment that begins at sequence {expected}"), found);
        }

        let previous = index.checked_sub(1).and_then(|before| self.segments.get(before));
        match previous.map(|previous| previous.segment.header.id) {
            Some(id) if id != header.previous_id => damaged(
                format!("a segment that follows {id}"),
                format!("one that follows {}", header.previous_id),
            ),
            _ => Ok(()),
        }
    }
}

/// Calls `each` for the groups of a segment, up to `end` or the first invalid group. `each` returns the
/// sequence after its group. Records below `needed_from` may be missing. Returns the offset at which reading
/// stopped, and the invalid group if there is one. `next` is the sequence at which the next group must begin, and is
/// advanced past each group.
fn read_groups(
    reader: &mut SegmentReader,
    end: Option<u64>,
    needed_from: Sequence,
    next: &mut Sequence,
    each: &mut dyn FnMut(&mut SegmentReader, Group) -> Result<Sequence>,
) -> Result<(u64, Option<BadGroup>)> {
    let mut offset = FIRST_GROUP_AT;
    let mut read_again = false;
    while end.is_none_or(|end| offset < end) {
        let bad = match reader.group_at(offset)? {
            Ok(group) if group.header.first_sequence != *next => BadGroup {
                found: format!("one that begins at {}", group.header.first_sequence),
                blank: false,
            },
            Ok(group) if end.is_some_and(|end| group.end() > end) => {
                BadGroup { found: format!("one that ends at {}", group.end()), blank: false }
            }
            Ok(group) => {
                *next = each(reader, group)?;
                offset = group.end();
                read_again = false;
                continue;
            }
            Err(bad) => bad,
        };

        if read_again {
            // The second read has failed too. Go on only if this is a gap of records that were discarded as unneeded.
            let Some(group) = reader.skip_unneeded(offset, *next, needed_from)? else {
                return Ok((offset, Some(bad)));
            };
            offset = group.offset;
            *next = group.header.first_sequence;
            read_again = false;
            continue;
        }

        // Read again, so that a transient misread is not taken for the end of the log.
        read_again = true;
        reader.clear_buffer();
    }
    Ok((offset, None))
}

/// Classifies the data at `at` in the newest segment, where a group starting at sequence `first` should be, as
/// damage, a torn tail, or unused space. Damage is an error, and is assumed only if a later group proves that the
/// data had been synced. Returns `None` for unused space.
fn judge_end(reader: &mut SegmentReader, at: u64, first: Sequence, bad: BadGroup) -> Result<Option<Torn>> {
    let path = reader.segment.path.clone();
    if let Some(proof) = reader.proof_of_durability(at, first)? {
        let expected =
            format!("a group that begins at sequence {first} (synced, according to the group at {proof})");
        return Err(Error::damaged(&path, at, expected, bad.found));
    }

    let bytes = reader.used_bytes(at)?;
    if bad.blank && bytes == 0 {
        return Ok(None);
    }
    Ok(Some(Torn { path, offset: at, bytes, operations: reader.operations_lost_with(at, first)? }))
}

/// Rejects a log with records before `begins_at`. Tables that were copied without their log start a new one,
/// so older records belong to another store, usually the source of the copy.
fn refuse_foreign(dir: &Path, begins_at: Sequence, chain: &Chain) -> Result<()> {
    let segments = chain.older.iter().chain(&chain.live);
    let Some(foreign) =
        segments.map(|segment| segment.header.first_sequence).find(|&first| first < begins_at)
    else {
        return Ok(());
    };
    Err(Error::Invalid(format!(
        "{} holds the log of another store: it has records from sequence {foreign} on, this store's log begins at {begins_at}. \
         Use an empty directory for the log",
        dir.display()
    )))
}

/// The last groups of a segment, which no later group proves to be synced.
#[derive(Debug, Default)]
struct Unproven {
    /// The offset of each group and the sequence after its last operation.
    groups: VecDeque<(u64, Sequence)>,
}

impl Unproven {
    /// Appends a group of records, after removing the earlier groups that its header proves to have been synced.
    /// `next_sequence` is the sequence after its last operation.
    fn add(&mut self, group: Group, next_sequence: Sequence) {
        while self.groups.front().is_some_and(|&(_, next)| next <= group.header.durable_seq.saturating_add(1))
        {
            self.groups.pop_front();
        }
        self.groups.push_back((group.offset, next_sequence));
    }

    fn first_offset_or(&self, end: u64) -> u64 {
        self.groups.front().map_or(end, |&(offset, _)| offset)
    }
}
