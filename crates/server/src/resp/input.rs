//! The input buffer of a connection.

use super::wire::{ClientSocket, MemoryUse};
use crate::net::local::{INPUT_BYTES, WorkerState};
use kvorum_model::Invariant;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::ReadBuf;

/// Space for the arguments that usually follow a long value, such as `EX 60`.
const OPTIONS_BYTES: usize = 256;

/// Received bytes that are not executed yet. The buffer comes from the thread's pool while it is in
/// use, so that idle connections need none.
pub(crate) struct Input {
    local: Arc<WorkerState>,
    buffer: Vec<u8>,
    /// `buffer[start..end]` is received and unused.
    start: usize,
    end: usize,
}

impl Input {
    pub(crate) fn new(local: Arc<WorkerState>) -> Input {
        Input { local, buffer: Vec::new(), start: 0, end: 0 }
    }

    /// The received bytes that have not been consumed.
    pub(crate) fn unused(&mut self) -> &mut [u8] {
        self.buffer.get_mut(self.start..self.end).expect_or_default()
    }

    /// Consumes `bytes` of [`unused`](Input::unused).
    pub(crate) fn consume(&mut self, bytes: usize) {
        self.start += bytes;
        if self.start >= self.end {
            self.start = 0;
            self.end = 0;
        }
    }

    /// Prepares the buffer for the next read. An empty one returns to the pool. An incomplete
    /// command moves to the front, with room for its remainder: the `announced` length if it is
    /// known, otherwise twice the present length, so that a large command is not copied many times.
    /// A buffer larger than those in the pool waits for the memory limit.
    pub(crate) async fn settle(&mut self, announced: usize, wire: &mut ClientSocket) -> io::Result<()> {
        let unused_bytes = self.end - self.start;
        if unused_bytes == 0 {
            self.local.return_input(std::mem::take(&mut self.buffer));
            wire.set_used(MemoryUse::Input, 0);
            return Ok(());
        }

        let needed = announced.max(unused_bytes + 1);
        // Keep the buffer unless it is too small, or far larger than needed.
        let suitable_sizes = needed..=INPUT_BYTES.max(needed * 4);
        if suitable_sizes.contains(&self.buffer.len()) {
            self.buffer.copy_within(self.start..self.end, 0);
        } else {
            let doubled = (unused_bytes * 2).min(growth_limit(needed, wire));
            let room = INPUT_BYTES.max(needed + OPTIONS_BYTES).max(doubled);
            let replacement = self.allocate_replacement(room, wire).await?;
            self.local.return_input(std::mem::replace(&mut self.buffer, replacement));
        }

        self.start = 0;
        self.end = unused_bytes;
        Ok(())
    }

    /// Allocates a buffer of `room` bytes that starts with the unconsumed input. One of the standard size comes from
    /// the pool and is not charged to the connection. A larger one is, and first waits for room under the memory limit.
    async fn allocate_replacement(&mut self, room: usize, wire: &mut ClientSocket) -> io::Result<Vec<u8>> {
        let mut replacement = if room > INPUT_BYTES {
            wire.set_used(MemoryUse::Input, self.buffer.len());
            wire.room(room.saturating_sub(self.buffer.len())).await?;
            wire.set_used(MemoryUse::Input, room);
            // Zeroed pages take no physical memory before they are written.
            vec![0; room]
        } else {
            wire.set_used(MemoryUse::Input, 0);
            self.local.input()
        };

        let unused = self.buffer.get(self.start..self.end).expect_or_default();
        if let Some(front) = replacement.get_mut(..unused.len()) {
            front.copy_from_slice(unused);
        }
        Ok(replacement)
    }

    /// Receives available input, or waits for some. `Ok(0)`: the client has closed its side.
    pub(crate) async fn receive(&mut self, wire: &mut ClientSocket) -> io::Result<usize> {
        std::future::poll_fn(|context| self.poll_receive(wire, context)).await
    }

    /// Receives input that has already arrived; `None` if there is none. Needs no system call
    /// unless the last one filled the buffer.
    pub(crate) async fn receive_more(&mut self, wire: &mut ClientSocket) -> Option<io::Result<usize>> {
        if !wire.may_have_input() {
            return None;
        }

        std::future::poll_fn(|context| match self.poll_receive(wire, context) {
            Poll::Ready(received) => Poll::Ready(Some(received)),
            Poll::Pending => Poll::Ready(None),
        })
        .await
    }

    /// Reads available input into the free end of the buffer, and returns its length; 0 means that the client has
    /// closed its side. A connection without any input returns its buffer to the pool while it waits.
    fn poll_receive(
        &mut self,
        wire: &mut ClientSocket,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if self.buffer.is_empty() {
            self.buffer = self.local.input();
        }

        let mut room = ReadBuf::new(self.buffer.get_mut(self.end..).expect_or_default());
        let polled = wire.poll_receive(context, &mut room);
        let received = room.filled().len();
        self.end += received;

        if polled.is_pending() && self.end == 0 {
            self.local.return_input(std::mem::take(&mut self.buffer));
        }
        polled.map_ok(|()| received)
    }

    /// Allocated bytes.
    #[cfg(test)]
    fn memory_bytes(&self) -> usize {
        self.buffer.capacity()
    }
}

/// Returns the size beyond which a buffer that needs `needed` bytes gets no spare room. Spare room counts
/// against the memory limit, so it must not take a command that fits beside other clients over that limit.
fn growth_limit(needed: usize, wire: &ClientSocket) -> usize {
    let (memory, _) = wire.account();
    let bytes_max = usize::try_from(memory.single_bytes_max()).unwrap_or(usize::MAX);
    needed.saturating_add(bytes_max / 8).min(bytes_max)
}

const _: () = assert!(INPUT_BYTES > 0, "an input buffer without room would read as a closed connection");

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt as _;

    #[tokio::test]
    async fn an_empty_input_buffer_uses_no_memory() {
        let (mut wire, mut sender) = ClientSocket::pair(1 << 30).await;
        let mut input = Input::new(Arc::new(WorkerState::default()));
        sender.write_all(b"abcdef").await.unwrap();
        assert_eq!(input.receive(&mut wire).await.unwrap(), 6);
        input.consume(2);
        input.settle(0, &mut wire).await.unwrap();
        assert_eq!(input.unused(), b"cdef");
        input.consume(4);
        input.settle(0, &mut wire).await.unwrap();
        assert_eq!(input.memory_bytes(), 0);
        let long = INPUT_BYTES * 10;
        let sends = tokio::spawn(async move { sender.write_all(&vec![7; long]).await });
        while input.unused().len() < long {
            assert!(input.receive(&mut wire).await.unwrap() > 0, "there is room for more");
            input.settle(long, &mut wire).await.unwrap();
        }
        assert_eq!(input.memory_bytes(), long + OPTIONS_BYTES, "no more than was announced");
        sends.await.unwrap().unwrap();
        assert_eq!(input.receive(&mut wire).await.unwrap(), 0);
    }
}
