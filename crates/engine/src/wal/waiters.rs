//! The callers that wait for the log, with one slot for each waiting [`Commit`](super::Commit).

use crate::types::{Durability, Sequence};
use std::task::Waker;

/// The slot index of a waiting commit. Its owner must release it with [`Waiters::remove`], even after being
/// woken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ticket(usize);

#[derive(Debug)]
struct Waiter {
    sequence: Sequence,
    durability: Durability,
    /// The waker, which is taken when the wait is over.
    waker: Option<Waker>,
}

/// The waiting commits. Slots are reused, so their number is the peak number of concurrent waiters.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    slots: Vec<Option<Waiter>>,
    free: Vec<usize>,
}

impl Waiters {
    /// Registers a commit.
    pub(super) fn insert(&mut self, sequence: Sequence, durability: Durability, waker: &Waker) -> Ticket {
        let waiter = Some(Waiter { sequence, durability, waker: Some(waker.clone()) });
        if let Some(index) = self.free.pop() {
            self.slots[index] = waiter;
            return Ticket(index);
        }

        self.slots.push(waiter);
        Ticket(self.slots.len() - 1)
    }

    /// Replaces the waker of a commit.
    pub(super) fn update(&mut self, ticket: Ticket, waker: &Waker) {
        let Some(Some(waiter)) = self.slots.get_mut(ticket.0) else { return };

        let is_unchanged = waiter.waker.as_ref().is_some_and(|old| old.will_wake(waker));
        if !is_unchanged {
            waiter.waker = Some(waker.clone());
        }
    }

    /// Removes a commit and frees its slot.
    pub(super) fn remove(&mut self, ticket: Ticket) {
        let was_occupied = self.slots.get_mut(ticket.0).and_then(Option::take).is_some();
        if was_occupied {
            self.free.push(ticket.0);
        }
    }

    /// Moves the wakers of all commits that are done into `wakers`.
    pub(super) fn take_done(
        &mut self,
        mut is_done: impl FnMut(Sequence, Durability) -> bool,
        wakers: &mut Vec<Waker>,
    ) {
        for waiter in self.slots.iter_mut().flatten() {
            if waiter.waker.is_some() && is_done(waiter.sequence, waiter.durability) {
                wakers.extend(waiter.waker.take());
            }
        }
    }

    /// Returns the waker of any commit that is still waiting for `durability`.
    pub(super) fn any_waiting(&self, durability: Durability) -> Option<&Waker> {
        let matching = self.slots.iter().flatten().filter(|waiter| waiter.durability == durability);
        matching.filter_map(|waiter| waiter.waker.as_ref()).next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn finished_waiters_are_woken_once_and_keep_their_slot_until_removed() {
        let count = Arc::new(Count::default());
        let waker = Waker::from(count.clone());
        let mut waiters = Waiters::default();
        let first = waiters.insert(1, Durability::Synced, &waker);
        let second = waiters.insert(2, Durability::Synced, &waker);
        let mut wakers = Vec::new();
        for _ in 0..2 {
            waiters.take_done(|sequence, _| sequence <= 1, &mut wakers);
            wakers.drain(..).for_each(Waker::wake);
        }
        assert_eq!(count.0.load(Ordering::SeqCst), 1);
        let third = waiters.insert(3, Durability::Written, &waker);
        assert_ne!(third, first);
        waiters.remove(first);
        waiters.remove(first);
        assert_eq!(waiters.insert(4, Durability::Synced, &waker), first);
        assert_ne!(waiters.insert(5, Durability::Synced, &waker), first);
        assert!(waiters.any_waiting(Durability::Written).is_some());
        waiters.update(second, &waker);
        waiters.take_done(|_, _| true, &mut wakers);
        assert_eq!(wakers.len(), 4);
        assert!(waiters.any_waiting(Durability::Synced).is_none());
    }
}
