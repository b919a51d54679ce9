//! Compaction: chooses the tables to rewrite, decides which entries to keep, and writes the new tables.

#[cfg(test)]
mod choice_tests;
mod context;
mod expired;
mod garbage;
mod job;
mod memtables;
mod output;
mod purge;
mod rules;
mod state;
mod strategy;
mod stream;
#[cfg(test)]
mod tests;
mod throttle;
#[cfg(test)]
mod view_tests;
#[cfg(test)]
mod view_world;

pub(crate) use output::{OutputFiles, sync_dirs};
pub use purge::PurgeRange;
pub use state::CompactionStats;
pub(crate) use state::Compactions;
