//! Accepts connections and hands them to worker threads.

pub(crate) mod listener;
mod sockets;
pub(crate) mod worker;
