//! The flags of `kvorum cli`; the short ones are those of redis-cli.

use super::connection::Target;
use super::show::Form;
use clap::{Arg, ArgAction, ArgMatches, value_parser};
use std::ffi::OsString;
use std::io::{IsTerminal as _, stdout};
use std::os::unix::ffi::OsStringExt as _;

/// The parsed options of `kvorum cli`.
pub(crate) struct Options {
    pub(crate) target: Target,
    pub(crate) form: Form,
    /// Whether destructive commands need confirmation.
    pub(crate) asks: bool,
    /// The command to execute. If it is empty, commands are read from the terminal or standard input.
    pub(crate) words: Vec<Vec<u8>>,
}

/// Returns the definition of the subcommand.
pub(crate) fn command() -> clap::Command {
    let value = |name: &'static str, short: char, value: &'static str| {
        Arg::new(name).short(short).long(name).value_name(value)
    };
    let flag = |name: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue);
    clap::Command::new("cli")
        .about("Command-line client for Kvorum or any other Redis protocol server")
        .after_help("If no command is given, commands are read from the terminal or standard input, one per line. Type help COMMAND for a description of a command.")
        .disable_help_flag(true)
        .arg(flag("help").action(ArgAction::Help).help("Print help"))
        .arg(value("host", 'h', "HOST").help("Server host [default: the host in --resp]"))
        .arg(value("port", 'p', "PORT").value_parser(value_parser!(u16)).help("Server port [default: the port in --resp]"))
        .arg(value("user", 'u', "NAME").help("User name for AUTH"))
        .arg(value("password", 'a', "SECRET").help("Password for AUTH. Other users of the machine can see it, so prefer REDISCLI_AUTH or KVORUM_REQUIREPASS"))
        .arg(value("namespace", 'n', "NAMESPACE").help("Namespace or database number"))
        .arg(flag("resp3").short('3').help("Use version 3 of the protocol (RESP3)"))
        .arg(flag("json").conflicts_with_all(["raw", "no-raw"]).help("Print replies as JSON, one per line"))
        .arg(flag("raw").conflicts_with("no-raw").help("Print replies as raw bytes, even on a terminal"))
        .arg(flag("no-raw").help("Print replies with types and quotes, even to a pipe"))
        .arg(flag("yes").help("Do not ask for confirmation before FLUSHALL, FLUSHDB, SHUTDOWN and NAMESPACE DROP"))
        .arg(
            Arg::new("words")
                .value_name("COMMAND")
                .num_args(0..)
                .trailing_var_arg(true)
                .allow_hyphen_values(true)
                .value_parser(value_parser!(OsString))
                .help("Command to run, with its arguments; - reads commands from standard input"),
        )
}

impl Options {
    /// `resp` and `secret` are the settings' address and password.
    pub(crate) fn of(matches: &ArgMatches, resp: &str, secret: Option<String>) -> Options {
        let text = |name: &str| matches.get_one::<String>(name).cloned();
        let (host, port) = resp.rsplit_once(':').unwrap_or((resp, "6379"));
        let host = text("host").unwrap_or_else(|| host.to_owned());
        let port = matches.get_one::<u16>("port").map_or_else(|| port.to_owned(), u16::to_string);
        // An IPv6 address needs brackets before a port.
        let host = if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host };
        let form = match () {
            () if matches.get_flag("json") => Form::Json,
            () if matches.get_flag("raw") => Form::Raw,
            () if matches.get_flag("no-raw") || stdout().is_terminal() => Form::Typed,
            () => Form::Raw,
        };
        Options {
            target: Target {
                address: format!("{host}:{port}"),
                user: text("user"),
                password: text("password").or_else(|| std::env::var("REDISCLI_AUTH").ok()).or(secret),
                namespace: text("namespace").filter(|name| name != "0"),
                is_version_3: matches.get_flag("resp3"),
            },
            form,
            asks: !matches.get_flag("yes"),
            words: matches
                .get_many::<OsString>("words")
                .into_iter()
                .flatten()
                .map(|word| word.clone().into_vec())
                .collect(),
        }
    }
}
