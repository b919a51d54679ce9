//! The replication stream on disk, so that a slow target never fills the source's output buffer.
//!
//! Each segment is named after the replication offset at which it starts.

use super::target::RECOPY;
use crate::data::record::Words;
use crate::error::{Context as _, Result, fail};
use crate::format::resp::CommandReader;
use crate::state::open_private;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

const SEGMENT_BYTES: u64 = 64 << 20;

/// The number of segments that the largest command can span.
const SEGMENTS_PER_READ: usize = 10;

/// The amount after which a read returns, so that the caller can do its periodic work.
const READ_BYTES: u64 = 1 << 20;

pub(super) struct Spool {
    directory: PathBuf,
    end: AtomicU64,
}

fn segment_path(directory: &Path, start: u64) -> PathBuf {
    directory.join(format!("stream-{start:020}"))
}

/// Returns the replication offsets at which the segment files in `directory` start, in ascending order.
fn segment_starts(directory: &Path) -> Result<Vec<u64>> {
    let mut starts = Vec::new();
    for entry in fs::read_dir(directory)? {
        starts.extend(entry?.file_name().to_str().and_then(|name| {
            name.strip_prefix("stream-").filter(|digits| digits.len() == 20)?.parse::<u64>().ok()
        }));
    }
    starts.sort_unstable();
    Ok(starts)
}

impl Spool {
    /// Replaces the stream with an empty one that starts at `offset`.
    pub(super) fn reset(directory: &Path, offset: u64) -> Result<()> {
        for start in segment_starts(directory)? {
            fs::remove_file(segment_path(directory, start))?;
        }
        open_private(&segment_path(directory, offset)).map(drop)
    }

    /// Returns the spool and its last segment.
    pub(super) fn open(directory: &Path) -> Result<(Spool, File)> {
        let Some(start) = segment_starts(directory)?.pop() else {
            fail!("the replication stream is missing from {}\n{RECOPY}", directory.display())
        };
        let last = open_private(&segment_path(directory, start))?;
        let end = AtomicU64::new(start + last.metadata()?.len());
        Ok((Spool { directory: directory.to_owned(), end }, last))
    }

    pub(super) fn end(&self) -> u64 {
        self.end.load(SeqCst)
    }

    /// Appends bytes of the stream to `last`, the newest segment. If that is full, it is first replaced by a new one.
    pub(super) fn append(&self, last: &mut File, bytes: &[u8]) -> Result<()> {
        if last.metadata()?.len() >= SEGMENT_BYTES {
            // A power failure must not leave a gap before the next segment.
            last.sync_data()?;
            *last = open_private(&segment_path(&self.directory, self.end()))?;
        }

        last.write_all(bytes).context(self.directory.display())?;
        self.end.fetch_add(bytes.len() as u64, SeqCst);
        Ok(())
    }

    /// Passes the complete commands between two offsets to `each`, with the offset after each. Stops early after about
    /// `READ_BYTES`, so that the caller can do its periodic work.
    pub(super) fn read(
        &self,
        from: u64,
        to: u64,
        each: &mut dyn FnMut(Words, u64) -> Result<()>,
    ) -> Result<()> {
        let to = to.min(self.end());
        if from >= to {
            return Ok(());
        }

        let starts = segment_starts(&self.directory)?;
        let Some(first) = starts.iter().rposition(|start| *start <= from) else {
            fail!("the replication stream at offset {from} is no longer on disk\n{RECOPY}")
        };

        // A command can span several segments, so they are read as one input.
        let mut input: Box<dyn Read> = Box::new(io::empty());
        for start in starts[first..].iter().take(SEGMENTS_PER_READ) {
            let mut file = File::open(segment_path(&self.directory, *start))?;
            file.seek(SeekFrom::Start(from.saturating_sub(*start)))?;
            input = Box::new(input.chain(file));
        }

        let accepts_inline = false;
        let mut reader =
            CommandReader::new(BufReader::with_capacity(64 << 10, input.take(to - from)), accepts_inline);
        while reader.offset < READ_BYTES {
            match reader.next() {
                Ok(Some(words)) => each(words, from + reader.offset)?,
                Err(error) if error.kind() != ErrorKind::UnexpectedEof => {
                    fail!(
                        "the replication stream is invalid before offset {}: {error}\n{RECOPY}",
                        from + reader.offset
                    )
                }
                // The input has ended, possibly within a command whose rest has not arrived yet.
                _ => break,
            }
        }
        Ok(())
    }

    /// Deletes the segments that end at or before `offset`.
    pub(super) fn trim(&self, offset: u64) -> Result<()> {
        for pair in segment_starts(&self.directory)?.windows(2).filter(|pair| pair[1] <= offset) {
            fs::remove_file(segment_path(&self.directory, pair[0]))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_read_across_segments_once_it_is_complete() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(segment_path(directory.path(), 100), b"*1\r\n$4\r\nPI").unwrap();
        fs::write(segment_path(directory.path(), 110), b"NG\r").unwrap();
        let (spool, mut last) = Spool::open(directory.path()).unwrap();
        let read = || {
            let mut found = Vec::new();
            spool
                .read(100, u64::MAX, &mut |words, offset| {
                    found.push((words, offset));
                    Ok(())
                })
                .map(|()| found)
        };
        assert_eq!(read().unwrap(), []);
        spool.append(&mut last, b"\n*").unwrap();
        spool.trim(109).unwrap();
        assert_eq!(read().unwrap(), [(vec![b"PING".to_vec()], 114)]);
        spool.trim(114).unwrap();
        assert!(read().is_err());
    }
}
