//! Runs the futures of clients and faults side by side.

use futures::stream::{FuturesUnordered, StreamExt};

/// Runs futures concurrently until all have completed.
pub(crate) async fn all(futures: impl IntoIterator<Item = impl Future<Output = ()>>) {
    FuturesUnordered::from_iter(futures).collect::<()>().await;
}
