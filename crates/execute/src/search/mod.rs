//! Searches the hashes and JSON documents of this node, and keeps the indexes that make searches fast.
//!
//! A search is defined as a scan of one snapshot. An index is a cache of that scan at another snapshot, its *baseline*.
//! A search takes from the index only the keys that are the same in both, and reads the others from the data. Writes
//! therefore know nothing of indexes, and a search never waits for one.

mod document_memory;
pub(crate) mod indexer;
pub(crate) mod job;
mod layout;
pub(crate) mod permits;
pub(crate) mod published;
pub(crate) mod shard_indexer;
mod source;
mod stored;
#[cfg(test)]
mod tests;
mod writer;

pub use indexer::Indexer;
pub use job::{SearchJob, SearchRequest, SearchStep, SearchedShards};
pub use shard_indexer::Activity;
