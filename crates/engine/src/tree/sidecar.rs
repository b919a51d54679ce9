//! The small files of an export that carry what is stored in the manifest but not in the tables. Each is a list of
//! little-endian `u64`, followed by the CRC-32C of that list as a `u32`.
//!
//! ```text
//! TABLE.origin   ceiling · ids of the table's blob files, in the order of its own list
//! NUMBER.run     until version · until time · ids of the run's tables, in the order of their keys
//! ```

use crate::error::{Error, Result};
use crate::fs::Fs;
use crate::types::Version;
use crate::version::{Run, TableFile, Until};
use std::path::{Path, PathBuf};

/// The extension of an origin file, which accompanies a re-exported table with the metadata of its earlier
/// ingestion. The file's stem is that of the table.
pub(super) const ORIGIN: &str = "origin";
/// The extension of a file that describes a run of the past. The file's stem is the run's number.
pub(super) const RUN: &str = "run";

/// The maximum size of a file, which fits more ids than a table or a run can have.
const BYTES_MAX: usize = 16 << 20;

pub(super) struct Origin {
    /// The highest version that the table's ingestion admitted. Entries above it are invisible.
    pub(super) ceiling: Version,
    /// The ids of the blob files in the export directory.
    pub(super) blobs: Vec<u64>,
}

impl Origin {
    /// Writes the origin file into `dir` if the table was ingested. Returns the file's path and length.
    pub(super) fn write(fs: &dyn Fs, dir: &Path, table: &TableFile) -> Result<Option<(PathBuf, u64)>> {
        let Some(foreign) = table.foreign else { return Ok(None) };
        let blobs = table.meta.properties.blobs.iter().map(|blob| blob.file);
        let path = dir.join(format!("{:012}.{ORIGIN}", table.id()));
        write_numbers(fs, path, [foreign.ceiling].into_iter().chain(blobs)).map(Some)
    }

    pub(super) fn read(fs: &dyn Fs, path: &Path) -> Result<Origin> {
        let mut numbers = read_numbers(fs, path, 1)?;
        let blobs = numbers.split_off(1);
        Ok(Origin { ceiling: numbers[0], blobs })
    }
}

pub(super) struct ExportedRun {
    pub(super) until: Until,
    /// The ids of the tables in the export directory.
    pub(super) tables: Vec<u64>,
}

impl ExportedRun {
    /// Writes the file of a run into `dir`. Returns its path and length.
    pub(super) fn write(fs: &dyn Fs, dir: &Path, run: &Run) -> Result<(PathBuf, u64)> {
        let tables = run.tables.iter().map(|table| table.id());
        let path = dir.join(format!("{:012}.{RUN}", run.number));
        write_numbers(fs, path, [run.until.version, run.until.time].into_iter().chain(tables))
    }

    pub(super) fn read(fs: &dyn Fs, path: &Path) -> Result<ExportedRun> {
        let mut numbers = read_numbers(fs, path, 3)?;
        let tables = numbers.split_off(2);
        Ok(ExportedRun { until: Until { version: numbers[0], time: numbers[1] }, tables })
    }
}

/// Creates and syncs a file of little-endian numbers, followed by their CRC-32C. Returns its path and length.
fn write_numbers(fs: &dyn Fs, path: PathBuf, numbers: impl Iterator<Item = u64>) -> Result<(PathBuf, u64)> {
    let mut bytes: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
    bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());

    let file = fs.create(&path).map_err(|e| Error::io("create", &path, e))?;
    file.write_at(&bytes, 0).map_err(|e| Error::io("write", &path, e))?;
    file.sync().map_err(|e| Error::io("sync", &path, e))?;
    Ok((path, bytes.len() as u64))
}

/// Reads a file of little-endian numbers, followed by their CRC-32C. Fails with `Damaged` if the checksum or the length
/// is wrong, or if there are fewer than `count_min` numbers.
fn read_numbers(fs: &dyn Fs, path: &Path, count_min: usize) -> Result<Vec<u64>> {
    let io = |e| Error::io("read", path, e);
    let file = fs.open(path, false).map_err(io)?;
    let length = usize::try_from(file.len().map_err(io)?).unwrap_or(usize::MAX);
    let damaged = |found: String| Error::damaged(path, 0, "a list of numbers with a valid checksum", found);
    let wrong_length = || damaged(format!("{length} bytes"));
    if length > BYTES_MAX {
        return Err(wrong_length());
    }

    let mut bytes = vec![0; length];
    file.read_at(&mut bytes, 0).map_err(io)?;
    let (numbers, checksum) = bytes.split_last_chunk::<4>().ok_or_else(wrong_length)?;
    let computed = crc32c::crc32c(numbers);
    if computed != u32::from_le_bytes(*checksum) {
        return Err(damaged(format!("{length} bytes with checksum {computed:08x}")));
    }

    let (numbers, rest) = numbers.as_chunks::<8>();
    if numbers.len() < count_min || !rest.is_empty() {
        return Err(wrong_length());
    }
    Ok(numbers.iter().map(|number| u64::from_le_bytes(*number)).collect())
}
