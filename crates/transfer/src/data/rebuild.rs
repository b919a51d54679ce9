//! The ordinary commands that build a value, a piece at a time.

use super::batch::Batch;
use super::bloom::rebuild_filter;
use super::payload::to_payload;
use super::rebuild_stream::rebuild_stream;
use super::record::Record;
use super::value::Value;
use crate::error::{Result, fail};
use kvorum_model::rdb::Element;
use kvorum_model::{ValueType, double_text};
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
        let time = expires_at.unwrap_or(0).to_string();
        let payload = to_payload(value)?;
        batch.push(&[b"RESTORE", key, time.as_bytes(), &payload, b"REPLACE", b"ABSTTL"]);
    }
    Ok(())
}

/// Passes `each` the commands that replace `key` with a value that is not a string.
pub(crate) fn rebuild(key: &[u8], value: &Value, each: &mut dyn FnMut(&Batch) -> Result<()>) -> Result<()> {
    each(&Batch::of(&[b"DEL", key]))?;
    if let Some(text) = value.as_document() {
        return each(&Batch::of(&[b"JSON.SET", key, b"$", text]));
    }

    match &value.stream {
        None if value.value_type == ValueType::Bloom => rebuild_filter(key, value, each),
        Some(state) => rebuild_stream(key, value, state, each),
        None => value.for_each_piece(&mut |elements| each(&additions(key, value.value_type, elements)?)),
    }
}

/// Returns the commands that add `elements` to the list, set, hash or sorted set at `key`, and set the expiry times of
/// hash fields.
fn additions(key: &[u8], value_type: ValueType, elements: &[Element<'_>]) -> Result<Batch> {
    let name: &[u8] = match value_type {
        ValueType::List => b"RPUSH",
        ValueType::Set => b"SADD",
        ValueType::Hash => b"HSET",
        ValueType::SortedSet => b"ZADD",
        ValueType::String
        | ValueType::PagedString
        | ValueType::Stream
        | ValueType::Json
        | ValueType::Bloom
        | ValueType::Unknown(_) => {
            fail!("a value of the type {} cannot be built from elements", value_type.name())
        }
    };

    let mut batch = Batch::default();
    let mut words = vec![Cow::from(name), key.into()];
    for element in elements {
        match *element {
            Element::Item(word) => words.push(word.into()),
            Element::Scored(member, score) => {
                words.extend([double_text(score).into_bytes().into(), member.into()]);
            }
            Element::Field(field, value, _) => words.extend([field.into(), value.into()]),
            Element::Entry(..) => unreachable!("a stream has a state"),
        }
    }

    // The first two words are the name and the key, so without elements there is no command.
    if words.len() > 2 {
        batch.push_words(&words);
    }
    for element in elements {
        if let Element::Field(field, _, Some(at)) = element {
            batch.push(&[b"HPEXPIREAT", key, at.to_string().as_bytes(), b"FIELDS", b"1", field]);
        }
    }
    Ok(batch)
}
