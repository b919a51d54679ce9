//! Reads from and writes to running servers.

pub(crate) mod backup;
pub(crate) mod bookmark;
pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod compare;
pub(crate) mod connection;
pub(crate) mod fetch;
mod fetch_large;
mod fetch_pages;
pub(crate) mod history;
pub(crate) mod hold;
pub(crate) mod indexes;
pub(crate) mod load_large;
pub(crate) mod loader;
pub(crate) mod own_keys;
pub(crate) mod pace;
pub(crate) mod replay;
pub(crate) mod scan;
pub(crate) mod sizes;
pub(crate) mod source;
mod throttle;
pub(crate) mod visibility;
mod write_count;
