//! The order in which large requests get memory.
//!
//! It is that of their arrival, except while stalled clients are being disconnected. The queue is then likely to have
//! more of those, each of which would hold the memory for a second, so the newest request goes first.

use super::{EVICTION_DELAY, Memory};
use crate::base::time;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Queue {
    waiting: BTreeMap<u64, Arc<Notify>>,
    next_number: u64,
    newest_first_until: Option<Instant>,
}

impl Queue {
    /// Records that a stalled client was disconnected.
    pub(super) fn note_stalled(&mut self) {
        self.newest_first_until = Some(time::now() + 2 * EVICTION_DELAY);
    }

    /// Returns whether no other request is ahead of the one with the number `own`. Otherwise wakes the request that is next.
    fn pass_turn(&self, own: u64) -> bool {
        let is_reversed = self.newest_first_until.is_some_and(|until| time::now() < until);
        let next = if is_reversed { self.waiting.last_key_value() } else { self.waiting.first_key_value() };
        if let Some((number, woken)) = next
            && *number != own
        {
            woken.notify_one();
            return false;
        }
        true
    }
}

/// A place in the queue.
struct Place<'m> {
    memory: &'m Memory,
    number: u64,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut queue = self.memory.queue.lock();
        queue.waiting.remove(&self.number);
        queue.pass_turn(self.number);
    }
}

impl Memory {
    /// Waits until `has_room` holds and no other request goes first. Requests go in their order of arrival, but the
    /// newest goes first while stalled clients are being disconnected, so a request can lose its turn again.
    pub(super) async fn in_turn(&self, has_room: impl Fn() -> bool) {
        let woken = Arc::new(Notify::new());
        let place = {
            let mut queue = self.queue.lock();
            let number = queue.next_number;
            queue.next_number += 1;
            queue.waiting.insert(number, Arc::clone(&woken));
            Place { memory: self, number }
        };

        // If another request is next, this check also wakes it.
        let is_next = || self.queue.lock().pass_turn(place.number);
        loop {
            while !is_next() {
                woken.notified().await;
            }
            // Only the request that is next waits for memory, which may disconnect stalled clients.
            self.until(|| !is_next() || has_room()).await;
            if is_next() && has_room() {
                return;
            }
        }
    }
}
