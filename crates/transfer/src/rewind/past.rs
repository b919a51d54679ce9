//! Reads keys as they were, in groups that each fit into one transaction.

use crate::data::record::{Item, Namespace, Record, describe_unsupported};
use crate::data::split::split_by_size;
use crate::data::value::Value;
use crate::error::{Result, fail};
use crate::remote::fetch::Fetcher;
use crate::remote::own_keys::is_temporary_key;
use kvorum_model::rdb::Element;
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_128;

/// The size of the values that are kept from one request. Further ones are read again later.
const MEMORY_BYTES_MAX: u64 = 16 << 20;

/// The size of the keys and values of a group, unless it has only one key.
const GROUP_BYTES_MAX: u64 = 512 << 10;

/// A key with its past state.
pub(super) struct PastKey {
    pub(super) key: Vec<u8>,
    /// `None` if the key did not exist.
    pub(super) record: Option<Record>,
}

impl PastKey {
    pub(super) fn bytes(&self) -> u64 {
        self.key.len() as u64 + self.record.as_ref().map_or(0, |record| record.value.bytes())
    }
}

/// Converts what a [`Fetcher`] has read. Only the server's statement that a key is missing becomes `None`.
pub(super) fn record_of(item: Item) -> Result<Option<Record>> {
    match item {
        Item::Record(record) => Ok(Some(record)),
        Item::Missing => Ok(None),
        Item::Unsupported { namespace, kind, key } => {
            fail!("the {} has the unsupported {kind}", describe_unsupported(&namespace, key.as_deref()))
        }
        Item::Library(_) | Item::Index(_) | Item::DroppedIndex(..) | Item::Command(..) | Item::Invalid(_) => {
            unreachable!("a fetcher reads only keys")
        }
    }
}

/// Reads `keys` with a fetcher of the past, and passes them to `each` in groups.
///
/// The fetcher reads the namespace as of an earlier moment. Values beyond `MEMORY_BYTES_MAX` are dropped at
/// first, and read again in later requests.
pub(super) fn read_groups(
    fetcher: &mut Fetcher,
    namespace: &Namespace,
    keys: &[&[u8]],
    each: &mut dyn FnMut(Vec<PastKey>) -> Result<()>,
) -> Result<()> {
    let mut in_memory = Vec::new();
    let mut postponed = Vec::new();
    let mut memory_bytes = 0;
    fetcher.fetch(namespace, keys, &mut |index, item| {
        // A collection that another transfer was building at that moment must not return.
        let record = record_of(item)?.filter(|record| !is_temporary_key(&record.key));
        let bytes = record.as_ref().map_or(0, |record| record.value.memory_bytes());
        if memory_bytes < MEMORY_BYTES_MAX {
            memory_bytes += bytes;
            in_memory.push(PastKey { key: keys[index].to_vec(), record });
        } else {
            postponed.push((keys[index], bytes));
        }
        Ok(())
    })?;

    for group in split_by_size(in_memory, PastKey::bytes, GROUP_BYTES_MAX) {
        each(group)?;
    }

    for part in split_by_size(postponed, |(_, bytes)| *bytes, MEMORY_BYTES_MAX) {
        let keys: Vec<_> = part.into_iter().map(|(key, _)| key).collect();
        read_groups(fetcher, namespace, &keys, each)?;
    }
    Ok(())
}

/// Gives a key, and each of its fields, the expiry time that it has at present if its past one has ended by `now_ms`.
pub(super) fn renew(past: &mut Record, present: &Record, now_ms: u64) -> Result<()> {
    let has_ended = |time: Option<u64>| time.is_some_and(|time| time <= now_ms);
    if has_ended(past.expires_at) {
        past.expires_at = present.expires_at;
    }
    if !has_ended(past.value.earliest_field_expiry()) {
        return Ok(());
    }

    // The present expiry times are indexed by the hashes of the fields' names, which take less memory than the names.
    let mut times = HashMap::new();
    let mut renewed = Value::new(past.value.value_type);
    present.value.for_each_piece(&mut |elements| {
        for element in elements {
            if let Element::Field(field, _, time) = *element {
                times.insert(xxh3_128(field), time);
            }
        }
        Ok(())
    })?;

    past.value.for_each_piece(&mut |elements| {
        elements.iter().try_for_each(|element| match *element {
            // A field that no longer exists keeps its past time, and so stays expired.
            Element::Field(field, value, time) if has_ended(time) => {
                renewed.push(Element::Field(field, value, *times.get(&xxh3_128(field)).unwrap_or(&time)))
            }
            other => renewed.push(other),
        })
    })?;
    past.value = renewed;
    Ok(())
}
