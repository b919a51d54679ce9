//! The backup manifest (`Page`): a text file that describes a backup and lists its files.
//!
//! ```text
//! kvorum backup 1
//! store 7f3a…                                     id of the store, 32 hexadecimal digits
//! epoch 5                                         epoch of the store
//! sequence 81234                                  all writes up to this sequence are included
//! taken 1790000000000                             Unix milliseconds
//! program 0.1.0                                   version of the program that took the backup
//! file 1048576 0123…cdef tables/000000000007.sst  length, XXH3 (128 bits), name; sorted by name
//! …
//! end 12 73400320 89ab…4567                       file count, total bytes, XXH3 (128 bits) of the lines above
//! ```
//!
//! The last line protects the manifest, which protects the files, so its hash covers the whole backup.
//!
//! The manifest of a cluster backup starts with `kvorum backup 2` and has more lines before the files: see
//! [`Parts`]. In a stream, a file's line may start with `held` instead of `file`. The receiver already has
//! that file, so the stream omits its contents.

use super::parts::Parts;
use kvorum_catalog::Error;
use kvorum_catalog::files::Hasher;
use std::io::{self, BufRead, Read as _};

/// The subdirectory of a backup that holds the store's files.
pub(super) const FILES: &str = "files";

/// The maximum size of a backup manifest in bytes, enough for half a million files.
const PAGE_BYTES_MAX: u64 = 64 << 20;

/// The maximum length of a line of a backup manifest, in bytes.
const LINE_BYTES_MAX: u64 = 4096;

/// The first line of the manifest for a backup of a single store.
const FIRST_LINE: &str = "kvorum backup 1";

/// The first line of the manifest for a backup of a cluster.
const FIRST_LINE_OF_CLUSTER: &str = "kvorum backup 2";

/// The manifest of a backup: describes the backup and lists its files.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// The id of the store or cluster that was backed up, as 32 hexadecimal digits.
    pub store_id: String,
    /// The epoch of the store. For a cluster, the highest epoch in the backup.
    pub epoch: u64,
    /// The backup contains all writes up to this sequence. 0 for a cluster, which has no single sequence.
    pub sequence: u64,
    /// The time of the backup according to the node, in Unix milliseconds.
    pub taken_ms: u64,
    /// The version of the program that took the backup.
    pub program: String,
    /// For a cluster backup, its namespaces and the shards that each node supplied. `None` for a backup of a
    /// single store.
    pub parts: Option<Parts>,
    /// The store's files, sorted by name.
    pub files: Vec<BackupFile>,
}

/// A file of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupFile {
    /// The path relative to the store's directory, with slashes as separators.
    pub name: String,
    /// The length in bytes.
    pub bytes: u64,
    /// The 128-bit XXH3 hash of the contents.
    pub hash: u128,
    /// Whether the backup stream omits the file's contents because the receiver already has them.
    pub held: bool,
}

impl Page {
    /// Returns the total size of all files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// Returns descriptions of the data that a partial backup lacks, or nothing for a complete backup.
    pub fn missing(&self) -> &[String] {
        self.parts.as_ref().map_or(&[], |parts| &parts.missing)
    }

    /// Fails for a partial backup that has reached no data at all.
    pub fn require_data(&self) -> kvorum_catalog::Result<()> {
        let has_tables = self.files.iter().any(|file| file.name.contains("tables/"));
        match self.missing().first() {
            Some(example) if !has_tables => {
                Err(Error::NotNow(format!("the backup has no data at all: for example, it lacks {example}")))
            }
            _ => Ok(()),
        }
    }

    /// Returns the total size of the files that are sent in a backup stream, which omits those that the
    /// receiver already has.
    pub fn sent_bytes(&self) -> u64 {
        self.files.iter().filter(|file| !file.held).map(|file| file.bytes).sum()
    }

    /// Returns the name of the directory for this backup's files when it replaces an earlier backup. The name
    /// contains the hash of this manifest, so it differs from that of the earlier backup's directory.
    pub(super) fn files_name(&self) -> String {
        let mut hasher = Hasher::new();
        hasher.update(self.text().as_bytes());
        format!("{FILES}-{:032x}", hasher.finish())
    }

    /// Returns the manifest as text, the form in which it is stored and transmitted.
    pub fn text(&self) -> String {
        let Page { store_id, epoch, sequence, taken_ms, program, parts, files } = self;
        let first = if parts.is_some() { FIRST_LINE_OF_CLUSTER } else { FIRST_LINE };
        let mut text = format!(
            "{first}\nstore {store_id}\nepoch {epoch}\nsequence {sequence}\ntaken {taken_ms}\nprogram {program}\n"
        );
        if let Some(parts) = parts {
            parts.add_text(&mut text);
        }

        for file in files {
            let word = if file.held { "held" } else { "file" };
            text.push_str(&format!("{word} {} {:032x} {}\n", file.bytes, file.hash, file.name));
        }

        let mut hasher = Hasher::new();
        hasher.update(text.as_bytes());
        text.push_str(&format!("end {} {} {:032x}\n", files.len(), self.bytes(), hasher.finish()));
        text
    }

    /// Reads a backup manifest up to its last line and no further.
    ///
    /// # Errors
    /// Returns `InvalidData` or `UnexpectedEof` if the manifest is malformed, and passes on read errors.
    pub fn read(input: &mut dyn BufRead) -> io::Result<Page> {
        let mut lines = Lines { input, hasher: Hasher::new(), bytes: 0 };
        let parts = match lines.next()?.as_str() {
            FIRST_LINE => None,
            FIRST_LINE_OF_CLUSTER => Some(Parts::default()),
            _ => {
                return Err(wrong(format!(
                    "it does not begin with {FIRST_LINE:?}: not a backup, or written by a newer release"
                )));
            }
        };

        let store_id = lines.field("store")?;
        if store_id.len() != 32 || !store_id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(wrong(format!("the store's id is {store_id:?}")));
        }

        let mut page = Page {
            store_id,
            epoch: number(&lines.field("epoch")?)?,
            sequence: number(&lines.field("sequence")?)?,
            taken_ms: number(&lines.field("taken")?)?,
            program: lines.field("program")?,
            parts,
            files: Vec::new(),
        };

        let mut total_bytes: u64 = 0;
        loop {
            // The `end` line has the hash of the lines above it, so the hash is taken before the next line is read.
            let hash = lines.hasher.finish();
            let line = lines.next()?;
            match line.split_once(' ') {
                Some((word @ ("file" | "held"), rest)) => {
                    let file = BackupFile { held: word == "held", ..parse_file(rest, page.parts.is_some())? };
                    let too_long = || wrong(format!("{:?} is too long", file.name));
                    total_bytes = total_bytes.checked_add(file.bytes).ok_or_else(too_long)?;
                    page.add(file)?;
                }
                Some(("end", rest)) => {
                    let wanted = format!("{} {total_bytes} {hash:032x}", page.files.len());
                    if rest != wanted {
                        return Err(wrong(format!("its last line is {rest:?}, but should be {wanted:?}")));
                    }
                    return Ok(page);
                }
                _ => match &mut page.parts {
                    Some(parts) if page.files.is_empty() => parts.parse_line(&line)?,
                    _ => return Err(wrong(format!("an unknown line: {line:?}"))),
                },
            }
        }
    }

    fn add(&mut self, file: BackupFile) -> io::Result<()> {
        if self.files.last().is_some_and(|last| last.name >= file.name) {
            return Err(wrong(format!("{:?} is out of order", file.name)));
        }
        self.files.push(file);
        Ok(())
    }
}

/// Parses a file's line in a backup manifest. If `of_cluster` is set, the name starts with the number of a
/// node.
fn parse_file(rest: &str, of_cluster: bool) -> io::Result<BackupFile> {
    let mut words = rest.splitn(3, ' ');
    let (Some(bytes), Some(hash), Some(name)) = (words.next(), words.next(), words.next()) else {
        return Err(wrong(format!("invalid file line: {rest:?}")));
    };

    let has_all_digits = hash.len() == 32;
    let hash = if has_all_digits { u128::from_str_radix(hash, 16).ok() } else { None };
    let hash = hash.ok_or_else(|| wrong(format!("invalid file hash: {rest:?}")))?;

    let in_store = match name.split_once('/') {
        Some((node, name)) if of_cluster && number(node).is_ok() => name,
        // The first component is not a node's number. The empty name is rejected below.
        Some(_) if of_cluster => "",
        _ => name,
    };
    if !is_safe(in_store) {
        return Err(wrong(format!("invalid file name: {name:?}")));
    }
    Ok(BackupFile { name: name.to_owned(), bytes: number(bytes)?, hash, held: false })
}

/// Returns whether a file name from a backup manifest stays within the target directory.
pub(super) fn is_safe(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    let part_fits = |part: &str| !part.is_empty() && !part.starts_with('.') && part.bytes().all(plain);
    name.split('/').count() <= 2 && name.split('/').all(part_fits)
}

pub(super) fn number(text: &str) -> io::Result<u64> {
    let is_digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let parsed = if is_digits { text.parse().ok() } else { None };
    parsed.ok_or_else(|| wrong(format!("{text:?} is not a number")))
}

pub(super) fn wrong(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Reads the lines of a backup manifest and hashes them.
struct Lines<'i> {
    input: &'i mut dyn BufRead,
    hasher: Hasher,
    bytes: u64,
}

impl Lines<'_> {
    /// Returns the next line without its line feed, and adds it to the hash. Fails if the input ends within the line,
    /// if the line or the whole manifest is too long, or if the line is not UTF-8.
    fn next(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        (&mut *self.input).take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
        self.hasher.update(&line);
        self.bytes += line.len() as u64;

        if line.pop() != Some(b'\n') {
            let is_too_long = line.len() as u64 >= LINE_BYTES_MAX - 1;
            let kind = if is_too_long { io::ErrorKind::InvalidData } else { io::ErrorKind::UnexpectedEof };
            return Err(io::Error::new(kind, "it is truncated"));
        }
        if self.bytes > PAGE_BYTES_MAX {
            return Err(wrong(format!("it is longer than {PAGE_BYTES_MAX} bytes")));
        }

        String::from_utf8(line).map_err(|_| wrong("it is not valid UTF-8".to_owned()))
    }

    fn field(&mut self, name: &str) -> io::Result<String> {
        let line = self.next()?;
        match line.split_once(' ') {
            Some((found, value)) if found == name => Ok(value.to_owned()),
            _ => Err(wrong(format!("expected {name}, found {line:?}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::parts::{NodePart, TreePart};
    use super::*;
    use kvorum_catalog::ShardId;
    use kvorum_catalog::namespace::Mode;
    use kvorum_catalog::namespace_row::Row;
    use kvorum_catalog::settings::NamespaceSettings;

    fn page() -> Page {
        let file = |name: &str, bytes| BackupFile { name: name.to_owned(), bytes, hash: 7, held: false };
        Page {
            store_id: "0123456789abcdef0123456789abcdef".to_owned(),
            epoch: 5,
            sequence: 812,
            taken_ms: 1_790_000_000_000,
            program: "0.1.0".to_owned(),
            parts: None,
            files: vec![file("CURRENT", 3), file("tables/000000000007.sst", 1 << 40)],
        }
    }

    #[test]
    fn a_page_round_trips_and_leaves_the_following_bytes_unread() {
        let mut stream = page().text().into_bytes();
        stream.extend_from_slice(b"bytes of the first file");
        let mut input = &stream[..];
        assert_eq!(Page::read(&mut input).unwrap(), page());
        assert_eq!(input, b"bytes of the first file");
    }

    #[test]
    fn the_page_of_a_cluster_round_trips() {
        let shard = ShardId { namespace: 17, index: 3 };
        let tree = TreePart { shard, upto: u64::MAX, tree: "n17/s3".to_owned() };
        let mut settings = NamespaceSettings::new(Mode::Available);
        settings.shards = 4;
        let parts = Parts {
            version: 4,
            namespaces: [(17, Row::kept("carts", settings)), (18, Row::Dropped)].into(),
            functions: (0..5000u16).map(|number| (number % 251) as u8).collect(),
            users: b"{}".to_vec(),
            nodes: vec![
                NodePart { name: "node one".to_owned(), trees: vec![tree] },
                NodePart { name: "n2".to_owned(), trees: Vec::new() },
            ],
            absent: vec!["n3".to_owned()],
            missing: vec!["shard 3 of namespace 0 (no leader)".to_owned()],
        };
        let mut whole = Page { parts: Some(parts), ..page() };
        whole.files[0].name = "0/CURRENT".to_owned();
        whole.files[1].name = "1/tables/000000000007.sst".to_owned();
        whole.files[1].held = true;
        assert_eq!(Page::read(&mut whole.text().as_bytes()).unwrap(), whole);
        let name = "two\nend 0 0 \u{1b}[2J".to_owned();
        whole.parts.as_mut().unwrap().absent = vec![name];
        let read = Page::read(&mut whole.text().as_bytes()).unwrap();
        assert_eq!(read.parts.unwrap().absent, ["two\\nend 0 0 \\u{1b}[2J"], "a name stays in its line");
    }

    #[test]
    fn any_flipped_bit_and_any_truncation_is_detected() {
        let text = page().text().into_bytes();
        for at in 0..text.len() {
            assert!(Page::read(&mut &text[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut flipped = text.clone();
                flipped[at] ^= 1 << bit;
                assert!(Page::read(&mut &flipped[..]).is_err(), "bit {bit} of byte {at}");
            }
        }
    }

    #[test]
    fn file_names_cannot_escape_the_directory() {
        for name in ["FORMAT", "MANIFEST-000001", "tables/000000000007.sst"] {
            assert!(is_safe(name), "{name}");
        }
        for name in
            ["", "/etc/passwd", "../x", "tables/../x", "tables//x", "a/b/c", "tables/", ".x", "a b", "a\\b"]
        {
            assert!(!is_safe(name), "{name}");
        }
    }

    #[test]
    fn overlong_lines_and_overflowing_sizes_are_rejected() {
        let endless = vec![b'x'; 1 << 20];
        assert!(Page::read(&mut &endless[..]).is_err());
        let mut huge = page();
        huge.files[0].bytes = u64::MAX - 1;
        huge.files[1].bytes = 1;
        assert!(Page::read(&mut huge.text().as_bytes()).is_ok());
        let line = |name: &str| format!("file {} {:032x} {name}\n", u64::MAX, 1);
        let head = page().text().lines().take(6).map(|line| format!("{line}\n")).collect::<String>();
        let error = Page::read(&mut format!("{head}{}{}", line("a"), line("b")).as_bytes()).unwrap_err();
        assert!(error.to_string().contains("too long"), "{error}");
    }
}
