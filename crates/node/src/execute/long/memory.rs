//! Takes the memory that long commands need away from the caches.

use crate::local_store::LocalStore;
use std::sync::Arc;

/// Memory that the caches give up until this is dropped.
pub(crate) struct BorrowedMemory {
    local: Arc<LocalStore>,
    bytes: u64,
}

impl BorrowedMemory {
    pub(crate) fn new(local: &Arc<LocalStore>) -> BorrowedMemory {
        BorrowedMemory { local: Arc::clone(local), bytes: 0 }
    }

    /// Borrows up to `bytes` more, as long as the total stays within `total_max`.
    pub(crate) fn grow(&mut self, bytes: u64, total_max: u64) {
        let more = bytes.min(total_max.saturating_sub(self.bytes));
        if more > 0 {
            self.bytes += more;
            self.local.lend_to_long_commands(|lent| lent + more);
        }
    }
}

impl Drop for BorrowedMemory {
    fn drop(&mut self) {
        self.local.lend_to_long_commands(|lent| lent - self.bytes);
    }
}
