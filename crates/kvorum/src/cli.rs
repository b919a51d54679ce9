//! The command line. Its flags are generated from the table of settings.

use crate::backup::{
    BUCKET_SETTINGS, READING_SETTINGS, at_flag, backup_command, namespace_settings, restore_command,
};
use crate::bench;
use crate::help;
use crate::maintenance::Maintenance;
use crate::namespaces::Action;
use crate::nodes::NodeCommand;
use crate::playground::NODES_MAX;
use crate::prompt;
use crate::settings::client::CONNECTION_SETTINGS;
use crate::settings::{CONFIG_VARIABLE, Sources, TABLE, redis_advice};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, value_parser};
use clap_complete::Shell;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::time::Duration;

/// The subcommand to execute.
pub(crate) enum Command {
    /// Run a node.
    Serve(Sources),
    /// Run a node with the arguments of `redis-server` or `valkey-server`.
    RedisServer { arguments: Vec<String>, is_valkey: bool },
    /// Print a help text or a version.
    Print(String),
    /// Show the effective settings.
    PrintConfig(Sources),
    /// Take a backup of a running node.
    Backup { sources: Sources, matches: Box<ArgMatches> },
    /// Create a store from a backup.
    Restore { sources: Sources, matches: Box<ArgMatches> },
    /// Look for damage in a closed store or a backup.
    Check { sources: Sources, dir: PathBuf, at_ms: Option<u64>, saving: Option<RecoveryMode> },
    /// Manage the namespaces of a running node.
    Namespace { sources: Sources, action: Action },
    /// Check whether a node is ready, retrying for up to `wait`.
    Ready { sources: Sources, wait: Duration },
    /// Show the status of a cluster.
    ClusterStatus { sources: Sources, shards: bool },
    /// Drain or remove a node.
    Node { sources: Sources, command: NodeCommand },
    /// Check whether a node may stop, recover a cluster, or finalize an upgrade.
    Maintenance { sources: Sources, command: Maintenance },
    /// Compare the replicas of a cluster.
    ClusterVerify(Sources),
    /// Write the state of all nodes into an archive.
    Diagnose { sources: Sources, file: PathBuf },
    /// Run a cluster in one process.
    Playground { nodes: usize },
    /// Send commands to a server of the Redis protocol.
    Prompt { sources: Sources, matches: Box<ArgMatches> },
    /// Import, export, migrate or rewind data.
    Transfer { sources: Sources, name: String, matches: Box<ArgMatches> },
    /// Print a shell completion script.
    Completions(Shell),
    /// Write the manual pages into a directory.
    Manual(PathBuf),
    /// Benchmark a running node.
    Bench { sources: Sources, matches: Box<ArgMatches> },
}

/// How `kvorum check` recovers data from a damaged store, with the directory of the new store.
pub(crate) enum RecoveryMode {
    /// Copy the intact data of a store.
    Salvage(PathBuf),
    /// Rebuild a store from a fully retained write-ahead log.
    Rebuild(PathBuf),
}

impl RecoveryMode {
    fn of(matches: &ArgMatches) -> Option<RecoveryMode> {
        let target = |name| matches.get_one::<PathBuf>(name).cloned();
        target("salvage").map(RecoveryMode::Salvage).or_else(|| target("rebuild").map(RecoveryMode::Rebuild))
    }
}

/// Parses the command line and the environment. Exits with a message if they are invalid. If the program is called under
/// the name of the server or client of Redis or Valkey, it takes their arguments.
pub(crate) fn parse() -> Command {
    let mut arguments = std::env::args_os();
    let path = PathBuf::from(arguments.next().unwrap_or_default());
    let arguments: Vec<_> = arguments.collect();

    match (path.file_name().and_then(OsStr::to_str), &arguments[..]) {
        (Some(name @ ("redis-server" | "valkey-server")), all) => redis_server_command(name, all),
        (Some("redis-cli" | "valkey-cli"), all) => redis_cli_command(all),
        (_, [first, rest @ ..]) if first == "redis-server" => redis_server_command("redis-server", rest),
        (_, [only]) if only == "-h" => Command::Print(help::OVERVIEW.to_owned()),
        _ => own_command(),
    }
}

fn redis_server_command(name: &str, arguments: &[OsString]) -> Command {
    let arguments: Option<Vec<_>> = arguments.iter().map(|word| word.to_str().map(str::to_owned)).collect();
    let arguments = arguments.unwrap_or_else(|| clap::Error::new(ErrorKind::InvalidUtf8).exit());
    let is_valkey = name == "valkey-server";
    crate::redis_server::information(&arguments)
        .map_or(Command::RedisServer { arguments, is_valkey }, Command::Print)
}

/// This reads neither the settings file nor the variables `KVORUM_…`.
fn redis_cli_command(arguments: &[OsString]) -> Command {
    let matches = prompt::redis_cli_command().try_get_matches_from(arguments);
    let matches = matches.unwrap_or_else(|error| without_login(error).exit());
    let sources = Sources { flags: sources(&matches).flags, ..Sources::default() };
    Command::Prompt { sources, matches: Box::new(matches) }
}

/// Parses Kvorum's own command line, as opposed to those of `redis-server` and `redis-cli`. Without a subcommand, it runs
/// a node. Exits with a message if the arguments are invalid.
fn own_command() -> Command {
    let matches =
        program().try_get_matches().unwrap_or_else(|error| with_redis_advice(without_login(error)).exit());
    match matches.subcommand() {
        Some(("config", matches)) => {
            if !matches.get_flag("print") {
                let mut program = program();
                program.build();
                let usage = "nothing to do: run `kvorum config --print`";
                program.error(ErrorKind::MissingRequiredArgument, usage).exit();
            }
            Command::PrintConfig(sources(matches))
        }
        Some(("backup", matches)) => {
            Command::Backup { sources: sources(matches), matches: Box::new(matches.clone()) }
        }
        Some(("restore", matches)) => {
            Command::Restore { sources: sources(matches), matches: Box::new(matches.clone()) }
        }
        Some(("check", matches)) => Command::Check {
            sources: sources(matches),
            dir: path_of(matches, "dir"),
            at_ms: matches.get_one("at").copied(),
            saving: RecoveryMode::of(matches),
        },
        Some(("namespace", matches)) => {
            let (word, matches) = matches.subcommand().unwrap_or(("list", matches));
            Command::Namespace { sources: sources(matches), action: Action::of(word, matches) }
        }
        Some(("ready", matches)) => Command::Ready {
            sources: sources(matches),
            wait: Duration::from_secs(matches.get_one::<u32>("wait").copied().unwrap_or(0).into()),
        },
        Some(("diagnose", matches)) => {
            Command::Diagnose { sources: sources(matches), file: path_of(matches, "file") }
        }
        Some(("cluster", matches)) => cluster_command(matches),
        Some(("playground", matches)) => {
            Command::Playground { nodes: matches.get_one::<u64>("nodes").map_or(3, |nodes| *nodes as usize) }
        }
        Some(("bench", matches)) => {
            Command::Bench { sources: sources(matches), matches: Box::new(matches.clone()) }
        }
        Some(("cli", matches)) => {
            Command::Prompt { sources: sources(matches), matches: Box::new(matches.clone()) }
        }
        Some((name @ ("import" | "export" | "migrate" | "rewind" | "standby"), matches)) => {
            Command::Transfer {
                // If the command has a subcommand of its own, the flags of settings belong to that.
                sources: sources(matches.subcommand().map_or(matches, |(_, inner)| inner)),
                name: name.to_owned(),
                matches: Box::new(matches.clone()),
            }
        }
        Some(("completions", matches)) => {
            Command::Completions(matches.get_one::<Shell>("shell").copied().unwrap_or(Shell::Bash))
        }
        Some(("man", matches)) => Command::Manual(path_of(matches, "dir")),
        Some((_, matches)) => Command::Serve(sources(matches)),
        None => Command::Serve(sources(&matches)),
    }
}

/// Replaces the error for an unknown argument with one that has advice, if the argument is a directive of `redis-server` or
/// the name of a configuration file. Subcommands other than `serve` and `config` keep their errors.
fn with_redis_advice(error: clap::Error) -> clap::Error {
    let argument = error.get(ContextKind::InvalidSubcommand).or_else(|| error.get(ContextKind::InvalidArg));
    let Some(ContextValue::String(argument)) = argument else { return error };

    let first = std::env::args_os().nth(1).unwrap_or_default();
    let is_other_subcommand = program()
        .find_subcommand(first)
        .is_some_and(|command| !matches!(command.get_name(), "serve" | "config"));
    if is_other_subcommand {
        return error;
    }

    let advice = match argument.strip_prefix("--") {
        Some(flag) => redis_advice(flag, |setting| format!("--{}", setting.flag())),
        None if argument.ends_with(".conf") => Some(format!("run `kvorum redis-server {argument}`")),
        None => argument.ends_with(".toml").then(|| format!("use --config {argument}")),
    };
    let Some(advice) = advice else { return error };
    program().error(ErrorKind::UnknownArgument, format!("unexpected argument '{argument}'; {advice}"))
}

/// Removes the user and the password from a misplaced URL that an error would repeat.
fn without_login(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidSubcommand, ContextKind::InvalidValue] {
        if let Some(ContextValue::String(argument)) = error.get(kind)
            && let Some((_, address)) = argument.rsplit_once('@')
        {
            error.insert(kind, ContextValue::String(format!("(redacted)@{address}")));
        }
    }
    error
}

fn cluster_command(matches: &ArgMatches) -> Command {
    let (word, matches) = matches.subcommand().unwrap_or(("status", matches));
    let sources = sources(matches);
    match (NodeCommand::of(word, matches), Maintenance::of(word, matches)) {
        (Some(command), _) => Command::Node { sources, command },
        (_, Some(command)) => Command::Maintenance { sources, command },
        _ if word == "verify" => Command::ClusterVerify(sources),
        _ => Command::ClusterStatus { sources, shards: matches.get_flag("shards") },
    }
}

/// The definition of the command line.
pub(crate) fn program() -> clap::Command {
    let serve = clap::Command::new("serve")
        .about("Run a node (the default if no subcommand is given)")
        .args(flags())
        .args_override_self(true);
    let config = clap::Command::new("config")
        .about("Show the effective settings as a documented TOML file")
        .arg(Arg::new("print").long("print").action(ArgAction::SetTrue).help("Print the settings"))
        .args(flags())
        .args_override_self(true);

    let backup = backup_command()
        .args(http_flags(&[&BUCKET_SETTINGS[..], &["backup_recipients", "backup_verify_every"]].concat()));
    let restore = restore_command().args(flags_of(
        &[
            &["data", "restore_to", "restore_damaged"][..],
            &READING_SETTINGS,
            &namespace_settings(),
            &BUCKET_SETTINGS,
        ]
        .concat(),
    ));

    let saving = |name: &'static str| {
        Arg::new(name).long(name).value_name("TARGET").value_parser(value_parser!(PathBuf))
    };
    let check = clap::Command::new("check")
        .about(
            "Check a backup, or the store of a stopped node, for damage without modifying it",
        )
        .arg(path_argument("dir", "DIR", "Directory of the store or backup, s3://BUCKET/PREFIX, or - for standard input"))
        .arg(at_flag())
        .arg(saving("salvage").help(
            "Copy the intact data into a new store in TARGET, which must be empty or not exist",
        ))
        .arg(saving("rebuild").conflicts_with("salvage").help(
            "Rebuild a lost data directory in TARGET from the complete write-ahead log in DIR (requires wal_retention = all)",
        ))
        .args(flags_of(&[&["wal_dir", "memory", "max_value"][..], &READING_SETTINGS, &BUCKET_SETTINGS].concat()))
        .args_override_self(true);

    let load = bench::command().args(http_flags(&["resp"])).args_override_self(true);
    clap::Command::new("kvorum")
        .about("A distributed key-value database with Redis protocol and HTTP interfaces. Without arguments, runs a single node that stores its data in ./kvorum-data.")
        .version(env!("CARGO_PKG_VERSION"))
        .args(flags())
        .args_override_self(true)
        .args_conflicts_with_subcommands(true)
        .subcommand(serve)
        .subcommand(redis_server_subcommand())
        .subcommand(config)
        .subcommands([backup, restore, check, load])
        .subcommand(prompt::command().args(flags_of(&["resp", "requirepass", "requirepass_file"])).args_override_self(true))
        .subcommand(crate::ready::command().args(flags_of(&["http", "tls_authority", "tls_certificate", "tls_key", "tls_server_name", "tls_skip_verify"])).args_override_self(true))
        .subcommand(crate::diagnose::command().args(http_flags(&[])).args_override_self(true))
        .subcommands(crate::transfer::commands(flags_of))
        .subcommands(cluster_subcommands())
        .subcommands(packaging_subcommands())
}

/// Returns the entry for `--help` and the manual pages. The module `redis_server` parses the arguments itself, as Redis does.
fn redis_server_subcommand() -> clap::Command {
    clap::Command::new("redis-server")
        .about("Run a node with the command line, the redis.conf and the data files of Redis")
        .arg(Arg::new("file").value_name("FILE").help("Configuration file of Redis"))
        .arg(
            Arg::new("directives")
                .value_name("--DIRECTIVE ARGUMENT")
                .num_args(0..)
                .help("Directives that override the file, such as --port 6380"),
        )
}

/// The subcommands used to package the program.
fn packaging_subcommands() -> [clap::Command; 2] {
    let shell = Arg::new("shell").value_name("SHELL").required(true).value_parser(value_parser!(Shell));
    let completions = clap::Command::new("completions")
        .about("Print a shell completion script")
        .after_help(
            "Example, for bash: kvorum completions bash > /usr/share/bash-completion/completions/kvorum",
        )
        .arg(shell.help("Shell to generate the script for"));
    let man = clap::Command::new("man")
        .about("Write the manual pages, one for each subcommand")
        .arg(path_argument("dir", "DIR", "Output directory; created if missing"));
    [completions, man]
}

/// The subcommands for namespaces and clusters.
fn cluster_subcommands() -> [clap::Command; 3] {
    let namespace = clap::Command::new("namespace")
        .about("List, create, change and drop the namespaces of a running node, over HTTP")
        .subcommand_required(true)
        .subcommands(Action::commands(&http_flags(&[])));
    let shards = Arg::new("shards").long("shards").action(ArgAction::SetTrue).help("Also list every shard");
    let status = clap::Command::new("status")
        .about("Show the status of a cluster as one of its nodes sees it, over HTTP")
        .arg(shards)
        .args(http_flags(&[]))
        .args_override_self(true);
    let verify = clap::Command::new("verify")
        .about("Compare the replicas of all shards in strong and available namespaces, over HTTP. Fails if any differ or cannot be compared")
        .args(http_flags(&[]))
        .args_override_self(true);
    let cluster = clap::Command::new("cluster")
        .about("Show cluster status, verify replicas, and stop, drain or remove nodes")
        .subcommand_required(true)
        .subcommands([status, verify])
        .subcommands(NodeCommand::commands(&http_flags(&[])))
        .subcommands(Maintenance::commands(&http_flags(&[])));
    let nodes = Arg::new("nodes").long("nodes").value_name("N").default_value("3");
    let nodes = nodes.value_parser(value_parser!(u64).range(1..=NODES_MAX as u64)).help("Number of nodes");
    let playground = clap::Command::new("playground")
        .about("Run a temporary cluster in one process, on free ports. Ctrl-C stops it and deletes its data")
        .arg(nodes);
    [namespace, cluster, playground]
}

fn path_argument(id: &'static str, name: &'static str, help: &'static str) -> Arg {
    Arg::new(id).value_name(name).help(help).required(true).value_parser(value_parser!(PathBuf))
}

fn path_of(matches: &ArgMatches, id: &str) -> PathBuf {
    matches.get_one::<PathBuf>(id).cloned().unwrap_or_default()
}

/// Returns the flags of a subcommand that reaches a node over HTTP, and those of the settings `others`.
fn http_flags(others: &[&str]) -> Vec<Arg> {
    flags_of(&[&["http"][..], &CONNECTION_SETTINGS, others].concat())
}

/// Returns the flags of the named settings for a subcommand, with `--config`, and with `--server` if it connects to a node.
/// The help of `--resp` and `--http` is rewritten, because here they name the node to connect to. The settings file and
/// the environment still apply to all settings.
fn flags_of(names: &[&str]) -> Vec<Arg> {
    let connects = names.contains(&"resp") || names.contains(&"http");
    let wanted = |flag: &Arg| {
        let id = flag.get_id().as_str();
        id == "config" || names.contains(&id) || connects && id == "server"
    };

    let for_client = |flag: Arg| {
        let (interface, port, variable) = match flag.get_id().as_str() {
            "resp" => ("Redis protocol", 6379, "KVORUM_RESP"),
            "http" => ("HTTP interface", 8379, "KVORUM_HTTP"),
            _ => return flag,
        };
        flag.help(format!("Address of the node's {interface}, instead of --server [default: 127.0.0.1:{port}] [env: {variable}]"))
    };

    flags().into_iter().filter(wanted).map(|flag| for_client(flag.help_heading(None))).collect()
}

/// Returns `--config` and a flag for each setting, with its default and its environment variable in the help text.
fn flags() -> Vec<Arg> {
    let file = Arg::new("config")
        .long("config")
        .value_name("FILE")
        .help(format!("Settings file (TOML) [env: {CONFIG_VARIABLE}]"));

    let settings = TABLE.iter().map(|setting| {
        let default = if setting.default.is_empty() { "none" } else { setting.default };
        let help =
            format!("{} [default: {default}] [env: {}]", setting.help.replace('\n', " "), setting.variable());
        let flag = Arg::new(setting.name).long(clap::builder::Str::from(setting.flag()));
        let flag =
            flag.value_name(setting.value).help(help).hide(setting.help.starts_with("For tests only."));
        let flag = flag.help_heading(help::heading_of(setting.name));
        // A password may begin with a hyphen.
        let flag = flag.allow_hyphen_values(setting.is_secret());

        let flag = match setting.name {
            "tls_server_name" => flag.alias("sni"),
            // Otherwise the argument that follows would be taken for its value.
            "tls_skip_verify" => flag.alias("insecure").require_equals(true),
            _ => flag,
        };
        // A flag without a value means yes.
        if setting.value == "yes|no" { flag.num_args(0..=1).default_missing_value("yes") } else { flag }
    });
    std::iter::once(file).chain(settings).collect()
}

/// Collects the sources of settings: the file that `--config` or `KVORUM_CONFIG` names, the environment, and the given
/// flags.
fn sources(matches: &ArgMatches) -> Sources {
    // Use `try_get_one`, because not every subcommand defines the flag of every setting.
    let given = |name| matches.try_get_one::<String>(name).ok().flatten().cloned();
    let environment = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    Sources {
        file: given("config").or_else(|| std::env::var(CONFIG_VARIABLE).ok()).map(PathBuf::from),
        environment: environment.collect(),
        flags: TABLE.iter().filter_map(|setting| Some((setting.name, given(setting.name)?))).collect(),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_command_line_is_consistent() {
        super::program().debug_assert();
    }

    #[test]
    fn the_overview_fits_a_screen_and_names_all_subcommands() {
        let overview = crate::help::OVERVIEW;
        assert!(overview.lines().count() < 24);

        let listed: Vec<_> = overview.split_once("Subcommands:").unwrap().1.split([' ', ',', '\n']).collect();
        for subcommand in super::program().get_subcommands() {
            assert!(listed.contains(&subcommand.get_name()), "{subcommand}");
        }
    }

    #[test]
    fn every_listed_setting_is_in_a_group() {
        for flag in super::flags().iter().skip(1).filter(|flag| !flag.is_hide_set()) {
            assert!(flag.get_help_heading().is_some(), "{}", flag.get_id());
        }
    }

    #[test]
    fn flags_for_tests_are_accepted_but_not_listed() {
        let help = super::program().render_long_help().to_string();
        for flag in ["--stress", "--eager-planner"] {
            assert!(!help.contains(flag), "{flag}");
            super::program().try_get_matches_from(["kvorum", flag]).unwrap();
        }
    }
}
