//! Combines the flags of `kvorum cli` with its URL and the settings.

use super::connection::{Target, join_address};
use super::input;
use super::show::OutputFormat;
use super::tls::Tls;
use super::url::Url;
use crate::address::split;
use crate::locate;
use crate::reach::is_secured;
use crate::settings::{Settings, Sources};
use clap::ArgMatches;
use clap::parser::ValueSource;
use std::ffi::OsString;
use std::fs::File;
use std::io::{IsTerminal as _, stdin, stdout};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The parsed options of `kvorum cli`.
pub(crate) struct Options {
    pub(super) target: Target,
    pub(super) form: OutputFormat,
    /// Whether destructive commands need confirmation.
    pub(super) asks: bool,
    /// The pause between repetitions of a command, and between the steps of a scan.
    pub(super) interval: Duration,
    /// Whether an error reply to a command makes the program fail. Health checks rely on redis-cli to accept `NOAUTH`.
    pub(super) fails_on_errors: bool,
    /// Whether error replies go to standard error, as with `redis-cli -e`.
    pub(super) diverts_errors: bool,
    pub(super) mode: Mode,
}

/// The source of the commands.
pub(super) enum Mode {
    /// A prompt on the terminal.
    Interactive,
    /// Standard input, one command at a time.
    Lines,
    /// Standard input, in batches.
    Pipe,
    /// The command line.
    Command { words: Vec<Vec<u8>>, times: u64 },
    /// The request for a snapshot, which is saved in this file.
    Snapshot(PathBuf),
    /// A complete iteration of `SCAN`.
    Scan { pattern: Vec<u8>, count: u32 },
}

impl Options {
    /// Loads the settings, and builds the options from them and the flags.
    pub(crate) fn load(matches: &ArgMatches, sources: &Sources) -> Result<Options, String> {
        let has_url = matches.get_many::<String>("url").into_iter().flatten().any(|text| is_url(text));
        let mut settings =
            if has_url { locate::without_server(sources)? } else { locate::over_resp(sources)? };

        // The login in the URL of `server` is only meant for that server.
        if settings.server.is_some() && names_other_server(matches, &configured_url(&settings)?) {
            let without_server = locate::without_server(sources)?;
            settings.user = without_server.user;
            settings.requirepass = without_server.requirepass;
        }
        Options::of(matches, &settings)
    }

    /// Builds the options, and reads the files and the input that the flags refer to. Under the name `redis-cli`, the
    /// program behaves like that one: it asks for no confirmation, and fails on an error reply only with `-e`.
    fn of(matches: &ArgMatches, settings: &Settings) -> Result<Options, String> {
        let is_redis_cli = matches.get_flag("as-redis-cli");
        let form = match () {
            () if matches.get_flag("json") && is_redis_cli => OutputFormat::JsonObjects,
            () if matches.get_flag("json") => OutputFormat::Json,
            () if matches.get_flag("csv") => OutputFormat::Csv,
            () if matches.get_flag("raw") => OutputFormat::Raw,
            () if matches.get_flag("no-raw") || stdout().is_terminal() => OutputFormat::Typed,
            () => OutputFormat::Raw,
        };

        Ok(Options {
            target: target(matches, settings)?,
            form,
            asks: !matches.get_flag("yes") && !is_redis_cli,
            fails_on_errors: matches.get_flag("exit-status") || !is_redis_cli,
            diverts_errors: matches.get_flag("exit-status") && is_redis_cli,
            interval: matches.get_one("interval").copied().unwrap_or_default(),
            mode: mode(matches)?,
        })
    }
}

/// Returns the server to connect to, with its login, namespace and protocol. Flags take precedence over the URL, and the
/// URL over the settings.
fn target(matches: &ArgMatches, settings: &Settings) -> Result<Target, String> {
    let text = |name: &str| matches.get_one::<String>(name).cloned();
    // The flag `-u` takes a URL or a user name. The last one of each kind applies.
    let (mut urls, mut names): (Vec<_>, Vec<_>) =
        matches.get_many::<String>("url").into_iter().flatten().cloned().partition(|text| is_url(text));
    let url = match urls.pop() {
        Some(url) => Url::parse(&url)?,
        None => configured_url(settings)?,
    };

    let password = text("password").or(url.password).or_else(|| std::env::var("REDISCLI_AUTH").ok());
    let password = password.or_else(|| settings.requirepass.clone());
    // Without a password the name is not sent, so an address in its place would go unnoticed.
    if password.is_none() && names.iter().any(|name| name.contains([':', '/'])) {
        return Err(
            "a URL after -u must start with redis:// or rediss://; for a user name, use --user".into()
        );
    }

    let port = matches.get_one::<u16>("port").unwrap_or(&url.port).to_string();
    let socket = matches.get_one::<PathBuf>("socket").cloned();
    let address = match &socket {
        Some(path) => path.display().to_string(),
        None => join_address(&text("host").unwrap_or(url.host), &port),
    };

    let implies_version_3 =
        matches.get_flag("as-redis-cli") && matches.get_flag("json") && !matches.get_flag("resp2");
    Ok(Target {
        address,
        socket,
        ignores_refused_login: matches.get_flag("as-redis-cli"),
        user: text("user").or(names.pop()).or(url.user).or_else(|| settings.user.clone()),
        password,
        // Database 0 is the default, and needs no `SELECT`.
        namespace: text("namespace").or(url.namespace).filter(|name| name != "0"),
        is_version_3: matches.get_flag("resp3") || implies_version_3,
        tls: tls(matches, settings, url.is_secured)?,
        follows_redirects: matches.get_flag("follow"),
    })
}

/// Returns whether a value of `-u` is a URL rather than a user name.
fn is_url(text: &str) -> bool {
    text.contains("://")
}

/// Returns whether `-h`, `-p` or `-s` names another address than `url`.
fn names_other_server(matches: &ArgMatches, url: &Url) -> bool {
    let is_other_host = matches.get_one::<String>("host").is_some_and(|host| *host != url.host);
    let is_other_port = matches.get_one::<u16>("port").is_some_and(|port| *port != url.port);
    is_other_host || is_other_port || matches.contains_id("socket")
}

/// Returns the URL of the node that the settings name. Its use of TLS also holds for the address in `-h` and `-p`, because
/// the configured password goes there too.
fn configured_url(settings: &Settings) -> Result<Url, String> {
    let (_, address) = split(&settings.resp);
    Ok(Url { is_secured: is_secured(&settings.resp, settings), ..Url::parse(&format!("redis://{address}"))? })
}

/// Returns the TLS options, or `None` unless TLS `is_implied` by the address or a TLS flag is on the command line.
fn tls(matches: &ArgMatches, settings: &Settings, is_implied: bool) -> Result<Option<Tls>, String> {
    let flags = ["use-tls", "tls_authority", "tls_certificate", "tls_key", "tls_server_name", "insecure"];
    if !is_implied && !flags.iter().any(|flag| matches.value_source(flag) == Some(ValueSource::CommandLine)) {
        return Ok(None);
    }

    let mut settings = settings.clone();
    settings.tls_verification.is_skipped |= matches.get_flag("insecure");
    Tls::of(&settings).map(Some)
}

/// Decides where the commands come from, and reads the script of `--eval` and the argument of `-x`. A negative `--repeat`
/// means without end.
fn mode(matches: &ArgMatches) -> Result<Mode, String> {
    if let Some(file) = matches.get_one::<PathBuf>("rdb") {
        return Ok(Mode::Snapshot(file.clone()));
    }

    let bytes =
        |name| matches.get_many::<OsString>(name).into_iter().flatten().map(|word| word.clone().into_vec());
    let mut words: Vec<_> = bytes("words").collect();
    if let Some(file) = matches.get_one::<PathBuf>("eval") {
        words = eval_command(file, words)?;
    }
    if matches.get_flag("stdin") {
        words.push(input::value().map_err(|error| input::unreadable(&error))?);
    }

    Ok(match words.as_slice() {
        [] if matches.get_flag("scan") => Mode::Scan {
            pattern: bytes("pattern").next().unwrap_or_else(|| b"*".to_vec()),
            count: matches.get_one("count").copied().unwrap_or(1000),
        },
        [] if matches.get_flag("pipe") => Mode::Pipe,
        [] if stdin().is_terminal() => Mode::Interactive,
        [] => Mode::Lines,
        [only] if only == b"-" => Mode::Lines,
        _ => {
            let times = matches.get_one::<i64>("repeat").copied().unwrap_or(1);
            Mode::Command { words, times: u64::try_from(times).unwrap_or(u64::MAX) }
        }
    })
}

/// Returns the `EVAL` command for a script file. The first `,` in `words` separates keys from arguments.
fn eval_command(file: &Path, mut words: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, String> {
    let script = File::open(file).and_then(input::text);
    let script = script.map_err(|error| format!("cannot read {}: {error}", file.display()))?;

    let keys = words.iter().position(|word| word == b",").unwrap_or(words.len());
    if keys < words.len() {
        words.remove(keys);
    }
    Ok([b"EVAL".to_vec(), script, keys.to_string().into_bytes()].into_iter().chain(words).collect())
}
