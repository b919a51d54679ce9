//! Lists the changes of several shards in the order of their positions. All functions block.

use crate::past::{Records, Segment, ShardHistory};
use crate::record::Record;
use crate::stamp::{Position, Stamp};
use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::keys::with_user_key;
use kvorum_engine::{FoundKind, FoundVersion, Version, View};
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The number of changes that one page examines, including those that its prefix excludes.
const EXAMINED_MAX: usize = 100_000;
/// The size of a change apart from its key and value, in bytes.
const CHANGE_BYTES: usize = 128;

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
    pub tag: u8,
    /// The expiry time of the written value, in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// The written value, if it was asked for.
    pub value: Option<Bytes>,
}

impl Change {
    /// Returns the approximate size in bytes.
    pub fn bytes(&self) -> usize {
        CHANGE_BYTES + [&self.key, &self.value].into_iter().flatten().map(Bytes::len).sum::<usize>()
    }

    pub(crate) fn flush(position: Position, version: Version) -> Change {
        Change {
            position,
            kind: ChangeKind::Flush,
            key: None,
            version,
            tag: 0,
            expires_at: None,
            value: None,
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
    /// The tag of the values that are returned with their changes, or `None` to return no values.
    pub value_tag: Option<u8>,
}

impl FeedQuery {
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

/// Returns the changes after the position `after` and up to the closed stamp `upto` whose keys begin with `prefix`.
/// Each shard comes with its index.
pub fn feed(
    shards: &[(u16, ShardHistory<'_>)],
    after: Position,
    upto: Stamp,
    prefix: &[u8],
    query: &FeedQuery,
) -> Result<FeedPage> {
    let (mut sources, mut heads) = (Vec::with_capacity(shards.len()), BinaryHeap::new());
    for (at, (index, history)) in shards.iter().enumerate() {
        let mut source = ShardFeed::new(*index, *history, after, upto)?;
        heads.extend(source.next()?.map(|head| Reverse((head, at))));
        sources.push(source);
    }
    let (mut changes, mut bytes, mut examined) = (Vec::new(), 0, 0);
    while let Some(Reverse((Listed { position, op, key }, at))) = heads.pop() {
        let source = &mut sources[at];
        let change = match key {
            None => Some(Change::flush(position, op)),
            Some(key) if key.starts_with(prefix) => {
                let view = View::at(op).of(source.history.snapshot);
                Some(source.history.describe(position, &key, &view, query)?)
            }
            Some(_) => None,
        };
        bytes += change.as_ref().map_or(0, Change::bytes);
        changes.extend(change);
        examined += 1;
        heads.extend(source.next()?.map(|head| Reverse((head, at))));
        if !heads.is_empty() && (query.is_full(changes.len(), bytes) || examined >= EXAMINED_MAX) {
            return Ok(FeedPage { changes, end: position });
        }
    }
    Ok(FeedPage { changes, end: Position::end_of(upto).max(after) })
}

impl ShardHistory<'_> {
    pub(crate) fn entry(&self, key: &[u8], view: &View<'_>) -> Result<Option<FoundVersion>> {
        Ok(with_user_key(key, |key| self.tree.version_of(key, view))?)
    }

    /// Describes the change that has left `key` as `view` shows it.
    pub(crate) fn describe(
        &self,
        position: Position,
        key: &[u8],
        view: &View<'_>,
        query: &FeedQuery,
    ) -> Result<Change> {
        // Copy the key and value, because slices would keep whole table blocks in memory.
        let (found, own_key) = (self.entry(key, view)?, Some(Bytes::copy_from_slice(key)));
        let Some(FoundVersion { kind: FoundKind::Value, version, expires_at, tag, .. }) = found else {
            let version = found.map_or(view.at, |found| found.version);
            return Ok(Change { kind: ChangeKind::Delete, key: own_key, ..Change::flush(position, version) });
        };
        let mut value = None;
        if query.value_tag == Some(tag) {
            let found = with_user_key(key, |key| self.tree.get(key, view))?;
            let found = found.filter(|found| found.value.len() as u64 <= query.bytes_max);
            value = found.map(|found| Bytes::copy_from_slice(&found.value));
        }
        Ok(Change { position, kind: ChangeKind::Write, key: own_key, version, tag, expires_at, value })
    }
}

/// A change as its record lists it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Listed {
    pub(crate) position: Position,
    op: Version,
    /// `None` for a flush.
    pub(crate) key: Option<Bytes>,
}

/// The changes of one shard within a range of positions.
pub(crate) struct ShardFeed<'s> {
    history: ShardHistory<'s>,
    after: Position,
    stamps: (Stamp, Stamp),
    /// The parts of the history between flushes that have not been read yet. The oldest is at the end.
    segments: Vec<Segment>,
    records: Option<Records>,
    record: Option<Record>,
    /// The position of the last key that was read.
    last: Position,
}

impl<'s> ShardFeed<'s> {
    pub(crate) fn new(shard: u16, history: ShardHistory<'s>, after: Position, upto: Stamp) -> Result<Self> {
        let from = if shard < after.shard { after.stamp } else { after.stamp.previous() };
        let (segments, last) = (history.segments(from)?, Position { stamp: from, shard, index: 0 });
        Ok(ShardFeed { history, after, stamps: (from, upto), segments, records: None, record: None, last })
    }

    pub(crate) fn next(&mut self) -> Result<Option<Listed>> {
        loop {
            match self.next_of_any_position()? {
                Some(listed) if listed.position <= self.after => {}
                listed => return Ok(listed),
            }
        }
    }

    fn next_of_any_position(&mut self) -> Result<Option<Listed>> {
        loop {
            if let Some(record) = &mut self.record
                && let Some(key) = record.next_key()?
            {
                self.last.index += 1;
                return Ok(Some(Listed { position: self.last, op: record.commit.op, key: Some(key) }));
            }
            self.record = self.next_record()?;
            let Some(Record { commit, is_flushed, .. }) = &self.record else { return Ok(None) };
            if commit.stamp != self.last.stamp {
                self.last = Position { stamp: commit.stamp, index: 0, ..self.last };
            }
            // A flush covers all shards of the namespace under one stamp, so the first shard reports it for all.
            if *is_flushed && self.last.shard == 0 {
                return Ok(Some(Listed { position: self.last, op: commit.op, key: None }));
            }
        }
    }

    fn next_record(&mut self) -> Result<Option<Record>> {
        loop {
            if let Some(record) = self.records.as_mut().and_then(Iterator::next) {
                return record.map(Some);
            }
            let Some(segment) = self.segments.pop() else { return Ok(None) };
            self.records = Some(self.history.records(segment, self.stamps.0, self.stamps.1)?);
        }
    }
}
