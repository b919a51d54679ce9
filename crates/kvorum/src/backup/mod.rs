//! Backups to directories, pipes and S3-compatible storage: their subcommands and the schedule of a node.

mod location;
mod namespace;
mod options;
mod restore;
mod s3;
mod schedule;
mod scratch;
mod stream;
mod summary;
mod take;

pub(crate) use location::{Location, S3_SETTINGS, Source, at_flag};
pub(crate) use options::{NAMESPACE_SETTINGS, backup_command, restore_command};
pub(crate) use restore::restore;
pub(crate) use schedule::Schedule;
pub(crate) use summary::{about, show_size};
pub(crate) use take::backup;
