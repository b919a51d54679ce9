//! One reader of the feed for all consumers of this node that have caught up. It asks the groups only for the prefixes
//! that someone waits for, and wakes only the consumers that a change concerns.

use super::pages::{ChangeFields, ChangeOptions, ChangePage, FeedRequest, ReplyMemory};
use super::points::HistoryPoint;
use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_history::{Change, FeedPage, Position};
use kvorum_model::ErrorReply;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// The most changes that one shared read returns.
const COUNT: usize = 1_000;
/// The pause after a read that has woken no consumer, so that other writes do not keep the groups busy.
const PAUSE: Duration = Duration::from_millis(10);

type TailId = (NamespaceId, ChangeFields);

/// The shared readers of a node. Each is owned by its task, which ends when no consumer waits.
#[derive(Default)]
pub(crate) struct Tails(Mutex<BTreeMap<TailId, Weak<Tail>>>);

#[derive(Default)]
struct Tail {
    /// The consumers that the task has not taken over yet.
    joining: Mutex<Vec<Waiter>>,
    joined: Notify,
}

struct Waiter {
    prefixes: Vec<Bytes>,
    position: Arc<Mutex<Position>>,
    sender: oneshot::Sender<SharedPage>,
}

/// The result of a shared read.
#[derive(Clone)]
pub struct SharedPage {
    page: Arc<FeedPage>,
    present: Position,
}

/// A consumer's wait for its next change.
pub struct FeedWait {
    position: Arc<Mutex<Position>>,
    receiver: oneshot::Receiver<SharedPage>,
}

/// Returns whether a consumer of `prefixes` that has reached `after` must see a change.
fn concerns(prefixes: &[Bytes], after: Position, change: &Change) -> bool {
    change.position > after
        && change.key.as_ref().is_none_or(|key| prefixes.iter().any(|prefix| key.starts_with(prefix)))
}

impl FeedWait {
    /// Returns the position up to which no change has concerned the consumer.
    pub fn position(&self) -> Position {
        *self.position.lock()
    }

    /// Waits for a change. Returns `None` after an error, which the consumer learns by reading the feed itself.
    pub async fn page(&mut self) -> Option<SharedPage> {
        (&mut self.receiver).await.ok()
    }
}

impl Node {
    /// Begins to wait for the changes after `position`, which must be near the present. Registers the consumer with the
    /// shared reader (tail) for its namespace and fields, and spawns that reader if it is not running.
    pub fn wait_for_changes(&self, request: FeedRequest<'_>, position: Position) -> FeedWait {
        let (sender, receiver) = oneshot::channel();
        let position = Arc::new(Mutex::new(position));

        let id = (request.namespace, request.options.fields);
        let mut tails = self.inner.tails.0.lock();
        let tail = tails.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let tail = Arc::<Tail>::default();
            tails.insert(id, Arc::downgrade(&tail));
            tokio::spawn(self.clone().run_tail(id, Arc::clone(&tail)));
            tail
        });

        tail.joining.lock().push(Waiter {
            prefixes: request.prefixes.to_vec(),
            position: Arc::clone(&position),
            sender,
        });
        tail.joined.notify_one();
        FeedWait { position, receiver }
    }

    /// Returns a consumer's part of a shared read.
    pub async fn changes_in(
        &self,
        request: FeedRequest<'_>,
        after: Position,
        shared: SharedPage,
        memory: &mut impl ReplyMemory,
    ) -> Result<ChangePage, ErrorReply> {
        let SharedPage { page, present } = shared;
        let is_wanted = |change: &&Change| concerns(request.prefixes, after, change) && request.shows(change);
        let changes = page.changes.iter().filter(is_wanted).cloned().collect();

        let consumer_page = request.cut(FeedPage { changes, end: page.end }, after, present);
        self.fill_in_long_values(request.namespace, consumer_page, request.options, memory).await
    }

    /// Runs the shared reader of one namespace's change feed: waits for changes after the consumer that is furthest
    /// behind, and passes them to those that they concern. Ends when no consumer waits. After an error, drops all
    /// consumers, which then read the feed themselves.
    async fn run_tail(self, id: TailId, tail: Arc<Tail>) {
        let (namespace, _) = id;
        let mut waiters = Vec::new();
        // Takes over the new consumers, drops those that have left, and returns the lowest position of all.
        let admit = |waiters: &mut Vec<Waiter>| {
            waiters.append(&mut tail.joining.lock());
            waiters.retain(|waiter| !waiter.sender.is_closed());
            waiters.iter().map(|waiter| *waiter.position.lock()).min()
        };

        loop {
            let from = {
                // Consumers join under this lock, so none can join between the check and the removal.
                let mut tails = self.inner.tails.0.lock();
                let Some(from) = admit(&mut waiters) else {
                    tails.remove(&id);
                    return;
                };
                from
            };

            // The wait ends early if a consumer joins that is further behind.
            let earlier_consumer_joins = async {
                while admit(&mut waiters).is_none_or(|lowest| lowest >= from) {
                    tail.joined.notified().await;
                }
            };
            tokio::select! {
                biased;
                () = earlier_consumer_joins => {}
                _ = self.await_changes(namespace, from) => {}
            }

            if let Some(from) = admit(&mut waiters)
                && self.serve_waiters(id, from, &mut waiters).await.is_err()
            {
                waiters.clear();
            }
        }
    }

    /// Reads one page after `from`. Sends it to the consumers that it concerns, which are removed from `waiters`, and
    /// advances the positions of the others.
    async fn serve_waiters(
        &self,
        (namespace, fields): TailId,
        from: Position,
        waiters: &mut Vec<Waiter>,
    ) -> Result<(), ErrorReply> {
        let mut prefixes: Vec<Bytes> = waiters.iter().flat_map(|waiter| &waiter.prefixes).cloned().collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier));

        let query = ChangeOptions { count: COUNT, fields, transactions: false }.query(&prefixes);
        let (_, present) = self.feed_range(namespace, HistoryPoint::Position(from)).await?;
        let mut page = self.read_feed(namespace, from, present, &prefixes, &query).await?;

        // No prefix begins with another one, so only the last that does not sort after a key can match it.
        let is_wanted = |key: &Bytes| {
            let end = prefixes.partition_point(|prefix| prefix <= key);
            prefixes[..end].last().is_some_and(|prefix| key.starts_with(prefix))
        };
        page.changes.retain(|change| change.key.as_ref().is_none_or(is_wanted));
        let page = Arc::new(page);

        // Idle consumers advance only to the end of a commit, which a read within one large commit does not reach.
        let passed = Position::end_of(page.end.completed());
        // In that case they are woken instead, or the same page would be read again and again.
        let is_stuck = passed <= from && page.end > from;
        let is_concerned = |waiter: &mut Waiter| {
            let mut position = waiter.position.lock();
            let is_concerned = (is_stuck && *position < page.end)
                || page.changes.iter().any(|change| concerns(&waiter.prefixes, *position, change));
            if !is_concerned {
                *position = passed.max(*position);
            }
            is_concerned
        };
        for waiter in waiters.extract_if(.., is_concerned) {
            _ = waiter.sender.send(SharedPage { page: Arc::clone(&page), present });
        }

        // Without this pause, writes that concern no consumer would keep the groups busy with reads.
        if page.changes.is_empty() && (page.end == present || page.end == from) {
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }
}
