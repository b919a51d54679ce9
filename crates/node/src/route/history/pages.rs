//! The form and the size of the pages that clients receive.

use bytes::Bytes;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_history::{Change, FeedPage, FeedQuery, Position, Wanted};
use kvorum_model::ValueType;

/// The size at which a page ends, and the size up to which it grows in order to hold a whole transaction.
pub(super) const PAGE_BYTES: usize = 1 << 20;
const TRANSACTION_BYTES_MAX: usize = 8 << 20;
/// The assumed length of a JSON document that a leader of release 0.5.0 has left out.
const UNKNOWN_VALUE_BYTES: usize = 16 << 20;
/// The most prefixes that a query carries. Beyond that, the groups only know what they have in common.
const PREFIXES_MAX: usize = 256;

/// What a client wants to know about each change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeFields {
    /// The values of strings and JSON documents.
    pub values: bool,
    /// The changed elements of collections.
    pub elements: bool,
    /// Whether a client or expiry has caused the change.
    pub cause: bool,
}

/// How many changes a client wants, and in which form.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ChangeOptions {
    /// The maximum number of changes, which only the rest of a transaction may exceed.
    pub count: usize,
    /// The optional fields.
    pub fields: ChangeFields,
    /// Whether a page ends with the end of a transaction.
    pub transactions: bool,
}

/// Decides whether a user may see a key.
pub type KeyFilter<'f> = &'f (dyn Fn(&[u8]) -> bool + Sync);

/// The changes that a consumer wants.
#[derive(Clone, Copy)]
pub struct FeedRequest<'r> {
    /// The namespace of the feed.
    pub namespace: NamespaceId,
    /// Each key begins with one of these. Without any, `is_visible` must reject all keys.
    pub prefixes: &'r [Bytes],
    /// With this, a page ends at one of its own changes or between two commits, so that its end reveals neither the name
    /// nor the shard of a hidden key. It also ends after many hidden changes that have one of the prefixes, so a client
    /// that may not see them must not choose the prefixes.
    pub is_visible: Option<KeyFilter<'r>>,
    /// The size and form of a page.
    pub options: ChangeOptions,
}

/// The memory of a client.
pub trait ReplyMemory: Send {
    /// Waits until the reply may take `bytes` in total, and reserves them.
    fn reserve(&mut self, bytes: usize) -> impl Future<Output = ()> + Send;
}

/// For callers without a memory account.
impl ReplyMemory for () {
    async fn reserve(&mut self, _bytes: usize) {}
}

/// Changes for a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangePage {
    /// The changes.
    pub changes: Vec<Change>,
    /// The position from which the feed continues.
    pub end: Position,
    /// Whether the page reaches up to the present.
    pub is_caught_up: bool,
    /// Whether the size limit has ended the page within a transaction, or before all requested changes of a key.
    pub is_shortened: bool,
}

impl ChangePage {
    /// Returns a page without changes that reaches up to the present.
    pub fn caught_up(end: Position) -> ChangePage {
        ChangePage { changes: Vec::new(), end, is_caught_up: true, is_shortened: false }
    }

    /// Returns whether the change at `index` is the last of its transaction, if whole transactions were requested.
    pub fn ends_transaction(&self, index: usize) -> bool {
        match self.changes.get(index + 1) {
            Some(next) => !is_same_transaction(&self.changes[index], next),
            None => !self.is_shortened,
        }
    }
}

fn is_same_transaction(one: &Change, other: &Change) -> bool {
    one.position.stamp == other.position.stamp
}

impl ChangeOptions {
    /// Builds the query with which the groups are asked for changes. It lists `prefixes` only if there are several and
    /// not too many, because the request carries their common prefix anyway.
    pub(super) fn query(self, prefixes: &[Bytes]) -> FeedQuery {
        let fields = self.fields;
        let prefixes =
            if (2..=PREFIXES_MAX).contains(&prefixes.len()) { prefixes.to_vec() } else { Vec::new() };
        FeedQuery {
            count: self.count as u64,
            bytes_max: PAGE_BYTES as u64,
            values_of: fields.values.then_some(ValueType::String),
            wanted: Wanted { prefixes, cause: fields.cause, edits: fields.elements, patches: false },
        }
    }

    /// Returns whether the value of a change must still be read.
    pub(super) fn lacks_value(self, change: &Change) -> bool {
        self.fields.values && change.has_value() && change.value.is_none()
    }

    /// Returns the size of changes, including the values that must still be read.
    pub(super) fn bytes(self, changes: &[Change]) -> usize {
        let lacking = changes.iter().filter(|change| self.lacks_value(change));
        let lacking = lacking
            .map(|change| change.details.value_bytes.map_or(UNKNOWN_VALUE_BYTES, |bytes| bytes as usize));
        changes.iter().map(Change::bytes).chain(lacking).sum()
    }

    /// Returns the number of leading changes whose total size first reaches `bytes_max`, or the number of all changes.
    pub(super) fn count_to_reach(self, changes: &[Change], bytes_max: usize) -> usize {
        let mut bytes = 0;
        let is_last = |change| {
            bytes += self.bytes(change);
            bytes >= bytes_max
        };
        changes.chunks(1).position(is_last).map_or(changes.len(), |last| last + 1)
    }

    pub(super) fn is_full(self, changes: &[Change]) -> bool {
        changes.len() >= self.count || self.bytes(changes) >= PAGE_BYTES
    }

    /// Returns whether more must be read before the first transaction can be returned, whole or in part.
    pub(super) fn lacks_transaction_end(self, page: &FeedPage) -> bool {
        self.transactions
            && page.changes.first().is_some_and(|first| first.position.stamp > page.end.completed())
            && self.count_to_reach(&page.changes, TRANSACTION_BYTES_MAX) == page.changes.len()
    }

    /// Returns how many of the page's changes to send so that they end with a complete transaction: whole transactions
    /// are added until there are `wanted` changes, within `TRANSACTION_BYTES_MAX`. A first transaction that exceeds
    /// that limit is cut there.
    fn count_in_whole_transactions(self, page: &FeedPage, wanted: usize) -> usize {
        let count_max = self.count_to_reach(&page.changes, TRANSACTION_BYTES_MAX);

        let mut count = 0;
        for transaction in page.changes.chunk_by(is_same_transaction) {
            if count == 0 && transaction.len() > count_max {
                return count_max;
            }

            let is_incomplete = transaction[0].position.stamp > page.end.completed();
            if count >= wanted || count + transaction.len() > count_max || is_incomplete {
                break;
            }
            count += transaction.len();
        }
        count
    }
}

impl FeedRequest<'_> {
    /// Returns whether the consumer may see a change.
    pub(super) fn shows(&self, change: &Change) -> bool {
        match (change.key.as_deref(), self.is_visible) {
            (Some(key), Some(is_visible)) => is_visible(key),
            _ => true,
        }
    }

    /// Cuts `page`, which has the visible changes after `after`, to the size of a client's page, and chooses the
    /// position from which the feed continues. With a filter, that is a visible change or the end of a commit, so that
    /// it reveals no hidden key.
    pub(super) fn cut(&self, mut page: FeedPage, after: Position, present: Position) -> ChangePage {
        let options = self.options;
        let mut count = options.count_to_reach(&page.changes, PAGE_BYTES).min(options.count);
        if options.transactions {
            count = options.count_in_whole_transactions(&page, count);
        }

        let first_cut_off = page.changes.drain(count..).next();
        let last = page.changes.last().map_or(after, |last| last.position);
        // If a change was cut off, the feed continues after the last one sent.
        let end = match self.is_visible {
            _ if first_cut_off.is_some() => last,
            Some(_) if options.is_full(&page.changes) => last,
            Some(_) => last.max(Position::end_of(page.end.completed())),
            None => page.end,
        };

        let is_shortened =
            options.transactions && first_cut_off.is_some_and(|change| change.position.stamp == last.stamp);
        ChangePage { changes: page.changes, end, is_caught_up: end >= present, is_shortened }
    }
}
