//! Blocking commands: the queues of waiting clients, and the return of elements that were not delivered.

pub(crate) mod pop_guard;
pub(crate) mod put_back;
pub(crate) mod wait_queues;
pub(crate) mod waiter;
