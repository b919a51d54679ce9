//! The requests that a gateway node sends for the history of some shards, and their replies.

use crate::base::codec::{DecodeError, Field, Reader, fields};
use crate::evaluate::across::query::{Query, QueryResult};
use bytes::{Bytes, BytesMut};
use kvorum_catalog::ShardRange;
use kvorum_history::{Change, ChangeKind, FeedPage, FeedQuery, Position, Stamp};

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
}
fields!(enum HistoryWork {
    1 => Extent { max_age_ms },
    2 => Await {},
    3 => Feed { after, prefix, query },
    4 => Versions { key, query },
    5 => Read { query },
    6 => Stop {},
    7 => Start {},
});

#[derive(Debug, Clone, PartialEq)]
pub enum HistoryReply {
    Extent { extent: Extent },
    Done,
    Feed { page: FeedPage },
    Versions { changes: Vec<Change> },
    Read { result: QueryResult },
}
fields!(enum HistoryReply {
    1 => Extent { extent },
    2 => Done {},
    3 => Feed { page },
    4 => Versions { changes },
    5 => Read { result },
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
fields!(struct FeedQuery { count, bytes_max, value_tag });
fields!(struct FeedPage { changes, end });
fields!(struct Change { position, kind, key, version, tag, expires_at, value });
fields!(enum ChangeKind {
    1 => Write {},
    2 => Delete {},
    3 => Flush {},
});
