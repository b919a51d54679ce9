//! Work that may block on the disk, and so runs on another thread while its request waits.

pub(super) mod cache_miss;
pub(crate) mod fetched;
pub(crate) mod long_pages;
pub(crate) mod pending_read;
pub(crate) mod prefetch;

pub use cache_miss::Needs;
pub use fetched::Fetched;
pub use long_pages::{LongRequest, OpenReads, Pages, State, blocking};
pub use pending_read::PendingRead;
pub use prefetch::{Prefetch, Work, dropped, tree_settings};
