//! Converts values from and to the encoding that `DUMP` payloads and RDB files share.

use super::bloom::write_filter;
use super::value::{STRING_BYTES_MAX, Value};
use crate::error::{Error, Result};
use kvorum_model::ValueType;
use kvorum_model::rdb::{self, Decoded, Element, Reader, Unreadable, write_length, write_string};
use std::io::Write;

/// The initial size of a buffer, which suffices for most values.
const BUFFER_BYTES: usize = 512;

/// A value, or the name of its unsupported type.
pub(crate) type MaybeValue = Result<Value, String>;

impl From<Unreadable> for Error {
    fn from(why: Unreadable) -> Error {
        Error::Refused(match why {
            Unreadable::Damaged => "invalid data".to_owned(),
            Unreadable::Refused(error) => error.text().trim_start_matches("ERR ").to_owned(),
        })
    }
}

/// Reads a value of type `kind` in format `version`.
pub(crate) fn read_value(from: &mut Reader<'_>, kind: u8, version: u16) -> Result<MaybeValue> {
    collect_value(|each| rdb::read_value(from, kind, version, each))
}

/// Builds a value from the elements that `read` passes on. The inner error is the name of an unsupported type.
pub(crate) fn collect_value(
    read: impl FnOnce(&mut dyn FnMut(Element<'_>) -> Result<(), Unreadable>) -> Result<Decoded, Unreadable>,
) -> Result<MaybeValue> {
    let mut value = Value::default();
    let mut stored = Ok(());
    let decoded = read(&mut |element| {
        stored = value.push(element);
        // This error only stops `read`. The real one is returned from `stored`.
        if stored.is_ok() { Ok(()) } else { Err(Unreadable::Damaged) }
    });
    stored?;
    Ok(with_type(value, decoded?))
}

/// Completes a value whose elements have been pushed.
pub(crate) fn with_type(mut value: Value, decoded: Decoded) -> MaybeValue {
    match decoded {
        Decoded::Plain(value_type) => value.value_type = value_type,
        Decoded::Stream(state) => {
            value.value_type = ValueType::Stream;
            value.stream = Some(Box::new(state));
        }
        Decoded::Unsupported(name) => return Err(name),
    }
    Ok(value)
}

pub(crate) fn from_payload(payload: &[u8]) -> Result<MaybeValue> {
    let (version, mut body) = rdb::open_payload(payload)?;
    let mut from = Reader::of_file(&mut body, STRING_BYTES_MAX);
    let kind = from.byte()?;
    read_value(&mut from, kind, version)
}

pub(crate) fn to_payload(value: &Value) -> Result<Vec<u8>> {
    let mut body = Vec::with_capacity(BUFFER_BYTES);
    body.push(type_byte(value));
    write_value(value, &mut body)?;
    Ok(rdb::seal_payload(body).into())
}

pub(crate) fn type_byte(value: &Value) -> u8 {
    rdb::type_byte(value.value_type, value.earliest_field_expiry().is_some())
}

/// Writes a value in the encoding of `DUMP` and RDB files, without its type byte.
pub(crate) fn write_value(value: &Value, to: &mut dyn Write) -> Result<()> {
    if let Some(state) = &value.stream {
        return write_stream(value, state, to);
    }
    if value.value_type == ValueType::Bloom {
        return write_filter(value, to);
    }
    if let Some(text) = value.as_document() {
        let mut body = Vec::with_capacity(text.len() + BUFFER_BYTES);
        rdb::write_json(&mut body, text);
        return Ok(to.write_all(&body)?);
    }

    // A hash with expiring fields begins with the earliest expiry time, and every collection has its length next.
    let mut body = Vec::with_capacity(BUFFER_BYTES);
    let earliest = value.earliest_field_expiry();
    body.extend(earliest.into_iter().flat_map(u64::to_le_bytes));
    if value.as_string().is_none() {
        write_length(&mut body, value.count());
    }

    value.for_each_piece(&mut |elements| {
        for element in elements {
            match *element {
                Element::Item(word) => write_string(&mut body, word),
                Element::Scored(member, score) => {
                    write_string(&mut body, member);
                    body.extend(score.to_le_bytes());
                }
                Element::Field(field, value, time) => {
                    if let Some(earliest) = earliest {
                        // An expiry time is stored relative to the earliest one, plus 1, because 0 means
                        // none.
                        write_length(&mut body, time.map_or(0, |at| at - earliest + 1));
                    }
                    write_string(&mut body, field);
                    write_string(&mut body, value);
                }
                Element::Entry(..) => unreachable!("a stream has a state"),
            }
        }
        to.write_all(&body)?;
        body.clear();
        Ok(())
    })
}

/// Writes a stream in the encoding of `DUMP`: its entries as listpacks, and then its ids and consumer groups.
fn write_stream(value: &Value, state: &rdb::DumpedStream, to: &mut dyn Write) -> Result<()> {
    // The number of listpacks precedes them, so they are collected first. A `Value` serves as the buffer, because it
    // spills to a temporary file when it grows large.
    let mut packed = Value::new(kvorum_model::ValueType::List);
    let mut listpacks = 0;
    let mut first_id = None;
    value.for_each_piece(&mut |elements| {
        let entry = |element: &Element<'_>| match *element {
            Element::Entry(id, words) => Some((id, words.to_vec())),
            _ => None,
        };
        let entries = elements.iter().filter_map(entry).collect::<Vec<_>>();
        let mut body = Vec::new();
        first_id = first_id.or(entries.first().map(|(id, _)| *id));
        listpacks += rdb::write_stream_entries(&mut body, &entries);
        packed.push(Element::Item(&body))
    })?;

    let mut body = Vec::new();
    write_length(&mut body, listpacks);
    to.write_all(&body)?;
    packed.for_each_piece(&mut |elements| {
        for element in elements {
            if let Element::Item(bytes) = element {
                to.write_all(bytes)?;
            }
        }
        Ok(())
    })?;

    body.clear();
    rdb::write_stream_state(&mut body, state, value.count(), first_id.unwrap_or(0));
    Ok(to.write_all(&body)?)
}
