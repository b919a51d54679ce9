//! Memory that connections use: unexecuted input, unsent replies, HTTP bodies.
//!
//! A connection that waits for its next command uses none, so ordinary clients cost nothing here.
//! At the limit connections wait for each other, and clients that do not release their memory are
//! [disconnected](eviction).

mod copies;
mod eviction;
pub(crate) mod expected;
pub(crate) mod overhead;
mod queue;
pub(crate) mod reading;
pub(crate) mod results;
mod stall;

use crate::base::counters::{self, Counters};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicU64, AtomicUsize,
    Ordering::{Relaxed, SeqCst},
};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// The memory limit for all client connections together, in sixteenths of the node's memory budget.
pub(crate) const MEMORY_SIXTEENTHS: u64 = 3;

/// A connection counts as the only user of memory while the others use at most `1 / SOLE_USER_DIVISOR` of the
/// shared limit.
const SOLE_USER_DIVISOR: u64 = 16;

/// How long a client may stall, and how long memory may remain unreleased, before a shortage disconnects a client.
pub(crate) const EVICTION_DELAY: Duration = Duration::from_secs(1);

/// The minimum size of a reservation that counts towards the memory limit. Most requests and replies are
/// smaller.
const COUNTED_BYTES_MIN: usize = 4 << 10;

/// The granularity with which the memory use of client connections is reported to the node, which shrinks its
/// caches accordingly.
const REPORT_STEP_BYTES: u64 = 4 << 20;

/// The number of permits for the [`results`] of searches. One that would need more takes all, and therefore runs alone.
const RESULT_PERMITS: u32 = 1_024;

/// The memory of all connections of a server.
pub(crate) struct Memory {
    bytes_max: u64,
    /// The memory limit for one connection, in bytes.
    client_bytes_max: AtomicU64,
    subscriber_limits: RwLock<SubscriberLimits>,
    counters: Arc<Counters>,
    held_bytes: AtomicU64,
    /// The [`overhead`] of all open connections.
    overhead_bytes: AtomicU64,
    /// Connections that wait for memory.
    waiting: AtomicUsize,
    /// The bytes that these connections wait for.
    wanted_bytes: AtomicU64,
    relieved: Notify,
    queue: Mutex<queue::Queue>,
    copies: Semaphore,
    results: Semaphore,
    next_id: AtomicU64,
    /// The memory accounts, by id, of the connections that have reserved memory since they were opened.
    accounts: Mutex<BTreeMap<u64, Arc<Account>>>,
    closed_at: Mutex<Option<Instant>>,
    /// The time of the last search for stalled clients.
    searched_at: Mutex<Option<Instant>>,
    /// The time since which disconnecting a client to free memory has been deferred, because a reply was
    /// being fetched.
    spared_since: Mutex<Option<Instant>>,
    /// Reports the bytes that client connections use to the node, which shrinks its caches by as much.
    report_usage: Box<dyn Fn(u64) + Send + Sync>,
    reported_steps: AtomicU64,
}

/// Limits for the messages that wait for one subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SubscriberLimits {
    /// The hard limit for the messages queued for one subscriber, in bytes. 0 means the general per-client
    /// limit.
    pub(crate) bytes_max: u64,
    /// The soft limit for the messages queued for one subscriber, in bytes; 0 means none. It may be exceeded
    /// only for a limited time.
    pub(crate) soft_bytes_max: u64,
    pub(crate) soft_for: Duration,
}

/// The memory that one connection uses.
pub(crate) struct Account {
    id: u64,
    peer: SocketAddr,
    held_bytes: AtomicU64,
    /// The part of the connection's memory that holds commands queued for `EXEC`. The next field counts
    /// unsent replies.
    queued_bytes: AtomicUsize,
    unsent_bytes: AtomicUsize,
    /// The part of the connection's memory that holds undelivered pub/sub messages.
    message_bytes: AtomicUsize,
    /// The part of the connection's memory that is reserved for a reply whose data is still being read from
    /// the disk or from other nodes.
    pending_reply_bytes: AtomicUsize,
    /// Whether the connection waits for memory.
    waits: AtomicBool,
    stall: Mutex<stall::Stall>,
    task: Mutex<Option<AbortHandle>>,
    /// Whether other connections are closed before this one (`CLIENT NO-EVICT`).
    is_spared: AtomicBool,
    /// Whether this connection is in [`Memory::accounts`], the list of connections that have reserved memory.
    is_listed: AtomicBool,
    /// Bytes that the connection has received, and that were sent to it.
    traffic: [AtomicU64; 2],
}

impl Account {
    /// The client's address.
    pub(crate) fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Bytes that were received from the client, and sent to it.
    pub(crate) fn traffic(&self) -> [u64; 2] {
        self.traffic.each_ref().map(|bytes| bytes.load(Relaxed))
    }

    /// Counts received bytes. Only the connection calls this, so it needs no atomic read-modify-write.
    pub(crate) fn add_received(&self, bytes: usize) {
        let [received, _] = &self.traffic;
        received.store(received.load(Relaxed) + bytes as u64, Relaxed);
    }

    /// Counts sent bytes. Only the connection itself calls this.
    pub(crate) fn add_sent(&self, bytes: usize) {
        let [_, sent] = &self.traffic;
        sent.store(sent.load(Relaxed) + bytes as u64, Relaxed);
    }

    /// Returns the connection's memory use in bytes: input, commands queued for `EXEC`, and output. Output
    /// includes push messages and a reply that is being fetched.
    pub(crate) fn parts(&self) -> [u64; 3] {
        let [queued, unsent, messages, pending_reply] =
            [&self.queued_bytes, &self.unsent_bytes, &self.message_bytes, &self.pending_reply_bytes]
                .map(|bytes| bytes.load(Relaxed) as u64);
        let output = unsent + messages + pending_reply;
        [self.held_bytes.load(Relaxed).saturating_sub(queued + output), queued, output]
    }

    /// Returns the bytes for which the client is responsible: all but those reserved for a reply that the
    /// server is still fetching.
    fn own_bytes(&self) -> u64 {
        self.held_bytes.load(Relaxed).saturating_sub(self.pending_reply_bytes.load(Relaxed) as u64)
    }

    /// Whether the server is fetching a reply for the connection, and the connection is not waiting for
    /// memory.
    fn is_fetching_reply(&self) -> bool {
        self.pending_reply_bytes.load(Relaxed) > 0 && !self.waits.load(Relaxed)
    }

    /// Returns whether other connections are closed before this one when memory is short (`CLIENT NO-EVICT`).
    pub(crate) fn is_spared(&self) -> bool {
        self.is_spared.load(Relaxed)
    }

    /// Sets whether other connections are closed before this one when memory is short (`CLIENT NO-EVICT`).
    pub(crate) fn spare(&self, is_spared: bool) {
        self.is_spared.store(is_spared, Relaxed);
    }

    /// Stores the task that serves the connection, so that it can be aborted.
    pub(crate) fn set_task(&self, task: AbortHandle) {
        *self.task.lock() = Some(task);
    }

    /// Returns the task that serves the connection.
    pub(crate) fn task(&self) -> Option<AbortHandle> {
        self.task.lock().clone()
    }
}

impl Memory {
    /// Limits connections to `bytes_max` together. `report_usage` receives the used memory. The limit for a
    /// single connection starts a third higher, which it may reach only while the others use little.
    pub(crate) fn new(
        bytes_max: u64,
        counters: Arc<Counters>,
        report_usage: impl Fn(u64) + Send + Sync + 'static,
    ) -> Memory {
        Memory {
            bytes_max,
            client_bytes_max: AtomicU64::new(bytes_max / 3 * 4),
            subscriber_limits: RwLock::new(SubscriberLimits {
                bytes_max: 0,
                soft_bytes_max: 0,
                soft_for: Duration::ZERO,
            }),
            counters,
            held_bytes: AtomicU64::new(0),
            overhead_bytes: AtomicU64::new(0),
            waiting: AtomicUsize::new(0),
            wanted_bytes: AtomicU64::new(0),
            relieved: Notify::new(),
            queue: Mutex::default(),
            copies: copies::permits(),
            results: Semaphore::new(RESULT_PERMITS as usize),
            next_id: AtomicU64::new(0),
            accounts: Mutex::default(),
            closed_at: Mutex::default(),
            searched_at: Mutex::default(),
            spared_since: Mutex::default(),
            report_usage: Box::new(report_usage),
            reported_steps: AtomicU64::new(0),
        }
    }

    /// Returns the memory limit for one connection while the others use little: a quarter of the memory
    /// setting, which is a third more than the limit that all connections share.
    pub(crate) fn single_bytes_max(&self) -> u64 {
        self.bytes_max / 3 * 4
    }

    /// The limit for each connection.
    pub(crate) fn client_bytes_max(&self) -> u64 {
        self.client_bytes_max.load(Relaxed)
    }

    /// Sets the limit for each connection; 0: the highest possible.
    pub(crate) fn limit_clients(&self, bytes: u64) {
        let bytes_max = self.single_bytes_max();
        let bytes = if bytes == 0 { bytes_max } else { bytes.min(bytes_max) };
        self.client_bytes_max.store(bytes, Relaxed);
    }

    /// Sets the limits for the messages of a subscriber.
    pub(crate) fn limit_subscribers(&self, limits: SubscriberLimits) {
        *self.subscriber_limits.write() = limits;
    }

    /// Returns the effective limits for the queued messages of a subscriber. A limit that is configured as 0
    /// is replaced by the highest possible value.
    pub(crate) fn subscriber_limits(&self) -> SubscriberLimits {
        let SubscriberLimits { bytes_max, soft_bytes_max, soft_for } = *self.subscriber_limits.read();
        let or_unlimited = |bytes: u64| if bytes == 0 { u64::MAX } else { bytes };
        let bytes_max = or_unlimited(bytes_max).min(self.client_bytes_max());
        SubscriberLimits { bytes_max, soft_bytes_max: or_unlimited(soft_bytes_max), soft_for }
    }

    /// Disconnects a subscriber that does not read its messages.
    pub(crate) fn close_subscriber(&self, account: &Account, message_bytes: usize, why: &str) {
        let Some(task) = account.task.lock().take() else { return };
        counters::add(&self.counters.closed_over_limit, 1);
        counters::add(&self.counters.closed_subscribers, 1);
        tracing::warn!(
            event = "client_closed",
            "closed the connection of {}: {message_bytes} bytes of messages are queued for it, {why} (client-output-buffer-limit pubsub)",
            account.peer
        );
        task.abort();
    }

    /// Returns the server's counters, which include the connections closed for exceeding a memory limit.
    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Memory that all connections use, in bytes.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Relaxed)
    }

    /// Whether the connections have reached their common limit.
    pub(crate) fn is_full(&self) -> bool {
        self.held_bytes() >= self.bytes_max
    }

    /// Returns whether `account` must not grow. A connection that is practically the only user of memory may
    /// exceed the shared limit, because no other connection has to wait for it.
    pub(crate) fn is_full_for(&self, account: &Account) -> bool {
        let total_bytes = self.held_bytes();
        let account_bytes = account.held_bytes.load(Relaxed);
        let is_alone = total_bytes.saturating_sub(account_bytes) <= self.bytes_max / SOLE_USER_DIVISOR;
        let limit = if is_alone { self.single_bytes_max() } else { self.bytes_max };
        total_bytes >= limit
    }

    fn holds_most(&self, account: &Account) -> bool {
        let accounts = self.accounts.lock();
        let largest = accounts.values().max_by_key(|other| (other.held_bytes.load(Relaxed), other.id));
        largest.is_none_or(|largest| largest.id == account.id)
    }

    /// Reports the memory use of client connections to the node, which shrinks its caches accordingly, if the
    /// use has crossed a multiple of `REPORT_STEP_BYTES`.
    fn report_if_changed(&self, held_bytes: u64) {
        let steps = (held_bytes + self.overhead_bytes.load(Relaxed)) / REPORT_STEP_BYTES;
        if self.reported_steps.load(Relaxed) != steps {
            self.reported_steps.store(steps, Relaxed);
            (self.report_usage)(steps * REPORT_STEP_BYTES);
        }
    }

    fn has_room(&self, bytes: u64) -> bool {
        let held = self.held_bytes.load(SeqCst);
        held == 0 || held + bytes <= self.bytes_max
    }

    /// Creates the account that tracks the memory use of a new connection from `peer`.
    pub(crate) fn account(&self, peer: SocketAddr) -> Arc<Account> {
        let id = self.next_id.fetch_add(1, Relaxed);
        Arc::new(Account {
            id,
            peer,
            held_bytes: AtomicU64::new(0),
            queued_bytes: AtomicUsize::new(0),
            unsent_bytes: AtomicUsize::new(0),
            message_bytes: AtomicUsize::new(0),
            pending_reply_bytes: AtomicUsize::new(0),
            traffic: Default::default(),
            waits: AtomicBool::new(false),
            stall: Mutex::default(),
            task: Mutex::default(),
            is_spared: AtomicBool::new(false),
            is_listed: AtomicBool::new(false),
        })
    }

    /// Waits until `bytes` more fit under the limit. If no memory is released, the largest user is
    /// disconnected. Amounts too small to be counted do not wait.
    pub(crate) async fn room(&self, bytes: u64) {
        if bytes < COUNTED_BYTES_MIN as u64 || self.has_room(bytes) {
            return;
        }

        let _waiting = WaitGuard::new(self, None, bytes);
        self.in_turn(|| self.has_room(bytes)).await;
    }

    /// Like [`room`](Memory::room), for a connection that already holds part of a request. It does not wait
    /// once that request is practically all the memory in use, because it would be waiting for itself.
    pub(crate) async fn room_to_grow(&self, bytes: u64, account: &Account) {
        let has_room = || {
            let [input, queued, _] = account.parts();
            let releasable = self.held_bytes.load(SeqCst).saturating_sub(input + queued);
            self.has_room(bytes) || releasable <= self.bytes_max / SOLE_USER_DIVISOR
        };

        if bytes >= COUNTED_BYTES_MIN as u64 && !has_room() {
            let _waiting = WaitGuard::new(self, None, bytes);
            self.in_turn(has_room).await;
        }
    }

    /// Waits until a long reply to `account` fits under the limit beside the memory of the other connections.
    /// It waits for at most half of the limit to be free, however long the reply is. Returns the number of
    /// bytes to reserve: at most the limit, because an estimate may be far too high.
    pub(crate) async fn room_for_reply(&self, expected_bytes: u64, account: &Account) -> u64 {
        let bytes = expected_bytes.min(self.bytes_max / 2);
        let has_room = || {
            let others = self.held_bytes.load(SeqCst).saturating_sub(account.held_bytes.load(Relaxed));
            others == 0 || others + bytes <= self.bytes_max
        };

        if !has_room() {
            let _waiting = WaitGuard::new(self, Some(account), bytes);
            self.in_turn(has_room).await;
        }
        expected_bytes.min(self.bytes_max)
    }

    /// Waits until the limit shared by all connections lets the connection of `account` use more memory.
    pub(crate) async fn until_released(&self, account: &Account) {
        let _waiting = WaitGuard::new(self, None, 0);
        while self.is_full_for(account) {
            let relieved = self.relieved.notified();
            if self.is_full_for(account) {
                relieved.await;
            }
        }
    }

    /// Admission control for a connection that uses no memory yet: waits while the limit is
    /// reached. It does not queue behind large requests, which may have to wait much longer.
    pub(crate) async fn admission(&self) {
        if self.is_full() {
            let _waiting = WaitGuard::new(self, None, COUNTED_BYTES_MIN as u64);
            self.until(|| !self.is_full()).await;
        }
    }

    /// Waits while the limit is exceeded, unless `account` is the largest user: that one continues,
    /// so that it can finish and release its memory.
    pub(crate) async fn wait_below_limit(&self, account: &Account) {
        if self.held_bytes() > self.bytes_max {
            let _waiting = WaitGuard::new(self, Some(account), 0);
            self.until(|| self.held_bytes() <= self.bytes_max || self.holds_most(account)).await;
        }
    }
}

/// Marks a connection that waits for memory.
struct WaitGuard<'m> {
    memory: &'m Memory,
    account: Option<&'m Account>,
    bytes: u64,
}

impl<'m> WaitGuard<'m> {
    fn new(memory: &'m Memory, account: Option<&'m Account>, bytes: u64) -> WaitGuard<'m> {
        let bytes = bytes.min(memory.bytes_max);
        memory.wanted_bytes.fetch_add(bytes, Relaxed);
        memory.waiting.fetch_add(1, SeqCst);
        if let Some(account) = account {
            account.waits.store(true, Relaxed);
        }
        WaitGuard { memory, account, bytes }
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.memory.waiting.fetch_sub(1, SeqCst);
        self.memory.wanted_bytes.fetch_sub(self.bytes, Relaxed);
        if let Some(account) = self.account {
            account.waits.store(false, Relaxed);
        }
    }
}

/// Memory in use by a connection; released on drop.
pub(crate) struct Reservation {
    memory: Arc<Memory>,
    account: Arc<Account>,
    bytes: u64,
}

impl Reservation {
    /// Creates an empty memory reservation that is charged to the connection of `account`.
    pub(crate) fn new(memory: &Arc<Memory>, account: &Arc<Account>) -> Reservation {
        Reservation { memory: Arc::clone(memory), account: Arc::clone(account), bytes: 0 }
    }

    /// Returns the memory pool that the reservation belongs to.
    pub(crate) fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    /// The account of the connection.
    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Records how many of the reserved bytes are commands queued for `EXEC`, unsent replies, and a reply
    /// that is being read.
    pub(crate) fn set_parts(&self, queued_bytes: usize, unsent_bytes: usize, pending_reply_bytes: usize) {
        self.account.pending_reply_bytes.store(pending_reply_bytes, Relaxed);
        self.account.queued_bytes.store(queued_bytes, Relaxed);
        self.account.unsent_bytes.store(unsent_bytes, Relaxed);
    }

    /// Records how many of the reserved bytes hold push messages that are queued for the client.
    pub(crate) fn set_message_bytes(&self, message_bytes: usize) {
        self.account.message_bytes.store(message_bytes, Relaxed);
    }

    /// Resizes the memory reservation to `bytes`. Small amounts count as zero, so changes between them touch
    /// no shared counter. It never waits for room. Growing lists the account among those that a shortage may
    /// disconnect, and shrinking wakes the connections that wait for memory.
    pub(crate) fn set(&mut self, bytes: usize) {
        let bytes = if bytes < COUNTED_BYTES_MIN { 0 } else { bytes as u64 };
        let former = self.bytes;
        if bytes == former {
            return;
        }

        self.bytes = bytes;
        if bytes > former {
            let added = bytes - former;
            if !self.account.is_listed.swap(true, Relaxed) {
                self.memory.accounts.lock().insert(self.account.id, Arc::clone(&self.account));
            }
            // A client's time to make progress starts when it begins to hold memory.
            if self.account.held_bytes.fetch_add(added, Relaxed) == 0 {
                self.account.stall.lock().restart();
            }
            let held = self.memory.held_bytes.fetch_add(added, SeqCst) + added;
            self.memory.report_if_changed(held);
            return;
        }

        let released = former - bytes;
        self.account.held_bytes.fetch_sub(released, Relaxed);
        let held = self.memory.held_bytes.fetch_sub(released, SeqCst) - released;
        self.memory.report_if_changed(held);
        if self.memory.waiting.load(SeqCst) > 0 {
            self.memory.relieved.notify_waiters();
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
        if self.account.held_bytes.load(Relaxed) == 0 && self.account.is_listed.swap(false, Relaxed) {
            self.memory.accounts.lock().remove(&self.account.id);
        }
    }
}

#[cfg(test)]
mod tests;
