//! Accepts connections and hands them to worker threads.

pub(crate) mod listener;
pub(crate) mod worker;
