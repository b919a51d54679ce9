//! Limits the number of searches that run at once, and thereby their memory.

use kvorum_catalog::NamespaceId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const SHORT_SEARCHES: usize = 6;
const SHORT_SEARCHES_PER_NAMESPACE: usize = 4;

const LONG_SEARCHES: usize = 4;
const LONG_SEARCHES_PER_NAMESPACE: usize = 2;

pub(crate) struct SearchPermits {
    short: Lane,
    long: Lane,
    /// Held by the thread that has a [large document](super::document_memory) in memory.
    pub(super) large_document: Mutex<()>,
}

/// The permits for one kind of search. A search first waits for those of its own namespace, which therefore leaves room
/// for the others.
struct Lane {
    of_node: Arc<Semaphore>,
    permits_per_namespace: usize,
    /// The semaphores of the namespaces that have searches.
    by_namespace: Mutex<BTreeMap<NamespaceId, Weak<Semaphore>>>,
}

pub(super) struct SearchPermit {
    _of_namespace: OwnedSemaphorePermit,
    _of_node: OwnedSemaphorePermit,
}

impl Default for SearchPermits {
    fn default() -> SearchPermits {
        SearchPermits {
            short: Lane::new(SHORT_SEARCHES, SHORT_SEARCHES_PER_NAMESPACE),
            long: Lane::new(LONG_SEARCHES, LONG_SEARCHES_PER_NAMESPACE),
            large_document: Mutex::default(),
        }
    }
}

impl SearchPermits {
    pub(super) async fn acquire(&self, namespace: NamespaceId, is_long: bool) -> SearchPermit {
        let lane = if is_long { &self.long } else { &self.short };
        let of_namespace = permit(lane.semaphore_of(namespace)).await;
        let of_node = permit(Arc::clone(&lane.of_node)).await;
        SearchPermit { _of_namespace: of_namespace, _of_node: of_node }
    }
}

impl Lane {
    fn new(permits: usize, permits_per_namespace: usize) -> Lane {
        Lane {
            of_node: Arc::new(Semaphore::new(permits)),
            permits_per_namespace,
            by_namespace: Mutex::default(),
        }
    }

    /// Returns the semaphore of a namespace, and creates it if none of its searches is running or waiting.
    fn semaphore_of(&self, namespace: NamespaceId) -> Arc<Semaphore> {
        let mut all = self.by_namespace.lock();
        all.retain(|_, semaphore| semaphore.strong_count() > 0);

        let existing = all.get(&namespace).and_then(Weak::upgrade);
        let semaphore = existing.unwrap_or_else(|| Arc::new(Semaphore::new(self.permits_per_namespace)));
        all.insert(namespace, Arc::downgrade(&semaphore));
        semaphore
    }
}

async fn permit(semaphore: Arc<Semaphore>) -> OwnedSemaphorePermit {
    semaphore.acquire_owned().await.expect("the semaphore is never closed")
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::Mode;
    use std::task::{Context, Waker};

    /// Regression: short searches had one queue, so slow ones in one namespace delayed all others until they timed out.
    #[test]
    fn the_searches_of_one_namespace_leave_room_for_others() {
        let permits = SearchPermits::default();
        let mut context = Context::from_waker(Waker::noop());

        for is_long in [false, true] {
            let mut crowd =
                Vec::from_iter((0..20).map(|_| Box::pin(permits.acquire(NamespaceId::ZERO, is_long))));
            let turns = Vec::from_iter(crowd.iter_mut().map(|search| search.as_mut().poll(&mut context)));
            assert!(turns[0].is_ready() && turns[19].is_pending());

            let mut other = Box::pin(permits.acquire(NamespaceId::new(1, Mode::Strong, 16), is_long));
            assert!(other.as_mut().poll(&mut context).is_ready());
        }
    }
}
