//! The clean-shutdown marker: a file that records how far the log is durable, and contains a copy of the
//! manifest.
//!
//! ```text
//! CLOSED = "log reaches " · sequence · space · crc32c of the preceding bytes in hex · line feed
//!          · a manifest with the whole state in one edit
//! ```
//! Without the marker, damage to the last group of the log looks like a tail torn by a crash. The marker is
//! stored next to the manifest, because the log may be on another device. It remains valid after the store is
//! reopened, even by a release that ignores it, because a durable log never becomes shorter. The copy of the
//! manifest is used for salvage when the manifest is damaged; it may be outdated by then.

use crate::error::{Error, Result};
use crate::fs::{Fs, replace_file};
use crate::mutations::{Mutation, has_test_mutation};
use crate::types::Sequence;
use crate::version::{Change, MANIFEST_BYTES_MAX, copy_of, read_whole};
use std::path::Path;

const NAME: &str = "CLOSED";

fn line(reaches: Sequence) -> String {
    let text = format!("log reaches {reaches}");
    format!("{text} {:08x}\n", crc32c::crc32c(text.as_bytes()))
}

/// Writes the clean-shutdown marker. The log must be durable up to `reaches`.
pub(crate) fn write_mark(fs: &dyn Fs, path: &Path, reaches: Sequence, state: &[Change]) -> Result<()> {
    if has_test_mutation(Mutation::ClosedUnmarked) {
        return Ok(());
    }

    let line = line(reaches);
    let content = [line.as_bytes(), &copy_of(state)?].concat();
    match replace_file(fs, &path.join(NAME), &content) {
        // On a full disk, omit the backup copy of the manifest from the clean-shutdown marker. The line that
        // records the end of the log may still fit.
        Err(error) if error.is_full() => replace_file(fs, &path.join(NAME), line.as_bytes()),
        written => written,
    }
}

/// Returns the sequence that the log is known to reach, or 0 if there is no marker. A damaged marker is
/// ignored and does not count as damage to the store.
pub(crate) fn read_mark(fs: &dyn Fs, path: &Path) -> Result<Sequence> {
    let file = path.join(NAME);
    if !fs.exists(&file).map_err(|e| Error::io("look for", &file, e))? {
        return Ok(0);
    }

    let content = match read_whole(fs, &file, MANIFEST_BYTES_MAX) {
        Ok(content) => content,
        Err(Error::Damaged { .. }) => return Ok(0),
        Err(error) => return Err(error),
    };

    let text = String::from_utf8_lossy(content.split(|&byte| byte == b'\n').next().unwrap_or_default());
    let number = text.strip_prefix("log reaches ").and_then(|rest| rest.split(' ').next()?.parse().ok());
    // Encoding the number again must reproduce the whole line, which verifies its checksum.
    let marked = number.filter(|&reaches| content.starts_with(line(reaches).as_bytes()));
    if marked.is_none() {
        tracing::warn!(file = %file.display(), "ignoring the damaged clean-shutdown marker");
    }
    Ok(marked.unwrap_or(0))
}

/// Returns the copy of the manifest from the last clean shutdown, if it can be read.
pub(crate) fn copied_manifest(fs: &dyn Fs, path: &Path) -> Option<Vec<u8>> {
    let content = read_whole(fs, &path.join(NAME), MANIFEST_BYTES_MAX).ok()?;
    let line_end = content.iter().position(|&byte| byte == b'\n')?;
    content.get(line_end + 1..).map(<[u8]>::to_vec)
}
