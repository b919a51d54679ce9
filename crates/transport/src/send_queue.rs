//! The sending side of a connection: a queue bounded in bytes, and the calls that are waiting for replies.
//!
//! A failed call counts as *not sent* while it is in the queue, and as *lost* once the writer has taken it.
//! One lock decides between the two.

use crate::frame::{Frame, HEADER_BYTES, Kind};
use crate::gather::gather;
use crate::stats::{PeerCounters, add};
use crate::types::{CallError, Channel, NotSent};
use bytes::Bytes;
use hashbrown::HashMap;
use kvorum_sync::Lane;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};

/// The writer stops taking frames for one write once they reach this size.
const WRITE_BYTES: usize = 256 << 10;

/// The size limits for one peer connection's send queue and for each of its frames.
#[derive(Debug, Clone, Copy)]
pub(super) struct LinkLimits {
    pub(super) queue_bytes_max: usize,
    pub(super) frame_bytes_max: usize,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) lane: Lane,
    pub(super) bounds: LinkLimits,
    pub(super) counts: Arc<PeerCounters>,
    state: Mutex<State>,
    /// Notified when there are frames for the writer.
    wake: Notify,
    /// Notified when the queue has capacity again.
    capacity: Notify,
    closed: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct State {
    queue: VecDeque<Frame>,
    /// The size of the queued frames plus those being written, in bytes.
    bytes: usize,
    calls: HashMap<u64, PendingCall>,
    calls_begun: u64,
    /// The reason why the connection was closed, if it was.
    end: Option<String>,
}

#[derive(Debug)]
struct PendingCall {
    /// Whether the writer has taken the call from the queue.
    sent: bool,
    answer: oneshot::Sender<Result<Bytes, CallError>>,
}

/// A call that is waiting for its reply. Dropping it cancels the call, which is then not sent if it is still
/// queued.
pub(super) struct Call {
    link: Arc<Link>,
    number: u64,
    answer: oneshot::Receiver<Result<Bytes, CallError>>,
}

impl Link {
    pub(super) fn new(lane: Lane, bounds: LinkLimits, counts: Arc<PeerCounters>) -> Arc<Link> {
        Arc::new(Link {
            lane,
            bounds,
            counts,
            state: Mutex::default(),
            wake: Notify::new(),
            capacity: Notify::new(),
            closed: watch::Sender::new(false),
        })
    }

    /// Queues a message.
    pub(super) fn send(&self, channel: Channel, body: Bytes) -> Result<(), NotSent> {
        let frame = Frame { kind: Kind::Message, channel, call: 0, body };
        self.check_size(&frame)?;

        let mut state = self.state.lock();
        state.push(frame, &self.bounds).map_err(|(reason, _)| self.count_if_full(reason))?;
        drop(state);
        self.wake.notify_one();
        Ok(())
    }

    /// Queues a call under the next call number, and returns the handle on which its reply can be awaited.
    pub(super) fn call(self: &Arc<Self>, channel: Channel, body: Bytes) -> Result<Call, NotSent> {
        let mut frame = Frame { kind: Kind::Call, channel, call: 0, body };
        self.check_size(&frame)?;

        let (sender, answer) = oneshot::channel();
        let mut state = self.state.lock();
        let number = state.calls_begun + 1;
        frame.call = number;
        state.push(frame, &self.bounds).map_err(|(reason, _)| self.count_if_full(reason))?;
        state.calls_begun = number;
        state.calls.insert(number, PendingCall { sent: false, answer: sender });
        drop(state);

        self.wake.notify_one();
        add(&self.counts.calls, 1);
        Ok(Call { link: Arc::clone(self), number, answer })
    }

    /// Records whether the connection has delivered only a part of its next frame.
    pub(super) fn note_partial_frame(&self, is_partial: bool) {
        if self.lane == Lane::Bulk {
            self.counts.is_bulk_frame_arriving.store(is_partial, Relaxed);
        }
    }

    /// Queues the reply to a call as soon as there is capacity. The number of waiting replies is bounded by
    /// the limit on concurrent calls.
    pub(super) async fn answer(&self, call: u64, result: Result<Bytes, String>) {
        let mut frame = match result {
            Ok(body) if body.len() > self.bounds.frame_bytes_max => {
                refusal(call, &NotSent::TooLarge.to_string())
            }
            Ok(body) => Frame { kind: Kind::Answer, channel: Channel::Control, call, body },
            Err(text) => refusal(call, &text),
        };

        loop {
            // Subscribe before the attempt, so that capacity which is released right after it is not missed.
            let capacity = self.capacity.notified();
            match self.state.lock().push(frame, &self.bounds) {
                Err((NotSent::Full, returned)) => frame = returned,
                Err(_) => return,
                Ok(()) => break,
            }
            capacity.await;
        }

        self.wake.notify_one();
    }

    /// Queues one of the session's own frames (ping, pong or identity), even if the queue is full.
    pub(super) fn send_own(&self, kind: Kind, body: Bytes) {
        let mut state = self.state.lock();
        let frame = Frame { kind, channel: Channel::Control, call: 0, body };
        // Replace a queued frame of the same kind, because only the newest one matters.
        if let Some(queued) = state.queue.iter_mut().find(|queued| queued.kind == kind) {
            let added = frame.bytes();
            let removed = std::mem::replace(queued, frame).bytes();
            state.bytes = state.bytes + added - removed;
        } else if state.end.is_none() {
            state.bytes += frame.bytes();
            state.queue.push_back(frame);
        }

        drop(state);
        self.wake.notify_one();
    }

    /// Waits until there are frames to write, and takes some of them.
    pub(super) async fn take(&self, into: &mut Vec<Frame>) {
        loop {
            if self.take_ready(into) > 0 {
                return;
            }
            self.wake.notified().await;
            // Let the thread's other tasks add their frames to the same write. Control frames are not delayed.
            if matches!(self.lane, Lane::Data(_)) {
                gather(|| self.queued_bytes()).await;
            }
        }
    }

    /// Moves queued frames to `into` for one write, and returns their size in bytes. From here on their calls count as
    /// sent. Calls that were cancelled while queued are dropped.
    fn take_ready(&self, into: &mut Vec<Frame>) -> usize {
        let mut state = self.state.lock();
        let mut bytes = 0;
        let mut cancelled_bytes = 0;

        while bytes < WRITE_BYTES
            && let Some(frame) = state.queue.pop_front()
        {
            if frame.kind == Kind::Call {
                let Some(waiting) = state.calls.get_mut(&frame.call) else {
                    // The caller has given up and was told that the call was not sent, so it must be skipped.
                    cancelled_bytes += frame.bytes();
                    continue;
                };
                waiting.sent = true;
            }

            bytes += frame.bytes();
            into.push(frame);
        }

        state.bytes -= cancelled_bytes;
        bytes
    }

    /// Records that frames have been written, and releases their queue capacity.
    pub(super) fn written(&self, frames: usize, bytes: usize) {
        self.state.lock().bytes -= bytes;
        self.capacity.notify_waiters();
        add(&self.counts.frames_out, frames);
        add(&self.counts.bytes_out, bytes);
        add(&self.counts.writes, 1);
    }

    /// Delivers the reply to a call. It is dropped if the caller is no longer waiting.
    pub(super) fn answered(&self, call: u64, result: Result<Bytes, CallError>) {
        let waiting = self.state.lock().calls.remove(&call);
        if let Some(waiting) = waiting {
            let _ = waiting.answer.send(result);
        }
    }

    /// Closes the connection's send queue, and fails each pending call: as not sent if it was still queued,
    /// and otherwise as lost.
    pub(super) fn close(&self, reason: &str) {
        let mut state = self.state.lock();
        if state.end.is_some() {
            return;
        }

        state.end = Some(reason.to_owned());
        let calls = std::mem::take(&mut state.calls);
        state.queue.clear();
        drop(state);

        for waiting in calls.into_values() {
            let _ = waiting.answer.send(Err(self.unanswered_error(waiting.sent, reason.to_owned())));
        }
        self.closed.send_replace(true);
        self.capacity.notify_waiters();
    }

    /// Waits for [`Link::close`].
    pub(super) async fn closed(&self) {
        let _ = self.closed.subscribe().wait_for(|closed| *closed).await;
    }

    pub(super) fn is_closed(&self) -> bool {
        *self.closed.borrow()
    }

    /// Returns the reason why the connection was closed, if it was.
    pub(super) fn end(&self) -> Option<String> {
        self.state.lock().end.clone()
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.state.lock().bytes
    }

    fn check_size(&self, frame: &Frame) -> Result<(), NotSent> {
        if frame.body.len() > self.bounds.frame_bytes_max { Err(NotSent::TooLarge) } else { Ok(()) }
    }

    fn count_if_full(&self, reason: NotSent) -> NotSent {
        if reason == NotSent::Full {
            add(&self.counts.refused_full, 1);
        }
        reason
    }

    fn unanswered_error(&self, sent: bool, reason: String) -> CallError {
        if sent {
            add(&self.counts.calls_lost, 1);
            CallError::Lost(reason)
        } else {
            CallError::NotSent(reason)
        }
    }

    /// Removes a call whose caller is no longer waiting. Returns whether it was sent, or `None` if it has
    /// already completed.
    fn forget(&self, call: u64) -> Option<bool> {
        self.state.lock().calls.remove(&call).map(|waiting| waiting.sent)
    }
}

fn refusal(call: u64, text: &str) -> Frame {
    let body = Bytes::copy_from_slice(text.as_bytes());
    Frame { kind: Kind::Refusal, channel: Channel::Control, call, body }
}

impl State {
    /// Queues a frame, or returns it with the reason if the link is closed or the queue is full. The limit always leaves
    /// room for one frame of the maximum size.
    fn push(&mut self, frame: Frame, bounds: &LinkLimits) -> Result<(), (NotSent, Frame)> {
        if self.end.is_some() {
            return Err((NotSent::Down, frame));
        }

        let bytes_max = bounds.queue_bytes_max.max(bounds.frame_bytes_max + HEADER_BYTES);
        if self.bytes + frame.bytes() > bytes_max {
            return Err((NotSent::Full, frame));
        }

        self.bytes += frame.bytes();
        self.queue.push_back(frame);
        Ok(())
    }
}

impl Call {
    /// Waits for the reply. On timeout, the error says whether the call was sent.
    pub(super) async fn wait(mut self, deadline: Duration) -> Result<Bytes, CallError> {
        let lost = || CallError::Lost("the connection ended".into());
        match tokio::time::timeout(deadline, &mut self.answer).await {
            Ok(answer) => answer.unwrap_or_else(|_| Err(lost())),
            Err(_) => match self.link.forget(self.number) {
                Some(sent) => Err(self.link.unanswered_error(sent, "timed out".into())),
                // The call has completed just as the time ran out.
                None => self.answer.try_recv().unwrap_or_else(|_| Err(lost())),
            },
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let _ = self.link.forget(self.number);
    }
}

#[cfg(test)]
#[path = "send_queue_tests.rs"]
mod tests;
