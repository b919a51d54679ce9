//! Backups to directories, pipes and object storage: their subcommands and the schedule of a node.

mod bucket;
mod encryption;
mod location;
mod namespace;
mod options;
mod read_ahead;
mod request;
mod restore;
mod schedule;
mod scratch;
mod stream;
mod summary;
mod take;

pub(crate) use location::{BUCKET_SETTINGS, Location, READING_SETTINGS, Source, at_flag};
pub(crate) use options::{backup_command, namespace_settings, restore_command};
pub(crate) use request::{expect_restore, record_no_restore};
pub(crate) use restore::{restore, restore_at_start};
pub(crate) use schedule::Schedule;
pub(crate) use scratch::{ScratchDir, serve_privately};
pub(crate) use summary::{about, missing_data, show_size, skipped_nodes};
pub(crate) use take::backup;
