//! The requests of `STANDBY READ` and their replies. Clusters of different releases exchange them, so fields may only be
//! added. Requests and descriptions are JSON, and pages of data are sequences of fields.

use bytes::{Bytes, BytesMut};
use kvorum_catalog::link::{Link, Point};
use kvorum_execute::{DecodeError, Field, Reader, fields};
use kvorum_history::{Position, Stamp, StoredPlace};
use serde::{Deserialize, Serialize};

/// The usual size of a reply with data, in bytes.
pub(crate) const PAGE_BYTES: u32 = 4 << 20;
/// The most keys that one request names.
pub(crate) const KEYS_MAX: usize = 128;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Returns a [`Description`]. `asker` is the origin of the namespace that asks.
    Describe { asker: u64 },
    /// Returns whether the history lacks the last change of a state, although it should have it.
    Lacks { state: Point },
    /// Returns a stamp that includes all acknowledged writes.
    Present { history: Point },
    /// Returns about `bytes` of [`Changes`]. Waits briefly for a change, unless the link has a higher revision.
    Changes {
        after: Point,
        shard: u16,
        index: u32,
        revision: u64,
        #[serde(default)]
        bytes: u32,
    },
    /// Returns a page of the keys of a shard.
    Copy { at: Point, from: CopyPlace },
    /// Returns a page for each of the first keys. The first continues at `entry`, and only the last can be incomplete.
    Keys { at: Point, keys: Vec<Vec<u8>>, entry: Option<Vec<u8>> },
}

/// A place among all keys of the source.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct CopyPlace {
    pub(crate) shard: u16,
    pub(crate) key: Vec<u8>,
    pub(crate) entry: Option<Vec<u8>>,
}

impl CopyPlace {
    pub(crate) fn into_stored(self) -> StoredPlace {
        StoredPlace { key: self.key.into(), entry: self.entry.map(Bytes::from) }
    }
}

/// What a namespace tells its source and its standbys about itself.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Description {
    /// The namespace's own history. The stamp has no meaning.
    pub(crate) history: Point,
    pub(crate) link: Link,
    pub(crate) shards: u16,
    /// The highest epoch of its versions.
    pub(crate) epoch: u64,
    pub(crate) history_ms: u64,
    /// The state of its source that a standby has, and its lag in milliseconds.
    pub(crate) follows: Option<(Point, u64)>,
    /// The stamp after the last write, if the namespace has stopped its writes for a switch to the caller.
    pub(crate) last_stamp: Option<u64>,
}

/// The change of one key in one transaction.
#[derive(Debug, Clone)]
pub(crate) struct Change {
    pub(crate) stamp: Stamp,
    /// `None` for a flush.
    pub(crate) key: Option<Bytes>,
    /// `None` if the key must be read whole.
    pub(crate) patch: Option<Bytes>,
}

fields!(struct Change { stamp, key, patch });

impl Change {
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Change>() + [&self.key, &self.patch].into_iter().flatten().map(Bytes::len).sum::<usize>()
    }
}

/// Consecutive changes, which can end within a transaction.
#[derive(Debug)]
pub(crate) struct Changes {
    pub(crate) changes: Vec<Change>,
    pub(crate) end: Position,
    /// The stamp of the present, and how long after the arrival of the request it was taken. They give the lag without a
    /// comparison of the two clusters' clocks.
    pub(crate) present: Stamp,
    pub(crate) waited_ms: u64,
    /// The revision of the source's link.
    pub(crate) revision: u64,
    /// The highest epoch of the source's versions.
    pub(crate) epoch: u64,
}

fields!(struct Changes { changes, end, present, waited_ms, revision, epoch });

impl Request {
    pub(crate) fn changes(history: Point, after: Position, revision: u64, bytes: u32) -> Request {
        Request::Changes {
            after: Point { stamp: after.stamp.0, ..history },
            shard: after.shard,
            index: after.index,
            revision,
            bytes,
        }
    }
}

pub(crate) fn encode(reply: &impl Field) -> Bytes {
    let mut bytes = BytesMut::new();
    reply.put(&mut bytes);
    bytes.freeze()
}

pub(crate) fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::json!(value).to_string().into()
}
