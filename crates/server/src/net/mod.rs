//! Sockets, TLS and the threads that serve connections.

pub(crate) mod arrival;
pub(crate) mod cores;
pub(crate) mod local;
pub(crate) mod socket;
pub(crate) mod stream;
pub(crate) mod threads;
pub(crate) mod tls;
pub(crate) mod turns;
pub(crate) mod unix;
pub(crate) mod write_timeout;
