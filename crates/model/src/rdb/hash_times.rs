//! Hashes whose fields have their own expiry, in the format of Redis 7.4. Times are Unix milliseconds,
//! little-endian.
//!
//! ```text
//! small   25 · earliest time 8 · listpack of field, value, time, …        by time; 0 is none, and comes last
//! others  24 · earliest time 8 · number · { time · field · value }…       a length each: time − earliest + 1, or 0
//! Valkey  22 · number · { field · value · time 8 }…                       −1 is none; only read
//! ```

use super::blobs::listpack;
use super::listpack::Listpack;
use super::reader::Reader;
use super::save::{is_small_hash, length, string};
use super::{Read, Unreadable, VERSION_WITH_TIMES, is_of_valkey, kind, room_for, seal_as};
use crate::element::{DueTimes, FIELD_TIME_MAX};
use crate::number::parse_u64;
use crate::packed::Packed;
use bytes::Bytes;

/// Returns the `DUMP` payload, in the format of Redis 7.4, of a hash whose fields have the expiry times `times`, which
/// must not be empty. A small hash becomes a listpack of field, value and time, ordered by time. In a larger one, each
/// field is preceded by its time less the earliest time, plus 1. In both, 0 stands for no expiry.
pub(crate) fn save_hash_with_times(all: &Packed, times: &DueTimes) -> Bytes {
    let earliest = times.values().copied().min().unwrap_or(0);
    let mut body = room_for(all.bytes() + all.bytes() / 4 + 9 * all.len());
    let is_small = is_small_hash(all);
    body.push(if is_small { kind::HASH_LISTPACK_WITH_TIMES } else { kind::HASH_WITH_TIMES });
    body.extend(earliest.to_le_bytes());

    let time = |field: &[u8]| times.get(field).copied();
    if is_small {
        let mut fields: Vec<_> = all.pairs().collect();
        fields.sort_by_key(|(field, _)| time(field).unwrap_or(u64::MAX));
        let mut piece = Listpack::new();
        for (field, value) in fields {
            piece.push(field);
            piece.push(value);
            piece.push(time(field).unwrap_or(0).to_string().as_bytes());
        }
        string(&mut body, &piece.finish());
    } else {
        length(&mut body, all.len() / 2);
        for (field, value) in all.pairs() {
            let since = time(field).map_or(0, |time_ms| time_ms - earliest + 1);
            length(&mut body, usize::try_from(since).unwrap_or(usize::MAX));
            string(&mut body, field);
            string(&mut body, value);
        }
    }

    seal_as(body, VERSION_WITH_TIMES)
}

/// Returns whether `kind` is a hash with expiry times in format `version`.
pub(super) fn has_times(kind: u8, version: u16) -> bool {
    if is_of_valkey(version) {
        return kind == kind::HASH_OF_VALKEY;
    }
    matches!(kind, kind::EARLY_HASH_WITH_TIMES..=kind::HASH_LISTPACK_WITH_TIMES)
}

/// A callback that receives a field, its value and its expiry time.
type EachField<'e> = &'e mut dyn FnMut(&[u8], &[u8], Option<u64>) -> Read<()>;

/// Reads a hash with field expiry times in any format of Redis or Valkey. Passes each field to `each`, with its value
/// and its expiry in Unix milliseconds, if it has one.
pub(super) fn read_hash_with_times(
    kind: u8,
    version: u16,
    from: &mut Reader<'_>,
    each: EachField<'_>,
) -> Read<()> {
    if is_of_valkey(version) {
        for _ in 0..from.length()? {
            let field = from.string()?;
            let value = from.string()?;
            // A negative time means no expiry. Valkey allows times after the year 4199, which is the limit in Redis
            // and in Kvorum.
            let time = u64::try_from(i64::from_le_bytes(from.fixed()?)).ok();
            each(&field, &value, time.map(|time_ms| time_ms.min(FIELD_TIME_MAX)))?;
        }
        return Ok(());
    }

    let checked =
        |time: Option<u64>| time.filter(|time_ms| *time_ms <= FIELD_TIME_MAX).ok_or(Unreadable::Damaged);
    // The release candidates of Redis 7.4 stored no earliest time, and absolute times.
    let is_early = matches!(kind, kind::EARLY_HASH_WITH_TIMES | kind::EARLY_HASH_LISTPACK_WITH_TIMES);
    let earliest = if is_early { 1 } else { u64::from_le_bytes(from.fixed()?) };
    if matches!(kind, kind::HASH_WITH_TIMES | kind::EARLY_HASH_WITH_TIMES) {
        for _ in 0..from.length()? {
            // The stored number is 0 for no expiry, and otherwise the time less `earliest`, plus 1.
            let time = from.length()?.checked_sub(1).map(|since| checked(earliest.checked_add(since)));
            each(&from.string()?, &from.string()?, time.transpose()?)?;
        }
        return Ok(());
    }

    // The listpack has three elements for each field: its name, its value, and its time, or 0 for no expiry.
    let mut index = 0;
    let mut field = Vec::new();
    let mut value = Vec::new();
    listpack(&from.string()?, &mut |element| {
        index = (index + 1) % 3;
        match index {
            1 => element.clone_into(&mut field),
            2 => element.clone_into(&mut value),
            _ => each(&field, &value, Some(checked(parse_u64(element))?).filter(|time_ms| *time_ms > 0))?,
        }
        Ok(())
    })?;
    if index == 0 { Ok(()) } else { Err(Unreadable::Damaged) }
}
