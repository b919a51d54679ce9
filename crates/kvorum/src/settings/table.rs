//! The single definition of every setting.

use super::bounds::{CLIENTS_MAX, MEMORY_BYTES_MAX, THREADS_MAX, TIMEOUT_SECONDS_MAX};
use super::machine_memory::MEMORY_BYTES_MIN;
use super::parse::{
    address, audit_target, bytes_from, count, durability, duration, host, name_field, optional, path,
    permissions, port_pairs, required, show_bytes, show_durability, show_name_field, show_port_pairs,
    show_required, show_yes_no, shown, yes_no,
};
use super::rates;
use super::{Setting, backup, cluster, sentinel};
use crate::log::Format as LogFormat;
use kvorum_node::version::{NEWEST, OLDEST};
use kvorum_node::{DATABASES_MAX, SHARDS_MAX, STRONG_NAMESPACES};
use kvorum_server::{AuditTarget, ConsoleAccess, LogLevel};

/// All settings, in the order in which they are shown.
pub(crate) const TABLE: &[Setting] = &[
    Setting {
        name: "data",
        value: "DIR",
        default: "./kvorum-data",
        help: "Data directory; created if missing.",
        set: |settings, text| path(text).map(|path| settings.data = path),
        get: |settings| settings.data.display().to_string(),
        quoted: true,
    },
    Setting {
        name: "wal_dir",
        value: "DIR",
        default: "",
        help: "Directory of the write-ahead log, to place it on a separate device. If unset, the log is stored in the data directory.",
        set: |settings, text| optional(text, path).map(|path| settings.wal_dir = path),
        get: |settings| settings.wal_dir.as_ref().map_or_else(String::new, |path| path.display().to_string()),
        quoted: true,
    },
    Setting {
        name: "resp",
        value: "ADDR",
        default: "127.0.0.1:6379",
        help: "Listen address for the Redis protocol. Port 0 selects any free port, which is printed at startup.",
        set: |settings, text| address(text).map(|address| settings.resp = address),
        get: |settings| settings.resp.clone(),
        quoted: true,
    },
    Setting {
        name: "unix_socket",
        value: "FILE",
        default: "",
        help: "Unix socket on which the node also serves the Redis protocol, without TLS. If unset, this listener is disabled.",
        set: |settings, text| optional(text, path).map(|path| settings.unix_socket = path),
        get: |settings| shown(settings.unix_socket.as_ref()),
        quoted: true,
    },
    Setting {
        name: "unix_socket_permissions",
        value: "MODE",
        default: "700",
        help: "Permissions of `unix_socket` in octal. Clients need write permission.",
        set: |settings, text| permissions(text).map(|mode| settings.unix_socket_permissions = mode),
        get: |settings| format!("{:o}", settings.unix_socket_permissions),
        quoted: true,
    },
    Setting {
        name: "http",
        value: "ADDR|off",
        default: "127.0.0.1:8379",
        help: "Listen address for HTTP (entities, JSON, health, metrics), or `off`.",
        set: |settings, text| {
            settings.http = if matches!(text, "off" | "no" | "false") { None } else { Some(address(text)?) };
            Ok(())
        },
        get: |settings| settings.http.clone().unwrap_or_else(|| String::from("off")),
        quoted: true,
    },
    Setting {
        name: "resp_cluster",
        value: "ADDR",
        default: "",
        help: "Listen address for Redis Cluster clients, which route keys to nodes themselves (CLUSTER SLOTS, MOVED). If unset, this listener is\n\
               disabled; every node still serves all keys at `resp`.",
        set: |settings, text| optional(text, address).map(|address| settings.resp_cluster = address),
        get: |settings| settings.resp_cluster.clone().unwrap_or_default(),
        quoted: true,
    },
    Setting {
        name: "resp_replica",
        value: "ADDR",
        default: "",
        help: "Listen address at which the node reports the role of a replica, and otherwise behaves as at `resp`. Sentinels list replicas by it in\n\
               place of `resp`, for clients that check the role of a replica. If unset, this listener is disabled.",
        set: |settings, text| optional(text, address).map(|address| settings.resp_replica = address),
        get: |settings| settings.resp_replica.clone().unwrap_or_default(),
        quoted: true,
    },
    sentinel::ADDRESS,
    sentinel::NAME,
    sentinel::MASTERS,
    sentinel::AUTH,
    Setting {
        name: "advertise",
        value: "HOST",
        default: "",
        help: "Host name or IP address at which clients reach this node, and other nodes too unless `peers` lists it. If unset, the listen\n\
               addresses are used; a node of a cluster that listens on all addresses then needs an entry in `peers`.",
        set: |settings, text| optional(text, host).map(|host| settings.advertise = host),
        get: |settings| settings.advertise.clone().unwrap_or_default(),
        quoted: true,
    },
    Setting {
        name: "advertise_ports",
        value: "PORT=PORT,…",
        default: "",
        help: "Ports at which others reach the listening ports, if a NAT or a container runtime translates them: `6379=16379,26379=36379`.",
        set: |settings, text| port_pairs(text).map(|pairs| settings.advertise_ports = pairs),
        get: |settings| show_port_pairs(&settings.advertise_ports),
        quoted: true,
    },
    Setting {
        name: "durability",
        value: "CLASS",
        default: "synced",
        help: "Default durability of acknowledged writes. `synced` survives a power failure. `written` survives a killed process, but a power failure may\n\
               lose the last second of writes. `buffered` survives neither. In a cluster of several nodes, strong namespaces always sync.",
        set: |settings, text| durability(text).map(|class| settings.durability = class),
        get: |settings| show_durability(settings.durability),
        quoted: true,
    },
    Setting {
        name: "memory",
        value: "SIZE|auto",
        default: "auto",
        help: "Memory budget of the process, normally kept to within 10% for budgets of 128MiB or more. `auto` uses a quarter of the memory that the\n\
               machine and the control group allow, raised to 256MiB or to two thirds of that limit, whichever is less;\n\
               set it explicitly if several nodes share a machine. A quarter goes to\n\
               write buffers, a sixteenth to log buffers, and 104MiB (at most three eighths) to the program and background work, plus 16MiB\n\
               for each background job beyond two. The rest goes to caches and filters, which shrink to make room for data in use by\n\
               clients.",
        set: |settings, text| {
            let bytes = if text == "auto" { None } else { Some(bytes_from(text, MEMORY_BYTES_MIN)?) };
            settings.memory = bytes.map(|bytes| bytes.min(MEMORY_BYTES_MAX));
            Ok(())
        },
        get: |settings| settings.memory.map_or_else(|| String::from("auto"), show_bytes),
        quoted: true,
    },
    Setting {
        name: "max_value",
        value: "SIZE",
        default: "",
        help: "Maximum value size for the Redis protocol and HTTP; at most an eighth of `memory`, and in a cluster at most 61MiB.\n\
               If unset, an eighth of `memory`, capped at 512MiB.",
        set: |settings, text| {
            optional(text, |text| bytes_from(text, 1)).map(|bytes| settings.max_value_bytes = bytes)
        },
        get: |settings| settings.max_value_bytes.map_or_else(String::new, show_bytes),
        quoted: true,
    },
    Setting {
        name: "max_script_time",
        value: "MILLISECONDS",
        default: "",
        help: "CPU time after which a script or function is aborted without changes; sorting or compiling can exceed it. If unset, a minute, but as little as 3 seconds for a script that\n\
               would delay others or waste disk space.",
        set: |settings, text| {
            optional(text, |text| duration(text, "ms", 10, 3_600_000))
                .map(|ms| settings.max_script_time_ms = ms)
        },
        get: |settings| settings.max_script_time_ms.map_or_else(String::new, |ms| ms.to_string()),
        quoted: false,
    },
    Setting {
        name: "background_rate",
        value: "SIZE",
        default: "0",
        help: "Maximum bytes per second that flushes and compactions read and write; 0 means no limit. Flushes count towards the limit but are\n\
               never throttled. Compactions are throttled unless they are urgent, as when writes are about to slow down or the disk is nearly full.",
        set: |settings, text| bytes_from(text, 0).map(|bytes| settings.background_bytes_per_second = bytes),
        get: |settings| show_bytes(settings.background_bytes_per_second),
        quoted: true,
    },
    rates::SCRUB,
    rates::TRANSFER,
    rates::BACKUP,
    rates::VERIFY,
    Setting {
        name: "wal_retention",
        value: "needed|all",
        default: "needed",
        help: "Retention of the write-ahead log. With `all` from the first start, the data directory can be rebuilt from the log, except for\n\
               data that was restored, salvaged, rebuilt, or loaded from the files of Redis at startup, and files that a replica received while catching up.",
        set: |settings, text| {
            settings.keep_whole_wal = match text {
                "needed" => false,
                "all" => true,
                _ => return Err(String::from("needed or all")),
            };
            Ok(())
        },
        get: |settings| String::from(if settings.keep_whole_wal { "all" } else { "needed" }),
        quoted: true,
    },
    Setting {
        name: "requirepass",
        value: "SECRET",
        default: "",
        help: "Password of the user `default` for RESP (AUTH) and HTTP (Basic or Bearer). A new value applies to the whole cluster.\n\
               Other users of the machine can see command-line flags, so prefer `requirepass_file`, the settings file or the environment.",
        set: |settings, text| {
            settings.requirepass = (!text.is_empty()).then(|| text.to_owned());
            Ok(())
        },
        get: |settings| settings.requirepass.clone().unwrap_or_default(),
        quoted: true,
    },
    Setting {
        name: "requirepass_file",
        value: "FILE",
        default: "",
        help: "File whose only line is the password, as an alternative to `requirepass`. SIGHUP reads it again.",
        set: |settings, text| optional(text, path).map(|path| settings.requirepass_file = path),
        get: |settings| shown(settings.requirepass_file.as_ref()),
        quoted: true,
    },
    Setting {
        name: "users_file",
        value: "FILE",
        default: "",
        help: "ACL file with users and their permissions, in the Redis format. A start and SIGHUP apply it if it has changed, and ACL LOAD\n\
               replaces all users with it. ACL SAVE writes it.",
        set: |settings, text| optional(text, path).map(|path| settings.users_file = path),
        get: |settings| shown(settings.users_file.as_ref()),
        quoted: true,
    },
    Setting {
        name: "reset_default_user",
        value: "yes|no",
        default: "no",
        help: "Restore all permissions of the user `default` at this start, and set its password to `requirepass`. In a cluster, it needs\n\
               that setting. For administrators who are locked out.",
        set: |settings, text| yes_no(text).map(|flag| settings.reset_default_user = flag),
        get: |settings| show_yes_no(settings.reset_default_user),
        quoted: true,
    },
    Setting {
        name: "audit",
        value: "FILE|log|off",
        default: "log",
        help: "Destination of the audit log, which records logins, commands denied by ACL rules and administrative changes as JSON lines. `log` writes them\n\
               to the normal log, at the level `info`, which summarizes frequent logins and denials. SIGHUP reopens the file.",
        set: |settings, text| audit_target(text).map(|target| settings.audit = target),
        get: |settings| match &settings.audit {
            AuditTarget::Log => String::from("log"),
            AuditTarget::Off => String::from("off"),
            AuditTarget::File(file) => file.display().to_string(),
        },
        quoted: true,
    },
    Setting {
        name: "server",
        value: "URL",
        default: "",
        help: "For subcommands: the node to connect to, as HOST[:PORT] of the Redis protocol or redis[s]://[USER:PASSWORD@]HOST[:PORT].\n\
               A subcommand that uses HTTP asks the node for that port.",
        set: |settings, text| optional(text, |url| Ok(url.to_owned())).map(|url| settings.server = url),
        get: |settings| settings.server.clone().unwrap_or_default(),
        quoted: true,
    },
    Setting {
        name: "user",
        value: "NAME",
        default: "",
        help: "User name with which subcommands log in to a node; the password is `requirepass`. If unset, `default` or the user of the client\n\
               certificate is used. A login in `server` takes precedence, but `kvorum cli` prefers --user and REDISCLI_AUTH.",
        set: |settings, text| optional(text, |text| Ok(text.to_owned())).map(|user| settings.user = user),
        get: |settings| settings.user.clone().unwrap_or_default(),
        quoted: true,
    },
    Setting {
        name: "protected_mode",
        value: "yes|no",
        default: "yes",
        help: "Refuse clients that do not come from a loopback address or the Unix socket while the user `default` needs no password.",
        set: |settings, text| yes_no(text).map(|flag| settings.protected_mode = flag),
        get: |settings| show_yes_no(settings.protected_mode),
        quoted: true,
    },
    Setting {
        name: "debug_commands",
        value: "yes|no",
        default: "no",
        help: "For tests only. Enable the DEBUG command.",
        set: |settings, text| yes_no(text).map(|flag| settings.debug_commands = flag),
        get: |settings| show_yes_no(settings.debug_commands),
        quoted: true,
    },
    Setting {
        name: "stress",
        value: "yes|no",
        default: "no",
        help: "For tests only. Exercises rare code paths with tiny write buffers, short grace periods, and frequent sweeps, scrubs and snapshots.",
        set: |settings, text| yes_no(text).map(|flag| settings.stress = flag),
        get: |settings| show_yes_no(settings.stress),
        quoted: true,
    },
    Setting {
        name: "threshold_seed",
        value: "NUMBER",
        default: "0",
        help: "For tests only. Unless it is 0, draws budgets, page sizes and packing limits for commands from this seed, many of them tiny.",
        set: |settings, text| count(text, 0, usize::MAX).map(|seed| settings.threshold_seed = seed),
        get: |settings| settings.threshold_seed.to_string(),
        quoted: false,
    },
    Setting {
        name: "eager_planner",
        value: "yes|no",
        default: "no",
        help: "For tests only. Treats 200 commands a second as a fully busy node, and splits and merges replica groups within seconds.",
        set: |settings, text| yes_no(text).map(|flag| settings.eager_planner = flag),
        get: |settings| show_yes_no(settings.eager_planner),
        quoted: true,
    },
    Setting {
        name: "tls_certificate",
        value: "FILE",
        default: "",
        help: "Certificate presented to clients (PEM), including any intermediate certificates. Enables TLS for RESP and HTTP on the same ports.",
        set: |settings, text| optional(text, path).map(|path| settings.tls_certificate = path),
        get: |settings| shown(settings.tls_certificate.as_ref()),
        quoted: true,
    },
    Setting {
        name: "tls_key",
        value: "FILE",
        default: "",
        help: "Private key of `tls_certificate` (PEM).",
        set: |settings, text| optional(text, path).map(|path| settings.tls_key = path),
        get: |settings| shown(settings.tls_key.as_ref()),
        quoted: true,
    },
    Setting {
        name: "tls",
        value: "required|optional",
        default: "",
        help: "Whether TCP clients must use TLS. `optional` also accepts unencrypted connections, for use while clients migrate. If unset, TLS is\n\
               required when a certificate is configured.",
        set: |settings, text| optional(text, required).map(|required| settings.tls_required = required),
        get: |settings| show_required(settings.tls_required),
        quoted: true,
    },
    Setting {
        name: "tls_authority",
        value: "FILE",
        default: "",
        help: "Trusted CA certificates (PEM). A server uses them to verify client certificates; subcommands use them to verify the certificate of\n\
               the node, except that `kvorum ready` verifies none over HTTP.",
        set: |settings, text| optional(text, path).map(|path| settings.tls_authority = path),
        get: |settings| shown(settings.tls_authority.as_ref()),
        quoted: true,
    },
    super::client::SERVER_NAME,
    super::client::SKIP_VERIFY,
    Setting {
        name: "tls_clients",
        value: "required|optional",
        default: "",
        help: "Whether TLS clients must present a certificate. If unset, one is required when `tls_authority` is set. HTTP health checks never need\n\
               one.",
        set: |settings, text| {
            optional(text, required).map(|required| settings.tls_clients_required = required)
        },
        get: |settings| show_required(settings.tls_clients_required),
        quoted: true,
    },
    Setting {
        name: "tls_user",
        value: "off|cn|uri|dns",
        default: "off",
        help: "Log clients in as the user named in their certificate: by its common name, or by a subject alternative name of type URI or DNS. If the\n\
               certificate names no enabled user, the client must authenticate, even if `default` needs no password.",
        set: |settings, text| name_field(text).map(|field| settings.tls_user = field),
        get: |settings| show_name_field(settings.tls_user),
        quoted: true,
    },
    Setting {
        name: "threads",
        value: "N",
        default: "0",
        help: "Number of network threads. 0 starts one per core and activates as many as the load requires.",
        set: |settings, text| count(text, 0, THREADS_MAX).map(|threads| settings.threads = threads),
        get: |settings| settings.threads.to_string(),
        quoted: false,
    },
    Setting {
        name: "max_clients",
        value: "N",
        default: "10000",
        help: "Maximum number of concurrent connections, plus 16 more from the local machine; further connections are refused, except for HTTP\n\
               health checks and `/metrics`. The limit is lowered if the hard limit of open files (`ulimit -Hn`) is too small for both clients\n\
               and the store.",
        set: |settings, text| count(text, 1, CLIENTS_MAX).map(|clients| settings.max_clients = clients),
        get: |settings| settings.max_clients.to_string(),
        quoted: false,
    },
    Setting {
        name: "timeout",
        value: "SECONDS",
        default: "0",
        help: "Close Redis protocol connections that have been idle for this many seconds, or for a duration such as 5m; 0 disables the timeout.\n\
               Subscribers, monitors, Sentinel clients and blocked clients are exempt.",
        set: |settings, text| {
            duration(text, "s", 0, TIMEOUT_SECONDS_MAX).map(|seconds| settings.timeout_seconds = seconds)
        },
        get: |settings| settings.timeout_seconds.to_string(),
        quoted: false,
    },
    Setting {
        name: "http_hosts",
        value: "NAME,…",
        default: "",
        help: "Host names, besides localhost and IP addresses, by which HTTP clients without a password may address this server. Web pages that a\n\
               proxy serves under one of these names may write; if their URL has a port, also list NAME:PORT.",
        set: |settings, text| {
            let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
            settings.http_hosts = names.map(str::to_ascii_lowercase).collect();
            Ok(())
        },
        get: |settings| settings.http_hosts.join(","),
        quoted: true,
    },
    Setting {
        name: "console",
        value: "write|read|off",
        default: "write",
        help: "Access level of the web console served at `http`; `read` makes it read-only. Other HTTP clients are restricted only if they use\n\
               session tokens.",
        set: |settings, text| {
            let known = ConsoleAccess::ALL.into_iter().find(|access| access.word() == text);
            settings.console = known.ok_or("write, read or off")?;
            Ok(())
        },
        get: |settings| settings.console.word().to_owned(),
        quoted: true,
    },
    Setting {
        name: "entity_namespace",
        value: "NAME",
        default: "entity",
        help: "Name of the built-in available namespace, which /v0/entity uses. A cluster keeps the name with which it was created.",
        set: |settings, text| {
            if text.is_empty() || text.len() > 64 || text.bytes().all(|byte| byte.is_ascii_digit()) {
                return Err(String::from("a name of 1 to 64 bytes that is not a number"));
            }
            text.clone_into(&mut settings.entity_namespace);
            Ok(())
        },
        get: |settings| settings.entity_namespace.clone(),
        quoted: true,
    },
    Setting {
        name: "databases",
        value: "N",
        default: "16",
        help: "Number of numbered databases, from 16 to 256. The node creates the missing ones, in a cluster for all nodes, within the limit of\n\
               24,576 shards in total. A lower value removes none.",
        set: |settings, text| {
            count(text, STRONG_NAMESPACES.into(), DATABASES_MAX.into())
                .map(|count| settings.databases = count)
        },
        get: |settings| settings.databases.to_string(),
        quoted: false,
    },
    Setting {
        name: "database_shards",
        value: "N",
        default: "16",
        help: "Number of shards that a numbered database gets when it is created; use the same value on all nodes.\n\
               A database can be split into at most this many replica groups.",
        set: |settings, text| {
            count(text, 1, usize::from(SHARDS_MAX)).map(|shards| settings.database_shards = shards)
        },
        get: |settings| settings.database_shards.to_string(),
        quoted: false,
    },
    Setting {
        name: "initial_version",
        value: "N",
        default: "7",
        help: "Cluster version of a cluster or standalone node that starts without data. To be able to go back to release 0.5.0, choose 6.\n\
               A lower version is accepted only for a data directory that exists already.",
        set: |settings, text| {
            count(text, OLDEST.into(), NEWEST.into()).map(|version| settings.initial_version = version)
        },
        get: |settings| settings.initial_version.to_string(),
        quoted: false,
    },
    cluster::NAME,
    cluster::ZONE,
    cluster::PEER,
    cluster::PEERS,
    cluster::JOIN,
    cluster::REPLACE,
    cluster::SECRET_FILE,
    cluster::SECRET,
    cluster::PREVIOUS_SECRET_FILE,
    cluster::TLS,
    cluster::TLS_CERTIFICATE,
    cluster::TLS_KEY,
    cluster::TLS_AUTHORITY,
    cluster::MAX_CLOCK_SKEW,
    backup::TO,
    backup::EVERY,
    backup::KEEP,
    backup::VERIFY_EVERY,
    backup::ENDPOINT,
    backup::REGION,
    backup::CREDENTIALS_FILE,
    backup::ADDRESSING,
    backup::ROLE,
    backup::PROXY,
    backup::RETRY_FOR,
    backup::RECIPIENTS,
    backup::IDENTITY_FILE,
    backup::RESTORE_FROM,
    backup::RESTORE_TO,
    backup::RESTORE_DAMAGED,
    super::standby::USER,
    super::standby::PASSWORD_FILE,
    super::standby::TLS_AUTHORITY,
    Setting {
        name: "shutdown_delay",
        value: "SECONDS",
        default: "0",
        help: "Time for which the node keeps serving after SIGTERM or Ctrl-C while /readyz fails, so that load balancers can stop using it.",
        set: |settings, text| {
            duration(text, "s", 0, 3600).map(|seconds| settings.shutdown_delay_seconds = seconds)
        },
        get: |settings| settings.shutdown_delay_seconds.to_string(),
        quoted: false,
    },
    Setting {
        name: "log",
        value: "LEVEL",
        default: "info",
        help: "Level of the log on standard error: error, warn, info, verbose, debug (includes libraries) or trace. CONFIG SET loglevel changes\n\
               it at run time.",
        set: |settings, text| {
            settings.log = LogLevel::from_name(text).ok_or("error, warn, info, verbose, debug or trace")?;
            Ok(())
        },
        get: |settings| settings.log.word().to_owned(),
        quoted: true,
    },
    Setting {
        name: "log_format",
        value: "text|json",
        default: "text",
        help: "Format of the log: text, or one JSON object per line. With `kvorum serve`, this includes the startup message.",
        set: |settings, text| {
            let known = LogFormat::ALL.into_iter().find(|format| format.word() == text);
            settings.log_format = known.ok_or("text or json")?;
            Ok(())
        },
        get: |settings| settings.log_format.word().to_owned(),
        quoted: true,
    },
];
