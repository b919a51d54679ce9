//! Skips the values that Kvorum cannot store, so that the rest of a file can be read.

use super::reader::Reader;
use super::{Read, Unreadable, is_of_valkey, kind};
use crate::error::ErrorReply;

/// Skips a value, and returns the name of its type.
pub(super) fn skip(kind: u8, version: u16, from: &mut Reader<'_>) -> Read<String> {
    match kind {
        kind::MODULE => skip_module_data(from),
        kind::ARRAY if !is_of_valkey(version) => skip_array(from).map(|()| "array".to_owned()),
        _ => Err(Unreadable::Refused(ErrorReply::new(format!("ERR unknown value type {kind}")))),
    }
}

/// Skips a module's id and the tagged items that follow it. Returns the name of the module's type.
pub fn skip_module_data(from: &mut Reader<'_>) -> Read<String> {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    // An id consists of nine letters of six bits each, and a version of ten bits.
    let id = from.length()?;
    let name = (0..9).map(|index| char::from(LETTERS[(id >> (58 - 6 * index)) as usize & 63])).collect();
    skip_module_items(from).map(|()| name)
}

/// Skips what modules have attached to the next key: for each, a class and tagged items.
pub fn skip_key_metadata(from: &mut Reader<'_>) -> Read<()> {
    (0..from.length()?).try_for_each(|_| from.fixed::<4>().and_then(|_| skip_module_items(from)))
}

fn skip_module_items(from: &mut Reader<'_>) -> Read<()> {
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
