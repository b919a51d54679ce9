//! FIFO queues of this node's clients that are blocked on lists, sorted sets or streams.
//!
//! For each key, only the first client tries to get elements. It tries when the key is written, on any node,
//! and when it reaches the head of the queue. A client joins its queues before it tries, and the node
//! subscribes to written keys before that, so no write is missed in between. On a standalone node, the
//! connection that wrote the key runs the blocked command: see [`waiter`](crate::blocking::waiter).

use crate::base::time;
use crate::blocking::waiter::{Claim, Waiter};
use crate::clients::Client;
use bytes::Bytes;
use kvorum_model::{ErrorReply, Publication, ValueType};
use kvorum_node::{NamespaceId, Node, Request, Subscriber, Topic};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// Limit for the clients of a node that wait for elements.
const WAITING_CLIENTS_MAX: usize = 65_536;

/// The channel name and the subscriber id with which this node subscribes to notifications of written keys.
const NAME: Bytes = Bytes::new();
const ID: u64 = 0;

/// The queues of this node's clients that are blocked in commands such as `BLPOP`, for all keys.
#[derive(Default)]
pub(crate) struct WaitQueues {
    /// Whether this node is subscribed to notifications of keys written on any node. This mutex is locked
    /// before the one that guards the wait queues.
    is_subscribed: Mutex<bool>,
    state: Mutex<State>,
    /// The number of clients in the wait queues. Writers check it first, so that they skip the lock if no
    /// client is blocked.
    clients: AtomicUsize,
    /// The number of clients in the wait queues that have tried their blocking command and found no elements.
    blocked: AtomicUsize,
}

#[derive(Default)]
struct State {
    /// The number of clients that have ever joined a queue. It is used to issue tickets in arrival order.
    arrivals: u64,
    /// Whether a client has blocked since the last periodic check ([`WaitQueues::sweep`]) of whether the node
    /// still needs notifications of written keys.
    is_used: bool,
    by_key: HashMap<Bytes, Vec<Queue>>,
}

/// The clients that are blocked on one key. A queue is never empty.
struct Queue {
    kind: WaitKind,
    waiting: BTreeMap<u64, Arc<Waiter>>,
    /// Since when the key may have elements: the latest attempt at the head of the queue has got a reply, or a client behind
    /// it has seen some. The head's command is then retried, and this is cleared when it gets nothing.
    advancing_since: Option<Instant>,
}

/// The kind of data that clients are waiting for. Each kind has its own queue, so that clients of one kind do
/// not hold up those of another: a client waiting for a list stays blocked when its key becomes a sorted set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WaitKind {
    pub(crate) namespace: NamespaceId,
    /// The type of collection that the clients wait for: a list, a sorted set or a stream.
    pub(crate) value_type: ValueType,
    /// The consumer group that reads a stream.
    pub(crate) group: Option<Bytes>,
    /// The idle time from which the group's readers also take pending entries.
    pub(crate) claim_idle: Option<Duration>,
}

impl WaitKind {
    /// Returns whether the clients consume nothing, as with `XREAD`, so that all of them can try at once.
    fn is_shared(&self) -> bool {
        self.value_type == ValueType::Stream && self.group.is_none()
    }
}

impl Subscriber for WaitQueues {
    fn deliver(&self, publication: &Arc<Publication>, _pattern: Option<&Bytes>) {
        self.written(publication);
    }
}

impl WaitQueues {
    /// Number of clients that wait.
    pub(crate) fn clients(&self) -> usize {
        self.blocked.load(Relaxed)
    }

    /// Returns the number of keys that clients wait for.
    pub(crate) fn keys(&self) -> usize {
        self.state.lock().by_key.len()
    }

    /// Returns whether no client of this node is waiting in a blocking command.
    pub(crate) fn is_empty(&self) -> bool {
        self.clients.load(Relaxed) == 0
    }

    /// Returns whether a new client may try these keys without overtaking a blocked one: no client of its kind waits for
    /// any of them, or that kind consumes nothing.
    pub(crate) fn is_free(&self, kind: &WaitKind, keys: &[&[u8]]) -> bool {
        if kind.is_shared() || self.is_empty() {
            return true;
        }
        let state = self.state.lock();
        keys.iter().all(|key| state.queue(kind, key).is_none())
    }

    /// Returns how many of `requests` to execute before serving blocked clients: all up to and including the
    /// first write to a key that a client is blocked on.
    pub(crate) fn until_served(&self, requests: &[Request<'_>]) -> usize {
        if self.is_empty() {
            return requests.len();
        }

        let state = self.state.lock();
        let is_waited_for = |request: &Request<'_>| {
            request.spec.is_write()
                && request.spec.keys_of(request.args).any(|key| state.by_key.contains_key(key))
        };
        requests.iter().position(is_waited_for).map_or(requests.len(), |index| index + 1)
    }

    /// Returns what the clients that are blocked on `key` wait for, with one entry for each of the key's wait
    /// queues.
    pub(crate) fn kinds(&self, key: &Bytes) -> Vec<WaitKind> {
        let state = self.state.lock();
        state.by_key.get(key).into_iter().flatten().map(|queue| queue.kind.clone()).collect()
    }

    /// Claims the right to run the command of the first client in a queue, and returns the claim with the client's
    /// arrival number (ticket). Returns `None` if the queue is empty or the client was woken to retry by itself. That
    /// happens for streams, if the client is not first for all of its keys, if it has parked no session, or if
    /// `generation` is not the one under which its permissions were checked.
    pub(crate) fn claim(
        &self,
        key: &Bytes,
        kind: &WaitKind,
        generation: Option<u64>,
    ) -> Option<(u64, Claim)> {
        let state = self.state.lock();
        let queue = state.queue(kind, key)?;
        let (ticket, waiter) = queue.waiting.first_key_value()?;

        let has_turn = |key: &Bytes| state.queue(kind, key).is_some_and(|queue| queue.has_turn(*ticket));
        if kind.value_type == ValueType::Stream || !waiter.keys.iter().all(has_turn) {
            queue.wake();
            return None;
        }
        Some((*ticket, waiter.claim(generation)?))
    }

    /// Removes a blocked client, identified by its arrival number `ticket`, from all its wait queues after it
    /// has received elements from `key`.
    pub(crate) fn served(&self, kind: &WaitKind, key: &Bytes, ticket: u64) {
        let mut state = self.state.lock();
        let queue = state.queue(kind, key);
        let Some(waiter) = queue.and_then(|queue| queue.waiting.get(&ticket)).map(Arc::clone) else { return };

        let is_signalled = waiter.is_signalled();
        for awaited_key in &waiter.keys {
            // The caller goes on serving the queue of `key`. A write to another key may have been meant for this
            // client, so the next one there must try instead.
            let passes_signal_on = is_signalled && awaited_key != key;
            let is_advancing =
                state.queue(kind, awaited_key).is_some_and(|queue| queue.advancing_since.is_some());
            state.leave(kind, awaited_key, ticket, passes_signal_on || is_advancing);
        }
    }

    /// Records that an attempt on behalf of the first client of a queue has got nothing, so that its clients can time out.
    pub(crate) fn note_empty(&self, kind: &WaitKind, key: &Bytes) {
        if let Some(queue) = self.state.lock().queue_mut(kind, key) {
            queue.advancing_since = None;
        }
    }

    /// Adds a client to the end of the wait queue of this `kind` for each of its keys, and marks it as blocked for
    /// `CLIENT UNBLOCK`. Dropping the result removes it again. Fails if too many clients are waiting.
    pub(crate) fn join(
        self: &Arc<Self>,
        client: &Arc<Client>,
        kind: WaitKind,
        keys: Vec<Bytes>,
    ) -> Result<QueueMembership, ErrorReply> {
        let mut state = self.state.lock();
        if self.clients.load(Relaxed) >= WAITING_CLIENTS_MAX {
            return Err(ErrorReply::new(format!(
                "ERR {WAITING_CLIENTS_MAX} clients of this node are already blocked, which is the limit"
            )));
        }

        let waiter = Arc::new(Waiter::new(keys));
        let ticket = state.arrivals;
        state.arrivals += 1;
        // This keeps `sweep` from ending the node's subscription to written keys.
        state.is_used = true;
        self.clients.fetch_add(1, Relaxed);

        for key in &waiter.keys {
            let queues = state.by_key.entry(key.clone()).or_default();
            match queues.iter_mut().find(|queue| queue.kind == kind) {
                Some(queue) => {
                    queue.waiting.insert(ticket, Arc::clone(&waiter));
                }
                None => {
                    let waiting = BTreeMap::from([(ticket, Arc::clone(&waiter))]);
                    queues.push(Queue { kind: kind.clone(), waiting, advancing_since: None });
                }
            }
        }
        drop(state);

        client.blocked.begin();
        let queues = Arc::clone(self);
        let client = Arc::clone(client);
        Ok(QueueMembership { queues, client, ticket, kind, waiter, is_blocked: false })
    }

    /// Wakes the clients whose turn it is in the queues of the written key, or in all queues if the
    /// publication says that any key may have been written.
    pub(crate) fn written(&self, publication: &Publication) {
        let state = self.state.lock();
        if publication.is_any_written() {
            for queue in state.by_key.values().flatten() {
                queue.wake();
            }
        } else if let Some(queues) = state.by_key.get(&publication.channel) {
            // The channel of such a publication is the written key.
            for queue in queues {
                queue.wake();
            }
        }
    }

    /// Ensures that this node is notified of written keys by all reachable nodes.
    pub(crate) async fn subscribe(self: &Arc<Self>, node: &Node) {
        {
            let mut is_subscribed = self.is_subscribed.lock();
            if !*is_subscribed {
                node.pubsub().subscribe(Topic::Awaited, &NAME, ID, Arc::clone(self) as _);
                *is_subscribed = true;
            }
        }
        // Wait until the other nodes know of the subscription.
        node.pubsub().known().await;
    }

    /// Ends the node's subscription to written keys if no client has been blocked since the last call. Must
    /// be called periodically. Unsubscribing lazily saves a new subscription each time that a client blocks
    /// again.
    pub(crate) fn sweep(&self, node: &Node) {
        let mut is_subscribed = self.is_subscribed.lock();
        let mut state = self.state.lock();
        let is_used = std::mem::replace(&mut state.is_used, false) || !self.is_empty();
        drop(state);

        if *is_subscribed && !is_used {
            node.pubsub().unsubscribe(Topic::Awaited, &NAME, ID);
            *is_subscribed = false;
        }
    }
}

impl State {
    fn queue(&self, kind: &WaitKind, key: &[u8]) -> Option<&Queue> {
        self.by_key.get(key)?.iter().find(|queue| queue.kind == *kind)
    }

    fn queue_mut(&mut self, kind: &WaitKind, key: &[u8]) -> Option<&mut Queue> {
        self.by_key.get_mut(key)?.iter_mut().find(|queue| queue.kind == *kind)
    }

    /// Removes a client from a queue. If `wakes` is set and the client was first, wakes the next client,
    /// because elements may remain or the client may have been woken for elements that it did not take.
    fn leave(&mut self, kind: &WaitKind, key: &Bytes, ticket: u64, wakes: bool) {
        let Some(queues) = self.by_key.get_mut(key) else { return };
        let Some(index) = queues.iter().position(|queue| queue.kind == *kind) else { return };

        if let Some(queue) = queues.get_mut(index) {
            let was_first = !queue.kind.is_shared() && queue.has_turn(ticket);
            queue.waiting.remove(&ticket);
            if was_first && wakes {
                queue.wake();
            }
            if queue.waiting.is_empty() {
                queues.swap_remove(index);
            }
        }

        if queues.is_empty() {
            self.by_key.remove(key);
        }
    }
}

impl Queue {
    /// Wakes the first blocked client of the queue, or all of them if they consume nothing, as with `XREAD`.
    fn wake(&self) {
        let turns = if self.kind.is_shared() { usize::MAX } else { 1 };
        for waiter in self.waiting.values().take(turns) {
            waiter.signal();
        }
    }

    fn has_turn(&self, ticket: u64) -> bool {
        self.kind.is_shared() || self.waiting.first_key_value().is_some_and(|(first, _)| *first == ticket)
    }
}

/// A client's membership in the queues of its keys. Dropping it removes the client from them, however its
/// task ends.
pub(crate) struct QueueMembership {
    queues: Arc<WaitQueues>,
    client: Arc<Client>,
    ticket: u64,
    kind: WaitKind,
    pub(crate) waiter: Arc<Waiter>,
    is_blocked: bool,
}

impl QueueMembership {
    /// Returns, for each key that the client is blocked on, whether it is the client's turn to try its
    /// command.
    pub(crate) fn turns(&self) -> Vec<bool> {
        let state = self.queues.state.lock();
        let has_turn =
            |key: &Bytes| state.queue(&self.kind, key).is_some_and(|queue| queue.has_turn(self.ticket));
        self.waiter.keys.iter().map(has_turn).collect()
    }

    /// Returns whether the clients that are ahead in one of the queues are being served, one after the other, and its
    /// key has not been found empty since `time`.
    pub(crate) fn is_advancing_since(&self, time: Instant) -> bool {
        let state = self.queues.state.lock();
        let mut queues = self.waiter.keys.iter().filter_map(|key| state.queue(&self.kind, key));
        queues.any(|queue| queue.advancing_since.is_some_and(|since| since <= time))
    }

    /// Records that the client's attempt has got a reply, in the queues in which it is first. The next client of each is
    /// woken when this one leaves, and then either gets a reply too, or [blocks](QueueMembership::block).
    pub(crate) fn note_served(&self) {
        if !self.kind.is_shared() {
            self.set_advancing(&self.turns(), true);
        }
    }

    /// Records that this client has seen elements in its key with this index, although other clients are ahead of it.
    /// Wakes the first client of that queue to take them, unless the queue is being served already.
    fn note_elements(&self, key_index: usize) {
        let mut state = self.queues.state.lock();
        if let Some(key) = self.waiter.keys.get(key_index)
            && let Some(queue) = state.queue_mut(&self.kind, key)
            && queue.advancing_since.is_none()
        {
            queue.advancing_since = Some(time::now());
            queue.wake();
        }
    }

    /// Sets whether a queue is being served, for each key for which `turns` says that it is this client's turn.
    fn set_advancing(&self, turns: &[bool], is_advancing: bool) {
        let mut state = self.queues.state.lock();
        for (key, &is_turn) in self.waiter.keys.iter().zip(turns) {
            if is_turn && let Some(queue) = state.queue_mut(&self.kind, key) {
                queue.advancing_since = is_advancing.then(|| queue.advancing_since.unwrap_or_else(time::now));
            }
        }
    }

    /// Counts the client as blocked, after it has got nothing from the keys for which it had its [`turns`](Self::turns).
    /// `filled_keys` are the indexes of the other keys in which it has seen elements.
    pub(crate) fn block(&mut self, turns: &[bool], filled_keys: impl Iterator<Item = usize>) {
        self.set_advancing(turns, false);
        for key_index in filled_keys {
            self.note_elements(key_index);
        }

        if !self.is_blocked {
            self.is_blocked = true;
            self.queues.blocked.fetch_add(1, Relaxed);
        }
    }
}

impl Drop for QueueMembership {
    /// Removes the client from all its queues, and wakes the next client of each in which it was first. Elements that
    /// were popped for it but not collected are put back.
    fn drop(&mut self) {
        self.client.blocked.end();

        let mut state = self.queues.state.lock();
        self.queues.clients.fetch_sub(1, Relaxed);
        if self.is_blocked {
            self.queues.blocked.fetch_sub(1, Relaxed);
        }
        let wakes_next = true;
        for key in &self.waiter.keys {
            state.leave(&self.kind, key, self.ticket, wakes_next);
        }
        drop(state);

        // Putting elements back serves other clients, which locks the queues again.
        self.waiter.end();
    }
}
