//! Writes groups into segments, and switches from one segment to the next.

use super::core::GroupWrite;
use super::format::{self, SegmentHeader};
use super::newest::Newest;
use super::reader::FIRST_GROUP_AT;
use super::segments::{Prepared, Segment};
use crate::error::{Error, Result};
use crate::fs::{File, Fs};
use crate::mutations::{Mutation, has_test_mutation};
use crate::types::Sequence;
use std::path::PathBuf;
use std::sync::Arc;

/// The number of zero bytes that are written ahead of the log's end during a series of small syncs, so that
/// those syncs need not update file system metadata.
const ZEROED_BYTES: u64 = 256 << 10;
/// The maximum number of bytes in a sync that counts as small. Zeros are written ahead only of small syncs;
/// for larger ones, writing each block twice costs more than the metadata updates that it saves.
const SMALL_SYNC_BYTES_MAX: u64 = 32 << 10;
/// After this many small syncs in a row, more are expected.
const SMALL_SYNCS_MIN: u32 = 16;

/// A segment that is not written to any more.
#[derive(Debug, Clone)]
pub(super) struct SealedSegment {
    pub(super) id: u64,
    pub(super) path: PathBuf,
    pub(super) first: Sequence,
    /// The sequence of the last operation, or less than `first` if there is none.
    pub(super) last: Sequence,
    /// The offset at which the groups end.
    pub(super) end: u64,
    /// The size of the file in bytes.
    pub(super) file_bytes: u64,
}

impl SealedSegment {
    /// Describes a log segment that is older than all segments needed for recovery. Its records were not
    /// read, and it may be freed.
    pub(super) fn unneeded(segment: &Segment) -> SealedSegment {
        SealedSegment {
            id: segment.header.id,
            path: segment.path.clone(),
            first: segment.header.first_sequence,
            last: 0,
            end: 0,
            file_bytes: segment.file_bytes,
        }
    }
}

/// A handle with which a segment can be synced while the [`Writer`] adds to it.
pub(super) struct SegmentFile {
    file: Arc<dyn File>,
    path: PathBuf,
}

impl SegmentFile {
    pub(super) fn sync(&self) -> Result<()> {
        self.file.sync().map_err(|error| Error::io("sync", &self.path, error))
    }
}

/// Writes to the current log segment.
pub(super) struct Writer {
    fs: Arc<dyn Fs>,
    current: Option<Current>,
    /// The id and end offset of the previous segment, for the header of the next one.
    previous: (u64, u64),
    newest: Newest,
}

struct Current {
    file: Arc<dyn File>,
    path: PathBuf,
    header: SegmentHeader,
    /// The offset of the next group.
    offset: u64,
    /// The end offset of the groups at the last sync.
    synced_offset: u64,
    /// The number of consecutive small syncs.
    small_syncs: u32,
    /// The end offset of the zeros that were written ahead.
    zeroed_to: u64,
}

impl Current {
    /// Writes zeros after the last group, to be synced with it, if more small syncs are expected. File
    /// systems mark preallocated blocks as unwritten, so the first sync of each block must also update
    /// metadata. With the zeros, one sync does that for many blocks.
    fn zero_ahead(&mut self) -> std::io::Result<()> {
        let is_small = self.offset - self.synced_offset <= SMALL_SYNC_BYTES_MAX;
        self.synced_offset = self.offset;
        self.small_syncs = if is_small { self.small_syncs.saturating_add(1) } else { 0 };
        if self.small_syncs < SMALL_SYNCS_MIN || self.offset < self.zeroed_to {
            return Ok(());
        }

        self.zeroed_to = (self.offset + ZEROED_BYTES).min(self.file.len()?);
        let zeros = vec![0; self.zeroed_to.saturating_sub(self.offset) as usize];
        self.file.write_at(&zeros, self.offset)
    }
}

impl Writer {
    /// Creates a writer whose first segment follows the one with the given id and end offset.
    pub(super) fn new(fs: Arc<dyn Fs>, previous: (u64, u64), newest: Newest) -> Writer {
        Writer { fs, current: None, previous, newest }
    }

    /// Fills in the header of a group of records, and appends the group to the current segment without a sync.
    pub(super) fn write(&mut self, write: &mut GroupWrite) -> Result<()> {
        let current =
            self.current.as_mut().ok_or_else(|| Error::Invalid("the log has no segment".to_owned()))?;
        if has_test_mutation(Mutation::DurabilityOverstated) {
            write.durable_seq = write.first - 1;
        }

        let offset = current.offset;
        format::seal_group(&mut write.group, current.header.salt, offset, write.first, write.durable_seq);
        current
            .file
            .write_at(&write.group, offset)
            .map_err(|error| Error::io("write", &current.path, error))?;
        current.offset = format::aligned(offset + write.group.len() as u64);
        Ok(())
    }

    /// Returns the segment that a sync must cover, or `None` if nothing was written since the log was opened. During
    /// a series of small syncs, first writes zeros after the last group, so that later ones need not update file
    /// metadata.
    pub(super) fn before_sync(&mut self) -> Result<Option<SegmentFile>> {
        let Some(current) = &mut self.current else { return Ok(None) };
        if has_test_mutation(Mutation::AcknowledgedBeforeSync) {
            return Ok(None);
        }

        current.zero_ahead().map_err(|error| Error::io("write", &current.path, error))?;
        Ok(Some(SegmentFile { file: Arc::clone(&current.file), path: current.path.clone() }))
    }

    /// Switches to the prepared segment, whose first sequence is `first`, and returns the previous segment.
    /// Syncs the previous segment first, so that the new header can record its end. Then syncs the new
    /// header and records the segment as the newest, so that no group is in a segment that could be lost unnoticed.
    pub(super) fn switch(
        &mut self,
        mut prepared: Prepared,
        first: Sequence,
    ) -> Result<Option<SealedSegment>> {
        let mut sealed = None;
        if let Some(current) = self.current.take() {
            if !has_test_mutation(Mutation::SegmentLeftUnsynced) {
                current.file.sync().map_err(|error| Error::io("sync", &current.path, error))?;
            }

            self.previous = (current.header.id, current.offset);
            sealed = Some(SealedSegment {
                id: current.header.id,
                file_bytes: current.header.reserved_bytes,
                path: current.path,
                first: current.header.first_sequence,
                last: first - 1,
                end: current.offset,
            });
        }

        prepared.make_durable(&*self.fs)?;
        let Prepared { id, path, file, bytes: reserved_bytes, .. } = prepared;

        let (previous_id, previous_end) = self.previous;
        let salt = self.fs.random();
        let header =
            SegmentHeader { id, previous_id, previous_end, first_sequence: first, salt, reserved_bytes };
        file.write_at(&header.encode(), 0).map_err(|error| Error::io("write", &path, error))?;
        file.sync().map_err(|error| Error::io("sync", &path, error))?;
        self.newest.record(&*self.fs, id)?;

        self.current = Some(Current {
            file,
            path,
            header,
            offset: FIRST_GROUP_AT,
            synced_offset: FIRST_GROUP_AT,
            small_syncs: 0,
            zeroed_to: 0,
        });
        Ok(sealed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::StdFs;

    /// Returns the body of a segment that was filled with ones, after `syncs` syncs of `each_bytes` ones
    /// each.
    fn after_syncs(file_bytes: u64, syncs: u32, each_bytes: u64) -> Vec<u8> {
        let dir = tempfile::tempdir().unwrap();
        let segment = Prepared::create(&StdFs, dir.path(), 1, file_bytes).unwrap();
        let file = Arc::clone(&segment.file);
        file.write_at(&vec![1; file_bytes as usize], 0).unwrap();
        let mut writer = Writer::new(Arc::new(StdFs), (0, 0), Newest::new(dir.path(), 0));
        writer.switch(segment, 1).unwrap();
        let current = writer.current.as_mut().unwrap();
        for _ in 0..syncs {
            file.write_at(&vec![1; each_bytes as usize], current.offset).unwrap();
            current.offset += each_bytes;
            current.zero_ahead().unwrap();
        }
        let mut bytes = vec![0; (file_bytes - FIRST_GROUP_AT) as usize];
        file.read_at(&mut bytes, FIRST_GROUP_AT).unwrap();
        assert_eq!(file.len().unwrap(), file_bytes, "zeros take no space beyond what is reserved");
        bytes
    }

    #[test]
    fn zeros_are_written_after_many_small_syncs_without_overwriting_groups() {
        let zeros = |bytes: Vec<u8>| {
            (bytes.iter().position(|byte| *byte == 0), bytes.iter().filter(|byte| **byte == 0).count() as u64)
        };
        assert_eq!(zeros(after_syncs(1 << 20, SMALL_SYNCS_MIN - 1, 100)), (None, 0));
        assert_eq!(zeros(after_syncs(1 << 20, 20, SMALL_SYNC_BYTES_MAX + 8)), (None, 0));
        assert_eq!(zeros(after_syncs(1 << 20, 20, 100)), (Some(2000), ZEROED_BYTES - 400));
        assert_eq!(zeros(after_syncs(FIRST_GROUP_AT + 3000, 20, 100)), (Some(2000), 1000));
    }
}
