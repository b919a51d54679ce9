//! Disk reads for clients: on threads that may block, within the memory limit of the connections.

use crate::memory::{Account, Memory, Reservation};
use kvorum_node::{Fetched, Prefetch, spawn_blocking};
use std::io;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// The size up to which a disk read for a client does not check the memory limit of the connections.
const FREE_BYTES: u64 = 64 << 10;

/// Performs the disk read `prefetch` on a thread that may block. Data beyond `expected_bytes`, which
/// `account` has reserved already, is reserved as it is read; at the memory limit the read waits for other
/// connections to release memory.
///
/// Returns the reservation as well. If this future is dropped because the client has left or was
/// disconnected, the read ends after the current value.
pub(crate) async fn read(
    mut prefetch: Prefetch,
    memory: &Arc<Memory>,
    account: &Arc<Account>,
    expected_bytes: usize,
) -> io::Result<(Fetched, Reservation)> {
    if let Some(fetched) = prefetch.try_without_blocking().await {
        return Ok((fetched, Reservation::new(memory, account)));
    }

    // Dropping this guard stops a long command, and dropping `_wanted` below stops a read between two values.
    let _interest = prefetch.interest();
    prefetch.wait_for_turn().await;

    // Nothing is ever sent: the channel only closes when this future is dropped.
    let (_wanted, mut given_up) = oneshot::channel::<()>();
    let mut reservation = Reservation::new(memory, account);
    let runtime = Handle::current();
    let reading = spawn_blocking(move || {
        // The callback receives the bytes read so far, and returns whether the read should continue.
        let fetched = prefetch.run_while(&mut |bytes| {
            if bytes < FREE_BYTES {
                return true;
            }

            reservation.set(usize::try_from(bytes).unwrap_or(usize::MAX).saturating_sub(expected_bytes));
            let memory = reservation.memory();
            if !memory.is_full() {
                return given_up.try_recv() == Err(TryRecvError::Empty);
            }

            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = &mut given_up => false,
                    () = memory.wait_below_limit(reservation.account()) => true,
                }
            })
        });
        (fetched, reservation)
    });
    reading.await.map_err(io::Error::other)
}
