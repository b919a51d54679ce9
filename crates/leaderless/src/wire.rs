//! Requests and responses between coordinators and replicas. Each request begins with the
//! namespace, a digest of the nodes that the caller knows, and the durability that the client asked
//! for.

use super::{COPIES_MAX, Entry};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use kvorum_engine::Durability;
use kvorum_sync::StoreId;

/// A request from one node to another node's replica.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the documentation of each variant covers its fields")]
pub enum ReplicaRequest {
    /// Store this entry, unless there is a newer one.
    Write { key: Bytes, entry: Entry, reason: WriteReason },
    /// Read the entry of this key, for a client request that asks `from` replicas and needs `ack` responses.
    Read { key: Bytes, ack: u8, from: u8 },
    /// Return the digests of a shard's slots, covering the entries that both nodes should store.
    Digests { index: u16 },
    /// List the keys and versions of a shard after `after`, in key order. Only keys in `slots` are listed,
    /// unless `slots` is empty.
    List { index: u16, slots: Vec<u16>, after: Option<Bytes> },
    /// Fetch the entries of these keys of a shard. The response may contain fewer entries if they are large.
    Fetch { index: u16, keys: Vec<Bytes> },
    /// Return the state of the replica.
    Status,
    /// A heartbeat. The sender's replica is not stale at `now_ms` of its own clock, and has completed
    /// anti-entropy for all entries that the receiver had at `seen_ms` of the receiver's clock. Both are in
    /// Unix milliseconds.
    Heartbeat { now_ms: u64, seen_ms: u64 },
    /// Read one page of entries in key order, including tombstones, from `from` (exclusive unless `is_first`)
    /// to `end` (exclusive). An empty page marks the end.
    Range { from: Bytes, is_first: bool, end: Option<Bytes> },
    /// Return the digests of a shard's slots that both the receiver and `peer` should store. They cover only the values
    /// that clients would read at the Unix time `now_ms`, which do not depend on how far a replica has purged.
    LiveDigests { index: u16, peer: StoreId, now_ms: u64 },
    /// For a strong namespace, return the replica's applied index and the digest of its data at version `at`,
    /// excluding entries that have expired by `expired_ms`.
    StrongDigest { index: u16, at: Option<u64>, expired_ms: u64 },
    /// Read the entry of a key and the concurrently written values (siblings) kept with it, for a client
    /// request that asks `from` replicas and needs `ack` responses.
    Siblings { key: Bytes, ack: u8, from: u8 },
    /// Like `Range`, but return at most `most` keys and no values.
    Keys { from: Bytes, is_first: bool, end: Option<Bytes>, most: u16 },
    /// Resolve a scan cursor to its key, from the node's cache or, if `search` is set, by scanning its keys.
    KeyOfCursor { cursor: u64, search: bool },
    /// Return a random key of the replica, chosen with `seed`.
    RandomKey { seed: u64 },
}

/// Why an entry is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the documentation of each variant covers its fields")]
pub enum WriteReason {
    /// A client issued the write, and waits until `ack` replicas have stored it.
    Client { ack: u8 },
    /// The write repairs a replica that is out of date.
    Repair,
    /// The entry is moving to a new owner. It is known not to be deleted, however old it is.
    Move,
}

impl WriteReason {
    fn number(self) -> u8 {
        match self {
            WriteReason::Client { ack } => ack,
            WriteReason::Repair => REASON_REPAIR,
            WriteReason::Move => REASON_MOVE,
        }
    }
}

/// A response to a [`ReplicaRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the documentation of each variant covers its fields")]
pub enum ReplicaResponse {
    /// The entry, or a newer one, is durable here.
    Stored {
        /// The version of the replica's existing entry if that is newer than the one written, and zero
        /// otherwise.
        newer: u64,
        /// The number of copies (`from`) of the replaced entry if it exceeds that of the new one, or zero.
        /// Further replicas then have copies that the new entry must replace.
        wider: u8,
    },
    /// The reply to a read: the replica's entry for the key, if there is one.
    Found(Option<Entry>),
    /// The non-empty slots, with digests of their keys and versions.
    Digests(Vec<(u16, u64)>),
    /// A page of keys and versions, and whether more follow.
    List { listed: Vec<KeyVersion>, more: bool },
    /// The reply to a fetch: the requested keys with their entries.
    Fetched(Vec<(Bytes, Entry)>),
    /// The request was not executed, because the replica and the caller disagree on the set of nodes.
    PlacementMismatch,
    /// The state of the replica.
    Status(ReplicaStatus),
    /// The heartbeat was received.
    HeartbeatAck {
        /// The responder's time, in Unix milliseconds.
        now_ms: u64,
        /// Whether the responder has never stored data for the namespace.
        is_unused: bool,
        /// The nodes that the responder has not heard from for so long that it would purge tombstones without
        /// waiting for them.
        suspected: Vec<StoreId>,
    },
    /// The replica is being rebuilt, so its response does not count towards the quorum. A write was still
    /// applied.
    Rebuilding,
    /// The request was not executed, because its version comes from a clock that is too far ahead.
    Ahead,
    /// The keys or entries that a repair has asked for are in a damaged file.
    Unreadable,
    /// The replica's applied index and the requested digest. The digest is `None` if the replica has not
    /// reached that version or no longer retains it.
    StrongDigest { checkpoint: u64, digest: Option<u64> },
    /// The reply to a request for a random key or for the key of a scan cursor, if there is such a key.
    Key(Option<Bytes>),
}

/// The state of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplicaStatus {
    /// Tombstones up to this version may have been purged.
    pub floor: u64,
    /// Whether the replica may have entries that were deleted while it was isolated.
    pub is_stale: bool,
    /// Whether the replica has all entries that it should store.
    pub is_complete: bool,
    /// Whether the replica has never stored any data.
    pub is_unused: bool,
}

/// A key with the version and metadata of its entry but no value, as listed for anti-entropy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyVersion {
    /// The user key of the listed entry.
    pub key: Bytes,
    /// The version of the listed key's entry.
    pub version: u64,
    /// The entry's replication factor. See [`Entry::from`].
    pub from: u8,
    /// Whether the entry is only a marker, without a value, that the replica keeps after removing an older
    /// copy. See [`Entry::shadow`].
    pub shadow: bool,
    /// A digest of the concurrently written values (siblings) kept with the entry; zero if there are none.
    pub siblings_digest: u64,
}

/// The result of decoding; `None` if the input is truncated or invalid.
type Read<T> = Option<T>;

/// The header of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestHeader {
    pub(crate) namespace: u16,
    /// A hash of the set of nodes ([`Placement`](super::Placement)) that the caller uses, which must match
    /// the replica's.
    pub(crate) nodes: u64,
    /// The durability class that the client requested for a write, if any. The namespace may require a
    /// stronger one.
    pub(crate) durability: Option<Durability>,
}

/// The reason for a write is encoded in one byte: the write quorum of a client's write, or one of these two
/// values for repairs and for moves to a new owner.
const REASON_REPAIR: u8 = 0;
const REASON_MOVE: u8 = 255;

const DURABILITIES: [Option<Durability>; 4] =
    [None, Some(Durability::Buffered), Some(Durability::Written), Some(Durability::Synced)];

/// Encodes a request with its header.
pub(crate) fn encode_request(head: &RequestHeader, ask: &ReplicaRequest) -> Bytes {
    let mut to = BytesMut::new();
    to.put_u16_le(head.namespace);
    to.put_u64_le(head.nodes);
    let durability = DURABILITIES.iter().position(|durability| *durability == head.durability);
    to.put_u8(durability.expect("every durability class has a number") as u8);

    put_request(ask, &mut to);
    to.freeze()
}

/// Appends a byte for the kind of a request, and its fields. The numbers of the kinds must match `decode_request`.
/// `put_all` writes a list behind its length, and is also used for an optional field.
fn put_request(ask: &ReplicaRequest, to: &mut BytesMut) {
    match ask {
        ReplicaRequest::Write { key, entry, reason } => {
            to.put_slice(&[0, reason.number()]);
            put_bytes(key, to);
            put_entry(entry, to);
        }
        ReplicaRequest::Read { key, ack, from } => {
            to.put_slice(&[1, *ack, *from]);
            put_bytes(key, to);
        }
        ReplicaRequest::Digests { index } => {
            to.put_u8(2);
            to.put_u16_le(*index);
        }
        ReplicaRequest::List { index, slots, after } => {
            to.put_u8(3);
            to.put_u16_le(*index);
            put_all(slots, to, |slot, to| to.put_u16_le(*slot));
            to.put_u8(u8::from(after.is_some()));
            put_bytes(after.as_deref().unwrap_or_default(), to);
        }
        ReplicaRequest::Fetch { index, keys } => {
            to.put_u8(4);
            to.put_u16_le(*index);
            put_all(keys, to, |key, to| put_bytes(key, to));
        }
        ReplicaRequest::Status => to.put_u8(5),
        ReplicaRequest::Range { from, is_first, end } => {
            put_range(6, from, *is_first, end.as_deref(), to);
        }
        ReplicaRequest::StrongDigest { index, at, expired_ms } => {
            to.put_u8(8);
            to.put_u16_le(*index);
            put_all(at.as_slice(), to, |at, to| to.put_u64_le(*at));
            to.put_u64_le(*expired_ms);
        }
        ReplicaRequest::Siblings { key, ack, from } => {
            to.put_slice(&[9, *ack, *from]);
            put_bytes(key, to);
        }
        ReplicaRequest::Keys { from, is_first, end, most } => {
            put_range(10, from, *is_first, end.as_deref(), to);
            to.put_u16_le(*most);
        }
        ReplicaRequest::KeyOfCursor { cursor, search } => {
            to.put_slice(&[11, u8::from(*search)]);
            to.put_u64_le(*cursor);
        }
        ReplicaRequest::RandomKey { seed } => {
            to.put_u8(12);
            to.put_u64_le(*seed);
        }
        ReplicaRequest::Heartbeat { now_ms, seen_ms } => {
            to.put_u8(13);
            to.put_u64_le(*now_ms);
            to.put_u64_le(*seen_ms);
        }
        ReplicaRequest::LiveDigests { index, peer, now_ms } => {
            to.put_u8(14);
            to.put_u16_le(*index);
            to.put_u64_le(peer.0);
            to.put_u64_le(*now_ms);
        }
    }
}

/// Decodes a request, or returns `None` if the bytes are malformed. The numbers of the kinds must match `put_request`.
///
/// The number passed to `all`, which reads a list, is the minimum encoded size of an element.
pub(crate) fn decode_request(mut from: Bytes) -> Read<(RequestHeader, ReplicaRequest)> {
    let namespace = from.try_get_u16_le().ok()?;
    let nodes = from.try_get_u64_le().ok()?;
    let durability = *DURABILITIES.get(usize::from(from.try_get_u8().ok()?))?;
    let head = RequestHeader { namespace, nodes, durability };

    let ask = match from.try_get_u8().ok()? {
        0 => {
            let reason = match from.try_get_u8().ok()? {
                REASON_REPAIR => WriteReason::Repair,
                REASON_MOVE => WriteReason::Move,
                ack => WriteReason::Client { ack: copies(ack)? },
            };
            ReplicaRequest::Write { key: bytes(&mut from)?, entry: entry(&mut from)?, reason }
        }
        1 => {
            let (ack, copies) = quorum(&mut from)?;
            ReplicaRequest::Read { key: bytes(&mut from)?, ack, from: copies }
        }
        2 => ReplicaRequest::Digests { index: from.try_get_u16_le().ok()? },
        3 => {
            let index = from.try_get_u16_le().ok()?;
            let slots = all(&mut from, 2, |from| from.try_get_u16_le().ok())?;
            let has_after = from.try_get_u8().ok()? == 1;
            let after = bytes(&mut from)?;
            ReplicaRequest::List { index, slots, after: has_after.then_some(after) }
        }
        4 => ReplicaRequest::Fetch { index: from.try_get_u16_le().ok()?, keys: all(&mut from, 4, bytes)? },
        5 => ReplicaRequest::Status,
        6 => {
            let (start, is_first, end) = range(&mut from)?;
            ReplicaRequest::Range { from: start, is_first, end }
        }
        8 => {
            let index = from.try_get_u16_le().ok()?;
            let at = at_most_one(&mut from)?;
            ReplicaRequest::StrongDigest { index, at, expired_ms: from.try_get_u64_le().ok()? }
        }
        9 => {
            let (ack, copies) = quorum(&mut from)?;
            ReplicaRequest::Siblings { key: bytes(&mut from)?, ack, from: copies }
        }
        10 => {
            let (start, is_first, end) = range(&mut from)?;
            let most = from.try_get_u16_le().ok()?;
            ReplicaRequest::Keys { from: start, is_first, end, most }
        }
        11 => {
            let search = from.try_get_u8().ok()? == 1;
            ReplicaRequest::KeyOfCursor { cursor: from.try_get_u64_le().ok()?, search }
        }
        12 => ReplicaRequest::RandomKey { seed: from.try_get_u64_le().ok()? },
        13 => ReplicaRequest::Heartbeat {
            now_ms: from.try_get_u64_le().ok()?,
            seen_ms: from.try_get_u64_le().ok()?,
        },
        14 => ReplicaRequest::LiveDigests {
            index: from.try_get_u16_le().ok()?,
            peer: StoreId(from.try_get_u64_le().ok()?),
            now_ms: from.try_get_u64_le().ok()?,
        },
        _ => return None,
    };
    from.is_empty().then_some((head, ask))
}

/// Encodes a response: a byte for its kind, and its fields. The numbers of the kinds must match `decode_response`.
/// `put_all` writes a list behind its length, and is also used for an optional field.
pub(crate) fn encode_response(answer: &ReplicaResponse) -> Bytes {
    let mut to = BytesMut::new();
    match answer {
        ReplicaResponse::Stored { newer, wider } => {
            to.put_u8(0);
            to.put_u64_le(*newer);
            to.put_u8(*wider);
        }
        ReplicaResponse::Found(found) => {
            to.put_u8(1);
            put_all(found.as_slice(), &mut to, put_entry);
        }
        ReplicaResponse::Digests(digests) => {
            to.put_u8(2);
            put_all(digests, &mut to, |(slot, digest), to| {
                to.put_u16_le(*slot);
                to.put_u64_le(*digest);
            });
        }
        ReplicaResponse::List { listed, more } => {
            to.put_u8(3);
            put_all(listed, &mut to, |listed, to| {
                put_bytes(&listed.key, to);
                to.put_u64_le(listed.version);
                to.put_u8(listed.from);
                to.put_u8(u8::from(listed.shadow));
                to.put_u64_le(listed.siblings_digest);
            });
            to.put_u8(u8::from(*more));
        }
        ReplicaResponse::Fetched(entries) => {
            to.put_u8(4);
            put_all(entries, &mut to, |(key, entry), to| {
                put_bytes(key, to);
                put_entry(entry, to);
            });
        }
        ReplicaResponse::PlacementMismatch => to.put_u8(5),
        ReplicaResponse::Status(status) => {
            to.put_u8(6);
            to.put_u64_le(status.floor);
            to.put_slice(&[status.is_stale, status.is_complete, status.is_unused].map(u8::from));
        }
        ReplicaResponse::Rebuilding => to.put_u8(7),
        ReplicaResponse::Ahead => to.put_u8(10),
        ReplicaResponse::Unreadable => to.put_u8(12),
        ReplicaResponse::HeartbeatAck { now_ms, is_unused, suspected } => {
            to.put_u8(11);
            to.put_u64_le(*now_ms);
            to.put_u8(u8::from(*is_unused));
            put_all(suspected, &mut to, |store, to| to.put_u64_le(store.0));
        }
        ReplicaResponse::StrongDigest { checkpoint, digest } => {
            to.put_u8(8);
            to.put_u64_le(*checkpoint);
            put_all(digest.as_slice(), &mut to, |digest, to| to.put_u64_le(*digest));
        }
        ReplicaResponse::Key(key) => {
            to.put_u8(9);
            put_all(key.as_slice(), &mut to, |key, to| put_bytes(key, to));
        }
    }
    to.freeze()
}

/// Decodes a response, or returns `None` if the bytes are malformed.
///
/// The number passed to `all`, which reads a list, is the minimum encoded size of an element.
pub(crate) fn decode_response(mut from: Bytes) -> Read<ReplicaResponse> {
    let answer = match from.try_get_u8().ok()? {
        0 => ReplicaResponse::Stored { newer: from.try_get_u64_le().ok()?, wider: from.try_get_u8().ok()? },
        1 => {
            let mut found = all(&mut from, ENTRY_BYTES_MIN, entry)?;
            if found.len() > 1 {
                return None;
            }
            ReplicaResponse::Found(found.pop())
        }
        2 => ReplicaResponse::Digests(all(&mut from, 10, |from| {
            Some((from.try_get_u16_le().ok()?, from.try_get_u64_le().ok()?))
        })?),
        3 => {
            let listed = all(&mut from, 22, |from| {
                let key = bytes(from)?;
                let version = from.try_get_u64_le().ok()?;
                let copies = copies(from.try_get_u8().ok()?)?;
                let shadow = from.try_get_u8().ok()? == 1;
                let siblings_digest = from.try_get_u64_le().ok()?;
                Some(KeyVersion { key, version, from: copies, shadow, siblings_digest })
            })?;
            ReplicaResponse::List { listed, more: from.try_get_u8().ok()? == 1 }
        }
        4 => ReplicaResponse::Fetched(all(&mut from, 4 + ENTRY_BYTES_MIN, |from| {
            Some((bytes(from)?, entry(from)?))
        })?),
        5 => ReplicaResponse::PlacementMismatch,
        6 => {
            let floor = from.try_get_u64_le().ok()?;
            let mut flag = || Some(from.try_get_u8().ok()? == 1);
            let is_stale = flag()?;
            let is_complete = flag()?;
            let is_unused = flag()?;
            ReplicaResponse::Status(ReplicaStatus { floor, is_stale, is_complete, is_unused })
        }
        7 => ReplicaResponse::Rebuilding,
        8 => {
            let checkpoint = from.try_get_u64_le().ok()?;
            ReplicaResponse::StrongDigest { checkpoint, digest: at_most_one(&mut from)? }
        }
        9 => {
            let mut key = all(&mut from, 4, bytes)?;
            if key.len() > 1 {
                return None;
            }
            ReplicaResponse::Key(key.pop())
        }
        10 => ReplicaResponse::Ahead,
        11 => {
            let now_ms = from.try_get_u64_le().ok()?;
            let is_unused = from.try_get_u8().ok()? == 1;
            let suspected = all(&mut from, 8, |from| from.try_get_u64_le().ok().map(StoreId))?;
            ReplicaResponse::HeartbeatAck { now_ms, is_unused, suspected }
        }
        12 => ReplicaResponse::Unreadable,
        _ => return None,
    };
    from.is_empty().then_some(answer)
}

/// The minimum size of an encoded entry: version, `from`, flags and value length.
const ENTRY_BYTES_MIN: usize = 14;

/// Encodes a key's entry. The bits of the flags, from the lowest, say that it has a value, has an expiry time, is a
/// shadow, and has a base version.
pub(super) fn put_entry(entry: &Entry, to: &mut BytesMut) {
    to.put_u64_le(entry.version);
    to.put_u8(entry.from);
    let flags = [entry.value.is_some(), entry.expires_at.is_some(), entry.shadow, entry.base.is_some()];
    to.put_u8(flags.iter().zip(0..).map(|(flag, bit)| u8::from(*flag) << bit).sum());
    put_bytes(entry.value.as_deref().unwrap_or_default(), to);

    if let Some(expires_at) = entry.expires_at {
        to.put_u64_le(expires_at);
    }
    if let Some(base) = entry.base {
        to.put_u64_le(base);
    }
}

/// Decodes a key's entry as written by `put_entry`. The flags say that it has a value (1), has an expiry time (2), is a
/// shadow (4), and has a base version (8).
pub(super) fn entry(from: &mut Bytes) -> Read<Entry> {
    let version = from.try_get_u64_le().ok()?;
    let copies = copies(from.try_get_u8().ok()?)?;
    let flags = from.try_get_u8().ok()?;
    let value = bytes(from)?;
    let expires_at = if flags & 2 == 0 { None } else { Some(from.try_get_u64_le().ok()?) };
    let base = if flags & 8 == 0 { None } else { Some(from.try_get_u64_le().ok()?) };
    Some(Entry {
        version,
        base,
        value: (flags & 1 == 1).then_some(value),
        expires_at,
        from: copies,
        shadow: flags & 4 == 4,
    })
}

fn at_most_one(from: &mut Bytes) -> Read<Option<u64>> {
    let mut found = all(from, 8, |from| from.try_get_u64_le().ok())?;
    if found.len() > 1 {
        return None;
    }
    Some(found.pop())
}

fn copies(from: u8) -> Read<u8> {
    (1..=COPIES_MAX).contains(&from).then_some(from)
}

/// Decodes a quorum: the number of replicas that must respond, and the number that are asked.
fn quorum(from: &mut Bytes) -> Read<(u8, u8)> {
    Some((copies(from.try_get_u8().ok()?)?, copies(from.try_get_u8().ok()?)?))
}

fn put_range(kind: u8, from: &[u8], is_first: bool, end: Option<&[u8]>, to: &mut BytesMut) {
    to.put_slice(&[kind, u8::from(is_first), u8::from(end.is_some())]);
    put_bytes(from, to);
    put_bytes(end.unwrap_or_default(), to);
}

/// Reads what `put_range` wrote after the kind: the start, whether it is included, and the end.
fn range(from: &mut Bytes) -> Read<(Bytes, bool, Option<Bytes>)> {
    let is_first = from.try_get_u8().ok()? == 1;
    let has_end = from.try_get_u8().ok()? == 1;
    let start = bytes(from)?;
    let end = bytes(from)?;
    Some((start, is_first, has_end.then_some(end)))
}

fn put_bytes(bytes: &[u8], to: &mut BytesMut) {
    to.put_u32_le(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
    to.put_slice(bytes);
}

fn bytes(from: &mut Bytes) -> Read<Bytes> {
    let length = from.try_get_u32_le().ok()? as usize;
    if length > from.len() {
        return None;
    }
    Some(from.split_to(length))
}

fn put_all<T>(all: &[T], to: &mut BytesMut, put: impl Fn(&T, &mut BytesMut)) {
    to.put_u32_le(u32::try_from(all.len()).unwrap_or(u32::MAX));
    for element in all {
        put(element, to);
    }
}

/// Decodes a count followed by that many elements of at least `least` bytes each. Rejects a count that the
/// remaining input cannot hold.
fn all<T>(from: &mut Bytes, least: usize, get: impl Fn(&mut Bytes) -> Read<T>) -> Read<Vec<T>> {
    let count = from.try_get_u32_le().ok()? as usize;
    if count.saturating_mul(least) > from.len() {
        return None;
    }
    (0..count).map(|_| get(from)).collect()
}

#[cfg(test)]
#[path = "wire_tests.rs"]
mod tests;
