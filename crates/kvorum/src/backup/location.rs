//! The places where backups are stored, and the reading of a backup from any of them.

use super::bucket::{Download, Repository, Terminal};
use super::encryption::{Identities, MAGIC};
use super::stream;
use crate::meter::ProgressMeter;
use crate::settings::Settings;
use crate::settings::backup::{BucketUrl, Provider, show_time};
use clap::{Arg, ArgMatches};
use kvorum_engine::fs::StdFs;
use kvorum_node::NodeParts;
use kvorum_node::backup::{self, BackupFile, FileSource as _, Page, RestoreOptions, Restored};
use std::fmt;
use std::io::{self, BufRead, BufReader, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The settings by which subcommands reach a bucket.
pub(crate) const BUCKET_SETTINGS: [&str; 7] = [
    "s3_endpoint",
    "s3_region",
    "s3_credentials_file",
    "s3_addressing",
    "backup_role",
    "backup_proxy",
    "backup_retry_for",
];

/// The settings of the subcommands that read a backup.
pub(crate) const READING_SETTINGS: [&str; 2] = ["backup_identity_file", "backup_rate"];

/// The target or source that a command line names.
pub(crate) enum Location {
    Directory(PathBuf),
    Pipe,
    Bucket(BucketUrl),
}

impl Location {
    /// Parses an argument as a bucket's URL, `-` for a pipe, or a directory. Unknown URLs, and paths that look like scp's
    /// `HOST:PATH` and do not exist, are refused although they are valid relative paths.
    pub(crate) fn parse(path: &Path) -> Result<Location, String> {
        let text = path.to_string_lossy();
        match text.split_once("://").filter(|(scheme, _)| !scheme.contains('/')) {
            Some((scheme, _)) if Provider::of(scheme).is_some() => {
                BucketUrl::parse(&text).map(Location::Bucket).map_err(|form| format!("expected {form}"))
            }
            Some((scheme, _)) => Err(format!(
                "{scheme}:// is not supported: use a directory, s3://, gs:// or az://BUCKET/PREFIX, or - for a pipe"
            )),
            None if text.starts_with("s3:") => {
                Err("s3: without two slashes is not supported: use s3://BUCKET/PREFIX".to_owned())
            }
            None if looks_remote(&text) && !path.exists() => Err(
                "HOST:PATH is not supported: pipe the backup through ssh with -, or write ./ before the name of a local directory".to_owned()),
            None if text == "-" => Ok(Location::Pipe),
            None => Ok(Location::Directory(path.to_owned())),
        }
    }

    pub(super) fn of(matches: &ArgMatches) -> Result<Location, String> {
        Location::parse(matches.get_one::<PathBuf>("location").ok_or("no backup is named")?)
    }
}

/// Returns whether scp would take a path for one on another machine. A time of day in a name is no such sign.
fn looks_remote(path: &str) -> bool {
    path.split_once(':').is_some_and(|(host, rest)| {
        let is_time =
            host.ends_with(char::is_numeric) && rest.starts_with(char::is_numeric) && !host.contains('@');
        !host.contains('/') && !is_time
    })
}

/// Returns the flag that selects one of the backups in a bucket.
pub(crate) fn at_flag() -> Arg {
    Arg::new("at").long("at").value_name("TIME").allow_hyphen_values(true).value_parser(parse_time).help(
        "Use the newest backup in a bucket up to this time (2026-12-20T14:00Z) or up to the end of this day in UTC (2026-12-20)",
    )
}

/// Returns a time, or the end of a day, in Unix milliseconds.
fn parse_time(text: &str) -> Result<u64, &'static str> {
    let parse = crate::settings::backup::parse_time;
    let unix_ms = parse(text).or_else(|_| parse(&format!("{text}T23:59:59.999Z"))).ok();
    unix_ms.ok_or("expected a day such as 2026-12-20, or a time such as 2026-12-20T14:00Z or -2h")
}

/// One backup that is ready to be read.
pub(crate) enum Source {
    Directory(PathBuf),
    Pipe,
    Bucket(Box<Download>),
}

impl Source {
    /// Selects a backup. In a bucket, that is the newest one up to the time `at_ms`. Without that time, it is the oldest
    /// one that contains the moment of the setting `restore_to`, or else the newest.
    pub(crate) fn open(
        settings: &Settings,
        location: Location,
        at_ms: Option<u64>,
    ) -> Result<Source, String> {
        match location {
            Location::Bucket(url) => {
                let repository = Repository::open(&settings.backup, &url, Arc::new(Terminal::default()))?;
                let manifest = repository.select(at_ms, settings.backup.restore_to_ms)?;
                Ok(Source::Bucket(Box::new(Download::open(settings, repository, manifest)?)))
            }
            _ if at_ms.is_some() => {
                Err("--at needs s3://…: a directory or a pipe holds only one backup".to_owned())
            }
            Location::Pipe if io::stdin().is_terminal() => {
                Err("standard input is a terminal: redirect a backup to it".to_owned())
            }
            Location::Pipe => Ok(Source::Pipe),
            Location::Directory(path) if path.is_file() => Err(format!(
                "{} is a file: to read a piped backup, pass - and redirect the file to standard input",
                path.display()
            )),
            Location::Directory(dir) => Ok(Source::Directory(dir)),
        }
    }

    /// Creates a store in `data` from the backup. `namespace` is the only one that is needed, if any.
    pub(super) fn restore(
        &self,
        settings: &Settings,
        data: &Path,
        namespace: Option<&str>,
    ) -> Result<Restored, String> {
        let parts = NodeParts::real().map_err(|error| error.to_string())?;
        let meter = ProgressMeter::new("restore");
        let show = &mut |done| meter.show(done);
        let options = &RestoreOptions {
            time_ms: settings.backup.restore_to_ms,
            namespace: namespace.map(str::to_owned),
            on_damage: settings.backup.on_damage,
        };

        let restored = match self {
            Source::Directory(dir) => backup::restore(&parts, dir, data, options, show),
            Source::Pipe => {
                backup::restore_stream(&parts, &mut standard_input(settings)?, data, options, show)
            }
            Source::Bucket(download) => {
                backup::restore_fetched(&parts, &download.page, &**download, data, options, show)
            }
        };
        meter.end();
        restored.map_err(|error| format!("cannot restore {self} to {}: {error}", data.display()))
    }

    /// Names a file of the backup, with its object if it is in a bucket.
    pub(super) fn describe_file(&self, file: &BackupFile) -> String {
        if let Source::Bucket(download) = self
            && let Some(position) = download.page.files.iter().position(|listed| listed.name == file.name)
        {
            return format!("{} ({})", download.place(position), file.name);
        }
        file.name.clone()
    }

    /// Reads the whole backup. Returns its manifest and a description of each damaged file. For a pipe, the first damage
    /// is an error instead.
    pub(crate) fn inspect(&self, settings: &Settings) -> Result<(Page, Vec<String>), String> {
        let meter = ProgressMeter::new("check");
        let show = &|bytes, of_bytes| meter.show_bytes(bytes, of_bytes);
        let inspected = match self {
            Source::Directory(dir) => backup::inspect(&StdFs, dir, &mut |done| meter.show(done))
                .map(|(page, damages)| (page, damages.iter().map(ToString::to_string).collect()))
                .map_err(|error| error.to_string()),
            Source::Pipe => stream::copy(&mut standard_input(settings)?, &mut io::sink(), show)
                .map(|page| (page, Vec::new())),
            Source::Bucket(download) => {
                download.inspect(show).map(|damages| (download.page.clone(), damages))
            }
        };
        meter.end();
        inspected
    }
}

/// Returns the backup on standard input, which is decrypted if necessary.
fn standard_input(settings: &Settings) -> Result<Box<dyn BufRead>, String> {
    let mut start = Vec::new();
    let read = io::stdin().take(MAGIC.len() as u64).read_to_end(&mut start);
    read.map_err(|error| format!("cannot read standard input: {error}"))?;

    let is_encrypted = start == MAGIC;
    // Standard input cannot seek, so the bytes that were examined are put back in front of it.
    let input = io::Cursor::new(start).chain(io::stdin().lock());
    if !is_encrypted {
        return Ok(Box::new(input));
    }

    let identities = Identities::read(settings.backup.identity_file.as_deref())?;
    Ok(Box::new(BufReader::new(identities.open(input)?)))
}

impl fmt::Display for Source {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Directory(dir) => write!(formatter, "{}", dir.display()),
            Source::Pipe => formatter.write_str("standard input"),
            Source::Bucket(download) => {
                write!(formatter, "{} at {}", download.repository.url(), show_time(download.page.taken_ms))
            }
        }
    }
}
