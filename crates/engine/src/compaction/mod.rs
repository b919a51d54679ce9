//! Compaction: chooses the tables to rewrite, decides which entries to keep, and writes the new tables.

mod backlog;
#[cfg(test)]
mod choice_tests;
mod cleaning;
mod context;
mod departures;
mod estimate;
mod expired;
mod garbage;
mod job;
mod memtables;
mod output;
#[cfg(test)]
mod pacing_tests;
mod past_runs;
mod purge;
mod replace;
mod rewrite;
mod rules;
mod scheduler;
mod small_tables;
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
pub(crate) use state::{Compactions, TreeCompactions};
