//! Work that may block on the disk, and so runs on another thread while its request waits.

pub(super) mod cache_miss;
pub mod fetched;
pub mod long_pages;
pub mod pending_read;
pub mod prefetch;
