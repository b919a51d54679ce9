//! Settings: one table drives the file, the environment, the flags and the output of `kvorum config --print`.
//!
//! In increasing order of precedence: default, TOML file, `KVORUM_…`, flag.

pub(crate) mod backup;
mod bounds;
mod cluster;
mod file;
mod machine_memory;
mod parse;
mod redis;
pub(crate) mod secrets;
mod service;
mod table;

pub(crate) use file::parse_toml;
pub(crate) use parse::{bytes as parse_bytes, show_bytes};
pub(crate) use table::TABLE;

use crate::log::Format as LogFormat;
use kvorum_node::Durability;
use kvorum_node::certificates::NameField;
use kvorum_server::{AuditTarget, ConsoleAccess, LogLevel};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The prefix of the environment variable of a setting.
pub(crate) const ENVIRONMENT_PREFIX: &str = "KVORUM_";

/// The variable (and flag `--config`) that names the settings file; not a setting itself.
pub(crate) const CONFIG_VARIABLE: &str = "KVORUM_CONFIG";

/// The pairs of settings that give a secret directly and in a file. Setting one of them overrides both in
/// sources of lower precedence.
const SECRET_PAIRS: [[&str; 2]; 2] =
    [["requirepass", "requirepass_file"], ["cluster_secret", "cluster_secret_file"]];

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
    pub(crate) sentinel_auth: bool,
    pub(crate) http: Option<String>,
    pub(crate) advertise: Option<String>,
    pub(crate) advertise_ports: BTreeMap<u16, u16>,
    pub(crate) durability: Durability,
    /// The memory budget in bytes; `None` for a share of the machine's memory (see
    /// [`Settings::memory_bytes`]).
    pub(crate) memory: Option<u64>,
    pub(crate) max_value_bytes: Option<u64>,
    pub(crate) max_script_time_ms: usize,
    pub(crate) background_bytes_per_second: u64,
    pub(crate) scrub_bytes_per_second: u64,
    pub(crate) stress: bool,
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
    pub(crate) cluster_tls_certificate: Option<PathBuf>,
    pub(crate) cluster_tls_key: Option<PathBuf>,
    pub(crate) cluster_tls_authority: Option<PathBuf>,
    pub(crate) max_clock_skew_ms: usize,
    pub(crate) backup: backup::BackupSettings,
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

    fn is_secret(&self) -> bool {
        self.value == "SECRET"
    }

    /// Returns whether the value is a password, path or name, in which every character counts.
    fn is_free_text(&self) -> bool {
        self.is_secret() || matches!(self.value, "DIR" | "FILE" | "NAME")
    }

    fn is_list(&self) -> bool {
        self.value.ends_with(",…")
    }

    /// Trims a value that is not free text, and converts the keywords of the placeholder to lower case.
    fn normalize<'v>(&self, value: &'v str) -> &'v str {
        if self.is_free_text() {
            return value;
        }
        let lower = value.trim().to_ascii_lowercase();
        self.value.split('|').find(|keyword| *keyword == lower).unwrap_or(value.trim())
    }
}

/// A value that a source gives to a setting.
struct Assignment {
    setting: &'static Setting,
    value: String,
    /// The source, for error messages.
    place: String,
}

/// An invalid setting: where the value comes from, what is wrong with it, and what is expected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {problem}")]
pub(crate) struct SettingsError {
    place: String,
    problem: String,
}

impl SettingsError {
    fn new(place: impl Into<String>, problem: impl Into<String>) -> SettingsError {
        SettingsError { place: place.into(), problem: problem.into() }
    }
}

/// The sources of settings, other than the defaults.
#[derive(Clone, Default)]
pub(crate) struct Sources {
    /// The settings file, if one is named.
    pub(crate) file: Option<PathBuf>,
    /// Environment variables.
    pub(crate) environment: BTreeMap<String, String>,
    /// Flags that were given: the setting's name and the value.
    pub(crate) flags: Vec<(&'static str, String)>,
}

impl Settings {
    /// The defaults.
    pub(crate) fn defaults() -> Settings {
        let mut settings = Settings {
            data: PathBuf::new(),
            wal_dir: None,
            resp: String::new(),
            unix_socket: None,
            unix_socket_permissions: 0,
            resp_cluster: None,
            resp_replica: None,
            sentinel: None,
            sentinel_name: "mymaster".to_owned(),
            sentinel_auth: true,
            http: None,
            advertise: None,
            advertise_ports: BTreeMap::new(),
            durability: Durability::Synced,
            memory: None,
            max_value_bytes: None,
            max_script_time_ms: 0,
            background_bytes_per_second: 0,
            scrub_bytes_per_second: 0,
            stress: false,
            eager_planner: false,
            keep_whole_wal: false,
            requirepass: None,
            requirepass_file: None,
            users_file: None,
            reset_default_user: false,
            audit: AuditTarget::Log,
            user: None,
            protected_mode: true,
            debug_commands: false,
            tls_certificate: None,
            tls_key: None,
            tls_required: None,
            tls_authority: None,
            tls_clients_required: None,
            tls_user: None,
            threads: 0,
            max_clients: 0,
            timeout_seconds: 0,
            http_hosts: Vec::new(),
            console: ConsoleAccess::default(),
            entity_namespace: String::new(),
            databases: 0,
            database_shards: 0,
            initial_version: 0,
            name: None,
            zone: None,
            peer: None,
            peers: Vec::new(),
            join: None,
            replace: false,
            cluster_secret: None,
            cluster_secret_file: None,
            cluster_tls_certificate: None,
            cluster_tls_key: None,
            cluster_tls_authority: None,
            max_clock_skew_ms: 0,
            backup: backup::BackupSettings::default(),
            log: LogLevel::default(),
            log_format: LogFormat::Text,
        };
        for setting in TABLE {
            let taken = (setting.set)(&mut settings, setting.default);
            debug_assert!(taken.is_ok(), "the default of {} is refused: {taken:?}", setting.name);
        }
        settings
    }

    /// Returns the memory budget of the process: the setting, or else a quarter of what the machine and its
    /// control groups allow.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory.unwrap_or_else(machine_memory::share_bytes)
    }

    /// Reads all sources, in increasing order of precedence.
    pub(crate) fn load(sources: &Sources) -> Result<Settings, SettingsError> {
        let mut settings = Settings::defaults();
        if let Some(file) = &sources.file {
            settings.apply(&file::read(file)?)?;
        }
        settings.apply(&read_environment(&sources.environment)?)?;
        settings.apply(&read_flags(&sources.flags)?)?;
        if let Some(file) = &settings.requirepass_file {
            let password = secrets::read_password(file);
            settings.requirepass =
                Some(password.map_err(|problem| SettingsError::new("requirepass_file", problem))?);
        }
        Ok(settings)
    }

    /// Applies the assignments of one source.
    fn apply(&mut self, assignments: &[Assignment]) -> Result<(), SettingsError> {
        for pair @ [direct, file] in SECRET_PAIRS {
            let mut given =
                assignments.iter().filter(|one| pair.contains(&one.setting.name) && !one.value.is_empty());
            let Some(first) = given.next() else { continue };
            if given.next().is_some() {
                return Err(SettingsError::new(&first.place, format!("set only one of {direct} and {file}")));
            }
            pair.into_iter()
                .filter_map(by_name)
                .try_for_each(|setting| self.set(setting, "", &first.place))?;
        }
        assignments.iter().try_for_each(|one| self.set(one.setting, &one.value, &one.place))
    }

    fn set(&mut self, setting: &Setting, value: &str, place: &str) -> Result<(), SettingsError> {
        (setting.set)(self, setting.normalize(value)).map_err(|expected| {
            // A URL has its password before an `@`.
            let shown = if setting.is_secret() || value.contains('@') {
                "the value".to_owned()
            } else {
                format!("{value:?}")
            };
            SettingsError::new(place, format!("{shown} is not {expected}"))
        })
    }

    /// Formats all settings as a documented TOML file.
    pub(crate) fn print(&self) -> String {
        let mut text = String::from(
            "# Kvorum's settings. Each can also be given in the environment (KVORUM_ and the name in upper case) or as a flag\n\
             # (--name, with dashes); a flag overrides the environment, which overrides this file.\n\
             # SIGHUP makes a server reload this file. It applies console, durability, http_hosts, log,\n\
             # max_clients, protected_mode, requirepass, requirepass_file, timeout, tls_certificate and tls_key; the others need a restart.\n",
        );
        for setting in TABLE {
            text.push('\n');
            for line in setting.help.lines() {
                text.push_str(&format!("# {line}\n"));
            }
            let default = if setting.default.is_empty() { "none" } else { setting.default };
            text.push_str(&format!("# Default: {default}\n"));
            let value = (setting.get)(self);
            let name = setting.name;
            if value.is_empty() || (name == "requirepass" && self.requirepass_file.is_some()) {
                text.push_str(&format!("# {name} = \"{}\"\n", setting.value));
            } else if setting.quoted {
                text.push_str(&format!("{name} = {}\n", toml::Value::String(value)));
            } else {
                text.push_str(&format!("{name} = {value}\n"));
            }
        }
        text
    }
}

fn read_environment(environment: &BTreeMap<String, String>) -> Result<Vec<Assignment>, SettingsError> {
    let is_ours = |name: &str, value: &str| {
        name.starts_with(ENVIRONMENT_PREFIX)
            && name != CONFIG_VARIABLE
            && !service::is_about_service(name, value)
    };
    let assignment = |(name, value): (&String, &String)| {
        let setting = TABLE.iter().find(|setting| setting.variable() == *name).ok_or_else(|| {
            SettingsError::new(
                "environment",
                format!("unknown variable {name}{}", hint(name, Setting::variable)),
            )
        })?;
        Ok(Assignment { setting, value: value.clone(), place: name.clone() })
    };
    environment.iter().filter(|(name, value)| is_ours(name, value)).map(assignment).collect()
}

fn read_flags(flags: &[(&str, String)]) -> Result<Vec<Assignment>, SettingsError> {
    let assignment = |(name, value): &(&str, String)| {
        let setting = by_name(name).ok_or_else(|| SettingsError::new("flags", format!("unknown {name}")))?;
        Ok(Assignment { setting, value: value.clone(), place: format!("--{}", setting.flag()) })
    };
    flags.iter().map(assignment).collect()
}

fn by_name(name: &str) -> Option<&'static Setting> {
    TABLE.iter().find(|setting| setting.name == name)
}

/// Returns advice if `directive` is the name of a Redis setting. `name` spells the setting that replaces it.
pub(crate) fn redis_advice(directive: &str, name: impl Fn(&Setting) -> String) -> Option<String> {
    match redis::equivalent(directive).and_then(by_name) {
        Some(setting) if setting.default.is_empty() => Some(format!("use {}", name(setting))),
        Some(setting) => Some(format!("use {} (default: {})", name(setting), setting.default)),
        None => redis::note(directive).map(str::to_owned),
    }
}

/// Returns the end of the error for an unknown name: the replacement of a Redis setting, or the most similar
/// name if one is similar enough.
fn hint(odd: &str, name: impl Fn(&Setting) -> String) -> String {
    if let Some(advice) = redis_advice(odd.trim_start_matches(ENVIRONMENT_PREFIX), &name) {
        return format!("; {advice}");
    }
    let near = TABLE.iter().map(name).map(|name| (strsim::jaro_winkler(odd, &name), name));
    match near.max_by(|a, b| a.0.total_cmp(&b.0)) {
        Some((similarity, name)) if similarity > 0.75 => format!(", did you mean {name:?}?"),
        _ => String::from("; `kvorum config --print` shows all"),
    }
}

#[cfg(test)]
mod tests;
