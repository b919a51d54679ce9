//! The flags of `kvorum cli`. Those that redis-cli also has mean the same.

use clap::{Arg, ArgAction, ArgGroup, value_parser};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// Returns the definition of the subcommand.
pub(crate) fn command() -> clap::Command {
    let words = Arg::new("words")
        .value_name("COMMAND")
        .num_args(0..)
        .trailing_var_arg(true)
        .value_parser(value_parser!(OsString))
        .help("Command to run, with its arguments; - reads commands from standard input");
    clap::Command::new("cli")
        .about("Command-line client for Kvorum or any other Redis protocol server")
        .after_help("If no command is given, commands are read from the terminal or standard input, one per line. Type help COMMAND for a description of a command.")
        .disable_help_flag(true)
        .arg(flag("help").action(ArgAction::Help).help("Print help"))
        .args(connection_flags())
        .args(tls_flags())
        .args(mode_flags())
        .args(output_flags())
        .arg(words)
        .group(ArgGroup::new("format").args(["json", "csv", "raw", "no-raw"]))
        .group(ArgGroup::new("command").args(["words", "eval"]).multiple(true))
}

/// Returns the definition of the program under the name `redis-cli`. Its arguments exclude that name.
pub(crate) fn redis_cli_command() -> clap::Command {
    let version = format!("{} (kvorum {})", kvorum_server::REDIS_VERSION, env!("CARGO_PKG_VERSION"));
    command()
        .name("redis-cli")
        .no_binary_name(true)
        .args_override_self(true)
        .version(version)
        .disable_version_flag(true)
        .arg(flag("version").short('v').action(ArgAction::Version).help("Print the version"))
        .mut_arg("as-redis-cli", |flag| flag.default_value("true"))
}

fn value(name: &'static str, placeholder: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(placeholder)
}

fn flag(name: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue)
}

fn connection_flags() -> Vec<Arg> {
    let password = "Password for AUTH. Other users of the machine can see it, so prefer REDISCLI_AUTH or --requirepass-file";
    vec![
        value("host", "HOST").short('h').help("Server host [default: the host in --resp]"),
        value("port", "PORT")
            .short('p')
            .value_parser(value_parser!(u16))
            .help("Server port [default: the port in --resp]"),
        value("socket", "FILE")
            .short('s')
            .value_parser(value_parser!(PathBuf))
            .help("Unix socket of the server, instead of its host and port"),
        Arg::new("url")
            .short('u')
            .value_name("URL|NAME")
            .action(ArgAction::Append)
            .help("Server as redis[s]://[[USER:]PASSWORD@]HOST[:PORT][/NAMESPACE], or a user name"),
        value("user", "NAME").help("User name for AUTH"),
        value("password", "SECRET").short('a').visible_alias("pass").allow_hyphen_values(true).help(password),
        value("namespace", "NAMESPACE").short('n').help("Namespace or database number"),
        flag("resp2").short('2').overrides_with("resp3").help("Use version 2 of the protocol (the default)"),
        flag("resp3").short('3').help("Use version 3 of the protocol (RESP3)"),
        flag("follow").short('c').conflicts_with("pipe").help("Follow the redirects of Redis Cluster"),
    ]
}

/// Returns the TLS flags, under the names that redis-cli uses. Those with a value have the ids of the settings that they
/// override.
fn tls_flags() -> Vec<Arg> {
    let file = |setting, name, alias| value(setting, "FILE").long(name).visible_alias(alias);
    vec![
        flag("use-tls").long("tls").help("Connect with TLS; the other TLS flags imply this"),
        file("tls_authority", "cacert", "tls-authority")
            .help("Trusted CA certificates [default: the system's]"),
        file("tls_certificate", "cert", "tls-certificate").help("Client certificate"),
        file("tls_key", "key", "tls-key").help("Private key of the client certificate"),
        value("tls_server_name", "HOST")
            .long("sni")
            .visible_alias("tls-server-name")
            .help("Server name to request and verify [default: the host]"),
        flag("insecure").visible_alias("tls-skip-verify").help("Do not verify the certificate of the server"),
    ]
}

/// Returns the flags that choose what is sent: a repeated command, a script, a scan, a snapshot or a pipe.
fn mode_flags() -> Vec<Arg> {
    let seconds = |text: &str| {
        let duration = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        duration.ok_or("expected a number of seconds, such as 0.5")
    };
    let for_scan = |arg: Arg| arg.requires("scan").conflicts_with_all(["command", "pipe"]);
    let for_command = |arg: Arg| arg.requires("command").conflicts_with_all(["scan", "pipe"]);
    vec![
        for_command(flag("stdin")).short('x').help("Read the last argument from standard input"),
        for_command(value("repeat", "N"))
            .short('r')
            .allow_negative_numbers(true)
            .value_parser(value_parser!(i64))
            .help("Run the command N times, or until it fails if N is negative"),
        value("interval", "SECONDS")
            .short('i')
            .value_parser(seconds)
            .help("Pause between repetitions, or between the steps of --scan"),
        value("eval", "FILE")
            .value_parser(value_parser!(PathBuf))
            .help("Run a Lua script; the arguments are KEY ... , ARGUMENT ..."),
        flag("scan").conflicts_with("command").help("List the keys, using SCAN"),
        for_scan(value("pattern", "PATTERN"))
            .value_parser(value_parser!(OsString))
            .help("Pattern for --scan"),
        for_scan(value("count", "N"))
            .value_parser(value_parser!(u32).range(1..))
            .help("Keys to examine in each step of --scan [default: 1000]"),
        value("rdb", "FILE")
            .value_parser(value_parser!(PathBuf))
            .conflicts_with_all(["command", "scan", "pipe"])
            .help("Save a snapshot of the server in the RDB format; - is standard output"),
        flag("pipe")
            .conflicts_with_all(["command", "scan"])
            .help("Send the commands on standard input in batches, and print only errors and a count"),
    ]
}

fn output_flags() -> Vec<Arg> {
    vec![
        flag("json").help("Print replies as JSON, one per line"),
        flag("csv").help("Print replies as comma-separated values, one per line"),
        flag("raw").help("Print replies as raw bytes, even on a terminal"),
        flag("no-raw").help("Print replies with types and quotes, even to a pipe"),
        flag("yes").help("Do not ask for confirmation before FLUSHALL, FLUSHDB, SHUTDOWN, NAMESPACE DROP and settings that delete data"),
        // redis-cli needs these two flags for behaviour that is the default here.
        flag("exit-status").short('e').hide(true),
        flag("no-auth-warning").hide(true),
        flag("as-redis-cli").hide(true),
    ]
}
