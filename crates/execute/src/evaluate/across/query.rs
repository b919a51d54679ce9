//! The requests that an evaluation sends to the leaders of its groups, and the reads that answer them.

use crate::base::codec::{DecodeError, Field, Reader, fields};
use crate::base::commit_records::ElementWrite;
use crate::base::request::Request;
use crate::evaluate::collections::tree_elements::direction;
use crate::evaluate::disk::fetched::version_of;
use crate::evaluate::keyspace::walk::PastTrees;
use crate::evaluate::keyspace::{Answer, KeyspaceCommand};
use crate::local_store::LocalStore;
use bytes::{Bytes, BytesMut};
use kvorum_catalog::keys::USER_KEYS_END;
use kvorum_catalog::{Error, NamespaceId, Result, ShardRange};
use kvorum_engine::{Cached, Direction, FoundKind, FoundVersion, Tree, View};
use kvorum_model::{Args, ErrorReply, Run, ValueType, resolve_forwarded};
use std::ops::Bound;

/// The size at which a page of elements ends.
pub(super) const PAGE_BYTES: usize = 256 << 10;

/// The number of user keys that are read ahead, and the maximum size of all their values.
const FOLLOWING_MAX: usize = 64;
const FOLLOWING_BYTES_MAX: usize = 16 << 10;

/// A request about one shard, under a lock. Keys are tree keys, and ranges exclude `high`.
#[derive(Debug, Clone, PartialEq, Hash)]
pub enum Query {
    Entry {
        key: Bytes,
        with_value: bool,
    },
    /// Returns at most `limit` elements.
    Elements {
        low: Bytes,
        high: Bytes,
        is_backward: bool,
        limit: u64,
    },
    Count {
        low: Bytes,
        high: Bytes,
    },
    /// Runs a command such as `KEYS` on all shards of the group, and skips the user keys in `hidden`.
    Keyspace {
        words: Vec<Bytes>,
        hidden: Vec<Bytes>,
        now_ms: u64,
    },
    /// Stores a piece of a new collection under the user key `owner`, and returns its version. A piece without
    /// elements begins the collection.
    Stage {
        owner: Bytes,
        elements: Vec<ElementWrite>,
    },
    /// Like `Entry` for a user key, and may also return some of the keys after it.
    Entries {
        key: Bytes,
        with_value: bool,
    },
    /// Reads a range of the collection under the user key `owner` through the leader's caches and indexes.
    Members {
        owner: Bytes,
        low: Bytes,
        high: Bytes,
        read: MemberRead,
    },
}
fields!(enum Query {
    1 => Entry { key, with_value },
    2 => Elements { low, high, is_backward, limit },
    3 => Count { low, high },
    4 => Keyspace { words, hidden, now_ms },
    5 => Stage { owner, elements },
    6 => Entries { key, with_value },
    7 => Members { owner, low, high, read },
});

/// What is wanted of a range of elements.
#[derive(Debug, Clone, Copy, PartialEq, Hash)]
pub enum MemberRead {
    Page {
        is_backward: bool,
        limit: u64,
    },
    Count,
    /// See [`kvorum_model::Hints::anchor`].
    Anchor {
        rank: u64,
    },
}

fields!(enum MemberRead {
    1 => Page { is_backward, limit },
    2 => Count {},
    3 => Anchor { rank },
});

impl MemberRead {
    /// Returns the query that needs no index, if there is one.
    pub(super) fn without_index(self, low: Bytes, high: Bytes) -> Option<Query> {
        match self {
            MemberRead::Page { is_backward, limit } => {
                Some(Query::Elements { low, high, is_backward, limit })
            }
            MemberRead::Count => Some(Query::Count { low, high }),
            MemberRead::Anchor { .. } => None,
        }
    }
}

/// The answer to a [`Query`].
#[derive(Debug, Clone, PartialEq)]
pub enum QueryResult {
    Entry {
        entry: StoredEntry,
    },
    Elements {
        entries: Vec<(Bytes, Bytes)>,
        is_complete: bool,
    },
    Number {
        number: u64,
    },
    /// `number` is a count or a cursor, and `expired` the latest expiry time of the keys that were skipped.
    Keyspace {
        number: u64,
        keys: Vec<Bytes>,
        expired: Option<u64>,
    },
    Entries {
        entry: StoredEntry,
        following: Vec<(Bytes, StoredEntry)>,
    },
    Anchor {
        anchor: Option<(Bytes, u64)>,
    },
}
fields!(enum QueryResult {
    1 => Entry { entry },
    2 => Elements { entries, is_complete },
    3 => Number { number },
    4 => Keyspace { number, keys, expired },
    5 => Entries { entry, following },
    6 => Anchor { anchor },
});

/// The newest state of a key in its tree.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StoredEntry {
    /// Whether the key has a value, which may have expired.
    pub exists: bool,
    /// The version of the value. Without one, no later item has written the key.
    pub version: u64,
    pub expires_at: Option<u64>,
    pub value_type: ValueType,
    /// `None` if the value was not read.
    pub value: Option<Bytes>,
}
fields!(struct StoredEntry { exists, version, expires_at, value_type, value });

/// A shard's tree on the leader.
pub struct LockedTree<'t> {
    pub tree: &'t Tree,
    /// The newest state, or one of the past.
    pub view: View<'t>,
    /// The version up to which deletes may have left no tombstone.
    pub without_tombstones: u64,
}

impl LockedTree<'_> {
    /// Returns the entry of a key with its value, if both are in memory.
    pub fn cached_entry(&self, key: &[u8]) -> Option<StoredEntry> {
        let Ok(Cached::Ready(found)) = self.tree.get_cached(key, &self.view) else { return None };
        Some(self.describe(found.as_ref().map(version_of), found.map(|found| found.value)))
    }

    /// Answers a query, or returns `None` if it is not one that only reads this tree. Blocks. The leader's indexes of
    /// sorted sets are not used here, so `Members` is answered by a plain scan, and finds no anchor (an indexed member
    /// near a rank).
    pub fn answer(&self, query: &Query) -> Option<Result<QueryResult>> {
        Some(match query {
            Query::Entry { key, with_value } => {
                self.entry(key, *with_value).map(|entry| QueryResult::Entry { entry })
            }
            Query::Elements { low, high, is_backward, limit } => {
                self.elements(low, high, *is_backward, *limit)
            }
            Query::Count { low, high } => self.count(low, high).map(|number| QueryResult::Number { number }),
            Query::Entries { key, with_value } => self.entries(key, *with_value),
            Query::Members { low, high, read, .. } => match read.without_index(low.clone(), high.clone()) {
                Some(query) => self.answer(&query)?,
                None => Ok(QueryResult::Anchor { anchor: None }),
            },
            Query::Keyspace { .. } | Query::Stage { .. } => return None,
        })
    }

    fn entry(&self, key: &[u8], with_value: bool) -> Result<StoredEntry> {
        if !with_value {
            return Ok(self.describe(self.tree.version_of(key, &self.view)?, None));
        }
        let found = self.tree.get(key, &self.view)?;
        Ok(self.describe(found.as_ref().map(version_of), found.map(|found| found.value)))
    }

    /// Reads the user key `key`, and reads ahead the keys after it, including deleted ones. Their values are included
    /// only if they are in memory and fit into `FOLLOWING_BYTES_MAX` together.
    fn entries(&self, key: &[u8], with_value: bool) -> Result<QueryResult> {
        let bounds = (Bound::Excluded(key), Bound::Excluded(USER_KEYS_END));
        let mut following = Vec::new();
        // Tombstones count towards the limit, so that a long run of them is not crossed for each key.
        let range = self.tree.range(bounds, &self.view, Direction::Forward)?.with_tombstones().keys_only();

        let mut room = FOLLOWING_BYTES_MAX;
        for next in range.take(FOLLOWING_MAX) {
            let (key, _) = next?;
            let mut entry = match self.cached_entry(&key) {
                Some(entry) => entry,
                None => self.describe(self.tree.version_of(&key, &self.view)?, None),
            };
            entry.value.take_if(|value| value.len() > room);
            room -= entry.value.as_ref().map_or(0, Bytes::len);
            following.push((key, entry));
        }
        Ok(QueryResult::Entries { entry: self.entry(key, with_value)?, following })
    }

    /// Converts the result of a lookup to a `StoredEntry`. An absent key gets the highest version at which it may have
    /// been deleted, because its tombstone may be gone.
    fn describe(&self, found: Option<FoundVersion>, value: Option<Bytes>) -> StoredEntry {
        if let Some(FoundVersion { kind: FoundKind::Value, version, expires_at, tag, .. }) = found {
            let value_type = ValueType::from_tag(tag);
            return StoredEntry { exists: true, version, expires_at, value_type, value };
        }

        // The watermark is read after the key, because it rises before a tombstone is dropped.
        let unknown = self.tree.dropped_tombstones().max(self.without_tombstones);
        StoredEntry { version: found.map_or(0, |found| found.version).max(unknown), ..StoredEntry::default() }
    }

    /// Reads a page of the tree keys in `low..high`, which ends at `limit` entries or at `PAGE_BYTES`.
    fn elements(&self, low: &[u8], high: &[u8], is_backward: bool, limit: u64) -> Result<QueryResult> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in self.tree.range(low..high, &self.view, direction(is_backward))? {
            let (key, found) = entry?;
            bytes += key.len() + found.value.len();
            entries.push((key, found.value));
            if entries.len() as u64 >= limit || bytes >= PAGE_BYTES {
                return Ok(QueryResult::Elements { entries, is_complete: false });
            }
        }
        Ok(QueryResult::Elements { entries, is_complete: true })
    }

    fn count(&self, low: &[u8], high: &[u8]) -> Result<u64> {
        let mut keys = self.tree.range(low..high, &self.view, Direction::Forward)?.keys_only();
        Ok(keys.try_fold(0, |count, entry| entry.map(|_| count + 1))?)
    }
}

/// Answers [`Query::Keyspace`] from the newest state, or from `past`. Blocks. `past` has the state of the shards at an
/// earlier point of their history. `words` are those of a command such as `KEYS`, which skips the keys in `hidden`.
/// The result's `number` is the cursor of `SCAN` or the count of `DBSIZE`.
pub fn scan_group(
    local: &LocalStore,
    namespace: NamespaceId,
    shards: ShardRange,
    words: &[Bytes],
    hidden: &[Bytes],
    now_ms: u64,
    past: Option<&PastTrees<'_>>,
) -> Result<QueryResult> {
    let invalid = |error: ErrorReply| Error::Invalid(error.text().to_owned());
    let words: Vec<&[u8]> = words.iter().map(Bytes::as_ref).collect();
    let args = Args::new(&words);
    let spec = resolve_forwarded(args).map_err(invalid)?;
    let Run::Keyspace(kind) = spec.run else { return Err(invalid(ErrorReply::syntax())) };
    let mut command =
        KeyspaceCommand::parse(local, kind, &Request { namespace, spec, args }, now_ms).map_err(invalid)?;
    command.group = Some(shards);

    let hidden = hidden.iter().map(|key| key.to_vec()).collect();
    let result = command.read(local, &local.store.snapshot(), &hidden, past)?;
    let (number, keys) = match result.answer {
        Answer::Page(cursor, keys) => (cursor, keys),
        Answer::Keys(keys) => (0, keys),
        Answer::Count(count) => (count, Vec::new()),
        Answer::Random(key) => (0, key.into_iter().collect()),
    };
    Ok(QueryResult::Keyspace { number, keys, expired: result.expired })
}
