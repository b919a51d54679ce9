//! Compaction: chooses the tables to rewrite, decides which entries to keep, and writes the new tables.

#[cfg(test)]
mod choice_tests;
mod cleaning;
mod context;
mod departures;
mod expired;
mod garbage;
mod job;
mod memtables;
mod output;
mod past_runs;
mod purge;
mod replace;
mod rewrite;
mod rules;
mod state;
mod steps;
mod strategy;
mod stream;
#[cfg(test)]
mod tests;
mod throttle;
#[cfg(test)]
mod view_tests;
#[cfg(test)]
mod view_world;

pub(crate) use output::sync_dirs;
pub use purge::PurgeRange;
pub(crate) use rewrite::Rewritten;
pub use state::CompactionStats;
pub(crate) use state::Compactions;
