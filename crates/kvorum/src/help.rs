//! The overview that `kvorum -h` prints, and the groups of the settings in `--help`.

pub(crate) const OVERVIEW: &str = "\
Kvorum is a distributed key-value database that speaks the Redis protocol and HTTP.

  kvorum                           Run a node that stores its data in ./kvorum-data
  kvorum cli SET greeting hello    Send it a command
  kvorum redis-server redis.conf   Run a node with the configuration and data of Redis
  kvorum playground                Try a temporary cluster of three nodes

Common options:
  --data DIR             Data directory [default: ./kvorum-data]
  --resp ADDR            Address of the Redis protocol [default: 127.0.0.1:6379]
  --http ADDR|off        Address of HTTP and the console [default: 127.0.0.1:8379]
  --memory SIZE          Memory budget [default: a quarter of the machine's]
  --requirepass SECRET   Password, without which only this machine can connect
  --config FILE          Settings file (TOML)

Subcommands:
  Running     serve, redis-server, playground, config, ready
  Data        cli, namespace, import, export, migrate, rewind
  Operating   cluster, backup, restore, check, standby, diagnose, bench
  Packaging   completions, man

`kvorum --help` lists all options, and `kvorum help SUBCOMMAND` explains a subcommand.";

/// The headings, each with the beginnings of the names of its settings.
const GROUPS: [(&str, &str); 8] = [
    ("Storage", "data wal_ durability memory max_value entity_namespace background_rate scrub_rate"),
    (
        "Clients",
        "resp unix_socket http sentinel advertise threads max_clients max_script_time timeout console shutdown_delay",
    ),
    ("Access", "requirepass users_file reset_default_user protected_mode tls"),
    (
        "Cluster",
        "name zone peer join replace cluster_ max_clock_skew initial_version transfer_rate verify_rate",
    ),
    ("Backups", "backup_ s3_ restore_"),
    ("Standbys", "standby_"),
    ("Logs", "log audit"),
    ("Options of subcommands", "server user"),
];

/// Returns the heading under which a setting is listed.
pub(crate) fn heading_of(setting: &str) -> Option<&'static str> {
    let group = GROUPS.iter().find(|(_, starts)| starts.split(' ').any(|start| setting.starts_with(start)));
    group.map(|(heading, _)| *heading)
}
