//! Memory that connections use: unexecuted input, unsent replies, HTTP bodies.
//!
//! A connection that waits for its next command uses none, so ordinary clients cost nothing here.
//! At the limit connections wait for each other; if no memory is released for a while, the largest
//! user is disconnected.

use crate::counters::{self, Counters};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicU64, AtomicUsize,
    Ordering::{Relaxed, SeqCst},
};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

/// The limit for all connections together, in sixteenths of the memory setting.
pub(crate) const MEMORY_SIXTEENTHS: u64 = 3;

/// A connection counts as the only user of memory while the others use at most `1 / ALONE_PART` of the shared
/// limit.
const ALONE_PART: u64 = 16;

/// How long connections wait for memory before the largest user is disconnected.
pub(crate) const RELIEF_WITHIN: Duration = Duration::from_secs(1);

/// How long no connection is closed while a reply is being read from the disk. Such a read releases
/// its memory by itself, unless the disk is very slow.
const SPARED_FOR: Duration = Duration::from_secs(10);

/// Smaller amounts are not counted; most requests and replies are smaller.
const COUNTED_BYTES_MIN: usize = 4 << 10;

/// Memory usage is reported to the node in steps of this size.
const LENT_STEP_BYTES: u64 = 4 << 20;

/// The memory of all connections of a server.
pub(crate) struct Memory {
    bytes_max: u64,
    /// The limit for one connection.
    client_bytes_max: AtomicU64,
    subscriber_limits: RwLock<SubscriberLimits>,
    counters: Arc<Counters>,
    held_bytes: AtomicU64,
    /// Connections that wait for memory.
    waiting: AtomicUsize,
    relieved: Notify,
    /// Lets waiting connections continue in the order of their arrival.
    queue: tokio::sync::Mutex<()>,
    next_id: AtomicU64,
    /// Accounts that have had a reservation since they were opened.
    accounts: Mutex<BTreeMap<u64, Arc<Account>>>,
    closed_at: Mutex<Option<Instant>>,
    /// The time since which disconnections have been deferred because a reply was being read.
    spared_since: Mutex<Option<Instant>>,
    /// Reports the used memory to the node, which shrinks its caches by as much.
    lend: Box<dyn Fn(u64) + Send + Sync>,
    lent_steps: AtomicU64,
}

/// Limits for the messages that wait for one subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SubscriberLimits {
    /// The hard limit. 0 means the general per-client limit.
    pub(crate) bytes_max: u64,
    /// The soft limit, which may be exceeded for `soft_for`; 0: none.
    pub(crate) soft_bytes_max: u64,
    pub(crate) soft_for: Duration,
}

/// The memory that one connection uses.
pub(crate) struct Account {
    id: u64,
    peer: SocketAddr,
    held_bytes: AtomicU64,
    /// Part of `held_bytes`: commands that wait for `EXEC`, and replies that wait for the client.
    queued_bytes: AtomicUsize,
    unsent_bytes: AtomicUsize,
    /// Part of `held_bytes`: messages of subscribed channels.
    message_bytes: AtomicUsize,
    /// Part of `held_bytes`: a reply that is being read.
    coming_bytes: AtomicUsize,
    /// Whether the connection waits for memory.
    waits: AtomicBool,
    task: Mutex<Option<AbortHandle>>,
    /// Whether other connections are closed before this one (`CLIENT NO-EVICT`).
    is_spared: AtomicBool,
    /// Whether the account is in [`Memory::accounts`].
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

    /// Bytes of input, of commands that wait for `EXEC`, and of output, which includes messages and
    /// a reply that is being read.
    pub(crate) fn parts(&self) -> [u64; 3] {
        let [queued, unsent, messages, coming] =
            [&self.queued_bytes, &self.unsent_bytes, &self.message_bytes, &self.coming_bytes]
                .map(|bytes| bytes.load(Relaxed) as u64);
        let output = unsent + messages + coming;
        [self.held_bytes.load(Relaxed).saturating_sub(queued + output), queued, output]
    }

    /// Bytes for which the client is responsible: all but a reply that is being read.
    fn own_bytes(&self) -> u64 {
        self.held_bytes.load(Relaxed).saturating_sub(self.coming_bytes.load(Relaxed) as u64)
    }

    /// Whether a reply is being read for the connection, and does not itself wait for memory.
    fn is_gathering(&self) -> bool {
        self.coming_bytes.load(Relaxed) > 0 && !self.waits.load(Relaxed)
    }

    /// Whether other connections are closed before this one.
    pub(crate) fn is_spared(&self) -> bool {
        self.is_spared.load(Relaxed)
    }

    /// Sets whether other connections are closed before this one.
    pub(crate) fn spare(&self, is_spared: bool) {
        self.is_spared.store(is_spared, Relaxed);
    }

    /// Stores the task that serves the connection, so that it can be aborted.
    pub(crate) fn set_task(&self, task: AbortHandle) {
        *self.task.lock() = Some(task);
    }
}

impl Memory {
    /// Limits connections to `bytes_max` together. `lend` receives the used memory.
    pub(crate) fn new(
        bytes_max: u64,
        counters: Arc<Counters>,
        lend: impl Fn(u64) + Send + Sync + 'static,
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
            waiting: AtomicUsize::new(0),
            relieved: Notify::new(),
            queue: tokio::sync::Mutex::new(()),
            next_id: AtomicU64::new(0),
            accounts: Mutex::default(),
            closed_at: Mutex::default(),
            spared_since: Mutex::default(),
            lend: Box::new(lend),
            lent_steps: AtomicU64::new(0),
        }
    }

    /// The limit for a connection while the others use little: a quarter of the memory setting,
    /// which is a third more than the common limit.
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

    /// The effective limits for the messages of a subscriber; none is 0.
    pub(crate) fn subscriber_limits(&self) -> SubscriberLimits {
        let SubscriberLimits { bytes_max, soft_bytes_max, soft_for } = *self.subscriber_limits.read();
        let or_most = |bytes: u64| if bytes == 0 { u64::MAX } else { bytes };
        let bytes_max = or_most(bytes_max).min(self.client_bytes_max());
        SubscriberLimits { bytes_max, soft_bytes_max: or_most(soft_bytes_max), soft_for }
    }

    /// Disconnects a subscriber that does not read its messages.
    pub(crate) fn close_subscriber(&self, account: &Account, message_bytes: usize, why: &str) {
        let Some(task) = account.task.lock().take() else { return };
        counters::add(&self.counters.closed_over_limit, 1);
        counters::add(&self.counters.closed_subscribers, 1);
        tracing::warn!(
            event = "client_closed",
            "closed the connection of {}: {message_bytes} bytes of messages wait for it, {why} (client-output-buffer-limit pubsub)",
            account.peer
        );
        task.abort();
    }

    /// The counters of closed connections.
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
        let (all, own) = (self.held_bytes(), account.held_bytes.load(Relaxed));
        let is_alone = all.saturating_sub(own) <= self.bytes_max / ALONE_PART;
        all >= if is_alone { self.single_bytes_max() } else { self.bytes_max }
    }

    fn holds_most(&self, account: &Account) -> bool {
        let accounts = self.accounts.lock();
        let most = accounts.values().max_by_key(|other| (other.held_bytes.load(Relaxed), other.id));
        most.is_none_or(|most| most.id == account.id)
    }

    /// Reports a change to the node.
    fn changed(&self, held_bytes: u64) {
        let steps = held_bytes / LENT_STEP_BYTES;
        if self.lent_steps.load(Relaxed) != steps {
            self.lent_steps.store(steps, Relaxed);
            (self.lend)(steps * LENT_STEP_BYTES);
        }
    }

    fn has_room(&self, bytes: u64) -> bool {
        let held = self.held_bytes.load(SeqCst);
        held == 0 || held + bytes <= self.bytes_max
    }

    /// Opens the account of a new connection.
    pub(crate) fn account(&self, peer: SocketAddr) -> Arc<Account> {
        let id = self.next_id.fetch_add(1, Relaxed);
        Arc::new(Account {
            id,
            peer,
            held_bytes: AtomicU64::new(0),
            queued_bytes: AtomicUsize::new(0),
            unsent_bytes: AtomicUsize::new(0),
            message_bytes: AtomicUsize::new(0),
            coming_bytes: AtomicUsize::new(0),
            traffic: Default::default(),
            waits: AtomicBool::new(false),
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
        let _waiting = Waiting::new(self, None);
        let _first = self.queue.lock().await;
        self.until(|| self.has_room(bytes)).await;
    }

    /// Waits until a long reply to `account` fits beside the memory of the others. A reply longer
    /// than the limit waits for half of it. Returns how many of the bytes to count: at most the
    /// limit, because an estimate may be far too high.
    pub(crate) async fn room_for_reply(&self, expected_bytes: u64, account: &Account) -> u64 {
        let bytes = expected_bytes.min(self.bytes_max / 2);
        let has_room = || {
            let others = self.held_bytes.load(SeqCst).saturating_sub(account.held_bytes.load(Relaxed));
            others == 0 || others + bytes <= self.bytes_max
        };
        if !has_room() {
            let _waiting = Waiting::new(self, Some(account));
            let _first = self.queue.lock().await;
            self.until(has_room).await;
        }
        expected_bytes.min(self.bytes_max)
    }

    /// Waits until `account` may grow again.
    pub(crate) async fn relief(&self, account: &Account) {
        let _waiting = Waiting::new(self, None);
        while self.is_full_for(account) {
            let relieved = self.relieved.notified();
            if self.is_full_for(account) {
                relieved.await;
            }
        }
    }

    /// Admission control for a connection that uses no memory yet: waits while the limit is
    /// reached.
    pub(crate) async fn admission(&self) {
        if self.is_full() {
            self.room(COUNTED_BYTES_MIN as u64).await;
        }
    }

    /// Waits while the limit is exceeded, unless `account` is the largest user: that one continues,
    /// so that it can finish and release its memory.
    pub(crate) async fn wait_below_limit(&self, account: &Account) {
        if self.held_bytes() > self.bytes_max {
            let _waiting = Waiting::new(self, Some(account));
            self.until(|| self.held_bytes() <= self.bytes_max || self.holds_most(account)).await;
        }
    }

    async fn until(&self, is_relieved: impl Fn() -> bool) {
        while !is_relieved() {
            let relieved = self.relieved.notified();
            if !is_relieved() && timeout(RELIEF_WITHIN, relieved).await.is_err() {
                self.press();
            }
        }
    }

    /// Disconnects the client with the largest memory use, at most one in [`RELIEF_WITHIN`], since
    /// its memory is released a moment later.
    pub(crate) fn press(&self) {
        let now = crate::time::now();
        let mut closed_at = self.closed_at.lock();
        if closed_at.is_some_and(|at| now.duration_since(at) < RELIEF_WITHIN) {
            return;
        }
        let accounts = self.accounts.lock();
        if accounts.values().any(|account| account.is_gathering()) {
            let since = *self.spared_since.lock().get_or_insert(now);
            if now.duration_since(since) < SPARED_FOR {
                return;
            }
        }
        let is_open = |account: &&Arc<Account>| {
            account.own_bytes() > 0 && !account.is_spared() && account.task.lock().is_some()
        };
        let open = accounts.values().filter(is_open);
        let most = open.max_by_key(|account| account.own_bytes());
        let Some((account, task)) = most.and_then(|account| Some((account, account.task.lock().take()?)))
        else {
            return;
        };
        *closed_at = Some(now);
        *self.spared_since.lock() = None;
        counters::add(&self.counters.closed_over_limit, 1);
        tracing::warn!(
            event = "client_closed",
            "closed the connection of {}: it held {} bytes, the most of {} that all clients had in hand, and {} are the limit",
            account.peer,
            account.held_bytes.load(Relaxed),
            self.held_bytes(),
            self.bytes_max
        );
        task.abort();
    }
}

/// Marks a connection that waits for memory.
struct Waiting<'m> {
    memory: &'m Memory,
    account: Option<&'m Account>,
}

impl<'m> Waiting<'m> {
    fn new(memory: &'m Memory, account: Option<&'m Account>) -> Waiting<'m> {
        memory.waiting.fetch_add(1, SeqCst);
        if let Some(account) = account {
            account.waits.store(true, Relaxed);
        }
        Waiting { memory, account }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.memory.waiting.fetch_sub(1, SeqCst);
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
    /// An empty reservation.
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

    /// Records how many of the reserved bytes are commands queued for `EXEC`, unsent replies, and a reply
    /// that is being read.
    pub(crate) fn set_parts(&self, queued_bytes: usize, unsent_bytes: usize, coming_bytes: usize) {
        self.account.coming_bytes.store(coming_bytes, Relaxed);
        self.account.queued_bytes.store(queued_bytes, Relaxed);
        self.account.unsent_bytes.store(unsent_bytes, Relaxed);
    }

    /// Records how many of the reserved bytes are messages.
    pub(crate) fn set_message_bytes(&self, message_bytes: usize) {
        self.account.message_bytes.store(message_bytes, Relaxed);
    }

    /// Changes the size. Free of cost while the counted size stays the same, as it does for small
    /// amounts.
    pub(crate) fn set(&mut self, bytes: usize) {
        let bytes = if bytes < COUNTED_BYTES_MIN { 0 } else { bytes as u64 };
        let former = self.bytes;
        if bytes == former {
            return;
        }
        self.bytes = bytes;
        if bytes > former {
            if !self.account.is_listed.swap(true, Relaxed) {
                self.memory.accounts.lock().insert(self.account.id, Arc::clone(&self.account));
            }
            self.account.held_bytes.fetch_add(bytes - former, Relaxed);
            let held = self.memory.held_bytes.fetch_add(bytes - former, SeqCst) + (bytes - former);
            self.memory.changed(held);
            return;
        }
        self.account.held_bytes.fetch_sub(former - bytes, Relaxed);
        let held = self.memory.held_bytes.fetch_sub(former - bytes, SeqCst) - (former - bytes);
        self.memory.changed(held);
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
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    fn reservation(memory: &Arc<Memory>, bytes: usize) -> (Reservation, Arc<Account>) {
        let account = memory.account((Ipv4Addr::LOCALHOST, 1).into());
        let mut reservation = Reservation::new(memory, &account);
        reservation.set(bytes);
        (reservation, account)
    }

    fn account() -> Arc<Memory> {
        Arc::new(Memory::new(100 << 10, Arc::default(), |_| {}))
    }

    fn closed(memory: &Memory) -> u64 {
        counters::read(&memory.counters.closed_over_limit)
    }

    /// Regression: a client that read its replies was disconnected as the largest user, while a
    /// long reply was being read for one that had left.
    #[tokio::test(start_paused = true)]
    async fn no_connection_is_closed_while_a_reply_is_read() {
        let memory = account();
        let (_input, sender) = reservation(&memory, 60 << 10);
        let (reply, asker) = reservation(&memory, 40 << 10);
        for account in [&sender, &asker] {
            account.set_task(tokio::spawn(std::future::pending::<()>()).abort_handle());
        }
        reply.set_parts(0, 0, 40 << 10);
        let mut spared = Duration::ZERO;
        while sender.task.lock().is_some() {
            memory.press();
            tokio::time::advance(RELIEF_WITHIN).await;
            spared += RELIEF_WITHIN;
        }
        assert_eq!(spared, SPARED_FOR + RELIEF_WITHIN, "the disk may be stuck");
        // A connection that waits for memory is not reading.
        let (_other, next) = reservation(&memory, 60 << 10);
        next.set_task(tokio::spawn(std::future::pending::<()>()).abort_handle());
        let waiting = Waiting::new(&memory, Some(&asker));
        memory.press();
        assert!(next.task.lock().is_none());
        drop(waiting);
    }

    /// Regression: an estimate of 300 GB for a reply counted as used memory.
    #[tokio::test]
    async fn a_guess_takes_no_more_than_there_is() {
        let memory = account();
        let (_reservation, account) = reservation(&memory, 0);
        assert_eq!(memory.room_for_reply(300 << 30, &account).await, 100 << 10);
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_goes_on_as_soon_as_there_is_room() {
        let memory = account();
        let (mut first, _) = reservation(&memory, 90 << 10);
        let begun = Instant::now();
        memory.room(10 << 10).await;
        tokio::join!(memory.room(20 << 10), async { first.set(80 << 10) });
        assert_eq!((begun.elapsed(), closed(&memory)), (Duration::ZERO, 0));
        drop(first);
        assert_eq!((memory.held_bytes(), memory.accounts.lock().len()), (0, 0));
    }

    /// Regression: a client that wrote a long pipeline before it read a reply was disconnected,
    /// although no other needed the memory.
    #[test]
    fn one_alone_may_hold_more_than_all_together() {
        let memory = account();
        let (mut alone, account) = reservation(&memory, 120 << 10);
        assert!(memory.is_full() && !memory.is_full_for(&account));
        let (other, _) = reservation(&memory, 10 << 10);
        assert!(memory.is_full_for(&account));
        drop(other);
        alone.set(140 << 10);
        assert!(memory.is_full_for(&account));
    }

    #[tokio::test(start_paused = true)]
    async fn of_those_that_hold_too_much_together_the_one_that_holds_most_goes_on() {
        let memory = account();
        let (mut most, first) = reservation(&memory, 80 << 10);
        let (_less, second) = reservation(&memory, 60 << 10);
        let begun = Instant::now();
        memory.wait_below_limit(&first).await;
        tokio::join!(memory.wait_below_limit(&second), async { most.set(40 << 10) });
        assert_eq!((begun.elapsed(), closed(&memory)), (Duration::ZERO, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn the_one_that_holds_most_is_closed_when_nothing_else_helps() {
        let memory = account();
        let (_little, little) = reservation(&memory, 40 << 10);
        let (much, account) = reservation(&memory, 60 << 10);
        let stalled = tokio::spawn(async move {
            let _much = much;
            std::future::pending::<()>().await;
        });
        account.set_task(stalled.abort_handle());
        little.set_task(tokio::spawn(std::future::pending::<()>()).abort_handle());
        memory.room(10 << 10).await;
        assert!(stalled.await.unwrap_err().is_cancelled());
        assert_eq!((memory.held_bytes(), closed(&memory)), (40 << 10, 1));
    }
}
