//! Reads a log segment one group at a time, and searches for valid groups after a damaged one. A group
//! consists of the records that one group commit wrote.

use super::format::{self, ALIGNMENT, GROUP_HEADER_BYTES, GroupHeader, HEADER_BYTES, group_checksum};
use super::segments::{Segment, read_some};
use crate::codec::is_zero;
use crate::error::{Error, Result};
use crate::fs::{File, Fs};
use crate::types::Sequence;
use std::ops::Range;
use std::sync::Arc;

/// The number of bytes read from a segment file at a time. More are read if one group of records is larger.
const WINDOW_BYTES: usize = 1 << 20;
/// The search for later groups skips zeros in chunks of this size.
const ZERO_PIECE_BYTES: u64 = 4096;

/// A group of log records, written by one group commit, whose checksum is valid for its offset in the
/// segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Group {
    pub(super) header: GroupHeader,
    /// The offset of the group in the segment.
    pub(super) offset: u64,
}

impl Group {
    /// Returns the offset of the next group.
    pub(super) fn end(&self) -> u64 {
        format::aligned(self.offset + u64::from(self.header.length))
    }
}

/// A description of invalid data at an offset where a group should begin.
#[derive(Debug)]
pub(super) struct BadGroup {
    pub(super) found: String,
    /// Whether nothing was written at the offset.
    pub(super) blank: bool,
}

/// Reads one log segment through a buffer that holds a part of the file at a time.
pub(super) struct SegmentReader {
    pub(super) segment: Segment,
    file: Arc<dyn File>,
    window: Vec<u8>,
    window_at: u64,
}

impl SegmentReader {
    /// Opens the segment for reading.
    pub(super) fn open(fs: &dyn Fs, segment: Segment) -> Result<SegmentReader> {
        let file = fs.open(&segment.path, false).map_err(|error| Error::io("open", &segment.path, error))?;
        Ok(SegmentReader { segment, file, window: Vec::new(), window_at: 0 })
    }

    /// Returns `len` bytes at `offset`, or fewer at the end of the file. Never allocates more than the size
    /// of the file. They come from the read buffer (`window`), which is refilled from `offset` unless it has all of
    /// them.
    fn bytes(&mut self, offset: u64, len: usize) -> Result<&[u8]> {
        let left = self.segment.file_bytes.saturating_sub(offset);
        let len = len.min(usize::try_from(left).unwrap_or(usize::MAX));
        let window_offset = offset.checked_sub(self.window_at).and_then(|start| usize::try_from(start).ok());
        let is_buffered = |start: usize| start.checked_add(len).is_some_and(|end| end <= self.window.len());

        let start = match window_offset {
            Some(start) if is_buffered(start) => start,
            _ => {
                let wanted = len.max(WINDOW_BYTES).min(usize::try_from(left).unwrap_or(usize::MAX));
                self.window.resize(wanted, 0);
                let read = read_some(&*self.file, &self.segment.path, &mut self.window, offset)?;
                self.window.truncate(read);
                self.window_at = offset;
                0
            }
        };

        let end = start.saturating_add(len).min(self.window.len());
        Ok(self.window.get(start..end).unwrap_or_default())
    }

    /// Discards the read buffer, so that the data is read from the file again.
    pub(super) fn clear_buffer(&mut self) {
        self.window.clear();
    }

    /// Returns the group of records at `offset` if its length and checksum are valid, and otherwise the reason why
    /// there is none. `blank` then says that nothing was written there. The outer error is for failed reads.
    pub(super) fn group_at(&mut self, offset: u64) -> Result<std::result::Result<Group, BadGroup>> {
        let bad = |found: String| Ok(Err(BadGroup { found, blank: false }));
        let salt = self.segment.header.salt;

        let Some(header) = GroupHeader::decode(self.bytes(offset, GROUP_HEADER_BYTES)?) else {
            return Ok(Err(BadGroup { found: "the end of the file".to_owned(), blank: true }));
        };
        let length = header.length as usize;
        if length < GROUP_HEADER_BYTES {
            return Ok(Err(BadGroup { found: format!("a group length of {length}"), blank: length == 0 }));
        }

        let group = self.bytes(offset, length)?;
        if group.len() < length {
            return bad(format!("a group length of {length} with {} bytes left", group.len()));
        }

        let computed = group_checksum(salt, offset, group);
        if computed != header.checksum {
            return bad(format!("checksum {computed:08x}, stored {:08x}", header.checksum));
        }
        Ok(Ok(Group { header, offset }))
    }

    /// Passes each record of the group to `replay`, with the sequence of its first operation. Returns the sequence
    /// after the last record.
    pub(super) fn records(
        &mut self,
        group: Group,
        replay: &mut dyn FnMut(Sequence, &[u8]) -> Result<()>,
    ) -> Result<Sequence> {
        let path = self.segment.path.clone();
        let bytes = self.bytes(group.offset, group.header.length as usize)?;
        let mut records = bytes.get(GROUP_HEADER_BYTES..).unwrap_or_default();
        let mut sequence = group.header.first_sequence;

        while !records.is_empty() {
            let left = records.len();
            let Some((operations, record)) = format::split_record(&mut records) else {
                let offset = group.offset + u64::from(group.header.length) - left as u64;
                return Err(Error::damaged(&path, offset, "a whole record", format!("{left} bytes")));
            };

            replay(sequence, record)?;
            sequence = sequence.saturating_add(u64::from(operations));
        }
        Ok(sequence)
    }

    /// Searches after the bad group at `bad` for a valid group that proves that sequence `first` was durable.
    /// Returns its offset.
    pub(super) fn proof_of_durability(&mut self, bad: u64, first: Sequence) -> Result<Option<u64>> {
        self.search(bad, first, |header| header.durable_seq >= first)
    }

    /// Returns the offset of the next valid group after the bad group at `bad`, which began at sequence
    /// `first`.
    pub(super) fn next_group(&mut self, bad: u64, first: Sequence) -> Result<Option<u64>> {
        self.search(bad, first, |header| header.first_sequence >= first)
    }

    /// Returns the next valid group after the bad group at `bad`, which began at sequence `first`, if only records
    /// below `needed_from` lie between them. Recovery on a full disk discards such records, beginning with the
    /// first group of the segment.
    pub(super) fn skip_unneeded(
        &mut self,
        bad: u64,
        first: Sequence,
        needed_from: Sequence,
    ) -> Result<Option<Group>> {
        // A blank first group is the sign that records were discarded on purpose.
        if first >= needed_from || !self.group_at(FIRST_GROUP_AT)?.is_err_and(|first| first.blank) {
            return Ok(None);
        }

        let Some(offset) = self.next_group(bad, first)? else { return Ok(None) };
        Ok(self.group_at(offset)?.ok().filter(|group| group.header.first_sequence <= needed_from))
    }

    /// Returns the space of the groups in `offsets` to the file system.
    pub(super) fn discard(&self, fs: &dyn Fs, offsets: Range<u64>) -> std::io::Result<()> {
        let file = fs.open(&self.segment.path, true)?;
        if offsets.start == FIRST_GROUP_AT {
            // A crash may keep any part of what is discarded. The blank first group then tells this from damage.
            file.write_at(&[0; GROUP_HEADER_BYTES], FIRST_GROUP_AT)?;
            file.sync()?;
        }
        file.discard(offsets)
    }

    /// Returns the number of bytes from `at` to the last non-zero byte.
    pub(super) fn used_bytes(&mut self, at: u64) -> Result<u64> {
        let mut piece_at = at;
        let mut end = at;
        while piece_at < self.segment.file_bytes {
            let piece = self.bytes(piece_at, WINDOW_BYTES)?;
            let read = piece.len() as u64;
            // `is_zero` is much faster than the search, and most pieces are unused.
            if !is_zero(piece)
                && let Some(last) = piece.iter().rposition(|&byte| byte != 0)
            {
                end = piece_at + last as u64 + 1;
            }

            if read == 0 {
                break;
            }
            piece_at += read;
        }
        Ok(end - at)
    }

    /// Counts the operations that are lost with the bad group at `bad`, which began at sequence `first`. Uses
    /// the complete groups after it or, if there are none, the records of the bad group whose framing is
    /// intact.
    pub(super) fn operations_lost_with(&mut self, bad: u64, first: Sequence) -> Result<u64> {
        let mut offset = bad;
        let mut next = first;
        while let Some(later) = self.next_group(offset, next)? {
            let Ok(group) = self.group_at(later)? else { break };
            next = self.records(group, &mut |_, _| Ok(()))?;
            // `next_group` searches after the offset that it is given, so step back from the end of this
            // group.
            offset = group.end() - ALIGNMENT as u64;
        }
        if next > first {
            return Ok(next - first);
        }

        let length = GroupHeader::decode(self.bytes(bad, GROUP_HEADER_BYTES)?).map_or(0, |head| head.length);
        let group = self.bytes(bad, length as usize)?;
        let mut records = group.get(GROUP_HEADER_BYTES..).unwrap_or_default();
        let mut operations = 0;
        while let Some((count, record)) = format::split_record(&mut records) {
            // A record holds at least a byte for each of its operations.
            if count == 0 || count as usize > record.len() {
                break;
            }
            operations += u64::from(count);
        }
        Ok(operations)
    }

    /// Returns the offset of the first valid group that satisfies `is_sought` after the bad group at `bad`, which
    /// began at sequence `first`. The length of the bad group cannot be trusted, so every aligned offset is tried.
    fn search(
        &mut self,
        bad: u64,
        first: Sequence,
        is_sought: impl Fn(&GroupHeader) -> bool,
    ) -> Result<Option<u64>> {
        let end = self.segment.file_bytes;
        let mut offset = bad.next_multiple_of(ALIGNMENT as u64) + ALIGNMENT as u64;
        while offset + (GROUP_HEADER_BYTES as u64) <= end {
            if offset.is_multiple_of(ZERO_PIECE_BYTES) {
                let piece = self.bytes(offset, ZERO_PIECE_BYTES as usize)?;
                if is_zero(piece) {
                    // A group starts with its length, which is not zero.
                    offset += ZERO_PIECE_BYTES;
                    continue;
                }
            }

            if self.may_be_group(offset, first, &is_sought)? && self.group_at(offset)?.is_ok() {
                return Ok(Some(offset));
            }
            offset += ALIGNMENT as u64;
        }
        Ok(None)
    }

    /// Returns whether the data at `offset` could be a matching group, using only checks that are cheaper
    /// than the checksum. It must satisfy `is_sought`, and begin at the sequence `first` or plausibly far after it.
    fn may_be_group(
        &mut self,
        offset: u64,
        first: Sequence,
        is_sought: impl Fn(&GroupHeader) -> bool,
    ) -> Result<bool> {
        let left = self.segment.file_bytes - offset;
        let Some(header) = GroupHeader::decode(self.bytes(offset, GROUP_HEADER_BYTES)?) else {
            return Ok(false);
        };
        Ok(header.length as usize >= GROUP_HEADER_BYTES
            && u64::from(header.length) <= left
            && is_sought(&header)
            // A group cannot have been synced before it was written.
            && header.durable_seq < header.first_sequence
            && header.first_sequence >= first
            // Each operation takes at least one byte of a record.
            && header.first_sequence - first <= self.segment.file_bytes)
    }

    /// Rewrites and syncs the header and the bytes in `from..to`. After a failed sync, the operating system
    /// may keep them in memory as if they were on the device.
    pub(super) fn make_durable(&mut self, fs: &dyn Fs, from: u64, to: u64) -> Result<()> {
        let path = self.segment.path.clone();
        let file = fs.open(&path, true).map_err(|error| Error::io("open", &path, error))?;
        let write = |bytes: &[u8], offset| {
            file.write_at(bytes, offset).map_err(|error| Error::io("write", &path, error))
        };
        write(&self.segment.header.encode(), 0)?;

        let mut offset = from;
        while offset < to {
            // Rewrite only groups that were just verified, so that a misread does not become permanent
            // damage.
            let group = self
                .group_at(offset)?
                .map_err(|bad| Error::damaged(&path, offset, "the same group when read again", bad.found))?;
            write(self.bytes(offset, group.header.length as usize)?, offset)?;
            offset = group.end();
        }

        file.sync().map_err(|error| Error::io("sync", &path, error))
    }
}

/// The offset of the first group in a segment.
pub(super) const FIRST_GROUP_AT: u64 = HEADER_BYTES as u64;
