//! The single definition of every setting.

use super::Setting;
use super::parse::{
    address, bytes_from, count, durability, host, node_name, peers, required, show_bytes, show_durability,
    show_required, show_yes_no, yes_no,
};
use crate::log::Format as LogFormat;
use kvorum_node::SHARDS_MAX;
use kvorum_node::certificates::NameField;
use kvorum_server::{AuditTarget, ConsoleAccess, LogLevel};
use std::path::PathBuf;

/// Less memory than this leaves no room for write buffers beside the caches.
const MEMORY_BYTES_MIN: u64 = 16 << 20;
const THREADS_MAX: usize = 1024;
const CLIENTS_MAX: usize = 1_000_000;
const TIMEOUT_SECONDS_MAX: usize = 365 * 86_400;
const CLOCK_SKEW_MS_MAX: usize = 10_000;

/// All settings, in the order in which they are shown.
pub(crate) const TABLE: &[Setting] = &[
    Setting {
        name: "data",
        value: "DIR",
        default: "./kvorum-data",
        help: "Folder of the data; made if missing.",
        set: |settings, text| path(text).map(|path| settings.data = path),
        get: |settings| settings.data.display().to_string(),
        quoted: true,
    },
    Setting {
        name: "wal_dir",
        value: "DIR",
        default: "",
        help: "Folder of the write-ahead log, for a log on a device of its own. None: in the data folder.",
        set: |settings, text| optional(text, path).map(|path| settings.wal_dir = path),
        get: |settings| settings.wal_dir.as_ref().map_or_else(String::new, |path| path.display().to_string()),
        quoted: true,
    },
    Setting {
        name: "resp",
        value: "ADDR",
        default: "127.0.0.1:6379",
        help: "Address of the Redis protocol. Port 0: any free port; the start lines say which.",
        set: |settings, text| address(text).map(|address| settings.resp = address),
        get: |settings| settings.resp.clone(),
        quoted: true,
    },
    Setting {
        name: "http",
        value: "ADDR|off",
        default: "127.0.0.1:8379",
        help: "Address of HTTP (entities, JSON, health, metrics), or off.",
        set: |settings, text| {
            settings.http = if text == "off" || text == "no" { None } else { Some(address(text)?) };
            Ok(())
        },
        get: |settings| settings.http.clone().unwrap_or_else(|| String::from("off")),
        quoted: true,
    },
    Setting {
        name: "resp_cluster",
        value: "ADDR",
        default: "",
        help: "Address of the Redis protocol for cluster clients, which find the node of a key by themselves (CLUSTER SLOTS, MOVED).\n\
               None: no such door; any node takes any command at `resp` all the same.",
        set: |settings, text| optional(text, address).map(|address| settings.resp_cluster = address),
        get: |settings| settings.resp_cluster.clone().unwrap_or_default(),
        quoted: true,
    },
    Setting {
        name: "advertise",
        value: "HOST",
        default: "",
        help: "Name or address by which clients and other nodes reach this node. None: the addresses that it listens on.",
        set: |settings, text| optional(text, host).map(|host| settings.advertise = host),
        get: |settings| settings.advertise.clone().unwrap_or_default(),
        quoted: true,
    },
    Setting {
        name: "durability",
        value: "CLASS",
        default: "synced",
        help: "What an acknowledged write survives: `synced` power loss; `written` a killed process, and power loss but for the\n\
               last second; `buffered` neither.",
        set: |settings, text| durability(text).map(|class| settings.durability = class),
        get: |settings| show_durability(settings.durability),
        quoted: true,
    },
    Setting {
        name: "memory",
        value: "SIZE|auto",
        default: "auto",
        help: "Memory of the process, kept within a tenth from 128MiB on. auto: a quarter of what the machine and its control group allow, at\n\
               least 256MiB; several nodes on one machine should each have a part of their own. A quarter goes to write buffers, a sixteenth\n\
               to the log's, 104MiB (at most three eighths) to the program and work in the background, the rest to caches and filters, which\n\
               make room for what clients have in hand: at most a quarter of all.",
        set: |settings, text| {
            settings.memory = if text == "auto" { None } else { Some(bytes_from(text, MEMORY_BYTES_MIN)?) };
            Ok(())
        },
        get: |settings| settings.memory.map_or_else(|| String::from("auto"), show_bytes),
        quoted: true,
    },
    Setting {
        name: "max_value",
        value: "SIZE",
        default: "",
        help: "Largest value, over the Redis protocol and HTTP; at most an eighth of `memory`. None: that, at most 512MiB.",
        set: |settings, text| {
            optional(text, |text| bytes_from(text, 1)).map(|bytes| settings.max_value_bytes = bytes)
        },
        get: |settings| settings.max_value_bytes.map_or_else(String::new, show_bytes),
        quoted: true,
    },
    Setting {
        name: "background_rate",
        value: "SIZE",
        default: "0",
        help: "What flushes and compactions may read and write in a second; 0 for no limit. Flushes count and never wait; compactions wait,\n\
               but not when so much has piled up that writes would soon be slowed.",
        set: |settings, text| bytes_from(text, 0).map(|bytes| settings.background_bytes_per_second = bytes),
        get: |settings| show_bytes(settings.background_bytes_per_second),
        quoted: true,
    },
    Setting {
        name: "scrub_rate",
        value: "SIZE",
        default: "8MiB",
        help: "What the daily scrub, which compares all files with their checksums, may read in a second; 0 switches it off.",
        set: |settings, text| bytes_from(text, 0).map(|bytes| settings.scrub_bytes_per_second = bytes),
        get: |settings| show_bytes(settings.scrub_bytes_per_second),
        quoted: true,
    },
    Setting {
        name: "wal_retention",
        value: "needed|all",
        default: "needed",
        help: "`all` keeps the whole write-ahead log, from which an empty data folder can be rebuilt.",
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
        help: "Password of the user `default`, until an ACL command changes that user: for RESP (AUTH) and HTTP (Basic or Bearer). As a flag it is visible to other users of the machine: prefer\n\
               the file or the environment.",
        set: |settings, text| {
            settings.requirepass = (!text.is_empty()).then(|| text.to_owned());
            Ok(())
        },
        get: |settings| settings.requirepass.clone().unwrap_or_default(),
        quoted: true,
    },
    Setting {
        name: "users_file",
        value: "FILE",
        default: "",
        help: "ACL file with users and their rights, as Redis has it. Read at the first start, while there are no users yet; later by ACL LOAD.\n\
               ACL SAVE writes it.",
        set: |settings, text| optional(text, path).map(|path| settings.users_file = path),
        get: |settings| shown(settings.users_file.as_ref()),
        quoted: true,
    },
    Setting {
        name: "reset_default_user",
        value: "yes|no",
        default: "no",
        help: "At this start the user `default` gets back all rights, and the password of `requirepass`: for administrators who are locked out.",
        set: |settings, text| yes_no(text).map(|flag| settings.reset_default_user = flag),
        get: |settings| show_yes_no(settings.reset_default_user),
        quoted: true,
    },
    Setting {
        name: "audit",
        value: "FILE|log|off",
        default: "log",
        help: "Where the audit log is written, as JSON lines: logins, refused commands, changes by administrators. `log`: to the normal log.\n\
               SIGHUP opens the file again.",
        set: |settings, text| {
            settings.audit = match text {
                "log" => AuditTarget::Log,
                "off" => AuditTarget::Off,
                file => AuditTarget::File(path(file)?),
            };
            Ok(())
        },
        get: |settings| match &settings.audit {
            AuditTarget::Log => String::from("log"),
            AuditTarget::Off => String::from("off"),
            AuditTarget::File(file) => file.display().to_string(),
        },
        quoted: true,
    },
    Setting {
        name: "user",
        value: "NAME",
        default: "",
        help: "User that subcommands log in to a node as, with `requirepass` as the password. None: `default`.",
        set: |settings, text| optional(text, |text| Ok(text.to_owned())).map(|user| settings.user = user),
        get: |settings| settings.user.clone().unwrap_or_default(),
        quoted: true,
    },
    Setting {
        name: "protected_mode",
        value: "yes|no",
        default: "yes",
        help: "Without a password, refuse clients that do not come from this machine.",
        set: |settings, text| yes_no(text).map(|flag| settings.protected_mode = flag),
        get: |settings| show_yes_no(settings.protected_mode),
        quoted: true,
    },
    Setting {
        name: "debug_commands",
        value: "yes|no",
        default: "no",
        help: "Allow DEBUG, for tests.",
        set: |settings, text| yes_no(text).map(|flag| settings.debug_commands = flag),
        get: |settings| show_yes_no(settings.debug_commands),
        quoted: true,
    },
    Setting {
        name: "stress",
        value: "yes|no",
        default: "no",
        help: "For tests only: makes rare paths common, by tiny write buffers, short grace periods, and frequent sweeps, scrubs and snapshots.",
        set: |settings, text| yes_no(text).map(|flag| settings.stress = flag),
        get: |settings| show_yes_no(settings.stress),
        quoted: true,
    },
    Setting {
        name: "tls_certificate",
        value: "FILE",
        default: "",
        help: "Certificate for clients (PEM), with those between it and its authority: turns on TLS for RESP and HTTP, on the same ports.",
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
        help: "`optional` accepts connections without TLS, too, while clients migrate. None: required, once there is a certificate.",
        set: |settings, text| optional(text, required).map(|required| settings.tls_required = required),
        get: |settings| show_required(settings.tls_required),
        quoted: true,
    },
    Setting {
        name: "tls_authority",
        value: "FILE",
        default: "",
        help: "Certificates of authorities (PEM). A server takes the certificates that they have signed from its clients; subcommands that ask\n\
               a node trust it if they have signed its certificate.",
        set: |settings, text| optional(text, path).map(|path| settings.tls_authority = path),
        get: |settings| shown(settings.tls_authority.as_ref()),
        quoted: true,
    },
    Setting {
        name: "tls_clients",
        value: "required|optional",
        default: "",
        help: "Whether clients must show a certificate. None: required, once there is an authority. Health checks over HTTP need none.",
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
        help: "Logs clients in as the user whom their certificate names: by its common name, or by an alternative name that is a URI or a host name.\n\
               A client whose certificate names no user is not logged in.",
        set: |settings, text| {
            settings.tls_user = match text {
                "off" => None,
                "cn" => Some(NameField::CommonName),
                "uri" => Some(NameField::Uri),
                "dns" => Some(NameField::Dns),
                _ => return Err(String::from("off, cn, uri or dns")),
            };
            Ok(())
        },
        get: |settings| {
            String::from(match settings.tls_user {
                None => "off",
                Some(NameField::CommonName) => "cn",
                Some(NameField::Uri) => "uri",
                Some(NameField::Dns) => "dns",
            })
        },
        quoted: true,
    },
    Setting {
        name: "threads",
        value: "N",
        default: "0",
        help: "Network threads. 0: one for each core, of which as many are active as the load needs.",
        set: |settings, text| count(text, 0, THREADS_MAX).map(|threads| settings.threads = threads),
        get: |settings| settings.threads.to_string(),
        quoted: false,
    },
    Setting {
        name: "max_clients",
        value: "N",
        default: "10000",
        help: "Connections served at one time, and 16 more from the same machine; further ones are refused with an error. Fewer if the system gives the process too few\n\
               open files (`ulimit -n`), of which the store needs some.",
        set: |settings, text| count(text, 1, CLIENTS_MAX).map(|clients| settings.max_clients = clients),
        get: |settings| settings.max_clients.to_string(),
        quoted: false,
    },
    Setting {
        name: "timeout",
        value: "SECONDS",
        default: "0",
        help: "Idle connections of the Redis protocol are closed after this time. 0: never.",
        set: |settings, text| {
            count(text, 0, TIMEOUT_SECONDS_MAX).map(|seconds| settings.timeout_seconds = seconds)
        },
        get: |settings| settings.timeout_seconds.to_string(),
        quoted: false,
    },
    Setting {
        name: "http_hosts",
        value: "NAME,…",
        default: "",
        help: "Names besides localhost and plain addresses that HTTP clients without a password may call this server by. Pages that a\n\
               proxy serves under one of them may write.",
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
        help: "What the web console at `http` may do: `read` shows only. Other clients of HTTP are not bound by it.",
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
        help: "Name of the available namespace that /v0/entity speaks to.",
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
        name: "database_shards",
        value: "N",
        default: "16",
        help: "Shards of each numbered database of a new cluster, or of a new node without one: give it to all nodes that found the cluster. With 1, all keys\n\
               of a database have one leader, and commands, transactions and scripts take any of them together, as job queues need. Later:\n\
               NAMESPACE CREATE 5 shards 1.",
        set: |settings, text| {
            count(text, 1, usize::from(SHARDS_MAX)).map(|shards| settings.database_shards = shards)
        },
        get: |settings| settings.database_shards.to_string(),
        quoted: false,
    },
    Setting {
        name: "name",
        value: "NAME",
        default: "",
        help: "Name of this node in its cluster. None: that of its address in `peers`, else the machine's with the peer port. A new, empty\n\
               node under the name and at the peer address of one that is gone takes its place; see also `replace`.",
        set: |settings, text| optional(text, node_name).map(|name| settings.name = name),
        get: |settings| settings.name.clone().unwrap_or_default(),
        quoted: true,
    },
    Setting {
        name: "zone",
        value: "NAME",
        default: "",
        help: "Failure domain of this node, such as a rack or an availability zone. Replicas and voters are spread over the zones.",
        set: |settings, text| optional(text, node_name).map(|zone| settings.zone = zone),
        get: |settings| settings.zone.clone().unwrap_or_default(),
        quoted: true,
    },
    Setting {
        name: "peer",
        value: "ADDR",
        default: "",
        help: "Address for the other nodes of a cluster: makes this node one of a cluster. None: the one of `name` in `peers`, else\n\
               127.0.0.1:7379 with `join`; without any of them the node is alone.",
        set: |settings, text| optional(text, address).map(|address| settings.peer = address),
        get: |settings| settings.peer.clone().unwrap_or_default(),
        quoted: true,
    },
    Setting {
        name: "peers",
        value: "NAME=ADDR,…",
        default: "",
        help: "All nodes of a new cluster, this one among them; each is started with the same list. Once the cluster is there, it knows\n\
               its nodes by itself; then these are places where nodes are looked for that are silent.",
        set: |settings, text| peers(text).map(|peers| settings.peers = peers),
        get: |settings| {
            let each = settings.peers.iter().map(|(name, address)| format!("{name}={address}"));
            each.collect::<Vec<_>>().join(",")
        },
        quoted: true,
    },
    Setting {
        name: "join",
        value: "ADDR",
        default: "",
        help: "Peer address of any node of a running cluster, which this node, being empty, joins.",
        set: |settings, text| optional(text, address).map(|address| settings.join = address),
        get: |settings| settings.join.clone().unwrap_or_default(),
        quoted: true,
    },
    Setting {
        name: "replace",
        value: "yes|no",
        default: "no",
        help: "This node takes the place of another one that is gone for good, at once: as an empty node with `join`, of the node of its name at\n\
               another address; with a copied data folder, of the node that it was copied from. Else that takes ten minutes of silence.",
        set: |settings, text| yes_no(text).map(|flag| settings.replace = flag),
        get: |settings| show_yes_no(settings.replace),
        quoted: true,
    },
    Setting {
        name: "cluster_secret_file",
        value: "FILE",
        default: "",
        help: "File with the secret that all nodes of the cluster have, of at least 16 bytes. None: any client that reaches the peer port can read\n\
               and change everything.",
        set: |settings, text| optional(text, path).map(|path| settings.cluster_secret_file = path),
        get: |settings| shown(settings.cluster_secret_file.as_ref()),
        quoted: true,
    },
    Setting {
        name: "cluster_tls_certificate",
        value: "FILE",
        default: "",
        help: "Certificate of this node for mutual TLS between nodes (PEM), with those between it and the authority; good for the host in its\n\
               peer address. With the key and the authority, or none of them.",
        set: |settings, text| optional(text, path).map(|path| settings.cluster_tls_certificate = path),
        get: |settings| shown(settings.cluster_tls_certificate.as_ref()),
        quoted: true,
    },
    Setting {
        name: "cluster_tls_key",
        value: "FILE",
        default: "",
        help: "Private key of `cluster_tls_certificate` (PEM).",
        set: |settings, text| optional(text, path).map(|path| settings.cluster_tls_key = path),
        get: |settings| shown(settings.cluster_tls_key.as_ref()),
        quoted: true,
    },
    Setting {
        name: "cluster_tls_authority",
        value: "FILE",
        default: "",
        help: "Certificate of the authority that signed those of all nodes (PEM).",
        set: |settings, text| optional(text, path).map(|path| settings.cluster_tls_authority = path),
        get: |settings| shown(settings.cluster_tls_authority.as_ref()),
        quoted: true,
    },
    Setting {
        name: "max_clock_skew",
        value: "MILLISECONDS",
        default: "500",
        help: "By how much the clocks of a cluster's nodes may differ, beyond the time of a round trip. A node whose clock differs more from\n\
               those of most nodes leads nothing until the clock is set right. The same on all nodes.",
        set: |settings, text| count(text, 10, CLOCK_SKEW_MS_MAX).map(|ms| settings.max_clock_skew_ms = ms),
        get: |settings| settings.max_clock_skew_ms.to_string(),
        quoted: false,
    },
    Setting {
        name: "log",
        value: "LEVEL",
        default: "info",
        help: "What is logged on standard error: error, warn, info, verbose, debug (libraries, too) or trace. CONFIG SET loglevel changes it.",
        set: |settings, text| {
            let known = LogLevel::ALL.into_iter().find(|level| level.word() == text);
            settings.log = known.ok_or("error, warn, info, verbose, debug or trace")?;
            Ok(())
        },
        get: |settings| settings.log.word().to_owned(),
        quoted: true,
    },
    Setting {
        name: "log_format",
        value: "text|json",
        default: "text",
        help: "How the log is written: as text, or with a JSON object in each line, the start lines among them.",
        set: |settings, text| {
            let known = LogFormat::ALL.into_iter().find(|format| format.word() == text);
            settings.log_format = known.ok_or("text or json")?;
            Ok(())
        },
        get: |settings| settings.log_format.word().to_owned(),
        quoted: true,
    },
];

fn path(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() { Err(String::from("a folder")) } else { Ok(PathBuf::from(text)) }
}

fn shown(path: Option<&PathBuf>) -> String {
    path.map_or_else(String::new, |path| path.display().to_string())
}

fn optional<T>(text: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Option<T>, String> {
    if text.is_empty() { Ok(None) } else { parse(text).map(Some) }
}
