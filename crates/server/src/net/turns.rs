//! Lets the connections of a thread take each step together: all receive, then all execute, and then all send.
//!
//! Otherwise the kernel's network code and the code of the commands evict each other from the CPU's caches for every
//! request.

use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::Poll;

/// The number of connections that wait together. Each holds an input buffer meanwhile.
pub(crate) const WAITING_MAX: usize = 64;

/// Longer input gains nothing from waiting.
///
/// A read of this size does not fill its buffer, so the connection's next read has to wait until the thread has polled its
/// sockets. A client that keeps sending therefore cannot keep the thread from polling them.
pub(super) const INPUT_BYTES_MAX: usize = 16 * 1024;

/// The connections of a thread that have received input, and wait for their turn to execute it.
#[derive(Default)]
pub(crate) struct Turns {
    waiting: AtomicUsize,
}

struct Waiting<'t>(&'t Turns);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}

impl Turns {
    /// Lets the other ready connections receive their input before this one executes its own, so that the kernel's code
    /// and that of the commands do not evict each other from the CPU's caches. Returns whether others were waiting too.
    /// Does not wait if the input is long, or if too many connections already hold an input buffer while they wait.
    pub(crate) async fn after_receiving(&self, input_bytes: usize) -> bool {
        if input_bytes > INPUT_BYTES_MAX || self.waiting.load(Relaxed) >= WAITING_MAX {
            return false;
        }

        let before = self.waiting.fetch_add(1, Relaxed);
        let _waiting = Waiting(self);
        give_way().await;
        before > 0 || self.waiting.load(Relaxed) > 1
    }
}

/// Lets the tasks that are ready run first. Unlike `yield_now`, this does not make the thread poll its sockets.
pub(crate) async fn give_way() {
    let mut is_first_poll = true;
    poll_fn(|context| {
        if !std::mem::take(&mut is_first_poll) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::sync::Arc;
    use tokio::task::JoinSet;

    /// Returns the steps of connections that are ready at the same time, in the order in which they were taken.
    async fn steps(connections: usize, input_bytes: usize) -> String {
        let turns = Arc::new(Turns::default());
        let steps = Arc::new(Mutex::new(String::new()));
        let mut tasks = JoinSet::new();
        for _ in 0..connections {
            let turns = Arc::clone(&turns);
            let steps = Arc::clone(&steps);
            tasks.spawn(async move {
                steps.lock().push('r');
                let has_others = turns.after_receiving(input_bytes).await;
                steps.lock().push(if has_others { 'E' } else { 'e' });
            });
        }

        tasks.join_all().await;
        assert_eq!(turns.waiting.load(Relaxed), 0);
        steps.lock().clone()
    }

    #[tokio::test]
    async fn a_bounded_number_of_connections_with_short_input_receive_together() {
        assert_eq!(steps(1, 100).await, "re");
        assert_eq!(steps(3, 100).await, "rrrEEE");
        assert_eq!(steps(2, INPUT_BYTES_MAX + 1).await, "rere");
        assert!(steps(WAITING_MAX + 1, 100).await.starts_with(&format!("{}reE", "r".repeat(WAITING_MAX))));
    }
}
