//! Evaluates commands on this node's data. The files in this directory are shared by the execution sites
//! [`standalone`], [`leader`] and [`across`].

mod abort_rule;
pub(crate) mod across;
pub(crate) mod collections;
mod command;
pub(crate) mod disk;
mod evaluation;
mod fast_paths;
mod idempotency;
pub(crate) mod kept_records;
pub(crate) mod keyspace;
pub(crate) mod leader;
mod lock_contacts;
pub(crate) mod long;
mod overlay;
mod restricted;
mod script;
mod seeds;
mod site;
mod snapshot_view;
mod staged_view;
pub(crate) mod standalone;
mod transaction;
mod transaction_steps;
mod transfer;
mod view;

pub(crate) use collections::rank_scan::RankScan;
pub(crate) use collections::tree_elements::{WantedElements, add_element};
pub(crate) use collections::window_scan::WindowScan;
pub(crate) use disk::cache_miss::{Needs, Source};
pub use idempotency::OWN_KEYS;
pub(crate) use idempotency::{
    CALL_KEYS, IdempotencyRecord, OWN_AGE_MS_MAX, OWN_MS, REUSED_ID, idempotency_record_key, recorded_reply,
    with_record_namespace,
};
pub(crate) use restricted::RestrictedRequests;
pub(crate) use script::code::{CodeRegistry, find_script};
pub use script::guard::ScriptGuard;
pub(crate) use script::long_scripts::LongScripts;
pub use script::long_scripts::RunningCode;
pub(crate) use script::speculation::{LongScript, SpeculationResult};
pub(crate) use seeds::{Seeds, seed_of};
pub(crate) use site::{Isolation, KeyspaceSnapshot};
pub(crate) use snapshot_view::SnapshotView;
pub(crate) use standalone::chunk_progress::ChunkProgress;
pub(crate) use standalone::local::LocalEvaluation;
pub(crate) use standalone::multi_shard::{Proposed, add as add_effect};
pub(crate) use standalone::plan::Plan;
pub use standalone::strings::{StringEncoding, StringsRead};
pub(crate) use standalone::{commit, execute, read_strings};
pub(crate) use transaction::TransactionResult;
