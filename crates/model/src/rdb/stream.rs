//! Streams as Redis writes them.
//!
//! ```text
//! payload   = type · number · { id of the first entry 16 · listpack }… · length · last id · [first id · highest deleted id · entries added]
//!             · number · group…
//! group     = name · last id · [entries read] · number · { id 16 · delivered at 8 · deliveries }… · number · consumer…
//! consumer  = name · seen at 8 · {active at 8} · number · { id 16 }…           the ids of its pending entries
//! ids       = two lengths: milliseconds, sequence number; those with 16 bytes are big-endian
//! types     : 15 without what stands in brackets, 19 (Redis 7.0) with it, 21 (7.2) also with what stands in braces before the number
//!             26 (8.6) ends with the state of idempotent producers; in 27 (8.8) each group ends with its released ids
//!
//! listpack  = entries · deleted entries · number of fields · field… · 0 · entry…
//! entry     = flags · milliseconds and sequence number, as differences to the first id · [number of fields] · fields and values · number of these elements
//! flags     : 1 deleted · 2 the fields of the listpack: only values follow, without a number
//! ```

use super::blobs::listpack;
use super::listpack::Listpack;
use super::reader::Reader;
use super::save::{length, string};
use super::{Read, Unreadable, is_of_valkey, kind, room_for, seal};
use crate::number::parse_i64;
use bytes::Bytes;

/// Redis' default limits for one listpack.
const PIECE_ENTRIES_MAX: usize = 100;
const PIECE_BYTES_MAX: usize = 4096;

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;

/// An entry id: milliseconds in the upper half, the sequence number in the lower half.
pub(crate) type EntryId = u128;

/// The id of an entry, with alternating fields and values.
pub type StreamEntry = (EntryId, Vec<Vec<u8>>);

/// A callback that receives one entry.
type EachEntry<'e> = &'e mut dyn FnMut(StreamEntry) -> Read<()>;

/// The contents of a stream in a payload.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DumpedStream {
    /// The entries in id order, each with alternating fields and values.
    pub entries: Vec<StreamEntry>,
    /// The highest id that was ever added.
    pub last_id: EntryId,
    /// The highest id that was deleted.
    pub max_deleted_id: EntryId,
    /// The number of entries that were ever added.
    pub entries_added: u64,
    /// The consumer groups, ordered by name.
    pub groups: Vec<DumpedGroup>,
    /// Whether the payload is from before Redis 7.0, which did not count the entries that groups have read.
    pub lacks_read_counts: bool,
    /// A feature that the stream uses and Kvorum lacks.
    pub unsupported: Option<&'static str>,
}

/// A consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DumpedGroup {
    /// The name that commands use.
    pub name: Vec<u8>,
    /// The last id that was delivered.
    pub last_id: EntryId,
    /// The number of entries that the group has read, if it is known.
    pub entries_read: Option<u64>,
    /// The consumers of the group.
    pub consumers: Vec<DumpedConsumer>,
    /// The pending entries in id order.
    pub pending: Vec<DumpedPending>,
}

/// A consumer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DumpedConsumer {
    /// The name that commands use.
    pub name: Vec<u8>,
    /// The time of the last attempt to read, in Unix milliseconds.
    pub seen_at: u64,
    /// The time of the last successful read, in Unix milliseconds.
    pub active_at: Option<u64>,
}

/// An entry that was delivered to a consumer and has not been acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DumpedPending {
    /// The id of the entry.
    pub id: EntryId,
    /// The index of the entry's consumer in the group's `consumers`.
    pub consumer: usize,
    /// The time of the last delivery, in Unix milliseconds.
    pub delivered_at: u64,
    /// The number of deliveries.
    pub deliveries: u64,
}

fn halves(id: EntryId) -> [u64; 2] {
    [id >> 64, id].map(|half| half as u64)
}

fn from_halves([ms, sequence]: [u64; 2]) -> EntryId {
    EntryId::from(ms) << 64 | EntryId::from(sequence)
}

fn number(body: &mut Vec<u8>, number: u64) {
    length(body, usize::try_from(number).unwrap_or(usize::MAX));
}

fn write_id(body: &mut Vec<u8>, id: EntryId) {
    for half in halves(id) {
        number(body, half);
    }
}

/// Returns the `DUMP` payload of a stream in the format of Redis 7.0: its entries as listpacks, and then its ids,
/// counters and consumer groups.
pub fn save_stream(stream: &DumpedStream) -> Bytes {
    let mut body = room_for(64);
    body.push(kind::STREAM);

    let pieces = pieces(&stream.entries);
    length(&mut body, pieces.len());
    write_pieces(&mut body, &pieces);

    let first_id = stream.entries.first().map_or(0, |(first, _)| *first);
    write_stream_state(&mut body, stream, stream.entries.len() as u64, first_id);
    seal(body)
}

pub(super) fn write_pieces(body: &mut Vec<u8>, pieces: &[(EntryId, Vec<u8>)]) {
    for (first, piece) in pieces {
        write_id_as_string(body, *first);
        string(body, piece);
    }
}

/// Appends the part of a stream that follows its `count` entries in the format of Redis 7.0: that count, its ids, and
/// its consumer groups. `stream.entries` is not used, so that the entries can be written without being in memory.
pub fn write_stream_state(body: &mut Vec<u8>, stream: &DumpedStream, count: u64, first_id: EntryId) {
    number(body, count);
    write_id(body, stream.last_id);
    write_id(body, first_id);
    write_id(body, stream.max_deleted_id);
    number(body, stream.entries_added);

    length(body, stream.groups.len());
    for dumped_group in &stream.groups {
        write_group(body, dumped_group);
    }
}

fn write_id_as_string(body: &mut Vec<u8>, id: EntryId) {
    length(body, size_of::<EntryId>());
    body.extend(id.to_be_bytes());
}

/// Appends a consumer group with its pending entries and consumers, in the RDB format.
fn write_group(body: &mut Vec<u8>, group: &DumpedGroup) {
    string(body, &group.name);
    write_id(body, group.last_id);
    // An unknown count is stored as −1.
    number(body, group.entries_read.unwrap_or(u64::MAX));

    length(body, group.pending.len());
    for pending in &group.pending {
        body.extend(pending.id.to_be_bytes());
        body.extend(pending.delivered_at.to_le_bytes());
        number(body, pending.deliveries);
    }

    // The format records who owns a pending entry by listing its id again under that consumer.
    let mut ids_by_consumer = vec![Vec::new(); group.consumers.len()];
    for pending in &group.pending {
        if let Some(ids) = ids_by_consumer.get_mut(pending.consumer) {
            ids.push(pending.id);
        }
    }

    length(body, group.consumers.len());
    for (consumer, ids) in group.consumers.iter().zip(ids_by_consumer) {
        string(body, &consumer.name);
        body.extend(consumer.seen_at.to_le_bytes());
        length(body, ids.len());
        for id in ids {
            body.extend(id.to_be_bytes());
        }
    }
}

/// Packs the entries into listpacks, and returns each with the id of its first entry.
pub(super) fn pieces(entries: &[StreamEntry]) -> Vec<(EntryId, Vec<u8>)> {
    let mut pieces = Vec::new();
    let mut rest = entries;
    while let Some((first, _)) = rest.first() {
        let mut bytes = 0;
        let size = |words: &[Vec<u8>]| words.iter().map(|word| word.len() + 2).sum::<usize>();
        let fitting = rest.iter().take(PIECE_ENTRIES_MAX).take_while(|(_, words)| {
            bytes += size(words);
            bytes <= PIECE_BYTES_MAX
        });

        // An entry that exceeds the size limit gets a listpack of its own.
        let (piece_entries, after) = rest.split_at(fitting.count().max(1));
        pieces.push((*first, piece(piece_entries)));
        rest = after;
    }
    pieces
}

/// Encodes stream entries as one listpack in Redis' layout. Ids are relative to that of the first entry, and an entry
/// with the same field names as the first one stores only its values.
fn piece(entries: &[StreamEntry]) -> Vec<u8> {
    let mut piece = Listpack::new();
    let Some((first, words)) = entries.first() else { return piece.finish() };

    let integer = |piece: &mut Listpack, number: i64| piece.push(number.to_string().as_bytes());
    let count = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);

    let fields: Vec<&Vec<u8>> = words.iter().step_by(2).collect();
    // The header: the numbers of entries, of deleted entries and of field names, then those names and a 0.
    for number in [count(entries.len()), 0, count(fields.len())] {
        integer(&mut piece, number);
    }
    for field in &fields {
        piece.push(field);
    }
    integer(&mut piece, 0);

    for (id, words) in entries {
        let has_same_fields = words.iter().step_by(2).eq(fields.iter().copied());
        integer(&mut piece, if has_same_fields { SAME_FIELDS } else { 0 });
        for (half, base) in halves(*id).into_iter().zip(halves(*first)) {
            integer(&mut piece, half.wrapping_sub(base).cast_signed());
        }

        // An entry ends with the number of its listpack elements, including the flags and both halves of the id.
        if has_same_fields {
            for value in words.iter().skip(1).step_by(2) {
                piece.push(value);
            }
            integer(&mut piece, count(fields.len() + 3));
        } else {
            integer(&mut piece, count(words.len() / 2));
            for word in words {
                piece.push(word);
            }
            integer(&mut piece, count(words.len() + 4));
        }
    }
    piece.finish()
}

/// Returns whether `kind` is a stream in format `version`.
pub(super) fn is_stream(kind: u8, version: u16) -> bool {
    matches!(kind, kind::STREAM_OF_5 | kind::STREAM | kind::STREAM_OF_7_2)
        || !is_of_valkey(version) && matches!(kind, kind::STREAM_OF_8_6 | kind::STREAM_OF_8_8)
}

/// Reads a stream whose type byte has already been consumed.
pub(super) fn stream(kind: u8, from: &mut Reader<'_>) -> Read<DumpedStream> {
    let mut entries = Vec::new();
    let state = read(kind, from, &mut |entry| {
        entries.push(entry);
        Ok(())
    })?;
    Ok(DumpedStream { entries, ..state })
}

/// Reads and validates a stream with the RDB type byte `kind`. Passes its entries to `each`, and returns the rest: its
/// ids, counters and consumer groups. The ids of the entries must ascend, and the names of the groups be distinct.
pub(super) fn read(kind: u8, from: &mut Reader<'_>, each: EachEntry<'_>) -> Read<DumpedStream> {
    let mut seen = 0;
    let mut top_id = 0;
    let mut check_order_and_pass = |(id, words): StreamEntry| {
        if id <= top_id {
            return Err(Unreadable::Damaged);
        }
        seen += 1;
        top_id = id;
        each((id, words))
    };

    for _ in 0..from.length()? {
        let first = from.string()?.as_ref().try_into().map_err(|_| Unreadable::Damaged)?;
        read_piece(EntryId::from_be_bytes(first), &from.string()?, &mut check_order_and_pass)?;
    }

    let count = from.length()?;
    let last_id = read_id(from)?;
    let has_fields_of_7_0 = kind != kind::STREAM_OF_5;
    let mut max_deleted_id = 0;
    let mut entries_added = count;
    if has_fields_of_7_0 {
        // Skip the first id: it equals the id of the first entry.
        read_id(from)?;
        max_deleted_id = read_id(from)?;
        entries_added = from.length()?;
    }

    // Some releases of Redis have saved a wrong length, and all load it. The checksum of a file shows real damage.
    if seen != count && !from.is_of_file() || top_id > last_id {
        return Err(Unreadable::Damaged);
    }
    entries_added = entries_added.max(seen);

    let mut groups = Vec::new();
    let mut unsupported = None;
    for _ in 0..from.length()? {
        groups.push(read_group(kind, from, &mut unsupported)?);
    }
    groups.sort_by(|one: &DumpedGroup, other| one.name.cmp(&other.name));
    if !groups.is_sorted_by(|one, next| one.name < next.name) {
        return Err(Unreadable::Damaged);
    }

    if kind >= kind::STREAM_OF_8_6 && skip_producers(from)? {
        unsupported = Some("idempotent producers (XADD IDMP)");
    }

    let entries = Vec::new();
    let lacks_read_counts = !has_fields_of_7_0;
    Ok(DumpedStream {
        entries,
        last_id,
        max_deleted_id,
        entries_added,
        groups,
        lacks_read_counts,
        unsupported,
    })
}

/// Converts a stream that uses features which Kvorum lacks. Entries that `XNACK` has released have no consumer
/// (`usize::MAX`), and go to one with an empty name, which is how Redis shows them. The state of idempotent producers
/// has already been skipped.
pub(super) fn without_unsupported(mut stream: DumpedStream) -> DumpedStream {
    for group in &mut stream.groups {
        let place = group
            .consumers
            .iter()
            .position(|consumer| consumer.name.is_empty())
            .unwrap_or(group.consumers.len());
        for released in group.pending.iter_mut().filter(|pending| pending.consumer == usize::MAX) {
            released.consumer = place;
            if place == group.consumers.len() {
                group.consumers.push(DumpedConsumer { name: Vec::new(), seen_at: 0, active_at: None });
            }
        }
    }
    DumpedStream { unsupported: None, ..stream }
}

/// Skips the state of idempotent producers, and returns whether it remembers any message. Each producer has a name and
/// a list of messages, each of which is an idempotency key with the id of its entry.
fn skip_producers(from: &mut Reader<'_>) -> Read<bool> {
    let _duration = from.length()?;
    let _size_max = from.length()?;
    let mut has_messages = false;
    for _ in 0..from.length()? {
        from.string()?;
        for _ in 0..from.length()? {
            from.string()?;
            read_id(from)?;
            has_messages = true;
        }
    }
    let _added = from.length()?;
    let _duplicates = from.length()?;
    Ok(has_messages)
}

fn read_id(from: &mut Reader<'_>) -> Read<EntryId> {
    Ok(from_halves([from.length()?, from.length()?]))
}

/// Reads a consumer group of a stream whose RDB type is `kind`. Sets `unsupported` if it has entries that `XNACK` has
/// released, which are the only pending entries that may lack a consumer.
fn read_group(kind: u8, from: &mut Reader<'_>, unsupported: &mut Option<&'static str>) -> Read<DumpedGroup> {
    let name = from.string()?.into_owned();
    let last_id = read_id(from)?;
    let entries_read = if kind == kind::STREAM_OF_5 { u64::MAX } else { from.length()? };
    from.charge_retained(size_of::<DumpedGroup>() + name.len())?;

    let mut pending = Vec::new();
    for _ in 0..from.length()? {
        from.charge_retained(size_of::<DumpedPending>())?;
        let id = EntryId::from_be_bytes(from.fixed()?);
        let delivered_at = u64::from_le_bytes(from.fixed()?);
        // The index of the entry's consumer is filled in later, when the consumers and their pending ids are
        // read.
        pending.push(DumpedPending { id, consumer: usize::MAX, delivered_at, deliveries: from.length()? });
    }

    let mut consumers = Vec::new();
    for place in 0..usize::try_from(from.length()?).map_err(|_| Unreadable::Damaged)? {
        let name = from.string()?.into_owned();
        let seen_at = u64::from_le_bytes(from.fixed()?);
        // Payloads from before Redis 7.2 have no active time for a consumer. Use its seen time instead, as
        // Redis 7.2 does.
        let active_at = if kind >= kind::STREAM_OF_7_2 {
            i64::from_le_bytes(from.fixed()?)
        } else {
            seen_at.cast_signed()
        };
        from.charge_retained(size_of::<DumpedConsumer>() + name.len())?;
        consumers.push(DumpedConsumer { name, seen_at, active_at: u64::try_from(active_at).ok() });

        // Assign the consumer's pending entries to it. Each must exist, and have no consumer yet.
        for _ in 0..from.length()? {
            let id = EntryId::from_be_bytes(from.fixed()?);
            let found = pending.binary_search_by_key(&id, |pending| pending.id).ok();
            let entry =
                found.and_then(|index| pending.get_mut(index)).filter(|entry| entry.consumer == usize::MAX);
            entry.ok_or(Unreadable::Damaged)?.consumer = place;
        }
    }

    let released = if kind == kind::STREAM_OF_8_8 { from.length()? } else { 0 };
    for _ in 0..released {
        from.fixed::<16>()?;
        *unsupported = Some("released entries (XNACK)");
    }

    let names: std::collections::BTreeSet<&[u8]> =
        consumers.iter().map(|consumer| consumer.name.as_slice()).collect();
    let is_valid = names.len() == consumers.len()
        && pending.iter().filter(|pending| pending.consumer == usize::MAX).count() as u64 == released
        && pending.is_sorted_by(|one, next| one.id < next.id);
    if !is_valid {
        return Err(Unreadable::Damaged);
    }

    let entries_read = Some(entries_read).filter(|read| *read != u64::MAX);
    Ok(DumpedGroup { name, last_id, entries_read, consumers, pending })
}

/// An iterator over the elements of a listpack.
struct Elements(std::vec::IntoIter<Vec<u8>>);

impl Elements {
    fn text(&mut self) -> Read<Vec<u8>> {
        self.0.next().ok_or(Unreadable::Damaged)
    }

    fn integer(&mut self) -> Read<i64> {
        parse_i64(&self.text()?).ok_or(Unreadable::Damaged)
    }

    fn count(&mut self) -> Read<usize> {
        // Reject counts above the number of remaining elements, so that a wrong count causes no allocation.
        let count = usize::try_from(self.integer()?).ok().filter(|count| *count <= self.0.len());
        count.ok_or(Unreadable::Damaged)
    }
}

/// Decodes one listpack of a stream, whose ids are relative to `first`, and passes the entries that are not marked as
/// deleted to `each`.
fn read_piece(first: EntryId, piece: &[u8], each: EachEntry<'_>) -> Read<()> {
    let mut all = Vec::new();
    listpack(piece, &mut |element| {
        all.push(element.to_vec());
        Ok(())
    })?;

    // The header: the numbers of live entries, of deleted entries and of shared field names, then those names and a 0.
    let mut all = Elements(all.into_iter());
    let count = all.integer()?;
    let deleted = all.integer()?;
    let fields = (0..all.count()?).map(|_| all.text()).collect::<Read<Vec<_>>>()?;
    if all.integer()? != 0 {
        return Err(Unreadable::Damaged);
    }

    let mut seen_live = 0;
    let mut seen_deleted = 0;
    while all.0.len() > 0 {
        let remaining = all.0.len();
        let flags = all.integer()?;
        let [ms, sequence] = halves(first);
        let id_halves =
            [ms.wrapping_add_signed(all.integer()?), sequence.wrapping_add_signed(all.integer()?)];

        let mut words = Vec::new();
        if flags & SAME_FIELDS != 0 {
            for field in &fields {
                words.extend([field.clone(), all.text()?]);
            }
        } else {
            for _ in 0..all.count()? {
                words.extend([all.text()?, all.text()?]);
            }
        }

        // An entry ends with the number of its listpack elements.
        let read_count = remaining - all.0.len();
        let is_deleted = flags & DELETED != 0;
        if usize::try_from(all.integer()?) != Ok(read_count) || words.is_empty() {
            return Err(Unreadable::Damaged);
        }

        if is_deleted {
            seen_deleted += 1;
        } else {
            seen_live += 1;
            each((from_halves(id_halves), words))?;
        }
    }
    if seen_live == count && seen_deleted == deleted { Ok(()) } else { Err(Unreadable::Damaged) }
}
