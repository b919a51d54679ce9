//! A hash of a key's content that does not depend on how a server stores it.

use super::record::Record;
use crate::error::Result;
use kvorum_model::rdb::{Element, Unreadable};
use kvorum_model::{ValueType, sorted_json};
use std::hash::{DefaultHasher, Hash, Hasher as _};

/// The number of registers of a HyperLogLog.
const REGISTERS: usize = 1 << 14;

fn hash(data: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    data.hash(&mut hasher);
    hasher.finish()
}

/// Returns the hash of the value as it will be at `time_ms`, or `None` if it will have expired.
pub(crate) fn digest(record: &Record, time_ms: u64) -> Result<Option<u64>> {
    let value = &record.value;
    let mut sum = 0u64;
    let mut count = 0u64;
    if record.expires_at.is_some_and(|at| at < time_ms) {
        return Ok(None);
    }

    value.for_each_piece(&mut |elements| {
        for element in elements {
            // A sum does not depend on the order of the elements. Where order matters, the index is hashed
            // too.
            sum = sum.wrapping_add(match *element {
                Element::Item(word) if matches!(value.value_type, ValueType::List | ValueType::Bloom) => {
                    hash(&(count, word))
                }
                // Redis changes the order of the members of an object when it removes one.
                Element::Item(text) if value.value_type == ValueType::Json => {
                    hash(&sorted_json(text).map_err(Unreadable::Refused)?)
                }
                // Equal HyperLogLogs can differ in their bytes, so their registers are hashed. Other strings are hashed
                // as is.
                Element::Item(word) if value.value_type == ValueType::String => {
                    hash(&hyperloglog_registers(word).ok_or(word))
                }
                Element::Item(word) => hash(&word),
                // Adding zero turns a negative zero into a positive one.
                Element::Scored(member, score) => hash(&(member, (score + 0.0).to_bits())),
                Element::Field(_, _, Some(at)) if at < time_ms => continue,
                Element::Field(field, value, time) => hash(&(field, value, time)),
                Element::Entry(id, words) => hash(&(id, words)),
            });
            count += 1;
        }
        Ok(())
    })?;

    // Delivery times and counts are left out, because Redis does not replicate all their changes.
    for group in value.stream.iter().flat_map(|state| &state.groups) {
        sum = sum.wrapping_add(hash(&(&group.name, group.last_id)));
        for pending in &group.pending {
            let consumer = group.consumers.get(pending.consumer).map(|consumer| &consumer.name);
            sum = sum.wrapping_add(hash(&(&group.name, pending.id, consumer)));
        }
    }

    // A hash whose fields have all expired no longer exists. Only a stream exists without elements.
    let last_id = value.stream.as_ref().map(|state| state.last_id);
    Ok((count > 0 || last_id.is_some()).then(|| hash(&(value.value_type, sum, last_id))))
}

/// A stricter [`digest`], for comparing two values that come from the same Kvorum server. It also covers what may differ
/// between servers: the exact bytes of a string or JSON document, and the counters and consumers of a stream. Only the
/// times of consumers and deliveries are left out, because for a large stream they are derived from idle times.
pub(crate) fn exact_digest(record: &Record, time_ms: u64) -> Result<Option<u64>> {
    let Some(content) = digest(record, time_ms)? else { return Ok(None) };
    let mut sum = hash(&(content, record.value.as_string(), record.value.as_document()));
    if let Some(state) = &record.value.stream {
        sum = hash(&(sum, state.entries_added, state.max_deleted_id));
        for group in &state.groups {
            let consumers = group.consumers.iter().map(|consumer| hash(&(&group.name, &consumer.name)));
            let pending = group.pending.iter().map(|entry| hash(&(&group.name, entry.id, entry.deliveries)));
            let parts = consumers.chain(pending).chain([hash(&(&group.name, group.entries_read))]);
            sum = parts.fold(sum, u64::wrapping_add);
        }
    }
    Ok(Some(sum))
}

/// Decodes the registers of a HyperLogLog, because equal ones can differ in their encoding and their cached count.
/// Returns `None` if the string is not a HyperLogLog.
fn hyperloglog_registers(string: &[u8]) -> Option<Vec<u8>> {
    let (header, body) = string.strip_prefix(b"HYLL")?.split_at_checked(12)?;
    let mut registers = Vec::new();
    // The dense encoding packs four registers of 6 bits into three bytes.
    if header[0] == 0 && body.len() == REGISTERS / 4 * 3 {
        for [low, middle, high] in body.as_chunks().0 {
            let bits = u32::from_le_bytes([*low, *middle, *high, 0]);
            registers.extend([0, 6, 12, 18].map(|shift| (bits >> shift & 63) as u8));
        }
        return Some(registers);
    }

    // The sparse encoding consists of runs: `00llllll` and `01llllll llllllll` for zeros, and `1vvvvvll` for another
    // value. Lengths and values are stored minus 1. Decoding stops when invalid data yields too many registers.
    let mut bytes = body.iter();
    while let Some(byte) = bytes.next().filter(|_| registers.len() <= REGISTERS) {
        let (value, run) = match byte >> 6 {
            0 => (0, usize::from(*byte)),
            1 => (0, usize::from(byte & 63) << 8 | usize::from(*bytes.next()?)),
            _ => ((byte >> 2 & 31) + 1, usize::from(byte & 3)),
        };
        registers.resize(registers.len() + run + 1, value);
    }
    (registers.len() == REGISTERS).then_some(registers)
}
