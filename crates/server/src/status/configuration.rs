//! The settings that `CONFIG GET` shows and `CONFIG SET` changes: those of Kvorum, and those of
//! Redis that clients ask for. The settings of the selected namespace are in [`maxmemory`](super::maxmemory).

use crate::acl;
use crate::base::save_rules::SaveRules;
use crate::net::tls::files;
use crate::observe::log_level::LogLevel;
use crate::observe::slow_log;
use crate::settings::ServerSettings;
use crate::shared::Shared;
use kvorum_node::{Durability, durability_name, parse_durability};
use std::path::Path;

/// Changes a setting. Returns the durability class if the node has to apply it.
pub(crate) type Set = fn(&mut ServerSettings, &str) -> Result<Option<Durability>, String>;

/// A setting that `CONFIG GET` shows and `CONFIG SET` may change.
pub(crate) struct Entry {
    /// Name, in Redis' spelling where Redis has it.
    pub(crate) name: &'static str,
    /// Returns the current value as text.
    pub(crate) get: fn(&Shared) -> String,
    /// Changes the value. `None` if the setting can be set only at startup.
    pub(crate) set: Option<Set>,
}

const fn fixed(name: &'static str, get: fn(&Shared) -> String) -> Entry {
    Entry { name, get, set: None }
}

const fn live(name: &'static str, get: fn(&Shared) -> String, set: Set) -> Entry {
    Entry { name, get, set: Some(set) }
}

/// All settings, sorted by name.
pub(crate) const TABLE: &[Entry] = &[
    fixed("aclfile", |shared| {
        shared.settings().editable_users_file().map_or_else(String::new, |file| file.display().to_string())
    }),
    live(
        "acllog-max-len",
        |shared| shared.settings().acl_log_entries_max.to_string(),
        |settings, text| {
            let count = text.parse().map_err(|_| "argument couldn't be parsed into an integer")?;
            if count > acl::ENTRIES_MAX {
                return Err(format!("argument must be at most {}", acl::ENTRIES_MAX));
            }
            settings.acl_log_entries_max = count;
            Ok(None)
        },
    ),
    live(
        "appendonly",
        |shared| if shared.settings().is_append_only() { "yes".into() } else { "no".into() },
        |settings, text| {
            let wanted = match text.to_ascii_lowercase().as_str() {
                "yes" => true,
                "no" => false,
                _ => return Err("argument must be 'yes' or 'no'".into()),
            };
            if let Some(current) = &mut settings.append_only {
                *current = wanted;
            } else if wanted != settings.is_append_only() {
                return Err("can't set immutable config".into());
            }
            Ok(None)
        },
    ),
    live(
        "appendfsync",
        |shared| match shared.node.durability() {
            Durability::Synced => "always".into(),
            Durability::Written if !shared.settings().is_appendfsync_no => "everysec".into(),
            Durability::Written | Durability::Buffered => "no".into(),
        },
        |settings, text| {
            settings.is_appendfsync_no = text == "no";
            match text {
                "always" => Ok(Some(Durability::Synced)),
                // Even with `no`, Redis passes each write to the system before it replies, so it survives a kill.
                "everysec" | "no" => Ok(Some(Durability::Written)),
                _ => Err("argument must be one of the following: everysec, always, no".into()),
            }
        },
    ),
    fixed("bind", |shared| shared.resp_address().ip().to_string()),
    fixed("busy-reply-threshold", script_time_ms),
    live(
        "client-output-buffer-limit",
        |shared| {
            let settings = shared.settings();
            format!(
                "normal {} 0 0 slave 0 0 0 pubsub {} {} {}",
                shared.memory.client_bytes_max(),
                settings.subscriber_bytes_max,
                settings.subscriber_soft_bytes_max,
                settings.subscriber_soft_seconds
            )
        },
        set_client_limit,
    ),
    live(
        "client-query-buffer-limit",
        |shared| shared.settings().query_buffer_bytes_max.to_string(),
        |settings, text| {
            let highest = settings.highest.query_buffer_bytes;
            set_bytes_upto(&mut settings.query_buffer_bytes_max, text, highest, "a quarter of memory")
        },
    ),
    fixed("databases", |shared| {
        let last = shared.node.namespaces().databases().pop().and_then(kvorum_node::NamespaceId::number);
        shared.settings().databases.max(last.map_or(0, |last| last + 1)).to_string()
    }),
    fixed("dbfilename", |shared| {
        let name = dump_path(shared).and_then(Path::file_name);
        name.unwrap_or_default().display().to_string()
    }),
    fixed("dir", |shared| {
        let directory = dump_path(shared).and_then(Path::parent);
        directory.unwrap_or(&shared.node.settings().data_dir).display().to_string()
    }),
    live(
        "durability",
        |shared| durability_name(shared.node.durability()).into(),
        |_, text| match parse_durability(text) {
            Some(durability) => Ok(Some(durability)),
            None => Err("argument must be one of the following: synced, written, buffered".into()),
        },
    ),
    fixed(
        "enable-debug-command",
        |shared| if shared.settings().debug_commands { "yes".into() } else { "no".into() },
    ),
    live(
        "latency-monitor-threshold",
        |shared| shared.settings().latency_threshold_ms.to_string(),
        |settings, text| {
            settings.latency_threshold_ms =
                text.parse().map_err(|_| "argument couldn't be parsed into an integer")?;
            Ok(None)
        },
    ),
    fixed("latency-tracking", |_| "yes".into()),
    fixed("latency-tracking-info-percentiles", |_| "50 99 99.9".into()),
    live(
        "loglevel",
        |shared| shared.settings().log_level.redis_word().into(),
        |settings, text| {
            let known = LogLevel::from_name(text);
            settings.log_level = known.ok_or(
                "argument must be one of the following: debug, verbose, notice, warning, trace, info, warn, error",
            )?;
            Ok(None)
        },
    ),
    fixed("lua-time-limit", script_time_ms),
    live(
        "maxclients",
        |shared| shared.settings().max_clients.to_string(),
        |settings, text| {
            let count = text.parse().map_err(|_| "argument couldn't be parsed into an integer")?;
            if count == 0 {
                return Err("argument must be at least 1".into());
            }
            if count > settings.clients_fitting {
                return Err(format!(
                    "The operating system is not able to handle the specified number of clients, try with {}",
                    settings.clients_fitting
                ));
            }
            settings.max_clients = count;
            Ok(None)
        },
    ),
    fixed("memory", |shared| shared.node.settings().memory_bytes.to_string()),
    // A per-namespace setting, which `session::commands::config` reads and changes.
    live(
        "notify-keyspace-events",
        |shared| {
            let zero = shared.node.namespaces().get(b"0");
            zero.map_or_else(String::new, |zero| zero.settings.events.to_string())
        },
        |_, _| Err("not possible inside MULTI".into()),
    ),
    fixed("port", |shared| shared.resp_address().port().to_string()),
    live(
        "protected-mode",
        |shared| if shared.settings().protected_mode { "yes".into() } else { "no".into() },
        |settings, text| {
            settings.protected_mode = match text {
                "yes" => true,
                "no" => false,
                _ => return Err("argument must be 'yes' or 'no'".into()),
            };
            Ok(None)
        },
    ),
    live(
        "proto-max-bulk-len",
        |shared| shared.settings().bulk_bytes_max.to_string(),
        |settings, text| {
            let highest = settings.highest.bulk_bytes;
            set_bytes_upto(&mut settings.bulk_bytes_max, text, highest, "max_value")
        },
    ),
    live(
        "requirepass",
        |shared| shared.settings().requirepass.clone().unwrap_or_default(),
        |settings, text| {
            settings.requirepass = (!text.is_empty()).then(|| text.to_owned());
            Ok(None)
        },
    ),
    live(
        "save",
        |shared| shared.settings().save_rules.clone().unwrap_or_default().to_string(),
        |settings, text| {
            let rules = SaveRules::parse(text.split_whitespace()).ok_or("Invalid save parameters")?;
            match &mut settings.save_rules {
                Some(current) => *current = rules,
                None if rules.is_empty() => {}
                None => return Err("this node keeps no dump.rdb".into()),
            }
            Ok(None)
        },
    ),
    live(
        "slowlog-log-slower-than",
        |shared| shared.settings().slow_log_micros.to_string(),
        |settings, text| {
            settings.slow_log_micros =
                text.parse().map_err(|_| "argument couldn't be parsed into an integer")?;
            Ok(None)
        },
    ),
    live(
        "slowlog-max-len",
        |shared| shared.settings().slow_log_entries_max.to_string(),
        |settings, text| {
            let count = text.parse().map_err(|_| "argument couldn't be parsed into an integer")?;
            if count > slow_log::ENTRIES_MAX {
                return Err(format!("argument must be at most {}", slow_log::ENTRIES_MAX));
            }
            settings.slow_log_entries_max = count;
            Ok(None)
        },
    ),
    fixed("tcp-keepalive", |_| crate::net::socket::KEEP_ALIVE_AFTER.as_secs().to_string()),
    live(
        "timeout",
        |shared| shared.settings().timeout_seconds.to_string(),
        |settings, text| {
            let seconds = text.parse().map_err(|_| "argument couldn't be parsed into an integer")?;
            if seconds > ServerSettings::TIMEOUT_SECONDS_MAX {
                return Err(format!("argument must be at most {}", ServerSettings::TIMEOUT_SECONDS_MAX));
            }
            settings.timeout_seconds = seconds;
            Ok(None)
        },
    ),
    // The certificate and its private key must be loaded together, so `session::commands::config` handles
    // changes.
    live(
        files::CERTIFICATE,
        |shared| files::file_in_use(shared, |settings| &settings.certificate_file),
        |_, _| Err("not possible inside MULTI".into()),
    ),
    live(
        files::KEY,
        |shared| files::file_in_use(shared, |settings| &settings.key_file),
        |_, _| Err("not possible inside MULTI".into()),
    ),
];

/// Backup jobs ask for `dir` and `dbfilename` to find this file.
fn dump_path(shared: &Shared) -> Option<&Path> {
    shared.snapshots.as_ref()?.dump_path()
}

fn script_time_ms(shared: &Shared) -> String {
    shared.node.settings().max_script_time_ms.unwrap_or(kvorum_node::SCRIPT_TIME_DEFAULT_MS).to_string()
}

/// Like [`set_bytes`], but accepts only values from 1 MiB up to the node's limit `highest`. `allowed_by` names the
/// origin of that limit, for the error. Never returns a durability class: the result type is that of all setters.
fn set_bytes_upto(
    target: &mut u64,
    text: &str,
    highest: u64,
    allowed_by: &str,
) -> Result<Option<Durability>, String> {
    let mut bytes = 0;
    set_bytes(&mut bytes, text, highest.min(1 << 20))?;
    if bytes > highest {
        return Err(format!("argument must be at most {highest} ({allowed_by})"));
    }
    *target = bytes;
    Ok(None)
}

/// Sets `client-output-buffer-limit` from a list of classes, each `normal HARD 0 0` or `pubsub HARD SOFT SECONDS`. The
/// class of replicas is accepted and ignored, because no client belongs to it. Never returns a durability class: the
/// result type is that of all setters.
fn set_client_limit(settings: &mut ServerSettings, text: &str) -> Result<Option<Durability>, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let (classes, rest) = words.as_chunks::<4>();
    if classes.is_empty() || !rest.is_empty() {
        return Err("argument must be: normal BYTES 0 0 pubsub BYTES BYTES SECONDS".into());
    }

    for [class, hard, soft, seconds] in classes {
        let mut hard_bytes = 0;
        let mut soft_bytes = 0;
        set_bytes(&mut hard_bytes, hard, 0)?;
        set_bytes(&mut soft_bytes, soft, 0)?;
        let seconds: u32 = seconds.parse().map_err(|_| "argument couldn't be parsed into an integer")?;

        match class.to_ascii_lowercase().as_str() {
            "normal" if soft_bytes > 0 => {
                return Err("this class has a hard limit only: normal BYTES 0 0".into());
            }
            "normal" => settings.client_bytes_max = hard_bytes,
            "pubsub" => {
                settings.subscriber_bytes_max = hard_bytes;
                settings.subscriber_soft_bytes_max = soft_bytes;
                settings.subscriber_soft_seconds = seconds.into();
            }
            "slave" | "replica" => {}
            _ => return Err("the classes are normal, slave and pubsub".into()),
        }
    }
    Ok(None)
}

/// Sets `target` to a size of at least `bytes_min` in Redis' memory notation: a number, with `k m g` (powers of 1000)
/// or `kb mb gb` (powers of 1024). Never returns a durability class: the result type is that of all setters.
pub(super) fn set_bytes(target: &mut u64, text: &str, bytes_min: u64) -> Result<Option<Durability>, String> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let factor: Option<u64> = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => Some(1),
        "k" => Some(1000),
        "kb" => Some(1 << 10),
        "m" => Some(1_000_000),
        "mb" => Some(1 << 20),
        "g" => Some(1_000_000_000),
        "gb" => Some(1 << 30),
        _ => None,
    };

    let bytes = factor.and_then(|factor| number.parse::<u64>().ok()?.checked_mul(factor));
    let bytes = bytes.ok_or("argument must be a memory value")?;
    if bytes < bytes_min {
        return Err(format!("argument must be at least {bytes_min}"));
    }
    *target = bytes;
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_in_redis_notation() {
        let parse = |text| {
            let mut bytes = 0;
            set_bytes(&mut bytes, text, 1).map(|_| bytes)
        };
        assert_eq!(parse("10"), Ok(10));
        assert_eq!(parse("1k"), Ok(1000));
        assert_eq!(parse("1KB"), Ok(1024));
        assert_eq!(parse("2gb"), Ok(2 << 30));
        for bad in ["", "x", "1x", "-1", "99999999999gb", "0"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn client_output_buffer_limits_are_parsed_in_redis_notation() {
        let mut settings = ServerSettings::default();
        let mut set = |text| set_client_limit(&mut settings, text).map(|_| settings.client_bytes_max);
        assert_eq!(set("normal 64mb 0 0"), Ok(64 << 20));
        assert_eq!(set("normal 0 0 0 slave 256mb 64mb 60 pubsub 32mb 8mb 60"), Ok(0));
        let of_subscribers = (settings.subscriber_bytes_max, settings.subscriber_soft_bytes_max);
        assert_eq!(of_subscribers, (32 << 20, 8 << 20));
        let mut set = |text| set_client_limit(&mut settings, text).map(|_| settings.client_bytes_max);
        for bad in ["", "normal", "normal x 0 0", "normal 1mb 1mb 1", "other 0 0 0"] {
            assert!(set(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn names_are_unique() {
        let names: std::collections::BTreeSet<_> = TABLE.iter().map(|entry| entry.name).collect();
        assert_eq!(names.len(), TABLE.len());
    }
}
