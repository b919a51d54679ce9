//! The layout of a backup directory: its page (the backup manifest) and the location of its files.

use super::page::{BackupFile, FILES, Page};
use kvorum_catalog::files::{self, Hasher, damaged, join, read_pieces, write_whole};
use kvorum_catalog::{Error, Result};
use kvorum_engine::fs::Fs;
use std::path::{Path, PathBuf};

/// The file name of the page (the backup manifest) in a backup directory.
pub(super) const PAGE: &str = "BACKUP";

/// The error text with which a node refuses a second, concurrent backup. Other nodes match on it.
pub(super) const BACKUP_RUNS: &str = "another backup is running; wait for its end";

/// The progress of a transfer, a restore or a verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The number of bytes processed so far.
    pub bytes: u64,
    /// The total number of bytes to process.
    pub of_bytes: u64,
}

impl Progress {
    /// Reports that 0 of `of_bytes` are done. The returned function adds its argument to that count, and reports it.
    pub(super) fn counter(of_bytes: u64, report: &mut dyn FnMut(Progress)) -> impl FnMut(u64) {
        let mut done = Progress { bytes: 0, of_bytes };
        report(done);
        move |bytes| {
            done.bytes += bytes;
            report(done);
        }
    }
}

/// Fails if `data` belongs to a backup. Serving it would modify the backup and reuse the id of the original
/// store.
pub(crate) fn refuse_backup(fs: &dyn Fs, data: &Path) -> Result<()> {
    // `data` may be the backup's directory, or the subdirectory with its files, which lies beside the manifest
    // (`PAGE`).
    let is_files_dir = data.file_name().is_some_and(|name| name.to_string_lossy().starts_with(FILES));
    let beside = if is_files_dir { data.parent().map(|parent| parent.join(PAGE)) } else { None };

    for page in [Some(data.join(PAGE)), beside].into_iter().flatten() {
        if fs.exists(&page).map_err(|error| files::failed("look for", &page, error))? {
            return Err(Error::Invalid(format!(
                "{} belongs to a backup and cannot be served: restore it with kvorum restore {} --data DIR",
                data.display(),
                page.parent().unwrap_or(data).display()
            )));
        }
    }
    Ok(())
}

/// Returns the directory with the files of the backup in `dir`.
pub(super) fn files_dir(fs: &dyn Fs, dir: &Path, page: &Page) -> Result<PathBuf> {
    let hashed = dir.join(page.files_name());
    let has_hashed = fs.exists(&hashed).map_err(|error| files::failed("look for", &hashed, error))?;
    Ok(if has_hashed { hashed } else { dir.join(FILES) })
}

/// Writes the backup manifest (`page`) into a backup directory that already contains the data files.
pub(super) fn write_page(fs: &dyn Fs, dir: &Path, page: &Page) -> Result<()> {
    write_whole(fs, &dir.join(PAGE), page.text().as_bytes())?;
    fs.sync_dir(dir).map_err(|error| files::failed("sync", dir, error))
}

/// Reads a file of a backup, passes its contents to `on_piece`, and verifies the length and hash that the
/// manifest lists. `files` is the directory with the backup's files.
pub(super) fn verify_file(
    fs: &dyn Fs,
    files: &Path,
    file: &BackupFile,
    on_piece: &mut dyn FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let path = join(files, &file.name);
    let mut hasher = Hasher::new();
    let bytes = read_pieces(fs, &path, &mut |piece| {
        hasher.update(piece);
        on_piece(piece)
    })?;

    if bytes != file.bytes {
        return Err(damaged(
            &path,
            bytes.min(file.bytes),
            format!("{} bytes", file.bytes),
            format!("{bytes} bytes"),
        ));
    }

    let found = hasher.finish();
    if found != file.hash {
        return Err(damaged(&path, 0, format!("the hash {:032x}", file.hash), format!("{found:032x}")));
    }
    Ok(())
}
