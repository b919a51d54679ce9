//! Settings of the server: plain data.

use crate::acl::audit::AuditTarget;
use crate::base::save_rules::SaveRules;
use crate::observe::log_level::LogLevel;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// The access level of the web console. It does not affect other clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ConsoleAccess {
    /// The console is disabled.
    Off,
    /// The console is read-only.
    Read,
    /// The console can make changes once it is unlocked.
    #[default]
    Write,
}

impl ConsoleAccess {
    /// All access levels.
    pub const ALL: [ConsoleAccess; 3] = [ConsoleAccess::Write, ConsoleAccess::Read, ConsoleAccess::Off];

    /// Returns the name of the access level in the settings.
    pub fn word(self) -> &'static str {
        match self {
            ConsoleAccess::Off => "off",
            ConsoleAccess::Read => "read",
            ConsoleAccess::Write => "write",
        }
    }
}

/// What clients have changed since the start, for `CONFIG REWRITE`.
#[derive(Clone, Default)]
pub struct ChangedConfiguration {
    /// The settings that `CONFIG SET` has changed, under the names and in the notation of Redis.
    pub settings: BTreeMap<&'static str, String>,
    /// A line for each user, if the users are a part of the configuration and differ from it.
    pub users: Option<Vec<Vec<u8>>>,
}

/// Settings of the server.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ServerSettings {
    /// The settings of the program as it has last read them, without secrets.
    pub description: String,
    /// Address of the Redis protocol; port 0 takes any free one.
    pub resp: SocketAddr,
    /// Whether the server binds `resp` itself. Otherwise it only reports that address, and the program adds the listeners.
    pub listens_at_resp: bool,
    /// Whether `CONFIG SET maxmemory` and its policy apply to all numbered databases, instead of the selected namespace.
    pub limits_all_databases: bool,
    /// Whether the users are a part of the configuration, from which the program generates `users_file`, if there is one.
    /// `CONFIG REWRITE` then saves them, instead of `ACL SAVE`.
    pub has_users_in_configuration: bool,
    /// Whether the program discards the store when the server stops.
    pub is_store_temporary: bool,
    /// When the program replaces `dump.rdb`; `None` if it keeps no such file.
    pub save_rules: Option<SaveRules>,
    /// Whether the program keeps the append-only files of Redis; `None` if it cannot keep any.
    pub append_only: Option<bool>,
    /// Whether `appendfsync` was last set to `no`, which gives the same durability as `everysec`.
    pub(crate) is_appendfsync_no: bool,
    /// Address of the Redis protocol for cluster clients, which find the node of a key by
    /// themselves; `None`: no such listener.
    pub resp_cluster: Option<SocketAddr>,
    /// Address of the Redis protocol at which the node reports the role of a replica; `None`: no such listener.
    pub resp_replica: Option<SocketAddr>,
    /// Address of the Sentinel protocol; `None`: no such listener.
    pub sentinel: Option<SocketAddr>,
    /// An additional master name under which Sentinel clients find the namespace `0`.
    pub sentinel_name: String,
    /// Whether `SENTINEL MASTERS` lists all services, or only `sentinel_name`.
    pub sentinel_lists_all: bool,
    /// Whether Sentinel clients must authenticate as other clients do.
    pub sentinel_auth: bool,
    /// The host under which clients reach this node; `None`: the address of the listener.
    pub advertise: Option<String>,
    /// The port at which clients reach each listening port, where the two differ.
    pub advertise_ports: BTreeMap<u16, u16>,
    /// Address of HTTP; `None`: no HTTP.
    pub http: Option<SocketAddr>,
    /// The number of numbered databases that the server creates if they do not exist.
    pub databases: u16,
    /// Worker threads.
    pub threads: usize,
    /// Whether Redis protocol connections are concentrated on as few worker threads as the load requires.
    pub threads_follow_load: bool,
    /// The password of the user `default`, until `ACL` changes that user.
    pub requirepass: Option<String>,
    /// The number of changes of `requirepass` since the start.
    pub(crate) password_changes: u64,
    /// The ACL file, which is applied whenever it has changed.
    pub users_file: Option<PathBuf>,
    /// Whether each start replaces the stored users with those of `requirepass` and `users_file`, as in Redis.
    pub starts_with_configured_users: bool,
    /// Whether to reset the user `default` to full permissions and the password in these settings.
    pub reset_default_user: bool,
    /// Whether the store is a temporary copy, whose changes do not concern the operator.
    pub serves_temporary_copy: bool,
    /// Where the audit log is written.
    pub audit: AuditTarget,
    /// The maximum number of entries in `ACL LOG`.
    pub acl_log_entries_max: usize,
    /// Whether clients of other machines are refused while no password is set.
    pub protected_mode: bool,
    /// Limit for open connections of all protocols together.
    pub max_clients: usize,
    /// The number of connections for which the system provides file descriptors. `max_clients` cannot be set
    /// higher.
    pub clients_fitting: usize,
    /// Seconds after which an idle connection of the Redis protocol is closed; 0: never.
    pub timeout_seconds: u64,
    /// Longest argument of a command, in bytes; at most the longest value that the node accepts.
    pub bulk_bytes_max: u64,
    /// Limit in bytes for one incomplete command, beyond which the connection is closed, and for
    /// the queued commands of a transaction, beyond which the command is refused. At most a quarter
    /// of the node's memory.
    pub query_buffer_bytes_max: u64,
    /// Limit in bytes for the unexecuted input and unsent replies of one client. A client beyond it
    /// that reads none of its replies is disconnected. 0: a quarter of the node's memory, which is
    /// also the maximum.
    pub client_bytes_max: u64,
    /// Hard limit in bytes for the messages that wait for one subscriber, which is disconnected
    /// beyond it. 0: `client_bytes_max`.
    pub subscriber_bytes_max: u64,
    /// Soft limit in bytes for the messages that wait for one subscriber; 0: none.
    pub subscriber_soft_bytes_max: u64,
    /// Seconds for which the soft limit may be exceeded.
    pub subscriber_soft_seconds: u64,
    /// The minimum duration in milliseconds of commands recorded for `LATENCY`. 0 disables recording.
    pub latency_threshold_ms: u64,
    /// The minimum duration in microseconds of commands recorded in `SLOWLOG`. 0 records all commands; a
    /// negative value records none.
    pub slow_log_micros: i64,
    /// The maximum number of entries in `SLOWLOG`.
    pub slow_log_entries_max: usize,
    /// The log level. It takes effect only if the program has [registered a
    /// callback](crate::LiveSettings::log_with).
    pub log_level: LogLevel,
    /// Whether `DEBUG` is allowed.
    pub debug_commands: bool,
    /// The name of the program's memory allocator, for `INFO`.
    pub allocator: &'static str,
    /// Largest body of an HTTP request in bytes. The node's own limits may be lower: its longest
    /// value, or for JSON an eighth of its memory.
    pub http_body_bytes_max: u64,
    /// Host names besides `localhost` and IP addresses that HTTP requests may use while no password
    /// is set.
    pub http_hosts: Vec<String>,
    /// The access level of the web console.
    pub console: ConsoleAccess,
    /// The interval between two points of `/v1/status/history`, which keeps at most 720 points.
    pub history_step: Duration,
    /// The login with which this node reads the sources and standbys in other clusters.
    pub standby_credentials: kvorum_standby::Credentials,
    /// The highest values to which the size limits of these settings can be changed at run time. They depend
    /// on the node's own settings.
    pub(crate) highest: LimitCeilings,
}

/// Upper bounds for limits that can be changed while the server runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LimitCeilings {
    pub(crate) bulk_bytes: u64,
    pub(crate) query_buffer_bytes: u64,
}

impl ServerSettings {
    /// The longest `timeout`, as in Redis.
    pub const TIMEOUT_SECONDS_MAX: u64 = i32::MAX as u64;

    /// Returns the value of `appendonly`. Without files of Redis, the store's own log counts, unless it is discarded.
    pub(crate) fn is_append_only(&self) -> bool {
        self.append_only.unwrap_or(!self.is_store_temporary)
    }

    /// Returns the users file, unless the program generates it.
    pub(crate) fn editable_users_file(&self) -> Option<&PathBuf> {
        if self.has_users_in_configuration { None } else { self.users_file.as_ref() }
    }
}

impl Default for ServerSettings {
    fn default() -> Self {
        ServerSettings {
            description: String::new(),
            resp: (Ipv4Addr::LOCALHOST, 6379).into(),
            listens_at_resp: true,
            limits_all_databases: false,
            has_users_in_configuration: false,
            is_store_temporary: false,
            save_rules: None,
            append_only: None,
            is_appendfsync_no: false,
            resp_cluster: None,
            resp_replica: None,
            sentinel: None,
            sentinel_name: "mymaster".to_owned(),
            sentinel_lists_all: true,
            sentinel_auth: true,
            advertise: None,
            advertise_ports: BTreeMap::new(),
            http: Some((Ipv4Addr::LOCALHOST, 8379).into()),
            threads: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            databases: kvorum_node::STRONG_NAMESPACES,
            threads_follow_load: false,
            requirepass: None,
            password_changes: 0,
            users_file: None,
            starts_with_configured_users: false,
            reset_default_user: false,
            serves_temporary_copy: false,
            audit: AuditTarget::Log,
            acl_log_entries_max: 128,
            protected_mode: true,
            max_clients: 10_000,
            clients_fitting: usize::MAX,
            timeout_seconds: 0,
            bulk_bytes_max: 512 << 20,
            query_buffer_bytes_max: 1 << 30,
            client_bytes_max: 0,
            subscriber_bytes_max: 32 << 20,
            subscriber_soft_bytes_max: 8 << 20,
            subscriber_soft_seconds: 60,
            latency_threshold_ms: 0,
            slow_log_micros: 10_000,
            slow_log_entries_max: 128,
            log_level: LogLevel::default(),
            debug_commands: false,
            allocator: "libc",
            http_body_bytes_max: u64::MAX,
            http_hosts: Vec::new(),
            console: ConsoleAccess::default(),
            history_step: Duration::from_secs(5),
            standby_credentials: kvorum_standby::Credentials::default(),
            highest: LimitCeilings { bulk_bytes: u64::MAX, query_buffer_bytes: u64::MAX },
        }
    }
}

impl ServerSettings {
    /// Returns the host and the port at which clients reach a listener.
    pub(crate) fn advertised(&self, listener: SocketAddr) -> (String, u16) {
        let host = self.advertise.clone().unwrap_or_else(|| listener.ip().to_string());
        let port = self.advertise_ports.get(&listener.port()).copied().unwrap_or(listener.port());
        (host, port)
    }

    /// Returns whether a command with duration `took` is recorded for `SLOWLOG` or `LATENCY`.
    pub(crate) fn records_as_slow(&self, took: Duration) -> bool {
        let is_slow = |micros: u64| took >= Duration::from_micros(micros);
        u64::try_from(self.slow_log_micros).is_ok_and(is_slow)
            || (self.latency_threshold_ms > 0 && is_slow(self.latency_threshold_ms.saturating_mul(1000)))
    }
}
