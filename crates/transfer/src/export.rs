//! Exports what a scan finds at a running server. That is one moment only if the server is a private copy, or if the scan
//! reads the history. The file gets its name only when it is complete.

use crate::clock::Interval;
use crate::data::record::{Item, Namespace, Record, describe_unsupported};
use crate::error::{Context as _, Result, fail};
use crate::export_marks;
use crate::format::{Format, csv_export, jsonl_export, rdb, resp};
use crate::moment::When;
use crate::remote::connection::Endpoint;
use crate::remote::scan::{ScanOptions, ScanPosition, Scanner};
use crate::report::{Counts, Observer, Progress};
use crate::state::{SAVE_EVERY_SECONDS, StateFile, hash_all, open_at, rename_durably, with_suffix};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, IsTerminal as _, Read as _, Seek as _, SeekFrom, Write};
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::Xxh3;

/// The number of keys that are named in messages because they could not be read.
const SHOWN_REJECTIONS_MAX: u64 = 100;

/// The options of [`export`].
#[derive(Debug, Clone, Default)]
pub struct ExportOptions {
    /// The file to write, or `None` for standard output.
    pub file: Option<PathBuf>,
    /// The format, if the file's extension does not give it.
    pub format: Option<Format>,
    /// The only namespace to export.
    pub from: Option<String>,
    /// The prefix of the keys to export.
    pub prefix: Vec<u8>,
    /// The moment to export, or `None` to read each key as it is when the scan reaches it.
    pub at: Option<When>,
    /// Whether an existing file may be replaced.
    pub overwrite: bool,
    /// Whether to discard an interrupted export.
    pub restart: bool,
    /// The highest average rate at which the server is read.
    pub bytes_per_second: Option<u64>,
}

impl ExportOptions {
    /// Returns the format to write.
    ///
    /// # Errors
    /// Fails if the format is unknown, or the output is not one that the export may write.
    pub fn checked_format(&self) -> Result<Format> {
        let format = match self.format.or_else(|| Format::of_path(self.file.as_ref()?)) {
            None | Some(Format::Aof) => fail!("choose the format with --format: rdb, jsonl, resp or csv"),
            Some(format) => format,
        };

        let Some(path) = &self.file else {
            if is_for_redis(format) && io::stdout().is_terminal() {
                fail!("this format is binary: name a file, or redirect the output");
            }
            return Ok(format);
        };
        match path.symlink_metadata() {
            Ok(found) if !found.is_file() => {
                fail!("{} is not a regular file; use - for standard output", path.display())
            }
            Ok(_) if !self.overwrite => fail!("{} exists: pass --overwrite to replace it", path.display()),
            _ => Ok(format),
        }
    }
}

/// A named namespace is exported by itself, as database 0.
fn database_of(namespace: &str) -> u64 {
    namespace.parse().unwrap_or(0)
}

fn is_for_redis(format: Format) -> bool {
    matches!(format, Format::Rdb | Format::Resp)
}

#[derive(Default, Serialize, Deserialize)]
struct Checkpoint {
    identity: String,
    position: ScanPosition,
    bytes: u64,
    counts: Counts,
    rdb_version: u16,
    /// The hash of the first `bytes` of the file. Release 0.3.0 did not save it.
    #[serde(default)]
    checksum: Option<u64>,
}

/// A file that adds all written bytes to a hash.
struct HashedFile<'f> {
    file: &'f File,
    hasher: &'f RefCell<Xxh3>,
}

impl Write for HashedFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes).inspect(|length| self.hasher.borrow_mut().update(&bytes[..*length]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Returns the hash of up to `length` bytes of a file.
fn hash_file(path: &Path, length: u64, format: Format) -> Result<Xxh3> {
    let mut file = File::open(path).context(path.display())?;
    let mut hasher = Xxh3::new();
    // The header of a snapshot changes when the file is completed, so the original header is hashed in its place.
    let header: &[u8] = if format == Format::Rdb { rdb::HEADER } else { b"" };
    file.seek(SeekFrom::Start(header.len() as u64))?;
    hash_all(&mut hasher, BufReader::with_capacity(256 << 10, header.chain(file).take(length)))?;
    Ok(hasher)
}

/// Writes the keys, indexes and libraries of `source` to a file, or continues an interrupted export.
///
/// # Errors
/// Fails if the server stays unavailable, the file cannot be written, or the format cannot hold the data.
pub fn export(source: &Endpoint, options: &ExportOptions, observer: &dyn Observer) -> Result<Counts> {
    let format = options.checked_format()?;
    let scan = ScanOptions {
        only: options.from.as_deref(),
        prefix: &options.prefix,
        bytes_per_second: options.bytes_per_second,
        ..ScanOptions::default()
    };
    let mut scanner = Scanner::open(source, &scan)?;
    for note in &scanner.notes {
        observer.note(note);
    }
    if let Some(when) = &options.at {
        scanner.read_as_of(options.from.as_deref(), when)?;
    }

    let non_numeric_namespace = scanner.namespaces().into_iter().find(|name| name.parse::<u64>().is_err());
    if is_for_redis(format)
        && options.from.is_none()
        && let Some(name) = non_numeric_namespace
    {
        fail!(
            "this format has only numbered databases, but namespace {name} contains keys or indexes: export each with --from, or use jsonl"
        );
    }

    let progress = Progress::new("exporting", scanner.total);
    let mut writer = Writer { format, state: Checkpoint::default(), selected: None, progress, observer };
    match &options.file {
        Some(path) => writer.write_file(&mut scanner, path, options)?,
        None if format == Format::Rdb => {
            // The version in the header depends on all keys, and standard output cannot be rewritten, so the snapshot
            // goes through a temporary file.
            let mut file = tempfile::tempfile().context("cannot create a temporary file (see TMPDIR)")?;
            writer.write_all(&mut scanner, &file, &mut |_| Ok(()))?;
            file.rewind()?;
            rdb::finish(&file, writer.state.rdb_version)?;
            file.rewind()?;
            io::copy(&mut file, &mut io::stdout())?;
            io::stdout().flush()?;
        }
        None => writer.write_all(&mut scanner, io::stdout(), &mut |_| Ok(()))?,
    }

    if writer.state.rdb_version >= 12 {
        observer.note(
            "some hash fields expire, so the file needs Redis 7.4 or later; for Valkey 9, export as resp",
        );
    }
    Ok(writer.state.counts)
}

struct Writer<'o> {
    format: Format,
    state: Checkpoint,
    selected: Option<Namespace>,
    progress: Progress,
    observer: &'o dyn Observer,
}

impl Writer<'_> {
    /// Exports to a partial file beside `path`, which is renamed when it is complete and verified. The position is saved
    /// regularly, and an interrupted export is resumed unless `options.restart` is set.
    fn write_file(&mut self, scanner: &mut Scanner, path: &Path, options: &ExportOptions) -> Result<()> {
        let saved = StateFile::lock(with_suffix(path, ".kvorum-export"))?;
        let partial = with_suffix(path, ".partial");
        if options.restart || !partial.exists() {
            saved.remove()?;
        }

        // An export is resumed only for the same server and options.
        self.state.identity =
            format!("{} {:?}", scanner.identity, (self.format, &options.from, &options.prefix));
        if let Some(when) = &options.at {
            self.state.identity += &format!(" {when:?}");
        }

        let hasher = RefCell::new(match saved.load()? {
            Some(state) => self.resume(scanner, state, &partial)?,
            None => Xxh3::new(),
        });
        let file = open_at(&partial, self.state.bytes)?;
        // Redis refuses a snapshot with a repeated key, so the scanner must know the keys that the file already has.
        if self.format == Format::Rdb {
            self.recall_keys(scanner, &partial, options)?;
        }

        let mut save = |state: &mut Checkpoint| {
            file.sync_data()?;
            state.bytes = file.metadata()?.len();
            state.checksum = Some(hasher.borrow().digest());
            saved.save(state)
        };
        self.write_all(scanner, HashedFile { file: &file, hasher: &hasher }, &mut save).context(
            if options.restart {
                "the export is incomplete"
            } else {
                "the export is incomplete, and the same command resumes it"
            },
        )?;

        if hash_file(&partial, u64::MAX, self.format)?.digest() != hasher.borrow().digest() {
            fail!("{} was changed during the export: pass --restart", partial.display());
        }

        if self.format == Format::Rdb {
            rdb::finish(&File::options().read(true).write(true).open(&partial)?, self.state.rdb_version)?;
        }
        file.sync_all()?;
        rename_durably(&partial, path)?;
        saved.remove()
    }

    /// Continues the export that `state` describes, and returns the hash of what it has written.
    fn resume(&mut self, scanner: &mut Scanner, state: Checkpoint, partial: &Path) -> Result<Xxh3> {
        let name = partial.display();
        if state.checksum.is_none() {
            fail!("{name} was left by an earlier release, and cannot be checked: pass --restart");
        }
        if state.identity != self.state.identity {
            fail!("{name} belongs to an export with another server or other options: pass --restart");
        }

        let hasher = hash_file(partial, state.bytes, self.format)?;
        if state.checksum != Some(hasher.digest()) {
            fail!("{name} was shortened or changed since the export was interrupted: pass --restart");
        }

        self.observer.note(&format!("resuming after {} records", state.counts.read));
        scanner.resume(state.position.clone())?;
        self.progress.records = state.counts.read;
        self.state = state;
        Ok(hasher)
    }

    /// Adds the keys in the partial RDB file of an interrupted run to those that the scanner has seen, so that none is
    /// written twice.
    fn recall_keys(&self, scanner: &mut Scanner, partial: &Path, options: &ExportOptions) -> Result<()> {
        let mut found = 0;
        // The file has no end yet, so only the number of its records shows whether it is intact.
        let _ = rdb::read(&mut BufReader::new(File::open(partial)?), &mut |item| {
            found += 1;
            if let Item::Record(record) = item {
                // A named namespace is stored as database 0, so its real name comes from the options.
                scanner.seen.insert(options.from.as_deref().unwrap_or(&record.namespace), &record.key);
            }
            Ok(())
        });
        if found != self.state.counts.written {
            fail!("{} is damaged: pass --restart", partial.display());
        }
        Ok(())
    }

    /// Writes the rest of the scan to `to`, after the format's header if nothing has been written yet. Regularly flushes
    /// and passes the position to `save`, so that the export can be resumed.
    fn write_all(
        &mut self,
        scanner: &mut Scanner,
        to: impl Write,
        save: &mut dyn FnMut(&mut Checkpoint) -> Result<()>,
    ) -> Result<()> {
        let mut to = BufWriter::with_capacity(256 << 10, to);
        let mut interval = Interval::of_seconds(SAVE_EVERY_SECONDS);
        let (header, end): (&[u8], &[u8]) = match self.format {
            // `rdb::finish` adds the end.
            Format::Rdb => (rdb::HEADER, b""),
            Format::Resp | Format::Aof => (export_marks::FIRST_COMMAND, export_marks::LAST_COMMAND),
            Format::JsonLines => (export_marks::FIRST_LINE, export_marks::LAST_LINE),
            Format::Csv => (csv_export::HEADER, b""),
        };
        if self.state.bytes == 0 {
            to.write_all(header)?;
        }

        while scanner.next_page(&mut |item| self.write_item(&item, &mut to))? {
            if self.format == Format::Rdb && scanner.may_repeat_keys() {
                fail!(
                    "slots have moved, so the snapshot could repeat keys: pass --restart, or export as resp or jsonl"
                );
            }
            if interval.is_due() {
                to.flush()?;
                self.state.position = scanner.position.clone();
                save(&mut self.state)?;
            }
        }

        to.write_all(end)?;
        Ok(to.flush()?)
    }

    /// Writes and counts one item of the scan. An unsupported key is an error; invalid and missing keys, and items that
    /// the format cannot hold, are only counted.
    fn write_item(&mut self, item: &Item, to: &mut dyn Write) -> Result<()> {
        self.state.counts.read += 1;
        self.progress.advance(item.bytes(), self.observer);

        match (item, self.format) {
            (Item::Record(record), _) => self.write_record(record, to)?,
            (Item::Index(index), Format::Rdb) => {
                let for_valkey = false;
                rdb::write_index(database_of(&index.namespace), index, for_valkey, to)?;
            }
            (Item::Index(index), Format::Resp) => {
                self.select(&index.namespace, to)?;
                resp::write_command(&index.command(), to)?;
            }
            (Item::Index(index), Format::JsonLines) => jsonl_export::write_index(index, to)?,
            (Item::Library(code), Format::Rdb) => rdb::write_library(code, to)?,
            (Item::Library(code), Format::Resp) => {
                resp::write_command(&[b"FUNCTION", b"LOAD", b"REPLACE", code], to)?;
            }
            (Item::Library(code), Format::JsonLines) => jsonl_export::write_library(code, to)?,
            (Item::Unsupported { namespace, kind, key }, _) => {
                fail!("the {} has the unsupported {kind}", describe_unsupported(namespace, key.as_deref()))
            }
            (Item::Invalid(description), _) => {
                self.state.counts.rejected += 1;
                if self.state.counts.rejected <= SHOWN_REJECTIONS_MAX {
                    self.observer.note(&format!("rejected {description}"));
                }
                return Ok(());
            }
            (Item::Missing, _) => {
                self.state.counts.expired += 1;
                return Ok(());
            }
            _ => {
                self.state.counts.skipped += 1;
                return Ok(());
            }
        }
        self.state.counts.written += 1;
        Ok(())
    }

    /// In RDB and RESP, selects the database of the next records if the namespace has changed.
    fn select(&mut self, namespace: &Namespace, to: &mut dyn Write) -> Result<()> {
        let previous_namespace = self.selected.replace(namespace.clone());
        if previous_namespace.as_ref() == Some(namespace) {
            return Ok(());
        }

        let database = database_of(namespace);
        match self.format {
            Format::Rdb => rdb::write_select(database, to),
            Format::Resp => resp::write_command(&[b"SELECT", database.to_string().as_bytes()], to),
            _ => Ok(()),
        }
    }

    fn write_record(&mut self, record: &Record, to: &mut dyn Write) -> Result<()> {
        self.select(&record.namespace, to)?;
        match self.format {
            Format::Rdb => {
                let version = rdb::write_record(record, to)?;
                self.state.rdb_version = self.state.rdb_version.max(version);
                Ok(())
            }
            Format::Resp | Format::Aof => resp::write_record(record, to),
            Format::JsonLines => jsonl_export::write_record(record, to),
            Format::Csv => csv_export::write_record(record, to),
        }
    }
}
