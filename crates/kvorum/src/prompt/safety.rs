//! Confirmation prompts for irreversible commands.

use super::command::{is, word};
use super::connection::{Connection, Target};
use kvorum_node::{Eviction, NamespaceChange, NamespaceSettings};
use kvorum_transfer::reply::Reply;
use std::time::Duration;

/// How long the server may take to report the current settings.
const SETTINGS_WITHIN: Duration = Duration::from_secs(5);

/// Returns the word that the user must type to confirm a command in `namespace`, and a description of its
/// effect; `None` if it needs no confirmation. `ask` executes a command that reads the current settings.
pub(super) fn question(
    words: &[Vec<u8>],
    namespace: &str,
    ask: impl FnOnce(&[&str]) -> Option<Reply>,
) -> Option<(String, String)> {
    let name = word(words, 0).to_ascii_uppercase();
    // Most commands are decided at once. For a change of settings, this yields the namespace, the requested settings that
    // can delete data, and the current values of such settings if the server reports them.
    let (target, changes, current) = match name.as_str() {
        "FLUSHALL" => return Some((name, "deletes all keys of all databases".to_owned())),
        "FLUSHDB" => return Some((namespace.to_owned(), format!("deletes all keys of {namespace}"))),
        "SHUTDOWN" if !is(words, 1, "ABORT") => return Some((name, "shuts down the server".to_owned())),
        "NAMESPACE" if is(words, 1, "DROP") && words.len() == 3 => {
            return Some((word(words, 2), format!("deletes {} and all its data", word(words, 2))));
        }
        "STANDBY" if is(words, 1, "CLUSTER") && (is(words, 2, "REJOIN") || is(words, 4, "REPLACE")) => {
            return Some((name, "discards the data of all namespaces that their source lacks".to_owned()));
        }
        "STANDBY" if is(words, 1, "REJOIN") || is(words, 1, "FOLLOW") && is(words, 3, "REPLACE") => {
            return Some((
                namespace.to_owned(),
                format!("discards the data of {namespace} that its source lacks"),
            ));
        }
        "NAMESPACE" if is(words, 1, "SET") => {
            let target = word(words, 2);
            let changes = parse_changes(typed_pairs(words, 3), namespace_change)?;
            let current = ask(&["NAMESPACE", "LIST"]).and_then(|list| {
                let mut rows = list.into_items().into_iter().map(reply_pairs);
                rows.find(|row| row.first().is_some_and(|(_, name)| *name == target))
            });
            (target, changes, current.and_then(|row| parse_changes(row, namespace_change)))
        }
        "CONFIG" if is(words, 1, "SET") => {
            let changes = parse_changes(typed_pairs(words, 2), config_change)?;
            let current = ask(&["CONFIG", "GET", "maxmemory*"]).map(reply_pairs);
            (namespace.to_owned(), changes, current.and_then(|pairs| parse_changes(pairs, config_change)))
        }
        _ => return None,
    };

    let current = current.and_then(|current| NamespaceSettings::from_changes(&current).ok());
    let effect = changes.iter().find_map(|change| loss(current.as_ref(), change, &changes))?;
    Some((target.clone(), format!("{effect} {target}")))
}

/// Executes a command on a connection of its own, because that of the session may be in a transaction.
pub(super) fn ask_server(target: &Target, namespace: &str, words: &[&str]) -> Option<Reply> {
    let namespace = (namespace != "0").then(|| namespace.to_owned());
    let mut connection =
        Connection::open(&Target { namespace, ..target.clone() }, Some(SETTINGS_WITHIN)).ok()?;
    connection.call(words).ok()
}

/// Describes the data that `change`, one of `all` changes of a command, deletes. If the `current` settings are not
/// known, the worst is assumed. The caller completes the phrase with the name of the namespace. Returns `None` if the
/// change deletes nothing.
fn loss(
    current: Option<&NamespaceSettings>,
    change: &NamespaceChange,
    all: &[NamespaceChange],
) -> Option<&'static str> {
    let former = current.map(|current| current.eviction);
    match *change {
        NamespaceChange::HistoryMs(ms) if current.is_none_or(|current| ms < current.history_ms) => {
            Some("permanently discards earlier values from the history of")
        }
        NamespaceChange::HistoryBytesMax(Some(bytes))
            if current.and_then(|current| current.history_bytes_max).is_none_or(|former| bytes < former) =>
        {
            Some("may permanently discard earlier values from the history of")
        }
        // `allkeys-lru` may already evict every key, so a change from it puts no further keys at risk.
        NamespaceChange::Eviction(policy)
            if !policy.is_off() && former != Some(policy) && former != Some(Eviction::AllKeysLru) =>
        {
            Some("lets eviction delete keys of")
        }
        NamespaceChange::BytesMax(Some(bytes))
            if former != Some(Eviction::Off)
                && !all.contains(&NamespaceChange::Eviction(Eviction::Off))
                && current.and_then(|current| current.bytes_max).is_none_or(|former| bytes < former) =>
        {
            Some("lowers the size above which eviction deletes keys of")
        }
        _ => None,
    }
}

fn typed_pairs(words: &[Vec<u8>], first: usize) -> Vec<(String, String)> {
    (first..words.len()).step_by(2).map(|index| (word(words, index), word(words, index + 1))).collect()
}

fn reply_pairs(reply: Reply) -> Vec<(String, String)> {
    reply.into_items().as_chunks::<2>().0.iter().map(|[name, value]| (name.text(), value.text())).collect()
}

/// Returns the settings among `pairs` that can delete data, or `None` if there are none.
fn parse_changes(
    pairs: Vec<(String, String)>,
    parse: fn(&str, &str) -> Option<NamespaceChange>,
) -> Option<Vec<NamespaceChange>> {
    let parsed = pairs.into_iter().filter_map(|(name, value)| parse(&name.to_ascii_lowercase(), &value));
    Some(parsed.collect::<Vec<_>>()).filter(|changes| !changes.is_empty())
}

fn namespace_change(name: &str, value: &str) -> Option<NamespaceChange> {
    // An available namespace lists none of these, so its mode shows that its settings are known.
    let is_relevant = ["mode", "history", "history-size", "eviction", "max-size"].contains(&name);
    let change = NamespaceChange::parse(name, value).ok()?;
    is_relevant.then_some(change)
}

/// Translates `maxmemory` or `maxmemory-policy` of `CONFIG` to the setting of a namespace. Returns `None` for other
/// settings and invalid values.
fn config_change(name: &str, value: &str) -> Option<NamespaceChange> {
    let value = value.to_ascii_lowercase();
    match name {
        "maxmemory" => {
            let (number, unit) = value.split_at(value.bytes().take_while(u8::is_ascii_digit).count());
            // As in Redis, `kb` is 1024 and `k` is 1000.
            let base: u64 = if unit.len() == 2 { 1024 } else { 1000 };
            let (power, _) =
                (0..).zip(["", "k", "m", "g"]).find(|(_, name)| *name == unit.trim_end_matches('b'))?;
            let bytes = number.parse::<u64>().ok()?.checked_mul(base.pow(power))?;
            Some(NamespaceChange::BytesMax((bytes > 0).then_some(bytes)))
        }
        "maxmemory-policy" => Eviction::from_name(&value).map(NamespaceChange::Eviction),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the word that confirms `line`, if the server reports these settings.
    fn asked(line: &str, settings: Option<&str>) -> Option<String> {
        let words = |text: &str| text.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>();
        let ask = |command: &[&str]| {
            let pairs = Reply::Array(words(settings?).into_iter().map(Reply::Bulk).collect());
            Some(if command[0] == "CONFIG" { pairs } else { Reply::Array(vec![pairs]) })
        };
        question(&words(line), "users", ask).map(|(word, _)| word)
    }

    #[test]
    fn destructive_commands_need_confirmation_by_name() {
        let asked = |line| asked(line, None);
        assert_eq!(asked("flushall async").as_deref(), Some("FLUSHALL"));
        assert_eq!(asked("FLUSHDB").as_deref(), Some("users"));
        assert_eq!(asked("STANDBY FOLLOW shop replace").as_deref(), Some("users"));
        assert_eq!(asked("NAMESPACE drop shop").as_deref(), Some("shop"));
        assert_eq!(asked("shutdown nosave").as_deref(), Some("SHUTDOWN"));
        assert_eq!([asked("SHUTDOWN ABORT"), asked("DEL a"), asked("NAMESPACE LIST")], [None, None, None]);
    }

    #[test]
    fn only_settings_that_delete_data_need_confirmation() {
        let (kept, cache) =
            (Some("name a history 1h max-size 1GiB"), Some("name a max-size 1GiB eviction volatile-lru"));
        for (settings, current, is_asked) in [
            ("history 0", kept, true),
            ("read stale HISTORY 59m", kept, true),
            ("history 60m", kept, false),
            ("history 2h", None, true),
            ("history-size 1GiB", kept, true),
            ("history-size 2GiB", Some("name a history-size 1GiB"), false),
            ("read stale", None, false),
            ("max-size 1MiB", kept, false),
            ("max-size 1MiB", Some("name a mode available"), false),
            ("max-size 1MiB", cache, true),
            ("max-size 1MiB eviction noeviction", cache, false),
            ("max-size 2GiB eviction volatile-lru", cache, false),
            ("max-size off", cache, false),
            ("max-size 2GiB", Some("name a eviction allkeys-lru"), true),
            ("eviction allkeys-lru", cache, true),
            ("eviction volatile-lru", Some("name a eviction allkeys-lru"), false),
            ("eviction volatile-lru", Some("name a history 0"), true),
        ] {
            let asked = asked(&format!("NAMESPACE SET a {settings}"), current);
            assert_eq!(asked.as_deref(), is_asked.then_some("a"), "{settings} after {current:?}");
        }
        let cache = Some("maxmemory 1048576 maxmemory-policy volatile-ttl");
        for (settings, is_asked) in [
            ("maxmemory 1m", true),
            ("maxmemory 1MB", false),
            ("maxmemory 0", false),
            ("maxmemory-policy allkeys-lfu", true),
            ("timeout 5", false),
        ] {
            let asked = asked(&format!("CONFIG SET {settings}"), cache);
            assert_eq!(asked.as_deref(), is_asked.then_some("users"), "{settings}");
        }
    }
}
