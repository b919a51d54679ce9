//! The retry policy for requests that fail or get no reply. It is pure: it takes the time and returns a
//! decision.
//!
//! A request that was certainly not executed is retried until the deadline, at the leader named by the
//! cluster map or the reply. One that may have been executed is retried only if that is harmless: if it is a
//! read, or has an idempotency key.

use crate::route::wire::hindrance::Hindrance;
use kvorum_sync::StoreId;

/// How long a command waits for its group to accept it before it fails as not executed.
pub(crate) const TIMEOUT_MS: u64 = 5_000;

/// How long one attempt of a long command may take.
pub(crate) const LONG_TIMEOUT_MS: u64 = 3_600_000;

/// The maximum number of attempts of one command with the timeout for long commands.
const LONG_ATTEMPTS_MAX: u32 = 8;

/// The bounds of the exponential backoff between attempts, in milliseconds.
const PAUSE_MIN_MS: u64 = 2;
const PAUSE_MAX_MS: u64 = 100;

/// The maximum number of leader hints followed without a pause. This prevents a busy loop between two nodes
/// that name each other.
const HINTS_MAX: u32 = 3;

/// Returns whether a request with `left_micros` to go was sent with the timeout for long commands.
pub(crate) fn is_long_timeout(left_micros: u64) -> bool {
    left_micros > TIMEOUT_MS * 1000
}

/// Why an attempt produced no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryReason {
    /// The group has no leader, as far as is known.
    NoLeader,
    /// The node is not the leader. Holds the leader, if the node knows it.
    NotHere(Option<StoreId>),
    /// The request was certainly not executed: there was no capacity, or its log entry or one that it read
    /// was cancelled.
    Again,
    /// Like `Again`, and the leader has given the reason.
    Hindered(Hindrance),
    /// The request was certainly not executed, because it needs the timeout for long commands.
    NeedsTime,
    /// The request certainly did not leave this node.
    NotSent,
    /// The request may have arrived, but there was no reply, or the reply says that the outcome is unknown.
    Lost,
}

/// The decision after a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryDecision {
    /// Send the request to this node immediately.
    Send(StoreId),
    /// Check the cluster map again after this many milliseconds, or when it changes.
    Pause(u64),
    /// Give up: the request was certainly not executed.
    Refuse,
    /// Give up: the request may have been executed.
    Unknown,
}

/// Whether a request can safely be retried after a lost reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetrySafety {
    /// A retry is safe, because the request only reads.
    Read,
    /// Safe: the group remembers the request's idempotency key. But the final error must not claim that it
    /// was not executed.
    IdempotencyKey,
    /// A retry is unsafe, because it could execute a write twice.
    Write,
}

/// The retry state of the commands that a pipeline sends to one group.
#[derive(Debug)]
pub(crate) struct Attempt {
    deadline_ms: u64,
    kind: RetrySafety,
    /// Whether an earlier attempt may have been executed, which only another attempt can reveal.
    may_be_done: bool,
    pause_ms: u64,
    hints: u32,
    /// Whether the next attempt gets the timeout for long commands, and how many have got it.
    is_long: bool,
    long_attempts: u32,
}

impl Attempt {
    pub(crate) fn new(now_ms: u64, timeout_ms: u64, kind: RetrySafety) -> Attempt {
        Attempt {
            deadline_ms: now_ms.saturating_add(timeout_ms),
            kind,
            may_be_done: false,
            pause_ms: PAUSE_MIN_MS,
            hints: 0,
            is_long: false,
            long_attempts: 0,
        }
    }

    /// Returns whether a retry reveals the outcome of a write, because it has an idempotency key.
    pub(crate) fn is_remembered(&self) -> bool {
        self.kind == RetrySafety::IdempotencyKey
    }

    /// Returns whether an earlier attempt may have been executed.
    pub(crate) fn may_be_done(&self) -> bool {
        self.may_be_done
    }

    /// Returns the timeout for the next attempt, in milliseconds.
    pub(crate) fn timeout_ms(&self, now_ms: u64) -> u64 {
        if self.is_long { LONG_TIMEOUT_MS } else { self.deadline_ms.saturating_sub(now_ms) }
    }

    /// Resets the backoff and the deadline after some of the commands got replies.
    pub(crate) fn advanced(&mut self, now_ms: u64) {
        self.deadline_ms = self.deadline_ms.max(now_ms + TIMEOUT_MS);
        self.pause_ms = PAUSE_MIN_MS;
        self.hints = 0;
        self.long_attempts = 0;
    }

    /// Treats further attempts as reads, because the outcome of all writes is known.
    pub(crate) fn only_reads(&mut self) {
        self.kind = RetrySafety::Read;
        self.may_be_done = false;
    }

    /// Allows no further attempt.
    pub(crate) fn expire(&mut self) {
        self.deadline_ms = 0;
        self.is_long = false;
    }

    /// Decides what to do after a failed attempt. A request that needs more time is repeated at once with the timeout
    /// for long commands, a limited number of times. A lost write without an idempotency key is never repeated.
    /// Otherwise, until the deadline, the request follows a hint to the leader or pauses with exponential backoff.
    pub(crate) fn next(&mut self, now_ms: u64, retry_reason: RetryReason) -> RetryDecision {
        if std::mem::take(&mut self.is_long) {
            // The time that a long command has taken does not count as waiting for a leader.
            self.deadline_ms = now_ms + TIMEOUT_MS;
        }
        if retry_reason == RetryReason::NeedsTime && self.long_attempts < LONG_ATTEMPTS_MAX {
            self.is_long = true;
            self.long_attempts += 1;
            return RetryDecision::Pause(0);
        }

        if retry_reason == RetryReason::Lost {
            match self.kind {
                RetrySafety::Read => {}
                RetrySafety::IdempotencyKey => self.may_be_done = true,
                RetrySafety::Write => return RetryDecision::Unknown,
            }
        }

        if now_ms >= self.deadline_ms {
            return if self.may_be_done { RetryDecision::Unknown } else { RetryDecision::Refuse };
        }

        if let RetryReason::NotHere(Some(leader)) = retry_reason
            && self.hints < HINTS_MAX
        {
            self.hints += 1;
            return RetryDecision::Send(leader);
        }

        self.hints = 0;
        let pause_ms = self.pause_ms.min(self.deadline_ms - now_ms);
        self.pause_ms = (self.pause_ms * 2).min(PAUSE_MAX_MS);
        RetryDecision::Pause(pause_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_command_gets_a_long_timeout_and_then_time_to_find_the_next_leader() {
        let mut attempt = Attempt::new(0, TIMEOUT_MS, RetrySafety::Write);
        assert_eq!(attempt.next(1, RetryReason::NeedsTime), RetryDecision::Pause(0));
        assert!(is_long_timeout(attempt.timeout_ms(1) * 1000));
        assert_eq!(attempt.next(60_000, RetryReason::Again), RetryDecision::Pause(PAUSE_MIN_MS));
        assert_eq!(attempt.timeout_ms(60_000), TIMEOUT_MS);
        assert!(!is_long_timeout(TIMEOUT_MS * 1000));
        assert_eq!(attempt.next(60_000 + TIMEOUT_MS, RetryReason::Again), RetryDecision::Refuse);
    }

    const A: StoreId = StoreId(1);
    const B: StoreId = StoreId(2);

    /// Retries until the policy gives up, and returns the time and the decision.
    fn give_up(attempt: &mut Attempt, retry_reason: RetryReason) -> (u64, RetryDecision) {
        let mut now_ms = 1000;
        loop {
            match attempt.next(now_ms, retry_reason) {
                RetryDecision::Pause(pause_ms) => now_ms += pause_ms,
                RetryDecision::Send(_) => now_ms += 1,
                end => return (now_ms, end),
            }
        }
    }

    #[test]
    fn a_request_that_was_definitely_not_executed_is_retried_until_the_deadline() {
        for retry_reason in
            [RetryReason::NoLeader, RetryReason::Again, RetryReason::NotSent, RetryReason::NotHere(None)]
        {
            for kind in [RetrySafety::Read, RetrySafety::IdempotencyKey, RetrySafety::Write] {
                let mut attempt = Attempt::new(1000, TIMEOUT_MS, kind);
                let end = 1000 + TIMEOUT_MS;
                assert_eq!(
                    give_up(&mut attempt, retry_reason),
                    (end, RetryDecision::Refuse),
                    "{retry_reason:?}"
                );
            }
        }
    }

    #[test]
    fn a_write_that_may_have_been_sent_is_never_retried() {
        let mut attempt = Attempt::new(1000, 500, RetrySafety::Write);
        assert!(matches!(attempt.next(1000, RetryReason::NoLeader), RetryDecision::Pause(_)));
        assert_eq!(attempt.next(1001, RetryReason::Lost), RetryDecision::Unknown);
        attempt.only_reads();
        assert!(
            matches!(attempt.next(1002, RetryReason::Lost), RetryDecision::Pause(_)),
            "the reads beside it are"
        );
    }

    #[test]
    fn idempotent_requests_are_retried_and_a_lost_write_ends_as_unknown() {
        for (kind, end) in [
            (RetrySafety::Read, RetryDecision::Refuse),
            (RetrySafety::IdempotencyKey, RetryDecision::Unknown),
        ] {
            let mut attempt = Attempt::new(1000, 500, kind);
            assert!(matches!(attempt.next(1000, RetryReason::Lost), RetryDecision::Pause(_)));
            // The later attempts were not sent, but the first may have arrived.
            assert_eq!(give_up(&mut attempt, RetryReason::NoLeader), (1500, end));
        }
    }

    #[test]
    fn a_redirect_loop_between_two_nodes_is_bounded() {
        let mut attempt = Attempt::new(0, 10_000, RetrySafety::Read);
        let mut asked = Vec::new();
        for step in 0..20 {
            let (from, to) = if step % 2 == 0 { (A, B) } else { (B, A) };
            match attempt.next(step, RetryReason::NotHere(Some(to))) {
                RetryDecision::Send(leader) => asked.push((from, leader)),
                RetryDecision::Pause(_) => break,
                end => panic!("{end:?}"),
            }
        }
        assert_eq!(asked.len(), HINTS_MAX as usize);
        assert!(
            matches!(attempt.next(30, RetryReason::NotHere(Some(A))), RetryDecision::Send(A)),
            "after a pause they are heard again"
        );
    }

    #[test]
    fn backoff_grows_and_resets_after_progress() {
        let mut attempt = Attempt::new(0, 100_000, RetrySafety::Write);
        let pause = |attempt: &mut Attempt| match attempt.next(0, RetryReason::Again) {
            RetryDecision::Pause(pause_ms) => pause_ms,
            next => panic!("{next:?}"),
        };
        let pauses: Vec<_> = (0..8).map(|_| pause(&mut attempt)).collect();
        assert_eq!(pauses, [2, 4, 8, 16, 32, 64, 100, 100]);
        attempt.advanced(0);
        assert_eq!(pause(&mut attempt), 2);
        assert_eq!(attempt.timeout_ms(99_999), 1);
        attempt.advanced(99_999);
        assert_eq!(attempt.timeout_ms(99_999), TIMEOUT_MS);
    }
}
