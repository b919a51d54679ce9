//! Import, export, live migration and rewind. All of them are ordinary clients of the Redis protocol.
//!
//! A source (a file in `format/`, or a server in `remote/`) produces the items of `data/`, and a destination
//! consumes them. Writes of whole keys can be repeated; commands are executed exactly once.
#![forbid(unsafe_code)]

mod clock;
mod copy;
mod data;
mod error;
mod export;
mod export_marks;
mod format;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod import;
mod input_limit;
mod migrate;
mod moment;
mod namespaces;
mod remote;
pub mod reply;
mod report;
mod rewind;
mod state;
pub mod words;

pub use copy::copy_namespace;
pub use error::Error;
pub use export::{ExportOptions, export};
pub use format::Format;
pub use format::rdb_writer::{RdbWriter, is_for_valkey};
pub use format::rows::TableOptions;
pub use import::import;
pub use import::options::{ImportOptions, Source};
pub use input_limit::within_memory;
pub use kvorum_model::{Content, ValueType};
pub use migrate::control::request_switch;
pub use migrate::migrate;
pub use migrate::options::{MigrateOptions, SwitchOptions};
pub use moment::{Moment, When};
pub use namespaces::{NamespaceState, call_once, create_namespace, is_ready, namespace_state, server_info};
pub use remote::backup::BackupStream;
pub use remote::connection::{Endpoint, Handshake, Stream};
pub use remote::pace::Pace;
pub use report::{Counts, Observer, Progress, Silent};
pub use rewind::{KeyOutcome, KeySelection, Rewind, RewindOptions, export_changes};
