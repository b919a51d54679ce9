//! Wakes many tasks of another thread's runtime with one system call. Waking a task on a sleeping runtime
//! costs a write to a file descriptor. Here only one task is woken that way, and it wakes the others.

use parking_lot::Mutex;
use std::cell::RefCell;
use std::sync::Arc;
use std::task::Waker;
use tokio::sync::Notify;

/// A queue of tasks to be woken by a task on their own runtime. Its length is bounded by the number of
/// waiting tasks.
#[derive(Debug, Default)]
pub(super) struct Wakeups {
    state: Mutex<State>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct State {
    wakers: Vec<Waker>,
    /// Whether the runtime has shut down or never ran, so that nothing drains the queue.
    closed: bool,
}

thread_local! {
    static OWN: RefCell<Option<Arc<Wakeups>>> = const { RefCell::new(None) };
}

/// A guard that closes the queue of task wakeups, and wakes the tasks still in it, when the task that drains
/// the queue ends for whatever reason.
struct Open(Arc<Wakeups>);

impl Drop for Open {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.closed = true;
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);

        for waker in wakers {
            waker.wake();
        }
    }
}

impl Wakeups {
    /// Returns the current thread's queue. If it has none, or its runtime has shut down, creates one and spawns the task
    /// that wakes the tasks in it. Must be called within a Tokio runtime.
    pub(super) fn of_thread() -> Arc<Wakeups> {
        OWN.with_borrow_mut(|local| match local {
            Some(wakeups) if !wakeups.state.lock().closed => Arc::clone(wakeups),
            _ => {
                let wakeups = Arc::<Wakeups>::default();
                tokio::spawn(Open(Arc::clone(&wakeups)).deliver());
                Arc::clone(local.insert(wakeups))
            }
        })
    }

    /// Schedules a wakeup for a task on the queue's runtime, or wakes it directly if nothing drains the queue any more.
    pub(super) fn wake(&self, waker: Waker) {
        let mut state = self.state.lock();
        if state.closed {
            drop(state);
            return waker.wake();
        }

        let was_empty = state.wakers.is_empty();
        state.wakers.push(waker);
        drop(state);

        // Only the first waker of a batch pays for waking the other thread.
        if was_empty {
            self.filled.notify_one();
        }
    }
}

impl Open {
    async fn deliver(self) {
        loop {
            self.0.filled.notified().await;
            let wakers = std::mem::take(&mut self.0.state.lock().wakers);
            for waker in wakers {
                waker.wake();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::sync::mpsc;
    use std::task::Poll;

    #[test]
    fn a_task_is_woken_from_another_thread_also_in_the_next_runtime_of_the_thread() {
        for _ in 0..2 {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                let (tell, told) = mpsc::channel::<(Arc<Wakeups>, Waker)>();
                let other = std::thread::spawn(move || {
                    let (wakeups, waker) = told.recv().unwrap();
                    wakeups.wake(waker);
                });
                let mut polled = 0;
                poll_fn(|context| {
                    polled += 1;
                    if polled == 1 {
                        tell.send((Wakeups::of_thread(), context.waker().clone())).unwrap();
                        return Poll::Pending;
                    }
                    Poll::Ready(())
                })
                .await;
                other.join().unwrap();
            });
        }
    }

    #[test]
    fn a_task_of_an_ended_runtime_is_woken_at_once() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let wakeups = runtime.block_on(async { Wakeups::of_thread() });
        drop(runtime);
        assert!(wakeups.state.lock().closed);
        wakeups.wake(Waker::noop().clone());
        assert!(wakeups.state.lock().wakers.is_empty());
    }
}
