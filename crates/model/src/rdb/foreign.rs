//! Skips the values that Kvorum cannot store, so that the rest of a file can be read.

use super::reader::Reader;
use super::{Read, Unreadable, is_of_valkey, kind};
use crate::error::ErrorReply;

/// The id of a module's type consists of nine of these letters, of six bits each, and the version of its encoding.
pub(super) const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
pub(super) const VERSION_BITS: u32 = 10;

/// Skips a value, and returns the name of its type.
pub(super) fn skip(kind: u8, version: u16, from: &mut Reader<'_>) -> Read<String> {
    match kind {
        kind::ARRAY if !is_of_valkey(version) => skip_array(from).map(|()| "array".to_owned()),
        _ => Err(Unreadable::Refused(ErrorReply::new(format!("ERR unknown value type {kind}")))),
    }
}

/// Returns the name of the type with this id.
pub fn module_name(id: u64) -> String {
    let letter = |index: u32| LETTERS[(id >> (VERSION_BITS + 6 * index)) as usize % LETTERS.len()];
    (0..9).rev().map(letter).map(char::from).collect()
}

/// Skips what modules have attached to the next key: for each, a class and tagged items.
pub fn skip_key_metadata(from: &mut Reader<'_>) -> Read<()> {
    for _ in 0..from.length()? {
        from.fixed::<4>()?;
        skip_module_items(from)?;
    }
    Ok(())
}

/// Skips the items of a module's value, up to the end marker 0. Each begins with its type: 1 or 2 for an integer, 3 for
/// a float, 4 for a double, 5 for a string.
pub fn skip_module_items(from: &mut Reader<'_>) -> Read<()> {
    loop {
        match from.length()? {
            0 => return Ok(()),
            1 | 2 => _ = from.length()?,
            3 => _ = from.fixed::<4>()?,
            4 => _ = from.fixed::<8>()?,
            5 => _ = from.string()?,
            _ => return Err(Unreadable::Damaged),
        }
    }
}

/// Skips an array of Redis 8.8: a count, an optional insert position, and an index, tag and value per element.
fn skip_array(from: &mut Reader<'_>) -> Read<()> {
    let count = from.length()?;
    if from.length()? != 0 {
        from.length()?;
    }

    // The tags 0 and 3 precede a string, and 1 and 2 a value of eight bytes.
    for _ in 0..count {
        from.length()?;
        match from.length()? {
            0 | 3 => _ = from.string()?,
            1 | 2 => _ = from.fixed::<8>()?,
            _ => return Err(Unreadable::Damaged),
        }
    }
    Ok(())
}
