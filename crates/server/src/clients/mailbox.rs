//! Messages for a subscriber, between the publisher and the client's connection.
//!
//! Publishers append without waiting; the connection drains the mailbox as its client reads. A
//! client that does not read is disconnected at a limit.

use crate::memory::Reservation;
use bytes::Bytes;
use kvorum_model::Publication;
use kvorum_node::Subscriber;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Estimated overhead of a message besides its content and channel name, in bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// The messages that wait for one connection.
pub(crate) struct Mailbox {
    waiting: Mutex<MailboxState>,
    arrived: Notify,
}

struct MailboxState {
    messages: VecDeque<Message>,
    message_bytes: usize,
    /// The memory taken by the channel names and patterns to which the connection has subscribed, in bytes.
    name_bytes: usize,
    reservation: Reservation,
    /// The time since which the queued messages have exceeded the soft limit.
    over_since: Option<Instant>,
    /// Whether the connection was closed because its queued messages exceeded an output buffer limit.
    is_closed: bool,
}

/// A message for one client.
pub(crate) enum Message {
    /// A published message, with the pattern that matched if the client subscribed by pattern.
    Published(Arc<Publication>, Option<Bytes>),
    /// A command, for `MONITOR`.
    Line(Arc<str>),
    /// Invalidates a key in the client-side cache; `None` invalidates all keys.
    Written(Option<Bytes>),
    /// The connection with this id, to which invalidations were redirected, has closed.
    RedirectClosed(u64),
}

impl Message {
    fn bytes(&self) -> usize {
        MESSAGE_OVERHEAD_BYTES
            + match self {
                Message::Published(publication, _) => publication.channel.len() + publication.message.len(),
                Message::Line(line) => line.len(),
                Message::Written(key) => key.as_ref().map_or(0, Bytes::len),
                Message::RedirectClosed(_) => 0,
            }
    }
}

impl Subscriber for Mailbox {
    fn deliver(&self, publication: &Arc<Publication>, pattern: Option<&Bytes>) {
        self.put(Message::Published(Arc::clone(publication), pattern.cloned()));
    }
}

impl Mailbox {
    /// Adds a message and wakes the connection, unless that was closed because of a limit. Closes it if its waiting
    /// messages now exceed an output buffer limit.
    pub(crate) fn put(&self, message: Message) {
        let mut waiting = self.waiting.lock();
        if waiting.is_closed {
            return;
        }

        waiting.message_bytes += message.bytes();
        waiting.messages.push_back(message);
        waiting.update_reservation();
        waiting.enforce_limits();

        drop(waiting);
        self.arrived.notify_one();
    }

    /// An empty mailbox, whose memory is counted in `reservation`.
    pub(crate) fn new(reservation: Reservation) -> Mailbox {
        let waiting = MailboxState {
            messages: VecDeque::new(),
            message_bytes: 0,
            name_bytes: 0,
            reservation,
            over_since: None,
            is_closed: false,
        };
        Mailbox { waiting: Mutex::new(waiting), arrived: Notify::new() }
    }

    /// Sets the memory taken by the channel names and patterns to which the connection has subscribed.
    pub(crate) fn set_name_bytes(&self, name_bytes: usize) {
        let mut waiting = self.waiting.lock();
        waiting.name_bytes = name_bytes;
        waiting.update_reservation();
    }

    /// Removes and returns the oldest messages until their size reaches `bytes_max`. The last one may exceed it.
    pub(crate) fn take(&self, bytes_max: usize) -> Vec<Message> {
        let mut waiting = self.waiting.lock();
        let mut taken = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(message) = waiting.messages.pop_front()
        {
            bytes += message.bytes();
            taken.push(message);
        }

        if waiting.messages.is_empty() {
            // Free the capacity that a burst has left behind.
            waiting.messages = VecDeque::new();
        }
        waiting.message_bytes -= bytes;
        waiting.update_reservation();
        // This also stops the timer of the soft limit if the rest is within that limit.
        waiting.enforce_limits();
        taken
    }

    /// Resolves once there are messages.
    pub(crate) async fn until_nonempty(&self) {
        while self.waiting.lock().messages.is_empty() {
            self.arrived.notified().await;
        }
    }

    /// Closes the connection if its queued messages exceed the hard or soft output buffer limit. Must be
    /// called periodically while the client does not read.
    pub(crate) fn check_limits(&self) {
        self.waiting.lock().enforce_limits();
    }
}

impl MailboxState {
    fn update_reservation(&mut self) {
        self.reservation.set_message_bytes(self.message_bytes);
        self.reservation.set(self.message_bytes + self.name_bytes);
    }

    /// Closes the connection and drops its messages if they exceed the hard limit, or the soft limit for too long.
    fn enforce_limits(&mut self) {
        let limits = self.reservation.memory().subscriber_limits();
        let bytes = self.message_bytes as u64;
        if bytes <= limits.soft_bytes_max {
            self.over_since = None;
        }

        let is_over_hard_limit = bytes > limits.bytes_max;
        let is_over_soft_limit = bytes > limits.soft_bytes_max && {
            let now = crate::base::time::now();
            now.duration_since(*self.over_since.get_or_insert(now)) >= limits.soft_for
        };
        if self.is_closed || !(is_over_hard_limit || is_over_soft_limit) {
            return;
        }

        let why = if is_over_hard_limit {
            format!("over the hard limit of {}", limits.bytes_max)
        } else {
            format!("over the soft limit of {} for {} s", limits.soft_bytes_max, limits.soft_for.as_secs())
        };

        self.reservation.memory().close_subscriber(self.reservation.account(), self.message_bytes, &why);
        self.is_closed = true;
        self.message_bytes = 0;
        self.messages = VecDeque::new();
        self.update_reservation();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::counters::read;
    use crate::memory::{Memory, SubscriberLimits};
    use kvorum_model::Audience;
    use std::net::Ipv4Addr;
    use std::time::Duration;

    const LIMITS: SubscriberLimits =
        SubscriberLimits { bytes_max: 100_000, soft_bytes_max: 20_000, soft_for: Duration::from_secs(60) };

    /// Creates a fake subscriber. Returns its connection task, which never ends, its message queue, and the
    /// server's memory accounting.
    fn subscriber() -> (tokio::task::JoinHandle<()>, Mailbox, Arc<Memory>) {
        let memory = Arc::new(Memory::new(1 << 20, Arc::default(), |_| {}));
        memory.limit_subscribers(LIMITS);
        let account = memory.account((Ipv4Addr::LOCALHOST, 1).into());
        let task = tokio::spawn(std::future::pending());
        account.set_task(task.abort_handle());
        (task, Mailbox::new(Reservation::new(&memory, &account)), memory)
    }

    fn message(bytes: usize) -> Arc<Publication> {
        Arc::new(Publication {
            audience: Audience::Channel,
            channel: Bytes::new(),
            message: vec![b'x'; bytes].into(),
        })
    }

    #[tokio::test(start_paused = true)]
    async fn messages_are_counted_until_they_are_taken() {
        let (task, mailbox, memory) = subscriber();
        for _ in 0..3 {
            mailbox.deliver(&message(5000), None);
        }
        assert_eq!(memory.held_bytes(), 3 * 5064);
        assert_eq!([mailbox.take(6000).len(), mailbox.take(1).len(), mailbox.take(1).len()], [2, 1, 0]);
        assert_eq!(memory.held_bytes(), 0);
        assert!(!task.is_finished());
    }

    #[tokio::test(start_paused = true)]
    async fn a_subscriber_over_the_hard_limit_is_closed_at_once() {
        let (task, mailbox, memory) = subscriber();
        for _ in 0..11 {
            mailbox.deliver(&message(10_000), None);
        }
        assert!(task.await.unwrap_err().is_cancelled());
        assert_eq!((memory.held_bytes(), read(&memory.counters().closed_subscribers)), (0, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_subscriber_that_stays_over_the_soft_limit_is_closed() {
        let (task, mailbox, memory) = subscriber();
        mailbox.deliver(&message(30_000), None);
        tokio::time::advance(LIMITS.soft_for / 2).await;
        assert_eq!(mailbox.take(1).len(), 1, "it reads: the time begins anew");
        mailbox.deliver(&message(30_000), None);
        tokio::time::advance(LIMITS.soft_for * 2 / 3).await;
        mailbox.check_limits();
        assert_eq!(read(&memory.counters().closed_subscribers), 0);
        tokio::time::advance(LIMITS.soft_for / 3).await;
        mailbox.check_limits();
        assert!(task.await.unwrap_err().is_cancelled());
        assert_eq!(read(&memory.counters().closed_over_limit), 1);
    }
}
