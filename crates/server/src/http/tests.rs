//! Tests of bodies and connections with a simulated clock.

use super::upload::{BODY_WITHIN, next_piece};
use super::*;
use bytes::Bytes;
use hyper::body::Frame;
use hyper::service::service_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::time::{Instant, Sleep, sleep};

/// Sends a number of bytes with a pause before each, then neither more bytes nor an end.
struct Trickle {
    left: usize,
    pause: Duration,
    sleep: Pin<Box<Sleep>>,
}

impl hyper::body::Body for Trickle {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.left == 0 || self.sleep.as_mut().poll(context).is_pending() {
            return Poll::Pending;
        }
        self.left -= 1;
        self.sleep = Box::pin(sleep(self.pause));
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"x")))))
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_may_be_slow_but_must_not_stall() {
    let pause = BODY_WITHIN - Duration::from_secs(1);
    let mut body = Trickle { left: 9, pause, sleep: Box::pin(sleep(pause)) };
    let begun = Instant::now();
    for _ in 0..9 {
        assert!(next_piece(&mut body).await.is_ok_and(|piece| piece.is_some()));
    }
    let refused = next_piece(&mut body).await.err().unwrap();
    assert_eq!(refused.status, StatusCode::REQUEST_TIMEOUT);
    assert!(begun.elapsed() >= pause * 9 + BODY_WITHIN, "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_closed_after_75_seconds() {
    let (server, mut client) = duplex(1 << 16);
    let service = service_fn(|_| async { Ok::<_, Infallible>(Response::new(Body::full("ok"))) });
    let served = tokio::spawn(protocol().serve_connection(TokioIo::new(server), service));
    client.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    let begun = Instant::now();
    let mut answer = Vec::new();
    client.read_to_end(&mut answer).await.unwrap();
    assert!(answer.starts_with(b"HTTP/1.1 200 OK"));
    assert_eq!(begun.elapsed().as_secs(), 75);
    drop(served);
}
