//! Reads from and writes to running servers.

pub(crate) mod client;
pub(crate) mod compare;
pub(crate) mod connection;
pub(crate) mod fetch;
mod fetch_large;
pub(crate) mod hold;
mod load_large;
pub(crate) mod loader;
pub(crate) mod replay;
pub(crate) mod scan;
