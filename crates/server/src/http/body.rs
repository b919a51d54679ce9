//! Response bodies: complete ones, and streams.

use super::event_stream::EventStream;
use super::text::JsonText;
use crate::memory::Reservation;
use bytes::{BufMut as _, Bytes, BytesMut};
use hyper::body::{Frame, SizeHint};
use kvorum_node::backup::Backup;
use kvorum_node::{Error, Range, spawn_blocking};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The number of bytes of an in-memory body that are passed to the connection at once. Small frames let the
/// memory reservation shrink as the body is sent.
const FRAME_BYTES: usize = 256 << 10;

/// A response's body.
pub(crate) enum Body {
    /// A body that is entirely in memory: its unsent bytes, and their memory reservation.
    Full(Bytes, Option<Reservation>),
    /// A sequence of frames. HTTP/1.1 sends each as one chunk, unless the total length is known.
    Stream {
        /// The stream that produces the frames of the response body.
        stream: Stream,
        /// The number of bytes of the response body that are still to be sent, if it is known.
        rest_bytes: Option<u64>,
    },
}

/// A stream that reads its source only as fast as the client reads, so that its memory is bounded.
pub(crate) enum Stream {
    Waiting(Pin<Box<dyn Future<Output = Next> + Send>>),
    Over,
}

/// The source of a streamed response body: a key range, a backup or a long JSON text.
pub(crate) enum Source {
    Range(Range),
    Backup(Box<Backup>),
    Text(Box<JsonText>),
    Events(Box<EventStream>),
}

/// The next frame of a stream, and the source of the remaining frames, which is `None` at the end of the
/// stream.
type Next = (Option<Result<Bytes, Error>>, Option<Source>);

impl Body {
    /// A complete body.
    pub(crate) fn full(bytes: impl Into<Bytes>) -> Body {
        Body::Full(bytes.into(), None)
    }

    /// Adds a memory reservation, which lasts until the body is sent.
    pub(crate) fn held(self, mut reservation: Reservation) -> Body {
        match self {
            Body::Full(bytes, _) => {
                reservation.set(bytes.len());
                Body::Full(bytes, Some(reservation))
            }
            // A streamed body needs no memory reservation, because it reads its next frame only when the
            // client has taken the previous one.
            stream @ Body::Stream { .. } => stream,
        }
    }

    /// Creates a body that streams a JSON response, encoding its long values as the client reads.
    pub(super) fn text(text: JsonText) -> Body {
        Body::Stream { stream: Stream::of(Source::Text(Box::new(text))), rest_bytes: None }
    }

    /// Returns a body of server-sent events.
    pub(super) fn events(events: EventStream) -> Body {
        Body::Stream { stream: Stream::of(Source::Events(Box::new(events))), rest_bytes: None }
    }

    /// Creates a body that streams the entries of a key range, each as the key, a newline and the value.
    pub(crate) fn entries(range: Range) -> Body {
        Body::Stream { stream: Stream::of(Source::Range(range)), rest_bytes: None }
    }

    /// Creates a body that streams a backup.
    pub(crate) fn backup(backup: Backup) -> Body {
        let rest_bytes = Some(backup.stream_bytes());
        Body::Stream { stream: Stream::of(Source::Backup(Box::new(backup))), rest_bytes }
    }
}

/// Reads the next frame from `source`. Returns the frame, which is `None` at the end, and hands the source back for the
/// next call. A backup is read on a blocking thread, and is lost if that task fails.
async fn next(source: Source) -> Next {
    match source {
        Source::Range(mut range) => {
            let entry = range.next().await.map(|entry| entry.map(|(key, value)| line(&key, &value)));
            (entry, Some(Source::Range(range)))
        }
        Source::Events(mut events) => (events.next().await.map(Ok), Some(Source::Events(events))),
        Source::Text(mut text) => (text.next().map(Ok), Some(Source::Text(text))),
        Source::Backup(mut backup) => {
            let read = spawn_blocking(move || (backup.next_piece(), backup)).await;
            match read {
                Ok((piece, backup)) => (piece.transpose(), Some(Source::Backup(backup))),
                Err(error) => (Some(Err(Error::Storage(format!("cannot read the backup: {error}")))), None),
            }
        }
    }
}

fn line(key: &[u8], value: &[u8]) -> Bytes {
    let mut line = BytesMut::with_capacity(key.len() + 1 + value.len());
    line.put(key);
    line.put_u8(b'\n');
    line.put(value);
    line.freeze()
}

impl Stream {
    fn of(source: Source) -> Stream {
        Stream::Waiting(Box::pin(next(source)))
    }

    /// Returns the next frame once it has been read, and prepares the read of the following one. The stream ends after
    /// an error.
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        let Stream::Waiting(waiting) = self else { return Poll::Ready(None) };
        let Poll::Ready((frame, source)) = waiting.as_mut().poll(context) else { return Poll::Pending };

        *self = match (&frame, source) {
            (Some(Ok(_)), Some(source)) => Stream::of(source),
            _ => Stream::Over,
        };

        // An error ends the connection without the final chunk, so that the client notices the
        // incomplete stream.
        Poll::Ready(frame.map(|frame| frame.map_err(io::Error::other)))
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = io::Error;

    /// Returns the next frame. A body in memory is cut into frames, and its memory reservation shrinks with each. A
    /// stream of known length counts down its remaining bytes for `size_hint`.
    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match self.get_mut() {
            Body::Full(bytes, _) if bytes.is_empty() => Poll::Ready(None),
            Body::Full(bytes, reservation) => {
                let frame = bytes.split_to(bytes.len().min(FRAME_BYTES));
                if let Some(reservation) = reservation {
                    reservation.set(bytes.len());
                }
                Poll::Ready(Some(Ok(Frame::data(frame))))
            }
            Body::Stream { stream, rest_bytes } => stream.poll_next(context).map(|frame| {
                let frame = frame?;
                if let (Ok(bytes), Some(rest)) = (&frame, rest_bytes) {
                    *rest = rest.saturating_sub(bytes.len() as u64);
                }
                Some(frame.map(Frame::data))
            }),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Body::Full(bytes, _) => bytes.is_empty(),
            Body::Stream { stream, .. } => matches!(stream, Stream::Over),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Full(bytes, _) => SizeHint::with_exact(bytes.len() as u64),
            Body::Stream { rest_bytes: Some(rest), .. } => SizeHint::with_exact(*rest),
            Body::Stream { .. } => SizeHint::default(),
        }
    }
}
