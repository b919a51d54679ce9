//! The directives of `redis.conf`, and what Kvorum does with each.

/// What `kvorum redis-server` does with a directive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Treatment {
    /// Its argument becomes the value of the row's setting.
    Copied,
    /// Its arguments are applied as by `CONFIG SET`.
    Configured,
    /// It has a rule of its own, often together with other directives.
    Translated,
    /// It has no meaning here.
    Ignored,
    /// The server does not start, unless the arguments are these, which ask for nothing.
    Refused { unless: &'static str },
}

/// Directives that are treated alike.
pub(crate) struct Row {
    /// The names, separated by spaces. A final `*` matches any ending.
    pub(crate) names: &'static str,
    pub(crate) treatment: Treatment,
    /// The setting with the same purpose, or an empty string.
    pub(crate) setting: &'static str,
    /// The effect or the reason, for the manual and for errors.
    pub(crate) note: &'static str,
}

const fn copied(names: &'static str, setting: &'static str) -> Row {
    Row { names, treatment: Treatment::Copied, setting, note: "As in Redis." }
}

const fn configured(names: &'static str, note: &'static str) -> Row {
    Row { names, treatment: Treatment::Configured, setting: "", note }
}

const fn translated(names: &'static str, setting: &'static str, note: &'static str) -> Row {
    Row { names, treatment: Treatment::Translated, setting, note }
}

const fn ignored(names: &'static str, note: &'static str) -> Row {
    Row { names, treatment: Treatment::Ignored, setting: "", note }
}

const fn refused(names: &'static str, unless: &'static str, note: &'static str) -> Row {
    Row { names, treatment: Treatment::Refused { unless }, setting: "", note }
}

/// The first row that matches a name applies.
pub(crate) const DIRECTIVES: &[Row] = &[
    translated("port bind", "resp", "As in Redis. The default is port 6379 of all addresses."),
    Row {
        note: "As in Redis, but only an unused socket at that path is replaced.",
        ..copied("unixsocket", "unix_socket")
    },
    translated("unixsocketperm", "unix_socket_permissions", "As in Redis, but the default is 700."),
    Row { note: "The password of the user `default`.", ..copied("requirepass", "requirepass") },
    copied("protected-mode", "protected_mode"),
    copied("aclfile", "users_file"),
    translated(
        "user",
        "",
        "A user with its rules. A password with a space must be given as its hash. `CONFIG REWRITE` writes the changes of `ACL` commands to the file.",
    ),
    Row {
        note: "As in Redis, but a value above 1,000,000 is an error.",
        ..copied("maxclients", "max_clients")
    },
    Row {
        note: "As in Redis, but a client that has stopped reading a reply does not count as idle.",
        ..copied("timeout", "timeout")
    },
    translated("tls-port", "resp", "Needs `port 0`, because Kvorum cannot serve both ports."),
    translated("tls-cert-file", "tls_certificate", "The certificate of the server."),
    translated(
        "tls-key-file",
        "tls_key",
        "As in Redis, but only [some key types](../operations/tls.md#supported-certificates) are supported.",
    ),
    translated("tls-ca-cert-file", "tls_authority", "The authority that signs the certificates of clients."),
    translated(
        "tls-auth-clients",
        "tls_clients",
        "As in Redis, but a client certificate must be of X.509 version 3, have a [supported key \
         type](../operations/tls.md#supported-certificates) and signature algorithm, and not be marked `CA:TRUE`.",
    ),
    translated(
        "tls-auth-clients-user",
        "tls_user",
        "A client whose certificate names no enabled user must authenticate, even if `default` needs no password.",
    ),
    translated("dir", "data", "The working directory. The store is its subdirectory `kvorum-data`."),
    translated(
        "dbfilename appendfilename appenddirname",
        "",
        "The files that are loaded and written. A `dbfilename` other than `dump.rdb` has its own store, `kvorum-data-NAME`.",
    ),
    translated(
        "save shutdown-on-sigint shutdown-on-sigterm",
        "",
        "As in Redis, but [snapshots](#snapshots) take at most a tenth of the time, and a signal stops the server even if its snapshot fails.",
    ),
    translated(
        "appendonly appendfsync",
        "durability",
        "Persistence gives `written`, or `synced` with `appendfsync always`, unless `durability` is given. Without persistence, a new store is temporary.",
    ),
    translated("databases", "databases", "A value below 16 counts as 16. One above 256 is an error."),
    configured(
        "maxmemory maxmemory-policy",
        "Unless `memory` is given, `maxmemory` sets the memory budget, but does not lower it below 256 MiB. With a policy that evicts, it is also the `max-size` of each database. A value below 1 MiB, other than 0, is an error.",
    ),
    configured(
        "notify-keyspace-events acllog-max-len slowlog-log-slower-than slowlog-max-len latency-monitor-threshold",
        "As in Redis, but a greater length than `CONFIG SET` accepts is lowered, and a class of events that Kvorum lacks is an error.",
    ),
    configured(
        "client-output-buffer-limit client-query-buffer-limit proto-max-bulk-len",
        "As in Redis, within the size limits of Kvorum, but `proto-max-bulk-len` limits only arguments. Normal clients have no \
         soft limit, and the hard one disconnects only those that [stop \
         reading](../reference/limits.md#pipelines-and-slow-clients).",
    ),
    translated("enable-debug-command", "debug_commands", "`local` counts as `no`."),
    translated("loglevel", "log", "`nothing` still logs errors."),
    translated(
        "include logfile pidfile daemonize supervised",
        "",
        "As in Redis, but the only wildcard of `include` is one `*` in the file name, its directory must exist, the default log goes to standard error, `pidfile` has no default, and only systemd is notified.",
    ),
    refused(
        "replicaof slaveof",
        "no one",
        "Kvorum cannot be a replica of Redis. `kvorum migrate` copies a running Redis.",
    ),
    refused(
        "cluster-enabled",
        "no",
        "Form a cluster with `kvorum --peers`; `--resp-cluster` serves the clients of Redis Cluster.",
    ),
    refused(
        "min-replicas-to-write min-slaves-to-write",
        "0",
        "Form a cluster with `kvorum --peers`, in which a majority stores each write.",
    ),
    refused("sentinel", "no", "A cluster needs no sentinels; `kvorum --sentinel` serves their clients."),
    refused("loadmodule", "", "Kvorum has no modules."),
    refused(
        "rename-command",
        "",
        "Deny the command with an ACL rule, as in `user default on >PASSWORD ~* &* +@all -flushall`.",
    ),
    refused("acl-pubsub-default", "resetchannels", "Add the rule `&*` to the users who need all channels."),
    refused(
        "unixsocketgroup",
        "",
        "Put the socket into a directory of that group, with the setgid bit, and set `unixsocketperm 770`.",
    ),
    refused("tls-ca-cert-dir", "", "Put these certificates into the file named by `tls-ca-cert-file`."),
    refused("tls-key-file-pass", "", "The key must not be encrypted."),
    refused("tls-ciphers tls-ciphersuites", "", "The ciphers cannot be chosen."),
    refused("tls-protocols", "TLSv1.2 TLSv1.3", "TLS 1.2 and 1.3 are always accepted, and no other version."),
    refused("socket-mark-id rdma-port", "0", "Kvorum has only ordinary TCP and Unix sockets."),
    refused("import-mode", "no", "`NAMESPACE SET 0 expiry held` suspends expiry during an import."),
    ignored(
        "repl-* replica-* slave-* masterauth masteruser primaryauth primaryuser min-replicas-max-lag min-slaves-max-lag \
         dual-channel-replication-enabled propagation-error-behavior shutdown-timeout cluster-* slot-migration-* \
         availability-zone bind-source-addr tls-replication tls-cluster tls-client-*",
        "Kvorum uses neither the replication nor the cluster mode of Redis.",
    ),
    ignored(
        "aof-* auto-aof-* no-appendfsync-on-rewrite rdb-* rdbchecksum rdbcompression stop-writes-on-bgsave-error \
         sanitize-dump-payload",
        "The store is the log, so a failed snapshot loses no write. Kvorum checks what it loads, and writes snapshots with a checksum and without compression.",
    ),
    ignored(
        "hash-* list-* set-max-* zset-* stream-* hll-* array-* vset-* active-* activedefrag activerehashing lazyfree-* \
         lfu-* maxmemory-samples maxmemory-eviction-tenacity jemalloc-bg-thread disable-thp hz dynamic-hz io-threads* \
         lookahead prefetch-batch-max-size server-cpulist server_cpulist bio-cpulist bio_cpulist bgsave-cpulist \
         bgsave_cpulist aof_rewrite_cpulist oom-score-adj* locale-collate lua-replicate-commands extended-redis-compatibility",
        "These tune the data structures and the process of Redis.",
    ),
    ignored(
        "tcp-backlog tcp-keepalive max-new-* mptcp rdma-* tls-session-* tls-dh-params-file tls-prefer-server-ciphers \
         tls-auto-reload-interval",
        "The network options are fixed, and changed certificates are reloaded automatically.",
    ),
    ignored(
        "maxmemory-clients tracking-table-max-keys",
        "The memory budget limits the memory of clients, and the table of tracked keys has a fixed limit.",
    ),
    ignored(
        "lua-time-limit busy-reply-threshold",
        "A long script can delay other writes, but normally does not block the server. `max-script-time` aborts it, though sorting or compiling can delay that.",
    ),
    ignored(
        "enable-protected-configs enable-module-command",
        "Clients can neither change `dir` nor load modules.",
    ),
    ignored(
        "syslog-* log-timestamp-format always-show-logo set-proc-title proc-title-template crash-* ignore-warnings \
         hide-user-data-from-log commandlog-* slowlog-entry-* latency-tracking* key-memory-histograms",
        "Kvorum has its own log and statistics.",
    ),
];

/// Returns the row of a directive, whose name must be in lower case.
pub(crate) fn row_of(name: &str) -> Option<&'static Row> {
    let matches =
        |pattern: &str| pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start));
    DIRECTIVES.iter().find(|row| row.names.split(' ').any(matches))
}

/// Returns whether a text that is not valid TOML begins like a `redis.conf`.
pub(super) fn is_redis_conf(text: &str) -> bool {
    let first_line = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    let directive = first_line.and_then(|line| line.split_once(char::is_whitespace));
    directive.is_some_and(|(name, rest)| row_of(name).is_some() && !rest.trim_start().starts_with('='))
}
