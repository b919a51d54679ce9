//! Lists the changes of a namespace or of one key.

use super::calls::ATTEMPTS_MAX;
use super::calls::{ANY_AGE, unexpected};
use super::pages::{ChangeOptions, ChangePage, FeedRequest, PAGE_BYTES, ReplyMemory};
use super::points::HistoryPoint;
use crate::node::Node;
use crate::route::wire::hindrance::Hindrance;
use bytes::Bytes;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::tasks::{Boxed, first};
use kvorum_catalog::{Error, NamespaceId, ShardRange};
use kvorum_execute::Request;
use kvorum_execute::history::{HistoryReply, HistoryRequest, HistoryWork, PastMoment};
use kvorum_history::{Change, FeedPage, FeedQuery, Position, Stamp};
use kvorum_model::{Args, Code, ErrorReply, Reply, ValueType, resolve};

/// The least share of a page that each group may fill, in bytes.
const GROUP_BYTES_MIN: usize = 16 << 10;

/// How far the cursor of an idle namespace may lag. If it stayed at the last change, it would leave the history with it.
const CURSOR_AGE_MS_MAX: u64 = 1_000;

/// The number of reads after which a filtered page ends although it is not full, and the most changes that one of them
/// asks for.
const FILTERED_READS_MAX: u32 = 32;
const FILTERED_COUNT_MAX: usize = 10_000;

/// The number of reads after which a page fails if locks have kept all of them from advancing. Each waits for half a
/// second.
const STALLED_READS_MAX: u32 = 10;

/// The size of a change without optional fields that is reserved for it.
const PLAIN_CHANGE_BYTES: usize = 256;

fn common_prefix(prefixes: &[Bytes]) -> Bytes {
    let shorten = |common: Bytes, next: Bytes| {
        let length = common.iter().zip(&next).take_while(|(one, other)| one == other).count();
        common.slice(..length)
    };
    prefixes.iter().cloned().reduce(shorten).unwrap_or_default()
}

fn expected_bytes(options: ChangeOptions) -> usize {
    if options.fields.values || options.fields.elements {
        PAGE_BYTES
    } else {
        (options.count * PLAIN_CHANGE_BYTES).min(PAGE_BYTES)
    }
}

/// Returns whether the groups need not be asked. They have closed the stamp of a cursor when it was issued.
fn is_caught_up(from: HistoryPoint, present: Position) -> bool {
    from == HistoryPoint::Position(present)
}

impl Node {
    /// Returns the next changes after `from`. There may be none even though the page ends before the present. A read
    /// from the oldest point is tried again a few times if that point leaves the history meanwhile.
    pub async fn changes(
        &self,
        request: FeedRequest<'_>,
        from: HistoryPoint,
        memory: &mut impl ReplyMemory,
    ) -> Result<ChangePage, ErrorReply> {
        // The beginning of the history can move between the steps of an attempt.
        let mut attempts_left = if from == HistoryPoint::Oldest { ATTEMPTS_MAX } else { 1 };
        loop {
            attempts_left -= 1;
            match self.try_changes(request, from, memory).await {
                Err(error) if error.code() == Code::HistoryGone && attempts_left > 0 => {}
                page => return page,
            }
        }
    }

    /// Makes one attempt at the page of changes after `from`. It reads repeatedly if a filter hides changes or a
    /// transaction is incomplete, until the page is full, reaches the present, or has taken too many reads. Fails with
    /// `TRYAGAIN` if locks keep it from advancing.
    async fn try_changes(
        &self,
        request: FeedRequest<'_>,
        from: HistoryPoint,
        memory: &mut impl ReplyMemory,
    ) -> Result<ChangePage, ErrorReply> {
        let FeedRequest { namespace, prefixes, options, .. } = request;
        let (after, present) = self.feed_range(namespace, from).await?;
        let mut query = options.query(prefixes);
        if is_caught_up(from, present) {
            return Ok(ChangePage::caught_up(after));
        }

        let mut collected = FeedPage { changes: Vec::new(), end: after };
        for reads in 1.. {
            let collected_bytes: usize = collected.changes.iter().map(Change::bytes).sum();
            memory.reserve(collected_bytes + expected_bytes(options)).await;

            let page = self.read_feed(namespace, collected.end, present, prefixes, &query).await?;

            // A transaction across groups keeps the next stamps open. A page that ends at `after` would tell the client
            // that it has caught up, and an earlier end would make a cursor for the present miss acknowledged writes.
            let is_stalled = page.end <= after && page.end < present;
            if is_stalled && reads < STALLED_READS_MAX {
                continue;
            }
            if is_stalled {
                return Err(Error::TryAgain(Hindrance::Locked.to_string()).error_reply());
            }

            let is_over = page.end == present || page.end <= collected.end;
            collected.changes.extend(page.changes.into_iter().filter(|change| request.shows(change)));
            collected.end = page.end;

            // Give up on filling the page after many reads, but only if the cursor has passed the end of a commit.
            let is_long = reads >= FILTERED_READS_MAX && Position::end_of(collected.end.completed()) > after;
            let has_enough = request.is_visible.is_none() || is_long || options.is_full(&collected.changes);
            if is_over || (has_enough && !options.lacks_transaction_end(&collected)) {
                break;
            }

            // Ask for more each time, so that a long run of hidden changes or a large transaction takes few reads.
            query.count = (query.count * 2).min(FILTERED_COUNT_MAX as u64);
        }

        self.fill_in_long_values(namespace, request.cut(collected, after, present), options, memory).await
    }

    /// Returns the position of `from` in the namespace's change feed, and the position at which the feed ends now.
    pub(super) async fn feed_range(
        &self,
        namespace: NamespaceId,
        from: HistoryPoint,
    ) -> Result<(Position, Position), ErrorReply> {
        let max_age_ms = if from == HistoryPoint::Now { 0 } else { CURSOR_AGE_MS_MAX };
        let extent =
            self.extent(namespace, ShardRange::all_of(namespace), Stamp::default(), max_age_ms).await?;
        Ok((from.within(extent)?, Position::end_of(extent.clock)))
    }

    /// Reads a page from each group, and merges them up to the position that all have reached. The page has changes
    /// after the position `after`, and ends at `present` at the latest.
    pub(super) async fn read_feed(
        &self,
        namespace: NamespaceId,
        after: Position,
        present: Position,
        prefixes: &[Bytes],
        query: &FeedQuery,
    ) -> Result<FeedPage, ErrorReply> {
        let work = |groups: usize| {
            let bytes_max = (query.bytes_max / groups.max(1) as u64).max(GROUP_BYTES_MIN as u64);
            HistoryWork::Feed {
                after,
                prefix: common_prefix(prefixes),
                query: FeedQuery { bytes_max, ..query.clone() },
            }
        };

        let mut changes = Vec::new();
        let mut end = present;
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
    pub fn await_changes(
        &self,
        namespace: NamespaceId,
        position: Position,
    ) -> Boxed<'_, Result<(), ErrorReply>> {
        Box::pin(async move {
            let wait = |shards| -> Boxed<'_, _> {
                let request =
                    HistoryRequest { shards, stamp: position.completed(), work: HistoryWork::Await };
                Box::pin(self.ask_history(namespace, request))
            };
            let waits = self.history_groups(ShardRange::all_of(namespace)).into_iter().map(wait).collect();
            first(waits).await.map(drop)
        })
    }

    /// Returns the last changes of a key, or those before a position, newest first. The page is marked as shortened if
    /// the size limit has ended it before `options.count` changes, and the key may have older ones.
    pub async fn changes_of(
        &self,
        namespace: NamespaceId,
        key: &[u8],
        before: Option<Position>,
        options: ChangeOptions,
        memory: &mut impl ReplyMemory,
    ) -> Result<ChangePage, ErrorReply> {
        let shards = shard_of(namespace, key).into();
        let extent = self.extent(namespace, shards, Stamp::default(), ANY_AGE).await?;
        let query = options.query(&[]);
        let empty = ChangePage::caught_up(Position::end_of(extent.clock));
        // Nothing precedes the value that the key had when the history began.
        if before.is_some_and(Position::is_initial_value) {
            return Ok(empty);
        }

        let last_stamp = before.map_or(extent.clock, |before| before.stamp.previous().min(extent.clock));
        let work = |_| HistoryWork::Versions { key: Bytes::copy_from_slice(key), query: query.clone() };
        memory.reserve(expected_bytes(options)).await;
        let Some(HistoryReply::Versions { mut changes }) =
            self.ask_groups(namespace, shards, last_stamp, work).await?.pop()
        else {
            return Err(unexpected());
        };

        changes.truncate(options.count_to_reach(&changes, PAGE_BYTES));
        let is_shortened = changes.len() < options.count
            && options.is_full(&changes)
            && changes.last().is_some_and(|last| !last.position.is_initial_value());
        let page = ChangePage { changes, is_shortened, ..empty };
        self.fill_in_long_values(namespace, page, options, memory).await
    }

    /// Reserves the memory for a page, and adds the values that were too long to come with their changes, if
    /// `options` ask for values.
    pub(super) async fn fill_in_long_values(
        &self,
        namespace: NamespaceId,
        mut page: ChangePage,
        options: ChangeOptions,
        memory: &mut impl ReplyMemory,
    ) -> Result<ChangePage, ErrorReply> {
        memory.reserve(options.bytes(&page.changes)).await;
        for change in page.changes.iter_mut().filter(|change| options.lacks_value(change)) {
            change.value = self.long_value(namespace, change).await?;
        }
        Ok(page)
    }

    /// Reads the value that a change has written, which was too long to come with it, from the state at that change.
    async fn long_value(&self, namespace: NamespaceId, change: &Change) -> Result<Option<Bytes>, ErrorReply> {
        let command: &[u8] = if change.value_type == ValueType::Json { b"JSON.GET" } else { b"GET" };
        let words = [command, change.key.as_deref().unwrap_or_default()];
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
