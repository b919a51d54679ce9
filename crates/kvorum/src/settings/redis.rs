//! Translates the names of Redis' settings, and whole `redis.conf` files, for error messages.
//!
//! A translation never allows more than the original. A restriction that cannot be carried over becomes a line that
//! is not valid TOML, so that no node starts until the operator has dealt with it.

use std::collections::BTreeMap;

/// Redis' directives, each with the setting that replaces it.
const EQUIVALENTS: &[(&str, &str)] = &[
    ("aclfile", "users_file"),
    ("appendfsync", "durability"),
    ("appendonly", "durability"),
    ("bind", "resp"),
    ("cluster-announce-ip", "advertise"),
    ("cluster-enabled", "peers"),
    ("databases", "databases"),
    ("dir", "data"),
    ("io-threads", "threads"),
    ("loglevel", "log"),
    ("maxclients", "max_clients"),
    ("port", "resp"),
    ("protected-mode", "protected_mode"),
    ("proto-max-bulk-len", "max_value"),
    ("replicaof", "join"),
    ("requirepass", "requirepass"),
    ("save", "durability"),
    ("slaveof", "join"),
    ("timeout", "timeout"),
    ("tls-auth-clients", "tls_clients"),
    ("tls-ca-cert-file", "tls_authority"),
    ("tls-cert-file", "tls_certificate"),
    ("tls-key-file", "tls_key"),
    ("tls-port", "resp"),
    ("unixsocket", "unix_socket"),
    ("unixsocketperm", "unix_socket_permissions"),
];

/// Directives whose value cannot be carried over, each with an explanation.
const NOTES: &[(&str, &str)] = &[
    ("appendonly", "every write is logged; `durability` sets when the log is synced"),
    ("cluster-enabled", "`peers` forms a cluster, and `resp_cluster` serves Redis Cluster clients"),
    ("daemonize", "Kvorum stays in the foreground; use a service manager"),
    ("dir", "set `data` to a new directory; Kvorum does not read RDB or AOF files"),
    ("include", "all settings belong in one file"),
    ("loadmodule", "Kvorum has no modules"),
    ("logfile", "the log goes to standard error"),
    (
        "maxmemory",
        "`memory` limits the process, and data beyond it stays on disk; to limit the data, run CONFIG SET maxmemory SIZE once",
    ),
    (
        "maxmemory-policy",
        "for a cache, run CONFIG SET maxmemory SIZE maxmemory-policy POLICY once; the namespace keeps them",
    ),
    ("notify-keyspace-events", "run CONFIG SET notify-keyspace-events"),
    ("rename-command", "restrict commands with ACL rules"),
    ("replicaof", "`join` adds a node to a Kvorum cluster"),
    ("requirepass", "copy the password to `requirepass`, in quotes, or use `requirepass_file`"),
    ("save", "data is always stored on disk; `kvorum backup` takes snapshots"),
    ("slaveof", "`join` adds a node to a Kvorum cluster"),
    ("user", "move these lines to the file named by `users_file`"),
];

/// Directives that can restrict access or protect writes, and are not translated. Each has the argument with which it
/// does neither, and the operator's task. No password is printed, because the message often goes to a log.
const RESTRICTIONS: &[(&str, &str, &str)] = &[
    ("include", "", "translate the included files too"),
    ("min-replicas-to-write", "0", "form a cluster with `peers`, in which a majority stores each write"),
    ("min-slaves-to-write", "0", "form a cluster with `peers`, in which a majority stores each write"),
    ("rename-command", "", "deny these commands with ACL rules in `users_file`"),
    ("replicaof", "no", "this node would accept writes; `join` adds it to a Kvorum cluster"),
    ("requirepass", "", "copy the password here, in quotes, or use `requirepass_file`"),
    ("slaveof", "no", "this node would accept writes; `join` adds it to a Kvorum cluster"),
    ("tls-ca-cert-dir", "", "put these certificates into the file named by `tls_authority`"),
    ("tls-ciphers", "", "the ciphers cannot be chosen"),
    ("tls-ciphersuites", "", "the ciphers cannot be chosen"),
    ("tls-cluster", "no", "set `cluster_tls_certificate`, `cluster_tls_key` and `cluster_tls_authority`"),
    ("tls-protocols", "", "TLS 1.2 and 1.3 are always accepted"),
    ("tls-replication", "no", "set `cluster_tls_certificate`, `cluster_tls_key` and `cluster_tls_authority`"),
    ("user", "", "move these lines to the file named by `users_file`"),
];

/// The first argument of each directive in a file.
type Directives<'t> = BTreeMap<String, &'t str>;

/// Returns the name of the setting that replaces a directive.
pub(super) fn equivalent(directive: &str) -> Option<&'static str> {
    find(EQUIVALENTS, directive)
}

/// Returns the explanation for a directive whose value cannot be carried over.
pub(super) fn note(directive: &str) -> Option<&'static str> {
    find(NOTES, directive)
}

fn find(table: &[(&str, &'static str)], directive: &str) -> Option<&'static str> {
    let directive = directive.to_ascii_lowercase().replace('_', "-");
    table.iter().find(|(name, _)| *name == directive).map(|(_, found)| *found)
}

/// Returns an error message with the equivalent TOML, or `None` if `text` is not a `redis.conf`.
pub(super) fn translate_file(text: &str) -> Option<String> {
    let mut directives = Directives::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (name, arguments) = line.split_once(char::is_whitespace)?;
        if name.contains('=') || arguments.trim_start().starts_with('=') {
            return None;
        }
        directives.insert(name.to_ascii_lowercase(), first_argument(arguments.trim_start())?);
    }

    let tasks = open_tasks(&directives);
    let (mut settings, mut notes, mut others) = (BTreeMap::new(), String::new(), 0);
    if uses_tls(&directives) {
        // These are the defaults of Redis. Kvorum's depend on which files are named.
        settings.insert("tls", "required".to_owned());
        settings.insert("tls_clients", "required".to_owned());
    }
    for (directive, argument) in directives.iter().filter(|(name, _)| !tasks.contains_key(name.as_str())) {
        match (note(directive), equivalent(directive)) {
            (Some(note), _) => notes.push_str(&format!("\n# {directive}: {note}")),
            (None, Some(name)) => _ = settings.insert(name, value(name, argument, &directives)),
            (None, None) => others += 1,
        }
    }
    if others == directives.len() {
        return None;
    }
    let mut message =
        String::from("this is a Redis configuration, but Kvorum reads TOML. The equivalent settings are:\n");
    for (name, value) in settings {
        message.push_str(&format!("\n{name} = {}", toml::Value::String(value)));
    }
    message.push_str(&notes);
    if others > 0 {
        message.push_str(&format!("\n# The other directives ({others}) have no equivalent in this file."));
    }

    if !tasks.is_empty() {
        message.push_str("\n# Kvorum refuses these settings until you have completed or deleted each of the following lines.");
    }
    for (directive, task) in tasks {
        message.push_str(&format!("\n{directive} = <{task}>"));
    }
    Some(message)
}

/// Returns the directives without which the node would be less protected than Redis, each with the operator's task.
fn open_tasks(directives: &Directives<'_>) -> BTreeMap<&'static str, &'static str> {
    let mut tasks = BTreeMap::new();
    for (name, harmless, task) in RESTRICTIONS {
        if directives.get(*name).is_some_and(|argument| !argument.eq_ignore_ascii_case(harmless)) {
            tasks.insert(*name, *task);
        }
    }

    if directives.get("port") == Some(&"0") && !uses_tls(directives) {
        tasks.insert("port", "Kvorum always listens on TCP: protect `resp` and `http` with a password");
    }
    if address(directives).starts_with("[::]") {
        tasks.insert("bind", "choose `resp`; unlike in Redis, the address [::] can also accept IPv4");
    }
    tasks
}

fn uses_tls(directives: &Directives<'_>) -> bool {
    directives.get("tls-port").is_some_and(|port| *port != "0")
}

fn first_argument(arguments: &str) -> Option<&str> {
    match arguments.chars().next()? {
        quote @ ('"' | '\'') => arguments.split(quote).nth(1),
        _ => arguments.split_whitespace().next(),
    }
}

/// Converts the argument of a directive to a value of the setting `name`.
fn value(name: &str, argument: &str, directives: &Directives<'_>) -> String {
    match (name, argument.to_ascii_lowercase().as_str()) {
        ("resp", _) => address(directives),
        ("durability", "everysec" | "no") => "written".into(),
        ("durability", _) => "synced".into(),
        ("log", "nothing") => "error".into(),
        ("databases", count) if count.parse().is_ok_and(|count: u16| count < 16) => "16".into(),
        // In Redis, kb, mb and gb are powers of 1024.
        ("max_value", size) => size.replace("kb", "KiB").replace("mb", "MiB").replace("gb", "GiB"),
        ("tls_clients", "no" | "optional") => "optional".into(),
        ("tls_clients", _) => "required".into(),
        _ => argument.into(),
    }
}

/// Combines the first address of `bind` with `tls-port` or `port`.
fn address(directives: &Directives<'_>) -> String {
    let mut ports = ["tls-port", "port"].into_iter().filter_map(|name| directives.get(name).copied());
    let port = ports.find(|port| *port != "0").unwrap_or("6379");
    match directives.get("bind").map_or("127.0.0.1", |host| host.trim_start_matches('-')) {
        "*" => format!("0.0.0.0:{port}"),
        host if host.contains(':') => format!("[{}]:{port}", host.trim_end_matches('*')),
        host => format!("{host}:{port}"),
    }
}
