//! Lists the changes of a namespace or of one key.

use super::calls::{ANY_AGE, unexpected};
use super::points::HistoryPoint;
use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::tasks::{Boxed, first};
use kvorum_catalog::{NamespaceId, ShardRange};
use kvorum_execute::{HistoryReply, HistoryRequest, HistoryWork, PastMoment, Request};
use kvorum_history::{Change, ChangeKind, FeedPage, FeedQuery, Position, Stamp};
use kvorum_model::{Args, ErrorReply, Reply, TAG_PAGED, TAG_STRING, resolve};

/// The size limit of a page in bytes, and the minimum share of it that each group may fill.
const PAGE_BYTES: usize = 1 << 20;
const GROUP_BYTES_MIN: usize = 16 << 10;

/// How far the cursor of an idle namespace may lag. If it stayed at the last change, it would leave the history with it.
const CURSOR_AGE_MS_MAX: u64 = 1_000;

/// The number of reads after which a filtered page ends although it is not full, and the most changes that one of them
/// asks for.
const FILTERED_READS_MAX: u32 = 32;
const FILTERED_COUNT_MAX: usize = 10_000;

/// How many changes a client wants, and in which form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeOptions {
    /// The maximum number of changes.
    pub count: usize,
    /// Whether the values of strings are included.
    pub with_values: bool,
}

impl ChangeOptions {
    fn query(self, groups: usize) -> FeedQuery {
        FeedQuery {
            count: self.count as u64,
            bytes_max: (PAGE_BYTES / groups.max(1)).max(GROUP_BYTES_MIN) as u64,
            value_tag: self.with_values.then_some(TAG_STRING),
        }
    }
}

/// Returns whether the groups need not be asked. They have closed the stamp of a cursor when it was issued.
fn is_caught_up(from: HistoryPoint, present: Position) -> bool {
    from == HistoryPoint::Position(present)
}

impl Node {
    /// Returns the next changes after `from` whose keys begin with `prefix`. There may be none even though the page
    /// ends before the present.
    pub async fn changes(
        &self,
        namespace: NamespaceId,
        from: HistoryPoint,
        prefix: &Bytes,
        options: ChangeOptions,
    ) -> Result<FeedPage, ErrorReply> {
        let (after, present) = self.feed_range(namespace, from).await?;
        if is_caught_up(from, present) {
            return Ok(FeedPage { changes: Vec::new(), end: after });
        }
        let mut page = self.read_feed(namespace, after, present, prefix, options).await?;
        if self.complete(namespace, &mut page.changes, options).await? {
            page.end = page.changes.last().map_or(after, |last| last.position);
        }
        Ok(page)
    }

    /// Like [`Node::changes`], but returns only the keys that pass `is_visible`. The page ends at one of its own changes
    /// or between two commits, so that its end reveals neither the name nor the shard of a hidden key.
    ///
    /// A page also ends after many hidden changes that begin with `prefix`. A client that may not see them must
    /// therefore not choose the prefix.
    pub async fn visible_changes(
        &self,
        namespace: NamespaceId,
        from: HistoryPoint,
        prefix: &Bytes,
        is_visible: &(impl Fn(&[u8]) -> bool + Sync),
        options: ChangeOptions,
    ) -> Result<FeedPage, ErrorReply> {
        let (after, present) = self.feed_range(namespace, from).await?;
        let (mut changes, mut end, mut each) = (Vec::new(), after, options);
        if is_caught_up(from, present) {
            return Ok(FeedPage { changes, end });
        }
        let is_full = |changes: &[Change]| {
            changes.len() >= options.count || changes.iter().map(Change::bytes).sum::<usize>() >= PAGE_BYTES
        };
        for reads in 1.. {
            let page = self.read_feed(namespace, end, present, prefix, each).await?;
            let is_over = page.end == present || page.end <= end;
            changes.extend(
                page.changes.into_iter().filter(|change| change.key.as_deref().is_none_or(is_visible)),
            );
            end = page.end;
            let is_long = reads >= FILTERED_READS_MAX && Position::end_of(end.completed()) > after;
            if is_over || is_long || is_full(&changes) {
                break;
            }
            each.count = (each.count * 2).min(FILTERED_COUNT_MAX);
        }
        let was_full = is_full(&changes);
        let is_cut = self.complete(namespace, &mut changes, options).await? || was_full;
        let last = changes.last().map_or(after, |last| last.position);
        let end = if is_cut { last } else { last.max(Position::end_of(end.completed())) };
        Ok(FeedPage { changes, end })
    }

    /// Returns the position of `from`, and that of the present.
    async fn feed_range(
        &self,
        namespace: NamespaceId,
        from: HistoryPoint,
    ) -> Result<(Position, Position), ErrorReply> {
        let max_age_ms = if from == HistoryPoint::Now { 0 } else { CURSOR_AGE_MS_MAX };
        let extent =
            self.extent(namespace, ShardRange::all_of(namespace), Stamp::default(), max_age_ms).await?;
        Ok((from.within(extent)?, Position::end_of(extent.clock)))
    }

    /// Reads a page from each group, and merges them up to the position that all have reached.
    async fn read_feed(
        &self,
        namespace: NamespaceId,
        after: Position,
        present: Position,
        prefix: &Bytes,
        options: ChangeOptions,
    ) -> Result<FeedPage, ErrorReply> {
        let work = |groups| HistoryWork::Feed { after, prefix: prefix.clone(), query: options.query(groups) };
        let (mut changes, mut end) = (Vec::new(), present);
        for reply in self.ask_groups(namespace, ShardRange::all_of(namespace), present.stamp, work).await? {
            let HistoryReply::Feed { page } = reply else { return Err(unexpected()) };
            changes.extend(page.changes);
            end = end.min(page.end);
        }
        changes.retain(|change| change.position <= end);
        changes.sort_unstable_by_key(|change| change.position);
        Ok(FeedPage { changes, end })
    }

    /// Waits until there may be a change after `position`, but for at most about a second.
    pub async fn await_changes(&self, namespace: NamespaceId, position: Position) -> Result<(), ErrorReply> {
        let wait = |shards| -> Boxed<'_, _> {
            let request = HistoryRequest { shards, stamp: position.completed(), work: HistoryWork::Await };
            Box::pin(self.ask_history(namespace, request))
        };
        first(self.history_groups(ShardRange::all_of(namespace)).into_iter().map(wait).collect())
            .await
            .map(drop)
    }

    /// Returns the last changes of a key, or those before a position, newest first.
    pub async fn changes_of(
        &self,
        namespace: NamespaceId,
        key: &[u8],
        before: Option<Position>,
        options: ChangeOptions,
    ) -> Result<Vec<Change>, ErrorReply> {
        let shards = shard_of(namespace, key).into();
        let extent = self.extent(namespace, shards, Stamp::default(), ANY_AGE).await?;
        if before.is_some_and(Position::is_initial_value) {
            return Ok(Vec::new());
        }
        let upto = before.map_or(extent.clock, |before| before.stamp.previous().min(extent.clock));
        let work = |_| HistoryWork::Versions { key: Bytes::copy_from_slice(key), query: options.query(1) };
        let Some(HistoryReply::Versions { mut changes }) =
            self.ask_groups(namespace, shards, upto, work).await?.pop()
        else {
            return Err(unexpected());
        };
        self.complete(namespace, &mut changes, options).await?;
        Ok(changes)
    }

    /// Cuts `changes` to the size of a page, and reads the values of the long strings among them. Returns whether
    /// changes were removed.
    async fn complete(
        &self,
        namespace: NamespaceId,
        changes: &mut Vec<Change>,
        options: ChangeOptions,
    ) -> Result<bool, ErrorReply> {
        let (mut count, mut bytes) = (0, 0);
        while count < options.count
            && bytes < PAGE_BYTES
            && let Some(change) = changes.get_mut(count)
        {
            let is_string = change.kind == ChangeKind::Write && matches!(change.tag, TAG_STRING | TAG_PAGED);
            if options.with_values && is_string && change.value.is_none() {
                change.value = self.long_value(namespace, change).await?;
            }
            (count, bytes) = (count + 1, bytes + change.bytes());
        }
        let is_cut = count < changes.len();
        changes.truncate(count);
        Ok(is_cut)
    }

    async fn long_value(&self, namespace: NamespaceId, change: &Change) -> Result<Option<Bytes>, ErrorReply> {
        let words = [b"GET", change.key.as_deref().unwrap_or_default()];
        let args = Args::new(&words);
        // Check expiry against the time 0, so that the value is returned however short its time to live was.
        let moment = PastMoment { namespace, stamp: change.position.stamp, time_ms: 0 };
        match self.read_past(moment, None, &[Request { namespace, spec: resolve(args)?, args }]).await.pop() {
            Some(Reply::Bulk(value)) => Ok(Some(value)),
            Some(Reply::Error(error)) => Err(error),
            _ => Ok(None),
        }
    }
}
