//! Reads a key without `DUMP`, from replies that are processed as they arrive.

use super::connection::{Connection, refusable};
use super::fetch_pages::{read_pages, read_string};
use crate::data::batch::Batch;
use crate::data::bloom::check_filter;
use crate::data::payload::MaybeValue;
use crate::data::record::{parse_stream_id, stream_id_text};
use crate::data::value::{STRING_BYTES_MAX, Value};
use crate::error::{Context as _, Error, Result, fail, printable};
use crate::reply::Reply;
use kvorum_model::rdb::{
    BLOOM_CHUNK_BYTES, DumpedConsumer, DumpedGroup, DumpedPending, DumpedStream, Element, Unreadable,
};
use kvorum_model::{BloomFilter, ValueType};

/// The approximate size of a key that is read in pages, and a callback that receives the size of each page.
type Paging<'p> = (u64, &'p mut dyn FnMut(u64));

/// Returns `None` if the key does not exist. All elements are from one moment: in the present, they come
/// from one reply.
pub(super) fn fetch_large(connection: &mut Connection, key: &[u8]) -> Result<Option<MaybeValue>> {
    fetch(connection, key, None)
}

/// Like [`fetch_large`], in pages of bounded size. The caller must check that the key has not changed meanwhile.
pub(super) fn fetch_in_pages(
    connection: &mut Connection,
    key: &[u8],
    bytes: u64,
    after_page: &mut dyn FnMut(u64),
) -> Result<Option<MaybeValue>> {
    fetch(connection, key, Some((bytes, after_page)))
}

/// Reads a key's value with the commands of its type instead of `DUMP`. A collection comes in one reply, or in pages if
/// `paging` is given or the connection reads the past. Returns `None` if the key does not exist; the inner error is the
/// name of an unsupported type.
fn fetch(
    connection: &mut Connection,
    key: &[u8],
    mut paging: Option<Paging<'_>>,
) -> Result<Option<MaybeValue>> {
    let (value_type, command): (_, &[&[u8]]) = match connection.call(&[b"TYPE", key])?.bytes() {
        b"none" => return Ok(None),
        b"string" => {
            if let Some((_, after_page)) = paging {
                return Ok(Some(Ok(Value::string(&read_string(connection, key, after_page)?))));
            }
            let reply = connection.call(&[b"GET", key])?;
            return Ok((reply != Reply::Nil).then(|| Ok(Value::string(reply.bytes()))));
        }
        b"list" => (ValueType::List, &[b"LRANGE", key, b"0", b"-1"]),
        b"set" => (ValueType::Set, &[b"SMEMBERS", key]),
        b"zset" => (ValueType::SortedSet, &[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]),
        b"hash" => (ValueType::Hash, &[b"HGETALL", key]),
        b"stream" => (ValueType::Stream, &[b"XRANGE", key, b"-", b"+"]),
        other => {
            return match ValueType::from_name(other) {
                Some(ValueType::Json) => Ok(read_document(connection, key)?.map(Ok)),
                Some(ValueType::Bloom) => Ok(Some(Ok(read_filter(connection, key, paging)?))),
                _ => Ok(Some(Err(printable(other)))),
            };
        }
    };

    // The number of reply items for each element.
    let width = if matches!(value_type, ValueType::Hash | ValueType::SortedSet) { 2 } else { 1 };
    let mut value = Value::new(value_type);
    let mut top_id = 0;
    if connection.moment().is_some() || paging.is_some() {
        let bytes = paging.as_ref().map_or(0, |(bytes, _)| *bytes);
        let length = read_pages(connection, key, value_type, bytes, &mut |items| {
            let count = items.len() as u64 / width;
            let mut items = items.into_iter();
            let bytes_before = value.bytes();
            let mut next = || Ok(items.next().unwrap_or(Reply::Nil));
            for _ in 0..count {
                push_element(&mut value, &mut top_id, &mut next)?;
            }

            if let Some((_, after_page)) = &mut paging {
                after_page(value.bytes() - bytes_before);
            }
            Ok(())
        })?;
        // Pages are not read atomically, so another number of elements means that the key has changed meanwhile.
        if length != value.count() {
            return Err(Error::Refused(format!(
                "the server has returned {} of {length} elements",
                value.count()
            )));
        }
    } else {
        connection.send(&Batch::of(command))?;
        for _ in 0..connection.read_length('*')?.unwrap_or(0) / width {
            push_element(&mut value, &mut top_id, &mut || connection.read())?;
        }
    }

    if value_type == ValueType::Stream {
        let mut state = stream_state(connection, key)?;
        // The stream may have been replaced since its entries were read.
        state.last_id = state.last_id.max(top_id);
        state.entries_added = state.entries_added.max(value.count());
        value.stream = Some(Box::new(state));
    } else if value_type == ValueType::Hash && !value.is_void() {
        value = with_field_times(connection, key, &value)?;
    }
    Ok(Some(Ok(value)))
}

fn read_document(connection: &mut Connection, key: &[u8]) -> Result<Option<Value>> {
    match connection.call(&[b"JSON.GET", key])? {
        Reply::Nil => Ok(None),
        text => Value::document(text.bytes()).map(Some),
    }
}

/// Reads a Bloom filter in chunks. Bits are only ever set, so the result has all items that its header counts.
fn read_filter(connection: &mut Connection, key: &[u8], mut paging: Option<Paging<'_>>) -> Result<Value> {
    let mut value = Value::new(ValueType::Bloom);
    let first = connection.call(&[b"BF.SCANDUMP", key, b"0"])?;
    let header = first.at(1).bytes();
    let bytes = BloomFilter::from_header(header).map_err(Unreadable::Refused)?.bytes();
    value.push(Element::Item(header))?;

    // `BF.SCANDUMP` takes 0 for the header, and otherwise 1 plus the offset of the bits.
    let mut offset = 0;
    while offset < bytes {
        let reply = connection.call(&[b"BF.SCANDUMP", key, (offset + 1).to_string().as_bytes()])?;
        let bits = reply.at(1).bytes();
        if bits.is_empty() {
            break;
        }

        offset += bits.len() as u64;
        for chunk in bits.chunks(BLOOM_CHUNK_BYTES) {
            value.push(Element::Item(chunk))?;
        }
        if let Some((_, after_page)) = &mut paging {
            after_page(bits.len() as u64);
        }
    }

    check_filter(&value)
        .map_err(|_| Error::Refused("the Bloom filter was replaced while it was read".to_owned()))?;
    Ok(value)
}

/// Appends the element that consists of the next one or two items of a reply. For a stream, it also stores the entry's id
/// in `top_id`.
fn push_element(value: &mut Value, top_id: &mut u128, next: &mut dyn FnMut() -> Result<Reply>) -> Result<()> {
    let first = next()?;
    match value.value_type {
        ValueType::Hash => value.push(Element::Field(first.bytes(), next()?.bytes(), None)),
        ValueType::SortedSet => {
            let score = next()?.text().parse::<f64>().context("invalid score")?;
            value.push(Element::Scored(first.bytes(), score))
        }
        ValueType::Stream => {
            let words: Vec<_> = first.at(1).items().iter().map(|word| word.bytes().to_vec()).collect();
            *top_id = id_of(first.at(0));
            value.push(Element::Entry(*top_id, &words))
        }
        _ => value.push(Element::Item(first.bytes())),
    }
}

fn id_of(reply: &Reply) -> u128 {
    parse_stream_id(&reply.text()).unwrap_or(0)
}

/// Returns a copy of `hash` with the expiry times that the server reports for its fields, and without the fields that are
/// gone by now. On a server without `HPEXPIRETIME`, no field expires.
fn with_field_times(connection: &mut Connection, key: &[u8], hash: &Value) -> Result<Value> {
    let mut timed = Value::new(ValueType::Hash);
    hash.for_each_piece(&mut |elements| {
        let pairs = elements.iter().filter_map(|element| match *element {
            Element::Field(field, value, _) => Some((field, value)),
            _ => None,
        });

        let count = elements.len().to_string();
        let mut words = vec![b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
        words.extend(pairs.clone().map(|(field, _)| field));
        let times = match refusable(connection.call(&words))? {
            Err(why) if why.contains("unknown command") => Reply::Nil,
            other => other.context("cannot read the expiry times of fields")?,
        };

        for (index, (field, value)) in pairs.enumerate() {
            // -2 means that the field is gone. One that has expired since it was read must not become permanent.
            if *times.at(index) != Reply::Integer(-2) {
                timed.push(Element::Field(field, value, times.at(index).number()))?;
            }
        }
        Ok(())
    })?;
    Ok(timed)
}

/// Reads everything of a stream but its entries: its ids, its counter of added entries, and its consumer groups.
fn stream_state(connection: &mut Connection, key: &[u8]) -> Result<DumpedStream> {
    // Idle times count from the moment that the connection reads.
    let now_ms = match connection.moment() {
        Some(moment) => moment.time_ms,
        None => {
            let seconds = connection.call(&[b"TIME"])?.at(0).text();
            seconds.parse::<u64>().context("invalid reply to TIME")?.saturating_mul(1000)
        }
    };

    let mut groups = Vec::new();
    for info in connection.call(&[b"XINFO", b"GROUPS", key])?.items() {
        let mut group = DumpedGroup {
            name: info.field("name").bytes().to_vec(),
            last_id: id_of(info.field("last-delivered-id")),
            entries_read: info.field("entries-read").number(),
            ..DumpedGroup::default()
        };
        read_consumers(connection, key, &mut group, now_ms)?;
        groups.push(group);
    }

    let info = connection.call(&[b"XINFO", b"STREAM", key])?;
    Ok(DumpedStream {
        last_id: id_of(info.field("last-generated-id")),
        max_deleted_id: id_of(info.field("max-deleted-entry-id")),
        entries_added: info.field("entries-added").number().unwrap_or(0),
        groups,
        ..DumpedStream::default()
    })
}

/// Reads a group's consumers and pending entries into `group`. The server reports idle times, which are converted to Unix
/// times by subtracting them from `now_ms`.
fn read_consumers(
    connection: &mut Connection,
    key: &[u8],
    group: &mut DumpedGroup,
    now_ms: u64,
) -> Result<()> {
    let since = |idle: &Reply| now_ms.saturating_sub(idle.number().unwrap_or(0));
    let consumer = |name: &Reply, idle: &Reply| DumpedConsumer {
        name: name.bytes().to_vec(),
        seen_at: since(idle),
        active_at: None,
    };

    let known = connection.call(&[b"XINFO", b"CONSUMERS", key, &group.name])?;
    group.consumers =
        known.items().iter().map(|info| consumer(info.field("name"), info.field("idle"))).collect();

    while group.pending.len() < STRING_BYTES_MAX / size_of::<DumpedPending>() {
        // Each page starts after the last id so far. Nothing can follow the highest possible id.
        let Some(start) = group.pending.last().map_or(Some(0), |last| last.id.checked_add(1)) else {
            return Ok(());
        };
        let page = connection.call(&[
            b"XPENDING",
            key,
            &group.name,
            stream_id_text(start).as_bytes(),
            b"+",
            b"1000",
        ])?;
        if page.items().is_empty() {
            return Ok(());
        }

        // An entry consists of its id, its consumer, its idle time and its number of deliveries.
        for entry in page.items() {
            // The consumer may have been created since the consumers were listed.
            let index = group.consumers.iter().position(|known| known.name == entry.at(1).bytes());
            let consumer = index.unwrap_or_else(|| {
                group.consumers.push(consumer(entry.at(1), entry.at(2)));
                group.consumers.len() - 1
            });

            let deliveries = entry.at(3).number().unwrap_or(1);
            group.pending.push(DumpedPending {
                id: id_of(entry.at(0)),
                consumer,
                delivered_at: since(entry.at(2)),
                deliveries,
            });
        }
    }
    fail!("the group {} has too many pending entries", printable(&group.name))
}
