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
});

#[derive(Debug, Clone, PartialEq)]
pub enum HistoryReply {
    Extent { extent: Extent },
    Done,
    Feed { page: FeedPage },
    Versions { changes: Vec<Change> },
    Read { result: QueryResult },
    Stored { page: StoredPage },
}
fields!(enum HistoryReply {
    1 => Extent { extent },
    2 => Done {},
    3 => Feed { page },
    4 => Versions { changes },
    5 => Read { result },
    6 => Stored { page },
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

/// Encodes two optional fields with one byte of flags. Without the second, that is the encoding of the first alone,
/// which release 0.3.0 reads.
fn put_extended(first: Option<&impl Field>, second: Option<&impl Field>, to: &mut BytesMut) {
    Field::put(&(u8::from(first.is_some()) | u8::from(second.is_some()) << 1), to);
    first.into_iter().for_each(|first| first.put(to));
    second.into_iter().for_each(|second| second.put(to));
}

fn get_extended<A: Field, B: Field>(from: &mut Reader) -> Result<(Option<A>, Option<B>), DecodeError> {
    let flags @ 0..4 = from.byte()? else { return Err(DecodeError("known flags")) };
    Ok((
        (flags & 1 != 0).then(|| A::get(from)).transpose()?,
        (flags & 2 != 0).then(|| B::get(from)).transpose()?,
    ))
}

impl Field for FeedQuery {
    fn put(&self, to: &mut BytesMut) {
        (self.count, self.bytes_max).put(to);
        put_extended(self.value_tag.as_ref(), self.wanted.as_ref(), to);
    }

    fn get(from: &mut Reader) -> Result<Self, DecodeError> {
        let ((count, bytes_max), (value_tag, wanted)) = (Field::get(from)?, get_extended(from)?);
        Ok(FeedQuery { count, bytes_max, value_tag, wanted })
    }
}

impl Field for Change {
    fn put(&self, to: &mut BytesMut) {
        (self.position, self.kind).put(to);
        self.key.put(to);
        (self.version, (self.tag, self.expires_at)).put(to);
        put_extended(
            self.value.as_ref(),
            Some(&self.details).filter(|details| **details != Details::default()),
            to,
        );
    }

    fn get(from: &mut Reader) -> Result<Self, DecodeError> {
        let ((position, kind), key) = Field::get(from)?;
        let (version, (tag, expires_at)) = Field::get(from)?;
        let (value, details) = get_extended(from)?;
        Ok(Change {
            position,
            kind,
            key,
            version,
            tag,
            expires_at,
            value,
            details: details.unwrap_or_default(),
        })
    }
}
