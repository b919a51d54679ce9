//! Hashes whose fields have their own expiry, in the format of Redis 7.4. Times are Unix milliseconds,
//! little-endian.
//!
//! ```text
//! small   25 · earliest time 8 · listpack of field, value, time, …        by time; 0 is none, and comes last
//! others  24 · earliest time 8 · number · { time · field · value }…       a length each: time − earliest + 1, or 0
//! ```

use super::blobs::{Each, listpack};
use super::listpack::Listpack;
use super::reader::Reader;
use super::save::{is_small_hash, length, string};
use super::{Read, Unreadable, VERSION_WITH_TIMES, kind, room_for, seal_as};
use crate::element::{DueTimes, FIELD_TIME_MAX};
use crate::number::parse_u64;
use crate::packed::Packed;
use bytes::Bytes;

/// Returns the payload of a hash whose fields have the expiry times `times`, which must not be empty.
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
            let since = time(field).map_or(0, |at| at - earliest + 1);
            length(&mut body, usize::try_from(since).unwrap_or(usize::MAX));
            string(&mut body, field);
            string(&mut body, value);
        }
    }
    seal_as(body, VERSION_WITH_TIMES)
}

/// Reads the fields and their values, and stores their expiry times in `times`.
pub(super) fn with_times(kind: u8, from: &mut Reader<'_>, times: &mut DueTimes, push: Each<'_>) -> Read<()> {
    let earliest = u64::from_le_bytes(from.fixed()?);
    if kind == kind::HASH_WITH_TIMES {
        for _ in 0..from.length()? {
            let since = from.length()?;
            let field = from.string()?;
            if since > 0 {
                let at = earliest.checked_add(since - 1).filter(|at| *at <= FIELD_TIME_MAX);
                times.insert(field.to_vec(), at.ok_or(Unreadable::Damaged)?);
            }
            push(&field)?;
            push(&from.string()?)?;
        }
        return Ok(());
    }
    let (mut place, mut field) = (0, Vec::new());
    listpack(&from.string()?, &mut |element| {
        place = (place + 1) % 3;
        match place {
            1 => field = element.to_vec(),
            2 => {}
            _ => {
                let at = parse_u64(element).filter(|at| *at <= FIELD_TIME_MAX).ok_or(Unreadable::Damaged)?;
                if at > 0 {
                    times.insert(std::mem::take(&mut field), at);
                }
                return Ok(());
            }
        }
        push(element)
    })?;
    if place == 0 { Ok(()) } else { Err(Unreadable::Damaged) }
}
