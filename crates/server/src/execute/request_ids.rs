//! The idempotency keys that the server generates for blocking commands, and for the pushes that undo them.

use bytes::Bytes;
use kvorum_node::OWN_KEYS;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Generates idempotency keys that are unique across servers and across restarts.
pub(crate) struct RequestIds {
    prefix: [u64; 2],
    given: AtomicU64,
}

impl Default for RequestIds {
    fn default() -> RequestIds {
        // The standard library seeds `RandomState` from the system's random numbers.
        let random = || RandomState::new().hash_one(0);
        RequestIds { prefix: [random(), random()], given: AtomicU64::new(0) }
    }
}

impl RequestIds {
    /// Returns a new idempotency key.
    pub(crate) fn make(&self) -> Bytes {
        let [first, second] = self.prefix.map(u64::to_le_bytes);
        let number = self.given.fetch_add(1, Relaxed).to_le_bytes();
        Bytes::from([OWN_KEYS, &first, &second, &number].concat())
    }
}
