//! Runs an established connection: reads frames, writes frames, and checks liveness with pings.

use crate::congestion::DelayMeter;
use crate::frame::{Decoder, Frame, Kind, Next};
use crate::read_buffer::ReadBuffer;
use crate::send_queue::Link;
use crate::stats::add;
use crate::types::{CallError, Handler};
use bytes::{BufMut, Bytes, BytesMut};
use kvorum_sync::{Lane, StoreId};
use parking_lot::Mutex;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::*};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, MissedTickBehavior};

/// Bodies up to this size are copied into a shared write buffer; larger ones are written directly.
const COPIED_BYTES_MAX: usize = 32 << 10;

/// The write buffer is flushed as soon as it reaches this size.
const WRITE_BYTES_MAX: usize = 256 << 10;

/// The maximum number of calls handled concurrently for one connection.
const CALLS_MAX: usize = 1024;

/// The number of consecutive pings that are skipped while other traffic arrives from the peer. The next ping
/// is sent anyway, to measure the round-trip time.
const PINGS_SKIPPED_MAX: u32 = 3;

/// The byte stream of a connection, with or without TLS.
pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// How often a control or bulk connection is pinged, and how long it may be silent.
#[derive(Debug, Clone, Copy)]
pub(super) struct PingSettings {
    pub(super) ping_every: Duration,
    pub(super) silence_max: Duration,
    /// The time at which the transport started.
    pub(super) begun: Instant,
}

/// The callback for a peer's changed identity. An error ends the session.
pub(super) type OnIdentity = Arc<dyn Fn(&[u8]) -> Result<(), String> + Send + Sync>;

/// One connection of a session.
pub(super) struct Connection {
    pub(super) peer: StoreId,
    pub(super) link: Arc<Link>,
    pub(super) handler: Arc<dyn Handler>,
    /// Called when the peer sends a changed identity.
    pub(super) on_identity: OnIdentity,
    calls: Arc<AtomicUsize>,
    last_heard: AtomicBool,
    /// When the outstanding ping was sent.
    pinged: Mutex<Option<Instant>>,
}

/// The liveness state of a peer, updated once per ping interval.
struct PingState {
    /// How long nothing has been received.
    silent: Duration,
    /// The number of pings skipped since the last one.
    skipped: u32,
}

impl PingState {
    /// Records the end of an interval and returns whether to send a ping. Always returns true if nothing was
    /// received in the interval.
    fn needs_ping(&mut self, is_heard: bool, interval: Duration) -> bool {
        self.silent = if is_heard { Duration::ZERO } else { self.silent + interval };
        let is_skipped = is_heard && self.skipped < PINGS_SKIPPED_MAX;
        self.skipped = if is_skipped { self.skipped + 1 } else { 0 };
        !is_skipped
    }
}

impl Connection {
    pub(super) fn new(
        peer: StoreId,
        link: Arc<Link>,
        handler: Arc<dyn Handler>,
        on_identity: OnIdentity,
    ) -> Connection {
        let last_heard = AtomicBool::new(true);
        let pinged = Mutex::default();
        Connection { peer, link, handler, on_identity, calls: Arc::default(), last_heard, pinged }
    }

    /// Transfers frames in both directions until the connection ends or its link is closed. Returns the
    /// reason. With `pings`, the connection is also pinged, and ends when it has been silent for too long.
    pub(super) async fn run(&self, io: Box<dyn Io>, pings: Option<PingSettings>) -> String {
        // The lane's meter outlives its connections, and may still wait for a ping of the previous one.
        self.with_meter(|meter, now| *meter = DelayMeter::new(now));
        let (reader, writer) = tokio::io::split(io);
        tokio::select! {
            reason = self.read(reader) => reason,
            reason = self.write(writer) => reason,
            reason = self.ping_until_silent(pings) => reason,
            () = self.link.closed() => self.link.end().unwrap_or_default(),
        }
    }

    /// Sends pings, and returns when nothing has been received for too long. Silence is counted in ticks
    /// rather than elapsed time, so that a process that was paused first reads what arrived meanwhile.
    /// Without `pings`, this never returns.
    async fn ping_until_silent(&self, pings: Option<PingSettings>) -> String {
        let Some(pings) = pings else { return std::future::pending().await };
        // Align the ticks with those of the other sessions, so that the thread wakes up once for all of them.
        let every_micros = pings.ping_every.as_micros().max(1);
        let since_tick_micros = pings.begun.elapsed().as_micros() % every_micros;
        let first = Instant::now() + Duration::from_micros((every_micros - since_tick_micros) as u64);
        let mut ticks = tokio::time::interval_at(first, pings.ping_every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        // Starting at the limit of skipped pings sends the first one at once, to measure the round-trip time.
        let mut state = PingState { silent: Duration::ZERO, skipped: PINGS_SKIPPED_MAX };
        loop {
            let is_heard = self.last_heard.swap(false, Relaxed);
            if state.needs_ping(is_heard, pings.ping_every) {
                // An earlier ping that is still unanswered keeps its time, because the next pong belongs to it.
                self.pinged.lock().get_or_insert_with(Instant::now);
                self.link.send_own(Kind::Ping, Bytes::new());
            }
            if state.silent >= pings.silence_max {
                break;
            }
            ticks.tick().await;
        }
        format!("nothing received for {} ms", state.silent.as_millis())
    }

    /// Runs `work` with the current time if this is a data connection.
    fn with_meter<T>(&self, work: impl FnOnce(&mut DelayMeter, Instant) -> T) -> Option<T> {
        let Lane::Data(lane) = self.link.lane else { return None };
        let now = Instant::now();
        Some(work(self.link.counts.delays.lock().entry(lane).or_insert_with(|| DelayMeter::new(now)), now))
    }

    /// Writes the link's queued frames to the connection until a write fails, and returns the reason. While data flows on
    /// a data connection, it also queues the pings that measure congestion.
    async fn write(&self, mut to: impl AsyncWrite + Unpin) -> String {
        let mut frames = Vec::new();
        let mut buffer = BytesMut::new();
        loop {
            self.link.take(&mut frames).await;

            let has_data = frames.iter().any(|frame| !matches!(frame.kind, Kind::Ping | Kind::Pong));
            if has_data && self.with_meter(DelayMeter::begin_ping) == Some(true) {
                self.link.send_own(Kind::Ping, Bytes::new());
            }

            let count = frames.len();
            let bytes = frames.iter().map(Frame::bytes).sum();
            if let Err(error) = write_frames(&mut to, &mut frames, &mut buffer).await {
                return format!("write failed: {error}");
            }
            self.link.written(count, bytes);
        }
    }

    /// Reads and dispatches frames until the connection ends or a frame is invalid, and returns the reason. A data
    /// connection pauses when the handler asks for backpressure, and tells the handler when no more input is ready.
    async fn read(&self, mut from: impl AsyncRead + Unpin) -> String {
        let mut decoder = Decoder::new(self.link.bounds.frame_bytes_max);
        let mut buffer = ReadBuffer::new();
        let is_data = matches!(self.link.lane, Lane::Data(_));
        loop {
            let missing_bytes = loop {
                match decoder.next(buffer.bytes()) {
                    Ok(Next::Frame(frame)) => {
                        add(&self.link.counts.frames_in, 1);
                        if let Err(reason) = self.receive(frame) {
                            return reason;
                        }
                    }
                    Ok(Next::Wants(bytes)) => break bytes,
                    Err(bad) => return bad.to_string(),
                }
            };
            self.link.note_partial_frame(!buffer.bytes().is_empty());

            if is_data && let Some(pause) = self.handler.pause() {
                // Before pausing for backpressure, let the handler flush the messages already received, so
                // that they do not wait for the pause to end.
                self.handler.quiet();
                pause.await;
            }

            buffer.make_space(missing_bytes);
            // If no input is ready at once, a data connection first tells the handler, and only then waits for
            // more.
            let read = tokio::select! {
                biased;
                read = from.read_buf(buffer.bytes()) => read,
                () = ready(()), if is_data => {
                    self.handler.quiet();
                    from.read_buf(buffer.bytes()).await
                }
            };

            match read {
                Ok(0) => return "the other side closed the connection".into(),
                Ok(bytes) => add(&self.link.counts.bytes_in, bytes),
                Err(error) => return format!("read failed: {error}"),
            }
            self.last_heard.store(true, Relaxed);
        }
    }

    /// Dispatches one received frame by its kind. Fails, which ends the connection, only if the frame has an identity
    /// that `on_identity` rejects.
    fn receive(&self, frame: Frame) -> Result<(), String> {
        match frame.kind {
            Kind::Message => self.handler.message(self.peer, self.link.lane, frame.channel, frame.body),
            Kind::Call => self.spawn_call(frame),
            Kind::Answer => self.link.answered(frame.call, Ok(frame.body)),
            Kind::Refusal => {
                let text = String::from_utf8_lossy(&frame.body).into_owned();
                self.link.answered(frame.call, Err(CallError::Refused(text)));
            }
            Kind::Ping => self.link.send_own(Kind::Pong, Bytes::new()),
            Kind::Pong => {
                self.with_meter(DelayMeter::end_ping);

                // A ping on a bulk connection may have waited behind a transfer, so it does not measure the distance.
                if self.link.lane == Lane::Control
                    && let Some(sent) = self.pinged.lock().take()
                {
                    let micros = u64::try_from(sent.elapsed().as_micros()).unwrap_or(u64::MAX);
                    self.link.counts.round_trip_micros.store(micros, Relaxed);
                }
            }
            Kind::Identity => (self.on_identity)(&frame.body)?,
        }
        Ok(())
    }

    /// Starts a task that handles a call and sends its reply, unless the link closes first. If too many calls are in
    /// progress, the call is refused or dropped instead.
    fn spawn_call(&self, frame: Frame) {
        let link = Arc::clone(&self.link);
        let call = frame.call;
        let running = Arc::clone(&self.calls);
        let running_before = running.fetch_add(1, Relaxed);
        if running_before >= 2 * CALLS_MAX {
            // Calls beyond `CALLS_MAX` are refused, but each refusal needs a task that waits for room in the
            // send queue. To bound those tasks too, calls beyond twice `CALLS_MAX` are dropped without a
            // reply.
            running.fetch_sub(1, Relaxed);
            return;
        }

        let answer =
            (running_before < CALLS_MAX).then(|| self.handler.call(self.peer, frame.channel, frame.body));
        tokio::spawn(async move {
            let reply = async {
                let result = match answer {
                    Some(answer) => answer.await,
                    None => Err(format!("{CALLS_MAX} calls are already in progress")),
                };
                link.answer(call, result).await;
            };
            tokio::select! {
                () = reply => {}
                () = link.closed() => {}
            }
            running.fetch_sub(1, Relaxed);
        });
    }
}

/// Writes and removes all `frames` in order, and flushes. Small ones are coalesced in the scratch space `buffer`, to
/// share a single write. A large body is written directly, after the buffer with its header, to avoid copying it.
pub(super) async fn write_frames(
    to: &mut (impl AsyncWrite + Unpin),
    frames: &mut Vec<Frame>,
    buffer: &mut BytesMut,
) -> std::io::Result<()> {
    for frame in frames.drain(..) {
        frame.put_header(buffer);
        if frame.body.len() <= COPIED_BYTES_MAX {
            buffer.put_slice(&frame.body);
            if buffer.len() < WRITE_BYTES_MAX {
                continue;
            }
        }

        to.write_all(buffer).await?;
        buffer.clear();
        if frame.body.len() > COPIED_BYTES_MAX {
            to.write_all(&frame.body).await?;
        }
    }

    to.write_all(buffer).await?;
    buffer.clear();
    to.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_active_peer_is_pinged_rarely_and_a_silent_one_every_interval() {
        let mut pulse = PingState { silent: Duration::ZERO, skipped: PINGS_SKIPPED_MAX };
        let every = Duration::from_millis(300);
        let heard = [true, true, true, true, true, true, false, false, true, true];
        let pinged = heard.map(|is_heard| pulse.needs_ping(is_heard, every));
        assert_eq!(pinged, [true, false, false, false, true, false, true, true, false, false]);
        assert_eq!(pulse.silent, Duration::ZERO);
        for count in 1..5 {
            assert!(pulse.needs_ping(false, every));
            assert_eq!(pulse.silent, every * count);
        }
    }
}
