//! The log directory: names and creates segments, and finds those that recovery needs.

use super::format::{FORMAT, HEADER_BYTES, HeaderPage, SegmentHeader};
use super::newest::recorded_id;
use crate::error::{Error, Result};
use crate::fs::{File, Fs};
use crate::mutations::{Mutation, has_test_mutation};
use crate::types::Sequence;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How much of an unusable segment's body is read to distinguish an unused one from a damaged one:
/// its first group starts right there.
const BODY_LOOK_BYTES: usize = 64 * 1024;

/// A segment with a valid header.
#[derive(Debug, Clone)]
pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) header: SegmentHeader,
    /// The size of the file in bytes.
    pub(super) file_bytes: u64,
}

/// The segments in the log directory.
#[derive(Debug, Default)]
pub(super) struct Chain {
    /// The segments with needed records, oldest first. Each links to the previous one.
    pub(super) live: Vec<Segment>,
    /// The segments that precede the first needed record, oldest first.
    pub(super) older: Vec<Segment>,
    /// Segments that were preallocated and never used, or that a crash cut off before they had any records.
    pub(super) void: Vec<PathBuf>,
    /// Segments that are not needed, and have data behind an unusable header.
    pub(super) unreadable: Vec<PathBuf>,
    /// The highest id in the name of any segment.
    pub(super) highest_id: u64,
    /// The id of the segment that is recorded as the newest, or 0.
    pub(super) recorded_id: u64,
}

/// Returns the path of segment `id`.
pub(super) fn segment_path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:012}.wal"))
}

pub(crate) fn segment_id(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".wal")?;
    let is_number = digits.len() >= 12 && digits.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { digits.parse().ok() } else { None }
}

/// Reads the headers in `dir` and finds the segments that hold every record from sequence `needed_from` on.
///
/// # Errors
/// `Damaged` if a segment is missing, or if its header is unusable although data was written after it.
pub(super) fn resolve(fs: &dyn Fs, dir: &Path, needed_from: Sequence) -> Result<Chain> {
    let mut chain = Chain::default();
    let mut valid = BTreeMap::new();
    let mut unusable = Vec::new();

    for entry in fs.list(dir).map_err(|error| Error::io("list", dir, error))? {
        chain.recorded_id = chain.recorded_id.max(recorded_id(&entry.name).unwrap_or(0));
        let Some(id) = segment_id(&entry.name) else { continue };
        let path = dir.join(&entry.name);
        chain.highest_id = chain.highest_id.max(id);
        match read_header(fs, &path, id)? {
            Ok((header, file_bytes)) => {
                valid.insert(id, Segment { path, header, file_bytes });
            }
            Err(unusable_header) => unusable.push((id, path, unusable_header)),
        }
    }

    let newest = valid.keys().next_back().copied().unwrap_or(0);
    for (id, path, unusable) in unusable {
        // A header is synced before the first group is written, so an unusable header that is followed by
        // data was once valid. If a newer valid segment exists, either this segment was already unused when
        // the newer one was started, or `link` reports it as missing.
        if id > newest && unusable.body_used {
            return Err(Error::damaged(&path, 0, "the header of a log segment", unusable.found));
        }

        if unusable.body_used {
            chain.unreadable.push(path);
        } else {
            chain.void.push(path);
        }
    }

    if newest < chain.recorded_id {
        let path = segment_path(dir, chain.recorded_id);
        return Err(Error::damaged(&path, 0, "the newest log segment", "no file, or one without its header"));
    }

    chain.live = link(dir, &mut valid, newest, needed_from)?;
    chain.older = valid.into_values().collect();
    if let Some(segment) = chain.live.last() {
        check_length(segment)?;
    }
    Ok(chain)
}

/// Fails with `Damaged` if a segment is shorter than its header says. A crash never shortens one. Without this check,
/// the records that a truncation took from the newest segment would look as if they had never been written.
fn check_length(segment: &Segment) -> Result<()> {
    let found = segment.file_bytes;
    let reserved = segment.header.reserved_bytes;
    if found >= reserved {
        return Ok(());
    }

    let expected = format!("a log segment of {reserved} bytes");
    Err(Error::damaged(&segment.path, found, expected, "the end of the file: it was truncated"))
}

/// Returns all segments in `dir` that have a valid header, oldest first.
pub(super) fn all_valid(fs: &dyn Fs, dir: &Path) -> Result<Vec<Segment>> {
    let mut valid = BTreeMap::new();
    for entry in fs.list(dir).map_err(|error| Error::io("list", dir, error))? {
        let Some(id) = segment_id(&entry.name) else { continue };
        let path = dir.join(&entry.name);
        match read_header(fs, &path, id) {
            Ok(Ok((header, file_bytes))) => drop(valid.insert(id, Segment { path, header, file_bytes })),
            // The header is blank, invalid, or that of another segment.
            Ok(Err(_)) | Err(Error::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(valid.into_values().collect())
}

/// Removes from `valid` and returns the log segments from the one that holds the sequence `needed_from` to the one
/// with the id `newest`, oldest first. They are found by following each header's link to the previous segment.
/// Fails with `Damaged` if one of them is missing.
fn link(
    dir: &Path,
    valid: &mut BTreeMap<u64, Segment>,
    newest: u64,
    needed_from: Sequence,
) -> Result<Vec<Segment>> {
    let mut live = Vec::new();
    let mut wanted = newest;
    while let Some(segment) = valid.remove(&wanted) {
        let header = segment.header;
        live.push(segment);
        if header.first_sequence <= needed_from {
            break;
        }

        wanted = header.previous_id;
        if !valid.contains_key(&wanted) {
            return Err(Error::damaged(
                &segment_path(dir, wanted),
                0,
                format!("the log segment before {}, with records from sequence {needed_from} on", header.id),
                "none",
            ));
        }
    }
    live.reverse();
    Ok(live)
}

struct Unusable {
    found: String,
    body_used: bool,
}

/// Reads the header of log segment `id`, and returns it with the length of the file. A blank or invalid header yields
/// `Unusable`, which says whether the segment shows signs of use. The header of another segment or of an unknown
/// format is an error.
fn read_header(
    fs: &dyn Fs,
    path: &Path,
    id: u64,
) -> Result<std::result::Result<(SegmentHeader, u64), Unusable>> {
    let file = fs.open(path, false).map_err(|error| Error::io("open", path, error))?;
    let mut page = vec![0; HEADER_BYTES];
    let read = read_some(&*file, path, &mut page, 0)?;
    page.truncate(read);

    let found = match SegmentHeader::decode(&page) {
        HeaderPage::Valid(header) if header.id == id => {
            let file_bytes = file.len().map_err(|error| Error::io("measure", path, error))?;
            return Ok(Ok((header, file_bytes)));
        }
        HeaderPage::Valid(header) => {
            return Err(Error::damaged(
                path,
                0,
                format!("the header of segment {id}"),
                format!("that of segment {}", header.id),
            ));
        }
        HeaderPage::UnknownFormat(format) => {
            let path = path.to_owned();
            let found = format!("log format {format}");
            debug_assert_eq!(FORMAT, 1, "the error below lists the supported formats");
            return Err(Error::UnknownFormat { path, found, supported: "log format 1" });
        }
        HeaderPage::Blank => "zeros".to_owned(),
        HeaderPage::Bad(found) => found,
    };

    let mut body = vec![0; BODY_LOOK_BYTES];
    let read = read_some(&*file, path, &mut body, HEADER_BYTES as u64)?;
    // A header is written only into a file of full length, so a partial header means that the segment was
    // truncated.
    let is_truncated = page.len() < HEADER_BYTES && page.iter().any(|&byte| byte != 0);
    let body_used = is_truncated || body.iter().take(read).any(|&byte| byte != 0);
    Ok(Err(Unusable { found, body_used }))
}

/// Reads as many bytes as are available at `offset`.
pub(super) fn read_some(file: &dyn File, path: &Path, buffer: &mut [u8], offset: u64) -> Result<usize> {
    file.read_at(buffer, offset).map_err(|error| Error::io("read", path, error))
}

/// A segment whose space is allocated, and which has no header yet.
pub(super) struct Prepared {
    pub(super) id: u64,
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn File>,
    /// The size of the file.
    pub(super) bytes: u64,
    /// Whether the name and the length are durable, as they must be before the header is written.
    is_durable: bool,
}

impl Prepared {
    /// Creates segment `id` without a sync. On failure, the file is removed.
    ///
    /// # Errors
    /// `DiskFull` if there is no space for it, otherwise the error of the file system.
    pub(super) fn create(fs: &dyn Fs, dir: &Path, id: u64, bytes: u64) -> Result<Prepared> {
        let path = segment_path(dir, id);
        let file = fs.create(&path).map_err(|error| failure(fs, "create", &path, bytes, error))?;
        let segment = Prepared { id, path, file, bytes, is_durable: false };

        match segment.file.allocate(bytes) {
            Ok(()) => Ok(segment),
            Err(error) => {
                let path = segment.path.clone();
                segment.remove(fs);
                Err(failure(fs, "reserve space for", &path, bytes, error))
            }
        }
    }

    /// Makes the name and the length durable, unless they already are.
    pub(super) fn make_durable(&mut self, fs: &dyn Fs) -> Result<()> {
        if self.is_durable {
            return Ok(());
        }

        self.file.sync().map_err(|error| failure(fs, "sync", &self.path, self.bytes, error))?;
        sync_names(fs, directory_of(&self.path))?;
        self.is_durable = true;
        Ok(())
    }

    /// Removes the file. If that fails, the next open removes the segment as unused.
    pub(super) fn remove(self, fs: &dyn Fs) {
        drop(self.file);
        let _ = fs.remove(&self.path);
    }
}

impl std::fmt::Debug for Prepared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prepared").field("id", &self.id).field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

/// Makes the names in the log's directory durable.
pub(super) fn sync_names(fs: &dyn Fs, dir: &Path) -> Result<()> {
    if has_test_mutation(Mutation::SegmentFolderNotSynced) {
        return Ok(());
    }
    fs.sync_dir(dir).map_err(|error| Error::io("sync", dir, error))
}

fn directory_of(segment: &Path) -> &Path {
    segment.parent().expect("the path of a segment includes its directory")
}

/// Converts an error that occurred while the segment at `path` was prepared. A lack of space becomes `DiskFull`, with
/// the free and the needed bytes.
fn failure(
    fs: &dyn Fs,
    action: &'static str,
    path: &Path,
    needed_bytes: u64,
    error: std::io::Error,
) -> Error {
    let error = Error::io(action, path, error);
    if !error.is_full() {
        return error;
    }

    let dir = directory_of(path);
    Error::DiskFull { path: dir.to_owned(), available_bytes: fs.free_bytes(dir).unwrap_or(0), needed_bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_numbers_of_twelve_digits_or_more() {
        let dir = Path::new("wal");
        assert_eq!(segment_path(dir, 7), dir.join("000000000007.wal"));
        assert_eq!(segment_id("000000000007.wal"), Some(7));
        assert_eq!(segment_id("1000000000000.wal"), Some(1_000_000_000_000));
        for other in ["7.wal", "00000000000x.wal", "000000000007.sst", "LOCK", "+00000000007.wal"] {
            assert_eq!(segment_id(other), None, "{other}");
        }
    }
}
