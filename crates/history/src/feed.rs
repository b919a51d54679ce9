//! Lists the changes of several shards in the order of their positions. All functions block.

use crate::difference::Versions;
use crate::past::{Records, Segment, ShardHistory};
use crate::record::Commit;
use crate::record::Record;
use crate::stamp::{Position, Stamp};
use crate::stored::record_of;
use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::keys::with_user_key;
use kvorum_engine::Found;
use kvorum_engine::{FoundKind, FoundVersion, Version, View};
use kvorum_model::{Difference, Edit, ValueType, incarnation_of_value, is_internal_key, string_bytes};
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The number of changes that one page examines, including those that its prefix excludes.
const EXAMINED_MAX: usize = 100_000;
/// The size of a change apart from its key and value, in bytes.
const CHANGE_BYTES: usize = 128;
/// The largest change of one key that is described as elements, and as a patch.
const ELEMENTS_BYTES_MAX: usize = 1 << 20;
const PATCH_BYTES_MAX: usize = 4 << 20;
/// The limit for a patch of an existing collection is higher, because reading that whole may cost far more.
const UPDATE_BYTES_MAX: usize = 16 << 20;

/// What has happened to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// The key has a new value or expiry time.
    Write,
    /// The key was deleted.
    Delete,
    /// All keys of the namespace were deleted.
    Flush,
}

/// The net result of one commit for one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The change's place in the feed.
    pub position: Position,
    /// What has happened.
    pub kind: ChangeKind,
    /// The key. A flush in the feed has none.
    pub key: Option<Bytes>,
    /// The key's version after the change.
    pub version: Version,
    /// The engine's tag of the written value, which encodes its Redis type.
    pub value_type: ValueType,
    /// The expiry time of the written value, in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// The written value or the patch, if it was asked for and is not too large.
    pub value: Option<Bytes>,
    /// What the query has [asked for](Wanted) besides.
    pub details: Details,
}

/// The parts of a change that a query must ask for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Details {
    /// Whether the change has only removed what had expired.
    pub is_expiry: bool,
    /// The length of a string that was left out.
    pub value_bytes: Option<u64>,
    /// The commands that repeat the change of a collection.
    pub edits: Option<Vec<Edit>>,
}

/// The further conditions of a query, and the details that it asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wanted {
    /// If there are any, a key must also begin with one of these prefixes.
    pub prefixes: Vec<Bytes>,
    /// Whether [`Details::is_expiry`] is determined.
    pub cause: bool,
    /// Whether [`Details::edits`] is determined.
    pub edits: bool,
    /// Whether the value of each change is its patch.
    pub patches: bool,
}

impl Change {
    /// Returns whether the change has written a value that the feed returns whole: a string or a JSON document.
    pub fn has_value(&self) -> bool {
        self.kind == ChangeKind::Write
            && matches!(self.value_type, ValueType::String | ValueType::PagedString | ValueType::Json)
    }

    /// Returns the approximate size in bytes.
    pub fn bytes(&self) -> usize {
        let words = self.details.edits.iter().flatten().flatten();
        let edits_bytes = words.map(|word| word.len() + size_of::<Bytes>()).sum::<usize>();
        let content_bytes = [&self.key, &self.value].into_iter().flatten().map(Bytes::len).sum::<usize>();
        CHANGE_BYTES + edits_bytes + content_bytes
    }

    pub(crate) fn flush(position: Position, version: Version) -> Change {
        Change {
            position,
            kind: ChangeKind::Flush,
            key: None,
            version,
            value_type: ValueType::String,
            expires_at: None,
            value: None,
            details: Details::default(),
        }
    }
}

/// The size and content of a page of changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedQuery {
    /// The maximum number of changes.
    pub count: u64,
    /// The size at which the page ends, in bytes. A value that is larger by itself is left out.
    pub bytes_max: u64,
    /// `None` to return no values. Releases before 0.6.0 return only the values of this type.
    pub values_of: Option<ValueType>,
    /// Further conditions and details.
    pub wanted: Wanted,
}

impl FeedQuery {
    fn selects(&self, key: &[u8]) -> bool {
        let prefixes = &self.wanted.prefixes;
        !is_internal_key(key)
            && (prefixes.is_empty() || prefixes.iter().any(|prefix| key.starts_with(prefix)))
    }

    pub(crate) fn is_full(&self, count: usize, bytes: usize) -> bool {
        count as u64 >= self.count || bytes as u64 >= self.bytes_max
    }
}

/// Consecutive changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedPage {
    /// The changes, oldest first.
    pub changes: Vec<Change>,
    /// The position up to which no change is missing.
    pub end: Position,
}

/// Returns the changes after the position `after` and up to the closed stamp `upto` whose keys begin with `prefix`. Each
/// shard comes with its index. The page ends early at the limits of `query`, or after examining `EXAMINED_MAX` changes,
/// so it can be empty although more follow. A stamp is a place in the order of commits, and is closed once all commits
/// up to it are stored. The shards are merged in the order of positions.
pub fn feed(
    shards: &[(u16, ShardHistory<'_>)],
    after: Position,
    upto: Stamp,
    prefix: &[u8],
    query: &FeedQuery,
) -> Result<FeedPage> {
    let mut sources = Vec::with_capacity(shards.len());
    let mut heads = BinaryHeap::new();
    for (source_index, (index, history)) in shards.iter().enumerate() {
        let mut source = ShardFeed::new(*index, *history, after, upto)?;
        if let Some(head) = source.next()? {
            heads.push(Reverse((head, source_index)));
        }
        sources.push(source);
    }

    let mut changes = Vec::new();
    let mut bytes = 0;
    let mut examined = 0;
    while let Some(Reverse((Listed { position, versions, key }, source_index))) = heads.pop() {
        let source = &mut sources[source_index];

        let change = match key {
            None => Some(Change::flush(position, versions.op)),
            Some(key) if key.starts_with(prefix) && query.selects(&key) => {
                let view = View::at(versions.op).of(source.history.snapshot);
                Some(source.history.describe(position, &key, &view, Some(versions), query)?)
            }
            Some(_) => None,
        };

        bytes += change.as_ref().map_or(0, Change::bytes);
        changes.extend(change);
        examined += 1;

        if let Some(head) = source.next()? {
            heads.push(Reverse((head, source_index)));
        }
        if !heads.is_empty() && (query.is_full(changes.len(), bytes) || examined >= EXAMINED_MAX) {
            return Ok(FeedPage { changes, end: position });
        }
    }

    Ok(FeedPage { changes, end: Position::end_of(upto).max(after) })
}

impl ShardHistory<'_> {
    pub(crate) fn entry(&self, key: &[u8], view: &View<'_>) -> Result<Option<FoundVersion>> {
        Ok(with_user_key(key, |key| self.whole_tree().version_of(key, view))?)
    }

    /// Describes the change that has left `key` as `view` shows it. `versions` are those of its commit, if known. `query`
    /// selects what is included: a patch, the value of a string or a document, and the cause and the edits of other changes. With a
    /// patch, even a deletion has the kind `Write`. A patch repeats the change on a standby's stored data, and edits
    /// are the commands that repeat it.
    pub(crate) fn describe(
        &self,
        position: Position,
        key: &[u8],
        view: &View<'_>,
        versions: Option<Versions>,
        query: &FeedQuery,
    ) -> Result<Change> {
        // Copy the key and value, because slices would keep whole table blocks in memory.
        // The change counts as a deletion until a value is found. `Change::flush` only supplies the other fields.
        let mut change = Change {
            kind: ChangeKind::Delete,
            key: Some(Bytes::copy_from_slice(key)),
            ..Change::flush(position, view.at)
        };

        let read = || {
            let found = with_user_key(key, |key| self.whole_tree().get(key, view))?;
            Result::<_>::Ok(found.filter(Found::is_value).map(record_of))
        };

        let wanted = &query.wanted;
        if wanted.patches
            && let Some(versions) = versions
        {
            return Ok(Change {
                kind: ChangeKind::Write,
                value: self.patch(key, read()?, versions)?,
                ..change
            });
        }

        match self.entry(key, view)? {
            Some(FoundVersion { kind: FoundKind::Value, version, expires_at, tag, .. }) => {
                let value_type = ValueType::from_tag(tag);
                change = Change { kind: ChangeKind::Write, version, value_type, expires_at, ..change };
            }
            found => change.version = found.map_or(view.at, |found| found.version),
        }

        if change.has_value() {
            if query.values_of.is_some()
                && let Some(record) = read()?
            {
                let length = string_bytes(&record.value, record.value_type);
                if record.value_type != ValueType::PagedString && length <= query.bytes_max {
                    change.value = Some(Bytes::copy_from_slice(&record.value));
                } else {
                    change.details.value_bytes = Some(length);
                }
            }
        } else if let Some(versions) = versions
            && (wanted.cause || wanted.edits)
            && let Some(difference) =
                self.difference(key, read()?, versions, ELEMENTS_BYTES_MAX, ELEMENTS_BYTES_MAX)?
        {
            let now_ms = position.stamp.time_ms();
            change.details.is_expiry = difference.is_expiry(now_ms);
            if wanted.edits {
                change.details.edits = difference.to_edits(now_ms);
            }
        }

        Ok(change)
    }

    /// Returns the patch that repeats the change of `key`, or `None` if it is too large or was not recorded. `new` is the
    /// key's record after the commit, or `None` for a deletion. Only a collection with separately stored elements (one
    /// with an incarnation) is compared with its earlier state. Any other patch is just the new record.
    fn patch(
        &self,
        key: &[u8],
        new: Option<kvorum_model::Record>,
        versions: Versions,
    ) -> Result<Option<Bytes>> {
        let difference = match &new {
            Some(record) if record.value.len() > PATCH_BYTES_MAX => None,
            Some(record) if incarnation_of_value(record.value_type, &record.value).is_some() => {
                self.difference(key, new, versions, PATCH_BYTES_MAX, UPDATE_BYTES_MAX)?
            }
            _ => Some(Difference { new, ..Difference::default() }),
        };
        Ok(difference.map(|difference| difference.to_patch()))
    }
}

/// A change as its record lists it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Listed {
    pub(crate) position: Position,
    pub(crate) versions: Versions,
    /// `None` for a flush.
    pub(crate) key: Option<Bytes>,
}

/// The changes of one shard within a range of positions.
pub(crate) struct ShardFeed<'s> {
    history: ShardHistory<'s>,
    after: Position,
    /// The records that are read have stamps above `from` and up to `upto`.
    from: Stamp,
    upto: Stamp,
    /// The parts of the history between flushes that have not been read yet. The oldest is at the end.
    segments: Vec<Segment>,
    records: Option<Records>,
    record: Option<Record>,
    /// The position of the last key that was read.
    last: Position,
    /// The last commit that began with a flush. Only the first part of its record says so.
    flushed_in: Option<Version>,
}

impl<'s> ShardFeed<'s> {
    /// Starts reading the changes of the shard with the index `shard` after the position `after`, up to the stamp `upto`.
    pub(crate) fn new(shard: u16, history: ShardHistory<'s>, after: Position, upto: Stamp) -> Result<Self> {
        // Within one stamp, positions are ordered by shard, so only lower shards are done with `after.stamp`.
        let from = if shard < after.shard { after.stamp } else { after.stamp.previous() };
        let segments = history.segments(from, upto)?;
        let last = Position { stamp: from, shard, index: 0 };
        Ok(ShardFeed {
            history,
            after,
            from,
            upto,
            segments,
            records: None,
            record: None,
            last,
            flushed_in: None,
        })
    }

    pub(crate) fn next(&mut self) -> Result<Option<Listed>> {
        loop {
            match self.next_of_any_position()? {
                Some(listed) if listed.position <= self.after => {}
                listed => return Ok(listed),
            }
        }
    }

    /// Returns the shard's next changed key or flush with its position, or `None` at the end of the range. Unlike `next`,
    /// it does not skip the changes up to the starting position.
    fn next_of_any_position(&mut self) -> Result<Option<Listed>> {
        loop {
            if let Some(record) = &mut self.record
                && let Some(key) = record.next_key()?
            {
                self.last.index += 1;
                let Commit { op, before, .. } = record.commit;
                // A commit that began with a flush has no earlier state to compare with.
                let versions = Versions { before: (self.flushed_in != Some(op)).then_some(before), op };
                return Ok(Some(Listed { position: self.last, versions, key: Some(key) }));
            }

            self.record = self.next_record()?;
            let Some(Record { commit, is_flushed, .. }) = &self.record else { return Ok(None) };
            if commit.stamp != self.last.stamp {
                self.last = Position { stamp: commit.stamp, index: 0, ..self.last };
            }

            if *is_flushed {
                self.flushed_in = Some(commit.op);
            }

            // A flush covers all shards of the namespace under one stamp, so the first shard reports it for all.
            if *is_flushed && self.last.shard == 0 {
                return Ok(Some(Listed {
                    position: self.last,
                    versions: Versions { before: None, op: commit.op },
                    key: None,
                }));
            }
        }
    }

    /// Returns the next change record of the range. It continues in the next newer segment (a part of the history between
    /// two flushes) when one ends.
    fn next_record(&mut self) -> Result<Option<Record>> {
        loop {
            if let Some(record) = self.records.as_mut().and_then(Iterator::next) {
                return record.map(Some);
            }
            let Some(segment) = self.segments.pop() else { return Ok(None) };
            self.records = Some(self.history.records(segment, self.from, self.upto)?);
        }
    }
}
