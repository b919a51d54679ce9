//! Helpers for running futures concurrently and for offloading blocking work.

use crate::error::{Error, Result};
use std::any::Any;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;
use tokio::task::{JoinError, JoinHandle};

/// A boxed future that can be sent to another thread.
///
/// An `async fn` is compiled again in each crate that awaits it, with everything that it awaits. Public functions
/// that reach the router or the control plane return this type instead, so they are compiled once.
pub type Boxed<'f, T> = Pin<Box<dyn Future<Output = T> + Send + 'f>>;

/// Runs the futures concurrently and returns their results in input order. Intended for small numbers of
/// futures, such as one per shard or per concurrent command.
pub async fn join<T>(futures: Vec<Boxed<'_, T>>) -> Vec<T> {
    let mut running: Vec<(Option<Boxed<'_, T>>, Option<T>)> =
        futures.into_iter().map(|future| (Some(future), None)).collect();

    poll_fn(|context| {
        let mut is_done = true;
        for (future, answer) in &mut running {
            let Some(running) = future else { continue };
            match running.as_mut().poll(context) {
                Poll::Ready(output) => {
                    *future = None;
                    *answer = Some(output);
                }
                Poll::Pending => is_done = false,
            }
        }
        if is_done { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;

    running.into_iter().filter_map(|(_, answer)| answer).collect()
}

/// Runs the futures concurrently until one has finished, and returns its result. Never resolves without futures.
pub async fn first<T>(mut futures: Vec<Boxed<'_, T>>) -> T {
    poll_fn(|context| {
        futures
            .iter_mut()
            .map(|future| future.as_mut().poll(context))
            .find(Poll::is_ready)
            .unwrap_or(Poll::Pending)
    })
    .await
}

/// Starts a background task. Unlike with `tokio::spawn`, all such tasks share the code that runs them.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    fn spawn_boxed(task: Boxed<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(task)
    }
    spawn_boxed(Box::pin(task))
}

/// Starts `work` on the blocking thread pool, and returns a future for its result. Unlike with
/// `tokio::task::spawn_blocking`, all such tasks share the code that runs them.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    type AnyResult = Box<dyn Any + Send>;
    fn spawn_boxed(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
        tokio::task::spawn_blocking(work)
    }

    let running = spawn_boxed(Box::new(move || Box::new(work())));
    async { Ok(*running.await?.downcast().expect("the task returns the result of `work`")) }
}

/// Runs `work`, which may wait for the disk, on the blocking thread pool.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = spawn_blocking(work).await;
    done.map_err(|error| Error::Storage(format!("a background read of the store was aborted: {error}")))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_returns_results_in_input_order() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (first, waits) = tokio::sync::oneshot::channel();
        let all: Vec<Boxed<'_, u8>> = vec![
            Box::pin(async { waits.await.unwrap() }),
            Box::pin(async {
                first.send(1).unwrap();
                2
            }),
            Box::pin(async { 3 }),
        ];
        assert_eq!(runtime.block_on(join(all)), [1, 2, 3]);
        assert!(runtime.block_on(join(Vec::<Boxed<'_, u8>>::new())).is_empty());
    }
}
