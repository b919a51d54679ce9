//! The socket of a connection, with queues for unsent replies and for input received ahead.
//!
//! The server keeps receiving while replies wait for the client. Many clients write a whole pipeline before
//! they read the first reply, so both sides would otherwise deadlock.

use crate::base::counters;
use crate::memory::{Account, EVICTION_DELAY, Memory, Reservation};
use crate::net::local::INPUT_BYTES;
use crate::net::stream::Stream;
use crate::net::write_timeout::WriteTimeout;
use bytes::{Buf, Bytes, BytesMut};
use kvorum_model::Invariant;
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, Interest, ReadBuf, Ready};
use tokio::time::{Instant, timeout, timeout_at};

/// The number of unsent reply bytes up to which further commands are executed without waiting for the client,
/// unless memory is scarce.
pub(super) const UNSENT_BYTES: usize = 1 << 20;

/// If at least this many bytes of a buffer were sent, its unsent rest is copied so that the buffer can be
/// freed.
const COPIED_BYTES_MIN: usize = 64 << 10;

/// A client that reads none of its replies for this long is disconnected, so that they do not stay in memory.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// How long a client may read nothing before it is disconnected, once its connection has reached its memory
/// limit. The server then cannot receive, and the client may be waiting for it to do so.
const FULL_FOR: Duration = Duration::from_secs(5);

/// The interval at which the server checks that a waiting client is still connected, if that client has
/// already sent a lot of further input.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The socket of a connection, with its queues and memory reservation.
pub(crate) struct ClientSocket {
    stream: Stream,
    reservation: Reservation,
    /// The bytes that the connection uses for each [`MemoryUse`], besides the socket's own queues of unsent
    /// replies and buffered input.
    held: [usize; 5],
    unsent: Pieces<Bytes>,
    /// Time of the last progress in either direction.
    moved_at: Instant,
    /// Whether the account says that the server waits for the rest of the client's input.
    awaits_input: bool,
    /// The time from which a client that does not read is given `STALLED_AFTER`, if that is later than `moved_at`.
    excused_at: Option<Instant>,
    ahead: Pieces<BytesMut>,
    /// The bytes of input consumed since unsent replies began to queue up for this client.
    input_bytes_since_backlog: usize,
    /// Whether the client has closed its side.
    ended: bool,
}

/// The purposes for which a connection uses memory, besides the queues of [`ClientSocket`].
#[derive(Clone, Copy)]
pub(crate) enum MemoryUse {
    /// The input buffer that holds a long command which has not been received completely.
    Input,
    /// The parser's list of argument positions for a command that has not been received completely.
    Words,
    /// Commands that wait for `EXEC`, and replies that wait for earlier ones.
    Queue,
    /// Serialized replies that are not sent yet.
    Reply,
    /// Memory reserved for a long reply whose data is still being fetched from the disk or from other nodes.
    PendingReply,
}

/// A queue of bytes, which frees each piece after its use.
struct Pieces<B> {
    pieces: VecDeque<B>,
    bytes: usize,
}

impl<B: Buf> Pieces<B> {
    fn new() -> Pieces<B> {
        Pieces { pieces: VecDeque::new(), bytes: 0 }
    }

    fn push(&mut self, piece: B) {
        self.bytes += piece.remaining();
        self.pieces.push_back(piece);
    }

    fn first(&self) -> &[u8] {
        self.pieces.front().map_or(&[], Buf::chunk)
    }

    /// Consumes `bytes` bytes of the first buffer in the queue, and frees that buffer once it is empty.
    fn advance(&mut self, bytes: usize) {
        let Some(piece) = self.pieces.front_mut() else { return };
        piece.advance(bytes);
        self.bytes -= bytes;

        if !piece.has_remaining() {
            self.pieces.pop_front();
        }
        // Free the queue's own allocation too, so that an idle connection keeps none.
        if self.pieces.is_empty() {
            self.pieces = VecDeque::new();
        }
    }
}

impl ClientSocket {
    pub(crate) fn new(stream: Stream, reservation: Reservation) -> ClientSocket {
        ClientSocket {
            stream,
            reservation,
            held: [0; 5],
            unsent: Pieces::new(),
            moved_at: crate::base::time::now(),
            awaits_input: false,
            excused_at: None,
            ahead: Pieces::new(),
            input_bytes_since_backlog: 0,
            ended: false,
        }
    }

    /// Registers the socket with the runtime of another thread; see [`Stream::move_to`].
    pub(super) fn move_to(&mut self, runtime: &tokio::runtime::Handle) -> io::Result<()> {
        self.stream.move_to(runtime)
    }

    /// Whether some replies are still unsent.
    pub(super) fn has_unsent(&self) -> bool {
        self.unsent.bytes > 0
    }

    fn memory(&self) -> &Memory {
        self.reservation.memory()
    }

    /// The memory of all connections, and this connection's account.
    pub(super) fn account(&self) -> (Arc<Memory>, Arc<Account>) {
        (Arc::clone(self.reservation.memory()), Arc::clone(self.reservation.account()))
    }

    /// Returns whether input that was read from the socket early is still waiting to be consumed.
    pub(crate) fn has_buffered_input(&self) -> bool {
        self.ahead.bytes > 0
    }

    /// Returns `false` if a receive would certainly have to wait.
    pub(super) fn may_have_input(&self) -> bool {
        self.ahead.bytes > 0 || self.stream.may_be_readable()
    }

    /// Records that the connection now uses `bytes` of memory for the purpose `what`.
    pub(crate) fn set_used(&mut self, what: MemoryUse, bytes: usize) {
        if let Some(held) = self.held.get_mut(what as usize) {
            *held = bytes;
        }
        self.update_reservation();
    }

    /// Replaces the memory reserved for a reply that was being fetched with the actual size of the unsent
    /// replies, `bytes`. This is a single step, so that no other connection can take the memory in between.
    pub(super) fn reserve_reply(&mut self, bytes: usize) {
        let [_, _, _, reply, pending_reply] = &mut self.held;
        *reply = bytes;
        *pending_reply = 0;
        self.update_reservation();
    }

    /// Waits until `bytes` more fit under the memory limit.
    pub(crate) async fn room(&mut self, bytes: usize) -> io::Result<()> {
        let (memory, account) = self.account();
        self.while_sending(memory.room_to_grow(bytes as u64, &account)).await
    }

    /// Waits until a reply of about `bytes` fits under the memory limit, and reserves it.
    pub(super) async fn room_for_reply(&mut self, bytes: usize) -> io::Result<usize> {
        // Release the reservation for the previous reply first. Connections that waited while they held one
        // could wait for each other forever, because such a reservation gets no client disconnected.
        self.set_used(MemoryUse::PendingReply, 0);

        let (memory, account) = self.account();
        let bytes = self.while_sending(memory.room_for_reply(bytes as u64, &account)).await?;
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.set_used(MemoryUse::PendingReply, bytes);
        Ok(bytes)
    }

    /// Waits while the memory limit is exceeded, unless this connection is the largest user.
    pub(crate) async fn wait_below_limit(&mut self) -> io::Result<()> {
        let (memory, account) = self.account();
        self.while_sending(memory.wait_below_limit(&account)).await
    }

    /// Waits for `future`, and sends replies in the meantime, which may be what releases the memory.
    async fn while_sending<T>(&mut self, future: impl Future<Output = T>) -> io::Result<T> {
        tokio::select! {
            biased;
            done = future => Ok(done),
            error = self.send_all() => Err(error),
        }
    }

    /// Sends replies as the client reads. Returns only on an error.
    async fn send_all(&mut self) -> io::Error {
        while self.unsent.bytes > 0 {
            if let Err(error) = self.ready(Interest::WRITABLE).await {
                return error;
            }
            if let Err(error) = self.send_queued() {
                return error;
            }
            self.update_reservation();
        }
        std::future::pending().await
    }

    /// Whether the memory limit is reached for this connection.
    pub(crate) fn is_memory_scarce(&self) -> bool {
        self.memory().is_full_for(self.reservation.account())
    }

    /// Waits while the memory limit is reached, unless this connection uses memory itself, which it
    /// can release only by continuing.
    pub(crate) async fn admission(&self) {
        if self.held_bytes() == 0 {
            self.memory().admission().await;
        }
    }

    fn held_bytes(&self) -> usize {
        self.held.iter().sum::<usize>() + self.unsent.bytes + self.ahead.bytes + self.stream.held_bytes()
    }

    /// Charges the memory that the connection uses now to its reservation.
    fn update_reservation(&mut self) {
        let [_, _, queue, reply, pending_reply] = self.held;
        self.reservation.set_parts(queue, reply + self.unsent.bytes, pending_reply);
        self.reservation.set(self.held_bytes());
    }

    /// Sends as much as the client takes at once, and queues the rest. Returns the buffer if
    /// nothing is left.
    pub(crate) fn send(&mut self, mut bytes: Vec<u8>) -> io::Result<Option<Vec<u8>>> {
        let sent = self.try_send(&bytes)?;
        if sent == bytes.len() {
            return Ok(Some(bytes));
        }

        // Release the buffer's spare capacity before queueing it.
        bytes.shrink_to_fit();
        self.queue_rest(Bytes::from(bytes), sent);
        Ok(None)
    }

    /// Sends as much of a chunk of output as the socket accepts, and queues the rest.
    pub(crate) fn send_piece(&mut self, piece: Bytes) -> io::Result<()> {
        let sent = self.try_send(&piece)?;
        if sent < piece.len() {
            self.queue_rest(piece, sent);
        }
        Ok(())
    }

    /// Sends as much as the client takes at once, unless other bytes are queued. Returns the number
    /// of sent bytes. The traffic counters get all of `bytes` at once, because the caller queues the rest.
    fn try_send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        counters::add(&self.memory().counters().output_bytes, bytes.len());
        self.reservation.account().add_sent(bytes.len());

        let mut sent = 0;
        while self.unsent.bytes == 0 && sent < bytes.len() {
            match self.stream.try_write(bytes.get(sent..).expect_or_default()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(sent)
    }

    /// Queues the part of `bytes` after the first `sent` bytes, to be sent when the client reads more.
    fn queue_rest(&mut self, mut bytes: Bytes, sent: usize) {
        // A new backlog of replies begins. Restart the timer for a stalled client, and the count of input by which
        // `catch_up` bounds the backlog.
        if self.unsent.bytes == 0 {
            self.moved_at = crate::base::time::now();
            self.input_bytes_since_backlog = 0;
        }

        bytes.advance(sent);
        // If much of the buffer has been sent, copy the unsent part so that the buffer can be freed.
        let rest = if sent >= COPIED_BYTES_MIN { Bytes::copy_from_slice(&bytes) } else { bytes };
        self.unsent.push(rest);
    }

    /// Waits until the backlog of unsent replies is small enough to execute more commands.
    ///
    /// The backlog may reach `UNSENT_BYTES` or, if that is more, the input consumed since replies began to
    /// queue up plus the input that is still buffered. The connection thus holds either the replies or the
    /// input, whichever is smaller. While memory is scarce, all replies must be sent first.
    pub(crate) async fn catch_up(&mut self) -> io::Result<()> {
        loop {
            let input_bytes = self.input_bytes_since_backlog + self.ahead.bytes;
            let backlog_max = if self.is_memory_scarce() { 0 } else { UNSENT_BYTES.max(input_bytes) };
            if self.unsent.bytes <= backlog_max {
                return Ok(());
            }

            self.exchange().await?;
        }
    }

    /// Waits until the client has read all replies, or has sent more.
    pub(crate) async fn until_more(&mut self) -> io::Result<()> {
        while self.unsent.bytes > 0 && !self.has_buffered_input() {
            self.exchange().await?;
        }
        Ok(())
    }

    /// Waits until a subscriber has read everything or sent something, but no longer than `within`.
    /// This wait does not count as a stall, because the subscriber's messages have a limit of their own. But if it
    /// times out while memory is scarce, the client that uses the most memory, which may be this one, can be
    /// disconnected.
    pub(super) async fn wait_for_subscriber(&mut self, within: Duration) -> io::Result<()> {
        self.excused_at = Some(crate::base::time::now());
        match timeout(within, self.until_more()).await {
            Ok(done) => done,
            Err(_) => {
                if self.is_memory_scarce() {
                    self.memory().evict_largest();
                }
                Ok(())
            }
        }
    }

    /// Resolves when a client that is waiting for a reply has closed its side of the connection. Input that
    /// arrives in the meantime is buffered.
    pub(super) async fn until_ended(&mut self) {
        while !self.ended {
            // Buffer no more than this. The socket then stays readable, so its end has to be polled for.
            if self.ahead.bytes >= INPUT_BYTES {
                if self.stream.has_end().await {
                    return;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            } else if self.stream.ready(Interest::READABLE).await.is_err() || self.receive_ahead().is_err() {
                return;
            }
            self.update_reservation();
        }
    }

    /// Returns whether the client is already known to have closed its side of the connection.
    pub(super) async fn has_ended(&mut self) -> bool {
        tokio::select! {
            biased;
            () = self.until_ended() => true,
            () = std::future::ready(()) => false,
        }
    }

    /// Waits until the client has read all replies.
    pub(crate) async fn finish(&mut self) -> io::Result<()> {
        while self.unsent.bytes > 0 {
            self.exchange().await?;
        }
        Ok(())
    }

    /// Waits until the socket accepts more of the unsent replies or delivers more input, and then sends or buffers what
    /// it can. It receives nothing while memory is short, and fails if the client has made no progress for too long.
    async fn exchange(&mut self) -> io::Result<()> {
        self.update_reservation();

        let is_full = self.held_bytes() as u64 >= self.memory().client_bytes_max();
        let is_scarce = self.is_memory_scarce();
        let interest = if self.ended || is_full || is_scarce {
            Interest::WRITABLE
        } else {
            Interest::READABLE | Interest::WRITABLE
        };

        // A full connection receives nothing, and its client may be waiting for just that, so the timeout is shorter.
        let timeout = if is_full && !self.ended { FULL_FOR } else { STALLED_AFTER };
        let mut until = self.idle_since() + timeout;
        // While memory is scarce, wake up early, so that `check_stalled` can disconnect its largest user.
        if is_scarce {
            until = until.min(crate::base::time::now() + EVICTION_DELAY);
        }

        let ready = tokio::select! {
            biased;
            ready = timeout_at(until, self.ready(interest)) => ready,
            // Resume receiving as soon as memory is released: the client may not read until its input has
            // been received.
            () = self.memory().until_released(self.reservation.account()), if is_scarce => return Ok(()),
        };
        let Ok(ready) = ready else { return self.check_stalled(timeout) };
        let ready = ready?;

        if ready.is_writable() {
            self.send_queued()?;
        }
        if ready.is_readable() && interest.is_readable() {
            self.receive_ahead()?;
        }
        self.update_reservation();
        Ok(())
    }

    fn idle_since(&self) -> Instant {
        self.excused_at.map_or(self.moved_at, |at| at.max(self.moved_at))
    }

    /// Waits until the socket is ready, which is a wait for the client.
    async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        let _awaited = self.reservation.account().awaited();
        self.stream.ready(interest).await
    }

    /// Handles a wait for the client that has timed out. Fails if the client has made no progress for `timeout`.
    /// Otherwise the wait was cut short because memory is scarce, and the client that uses the most may be
    /// disconnected.
    fn check_stalled(&self, timeout: Duration) -> io::Result<()> {
        if self.idle_since().elapsed() < timeout {
            self.memory().evict_largest();
            return Ok(());
        }

        counters::add(&self.memory().counters().closed_over_limit, 1);
        tracing::warn!(
            event = "client_closed",
            "closed the connection of {}: it read none of its replies for {} s, with {} bytes buffered (client-output-buffer-limit is {})",
            self.reservation.account().peer(),
            timeout.as_secs(),
            self.held_bytes(),
            self.memory().client_bytes_max()
        );
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Sends as much of the queued replies as the socket accepts without waiting.
    fn send_queued(&mut self) -> io::Result<()> {
        while self.unsent.bytes > 0 {
            match self.stream.try_write(self.unsent.first()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => {
                    self.unsent.advance(sent);
                    self.reservation.account().note_moved(sent);
                    self.moved_at = crate::base::time::now();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads up to one buffer of available input from the socket, and queues it for later execution. It never waits,
    /// and sets `ended` if the client has closed its side. Received bytes count as progress of the client.
    fn receive_ahead(&mut self) -> io::Result<()> {
        // Fill the last piece if it has room. Otherwise put it back, and start a new one.
        let mut piece = match self.ahead.pieces.pop_back() {
            Some(last) if last.capacity() > last.len() => last,
            last => {
                self.ahead.pieces.extend(last);
                BytesMut::with_capacity(INPUT_BYTES)
            }
        };

        let received = self.stream.try_read(&mut piece);
        if !piece.is_empty() {
            self.ahead.pieces.push_back(piece);
        }

        match received {
            Ok(0) => self.ended = true,
            Ok(received) => {
                self.ahead.bytes += received;
                self.reservation.account().note_moved(received);
                self.moved_at = crate::base::time::now();
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Reads available input into `room`. Success without any bytes means that the client has closed its side. Input
    /// that was received ahead, during an earlier wait, is returned first.
    pub(crate) fn poll_receive(
        &mut self,
        context: &mut Context<'_>,
        room: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ahead.bytes == 0 {
            let read = Pin::new(&mut self.stream).poll_read(context, room);

            // A client that holds memory while the server waits for its input may be disconnected as stalled. The
            // account is told only of changes.
            let awaits_input = read.is_pending() && self.held_bytes() > 0;
            if std::mem::replace(&mut self.awaits_input, awaits_input) != awaits_input {
                self.reservation.account().set_awaited(awaits_input);
            }

            ready!(read)?;
            self.input_bytes_since_backlog += room.filled().len();
            self.count_received(room.filled().len());
            return Poll::Ready(Ok(()));
        }

        while self.ahead.bytes > 0 && room.remaining() > 0 {
            let first = self.ahead.first();
            let part = first.get(..room.remaining()).unwrap_or(first);
            let part_bytes = part.len();
            room.put_slice(part);
            self.ahead.advance(part_bytes);
        }

        self.input_bytes_since_backlog += room.filled().len();
        self.count_received(room.filled().len());
        Poll::Ready(Ok(()))
    }

    fn count_received(&self, bytes: usize) {
        counters::add(&self.memory().counters().input_bytes, bytes);
        self.reservation.account().add_received(bytes);
        self.reservation.account().note_moved(bytes);
    }

    /// Closes the connection, but first discards further input for a while, so that the client can
    /// read the last reply.
    pub(crate) async fn linger(self) {
        // Ignore errors: the connection is being closed anyway.
        let _ = WriteTimeout::new(self.stream, STALLED_AFTER).shutdown().await;
    }
}

#[cfg(test)]
#[path = "wire_tests.rs"]
mod tests;
