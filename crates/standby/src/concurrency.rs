//! Runs a step for many namespaces.

use crate::site::Result;
use kvorum_catalog::tasks::{Boxed, join};

/// The number of steps that run at once.
const CONCURRENT_MAX: usize = 32;

/// Runs `step` for each item, and returns the results in order, or the first error.
pub(crate) fn for_each<'f, I, T: Send + 'f>(
    items: impl IntoIterator<Item = I>,
    step: impl Fn(I) -> Boxed<'f, Result<T>>,
) -> Boxed<'f, Result<Vec<T>>> {
    Box::pin(run_all(items.into_iter().map(step).collect()))
}

/// Runs the futures in batches of `CONCURRENT_MAX`, and returns their results in order. After an error, its batch still
/// completes, but no further one starts.
async fn run_all<T>(mut waiting: Vec<Boxed<'_, Result<T>>>) -> Result<Vec<T>> {
    let mut results = Vec::with_capacity(waiting.len());
    while !waiting.is_empty() {
        let running = waiting.drain(..waiting.len().min(CONCURRENT_MAX)).collect();
        for result in join(running).await {
            results.push(result?);
        }
    }
    Ok(results)
}
