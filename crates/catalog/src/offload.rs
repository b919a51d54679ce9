//! Moves a task off its network thread while it handles a very large request or reply.
//!
//! Splitting, copying, encoding and freeing half a million elements takes tens of milliseconds at each step, and
//! the other clients of the thread would wait for all of it. These steps borrow from their task, so they cannot
//! be passed to another thread one by one. Instead the whole task is polled on another thread for a while. Its
//! sockets and timers stay with its own runtime.

use crate::tasks::Boxed;
use std::cell::Cell;
use std::future::poll_fn;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Notify;

/// The maximum number of offloaded tasks that run at the same time.
const THREADS_MAX: usize = 4;

/// How long an idle thread stays. The allocator keeps freed memory for as long as its thread exists.
const IDLE_MAX: Duration = Duration::from_millis(100);

/// The number of command words from which a request is offloaded.
pub const WORDS_MIN: usize = 16_384;

/// The number of commands from which a transaction is offloaded.
pub const COMMANDS_MIN: usize = 512;

/// Only the blocking threads of this runtime are used. Those of the task's own runtime may all be waiting for
/// memory that the task has to release.
static POOL: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let mut pool = Builder::new_current_thread();
    pool.max_blocking_threads(THREADS_MAX).thread_keep_alive(IDLE_MAX).thread_name("offload").build().ok()
});

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    OwnThread,
    Pool,
}

thread_local! {
    /// Where the task that is being polled wants to run, or `None` if it cannot move.
    static WANTED: Cell<Option<Place>> = const { Cell::new(None) };
}

/// Runs `task` so that it can move to a pool thread for heavy work by calling [`begin`], and back by calling [`end`].
pub async fn allow<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> T {
    let mut task: Task<T> = Box::pin(task);
    loop {
        // Resolves to `None` if the task asks to move to the pool before it has finished.
        let output = poll_fn(|context| match poll_at(Place::OwnThread, &mut task, context) {
            (Poll::Pending, Place::Pool) => Poll::Ready(None),
            (polled, _) => polled.map(Some),
        });
        if let Some(output) = output.await {
            return output;
        }

        match Box::pin(run_in_pool(task)).await {
            Ok(output) => return output,
            Err(unfinished) => task = unfinished,
        }
    }
}

/// Continues the current task on another thread, until it calls [`end`]. Does nothing outside [`allow`].
pub async fn begin() {
    move_to(Place::Pool).await;
}

/// Continues the current task on its own thread.
pub async fn end() {
    move_to(Place::OwnThread).await;
}

/// Yields once so that the current task is next polled at `place`. Returns at once if it is there already, or does not
/// run within `allow`.
async fn move_to(place: Place) {
    let mut is_moving = WANTED.get().is_some_and(|wanted| wanted != place);
    poll_fn(|context| {
        // Only the first poll yields. The second one already runs at the new place.
        if !std::mem::take(&mut is_moving) {
            return Poll::Ready(());
        }

        WANTED.set(Some(place));
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

type Task<T> = Boxed<'static, T>;

/// Polls a task once on this thread, which is at `place`. Returns the result, and where the task wants to be polled
/// next. The task asks to move by setting the thread-local `WANTED` during the poll.
fn poll_at<T>(place: Place, task: &mut Task<T>, context: &mut Context<'_>) -> (Poll<T>, Place) {
    struct Restore(Option<Place>);
    impl Drop for Restore {
        fn drop(&mut self) {
            WANTED.set(self.0);
        }
    }

    // Restores the value of an enclosing `poll_at`, even if the task panics.
    let _outer = Restore(WANTED.replace(Some(place)));
    (task.as_mut().poll(context), WANTED.get().unwrap_or(place))
}

/// Remembers a wake-up that arrives while the task is being polled.
#[derive(Default)]
struct Wakeup(Notify);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Polls a task on the pool's threads. Returns its output, or as the error the task itself if it wants to return to its
/// own thread or there is no pool. A task that waits occupies no thread.
async fn run_in_pool<T: Send + 'static>(mut task: Task<T>) -> Result<T, Task<T>> {
    let Some(pool) = &*POOL else { return Err(task) };
    let wakeup = Arc::new(Wakeup::default());

    loop {
        let runtime = Handle::current();
        let waker = Waker::from(Arc::clone(&wakeup));
        let polled = pool.spawn_blocking(move || {
            // The sockets and timers that the task creates here must belong to its own runtime.
            let _entered = runtime.enter();
            (poll_at(Place::Pool, &mut task, &mut Context::from_waker(&waker)), task)
        });

        // The pool is never shut down, so the only failure is a panic of the task.
        match polled.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())) {
            ((Poll::Ready(output), _), _) => return Ok(output),
            ((Poll::Pending, Place::OwnThread), unfinished) => return Err(unfinished),
            ((Poll::Pending, Place::Pool), unfinished) => task = unfinished,
        }

        wakeup.0.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::thread::current;
    use tokio::sync::oneshot;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        Builder::new_current_thread().build().unwrap().block_on(future)
    }

    #[test]
    fn other_tasks_run_while_an_offloaded_task_is_busy() {
        let own = current().id();
        block_on(allow(async move {
            for _ in 0..100 {
                begin().await;
                let (sender, receiver) = mpsc::channel();
                let other = tokio::spawn(async move { sender.send(current().id()) });
                assert_eq!(receiver.recv_timeout(Duration::from_secs(60)), Ok(own));
                other.await.unwrap().unwrap();
                tokio::task::yield_now().await;
                assert_ne!(current().id(), own);
                end().await;
                assert_eq!(current().id(), own);
            }
        }));
    }

    #[test]
    fn waiting_tasks_occupy_no_thread_and_are_dropped_when_aborted() {
        block_on(async {
            let mut tasks = Vec::new();
            for _ in 0..=THREADS_MAX {
                let ((started, has_started), (alive, is_gone)) =
                    (oneshot::channel(), oneshot::channel::<()>());
                let task = tokio::spawn(allow(async move {
                    let _alive = alive;
                    begin().await;
                    started.send(()).unwrap();
                    std::future::pending::<()>().await;
                }));
                has_started.await.unwrap();
                tasks.push((task, is_gone));
            }
            for (task, is_gone) in tasks {
                task.abort();
                assert!(is_gone.await.is_err());
            }
        });
    }
}
