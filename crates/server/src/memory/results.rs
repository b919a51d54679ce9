//! Memory for the large results of searches.
//!
//! A search can take long, so searches together use at most half of the clients' memory. The others wait here, where
//! they neither delay other commands nor cause a client to be disconnected.

use super::{Account, Memory, RESULT_PERMITS, Reservation};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::SemaphorePermit;

/// Memory for results that the server is still producing; released on drop.
pub(crate) struct ResultMemory<'m> {
    reservation: Reservation,
    _turn: SemaphorePermit<'m>,
}

impl<'m> ResultMemory<'m> {
    /// Waits until search results of `bytes` fit, and charges them to `account`. The permits keep all searches together
    /// within half of the clients' memory; a search that needs more takes all of them, and runs alone.
    pub(crate) async fn reserve(memory: &'m Arc<Memory>, account: &Arc<Account>, bytes: u64) -> Self {
        let bytes_per_permit = (memory.bytes_max / 2).div_ceil(RESULT_PERMITS.into()).max(1);
        let permits = bytes.div_ceil(bytes_per_permit).min(RESULT_PERMITS.into()) as u32;
        let turn = memory.results.acquire_many(permits).await.expect("the semaphore is never closed");
        memory.room(bytes).await;

        let mut reservation = Reservation::new(memory, account);
        reservation.set(bytes as usize);
        // The client is not held responsible for a reply that is still being produced, when one must be disconnected.
        account.pending_reply_bytes.fetch_add(reservation.bytes() as usize, Relaxed);
        ResultMemory { reservation, _turn: turn }
    }
}

impl Drop for ResultMemory<'_> {
    fn drop(&mut self) {
        let account = self.reservation.account();
        let pending_bytes = account.pending_reply_bytes.load(Relaxed);
        let remaining_bytes = pending_bytes.saturating_sub(self.reservation.bytes() as usize);
        account.pending_reply_bytes.store(remaining_bytes, Relaxed);
    }
}
