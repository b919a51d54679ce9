//! The cancellations that are in progress on this node's leaders.
//!
//! A cancellation takes effect when its record is stored, for which it needs the same locks as the request that it
//! cancels. That request has waited longer, so it looks here when it wakes up.

use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The keys of the idempotency records, each with its number of cancellations. There is at most one for each call
/// that is being served.
#[derive(Default)]
pub(crate) struct Cancellations(Mutex<BTreeMap<Vec<u8>, usize>>);

/// A cancellation, which ends when this is dropped.
pub(super) struct Cancelling<'c> {
    cancellations: &'c Cancellations,
    record_key: &'c [u8],
}

impl Cancellations {
    pub(super) fn begin<'c>(&'c self, record_key: &'c [u8]) -> Cancelling<'c> {
        *self.0.lock().entry(record_key.to_vec()).or_default() += 1;
        Cancelling { cancellations: self, record_key }
    }

    pub(super) fn contains(&self, record_key: &[u8]) -> bool {
        self.0.lock().contains_key(record_key)
    }
}

impl Drop for Cancelling<'_> {
    fn drop(&mut self) {
        let mut counts = self.cancellations.0.lock();
        match counts.get_mut(self.record_key) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = counts.remove(self.record_key),
        }
    }
}
