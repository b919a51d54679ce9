//! The retry policy for requests that fail or get no reply. It is pure: it takes the time and returns a
//! decision.
//!
//! A request that was certainly not executed is retried until the deadline, at the leader named by the
//! cluster map or the reply. One that may have been executed is retried only if that is harmless: if it is a
//! read, or has an idempotency key.

use kvorum_sync::StoreId;

/// How long a command waits for its shard to accept it before it fails as not executed.
pub(crate) const TIMEOUT_MS: u64 = 5_000;

/// The bounds of the exponential backoff between attempts, in milliseconds.
const PAUSE_MIN_MS: u64 = 2;
const PAUSE_MAX_MS: u64 = 100;

/// The maximum number of leader hints followed without a pause. This prevents a busy loop between two nodes
/// that name each other.
const HINTS_MAX: u32 = 3;

/// Why an attempt produced no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Setback {
    /// The shard has no leader, as far as is known.
    NoLeader,
    /// The node is not the leader. Holds the leader, if the node knows it.
    NotHere(Option<StoreId>),
    /// Certainly not executed: there was no capacity, or the item or a read's dependency was cancelled.
    Again,
    /// The request certainly did not leave this node.
    NotSent,
    /// The request may have arrived, but there was no reply, or the reply says that the outcome is unknown.
    Lost,
}

/// The decision after a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// Send the request to this node immediately.
    Send(StoreId),
    /// Check the cluster map again after this many milliseconds, or when it changes.
    Pause(u64),
    /// Give up: certainly not executed.
    Refuse,
    /// Give up: it may have been executed.
    Unknown,
}

/// Whether a request can safely be retried after a lost reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Safe: the request only reads.
    Read,
    /// Safe: the shard remembers the request's idempotency key. But the final error must not claim that it
    /// was not executed.
    IdempotencyKey,
    /// Unsafe: a retry could execute a write twice.
    Write,
}

/// The retry state of one part of a buffer.
#[derive(Debug)]
pub(crate) struct Attempt {
    deadline_ms: u64,
    kind: Kind,
    /// Something may have been executed, and only a further try can show it.
    may_be_done: bool,
    pause_ms: u64,
    hints: u32,
}

impl Attempt {
    pub(crate) fn new(now_ms: u64, timeout_ms: u64, kind: Kind) -> Attempt {
        Attempt {
            deadline_ms: now_ms.saturating_add(timeout_ms),
            kind,
            may_be_done: false,
            pause_ms: PAUSE_MIN_MS,
            hints: 0,
        }
    }

    /// Returns whether a retry reveals the outcome of a write, because it has an idempotency key.
    pub(crate) fn is_remembered(&self) -> bool {
        self.kind == Kind::IdempotencyKey
    }

    /// Returns the time left until the deadline, in milliseconds.
    pub(crate) fn timeout_ms(&self, now_ms: u64) -> u64 {
        self.deadline_ms.saturating_sub(now_ms)
    }

    /// Resets the backoff after some commands of the part got replies.
    pub(crate) fn advanced(&mut self) {
        (self.pause_ms, self.hints) = (PAUSE_MIN_MS, 0);
    }

    /// The writes are settled: what is left only reads.
    pub(crate) fn only_reads(&mut self) {
        self.kind = Kind::Read;
        self.may_be_done = false;
    }

    /// Decides what to do after a failed attempt.
    pub(crate) fn next(&mut self, now_ms: u64, setback: Setback) -> Next {
        if setback == Setback::Lost {
            match self.kind {
                Kind::Read => {}
                Kind::IdempotencyKey => self.may_be_done = true,
                Kind::Write => return Next::Unknown,
            }
        }
        if now_ms >= self.deadline_ms {
            return if self.may_be_done { Next::Unknown } else { Next::Refuse };
        }
        if let Setback::NotHere(Some(leader)) = setback
            && self.hints < HINTS_MAX
        {
            self.hints += 1;
            return Next::Send(leader);
        }
        self.hints = 0;
        let pause_ms = self.pause_ms.min(self.deadline_ms - now_ms);
        self.pause_ms = (self.pause_ms * 2).min(PAUSE_MAX_MS);
        Next::Pause(pause_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: StoreId = StoreId(1);
    const B: StoreId = StoreId(2);

    /// Retries until the policy gives up, and returns the time and the decision.
    fn give_up(attempt: &mut Attempt, setback: Setback) -> (u64, Next) {
        let mut now_ms = 1000;
        loop {
            match attempt.next(now_ms, setback) {
                Next::Pause(pause_ms) => now_ms += pause_ms,
                Next::Send(_) => now_ms += 1,
                end => return (now_ms, end),
            }
        }
    }

    #[test]
    fn what_was_surely_not_executed_is_tried_until_the_deadline() {
        for setback in [Setback::NoLeader, Setback::Again, Setback::NotSent, Setback::NotHere(None)] {
            for kind in [Kind::Read, Kind::IdempotencyKey, Kind::Write] {
                let mut attempt = Attempt::new(1000, TIMEOUT_MS, kind);
                let end = 1000 + TIMEOUT_MS;
                assert_eq!(give_up(&mut attempt, setback), (end, Next::Refuse), "{setback:?}");
            }
        }
    }

    #[test]
    fn a_write_that_may_have_left_is_never_sent_again() {
        let mut attempt = Attempt::new(1000, 500, Kind::Write);
        assert!(matches!(attempt.next(1000, Setback::NoLeader), Next::Pause(_)));
        assert_eq!(attempt.next(1001, Setback::Lost), Next::Unknown);
        attempt.only_reads();
        assert!(matches!(attempt.next(1002, Setback::Lost), Next::Pause(_)), "the reads beside it are");
    }

    #[test]
    fn what_can_do_no_harm_is_sent_again_but_in_the_end_not_called_undone() {
        for (kind, end) in [(Kind::Read, Next::Refuse), (Kind::IdempotencyKey, Next::Unknown)] {
            let mut attempt = Attempt::new(1000, 500, kind);
            assert!(matches!(attempt.next(1000, Setback::Lost), Next::Pause(_)));
            // The later attempts were not sent, but the first may have arrived.
            assert_eq!(give_up(&mut attempt, Setback::NoLeader), (1500, end));
        }
    }

    #[test]
    fn two_nodes_that_name_each_other_are_not_asked_in_circles() {
        let mut attempt = Attempt::new(0, 10_000, Kind::Read);
        let mut asked = Vec::new();
        for step in 0..20 {
            let (from, to) = if step % 2 == 0 { (A, B) } else { (B, A) };
            match attempt.next(step, Setback::NotHere(Some(to))) {
                Next::Send(leader) => asked.push((from, leader)),
                Next::Pause(_) => break,
                end => panic!("{end:?}"),
            }
        }
        assert_eq!(asked.len(), HINTS_MAX as usize);
        assert!(
            matches!(attempt.next(30, Setback::NotHere(Some(A))), Next::Send(A)),
            "after a pause they are heard again"
        );
    }

    #[test]
    fn pauses_grow_and_start_anew_after_an_advance() {
        let mut attempt = Attempt::new(0, 100_000, Kind::Write);
        let pause = |attempt: &mut Attempt| match attempt.next(0, Setback::Again) {
            Next::Pause(pause_ms) => pause_ms,
            next => panic!("{next:?}"),
        };
        let pauses: Vec<_> = (0..8).map(|_| pause(&mut attempt)).collect();
        assert_eq!(pauses, [2, 4, 8, 16, 32, 64, 100, 100]);
        attempt.advanced();
        assert_eq!(pause(&mut attempt), 2);
        assert_eq!(attempt.timeout_ms(99_999), 1);
    }
}
