//! Limits the number of searches that run at once, and thereby their memory.

use kvorum_catalog::NamespaceId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const SHORT_SEARCHES: usize = 4;
const LONG_SEARCHES: usize = 4;

/// The long searches of one namespace leave room for those of others.
const LONG_SEARCHES_PER_NAMESPACE: usize = 2;

pub(crate) struct SearchPermits {
    short: Arc<Semaphore>,
    long: Arc<Semaphore>,
    /// The semaphores of the namespaces that have long searches.
    by_namespace: Mutex<BTreeMap<NamespaceId, Weak<Semaphore>>>,
    /// Held by the thread that has a [large document](super::document_memory) in memory.
    pub(super) large_document: Mutex<()>,
}

pub(super) struct SearchPermit {
    _of_namespace: Option<OwnedSemaphorePermit>,
    _of_node: OwnedSemaphorePermit,
}

impl Default for SearchPermits {
    fn default() -> SearchPermits {
        SearchPermits {
            short: Arc::new(Semaphore::new(SHORT_SEARCHES)),
            long: Arc::new(Semaphore::new(LONG_SEARCHES)),
            by_namespace: Mutex::default(),
            large_document: Mutex::default(),
        }
    }
}

impl SearchPermits {
    pub(super) async fn acquire(&self, namespace: NamespaceId, is_long: bool) -> SearchPermit {
        if !is_long {
            return SearchPermit { _of_namespace: None, _of_node: permit(Arc::clone(&self.short)).await };
        }

        let of_namespace = permit(self.semaphore_of(namespace)).await;
        SearchPermit { _of_namespace: Some(of_namespace), _of_node: permit(Arc::clone(&self.long)).await }
    }

    fn semaphore_of(&self, namespace: NamespaceId) -> Arc<Semaphore> {
        let mut all = self.by_namespace.lock();
        all.retain(|_, semaphore| semaphore.strong_count() > 0);

        let existing = all.get(&namespace).and_then(Weak::upgrade);
        let semaphore = existing.unwrap_or_else(|| Arc::new(Semaphore::new(LONG_SEARCHES_PER_NAMESPACE)));
        all.insert(namespace, Arc::downgrade(&semaphore));
        semaphore
    }
}

async fn permit(semaphore: Arc<Semaphore>) -> OwnedSemaphorePermit {
    semaphore.acquire_owned().await.expect("the semaphore is never closed")
}
