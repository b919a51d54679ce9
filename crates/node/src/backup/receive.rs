//! Receives a backup stream and writes it to a directory atomically.
//!
//! A directory that already holds a backup is updated incrementally: files that it has are not sent again.
//! The new backup is assembled in a sibling directory, with hard links to the existing files, and is moved in
//! under a unique name. Finally the new backup manifest atomically replaces the old one.

use super::damage::{Damage, refusal};
use super::extract::Source;
use super::folder::{PAGE, Progress, files_dir, verify_file, write_page};
use super::options::RestoreOptions;
use super::page::{BackupFile, FILES, Page};
use super::restore::{DOWNLOADS, Restored, build, ensure_empty, is_backup, read_page, restore_with};
use kvorum_catalog::files::{
    Hasher, Output, PIECE_BYTES, copy, create_durably, failed, join, list, parent_of, remove_quietly,
    sync_tree,
};
use kvorum_catalog::{Error, Result};
use kvorum_engine::fs::Fs;
use kvorum_execute::NodeParts;
use std::collections::{HashMap, HashSet};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

/// The maximum number of files that an incremental backup asks the node to omit because the target directory
/// already has them. The largest files are listed first. This limits the size of the request.
const HELD_MAX: usize = 100_000;

/// The files of an existing backup, which the next backup into the same directory can omit.
#[derive(Debug, Default)]
pub struct Held {
    store_id: Option<String>,
    /// The path and length of each file, by hash.
    files: HashMap<u128, (PathBuf, u64)>,
    /// The number of files that are damaged or missing, and therefore left out.
    pub damaged_files: usize,
}

impl Held {
    /// Returns the hashes for [`Node::backup_without`](crate::Node::backup_without) as text, one per line.
    pub fn text(&self) -> String {
        Held::text_of(self.files.iter().map(|(hash, (_, bytes))| (*bytes, *hash)).collect())
    }

    /// Like [`Held::text`], for files that are stored elsewhere and are given by length and hash.
    pub fn text_of(mut all: Vec<(u64, u128)>) -> String {
        all.sort_unstable_by(|a, b| b.cmp(a));
        all.iter().take(HELD_MAX).map(|(_, hash)| format!("{hash:032x}\n")).collect()
    }

    /// Parses a list of hashes, one per line.
    ///
    /// # Errors
    /// [`Error::Invalid`] with the first line that is not a hash.
    pub fn parse(text: &str) -> Result<HashSet<u128>> {
        let hash = |line: &str| {
            let hash = if line.len() == 32 { u128::from_str_radix(line, 16).ok() } else { None };
            hash.ok_or_else(|| Error::Invalid(format!("{:?} is not a file hash", line.escape_debug())))
        };
        text.lines().take(HELD_MAX).map(hash).collect()
    }
}

/// Reads the files of the earlier backup in `target`, and returns the intact ones, which the next backup need not
/// transfer. Fails unless the directory is missing, empty or holds an earlier backup. Blocks.
pub fn held(fs: &dyn Fs, target: &Path) -> Result<Held> {
    if !is_backup(fs, target)? {
        ensure_empty(fs, target)?;
        return Ok(Held::default());
    }

    let page = read_page(fs, target)?;
    let dir = files_dir(fs, target, &page)?;
    let mut held = Held { store_id: Some(page.store_id), ..Held::default() };
    for file in page.files {
        // Every later backup would inherit the damage of a file that it shares without reading it.
        if verify_file(fs, &dir, &file, &mut |_| Ok(())).is_ok() {
            held.files.insert(file.hash, (join(&dir, &file.name), file.bytes));
        } else {
            held.damaged_files += 1;
        }
    }
    Ok(held)
}

/// Writes the stream of a [`Backup`](super::Backup) into `target`, which must be missing, empty, or hold the
/// backup that `held` describes. Every file is verified against its hash on arrival, and the backup appears
/// only when all of it is durable. Only the manifest and one piece of a file are kept in memory. Blocks.
pub fn receive(
    fs: &dyn Fs,
    stream: &mut dyn Read,
    target: &Path,
    held: &Held,
    progress: &mut dyn FnMut(Progress),
) -> Result<Page> {
    let unfinished = unfinished_name(fs, target)?;
    // Passing `Err` as the handler makes every defect in the stream fatal.
    let received = receive_into(fs, stream, &unfinished, held, &Err, progress).and_then(|page| {
        // `held` has a store id only if `target` holds an earlier backup.
        match held.store_id {
            Some(_) => replace_earlier_backup(fs, &unfinished, target, &page)?,
            None => {
                if fs.exists(target).map_err(|error| failed("look for", target, error))? {
                    fs.remove_dir(target).map_err(|error| failed("replace", target, error))?;
                }
                fs.rename(&unfinished, target).map_err(|error| failed("rename", &unfinished, error))?;
                let parent = parent_of(target);
                fs.sync_dir(&parent).map_err(|error| failed("sync", &parent, error))?;
            }
        }
        Ok(page)
    });

    if received.is_err() {
        remove_quietly(fs, &unfinished);
    }
    received
}

/// Like [`restore`](fn@super::restore), but reads a backup stream. The files are received inside `data`, so no
/// other directory has to be writable. Blocks.
pub fn restore_stream(
    parts: &NodeParts,
    stream: &mut dyn Read,
    data: &Path,
    options: &RestoreOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<Restored> {
    restore_with(parts, data, options, |copy| {
        receive_store(parts, stream, &Held::default(), copy, options, progress)
    })
}

/// The files of a backup that is stored elsewhere. Each is identified by its position in the manifest.
pub trait FileSource {
    /// Returns the contents of a file, which the caller verifies.
    fn open(&self, position: usize) -> Result<Box<dyn Read + '_>, String>;

    /// Returns whether the last read failed because the source is unavailable. The file itself may then be intact.
    fn has_failed(&self) -> bool;

    /// Returns the place at which a file is stored.
    fn place(&self, position: usize) -> String;
}

/// Like [`restore_stream`], but gets each file from `source`. The files stay in `data` if the restore fails or is
/// killed, and the next one fetches only the others. Blocks.
pub fn restore_fetched(
    parts: &NodeParts,
    page: &Page,
    source: &dyn FileSource,
    data: &Path,
    options: &RestoreOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<Restored> {
    let fs = &*parts.storage.fs;
    restore_with(parts, data, options, |copy| {
        let downloads = copy.with_file_name(DOWNLOADS);
        let held = download(fs, page, source, &downloads, options, progress)?;

        // With all files marked as held, the manifest alone is a complete stream, and the downloads supply the files.
        let mut page = page.clone();
        for file in &mut page.files {
            file.held = true;
        }
        receive_store(parts, &mut page.text().as_bytes(), &held, copy, options, progress)
    })
}

/// Fetches into `downloads` the backup's files that are not already there intact, each named after its hash, and
/// returns the paths of all of them. A damaged or missing file is an error, unless the options accept damage.
fn download(
    fs: &dyn Fs,
    page: &Page,
    source: &dyn FileSource,
    downloads: &Path,
    options: &RestoreOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<Held> {
    let mut held = Held::default();
    let mut advance = Progress::counter(page.bytes(), progress);
    create_durably(fs, downloads)?;

    for (position, file) in page.files.iter().enumerate() {
        let stored = BackupFile { name: format!("{:032x}", file.hash), ..file.clone() };
        let path = downloads.join(&stored.name);
        held.files.insert(file.hash, (path.clone(), file.bytes));
        if verify_file(fs, downloads, &stored, &mut |_| Ok(())).is_ok() {
            advance(file.bytes);
            continue;
        }

        // The file is usually missing. If it cannot be removed, its creation fails.
        _ = fs.remove(&path);
        let received = match source.open(position) {
            Ok(input) => receive_file(
                fs,
                &mut BufReader::with_capacity(PIECE_BYTES, input),
                &path,
                file,
                &mut advance,
            )?,
            Err(reason) => {
                // An empty file stands in for the missing one, so that a restore that accepts damage can link it and
                // then finds it damaged.
                Output::create(fs, &path)?.finish()?;
                Err(Error::Storage(reason))
            }
        };

        match received {
            // An unavailable source is not damage, because the file itself may be intact.
            Err(error) if source.has_failed() => return Err(error),
            Err(error) if !options.reads_past_damage() => {
                return Err(refusal(&format_args!(
                    "{} is damaged or missing: {error}",
                    source.place(position)
                )));
            }
            _ => {}
        }
    }
    Ok(held)
}

/// Creates the store of a backup stream in `copy`, by way of a temporary directory beside it. `held` supplies the files
/// that the stream omits. Returns the backup's manifest and what has been found damaged.
fn receive_store(
    parts: &NodeParts,
    stream: &mut dyn Read,
    held: &Held,
    copy: &Path,
    options: &RestoreOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<(Page, Damage)> {
    let fs = &*parts.storage.fs;
    let received = copy.with_file_name("received");
    // A defect that is passed over here is found again when the files are verified.
    let on_defect = |defect| if options.reads_past_damage() { Ok(()) } else { Err(refusal(&defect)) };
    let page = receive_into(fs, stream, &received, held, &on_defect, progress)?;

    let files = received.join(FILES);
    // The files of a single store, all verified on arrival, already are that store.
    let damage = if page.parts.is_none() && !options.reads_past_damage() {
        fs.rename(&files, copy).map_err(|error| failed("rename", &files, error))?;
        Damage::default()
    } else {
        build(&Source { parts, page: &page, files: &files, options, may_link: true }, copy, progress)?
    };

    remove_quietly(fs, &received);
    Ok((page, damage))
}

/// Moves a backup into the directory of an earlier one, which stays intact until the new one is complete: the files get
/// a directory with a new name, and renaming the manifest then switches to them atomically. The old files are removed
/// last.
fn replace_earlier_backup(fs: &dyn Fs, from: &Path, target: &Path, page: &Page) -> Result<()> {
    let sync = |dir: &Path| fs.sync_dir(dir).map_err(|error| failed("sync", dir, error));
    let rename = |from: &Path, to: &Path| fs.rename(from, to).map_err(|error| failed("rename", from, error));

    let files_name = page.files_name();
    rename(&from.join(FILES), &target.join(&files_name))?;
    sync(target)?;
    rename(&from.join(PAGE), &target.join(PAGE))?;
    sync(target)?;

    remove_quietly(fs, from);
    for entry in list(fs, target)?.into_iter().filter(|entry| entry.is_dir && entry.name != files_name) {
        if entry.name.starts_with(FILES) {
            remove_quietly(fs, &target.join(entry.name));
        }
    }
    Ok(())
}

/// Returns an unused path next to the target.
fn unfinished_name(fs: &dyn Fs, target: &Path) -> Result<PathBuf> {
    let Some(name) = target.file_name() else {
        return Err(Error::Invalid(format!("{} is not a valid directory name", target.display())));
    };
    let name = format!("{}.unfinished-{:08x}", name.to_string_lossy(), fs.random() as u32);
    Ok(parent_of(target).join(name))
}

/// Writes a stream into `dir` as a backup, and returns its manifest. The files that the stream omits are linked from
/// `held`. If a file is damaged or incomplete, `on_defect` decides whether to go on.
fn receive_into(
    fs: &dyn Fs,
    stream: &mut dyn Read,
    dir: &Path,
    held: &Held,
    on_defect: &dyn Fn(Error) -> Result<()>,
    progress: &mut dyn FnMut(Progress),
) -> Result<Page> {
    let mut stream = BufReader::with_capacity(PIECE_BYTES, stream);
    let mut page = Page::read(&mut stream).map_err(|error| broken("the backup's file list", &error))?;
    if let Some(known) = &held.store_id
        && *known != page.store_id
    {
        return Err(Error::Invalid(format!(
            "the directory holds a backup of {known}, but this one is of {}: choose another directory",
            page.store_id
        )));
    }

    let root = dir.join(FILES);
    create_durably(fs, dir)?;
    fs.create_dir_all(&root).map_err(|error| failed("create", &root, error))?;

    let mut advance = Progress::counter(page.sent_bytes(), progress);
    for file in &mut page.files {
        // The flag is cleared, because it describes only the stream and must not be in the stored manifest.
        if std::mem::take(&mut file.held) {
            link_file(fs, held, &root, file)?;
            continue;
        }
        receive_file(fs, &mut stream, &join(&root, &file.name), file, &mut advance)?.or_else(on_defect)?;
    }

    match stream.fill_buf() {
        Ok([]) => {}
        Ok(_) => {
            on_defect(Error::Storage("the transfer failed: unexpected data after the last file".to_owned()))?;
        }
        Err(error) => on_defect(broken("its end", &error))?,
    }

    sync_tree(fs, &root)?;
    // Write the manifest last, because it marks the directory as a backup.
    write_page(fs, dir, &page)?;
    Ok(page)
}

/// Adds a file whose contents the earlier backup already has.
fn link_file(fs: &dyn Fs, held: &Held, root: &Path, file: &BackupFile) -> Result<()> {
    let found = held.files.get(&file.hash).filter(|(_, bytes)| *bytes == file.bytes);
    let (from, _) = found.ok_or_else(|| {
        Error::Storage(format!(
            "the transfer failed: {} was omitted, but the earlier backup lacks it",
            file.name
        ))
    })?;

    let to = join(root, &file.name);
    let parent = parent_of(&to);
    fs.create_dir_all(&parent).map_err(|error| failed("create", &parent, error))?;

    if fs.hard_link(from, &to).is_err() {
        // The file system does not support hard links.
        copy(fs, from, &to)?;
    }
    Ok(())
}

/// Writes as much of a file to `path` as arrives. The outer error is one of writing, and the inner one a defect of the input.
fn receive_file(
    fs: &dyn Fs,
    stream: &mut impl BufRead,
    path: &Path,
    file: &BackupFile,
    advance: &mut dyn FnMut(u64),
) -> Result<Result<()>> {
    let mut output = Output::create(fs, path)?;
    let mut hasher = Hasher::new();
    let mut rest = file.bytes;

    while rest > 0 {
        let buffer = match stream.fill_buf() {
            Ok([]) => Err(io::ErrorKind::UnexpectedEof.into()),
            filled => filled,
        };
        let buffer = match buffer {
            Ok(buffer) => buffer,
            Err(error) => {
                output.finish()?;
                let place = format!("{}, at byte {} of {}", file.name, file.bytes - rest, file.bytes);
                return Ok(Err(broken(&place, &error)));
            }
        };

        let piece = buffer.get(..usize::try_from(rest).unwrap_or(usize::MAX)).unwrap_or(buffer);
        output.write(piece)?;
        hasher.update(piece);

        let taken = piece.len();
        rest -= taken as u64;
        stream.consume(taken);
        advance(taken as u64);
    }
    output.finish()?;

    if hasher.finish() == file.hash {
        return Ok(Ok(()));
    }
    Ok(Err(Error::Storage(format!(
        "{} arrived with the hash {:032x} instead of {:032x}: the transfer failed, or the file is damaged at its source (run kvorum check)",
        file.name,
        hasher.finish(),
        file.hash
    ))))
}

fn broken(place: &str, error: &io::Error) -> Error {
    Error::Storage(format!("the transfer failed in {place}, or the backup was cancelled: {error}"))
}
