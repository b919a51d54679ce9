//! Exports the keys of a running server. The file gets its name only when it is complete.

use crate::clock::Interval;
use crate::data::record::{Item, Namespace, Record, describe_key};
use crate::error::{Context as _, Result, fail};
use crate::format::{Format, csv_export, jsonl_export, rdb, resp};
use crate::moment::When;
use crate::remote::connection::Endpoint;
use crate::remote::scan::{ScanPosition, Scanner};
use crate::report::{Counts, Observer, Progress};
use crate::state::{SAVE_EVERY_SECONDS, StateFile, open_at, rename_durably, with_suffix};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, IsTerminal as _, Seek as _, Write};
use std::path::{Path, PathBuf};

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
}

#[derive(Default, Serialize, Deserialize)]
struct Checkpoint {
    identity: String,
    position: ScanPosition,
    bytes: u64,
    counts: Counts,
    rdb_version: u16,
}

/// Writes the keys of `source` to a file, or continues an interrupted export.
///
/// # Errors
/// Fails if the server stays unavailable, the file cannot be written, or the format cannot hold the data.
pub fn export(source: &Endpoint, options: &ExportOptions, observer: &dyn Observer) -> Result<Counts> {
    let format = match options.format.or_else(|| Format::of_path(options.file.as_ref()?)) {
        None | Some(Format::Aof) => fail!("choose the format with --format: rdb, jsonl, resp or csv"),
        Some(format) => format,
    };
    let is_for_redis = matches!(format, Format::Rdb | Format::Resp);
    if is_for_redis && options.file.is_none() && io::stdout().is_terminal() {
        fail!("this format is binary: name a file, or redirect the output");
    }
    let mut scanner = Scanner::open(source, options.from.as_deref(), &options.prefix)?;
    if let Some(when) = &options.at {
        scanner.read_as_of(options.from.as_deref(), when)?;
    }
    let named = scanner.position.namespaces.iter().find(|name| name.parse::<u64>().is_err());
    if let Some(name) = named.filter(|_| is_for_redis && options.from.is_none()) {
        fail!(
            "this format has only numbered databases, but namespace {name} contains keys: export each with --from, or use jsonl"
        );
    }
    let progress = Progress::new("exporting", scanner.total);
    let mut writer = Writer { format, state: Checkpoint::default(), selected: None, progress, observer };
    match &options.file {
        Some(path) => writer.write_file(&mut scanner, path, options)?,
        None if format == Format::Rdb => {
            // The version in the header depends on all keys.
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
    fn write_file(&mut self, scanner: &mut Scanner, path: &Path, options: &ExportOptions) -> Result<()> {
        match path.symlink_metadata() {
            Ok(found) if !found.is_file() => {
                fail!("{} is not a regular file; use - for standard output", path.display())
            }
            Ok(_) if !options.overwrite => fail!("{} exists: pass --overwrite to replace it", path.display()),
            _ => {}
        }
        let (saved, partial) =
            (StateFile::lock(with_suffix(path, ".kvorum-export"))?, with_suffix(path, ".partial"));
        if options.restart || !partial.exists() {
            saved.remove()?;
        }
        self.state.identity =
            format!("{} {:?}", scanner.identity, (self.format, &options.from, &options.prefix));
        if let Some(when) = &options.at {
            self.state.identity += &format!(" {when:?}");
        }
        if let Some(state) = saved.load::<Checkpoint>()? {
            if state.identity != self.state.identity {
                fail!(
                    "{} belongs to an export with another server or other options: pass --restart",
                    partial.display()
                );
            }
            self.observer.note(&format!("resuming after {} records", state.counts.read));
            (scanner.position, self.progress.records) = (state.position.clone(), state.counts.read);
            self.state = state;
        }
        let file = open_at(&partial, self.state.bytes)?;
        if self.format == Format::Rdb {
            self.recall_keys(scanner, &partial, options)?;
        }
        let mut save = |state: &mut Checkpoint| {
            file.sync_data()?;
            state.bytes = file.metadata()?.len();
            saved.save(state)
        };
        self.write_all(scanner, &file, &mut save)
            .context("the export is incomplete, and the same command resumes it")?;
        if self.format == Format::Rdb {
            rdb::finish(&File::options().read(true).write(true).open(&partial)?, self.state.rdb_version)?;
        }
        file.sync_all()?;
        rename_durably(&partial, path)?;
        saved.remove()
    }

    /// Reads the keys of an interrupted run, so that none is written twice.
    fn recall_keys(&self, scanner: &mut Scanner, partial: &Path, options: &ExportOptions) -> Result<()> {
        let mut found = 0;
        // The file has no end yet, so only the number of its records shows whether it is intact.
        let _ = rdb::read(&mut BufReader::new(File::open(partial)?), &mut |item| {
            found += 1;
            if let Item::Record(record) = item {
                scanner.seen.insert(options.from.as_deref().unwrap_or(&record.namespace), &record.key);
            }
            Ok(())
        });
        if found != self.state.counts.written {
            fail!("{} is damaged: pass --restart", partial.display());
        }
        Ok(())
    }

    fn write_all(
        &mut self,
        scanner: &mut Scanner,
        to: impl Write,
        save: &mut dyn FnMut(&mut Checkpoint) -> Result<()>,
    ) -> Result<()> {
        let (mut to, mut interval) =
            (BufWriter::with_capacity(256 << 10, to), Interval::of_seconds(SAVE_EVERY_SECONDS));
        match (self.format, self.state.bytes) {
            (Format::Rdb, 0) => to.write_all(rdb::HEADER)?,
            (Format::Csv, 0) => to.write_all(csv_export::HEADER)?,
            _ => {}
        }
        while scanner.next_page(&mut |item| self.write_item(&item, &mut to))? {
            if interval.is_due() {
                to.flush()?;
                self.state.position = scanner.position.clone();
                save(&mut self.state)?;
            }
        }
        Ok(to.flush()?)
    }

    fn write_item(&mut self, item: &Item, to: &mut dyn Write) -> Result<()> {
        self.state.counts.read += 1;
        self.progress.advance(item.bytes(), self.observer);
        match (item, self.format) {
            (Item::Record(record), _) => self.write_record(record, to)?,
            (Item::Library(code), Format::Rdb) => rdb::write_library(code, to)?,
            (Item::Library(code), Format::Resp) => {
                resp::write_command(&[b"FUNCTION", b"LOAD", b"REPLACE", code], to)?;
            }
            (Item::Library(code), Format::JsonLines) => jsonl_export::write_library(code, to)?,
            (Item::Unsupported { namespace, kind, key }, _) => {
                fail!("the {} has the unsupported {kind}", describe_key(namespace, key))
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

    fn write_record(&mut self, record: &Record, to: &mut dyn Write) -> Result<()> {
        if self.selected.replace(record.namespace.clone()).as_ref() != Some(&record.namespace) {
            // A named namespace is exported by itself, as database 0.
            let database: u64 = record.namespace.parse().unwrap_or(0);
            match self.format {
                Format::Rdb => rdb::write_select(database, to)?,
                Format::Resp => resp::write_command(&[b"SELECT", database.to_string().as_bytes()], to)?,
                _ => {}
            }
        }
        match self.format {
            Format::Rdb => rdb::write_record(record, to)
                .map(|version| self.state.rdb_version = self.state.rdb_version.max(version)),
            Format::Resp | Format::Aof => resp::write_record(record, to),
            Format::JsonLines => jsonl_export::write_record(record, to),
            Format::Csv => csv_export::write_record(record, to),
        }
    }
}
