//! Translates the directives of Redis into settings. Nothing is written or bound yet.

use super::network::{self, Listener};
use super::syntax::{Configuration, Directive};
use crate::redis_files::{Persistence, RedisFiles};
use crate::settings::redis::{Treatment, row_of};
use crate::settings::{Settings, TABLE};
use kvorum_node::STRONG_NAMESPACES;
use kvorum_server::{InitialConfiguration, SaveAtStop, SaveRules};
use std::path::PathBuf;

/// The settings of Kvorum that can be given like directives. A name that ends with `_` is a prefix.
const OWN_SETTINGS: [&str; 11] = [
    "http",
    "http_hosts",
    "console",
    "memory",
    "durability",
    "threads",
    "max_script_time",
    "audit",
    "log_format",
    "backup_",
    "s3_",
];

/// A small cache does not lower the memory budget below this, because that would also limit the size of values.
const MEMORY_BYTES_MIN: u64 = 256 << 20;

/// What a configuration of Redis asks for.
pub(super) struct Translation {
    /// The values of settings. A later one overrides an earlier one.
    pub(super) settings: Vec<(&'static str, String)>,
    pub(super) initial: InitialConfiguration,
    pub(super) listeners: Vec<Listener>,
    pub(super) files: RedisFiles,
    pub(super) store: PathBuf,
    /// Whether Redis would keep the data over a restart.
    pub(super) is_persistent: bool,
    pub(super) on_sigint: SaveAtStop,
    pub(super) on_sigterm: SaveAtStop,
    /// The `user` directives, as the text of a users file.
    pub(super) users: String,
}

impl Translation {
    /// Checks all directives, and translates them into Kvorum's settings, listeners, files and users.
    pub(super) fn of(configuration: &Configuration) -> Result<Translation, String> {
        let mut initial = InitialConfiguration::default();
        let mut copied_settings = Vec::new();
        for directive in &configuration.directives {
            let is_final = configuration.last(&directive.name) == Some(directive);
            if let Some(setting) = apply(directive, is_final, &mut initial)? {
                copied_settings.push(setting);
            }
        }

        let listeners = network::listeners(configuration)?;
        let mut settings = network::settings(configuration, &listeners)?;
        settings.extend(general_settings(configuration)?);
        if let Some(bytes) = initial.maxmemory() {
            // A small `maxmemory` must not shrink the memory budget too far, because that limits the size of values.
            let bytes_min = MEMORY_BYTES_MIN.min(Settings::defaults().memory_bytes());
            settings.push(("memory", bytes.max(bytes_min).to_string()));
        }
        // These come last, so that an explicit value overrides one that was derived above.
        settings.extend(copied_settings);

        let persistence = Persistence {
            is_append_only: configuration.is_enabled("appendonly")?,
            save_rules: save_rules(configuration)?,
        };
        let files = RedisFiles::of_redis_server(
            file_name(configuration, "dbfilename", "dump.rdb")?,
            file_name(configuration, "appenddirname", "appendonlydir")?,
            file_name(configuration, "appendfilename", "appendonly.aof")?,
            persistence,
        );

        Ok(Translation {
            settings,
            initial,
            listeners,
            store: files.store(),
            files,
            is_persistent: is_persistent(configuration)?,
            on_sigint: save_on_signal(configuration, "shutdown-on-sigint"),
            on_sigterm: save_on_signal(configuration, "shutdown-on-sigterm"),
            users: users(configuration)?,
        })
    }
}

/// Handles one directive of `redis.conf`: fails if it is unknown or unsupported, and records it in `initial` if it works
/// like `CONFIG SET`. Returns the setting of Kvorum and its value if the argument is simply copied, and otherwise `None`.
/// `is_final` means that no later directive overrides it.
fn apply(
    directive: &Directive,
    is_final: bool,
    initial: &mut InitialConfiguration,
) -> Result<Option<(&'static str, String)>, String> {
    let copy_to = |setting: &'static str| -> Result<Option<(&'static str, String)>, String> {
        if is_final { Ok(Some((setting, directive.argument()?.to_owned()))) } else { Ok(None) }
    };

    let Some(row) = row_of(&directive.name) else {
        // Valkey has `log-format` too. Its `legacy` and `logfmt` are text formats, and text is the default here.
        if directive.name == "log-format" && matches!(directive.argument(), Ok("legacy" | "logfmt")) {
            return Ok(None);
        }

        // A name that is not a directive of Redis may be one of Kvorum's own settings.
        let setting = own_setting(&directive.name).ok_or_else(|| directive.error("unknown directive"))?;
        return copy_to(setting);
    };

    let arguments = directive.arguments.join(" ");
    match row.treatment {
        Treatment::Refused { unless } if is_final && sorted_words(&arguments) != sorted_words(unless) => {
            return Err(directive.error(format_args!("not supported. {}", row.note)));
        }
        Treatment::Copied => return copy_to(row.setting),
        Treatment::Configured => {
            initial.set(&directive.name, &arguments).map_err(|why| directive.error(why))?;
        }
        Treatment::Translated | Treatment::Ignored | Treatment::Refused { .. } => {}
    }
    Ok(None)
}

/// Returns the words of a value in a form that depends neither on their order nor on their case.
fn sorted_words(value: &str) -> Vec<String> {
    let mut words: Vec<String> = value.split_whitespace().map(str::to_ascii_lowercase).collect();
    words.sort_unstable();
    words
}

fn own_setting(flag: &str) -> Option<&'static str> {
    let name = TABLE.iter().find(|setting| setting.flag() == flag)?.name;
    let matches = |own: &&str| *own == name || own.ends_with('_') && name.starts_with(own);
    OWN_SETTINGS.iter().any(matches).then_some(name)
}

/// Returns the settings that follow from the directives for persistence, databases, debugging and logging, with HTTP off
/// as in Redis.
fn general_settings(configuration: &Configuration) -> Result<[(&'static str, String); 5], String> {
    let appendfsync = configuration.keyword("appendfsync", &["everysec", "always", "no"])?;
    let is_synced = is_persistent(configuration)? && appendfsync == "always";
    let allows_debug = configuration.keyword("enable-debug-command", &["no", "yes", "local"])? == "yes";
    let level =
        match configuration.keyword("loglevel", &["notice", "debug", "verbose", "warning", "nothing"])? {
            "nothing" => "error",
            level => level,
        };

    // A node has at least `STRONG_NAMESPACES` numbered databases.
    let databases = configuration.number("databases", 0)?.max(STRONG_NAMESPACES);

    Ok([
        ("http", "off".to_owned()),
        ("durability", if is_synced { "synced" } else { "written" }.to_owned()),
        ("databases", databases.to_string()),
        ("debug_commands", allows_debug.to_string()),
        ("log", level.to_owned()),
    ])
}

fn file_name<'c>(
    configuration: &'c Configuration,
    directive: &str,
    default: &'c str,
) -> Result<&'c str, String> {
    let name = configuration.value(directive)?.unwrap_or(default);
    if name.contains('/') { Err(format!("{directive} must be a name, not a path")) } else { Ok(name) }
}

/// Returns whether the configuration asks to keep data over a restart. That is so unless `save` is empty, and neither
/// `appendonly`, a save on shutdown nor `durability` is set.
fn is_persistent(configuration: &Configuration) -> Result<bool, String> {
    let on_signals =
        ["shutdown-on-sigint", "shutdown-on-sigterm"].map(|name| save_on_signal(configuration, name));
    Ok(!save_rules(configuration)?.is_empty()
        || on_signals.contains(&SaveAtStop::Always)
        || configuration.is_enabled("appendonly")?
        || configuration.last("durability").is_some())
}

/// Returns the rules of all `save` directives. They add up, and an empty one removes those before it.
pub(super) fn save_rules(configuration: &Configuration) -> Result<SaveRules, String> {
    let mut all: Option<SaveRules> = None;
    for save in configuration.directives.iter().filter(|directive| directive.name == "save") {
        let rules = SaveRules::parse(save.list());
        let rules = rules.ok_or_else(|| save.error("expected pairs of seconds and changes, or \"\""))?;
        match &mut all {
            Some(all) if !rules.is_empty() => all.extend(rules),
            _ => all = Some(rules),
        }
    }
    Ok(all.unwrap_or_else(SaveRules::of_redis))
}

/// Returns what the directive `shutdown-on-sigint` or `shutdown-on-sigterm` says about the snapshot.
fn save_on_signal(configuration: &Configuration, name: &str) -> SaveAtStop {
    let words = configuration.last(name).map(Directive::list).unwrap_or_default();
    let has = |option: &str| words.iter().any(|word| word.eq_ignore_ascii_case(option));
    match (has("save"), has("nosave")) {
        (true, _) => SaveAtStop::Always,
        (_, true) => SaveAtStop::Never,
        _ => SaveAtStop::ByRules,
    }
}

/// Returns the `user` directives as the text of a users file, which is empty if there are none.
fn users(configuration: &Configuration) -> Result<String, String> {
    let mut text = String::new();
    for user in configuration.directives.iter().filter(|directive| directive.name == "user") {
        if configuration.value("aclfile")?.is_some() {
            return Err(user.error("cannot be combined with aclfile"));
        }
        // A users file has no quoting, so a rule that contains a space or a line break would be read as several rules.
        // Only a selector, which is in parentheses, may contain spaces.
        let falls_apart =
            |rule: &String| rule.contains(char::is_control) || rule.contains(' ') && !rule.starts_with('(');
        if user.arguments.iter().any(falls_apart) {
            return Err(user.error("a rule contains a space; give such a password as its hash, with #"));
        }
        text += &format!("user {}\n", user.arguments.join(" "));
    }
    Ok(text)
}
