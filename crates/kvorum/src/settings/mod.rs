//! Settings: one table drives the file, the environment, the flags and the output of `kvorum config --print`.
//!
//! In increasing order of precedence: default, TOML file, `KVORUM_…`, flag.

pub(crate) mod backup;
mod bounds;
pub(crate) mod client;
mod cluster;
mod definition;
mod file;
mod machine_memory;
mod parse;
mod rates;
pub(crate) mod redis;
pub(crate) mod secrets;
mod sentinel;
mod service;
mod standby;
mod table;

pub(crate) use definition::{ENVIRONMENT_PREFIX, Setting, Settings};
pub(crate) use file::parse_toml;
pub(crate) use parse::{bytes as parse_bytes, show_bytes};
pub(crate) use table::TABLE;

use crate::log::Format as LogFormat;
use kvorum_node::Durability;
use kvorum_server::{AuditTarget, ConsoleAccess, LogLevel};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The variable (and flag `--config`) that names the settings file; not a setting itself.
pub(crate) const CONFIG_VARIABLE: &str = "KVORUM_CONFIG";

/// The pairs of settings that give a secret directly and in a file. Setting one of them overrides both in
/// sources of lower precedence.
const SECRET_PAIRS: [[&str; 2]; 2] =
    [["requirepass", "requirepass_file"], ["cluster_secret", "cluster_secret_file"]];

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
    /// Returns placeholders, which the table's defaults replace.
    fn unset() -> Settings {
        Settings {
            data: PathBuf::new(),
            wal_dir: None,
            resp: String::new(),
            unix_socket: None,
            unix_socket_permissions: 0,
            resp_cluster: None,
            resp_replica: None,
            sentinel: None,
            sentinel_name: "mymaster".to_owned(),
            sentinel_lists_all: true,
            sentinel_auth: true,
            http: None,
            advertise: None,
            advertise_ports: BTreeMap::new(),
            durability: Durability::Synced,
            memory: None,
            max_value_bytes: None,
            max_script_time_ms: None,
            background_bytes_per_second: 0,
            rates: Default::default(),
            shutdown_delay_seconds: 0,
            stress: false,
            threshold_seed: 0,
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
            tls_verification: client::Verification::default(),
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
            cluster_previous_secret_file: None,
            cluster_tls_required: None,
            cluster_tls_certificate: None,
            cluster_tls_key: None,
            cluster_tls_authority: None,
            max_clock_skew_ms: 0,
            standby: standby::StandbySettings::default(),
            server: None,
            backup: backup::BackupSettings::default(),
            log: LogLevel::default(),
            log_format: LogFormat::Text,
        }
    }

    /// The defaults.
    pub(crate) fn defaults() -> Settings {
        let mut settings = Settings::unset();
        for setting in TABLE {
            let outcome = (setting.set)(&mut settings, setting.default);
            debug_assert!(outcome.is_ok(), "the default of {} is refused: {outcome:?}", setting.name);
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
        let file = sources.file.as_ref().map_or(Ok(Vec::new()), |file| file::read(file))?;
        settings.apply(&file)?;
        let environment = read_environment(&sources.environment)?;
        let flags = read_flags(&sources.flags)?;
        refuse_clearing(&file, &environment, &flags)?;
        settings.apply(&environment)?;
        settings.apply(&flags)?;
        settings.refuse_empty_membership(&file, environment.iter().chain(&flags))?;

        if let Some(file) = &settings.requirepass_file {
            let password = secrets::read_password(file)
                .map_err(|problem| SettingsError::new("requirepass_file", problem))?;
            settings.requirepass = Some(password);
        }
        Ok(settings)
    }

    /// Fails if a node with a name would be standalone because its `join`, `peer` or `peers` is empty, as it is if a script passes on
    /// an unset variable. An empty value that clears one of the `file` is intended.
    fn refuse_empty_membership<'a>(
        &self,
        file: &[Assignment],
        mut overrides: impl Iterator<Item = &'a Assignment>,
    ) -> Result<(), SettingsError> {
        let is_membership = |given: &&Assignment| matches!(given.setting.name, "join" | "peer" | "peers");
        if self.name.is_none() || self.is_clustered() || file.iter().any(|given| is_membership(&given)) {
            return Ok(());
        }

        let Some(empty) = overrides.find(is_membership) else { return Ok(()) };
        let problem =
            "the value is empty, so this node would be standalone: give an address, or leave the setting out";
        Err(SettingsError::new(&empty.place, problem.to_owned()))
    }

    /// Returns whether the settings describe a node of a cluster.
    pub(crate) fn is_clustered(&self) -> bool {
        self.peer.is_some() || !self.peers.is_empty() || self.join.is_some()
    }

    /// Applies the assignments of one source. A secret that it gives directly or as a file overrides both forms from
    /// earlier sources, and giving both is an error.
    fn apply(&mut self, assignments: &[Assignment]) -> Result<(), SettingsError> {
        for pair @ [direct, file] in SECRET_PAIRS {
            let mut given = assignments
                .iter()
                .filter(|assignment| pair.contains(&assignment.setting.name) && !assignment.value.is_empty());
            let Some(first) = given.next() else { continue };
            if given.next().is_some() {
                return Err(SettingsError::new(&first.place, format!("set only one of {direct} and {file}")));
            }

            // The empty value clears what earlier sources have set.
            for setting in pair.into_iter().filter_map(by_name) {
                self.set(setting, "", &first.place)?;
            }
        }

        for assignment in assignments {
            self.set(assignment.setting, &assignment.value, &assignment.place)?;
        }
        Ok(())
    }

    fn set(&mut self, setting: &Setting, value: &str, place: &str) -> Result<(), SettingsError> {
        (setting.set)(self, setting.normalize(value)).map_err(|expected| {
            let shown =
                if setting.may_reveal_secret(value) { "the value".to_owned() } else { format!("{value:?}") };
            SettingsError::new(place, format!("{shown} is not {expected}"))
        })
    }

    /// Lists the settings that have a value, without secrets.
    pub(crate) fn describe(&self) -> String {
        let line = |setting: &Setting| {
            let value = (setting.get)(self);
            if value.is_empty() {
                return None;
            }

            let shown = if setting.may_reveal_secret(&value) { "(redacted)" } else { &value };
            Some(format!("{} = {}\n", setting.name, toml::Value::from(shown)))
        };
        TABLE.iter().filter_map(line).collect()
    }

    /// Formats all settings as a documented TOML file.
    pub(crate) fn print(&self) -> String {
        let mut text = String::from(
            "# Kvorum's settings. Each can also be given in the environment (KVORUM_ and the name in upper case) or as a flag\n\
             # (--name, with dashes); a flag overrides the environment, which overrides this file.\n\
             # SIGHUP makes a server reload this file. It applies console, durability, http_hosts, log,\n\
             # max_clients, protected_mode, requirepass, requirepass_file, timeout, tls_certificate, tls_key and the rates of long operations; the others need a restart.\n",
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
            let is_password_from_file = name == "requirepass" && self.requirepass_file.is_some();
            if value.is_empty() || is_password_from_file {
                // The line is commented out, and shows the placeholder for the value.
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

/// Returns the settings that `KVORUM_…` variables give. An unknown variable that resembles a setting is an error; others,
/// and those that Kubernetes sets for a Service, are ignored.
fn read_environment(environment: &BTreeMap<String, String>) -> Result<Vec<Assignment>, SettingsError> {
    let is_ours = |name: &str, value: &str| {
        name.strip_prefix(ENVIRONMENT_PREFIX).is_some_and(resembles_setting)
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

/// Fails if an empty variable would clear a value of the file, such as the password or the peers. A unit or a compose file
/// produces such a variable by mistake, when it passes on one that is unset.
fn refuse_clearing(
    file: &[Assignment],
    environment: &[Assignment],
    flags: &[Assignment],
) -> Result<(), SettingsError> {
    let is_in_file =
        |name: &str| file.iter().any(|given| given.setting.name == name && !given.value.is_empty());
    let is_flag = |name: &str| flags.iter().any(|given| given.setting.name == name);
    let clears = |variable: &&Assignment| {
        variable.value.is_empty() && is_in_file(variable.setting.name) && !is_flag(variable.setting.name)
    };

    let Some(variable) = environment.iter().find(clears) else { return Ok(()) };
    let problem = "the variable is empty, and would clear the value in the settings file: unset it, or remove that value";
    Err(SettingsError::new(&variable.place, problem.to_owned()))
}

/// Returns whether a variable is probably meant as a setting. Applications and scripts have their own with the same prefix,
/// such as `KVORUM_URL`.
fn resembles_setting(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_near = |setting: &Setting| {
        let mistakes_max = if setting.name.len() > 5 { 2 } else { 1 };
        strsim::osa_distance(&name, setting.name) <= mistakes_max
    };
    // Ignoring one of these could leave the node unprotected, or its data outside its volume.
    let is_critical = ["pass", "secret", "tls", "data_"].iter().any(|word| name.contains(word));

    is_critical || TABLE.iter().any(is_near) || redis::row_of(&name.replace('_', "-")).is_some()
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
    const AS_REDIS: &str = "run `kvorum redis-server`, which takes the directives of Redis";

    let row = redis::row_of(&directive.to_ascii_lowercase().replace('_', "-"))?;
    match (by_name(row.setting), row.treatment) {
        (Some(setting), _) => Some(format!("use {} instead, or {AS_REDIS}", name(setting))),
        (None, redis::Treatment::Refused { .. }) => Some(row.note.to_owned()),
        (None, redis::Treatment::Ignored) => None,
        (None, _) => Some(AS_REDIS.to_owned()),
    }
}

/// Returns the end of the error for an unknown name: the replacement of a Redis setting, or the most similar
/// name if one is similar enough.
fn hint(unknown: &str, name: impl Fn(&Setting) -> String) -> String {
    if let Some(advice) = redis_advice(unknown.trim_start_matches(ENVIRONMENT_PREFIX), &name) {
        return format!("; {advice}");
    }

    let candidates = TABLE.iter().map(name).map(|name| (strsim::jaro_winkler(unknown, &name), name));
    match candidates.max_by(|(one, _), (other, _)| one.total_cmp(other)) {
        Some((similarity, name)) if similarity > 0.75 => format!(", did you mean {name:?}?"),
        _ => String::from("; `kvorum config --print` shows all"),
    }
}

#[cfg(test)]
mod tests;
