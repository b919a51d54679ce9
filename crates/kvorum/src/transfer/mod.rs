//! `kvorum import`, `kvorum export`, `kvorum migrate` and `kvorum rewind`.

mod console;
mod endpoints;
mod export;
mod flags;
mod rewind;
mod standby;
mod times;

pub(crate) use console::Console;
pub(crate) use endpoints::endpoint;
pub(crate) use flags::commands;

use crate::output::print_line;
use crate::settings::Settings;
use clap::ArgMatches;
use kvorum_transfer::{Format, ImportOptions, MigrateOptions, Source, TableOptions};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The exit status when some records did not reach the target.
const EXIT_PARTIAL: u8 = 2;

const PAUSE_SECONDS_DEFAULT: u16 = 30;

/// The number of records that did not reach the target.
type Missed = Result<u64, Box<dyn std::error::Error>>;

/// Runs the subcommand `name`. The exit status is `EXIT_PARTIAL` if it has finished but missed some records or keys.
pub(crate) fn run(name: &str, matches: &ArgMatches, settings: &Settings) -> Result<ExitCode, String> {
    let missed = match name {
        "import" => import(matches, settings),
        "export" => export::export(matches, settings),
        "rewind" => rewind::rewind(matches, &endpoint(settings)?),
        "standby" => standby::run(matches, &endpoint(settings)?),
        _ => migrate(matches, settings),
    };
    missed
        .map(|count| if count == 0 { ExitCode::SUCCESS } else { EXIT_PARTIAL.into() })
        .map_err(|error| error.to_string())
}

fn may_contain_login(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().contains(&b'@')
}

/// Runs `kvorum import`, and returns the number of rejected records.
fn import(matches: &ArgMatches, settings: &Settings) -> Missed {
    let text = |name| matches.get_one::<String>(name).cloned();
    let path = matches.get_one::<PathBuf>("source").cloned().unwrap_or_default();
    let (source, database) = match path.to_str() {
        Some("-") => (Source::Stdin, None),
        Some(url) if url.contains("://") => endpoints::source(url, matches, settings)
            .map(|(server, database)| (Source::Server(server), database))?,
        // The error for a missing file would show the password of a mistyped URL.
        _ if may_contain_login(&path) && !path.exists() => {
            return Err(
                "the source is neither a file nor a URL that starts with redis:// or rediss://".into()
            );
        }
        _ => (Source::Path(path), None),
    };

    let table = TableOptions {
        key: text("key"),
        value: text("value"),
        as_json: text("as").is_some_and(|kind| kind == "json"),
        numbers: matches.get_many("number").into_iter().flatten().cloned().collect(),
        decimal_comma: text("decimal").is_some_and(|mark| mark == ","),
        encoding: text("encoding"),
        separator: matches.get_one("separator").copied(),
        has_quotes: text("quotes").map(|answer| answer == "yes"),
        header_line: matches.get_one("header-line").copied(),
        no_header: matches.get_flag("no-header"),
        keep_totals: matches.get_flag("keep-totals"),
    };

    let options = ImportOptions {
        is_automatic: false,
        format: text("format").and_then(|name| Format::named(&name)),
        from: text("from").or(database),
        into: text("into"),
        table,
        skip_unsupported: matches.get_flag("skip-unsupported"),
        verify: matches.get_flag("verify"),
        restart: matches.get_flag("restart"),
        work_dir: matches.get_one("work-dir").cloned(),
        bytes_per_second: matches.get_one("max-rate").copied(),
        single_node: matches.get_flag("single-node"),
        accepts_writes: matches.get_flag("scan"),
    };

    let counts = kvorum_transfer::import(
        &source,
        &endpoint(settings)?,
        &options,
        &Console::new(matches.get_flag("yes")),
    )?;
    print_line!("{counts}");
    Ok(counts.rejected)
}

/// Runs `kvorum migrate`, or with `--switch` asks the running migration to switch. The result is not 0 if keys were not
/// compared, or if the running migration has seen writes at the source after the switch.
fn migrate(matches: &ArgMatches, settings: &Settings) -> Missed {
    let work_dir = matches.get_one::<PathBuf>("work-dir").cloned().unwrap_or_default();
    let Some(url) = matches.get_one::<String>("source") else {
        // The source can be absent only with `--switch`.
        let options = kvorum_transfer::SwitchOptions {
            pause_seconds: matches.get_one("pause").copied().unwrap_or(PAUSE_SECONDS_DEFAULT),
            leave_open: matches.get_flag("leave-open"),
            close_all: matches.get_flag("close-all"),
            allow_empty: matches.get_flag("allow-empty"),
        };
        let (report, is_complete) = kvorum_transfer::request_switch(&work_dir, options)?;
        print_line!("{report}");
        return Ok(u64::from(!is_complete));
    };

    let (source, database) = endpoints::source(url, matches, settings)?;
    let from = matches.get_one("from").cloned().or(database).map(|text| text.parse::<u16>());
    let from = from
        .transpose()
        .map_err(|_| "the database of the source must be a number")?
        .map(|number| number.to_string());

    let into = matches.get_one::<String>("into").cloned();
    if into.is_some() && from.is_none() {
        return Err("--into needs --from, because a namespace receives one database".into());
    }

    let options = MigrateOptions {
        work_dir,
        ignore_commands: matches.get_flag("ignore-commands"),
        recopy: matches.get_flag("recopy"),
        from,
        into,
        skip_unsupported: matches.get_flag("skip-unsupported"),
        scan: matches.get_flag("scan"),
        no_pause: matches.get_flag("no-pause"),
        sentinels: endpoints::sentinels(&source, matches)?,
        bytes_per_second: matches.get_one("max-rate").copied(),
    };
    Ok(kvorum_transfer::migrate(&source, &endpoint(settings)?, &options, &Console::new(false))?)
}
