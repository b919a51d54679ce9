//! The limit on the total size of replies, for callers that hold all of them in memory before they send any.

use kvorum_catalog::Mode;
use kvorum_execute::limits::REPLIES_BYTES;
use kvorum_execute::{Request, Session};
use kvorum_model::{ErrorReply, Reply};

/// The error text for a request that was left out because of the limit.
pub const REPLY_LIMIT_ERROR: &str = "ERR not executed: the preceding replies exceed the size limit";

/// The number of requests that are forwarded together while the size of their replies is unknown.
const FIRST_BATCH_REQUESTS: usize = 16;

/// The most requests that are forwarded together if routing does not stop by itself. Small replies may be followed by
/// large ones.
const BATCH_REQUESTS_MAX: usize = 64;

/// Measures a growing list of replies against a limit. The default has no limit.
#[derive(Default)]
pub(super) struct ReplyLimit {
    bytes_max: Option<u64>,
    /// The number of replies that have been measured, and their total size.
    measured: usize,
    bytes: u64,
}

impl ReplyLimit {
    pub(super) fn new(bytes_max: Option<u64>) -> ReplyLimit {
        ReplyLimit { bytes_max, measured: 0, bytes: 0 }
    }

    /// Measures the replies that were added since the last call, and returns whether all together exceed the limit.
    pub(super) fn is_exceeded(&mut self, replies: &[Reply]) -> bool {
        let Some(bytes_max) = self.bytes_max else { return false };

        self.bytes += replies.iter().skip(self.measured).map(Reply::value_bytes).sum::<u64>();
        self.measured = replies.len();
        self.bytes > bytes_max
    }

    /// Returns the leading requests to forward next. Routing stops by itself when the replies are large, except under
    /// an idempotency key and among the concurrent commands of an available namespace. In those cases the number of
    /// requests follows from the size of the earlier replies.
    pub(super) fn next_batch<'q, 'r>(
        &self,
        session: &Session,
        requests: &'q [Request<'r>],
    ) -> &'q [Request<'r>] {
        if self.bytes_max.is_none() {
            return requests;
        }

        let is_available = requests.first().is_some_and(|first| first.namespace.mode() == Mode::Available);
        if session.request_id.is_none() && !is_available {
            return requests;
        }

        let count = match self.bytes.checked_div(self.measured as u64) {
            Some(mean_bytes) => usize::try_from(REPLIES_BYTES / mean_bytes.max(1)).unwrap_or(usize::MAX),
            None => FIRST_BATCH_REQUESTS,
        };
        let count = count.min(BATCH_REQUESTS_MAX);

        // Requests that have been split among the groups must be passed again together.
        let held = session.partial_replies.as_ref().map_or(0, |held| held.requests());
        requests.get(..count.max(held).max(1)).unwrap_or(requests)
    }
}

/// Replaces the replies to reads, from index `from` on, with an error. A read has no effect, so the client can treat
/// it as not executed.
pub(super) fn discard_reads(requests: &[Request<'_>], replies: &mut [Reply], from: usize) {
    for (request, reply) in requests.iter().zip(replies).skip(from) {
        if !request.spec.is_write() {
            *reply = Reply::Error(ErrorReply::new(REPLY_LIMIT_ERROR));
        }
    }
}
