//! Reads a stored value one element at a time, for files whose values need not fit into memory.

use super::elements::{Decoded, Element};
use super::modules::BLOOM_CHUNK_BYTES;
use crate::command::stream;
use crate::context::Context;
use crate::effects::Effects;
use crate::element::{StoredFilter, key_expiry};
use crate::error::Stop;
use crate::float::score;
use crate::value_type::ValueType;
use crate::view::View;

/// The description of a stored key whose elements have been read.
#[derive(Debug)]
pub struct Visited {
    /// The type of the value, with the state of a stream.
    pub decoded: Decoded,
    /// The key's own expiry time in Unix milliseconds.
    pub expires_at: Option<u64>,
}

/// Passes the elements of a key to `each`, in the form of [`read_value`](super::read_value). Returns `None` if the key
/// does not exist.
pub fn visit_value(
    key: &[u8],
    view: &dyn View,
    now_ms: u64,
    each: &mut dyn FnMut(Element<'_>),
) -> Result<Option<Visited>, Stop> {
    let mut effects = Effects::new();
    let context = Context::reading(view, now_ms, &mut effects);
    let Some(record) = context.whole_record(key)? else { return Ok(None) };

    let value_type = record.value_type;
    let expires_at = key_expiry(value_type, &record.value, record.expires_at);
    let mut decoded = Decoded::Plain(value_type);
    match value_type {
        ValueType::String | ValueType::Json => each(Element::Item(&record.value)),
        ValueType::Hash | ValueType::List | ValueType::Set | ValueType::SortedSet => {
            context.visit_collection(key, record, &mut |name, value, time_ms| match value_type {
                ValueType::Hash => each(Element::Field(name, value, time_ms)),
                ValueType::SortedSet => each(Element::Scored(name, score(value))),
                _ => each(Element::Item(name)),
            })?;
        }
        ValueType::Stream => {
            let state = stream::visit(&context, key, |(id, words), _| {
                each(Element::Entry(id, &words));
                Ok(())
            })?;
            let Some(state) = state else { return Ok(None) };
            decoded = Decoded::Stream(state);
        }
        ValueType::Bloom => visit_filter(&context, key, each)?,
        // `PagedString` cannot occur, because `whole_record` joins the pages into an ordinary string.
        ValueType::PagedString | ValueType::Unknown(_) => {
            decoded = Decoded::Unsupported(value_type.name().to_owned());
        }
    }
    Ok(Some(Visited { decoded, expires_at }))
}

/// Passes the header of a Bloom filter to `each`, and then the bits of each layer in chunks.
fn visit_filter(
    context: &Context<'_, '_>,
    key: &[u8],
    each: &mut dyn FnMut(Element<'_>),
) -> Result<(), Stop> {
    let stored = StoredFilter::open(context, key)?.expect("the caller has found the key");
    each(Element::Item(&stored.filter.header()));

    let mut start = 0;
    for layer in &stored.filter.layers {
        let end = start + layer.bytes;
        while start < end {
            let chunk_end = end.min(start + BLOOM_CHUNK_BYTES as u64);
            each(Element::Item(&stored.read_bytes(context, start..chunk_end)?));
            start = chunk_end;
        }
    }
    Ok(())
}
