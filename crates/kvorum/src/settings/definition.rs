//! The values of all settings, and the form in which the table defines each one.

use super::backup;
use crate::log::Format as LogFormat;
use kvorum_node::Durability;
use kvorum_node::certificates::NameField;
use kvorum_server::{AuditTarget, ConsoleAccess, LogLevel};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The prefix of the environment variable of a setting.
pub(crate) const ENVIRONMENT_PREFIX: &str = "KVORUM_";

/// All settings of the program. The table documents each one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) data: PathBuf,
    pub(crate) wal_dir: Option<PathBuf>,
    pub(crate) resp: String,
    pub(crate) unix_socket: Option<PathBuf>,
    pub(crate) unix_socket_permissions: u32,
    pub(crate) resp_cluster: Option<String>,
    pub(crate) resp_replica: Option<String>,
    pub(crate) sentinel: Option<String>,
    pub(crate) sentinel_name: String,
    pub(crate) sentinel_lists_all: bool,
    pub(crate) sentinel_auth: bool,
    pub(crate) http: Option<String>,
    pub(crate) advertise: Option<String>,
    pub(crate) advertise_ports: BTreeMap<u16, u16>,
    pub(crate) durability: Durability,
    /// The memory budget in bytes; `None` for a share of the machine's memory (see
    /// [`Settings::memory_bytes`]).
    pub(crate) memory: Option<u64>,
    pub(crate) max_value_bytes: Option<u64>,
    pub(crate) max_script_time_ms: Option<usize>,
    pub(crate) background_bytes_per_second: u64,
    pub(crate) rates: kvorum_node::operations::Rates,
    pub(crate) shutdown_delay_seconds: usize,
    pub(crate) stress: bool,
    pub(crate) threshold_seed: usize,
    pub(crate) eager_planner: bool,
    pub(crate) keep_whole_wal: bool,
    /// The password, which is read from `requirepass_file` if that is set.
    pub(crate) requirepass: Option<String>,
    pub(crate) requirepass_file: Option<PathBuf>,
    pub(crate) users_file: Option<PathBuf>,
    pub(crate) reset_default_user: bool,
    pub(crate) audit: AuditTarget,
    pub(crate) user: Option<String>,
    pub(crate) protected_mode: bool,
    pub(crate) debug_commands: bool,
    pub(crate) tls_certificate: Option<PathBuf>,
    pub(crate) tls_key: Option<PathBuf>,
    pub(crate) tls_required: Option<bool>,
    pub(crate) tls_authority: Option<PathBuf>,
    pub(crate) tls_verification: super::client::Verification,
    pub(crate) tls_clients_required: Option<bool>,
    pub(crate) tls_user: Option<NameField>,
    pub(crate) threads: usize,
    pub(crate) max_clients: usize,
    pub(crate) timeout_seconds: usize,
    pub(crate) http_hosts: Vec<String>,
    pub(crate) console: ConsoleAccess,
    pub(crate) entity_namespace: String,
    pub(crate) databases: usize,
    pub(crate) database_shards: usize,
    pub(crate) initial_version: usize,
    pub(crate) name: Option<String>,
    pub(crate) zone: Option<String>,
    pub(crate) peer: Option<String>,
    pub(crate) peers: Vec<(String, String)>,
    pub(crate) join: Option<String>,
    pub(crate) replace: bool,
    pub(crate) cluster_secret: Option<String>,
    pub(crate) cluster_secret_file: Option<PathBuf>,
    pub(crate) cluster_previous_secret_file: Option<PathBuf>,
    pub(crate) cluster_tls_required: Option<bool>,
    pub(crate) cluster_tls_certificate: Option<PathBuf>,
    pub(crate) cluster_tls_key: Option<PathBuf>,
    pub(crate) cluster_tls_authority: Option<PathBuf>,
    pub(crate) max_clock_skew_ms: usize,
    pub(crate) backup: backup::BackupSettings,
    pub(crate) standby: super::standby::StandbySettings,
    pub(crate) server: Option<String>,
    pub(crate) log: LogLevel,
    pub(crate) log_format: LogFormat,
}

/// The definition of one setting. Its environment variable is its name in upper case after `KVORUM_`, and its
/// flag is its name with dashes.
pub(crate) struct Setting {
    /// Name in the file.
    pub(crate) name: &'static str,
    /// The placeholder for the value in help texts.
    pub(crate) value: &'static str,
    /// The default value, as it is written in a flag or an environment variable.
    pub(crate) default: &'static str,
    /// The description, for `--help` and the printed file.
    pub(crate) help: &'static str,
    /// Parses and stores a value. The error describes the expected form.
    pub(crate) set: fn(&mut Settings, &str) -> Result<(), String>,
    /// Formats the current value of the setting as text.
    pub(crate) get: fn(&Settings) -> String,
    /// Whether the value is quoted in TOML.
    pub(crate) quoted: bool,
}

impl Setting {
    /// Returns the name of the flag, without the leading dashes.
    pub(crate) fn flag(&self) -> String {
        self.name.replace('_', "-")
    }

    /// Returns the name of the environment variable.
    pub(crate) fn variable(&self) -> String {
        format!("{ENVIRONMENT_PREFIX}{}", self.name.to_uppercase())
    }

    pub(crate) fn is_secret(&self) -> bool {
        self.value == "SECRET"
    }

    /// Returns whether a value must not be shown. A URL has its password before an `@`, and a private key is easily
    /// given in place of a public one.
    pub(super) fn may_reveal_secret(&self, value: &str) -> bool {
        self.is_secret() || value.contains('@') || value.to_ascii_uppercase().contains("AGE-SECRET-KEY")
    }

    /// Returns whether the value is a password, path or name, in which every character counts.
    pub(super) fn is_free_text(&self) -> bool {
        self.is_secret() || matches!(self.value, "DIR" | "FILE" | "NAME")
    }

    pub(super) fn is_list(&self) -> bool {
        self.value.ends_with(",…")
    }

    /// Trims a value that is not free text, and converts the keywords of the placeholder to lower case.
    pub(super) fn normalize<'v>(&self, value: &'v str) -> &'v str {
        if self.is_free_text() {
            return value;
        }

        let lower = value.trim().to_ascii_lowercase();
        self.value.split('|').find(|keyword| *keyword == lower).unwrap_or(value.trim())
    }
}
