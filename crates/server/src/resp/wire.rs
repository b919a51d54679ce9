//! The socket of a connection, with queues for unsent replies and for input received ahead.
//!
//! The server keeps receiving while replies wait for the client. Many clients write a whole pipeline before
//! they read the first reply, so both sides would otherwise deadlock.

use crate::counters;
use crate::http::WriteTimeout;
use crate::local::INPUT_BYTES;
use crate::memory::{Account, Memory, RELIEF_WITHIN, Reservation};
use crate::stream::Stream;
use bytes::{Buf, Bytes, BytesMut};
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, Interest, ReadBuf};
use tokio::time::{Instant, timeout, timeout_at};

/// Commands are executed while no more bytes of replies than this are unsent.
pub(super) const UNSENT_BYTES: usize = 1 << 20;

/// Once this many bytes of a piece are sent, the rest is copied and the piece freed.
const COPIED_BYTES_MIN: usize = 64 << 10;

/// A client that reads none of its replies for this long is disconnected, so that they do not stay in memory.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// The stall timeout once the connection has reached its memory limit. The server then cannot receive, and
/// the client may be waiting for it to do so.
const FULL_FOR: Duration = Duration::from_secs(5);

/// The interval of the check whether a client that has sent a lot of input ahead is still connected.
const LOOK_AFTER: Duration = Duration::from_secs(1);

/// The socket of a connection, with its queues and memory reservation.
pub(crate) struct Wire {
    stream: Stream,
    reservation: Reservation,
    /// Memory of the connection besides these queues: bytes for each [`MemoryUse`].
    held: [usize; 5],
    unsent: Pieces<Bytes>,
    /// Time of the last progress in either direction.
    moved_at: Instant,
    ahead: Pieces<BytesMut>,
    /// Input consumed since replies began to queue up.
    taken_bytes: usize,
    /// Whether the client has closed its side.
    ended: bool,
}

/// The purposes for which a connection uses memory, besides the queues of [`Wire`].
#[derive(Clone, Copy)]
pub(crate) enum MemoryUse {
    /// An incomplete long command.
    Input,
    /// The positions of the arguments of an incomplete command.
    Words,
    /// Commands that wait for `EXEC`, and replies that wait for earlier ones.
    Queue,
    /// Serialized replies that are not sent yet.
    Reply,
    /// A long reply that is being read.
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

    /// Removes `bytes` from the first piece.
    fn advance(&mut self, bytes: usize) {
        let Some(piece) = self.pieces.front_mut() else { return };
        piece.advance(bytes);
        self.bytes -= bytes;
        if !piece.has_remaining() {
            self.pieces.pop_front();
        }
        if self.pieces.is_empty() {
            self.pieces = VecDeque::new();
        }
    }
}

impl Wire {
    pub(crate) fn new(stream: Stream, reservation: Reservation) -> Wire {
        Wire {
            stream,
            reservation,
            held: [0; 5],
            unsent: Pieces::new(),
            moved_at: crate::time::now(),
            ahead: Pieces::new(),
            taken_bytes: 0,
            ended: false,
        }
    }

    /// See [`Stream::move_to`].
    pub(super) fn move_to(&mut self, runtime: &tokio::runtime::Handle) -> io::Result<()> {
        self.stream.move_to(runtime)
    }

    /// Whether some replies are still unsent.
    pub(super) fn is_behind(&self) -> bool {
        self.unsent.bytes > 0
    }

    fn memory(&self) -> &Memory {
        self.reservation.memory()
    }

    /// The memory of all connections, and this connection's account.
    pub(super) fn account(&self) -> (Arc<Memory>, Arc<Account>) {
        (Arc::clone(self.reservation.memory()), Arc::clone(self.reservation.account()))
    }

    /// Whether input was received ahead.
    pub(crate) fn has_more(&self) -> bool {
        self.ahead.bytes > 0
    }

    /// Sets how much memory one use takes now.
    pub(crate) fn set_used(&mut self, what: MemoryUse, bytes: usize) {
        if let Some(held) = self.held.get_mut(what as usize) {
            *held = bytes;
        }
        self.count();
    }

    /// Replaces the reservation for a reply being read by the actual bytes of unsent replies. This
    /// is a single step, so that no other connection can take the memory in between.
    pub(super) fn reserve_reply(&mut self, bytes: usize) {
        let [_, _, _, reply, coming] = &mut self.held;
        (*reply, *coming) = (bytes, 0);
        self.count();
    }

    /// Waits until `bytes` more fit under the memory limit.
    pub(crate) async fn room(&mut self, bytes: usize) -> io::Result<()> {
        let memory = Arc::clone(self.reservation.memory());
        self.sending(memory.room(bytes as u64)).await
    }

    /// Waits until a reply of about `bytes` fits under the memory limit, and reserves it.
    pub(super) async fn room_for_reply(&mut self, bytes: usize) -> io::Result<usize> {
        let (memory, account) = self.account();
        let bytes = self.sending(memory.room_for_reply(bytes as u64, &account)).await?;
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.set_used(MemoryUse::PendingReply, bytes);
        Ok(bytes)
    }

    /// Waits while the memory limit is exceeded, unless this connection is the largest user.
    pub(crate) async fn wait_below_limit(&mut self) -> io::Result<()> {
        let (memory, account) =
            (Arc::clone(self.reservation.memory()), Arc::clone(self.reservation.account()));
        self.sending(memory.wait_below_limit(&account)).await
    }

    /// Waits for `what`, and sends replies in the meantime, which may be what releases the memory.
    async fn sending<T>(&mut self, what: impl Future<Output = T>) -> io::Result<T> {
        tokio::select! {
            biased;
            done = what => Ok(done),
            error = self.send_all() => Err(error),
        }
    }

    /// Sends replies as the client reads. Returns only on an error.
    async fn send_all(&mut self) -> io::Error {
        while self.unsent.bytes > 0 {
            if let Err(error) = self.stream.ready(Interest::WRITABLE).await {
                return error;
            }
            if let Err(error) = self.send_on() {
                return error;
            }
            self.count();
        }
        std::future::pending().await
    }

    /// Whether the memory limit is reached for this connection.
    pub(crate) fn is_scarce(&self) -> bool {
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

    fn count(&mut self) {
        let [_, _, queue, reply, coming] = self.held;
        self.reservation.set_parts(queue, reply + self.unsent.bytes, coming);
        self.reservation.set(self.held_bytes());
    }

    /// Sends as much as the client takes at once, and queues the rest. Returns the buffer if
    /// nothing is left.
    pub(crate) fn send(&mut self, mut bytes: Vec<u8>) -> io::Result<Option<Vec<u8>>> {
        let sent = self.try_send(&bytes)?;
        if sent == bytes.len() {
            return Ok(Some(bytes));
        }
        // A buffer that grew has spare capacity.
        bytes.shrink_to_fit();
        self.keep(Bytes::from(bytes), sent);
        Ok(None)
    }

    /// Sends a piece, which is queued without a copy.
    pub(crate) fn send_piece(&mut self, piece: Bytes) -> io::Result<()> {
        let sent = self.try_send(&piece)?;
        if sent < piece.len() {
            self.keep(piece, sent);
        }
        Ok(())
    }

    /// Sends as much as the client takes at once, unless other bytes are queued. Returns the number
    /// of sent bytes.
    fn try_send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        counters::add(&self.memory().counters().output_bytes, bytes.len());
        self.reservation.account().add_sent(bytes.len());
        let mut sent = 0;
        while self.unsent.bytes == 0 && sent < bytes.len() {
            match self.stream.try_write(bytes.get(sent..).unwrap_or_default()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(sent)
    }

    /// Queues the unsent rest of `bytes`.
    fn keep(&mut self, mut bytes: Bytes, sent: usize) {
        if self.unsent.bytes == 0 {
            self.moved_at = crate::time::now();
            self.taken_bytes = 0;
        }
        bytes.advance(sent);
        // A copy of the rest lets the sent part be freed.
        let kept = if sent >= COPIED_BYTES_MIN { Bytes::copy_from_slice(&bytes) } else { bytes };
        self.unsent.push(kept);
    }

    /// Waits until few enough replies are unsent for the next commands: no more bytes than the
    /// input of these commands or than was received ahead, so that the shorter of the two is what
    /// stays in memory; and none while memory is scarce.
    pub(crate) async fn catch_up(&mut self) -> io::Result<()> {
        loop {
            let commands = self.taken_bytes + self.ahead.bytes;
            let may_wait = if self.is_scarce() { 0 } else { UNSENT_BYTES.max(commands) };
            if self.unsent.bytes <= may_wait {
                return Ok(());
            }
            self.exchange().await?;
        }
    }

    /// Waits until the client has read all replies, or has sent more.
    pub(crate) async fn until_more(&mut self) -> io::Result<()> {
        while self.unsent.bytes > 0 && !self.has_more() {
            self.exchange().await?;
        }
        Ok(())
    }

    /// Waits until a subscriber has read everything or sent something, but no longer than `within`.
    /// A subscriber that does not read is not disconnected here, because its messages have a limit
    /// of their own.
    pub(super) async fn look_after(&mut self, within: Duration) -> io::Result<()> {
        self.moved_at = crate::time::now();
        match timeout(within, self.until_more()).await {
            Ok(done) => done,
            Err(_) => {
                if self.is_scarce() {
                    self.memory().press();
                }
                Ok(())
            }
        }
    }

    /// Resolves when the client has closed its side, while it waits for a reply. What it sends
    /// meanwhile is received ahead.
    pub(super) async fn until_ended(&mut self) {
        while !self.ended {
            if self.ahead.bytes >= INPUT_BYTES {
                if self.stream.has_end().await {
                    return;
                }
                tokio::time::sleep(LOOK_AFTER).await;
            } else if self.stream.ready(Interest::READABLE).await.is_err() || self.receive_ahead().is_err() {
                return;
            }
            self.count();
        }
    }

    /// Waits until the client has read all replies.
    pub(crate) async fn finish(&mut self) -> io::Result<()> {
        while self.unsent.bytes > 0 {
            self.exchange().await?;
        }
        Ok(())
    }

    /// Waits for progress in either direction.
    async fn exchange(&mut self) -> io::Result<()> {
        self.count();
        let is_full = self.held_bytes() as u64 >= self.memory().client_bytes_max();
        let is_pressed = self.is_scarce();
        let interest = match self.ended || is_full || is_pressed {
            true => Interest::WRITABLE,
            false => Interest::READABLE | Interest::WRITABLE,
        };
        let timeout = if is_full && !self.ended { FULL_FOR } else { STALLED_AFTER };
        let mut until = self.moved_at + timeout;
        if is_pressed {
            until = until.min(crate::time::now() + RELIEF_WITHIN);
        }
        let ready = tokio::select! {
            biased;
            ready = timeout_at(until, self.stream.ready(interest)) => ready,
            // Resume receiving as soon as memory is released: the client may not read until its input has
            // been received.
            () = self.memory().relief(self.reservation.account()), if is_pressed => return Ok(()),
        };
        let Ok(ready) = ready else { return self.judge(timeout) };
        let ready = ready?;
        if ready.is_writable() {
            self.send_on()?;
        }
        if ready.is_readable() && interest.is_readable() {
            self.receive_ahead()?;
        }
        self.count();
        Ok(())
    }

    /// Fails if there was no progress for `timeout`.
    fn judge(&self, timeout: Duration) -> io::Result<()> {
        if self.moved_at.elapsed() < timeout {
            self.memory().press();
            return Ok(());
        }
        counters::add(&self.memory().counters().closed_over_limit, 1);
        tracing::warn!(
            event = "client_closed",
            "closed the connection of {}: it took none of its replies for {} s, with {} bytes in hand (client-output-buffer-limit is {})",
            self.reservation.account().peer(),
            timeout.as_secs(),
            self.held_bytes(),
            self.memory().client_bytes_max()
        );
        Err(io::ErrorKind::TimedOut.into())
    }

    fn send_on(&mut self) -> io::Result<()> {
        while self.unsent.bytes > 0 {
            match self.stream.try_write(self.unsent.first()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => {
                    self.unsent.advance(sent);
                    self.moved_at = crate::time::now();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Receives one buffer of available input.
    fn receive_ahead(&mut self) -> io::Result<()> {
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
                self.moved_at = crate::time::now();
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Receives available input. Nothing received: the client has closed its side.
    pub(crate) fn poll_receive(
        &mut self,
        context: &mut Context<'_>,
        room: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ahead.bytes == 0 {
            ready!(Pin::new(&mut self.stream).poll_read(context, room))?;
            self.taken_bytes += room.filled().len();
            self.count_received(room.filled().len());
            return Poll::Ready(Ok(()));
        }
        while self.ahead.bytes > 0 && room.remaining() > 0 {
            let first = self.ahead.first();
            let taken = first.get(..room.remaining()).unwrap_or(first);
            room.put_slice(taken);
            let taken = taken.len();
            self.ahead.advance(taken);
        }
        self.taken_bytes += room.filled().len();
        self.count_received(room.filled().len());
        Poll::Ready(Ok(()))
    }

    fn count_received(&self, bytes: usize) {
        counters::add(&self.memory().counters().input_bytes, bytes);
        self.reservation.account().add_received(bytes);
    }

    /// Closes the connection, but first discards further input for a while, so that the client can
    /// read the last reply.
    pub(crate) async fn linger(self) {
        // The connection is over in any case.
        let _ = WriteTimeout::new(self.stream, STALLED_AFTER).shutdown().await;
    }
}

#[cfg(test)]
#[path = "wire_tests.rs"]
mod tests;
