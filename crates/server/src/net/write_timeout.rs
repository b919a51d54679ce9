//! Timeouts for clients: while they read a response, and, after an error, while they still send the
//! request.

use crate::memory::Account;
use std::future::Future;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// After the last response, further input is discarded for this long, and only as long as its
/// pauses are shorter than `PAUSE_MAX`. Closing a socket with unread input could destroy a response
/// that the client has not read yet.
const LINGER_WITHIN: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A stream whose writes fail with `TimedOut` if the other side takes no byte for a while. Every
/// byte restarts the timeout.
pub(crate) struct WriteTimeout<S> {
    stream: S,
    within: Duration,
    /// The timer that runs while a write is blocked, and fails the write when it expires.
    waiting: Option<Pin<Box<Sleep>>>,
    /// Set once the sending side is closed and input is being discarded: the timer for a pause in that input,
    /// and the deadline for discarding.
    closing: Option<(Pin<Box<Sleep>>, Instant)>,
    /// The account that shows whether a write is blocked.
    account: Option<Arc<Account>>,
}

impl<S> WriteTimeout<S> {
    pub(crate) fn new(stream: S, within: Duration) -> WriteTimeout<S> {
        WriteTimeout { stream, within, waiting: None, closing: None, account: None }
    }

    /// Reports the progress of writes to `account`.
    pub(crate) fn reporting_to(self, account: Arc<Account>) -> WriteTimeout<S> {
        WriteTimeout { account: Some(account), ..self }
    }

    /// Reports the bytes of a completed write to the account, and applies the timeout to a blocked one.
    fn check_write(
        &mut self,
        context: &mut Context<'_>,
        done: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if let Some(account) = &self.account
            && let Poll::Ready(Ok(bytes)) = &done
        {
            account.note_moved(*bytes);
        }
        self.check_timeout(context, done)
    }

    /// Passes on the result `done` of polling the stream, but fails with `TimedOut` once it has been pending for
    /// `self.within`. Tells the account when a wait for the client begins or ends.
    fn check_timeout<T>(
        &mut self,
        context: &mut Context<'_>,
        done: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let has_changed = done.is_pending() != self.waiting.is_some();
        if has_changed && let Some(account) = &self.account {
            account.set_awaited(done.is_pending());
        }
        if done.is_ready() {
            self.waiting = None;
            return done;
        }

        let within = self.within;
        let waiting = self.waiting.get_or_insert_with(|| Box::pin(sleep(within)));
        ready!(waiting.as_mut().poll(context));

        let text = format!("the client did not read the response for {} s", within.as_secs());
        Poll::Ready(Err(io::Error::new(ErrorKind::TimedOut, text)))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let done = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check_write(context, done)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let done = Pin::new(&mut self.stream).poll_write_vectored(context, pieces);
        self.check_write(context, done)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A flush needs the timeout too, because a TLS connection may still have encrypted bytes to send.
        let done = Pin::new(&mut self.stream).poll_flush(context);
        self.check_timeout(context, done)
    }

    /// Closes the sending side, then discards input until it ends, pauses for `PAUSE_MAX`, or has gone on for
    /// `LINGER_WITHIN`. Closing a socket with unread input could destroy a response that the client has not read yet.
    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.closing.is_none() {
            let done = Pin::new(&mut self.stream).poll_shutdown(context);
            ready!(self.check_timeout(context, done))?;
        }

        let WriteTimeout { stream, closing, .. } = self.get_mut();
        let (pause, until) =
            closing.get_or_insert_with(|| (Box::pin(sleep(PAUSE_MAX)), Instant::now() + LINGER_WITHIN));
        let mut space = [0; 16 << 10];
        loop {
            let mut room = ReadBuf::new(&mut space);
            match Pin::new(&mut *stream).poll_read(context, &mut room) {
                Poll::Ready(Ok(())) if !room.filled().is_empty() && Instant::now() < *until => {
                    pause.as_mut().reset(Instant::now() + PAUSE_MAX);
                }
                Poll::Ready(_) => return Poll::Ready(Ok(())),
                Poll::Pending => return pause.as_mut().poll(context).map(Ok),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    const WITHIN: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_times_out() {
        let (server, client) = duplex(8);
        let mut server = WriteTimeout::new(server, WITHIN);
        server.write_all(b"12345678").await.unwrap();
        let begun = tokio::time::Instant::now();
        let error = server.write_all(b"9").await.unwrap_err();
        assert_eq!((error.kind(), begun.elapsed() >= WITHIN), (ErrorKind::TimedOut, true));
        drop(client);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_does_not_time_out() {
        let (server, mut client) = duplex(8);
        let mut server = WriteTimeout::new(server, WITHIN);
        let sends = tokio::spawn(async move { server.write_all(&[7; 80]).await });
        let mut taken = 0;
        while taken < 80 {
            tokio::time::sleep(WITHIN - Duration::from_secs(1)).await;
            let mut piece = [0; 8];
            client.read_exact(&mut piece).await.unwrap();
            taken += piece.len();
        }
        sends.await.unwrap().unwrap();
    }

    /// Regression: the connection was closed with a part of the request unread, and the resulting
    /// reset destroyed the response.
    #[tokio::test(start_paused = true)]
    async fn input_after_the_last_response_is_drained_for_a_while() {
        let (server, mut client) = duplex(8);
        let mut server = WriteTimeout::new(server, WITHIN);
        let sends = tokio::spawn(async move {
            client.write_all(&[7; 80]).await.unwrap();
            client
        });
        let begun = Instant::now();
        server.shutdown().await.unwrap();
        let waited = begun.elapsed();
        assert!((PAUSE_MAX..LINGER_WITHIN).contains(&waited), "{waited:?}");
        drop(sends.await.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn reads_have_no_timeout() {
        let (server, mut client) = duplex(8);
        let mut server = WriteTimeout::new(server, WITHIN);
        tokio::time::sleep(WITHIN * 10).await;
        client.write_all(b"late").await.unwrap();
        let mut read = [0; 4];
        server.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"late");
    }
}
