//! The files of an import, which are read once to check them and once to write them.

use super::options::ImportOptions;
use crate::data::record::Sink;
use crate::error::{Context as _, Result, fail};
use crate::export_marks;
use crate::format::csv::Layout;
use crate::format::rows::TableOptions;
use crate::format::{Format, jsonl, rdb, resp, text};
use crate::remote::loader::Loader;
use crate::report::Observer;
use crate::state::hash_all;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek as _, Take};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::Xxh3;

/// `redis-cli --rdb -` cannot cut off the mark with which a primary ends a snapshot.
const END_MARK_BYTES: usize = 40;
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// An open file with a fixed length, so that all passes see the same bytes even if a server replaces or extends it.
struct InputFile {
    name: String,
    file: File,
    length: u64,
}

impl InputFile {
    fn open(path: &Path) -> Result<InputFile> {
        let name = path.display().to_string();
        let file = File::open(path).context(path.display())?;
        let metadata = file.metadata()?;
        if metadata.is_file() {
            Ok(InputFile { name, file, length: metadata.len() })
        } else {
            InputFile::spool(name, file)
        }
    }

    fn spool(name: String, mut pipe: impl Read) -> Result<InputFile> {
        let failure = format!("cannot copy {name} to a temporary file (see TMPDIR)");
        let mut file = tempfile::tempfile().context(&failure)?;
        let length = io::copy(&mut pipe, &mut file).context(&failure)?;
        Ok(InputFile { name, file, length })
    }

    fn reader(&self) -> Result<BufReader<Take<&File>>> {
        (&self.file).rewind()?;
        Ok(BufReader::with_capacity(256 << 10, (&self.file).take(self.length)))
    }
}

pub(crate) struct Input {
    files: Vec<InputFile>,
    pub(crate) format: Format,
    table: TableOptions,
    layout: Option<Layout>,
    /// The size of the largest string that the target accepts.
    value_bytes_max: usize,
}

impl Input {
    /// Opens a path, or standard input if there is none, and determines its format and the layout of a table, which the
    /// user may have to confirm. A directory or a manifest stands for all parts of an append-only file.
    pub(crate) fn open(
        path: Option<&Path>,
        options: &ImportOptions,
        loader: &Loader,
        observer: &dyn Observer,
    ) -> Result<Input> {
        let (files, named_format) = match path {
            Some(path) if path.is_dir() || is_manifest(path) => {
                let paths = append_only_files(path).context(path.display())?;
                (paths.iter().map(|path| InputFile::open(path)).collect::<Result<_>>()?, Some(Format::Aof))
            }
            Some(path) => {
                refuse_part_of_log(path)?;
                (vec![InputFile::open(path)?], options.format.or(Format::of_path(path)))
            }
            // The input is read several times, so a pipe is copied to a temporary file.
            None => (vec![InputFile::spool("standard input".to_owned(), io::stdin())?], options.format),
        };

        let format = detect(&files[0], named_format, &options.table).context(&files[0].name)?;
        let layout = (format == Format::Csv).then(|| agree_on_layout(&files[0], &options.table, observer));
        Ok(Input {
            layout: layout.transpose().context(&files[0].name)?,
            files,
            format,
            table: options.table.clone(),
            value_bytes_max: loader.value_bytes_max,
        })
    }

    /// Returns a hash of all bytes.
    pub(crate) fn fingerprint(&self) -> Result<String> {
        let mut hasher = Xxh3::new();
        for file in &self.files {
            hash_all(&mut hasher, file.reader()?)?;
        }
        Ok(format!("{:032x}", hasher.digest128()))
    }

    /// Passes all items to `sink`, and warnings about the files to `observer`.
    pub(crate) fn read(&self, observer: &dyn Observer, sink: Sink<'_>) -> Result<()> {
        self.files.iter().try_for_each(|file| self.read_file(file, observer, sink).context(&file.name))
    }

    /// Passes the items of one file to `sink`, according to the input's format. An append-only file may begin with a
    /// snapshot.
    fn read_file(&self, file: &InputFile, observer: &dyn Observer, sink: Sink<'_>) -> Result<()> {
        if matches!(self.format, Format::Resp | Format::Aof) {
            export_marks::check_commands(&file.file, file.length)?;
        }

        let mut reader = file.reader()?;
        if matches!(self.format, Format::Rdb | Format::Aof) {
            let has_snapshot = self.format == Format::Rdb || rdb::is_rdb(reader.fill_buf()?);
            if has_snapshot {
                let has_checksum = rdb::read_within(&mut reader, self.value_bytes_max, sink)?;
                if !has_checksum {
                    observer.note("the snapshot was saved without a checksum, so damage may go unnoticed");
                }
            }

            // Nothing may follow a plain snapshot but the end mark of a primary, which `redis-cli --rdb -` leaves there.
            let mut rest = Vec::new();
            if self.format == Format::Rdb {
                (&mut reader).take(END_MARK_BYTES as u64 + 1).read_to_end(&mut rest)?;
            }
            let is_end_mark = rest.len() == END_MARK_BYTES && rest.iter().all(u8::is_ascii_hexdigit);
            if !rest.is_empty() && !is_end_mark {
                fail!("data follows the end of the snapshot: the file is damaged, or needs --format aof");
            }

            // The rest of an append-only file is commands. A plain snapshot has nothing left.
            let is_log = true;
            return resp::read(reader, is_log, sink);
        }

        let (text, _) = text::decode(reader, self.table.encoding.as_deref())?;
        match &self.layout {
            Some(layout) => layout.read(text, &self.table, sink),
            // The second buffer avoids a dynamic call for each argument.
            None if self.format == Format::Resp => {
                let is_log = false;
                resp::read(BufReader::with_capacity(256 << 10, text), is_log, sink)
            }
            None if self.table.key.is_some() => jsonl::read_documents(text, &self.table, sink),
            None => jsonl::read_keys(text, self.value_bytes_max, sink),
        }
    }
}

/// Returns the format that the user or the file's extension has `named`, or else guesses it from the first bytes. Fails
/// for compressed files, and for table options that do not apply to the format.
fn detect(file: &InputFile, named: Option<Format>, table: &TableOptions) -> Result<Format> {
    let (mut text, _) = text::decode(file.reader()?, table.encoding.as_deref())?;
    let start = text.fill_buf()?.trim_ascii_start();

    let format = match (start, named) {
        ([0x1f, 0x8b, ..], _) => fail!("the file is compressed: use `zcat FILE | kvorum import -`"),
        ([0x28, 0xb5, 0x2f, 0xfd, ..], _) => {
            fail!("the file is compressed: use `zstdcat FILE | kvorum import -`")
        }
        ([b'P', b'K', 3, 4, ..] | [0xd0, 0xcf, 0x11, 0xe0, ..], _) => {
            fail!("this is a workbook or a ZIP archive: save it as CSV, or unpack it")
        }
        // An export that has failed leaves nothing. Only a log can be complete and empty.
        ([], _) if named != Some(Format::Aof) => fail!("the input is empty"),
        (_, Some(format)) => format,
        _ if rdb::is_rdb(start) => Format::Rdb,
        ([b'{' | b'[', ..], _) => Format::JsonLines,
        _ if table.key.is_some() => Format::Csv,
        // Commands are not detected, because only an append-only file is replayed with expiry held.
        _ => fail!("the format is unknown: pass --format aof, resp or csv"),
    };

    if table.key.is_some() && !matches!(format, Format::Csv | Format::JsonLines) {
        fail!("--key applies only to CSV and JSON Lines");
    }
    if !table.numbers.is_empty() && format != Format::Csv {
        fail!("--number applies only to CSV");
    }
    Ok(format)
}

/// Detects the layout of a table and describes it. A layout that is a guess must be confirmed.
fn agree_on_layout(file: &InputFile, table: &TableOptions, observer: &dyn Observer) -> Result<Layout> {
    let open = || text::decode(file.reader()?, table.encoding.as_deref());
    let layout = Layout::detect(&|| open().map(|(text, _)| text), table)?;

    let (_, encoding) = open()?;
    observer.note(&format!(
        "{}, {}, key = {}",
        encoding,
        layout.describe(),
        table.key.as_deref().unwrap_or_default()
    ));
    for line in &layout.skipped {
        observer.note(&format!("ignoring {line}"));
    }

    // It is a guess if lines above the header were skipped unasked, or if no header confirms the separator.
    let is_guess = !layout.skipped.is_empty() && table.header_line.is_none()
        || table.no_header && table.separator.is_none();
    if is_guess && !observer.confirm() {
        fail!("nothing was imported: pass --yes to accept this reading, or set --header-line or --separator");
    }
    Ok(layout)
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "manifest")
}

/// Fails if a manifest in the same directory lists the file with others, without which its values are wrong.
fn refuse_part_of_log(path: &Path) -> Result<()> {
    refuse_listed_part(path)?;
    match path.canonicalize() {
        Ok(target) if path.is_symlink() => refuse_listed_part(&target),
        _ => Ok(()),
    }
}

/// Fails if a manifest beside `path` lists it as one of several parts of an append-only file. Unlike
/// [`refuse_part_of_log`], this does not follow a symbolic link to another directory.
fn refuse_listed_part(path: &Path) -> Result<()> {
    // Redis names the manifest NAME.manifest, and the parts NAME.NUMBER.base.rdb and NAME.NUMBER.incr.aof. A base
    // that was written before Redis 7 keeps the name NAME.
    let of_numbered_part = path.with_extension("").with_extension("").with_extension("manifest");
    let mut of_old_base = path.as_os_str().to_owned();
    of_old_base.push(".manifest");

    for manifest in [of_numbered_part, of_old_base.into()] {
        let parts = append_only_files(&manifest).unwrap_or_default();
        if parts.len() > 1 && parts.iter().any(|part| part == path) {
            fail!(
                "{} is only one part of an append-only file: import {}, or copy the part to another directory",
                path.display(),
                manifest.display()
            );
        }
    }
    Ok(())
}

/// Returns the base file and the incremental files that the manifest of an append-only file lists, in order. There is at
/// least one. `path` is the manifest, or a directory with exactly one.
fn append_only_files(path: &Path) -> Result<Vec<PathBuf>> {
    let mut manifests = vec![path.to_owned()];
    if path.is_dir() {
        manifests = fs::read_dir(path)?
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| is_manifest(path))
            .take(2)
            .collect();
    }

    let [manifest] = &manifests[..] else {
        fail!("expected an appendonlydir with exactly one .manifest file")
    };
    if manifest.metadata()?.len() > MANIFEST_BYTES_MAX {
        fail!("the manifest is larger than {MANIFEST_BYTES_MAX} bytes");
    }

    let mut files = Vec::new();
    for (number, line) in (1..).zip(fs::read_to_string(manifest)?.lines()) {
        // A line consists of names and values, as in `file NAME seq 1 type b`. The file must be in the manifest's
        // directory.
        let words = crate::words::split(line.as_bytes()).unwrap_or_default();
        let field = |name: &[u8]| {
            words.as_chunks().0.iter().find(|[key, _]| key == name).map(|[_, value]| value.as_slice())
        };
        let file =
            field(b"file").filter(|name| !name.iter().any(|byte| *byte == b'/' || byte.is_ascii_control()));
        match (file.map(|name| manifest.with_file_name(OsStr::from_bytes(name))), field(b"type")) {
            _ if line.trim().is_empty() || line.starts_with('#') => {}
            // The types are `b` for the base file, `i` for an incremental one, and `h` for an obsolete one.
            (Some(file), Some(b"b")) => files.insert(0, file),
            (Some(file), Some(b"i")) => files.push(file),
            (Some(_), Some(b"h")) => {}
            _ => fail!("line {number} of the manifest is invalid"),
        }
    }

    if files.is_empty() {
        fail!("the manifest lists no files");
    }
    Ok(files)
}
