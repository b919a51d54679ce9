//! Evaluates commands on this node's data. The files in this directory are shared by the execution sites
//! [`standalone`], [`leader`] and [`across`].

pub mod across;
mod admission;
mod atomic_unit;
mod block;
mod call;
pub(crate) mod collections;
mod command;
pub(crate) mod disk;
mod errors;
mod evaluation;
mod fast_paths;
mod idempotency;
mod idempotency_record;
pub mod kept_records;
pub(crate) mod keyspace;
pub mod leader;
mod lock_contacts;
pub(crate) mod long;
mod overlay;
mod restricted;
mod script;
mod seeds;
mod site;
mod snapshot_view;
pub(crate) mod standalone;
mod transaction;
mod transaction_steps;
mod transfer;
mod view;

pub(crate) use collections::rank_scan::RankScan;
pub(crate) use collections::tree_elements::WantedElements;
pub use collections::tree_elements::add_element;
pub(crate) use collections::window_scan::WindowScan;
pub use disk::cache_miss::Needs;
pub(crate) use disk::cache_miss::Source;
pub use idempotency::{recorded_reply, with_record_namespace};
pub use idempotency_record::{
    CALL_KEYS, IdempotencyRecord, OWN_AGE_MS_MAX, OWN_KEYS, OWN_MS, idempotency_record_key,
};
pub use restricted::RestrictedRequests;
pub(crate) use script::code::CodeRegistry;
pub use script::code::find_script;
pub use script::guard::ScriptGuard;
pub(crate) use script::long_scripts::LongScripts;
pub use script::long_scripts::RunningCode;
pub use seeds::{Seeds, seed_of};
pub(crate) use site::Isolation;
pub(crate) use snapshot_view::SnapshotView;
pub(crate) use standalone::chunk_progress::ChunkProgress;
pub use standalone::commit;
pub(crate) use standalone::local::LocalEvaluation;
pub(crate) use standalone::multi_shard::Proposed;
pub use standalone::multi_shard::add as add_effect;
pub(crate) use standalone::plan::Plan;
pub use standalone::strings::{StringEncoding, StringsRead};
pub use standalone::{execute, read_strings};
pub use transaction::TransactionResult;
