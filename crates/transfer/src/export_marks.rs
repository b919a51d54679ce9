//! The first and the last record of an export, by which an import notices that the file was cut off. A file from another
//! program, or from a release before 0.6.0, has neither.

use crate::error::{Error, Result};
use std::fs::File;
use std::os::unix::fs::FileExt as _;

pub(crate) const FIRST_LINE: &[u8] = b"{\"type\":\"begin\",\"value\":\"export\"}\n";
pub(crate) const LAST_LINE: &[u8] = b"{\"type\":\"end\",\"value\":\"export\"}\n";

/// Any server accepts these commands, and an import leaves them out.
pub(crate) const FIRST_COMMAND: &[u8] = b"*2\r\n$4\r\nPING\r\n$23\r\na kvorum export follows\r\n";
pub(crate) const LAST_COMMAND: &[u8] = b"*2\r\n$4\r\nPING\r\n$18\r\nkvorum export ends\r\n";

/// Returns the error for an export that has only its first mark.
pub(crate) fn end_is_missing() -> Error {
    Error::Failed(
        "the export is truncated, because its last record is missing: to import only this part, remove its first record"
            .to_owned(),
    )
}

/// Returns the error for an export that has only its last mark.
pub(crate) fn beginning_is_missing() -> Error {
    Error::Failed(
        "the export is truncated, because its first record is missing: to import only this part, remove its last record"
            .to_owned(),
    )
}

/// Fails if the first `length` bytes of a file of commands begin as an export, but do not end as one.
pub(crate) fn check_commands(file: &File, length: u64) -> Result<()> {
    let has_mark = |mark: &[u8], offset: u64| {
        let mut found = vec![0; mark.len().min(length as usize)];
        file.read_exact_at(&mut found, offset).map(|()| found == mark)
    };

    let last_offset = length.saturating_sub(LAST_COMMAND.len() as u64);
    if has_mark(FIRST_COMMAND, 0)? && !has_mark(LAST_COMMAND, last_offset)? {
        return Err(end_is_missing());
    }
    Ok(())
}
