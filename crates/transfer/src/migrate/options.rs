//! The options of a migration.

use crate::data::record::{Namespace, Words};
use crate::data::translate::other_namespace;
use crate::remote::connection::Endpoint;
use std::path::PathBuf;
use std::time::Duration;

/// The options of [`migrate`](super::migrate).
#[derive(Clone, Default)]
pub struct MigrateOptions {
    /// The directory for the snapshot, the replication stream and the state.
    pub work_dir: PathBuf,
    /// Whether to start although the source's statistics list commands that Kvorum lacks.
    pub ignore_commands: bool,
    /// Whether to delete the copy and begin again.
    pub recopy: bool,
    /// The only database to copy.
    pub from: Option<String>,
    /// The namespace that receives that database.
    pub into: Option<String>,
    /// Whether to switch without the keys that Kvorum cannot store.
    pub skip_unsupported: bool,
    /// Whether to scan the source and follow its keyspace notifications, instead of replicating it.
    pub scan: bool,
    /// Whether the operator stops the writes before the switch, because the source cannot be paused.
    pub no_pause: bool,
    /// The sentinels that know the primary. The host of the source is then the name of their service.
    pub sentinels: Vec<Endpoint>,
    /// The highest average rate at which keys are read from a primary while it is not paused.
    pub bytes_per_second: Option<u64>,
}

/// The options of [`request_switch`](super::control::request_switch).
#[derive(Clone, Copy)]
pub struct SwitchOptions {
    /// The longest time for which writes wait at the source.
    pub pause_seconds: u16,
    /// Whether the source accepts writes again after the pause.
    pub leave_open: bool,
    /// Whether to close the source although databases that are not migrated have keys.
    pub close_all: bool,
    /// Whether to switch although the source has no keys.
    pub allow_empty: bool,
}

impl SwitchOptions {
    pub(super) fn pause(self) -> Duration {
        Duration::from_secs(self.pause_seconds.into())
    }
}

impl MigrateOptions {
    pub(super) fn selects(&self, database: &str) -> bool {
        self.from.as_deref().is_none_or(|from| from == database)
    }

    /// Returns whether a command that was sent in `database` can change the keys of a selected database.
    pub(super) fn is_affected_by(&self, database: &str, words: &Words) -> bool {
        matches!(words[0].as_slice(), b"FLUSHALL" | b"SWAPDB")
            || self.selects(database)
            || other_namespace(words).is_some_and(|other| self.selects(&other))
    }

    /// Returns the namespace of a selected database.
    pub(super) fn namespace_of<'n>(&'n self, database: &'n str) -> &'n str {
        self.into.as_deref().unwrap_or(database)
    }

    /// Returns the database that one of the migration's namespaces receives.
    pub(super) fn database_of(&self, namespace: &str) -> Namespace {
        self.from.as_deref().unwrap_or(namespace).into()
    }

    /// Returns the flags that all runs of a migration must share.
    pub(super) fn fixed_flags(&self) -> String {
        let flag = |name, value: &Option<String>| {
            value.as_ref().map(|value| format!(" --{name} {value}")).unwrap_or_default()
        };
        flag("from", &self.from) + &flag("into", &self.into) + if self.scan { " --scan" } else { "" }
    }
}
