//! The ordinary commands that build a value, a piece at a time.

use super::batch::Batch;
use super::payload::to_payload;
use super::record::{Record, stream_id_text};
use super::value::Value;
use crate::error::Result;
use kvorum_model::rdb::{DumpedStream, Element, save_stream};
use kvorum_model::{TAG_HASH, TAG_LIST, TAG_SET, double_text};
use std::borrow::Cow;

/// Appends the `SET` of a string.
pub(crate) fn push_set(batch: &mut Batch, key: &[u8], value: &[u8], expires_at: Option<u64>) {
    match expires_at {
        Some(at) => batch.push(&[b"SET", key, value, b"PXAT", at.to_string().as_bytes()]),
        None => batch.push(&[b"SET", key, value]),
    }
}

/// Appends the one command that replaces a key with a string or a small collection.
pub(crate) fn push_record(batch: &mut Batch, record: &Record) -> Result<()> {
    let Record { key, expires_at, value, .. } = record;
    if let Some(string) = value.as_string() {
        push_set(batch, key, string, *expires_at);
    } else {
        let (time, payload) = (expires_at.unwrap_or(0).to_string(), to_payload(value)?);
        batch.push(&[b"RESTORE", key, time.as_bytes(), &payload, b"REPLACE", b"ABSTTL"]);
    }
    Ok(())
}

/// Passes `each` the commands that replace `key` with a collection.
pub(crate) fn rebuild(key: &[u8], value: &Value, each: &mut dyn FnMut(&Batch) -> Result<()>) -> Result<()> {
    each(&Batch::of(&[b"DEL", key]))?;
    if let Some(state) = &value.stream {
        // The groups are restored first, because no command can make a deleted entry pending.
        let mut empty = DumpedStream { last_id: 0, max_deleted_id: 0, ..(**state).clone() };
        if has_many_pending(state) {
            keep_only_deleted(&mut empty, value)?;
        }
        each(&Batch::of(&[b"RESTORE", key, b"0", &save_stream(&empty)]))?;
    }
    value.for_each_piece(&mut |elements| {
        let mut batch = additions(key, value.tag, elements);
        value
            .stream
            .iter()
            .filter(|state| has_many_pending(state))
            .for_each(|state| push_claims(&mut batch, key, state, elements));
        each(&batch)
    })?;
    let Some(state) = &value.stream else { return Ok(()) };
    let [last, deleted] = [state.last_id, state.max_deleted_id].map(stream_id_text);
    let added = state.entries_added.to_string();
    each(&Batch::of(&[
        b"XSETID",
        key,
        last.as_bytes(),
        b"ENTRIESADDED",
        added.as_bytes(),
        b"MAXDELETEDID",
        deleted.as_bytes(),
    ]))
}

/// Returns whether the consumer groups may be too large for one `RESTORE`.
fn has_many_pending(state: &DumpedStream) -> bool {
    state.groups.iter().map(|group| group.pending.len()).sum::<usize>() > 4096
}

fn ids<'e>(elements: &'e [Element<'_>]) -> impl Iterator<Item = u128> + 'e {
    elements.iter().filter_map(|element| if let Element::Entry(id, _) = element { Some(*id) } else { None })
}

/// Removes the pending entries that [`push_claims`] adds.
fn keep_only_deleted(state: &mut DumpedStream, value: &Value) -> Result<()> {
    for group in &mut state.groups {
        let mut exists = vec![false; group.pending.len()];
        value.for_each_piece(&mut |elements| {
            ids(elements)
                .flat_map(|id| group.pending.binary_search_by_key(&id, |entry| entry.id))
                .for_each(|at| exists[at] = true);
            Ok(())
        })?;
        let mut exists = exists.into_iter();
        group.pending.retain(|_| exists.next() == Some(false));
    }
    Ok(())
}

fn push_claims(batch: &mut Batch, key: &[u8], state: &DumpedStream, elements: &[Element<'_>]) {
    for group in &state.groups {
        for at in ids(elements).flat_map(|id| group.pending.binary_search_by_key(&id, |entry| entry.id)) {
            let entry = &group.pending[at];
            let options = format!(
                "0 {} TIME {} RETRYCOUNT {} FORCE JUSTID",
                stream_id_text(entry.id),
                entry.delivered_at,
                entry.deliveries
            );
            let mut words = vec![b"XCLAIM", key, &group.name, &group.consumers[entry.consumer].name];
            words.extend(options.split(' ').map(str::as_bytes));
            batch.push(&words);
        }
    }
}

fn additions(key: &[u8], tag: u8, elements: &[Element<'_>]) -> Batch {
    let name: &[u8] = match tag {
        TAG_LIST => b"RPUSH",
        TAG_SET => b"SADD",
        TAG_HASH => b"HSET",
        _ => b"ZADD",
    };
    let (mut batch, mut words) = (Batch::default(), vec![Cow::from(name), key.into()]);
    for element in elements {
        match *element {
            Element::Item(word) => words.push(word.into()),
            Element::Scored(member, score) => {
                words.extend([double_text(score).into_bytes().into(), member.into()]);
            }
            Element::Field(field, value, _) => words.extend([field.into(), value.into()]),
            Element::Entry(id, fields) => {
                let id = stream_id_text(id);
                let mut words = vec![b"XADD", key, id.as_bytes()];
                words.extend(fields.iter().map(Vec::as_slice));
                batch.push(&words);
            }
        }
    }
    if words.len() > 2 {
        batch.push_words(&words);
    }
    for element in elements {
        if let Element::Field(field, _, Some(at)) = element {
            batch.push(&[b"HPEXPIREAT", key, at.to_string().as_bytes(), b"FIELDS", b"1", field]);
        }
    }
    batch
}
