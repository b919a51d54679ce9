//! Reads a value in pages. Redis builds every reply in memory, and so does Kvorum for the past.

use super::connection::{Connection, refusable};
use super::sizes::IN_FLIGHT_BYTES_MAX;
use crate::data::record::{parse_stream_id, stream_id_text};
use crate::data::value::STRING_BYTES_MAX;
use crate::error::{Error, Result, fail};
use crate::reply::Reply;
use kvorum_model::ValueType;

const PAGE_ELEMENTS_MAX: u64 = 1000;

/// The items of one reply, and the position of the next page if there is one.
struct Page {
    items: Vec<Reply>,
    next: Option<String>,
}

/// Reads a string, and passes the size of each page to `after_page`.
pub(super) fn read_string(
    connection: &mut Connection,
    key: &[u8],
    after_page: &mut dyn FnMut(u64),
) -> Result<Vec<u8>> {
    let mut string = Vec::new();
    while string.len() <= STRING_BYTES_MAX {
        let start = string.len() as u64;
        let [first, last] = [start, start + IN_FLIGHT_BYTES_MAX - 1].map(|offset| offset.to_string());
        let page = connection.call(&[b"GETRANGE", key, first.as_bytes(), last.as_bytes()])?;

        string.extend_from_slice(page.bytes());
        after_page(page.bytes().len() as u64);
        if (page.bytes().len() as u64) < IN_FLIGHT_BYTES_MAX {
            return Ok(string);
        }
    }
    Err(Error::Refused(format!("the string has more than {STRING_BYTES_MAX} bytes")))
}

/// Reads a collection in pages, and passes the reply items of each to `each`. Returns the number of elements that it had
/// before the first page, by which the caller can detect a change.
///
/// `bytes` is the approximate size of the collection, or 0 if it is unknown.
pub(super) fn read_pages(
    connection: &mut Connection,
    key: &[u8],
    value_type: ValueType,
    bytes: u64,
    each: &mut dyn FnMut(Vec<Reply>) -> Result<()>,
) -> Result<u64> {
    let (length_command, page_command): (&[u8], &[u8]) = match value_type {
        ValueType::List => (b"LLEN", b"LRANGE"),
        ValueType::Set => (b"SCARD", b"SSCAN"),
        ValueType::SortedSet => (b"ZCARD", b"ZSCAN"),
        ValueType::Hash => (b"HLEN", b"HSCAN"),
        ValueType::Stream => (b"XLEN", b"XRANGE"),
        ValueType::String
        | ValueType::PagedString
        | ValueType::Json
        | ValueType::Bloom
        | ValueType::Unknown(_) => {
            fail!("a value of the type {} has no elements", value_type.name())
        }
    };

    let Some(length) = connection.call(&[length_command, key])?.number() else {
        fail!("invalid reply to {}", length_command.escape_ascii())
    };

    // The number of elements of average size that fit into one page.
    let fitting = IN_FLIGHT_BYTES_MAX.saturating_mul(length).checked_div(bytes).unwrap_or(u64::MAX);
    let mut next = Some("0".to_owned());
    let mut count = fitting.clamp(1, PAGE_ELEMENTS_MAX);
    let mut items = 0;

    // An element has at most two items. A collection that yields more is growing, and may never end.
    while let Some(position) = &next
        && items / 2 <= length
    {
        match refusable(read_page(connection, page_command, key, position, count))? {
            Ok(page) => {
                next = page.next;
                items += page.items.len() as u64;
                each(page.items)?;
            }
            // Large elements can exceed the limit for a reply.
            Err(_) if count > 1 => count = count.div_ceil(10),
            Err(why) => return Err(Error::Refused(why)),
        }
    }
    Ok(length)
}

/// Reads about `count` elements of a collection from `position`, which is an index for `LRANGE`, a stream id for
/// `XRANGE`, and a cursor for the scan commands.
fn read_page(
    connection: &mut Connection,
    command: &[u8],
    key: &[u8],
    position: &str,
    count: u64,
) -> Result<Page> {
    let start = position.as_bytes();
    let count_text = count.to_string();
    Ok(match command {
        b"LRANGE" => {
            let end = position.parse::<u64>().expect("the position in a list is an index") + count;
            let items =
                connection.call(&[command, key, start, (end - 1).to_string().as_bytes()])?.into_items();
            Page { next: (!items.is_empty()).then(|| end.to_string()), items }
        }
        b"XRANGE" => {
            let items =
                connection.call(&[command, key, start, b"+", b"COUNT", count_text.as_bytes()])?.into_items();
            let next = items.last().and_then(|entry| parse_stream_id(&entry.at(0).text())?.checked_add(1));
            Page { next: next.map(stream_id_text), items }
        }
        _ => {
            let reply = connection.call(&[command, key, start, b"COUNT", count_text.as_bytes()])?;
            let next = Some(reply.at(0).text()).filter(|cursor| cursor != "0");
            Page { next, items: reply.into_items().pop().map(Reply::into_items).unwrap_or_default() }
        }
    })
}
