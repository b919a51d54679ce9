//! The requests of `STANDBY READ` and their replies. Clusters of different releases exchange them, so fields may only be
//! added. Requests and descriptions are JSON, and pages of data are sequences of fields.

use bytes::{Bytes, BytesMut};
use kvorum_catalog::indexes::Indexes;
use kvorum_catalog::link::{Link, Point};
use kvorum_execute::codec::{DecodeError, Field, Reader, fields};
use kvorum_history::{Position, Stamp, StoredPage, StoredPlace};
use serde::{Deserialize, Serialize};

/// The usual size of a reply with data, in bytes.
pub(crate) const PAGE_BYTES: u32 = 4 << 20;
/// The most keys that one request names.
pub(crate) const KEYS_MAX: usize = 128;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Returns the reply to another request in [compressed](crate::compression) form.
    Compressed(Box<Request>),
    /// Sends another request to the link of the cluster. Its points can then be those of any member.
    Cluster(Box<Request>),
    /// Returns a [`Description`]. `asker` is the origin of the namespace that asks. A standby first waits briefly for its
    /// position to reach the stamp `awaited`.
    Describe {
        asker: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        awaited: Option<u64>,
    },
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
    /// Returns a page of the keys of a shard. Only release 0.5.0 sends it.
    Copy { at: Point, from: CopyPlace },
    /// Returns a page for each of the first keys. The first continues at `entry`, and only the last can be incomplete.
    Keys { at: Point, keys: Vec<Vec<u8>>, entry: Option<Vec<u8>> },
    /// Returns [`ShardPages`]. With `digests_at_ms`, they have the digests of the keys that exist at that time instead of
    /// their patches.
    Shards { at: Point, from: CopyPlace, digests_at_ms: Option<u64> },
    /// Returns a page of request ids for each of the first states, with its number of shards. The first page continues at
    /// `from`, and only the last can be incomplete.
    IdempotencyRecords { at: Vec<Point>, from: CopyPlace },
    /// Returns the catalog of the cluster. With `closes`, its members are at one stamp that can be copied.
    Catalog { closes: bool },
    /// Returns about `bytes` of the next [`Cut`]. A request without `members` continues after the previous reply on its
    /// connection. Waits briefly for a change, unless the link has a higher revision.
    Cut { members: Option<Vec<Point>>, revision: u64, bytes: u32 },
    /// Returns the state that each member had at the cluster's last promotion.
    Forks,
    /// Returns the names of the cluster's namespaces that are not replicated and have keys.
    UnreplicatedWithKeys,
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
#[derive(Debug, Default, Serialize, Deserialize)]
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
    /// `host:port` of the node that a sentinel of this cluster would name, if the cluster knows how clients reach it.
    #[serde(default)]
    pub(crate) address: Option<String>,
    /// Whether the cluster answers [`Request::IdempotencyRecords`], which release 0.5.0 does only at cluster version 6.
    #[serde(default)]
    pub(crate) has_request_ids: bool,
    /// Why a standby cluster lacks the users of its source.
    #[serde(default)]
    pub(crate) users_error: Option<String>,
    /// Whether the cluster can store a history of a namespace with `volatile-lru`.
    #[serde(default)]
    pub(crate) follows_caches: bool,
    /// The indexes of a single namespace, if its cluster keeps them unchanged during a switch.
    #[serde(default)]
    pub(crate) indexes: Option<Indexes>,
    /// Whether the cluster serves all keys without a login, or `None` if it runs release 0.5.0, which lacks this field.
    #[serde(default)]
    pub(crate) is_open: Option<bool>,
}

/// Keys of consecutive shards. Only the last page can be incomplete.
#[derive(Debug, Default)]
pub(crate) struct ShardPages {
    /// The number of shards of the namespace, or 0 if it has been dropped.
    pub(crate) shards: u16,
    pub(crate) pages: Vec<StoredPage>,
}

fields!(struct ShardPages { shards, pages });

impl ShardPages {
    /// Returns the place after the pages, which begin in the shard `first`. Returns `None` if there are no pages, or if
    /// they complete the last shard.
    pub(crate) fn next(&self, first: u16) -> Option<CopyPlace> {
        let last = self.pages.last()?;
        let next_shard = first.saturating_add(u16::try_from(self.pages.len()).ok()?);
        match &last.next {
            Some(StoredPlace { key, entry }) => Some(CopyPlace {
                shard: next_shard - 1,
                key: key.to_vec(),
                entry: entry.as_deref().map(Vec::from),
            }),
            None => {
                (next_shard < self.shards).then(|| CopyPlace { shard: next_shard, ..CopyPlace::default() })
            }
        }
    }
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

/// A change in the member with this index.
#[derive(Debug, Clone)]
pub(crate) struct MemberChange {
    pub(crate) member: u16,
    pub(crate) change: Change,
}

fields!(struct MemberChange { member, change });

/// Consecutive changes of all members of a link, in the order of their stamps.
#[derive(Debug)]
pub(crate) struct Cut {
    pub(crate) changes: Vec<MemberChange>,
    /// The members that were read up to `end`. The others have no changes up to there.
    pub(crate) read: Vec<u16>,
    pub(crate) end: Position,
    /// See [`Changes`] for these four.
    pub(crate) present: Stamp,
    pub(crate) waited_ms: u64,
    pub(crate) revision: u64,
    pub(crate) epoch: u64,
    /// A stamp of the namespace that holds the link, and a stamp up to which the members have everything that was
    /// acknowledged before it.
    pub(crate) barrier: Option<(Stamp, Stamp)>,
    /// If the users, the libraries or the namespaces may have changed, the stamp of a later change in the namespace that
    /// holds the link. A source that lacks that change has been rolled back.
    pub(crate) definitions_changed_at: Option<Stamp>,
    /// The members that the source no longer has.
    pub(crate) dropped: Vec<u16>,
    /// The namespaces that become members after `end`.
    pub(crate) joined: Vec<Newcomer>,
}

/// A member of the source that its standby does not know.
#[derive(Debug)]
pub(crate) struct Newcomer {
    pub(crate) name: String,
    pub(crate) origin: u64,
    /// A stamp at which it was empty, and after which its history is complete.
    pub(crate) first: Stamp,
}

fields!(struct Newcomer { name, origin, first });

impl Newcomer {
    /// Returns the last stamp that a cut without this member may reach.
    pub(crate) fn limit(&self) -> Stamp {
        Stamp::first_of(self.first.time_ms()).previous()
    }
}

fields!(struct Cut { changes, read, end, present, waited_ms, revision, epoch, barrier, definitions_changed_at, dropped, joined });

impl From<Changes> for Cut {
    /// Represents the changes of a single namespace as a cut whose only member has the index 0.
    fn from(Changes { changes, end, present, waited_ms, revision, epoch }: Changes) -> Cut {
        Cut {
            changes: changes.into_iter().map(|change| MemberChange { member: 0, change }).collect(),
            read: vec![0],
            end,
            present,
            waited_ms,
            revision,
            epoch,
            barrier: None,
            definitions_changed_at: None,
            dropped: Vec::new(),
            joined: Vec::new(),
        }
    }
}

impl From<kvorum_history::Change> for Change {
    fn from(change: kvorum_history::Change) -> Change {
        Change { stamp: change.position.stamp, key: change.key, patch: change.value }
    }
}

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
