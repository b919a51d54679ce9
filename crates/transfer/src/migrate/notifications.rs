//! Learns from keyspace notifications which keys a primary has written.

use super::locator::{Locator, locked};
use super::worker::{Signals, Worker};
use crate::clock::{self, Interval};
use crate::data::batch::Batch;
use crate::error::{Context as _, Result, printable};
use crate::remote::connection::{Connection, Endpoint, refusable};
use crate::reply::Reply;
use std::collections::HashMap;
use std::io::{BufRead as _, ErrorKind};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const BYTES_MAX: usize = 64 << 20;
const ENTRY_BYTES: usize = 128;
const POLL_EVERY: Duration = Duration::from_millis(1);
const KEEP_ALIVE_SECONDS: u64 = 5;
const TIMEOUT: Duration = Duration::from_secs(30);

/// How long the start waits for the first subscription. After that, the migration goes on while the thread retries.
const FIRST_SUBSCRIPTION_WITHIN: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Events {
    /// The databases and keys, each with whether anything but an expiration or eviction has happened to it.
    pub(super) keys: HashMap<(String, Vec<u8>), bool>,
    /// Whether notifications have been lost.
    pub(super) has_gap: bool,
    bytes: usize,
}

#[derive(Default)]
struct Inbox {
    events: Events,
    /// The address of the server while the subscription exists.
    server: Option<String>,
    /// When the server last sent something, or else when the migration started.
    contact_at: Option<Instant>,
    /// The numbers of the last barrier that was requested, and of the last that has come back.
    requested: u64,
    passed: u64,
}

pub(super) struct Subscription {
    inbox: Arc<Mutex<Inbox>>,
    pub(super) worker: Worker<()>,
}

impl Subscription {
    /// Starts a thread that collects the keyspace notifications of one database or of all. It subscribes again at the
    /// current primary whenever the connection is lost.
    pub(super) fn start(locator: &Arc<Locator>, database: Option<&str>) -> Result<Subscription> {
        let inbox = Arc::<Mutex<Inbox>>::default();
        let pattern = format!("__keyevent@{}__:*", database.unwrap_or("*"));
        locked(&inbox).contact_at = Some(clock::now());

        let shared = Arc::clone(&inbox);
        let locator = Arc::clone(locator);
        let worker = Worker::start(move |signals| {
            signals.repeat(&locator, |primary, _| {
                let ended = listen(primary, &pattern, &shared, signals);
                locked(&shared).server = None;
                ended.map(|()| None)
            })
        })?;

        // A switch is declined while there is no subscription, and it may be requested as soon as this returns.
        let deadline = clock::now() + FIRST_SUBSCRIPTION_WITHIN;
        while locked(&inbox).server.is_none() && worker.is_running() && clock::now() < deadline {
            clock::pause(POLL_EVERY);
        }
        Ok(Subscription { inbox, worker })
    }

    pub(super) fn take(&self) -> Events {
        std::mem::take(&mut locked(&self.inbox).events)
    }

    /// Returns the time since the last contact with the primary, or zero if that is usual.
    pub(super) fn silence(&self) -> Duration {
        let elapsed = locked(&self.inbox).contact_at.map(|time| time.elapsed());
        elapsed.filter(|elapsed| elapsed.as_secs() > 2 * KEEP_ALIVE_SECONDS).unwrap_or_default()
    }

    /// Requests a barrier, which arrives after the notifications of all writes so far.
    pub(super) fn request_barrier(&self) {
        locked(&self.inbox).requested += 1;
    }

    /// Returns whether the last barrier has arrived, or `None` if there is no subscription at this server.
    pub(super) fn has_passed(&self, server: &str) -> Option<bool> {
        let mut inbox = locked(&self.inbox);
        // A former primary may still be running. The thread then subscribes again.
        inbox.server.take_if(|subscribed| subscribed != server);
        inbox.server.is_some().then_some(inbox.passed == inbox.requested)
    }
}

/// Subscribes to a primary's keyspace notifications and adds them to `inbox`, until the connection fails, the server is
/// no longer the primary, or the worker is dropped. A requested barrier is sent as a numbered `PING`, whose reply follows
/// all earlier notifications.
fn listen(primary: &Endpoint, pattern: &str, inbox: &Mutex<Inbox>, signals: &Signals) -> Result<()> {
    let mut connection = Connection::with_timeout(primary, TIMEOUT)?;
    refusable(connection.call(&[b"PSUBSCRIBE", pattern.as_bytes()]))?
        .context("cannot subscribe to the keyspace notifications")?;
    // Writes from before this subscription have gone unnoticed.
    locked(inbox).events.has_gap = true;
    locked(inbox).server = Some(primary.address.clone());

    let mut sent_barrier = 0;
    let mut unanswered_pings = 0u32;
    let mut keep_alive = Interval::of_seconds(KEEP_ALIVE_SECONDS);
    let mut previous = Reply::Nil;
    while signals.is_wanted() {
        // `Subscription::has_passed` clears `server` when it finds that another server is the primary.
        let Inbox { requested, server: Some(_), .. } = *locked(inbox) else {
            return Err(connection.lost(&std::io::Error::other("it is no longer the primary")));
        };

        if requested > sent_barrier || keep_alive.is_due() {
            sent_barrier = requested;
            unanswered_pings += 1;
            connection.send(&Batch::of(&[b"PING", sent_barrier.to_string().as_bytes()]))?;
        }
        // A blocking read is safe only while a reply is due. Otherwise poll, to notice a requested barrier soon.
        if unanswered_pings == 0 && !has_data(&mut connection)? {
            continue;
        }

        let message = connection.read()?;
        locked(inbox).contact_at = Some(clock::now());
        if message.at(0).bytes() == b"pong" {
            let barrier = message.at(1).text().parse().unwrap_or(0);
            locked(inbox).passed = barrier;
            unanswered_pings = unanswered_pings.saturating_sub(1);
        } else {
            locked(inbox).events.add(&message, &previous);
        }
        previous = message;
    }
    Ok(())
}

/// Waits a moment for the start of a message, and returns `false` if none has come. An error or the end of the connection
/// counts as data, so that the next read reports it.
fn has_data(connection: &mut Connection) -> Result<bool> {
    if !connection.stream.buffer().is_empty() {
        return Ok(true);
    }

    connection.socket.set_read_timeout(Some(POLL_EVERY))?;
    let is_silent = connection.stream.fill_buf().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
    connection.socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(!is_silent)
}

impl Events {
    /// Records the key of a keyspace notification, and whether it was written rather than expired or evicted. If the
    /// recorded keys take too much memory, they are dropped and noted as lost. `previous` is the preceding message.
    fn add(&mut self, message: &Reply, previous: &Reply) {
        // A message consists of `pmessage`, the pattern, the channel `__keyevent@DATABASE__:EVENT`, and the
        // key.
        let channel = printable(message.at(2).bytes());
        let key = message.at(3).bytes();
        let parts = channel.strip_prefix("__keyevent@").and_then(|rest| rest.split_once("__:"));
        // The migration's own reads cause misses.
        let Some((database, event)) =
            parts.filter(|(database, event)| *event != "keymiss" && database.parse::<u16>().is_ok())
        else {
            return;
        };

        // The expiration of the last field of a hash is followed by the deletion of the key.
        let has_lost_fields = previous.at(2).bytes().ends_with(b":hexpired") && previous.at(3).bytes() == key;
        let is_expiration =
            matches!(event, "expired" | "hexpired" | "evicted") || event == "del" && has_lost_fields;

        if self.bytes > BYTES_MAX {
            *self = Events { has_gap: true, ..Events::default() };
        }
        let is_write = self.keys.entry((database.to_owned(), key.to_vec())).or_insert_with(|| {
            self.bytes += key.len() + ENTRY_BYTES;
            false
        });
        *is_write |= !is_expiration;
    }
}
