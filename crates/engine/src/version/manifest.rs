//! The manifest: a log of edits to the file set. Opening a store never appends to an old manifest. It writes
//! a new one that begins with the whole state, and points `CURRENT` at it.
//!
//! ```text
//! MANIFEST-NNNNNN = head · edit · edit · edit · …     every edit is written twice in a row
//! head   = "KVMF" · format: u32 · number: u64 · crc32c of these: u32
//! edit   = "EDIT" · length: u32 · serial: u64 · crc32c over number, serial, length as u64 and body: u32 · body (edit.rs)
//! CURRENT = "MANIFEST-NNNNNN" · space · crc32c of the name in hex · line feed
//! ```
//! Edits are written twice, so that one copy survives a flipped bit. An edit is synced before anything
//! depends on it. An edit with two unreadable copies is therefore damage if a later edit follows, and
//! otherwise a tail torn by a crash, on which nothing depends. The first edit is never torn, because it was
//! durable before `CURRENT` named the file. Earlier releases wrote only one copy of the first edit, or of all
//! edits; their manifests can still be read.
//!
//! The space for an edit is durable before the edit is written, so a file that ends within an edit has been
//! truncated.
#![warn(clippy::indexing_slicing)]

use super::edit::{self, Change};
use crate::codec::Reader;
use crate::codec::is_zero;
use crate::error::{Error, Result};
use crate::fs::{File, Fs, replace_file};
use crate::invariant::Invariant;
use crate::mutations::{Mutation, has_test_mutation};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MAGIC: [u8; 4] = *b"KVMF";
const FORMAT: u32 = 1;
pub(super) const HEAD_BYTES: usize = 20;
const EDIT_MAGIC: [u8; 4] = *b"EDIT";
pub(super) const EDIT_HEAD_BYTES: usize = 20;
pub(super) const CURRENT: &str = "CURRENT";
const PREFIX: &str = "MANIFEST-";
/// The space that is preallocated after the last edit, so that further edits succeed on a full disk,
/// especially those that remove files.
const ROOM_BYTES: u64 = 64 << 10;
/// The maximum size of a manifest that is read, far above any realistic size.
pub(crate) const MANIFEST_BYTES_MAX: u64 = 4 << 30;

/// A manifest that is open for appending.
pub(crate) struct Manifest {
    file: Arc<dyn File>,
    path: PathBuf,
    number: u64,
    end: u64,
    /// The end of the preallocated space.
    reserved: u64,
    /// Whether space has been preallocated since the last sync.
    has_grown: bool,
    serial: u64,
}

/// Returns whether a file is a manifest, or the one that names the current manifest.
pub(crate) fn is_manifest_file(name: &str) -> bool {
    name == CURRENT || name.starts_with(PREFIX)
}

/// The contents of the manifest that `CURRENT` names.
#[derive(Debug, Default)]
pub(crate) struct StoredManifest {
    pub(crate) number: u64,
    pub(crate) changes: Vec<Change>,
}

pub(super) fn manifest_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{number:06}"))
}

/// Parses the number from a manifest's file name.
pub(super) fn number_of(name: &str) -> Option<u64> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

impl Manifest {
    /// Writes a new manifest that begins with `state`, durably, then points `CURRENT` at it and removes the others.
    pub(crate) fn create(fs: &dyn Fs, dir: &Path, number: u64, state: &[Change]) -> Result<Manifest> {
        let path = manifest_path(dir, number);
        if fs.exists(&path).map_err(|e| Error::io("look for", &path, e))? {
            // The file is left over from an attempt that never updated `CURRENT`.
            fs.remove(&path).map_err(|e| Error::io("remove", &path, e))?;
        }

        let file = fs.create(&path).map_err(|e| Error::io("create", &path, e))?;
        file.write_at(&head(number), 0).map_err(|e| Error::io("write", &path, e))?;
        let mut manifest =
            Manifest { file, path, number, end: HEAD_BYTES as u64, reserved: 0, has_grown: false, serial: 1 };
        let edit = manifest.prepare(state)?;
        manifest.append(&edit)?;

        fs.sync_dir(dir).map_err(|e| Error::io("sync", dir, e))?;
        point_current(fs, dir, number)?;
        manifest.remove_others(fs, dir);
        Ok(manifest)
    }

    /// Encodes the next edit and allocates the space for it.
    ///
    /// # Errors
    /// On error nothing was written, and further edits are still allowed.
    pub(crate) fn prepare(&mut self, changes: &[Change]) -> Result<Vec<u8>> {
        let mut frame = framed(self.number, self.serial, changes)?;
        // Each edit is stored twice in a row, so that one copy survives damage.
        frame.extend_from_within(..);

        let end = self.end + frame.len() as u64;
        if end > self.reserved {
            let reserve = |bytes| self.file.allocate(bytes).map(|()| bytes);
            // Reserve room for later edits too, or on a nearly full disk only for this one.
            let reserved = reserve(end + ROOM_BYTES).or_else(|_| reserve(end));
            self.reserved = reserved.map_err(|e| Error::io("reserve space for", &self.path, e))?;
            self.has_grown = true;
        }
        Ok(frame)
    }

    /// Appends a prepared edit and makes it durable. After an error it is unknown whether the edit is on
    /// disk, so nothing more may be appended.
    pub(crate) fn append(&mut self, edit: &[u8]) -> Result<()> {
        // Make newly reserved space durable first, or a crash could leave a file that ends within this edit. The
        // first edit needs no such sync, because nothing reads a file whose first edit is incomplete.
        if std::mem::take(&mut self.has_grown) && self.serial > 1 {
            self.file.sync().map_err(|e| Error::io("sync", &self.path, e))?;
        }

        self.file.write_at(edit, self.end).map_err(|e| Error::io("write", &self.path, e))?;
        if !has_test_mutation(Mutation::EditNotSynced) {
            self.file.sync().map_err(|e| Error::io("sync", &self.path, e))?;
        }

        self.end += edit.len() as u64;
        self.serial += 1;
        Ok(())
    }

    /// Returns the size of the manifest, which determines when it is rewritten.
    pub(crate) fn bytes(&self) -> u64 {
        self.end
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Removes all other manifests. Nothing depends on them any more, so a failure is only logged; the next
    /// new manifest retries.
    fn remove_others(&self, fs: &dyn Fs, dir: &Path) {
        let remove = |name: &str| fs.remove(&dir.join(name));
        let others = fs.list(dir).map(|mut entries| {
            entries.retain(|entry| number_of(&entry.name).is_some_and(|number| number != self.number));
            entries
        });

        let removed = others.and_then(|others| others.iter().try_for_each(|entry| remove(&entry.name)));
        if let Err(error) = removed {
            tracing::warn!(folder = %dir.display(), %error, "cannot remove an old manifest; it will be removed when the next one is written");
        }
    }
}

/// Encodes the header of the manifest with this number.
fn head(number: u64) -> Vec<u8> {
    let mut head = Vec::with_capacity(HEAD_BYTES);
    head.extend_from_slice(&MAGIC);
    head.extend_from_slice(&FORMAT.to_le_bytes());
    head.extend_from_slice(&number.to_le_bytes());
    head.extend_from_slice(&crc32c::crc32c(&head).to_le_bytes());
    head
}

/// Encodes one copy of an edit with its header. `number` is that of the manifest, and `serial` the edit's position in
/// it. The checksum covers both, so that an edit from elsewhere is not accepted.
fn framed(number: u64, serial: u64, changes: &[Change]) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    edit::encode(changes, &mut body);
    let length =
        u32::try_from(body.len()).map_err(|_| Error::Invalid("a manifest edit exceeds 4 GiB".into()))?;

    // The capacity includes the second copy, which `Manifest::prepare` appends.
    let mut frame = Vec::with_capacity((EDIT_HEAD_BYTES + body.len()) * 2);
    frame.extend_from_slice(&EDIT_MAGIC);
    frame.extend_from_slice(&length.to_le_bytes());
    frame.extend_from_slice(&serial.to_le_bytes());
    frame.extend_from_slice(&checksum(number, serial, &body).to_le_bytes());
    frame.extend_from_slice(&body);
    Ok(frame)
}

/// Encodes a manifest with one edit and the number 0, to be stored as a backup.
pub(crate) fn copy_of(state: &[Change]) -> Result<Vec<u8>> {
    Ok([head(0), framed(0, 1, state)?].concat())
}

fn checksum(number: u64, serial: u64, body: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&number.to_le_bytes());
    let crc = crc32c::crc32c_append(crc, &serial.to_le_bytes());
    let crc = crc32c::crc32c_append(crc, &(body.len() as u64).to_le_bytes());
    crc32c::crc32c_append(crc, body)
}

/// Reads a whole file into memory. Fails with `Damaged` if it is longer than `bytes_max`, or ends before its stated
/// length.
pub(crate) fn read_whole(fs: &dyn Fs, path: &Path, bytes_max: u64) -> Result<Vec<u8>> {
    let file = fs.open(path, false).map_err(|e| Error::io("open", path, e))?;
    let len = file.len().map_err(|e| Error::io("read", path, e))?;
    if len > bytes_max {
        return Err(Error::damaged(path, 0, format!("at most {bytes_max} bytes"), format!("{len} bytes")));
    }

    let mut content = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    let read = file.read_at(&mut content, 0).map_err(|e| Error::io("read", path, e))?;
    if read < content.len() {
        return Err(Error::damaged(path, read as u64, format!("{len} bytes"), format!("{read} bytes")));
    }
    Ok(content)
}

fn current_line(name: &str) -> String {
    format!("{name} {:08x}\n", crc32c::crc32c(name.as_bytes()))
}

fn point_current(fs: &dyn Fs, dir: &Path, number: u64) -> Result<()> {
    replace_file(fs, &dir.join(CURRENT), current_line(&format!("{PREFIX}{number:06}")).as_bytes())
}

/// Reads the manifest that `CURRENT` names. Returns `None` if there is no `CURRENT`.
pub(crate) fn read(fs: &dyn Fs, dir: &Path) -> Result<Option<StoredManifest>> {
    let current = dir.join(CURRENT);
    if !fs.exists(&current).map_err(|e| Error::io("look for", &current, e))? {
        return Ok(None);
    }

    let content = read_whole(fs, &current, 1 << 10)?;
    let line = String::from_utf8_lossy(&content);
    // The line is valid if it equals the one that would be written for its name, which includes a checksum.
    let valid_number = line.split(' ').next().filter(|name| line == current_line(name)).and_then(number_of);
    let number = valid_number.ok_or_else(|| {
        Error::damaged(&current, 0, "a manifest's name and its checksum", format!("{line:?}"))
    })?;

    let path = manifest_path(dir, number);
    if !fs.exists(&path).map_err(|e| Error::io("look for", &path, e))? {
        return Err(Error::damaged(&path, 0, "the manifest that CURRENT names", "no file"));
    }

    let bytes = read_whole(fs, &path, MANIFEST_BYTES_MAX)?;
    // Read twice, so that a transient misread is not taken for a torn tail. That would remove the files that
    // the lost edits refer to.
    if read_whole(fs, &path, MANIFEST_BYTES_MAX)? != bytes {
        return Err(Error::damaged(&path, 0, "the same bytes when read again", "others"));
    }

    let changes = parse(&path, number, &bytes)?;
    Ok(Some(StoredManifest { number, changes }))
}

/// Returns the changes of all edits in a manifest, in order. Each edit is stored twice, and one intact copy suffices.
/// A last edit that a crash has torn is ignored; a truncated file or any other lost edit is damage.
fn parse(path: &Path, number: u64, bytes: &[u8]) -> Result<Vec<Change>> {
    check_head(path, number, bytes)?;

    let mut changes = Vec::new();
    let mut at = HEAD_BYTES;
    let mut serial = 1;
    let mut previous: &[u8] = &[];
    let mut is_preallocated = false;

    // The last edit is followed by preallocated zeros.
    while !is_zero(bytes.get(at..).unwrap_or_default()) {
        let Some((frame_at, body)) = next_edit(path, number, bytes, at, serial)? else {
            // With preallocated space, a crash cannot leave a file that ends within an edit.
            if is_preallocated && is_cut_short(bytes.get(at..).unwrap_or_default(), previous, serial) {
                let found = "the end of the file: it was truncated";
                return Err(Error::damaged(path, bytes.len() as u64, "the rest of an edit", found));
            }
            tracing::warn!(path = %path.display(), offset = at, "the manifest's last edit was torn by a crash; nothing depends on it");
            break;
        };

        let body_at = frame_at + EDIT_HEAD_BYTES;
        let decoded = edit::decode(body);
        changes.extend(decoded.map_err(|(offset, what)| {
            Error::damaged(path, (body_at + offset) as u64, what, "other bytes")
        })?);

        at = body_at + body.len();
        previous = bytes.get(frame_at..at).expect_or_default();
        // The releases that did not preallocate space wrote no copy of the first edit either.
        is_preallocated |= serial == 1 && bytes.get(at..at + EDIT_HEAD_BYTES) == bytes.get(frame_at..body_at);
        // Skip the second copy of this edit.
        if edit_at(bytes, at, number, Some(serial)).is_some() {
            at += EDIT_HEAD_BYTES + body.len();
        }

        serial += 1;
    }

    if serial == 1 {
        return Err(Error::damaged(path, at as u64, "the state of the file set", "the end of the file"));
    }
    Ok(changes)
}

/// Returns whether `tail`, the bytes after the last intact edit `previous`, are only the beginning of its copy
/// or of the edit with the next `serial`.
fn is_cut_short(tail: &[u8], previous: &[u8], serial: u64) -> bool {
    let mut reader = Reader::new(tail);
    // An edit begins with its magic number, the length of its body, and its serial.
    let mut head = || Some((reader.slice(4)?, reader.u32()?, reader.u64()?));
    previous.starts_with(tail)
        || head().map_or(tail.starts_with(&EDIT_MAGIC), |(magic, length, found)| {
            magic == EDIT_MAGIC && found == serial && tail.len() < EDIT_HEAD_BYTES + length as usize
        })
}

/// Returns the edit with this serial from its expected offset or, if that is damaged, from its copy, which
/// must be the next intact edit. Returns `None` at a torn tail.
///
/// The result is the offset at which the edit was found, and its body. `number` is that of the manifest, which is
/// part of each checksum. An edit that is lost although a later one is intact is an error.
fn next_edit<'b>(
    path: &Path,
    number: u64,
    bytes: &'b [u8],
    at: usize,
    serial: u64,
) -> Result<Option<(usize, &'b [u8])>> {
    if let Some(body) = edit_at(bytes, at, number, Some(serial)) {
        return Ok(Some((at, body)));
    }

    let mut later = (at + 1..bytes.len()).filter_map(|at| Some((at, edit_at(bytes, at, number, None)?)));
    let follower = later.next();
    if let Some((copy_at, _)) = follower
        && edit_at(bytes, copy_at, number, Some(serial)).is_some()
    {
        tracing::warn!(path = %path.display(), offset = at, "a manifest edit is damaged; using its intact copy");
        return Ok(follower);
    }

    // The first edit is the whole state and was durable before `CURRENT` named this file, so it is never a
    // torn tail.
    if follower.is_some() || serial == 1 {
        let found =
            follower.map_or("none".to_owned(), |(later, _)| format!("none, but an intact edit at {later}"));
        return Err(Error::damaged(path, at as u64, format!("edit {serial}"), found));
    }
    Ok(None)
}

/// Checks the header of a manifest: its magic number and checksum, its format, and that it has the expected `number`.
fn check_head(path: &Path, number: u64, bytes: &[u8]) -> Result<()> {
    let mut reader = Reader::new(bytes);
    let mut head = || Some((reader.slice(4)?, reader.u32()?, reader.u64()?, reader.u32()?));
    let crc = bytes.get(..HEAD_BYTES - 4).map(crc32c::crc32c);
    match head() {
        Some((magic, format, found, sum)) if magic == MAGIC && Some(sum) == crc => {
            if format != FORMAT {
                return Err(Error::UnknownFormat {
                    path: path.to_owned(),
                    found: format.to_string(),
                    supported: "1",
                });
            }
            if found != number {
                return Err(Error::damaged(path, 8, format!("manifest number {number}"), found.to_string()));
            }
            Ok(())
        }
        _ => Err(Error::damaged(path, 0, "a manifest header", "other bytes")),
    }
}

/// Returns the body of the edit at an offset, if it is intact and has the given serial.
fn edit_at(bytes: &[u8], at: usize, number: u64, serial: Option<u64>) -> Option<&[u8]> {
    any_edit_at(bytes, at, number)
        .filter(|(found, _)| serial.is_none_or(|serial| serial == *found))
        .map(|(_, body)| body)
}

/// Returns the serial and body of the edit at an offset, if it is intact. `number` is that of the manifest, which is
/// part of each checksum.
pub(super) fn any_edit_at(bytes: &[u8], at: usize, number: u64) -> Option<(u64, &[u8])> {
    let mut reader = Reader::at(bytes, at);
    if reader.slice(4)? != EDIT_MAGIC {
        return None;
    }
    let length = reader.u32()?;
    let serial = reader.u64()?;
    let stored_checksum = reader.u32()?;
    let body = reader.slice(usize::try_from(length).ok()?)?;
    (stored_checksum == checksum(number, serial, body)).then_some((serial, body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::StdFs;

    fn created(tree: u32) -> Change {
        Change::TreeCreated { tree, name: format!("tree {tree}"), newest_only: false }
    }

    fn sample(dir: &Path) -> PathBuf {
        let mut manifest = Manifest::create(&StdFs, dir, 3, &[created(1)]).unwrap();
        for changes in [&[created(2), Change::Flushed { tree: 2, upto: 9 }][..], &[created(3)]] {
            let edit = manifest.prepare(changes).unwrap();
            manifest.append(&edit).unwrap();
        }
        manifest.file.set_len(manifest.end).unwrap();
        manifest.path.clone()
    }

    #[test]
    fn appended_edits_are_read_back() {
        let dir = tempfile::tempdir().unwrap();
        assert!(read(&StdFs, dir.path()).unwrap().is_none());
        sample(dir.path());
        let stored = read(&StdFs, dir.path()).unwrap().unwrap();
        assert_eq!(stored.number, 3);
        assert_eq!(
            stored.changes,
            [created(1), created(2), Change::Flushed { tree: 2, upto: 9 }, created(3)]
        );
        Manifest::create(&StdFs, dir.path(), 4, &[created(7)]).unwrap();
        assert_eq!(read(&StdFs, dir.path()).unwrap().unwrap().changes, [created(7)]);
        assert!(!manifest_path(dir.path(), 3).exists());
    }

    /// Regression test: a flipped bit in the last edit was taken for a torn tail, which lost the most
    /// recently created tree. This is why edits are written twice.
    #[test]
    fn a_torn_tail_is_dropped_and_a_corrupted_edit_is_read_from_its_copy() {
        let dir = tempfile::tempdir().unwrap();
        let path = sample(dir.path());
        let whole = std::fs::read(&path).unwrap();
        let starts: Vec<_> = (0..whole.len()).filter(|&at| edit_at(&whole, at, 3, None).is_some()).collect();
        let &[_, _, _, _, last, copy] = &starts[..] else { panic!("three edits in two copies: {starts:?}") };
        for cut in last + 1..whole.len() {
            let mut torn = whole.clone();
            torn[cut..].fill(0);
            let expected = if torn[..copy] == whole[..copy] { 4 } else { 3 };
            assert_eq!(parse(&path, 3, &torn).unwrap().len(), expected, "torn at {cut}");
        }
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 0x10;
            match parse(&path, 3, &bytes) {
                // A flip in any edit, including the first, must be recovered from its copy.
                Ok(changes) => assert!(at >= HEAD_BYTES && changes.len() == 4, "flipped at {at}"),
                Err(_) => assert!(at < HEAD_BYTES, "flipped at {at}"),
            }
        }
    }

    /// Regression test: a truncated manifest was taken for one with a torn tail. The files that the lost edits
    /// had added were removed, including those of a replica that no log record could restore.
    #[test]
    fn a_manifest_that_ends_within_an_edit_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let path = sample(dir.path());
        let whole = std::fs::read(&path).unwrap();
        let starts: Vec<_> = (0..whole.len()).filter(|&at| edit_at(&whole, at, 3, None).is_some()).collect();
        for cut in (starts[1] + EDIT_HEAD_BYTES..whole.len()).filter(|cut| !starts.contains(cut)) {
            assert!(matches!(parse(&path, 3, &whole[..cut]), Err(Error::Damaged { .. })), "cut at {cut}");
        }
    }

    #[test]
    fn a_manifest_without_copies_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = sample(dir.path());
        let whole = std::fs::read(&path).unwrap();
        let starts: Vec<_> = (0..whole.len()).filter(|&at| edit_at(&whole, at, 3, None).is_some()).collect();
        let once = |edit: usize| &whole[starts[edit * 2]..starts[edit * 2 + 1]];
        let all = parse(&path, 3, &whole).unwrap();
        let single = [&whole[..starts[1]], once(1), once(2)].concat();
        assert_eq!(parse(&path, 3, &single).unwrap(), all);
        // A manifest with one copy of the first edit and two copies of the others.
        let mixed = [&whole[..starts[1]], &whole[starts[2]..]].concat();
        assert_eq!(parse(&path, 3, &mixed).unwrap(), all);
        // These releases extended the file with each edit, so a crash could leave it ending within one.
        assert_eq!(parse(&path, 3, &single[..single.len() - 1]).unwrap(), all[..3]);
    }

    #[test]
    fn a_corrupted_byte_in_the_current_file_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        sample(dir.path());
        let current = dir.path().join(CURRENT);
        let whole = std::fs::read(&current).unwrap();
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            std::fs::write(&current, &bytes).unwrap();
            assert!(read(&StdFs, dir.path()).is_err(), "flipped at {at}");
        }
    }
}
