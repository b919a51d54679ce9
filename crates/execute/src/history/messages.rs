//! The requests that a gateway node sends for the history of some shards, and their replies.

use crate::base::codec::{DecodeError, Field, Reader, fields};
use crate::evaluate::across::query::{Query, QueryResult};
use bytes::{Bytes, BytesMut};
use kvorum_catalog::ShardRange;
use kvorum_history::{Change, ChangeKind, FeedPage, FeedQuery, Position, Stamp};
use kvorum_history::{Details, StoredPage, StoredPlace, Wanted};

/// A request about shards of one replica group.
#[derive(Debug, Clone, PartialEq)]
pub struct HistoryRequest {
    pub shards: ShardRange,
    /// The stamp that must be closed first, except for [`HistoryWork::Await`]. Some group must have used it.
    pub stamp: Stamp,
    pub work: HistoryWork,
}
fields!(struct HistoryRequest { shards, stamp, work });

#[derive(Debug, Clone, PartialEq)]
pub enum HistoryWork {
    /// Returns the current [`Extent`]. Starts the history if the namespace should have one. A group whose highest stamp is
    /// older than `max_age_ms` first advances it to the present, if its disk has room.
    Extent { max_age_ms: u64 },
    /// Starts the history of a namespace that has been set to have one, as soon as the leader knows that setting.
    Start,
    /// Discards the history of a namespace that has been set to have none.
    Stop,
    /// Waits a limited time for a commit after the stamp.
    Await,
    /// Lists changes up to the stamp. If that is not closed in time, the page ends earlier.
    Feed { after: Position, prefix: Bytes, query: FeedQuery },
    /// Lists the changes of a key of the first shard, up to the stamp.
    Versions { key: Bytes, query: FeedQuery },
    /// Reads the state at the stamp.
    Read { query: Query },
    /// Reads keys of the first shard at the stamp, in their stored form.
    Stored { from: StoredPlace, is_single: bool, bytes_max: u32 },
    /// Returns the [`Extent`] once no further write of a client can be committed. The namespace's link must have this
    /// revision, and must not allow writes.
    Fence { revision: u64 },
    /// Like [`HistoryWork::Fence`], for the link of the cluster, which the namespace with the id `holder` has.
    FenceByCluster { holder: u16, revision: u64 },
    /// Returns the current [`Extent`], and whether a transaction across groups holds a lock.
    Activity,
    /// Reads about `bytes_max` of the records of clients' request ids. In the first shard, it begins at the key `from`.
    ReadRequests { from: Bytes, bytes_max: u32 },
    /// Stores records of request ids in the first shard.
    StoreRequests { records: Vec<RequestRecord> },
}
fields!(enum HistoryWork {
    1 => Extent { max_age_ms },
    2 => Await {},
    3 => Feed { after, prefix, query },
    4 => Versions { key, query },
    5 => Read { query },
    6 => Stop {},
    7 => Start {},
    8 => Stored { from, is_single, bytes_max },
    9 => Fence { revision },
    10 => FenceByCluster { holder, revision },
    11 => Activity {},
    12 => ReadRequests { from, bytes_max },
    13 => StoreRequests { records },
});

impl HistoryWork {
    /// Returns whether the reply describes the present, instead of the state at the request's stamp.
    pub fn asks_for_extent(&self) -> bool {
        matches!(
            self,
            HistoryWork::Extent { .. }
                | HistoryWork::Fence { .. }
                | HistoryWork::FenceByCluster { .. }
                | HistoryWork::Activity
        )
    }

    /// Returns whether the request also works in a namespace without a history.
    pub fn needs_no_history(&self) -> bool {
        matches!(self, HistoryWork::Stop | HistoryWork::StoreRequests { .. })
    }
}

/// The idempotency record of a client's request, as it is stored.
#[derive(Debug, Clone, PartialEq)]
pub struct RequestRecord {
    /// The index of the shard that it was read from.
    pub shard: u16,
    /// The record's key in the tree.
    pub key: Bytes,
    pub value: Bytes,
    pub expires_at: u64,
}
fields!(struct RequestRecord { shard, key, value, expires_at });

/// Consecutive idempotency records.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RequestPage {
    pub records: Vec<RequestRecord>,
    /// The shard and the key at which the next page begins, if there is one.
    pub next: Option<(u16, Bytes)>,
}
fields!(struct RequestPage { records, next });

#[derive(Debug, Clone, PartialEq)]
pub enum HistoryReply {
    Extent { extent: Extent },
    Done,
    Feed { page: FeedPage },
    Versions { changes: Vec<Change> },
    Read { result: QueryResult },
    Stored { page: StoredPage },
    Activity { extent: Extent, has_locks: bool },
    Requests { page: RequestPage },
}
fields!(enum HistoryReply {
    1 => Extent { extent },
    2 => Done {},
    3 => Feed { page },
    4 => Versions { changes },
    5 => Read { result },
    6 => Stored { page },
    7 => Activity { extent, has_locks },
    8 => Requests { page },
});

/// The stamps between which the history of some shards lies.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Extent {
    pub horizon: Stamp,
    /// The highest stamp in use. No acknowledged write has a higher one.
    pub clock: Stamp,
}
fields!(struct Extent { horizon, clock });

impl Extent {
    /// Returns the extent of both sets of shards together.
    pub fn and(self, other: Extent) -> Extent {
        Extent { horizon: self.horizon.max(other.horizon), clock: self.clock.max(other.clock) }
    }
}

fields!(struct Position { stamp, shard, index });
fields!(struct StoredPlace { key, entry });
fields!(struct StoredPage { patches, next });
fields!(struct Wanted { prefixes, cause, edits, patches });
fields!(struct Details { is_expiry, value_bytes, edits });
fields!(struct FeedPage { changes, end });
fields!(enum ChangeKind {
    1 => Write {},
    2 => Delete {},
    3 => Flush {},
});

/// Encodes two optional fields with one byte of flags.
fn put_extended(first: Option<&impl Field>, second: Option<&impl Field>, to: &mut BytesMut) {
    let flags = u8::from(first.is_some()) | u8::from(second.is_some()) << 1;
    Field::put(&flags, to);

    if let Some(first) = first {
        first.put(to);
    }
    if let Some(second) = second {
        second.put(to);
    }
}

fn get_extended<A: Field, B: Field>(from: &mut Reader) -> Result<(Option<A>, Option<B>), DecodeError> {
    let flags @ 0..4 = from.byte()? else { return Err(DecodeError("known flags")) };

    let first = if flags & 1 != 0 { Some(A::get(from)?) } else { None };
    let second = if flags & 2 != 0 { Some(B::get(from)?) } else { None };
    Ok((first, second))
}

impl Field for FeedQuery {
    fn put(&self, to: &mut BytesMut) {
        (self.count, self.bytes_max).put(to);
        put_extended(self.values_of.as_ref(), Some(&self.wanted), to);
    }

    fn get(from: &mut Reader) -> Result<Self, DecodeError> {
        let (count, bytes_max) = Field::get(from)?;
        let (values_of, wanted) = get_extended(from)?;
        Ok(FeedQuery {
            count,
            bytes_max,
            values_of,
            wanted: wanted.ok_or(DecodeError("the details of a query"))?,
        })
    }
}

impl Field for Change {
    fn put(&self, to: &mut BytesMut) {
        (self.position, self.kind).put(to);
        self.key.put(to);
        (self.version, (self.value_type, self.expires_at)).put(to);

        let details = (self.details != Details::default()).then_some(&self.details);
        put_extended(self.value.as_ref(), details, to);
    }

    fn get(from: &mut Reader) -> Result<Self, DecodeError> {
        let ((position, kind), key) = Field::get(from)?;
        let (version, (value_type, expires_at)) = Field::get(from)?;
        let (value, details) = get_extended(from)?;
        Ok(Change {
            position,
            kind,
            key,
            version,
            value_type,
            expires_at,
            value,
            details: details.unwrap_or_default(),
        })
    }
}
