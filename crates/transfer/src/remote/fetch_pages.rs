//! Reads a collection of the past in pages, because the server builds each past reply in memory.

use super::connection::{Connection, refusable};
use crate::data::record::{parse_stream_id, stream_id_text};
use crate::error::{Error, Result, fail};
use crate::reply::Reply;
use kvorum_model::{TAG_HASH, TAG_LIST, TAG_SET, TAG_SORTED_SET};

const PAGE_ELEMENTS_MAX: u64 = 1000;

/// The items of one reply, and the position of the next page if there is one.
struct Page {
    items: Vec<Reply>,
    next: Option<String>,
}

/// Passes the items of each page to `each`, and returns the number of elements that the collection has.
pub(super) fn read_pages(
    connection: &mut Connection,
    key: &[u8],
    tag: u8,
    each: &mut dyn FnMut(Vec<Reply>) -> Result<()>,
) -> Result<u64> {
    let (length_command, page_command): (&[u8], &[u8]) = match tag {
        TAG_LIST => (b"LLEN", b"LRANGE"),
        TAG_SET => (b"SCARD", b"SSCAN"),
        TAG_SORTED_SET => (b"ZCARD", b"ZSCAN"),
        TAG_HASH => (b"HLEN", b"HSCAN"),
        _ => (b"XLEN", b"XRANGE"),
    };
    let (mut next, mut count) = (Some("0".to_owned()), PAGE_ELEMENTS_MAX);
    while let Some(position) = &next {
        match refusable(read_page(connection, page_command, key, position, count))? {
            Ok(page) => {
                next = page.next;
                each(page.items)?;
            }
            // Large elements can exceed the limit for a reply.
            Err(_) if count > 1 => count /= 10,
            Err(why) => return Err(Error::Refused(why)),
        }
    }
    match connection.call(&[length_command, key])?.number() {
        Some(length) => Ok(length),
        None => fail!("invalid reply to {}", length_command.escape_ascii()),
    }
}

fn read_page(
    connection: &mut Connection,
    command: &[u8],
    key: &[u8],
    position: &str,
    count: u64,
) -> Result<Page> {
    let (start, count_text) = (position.as_bytes(), count.to_string());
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
