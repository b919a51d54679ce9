//! The places where backups are stored, and the reading of a backup from any of them.

use super::s3::{self, Repository, show_time};
use super::stream;
use crate::meter::ProgressMeter;
use crate::settings::Settings;
use crate::settings::backup::BucketUrl;
use clap::{Arg, ArgMatches};
use jiff::Timestamp;
use kvorum_engine::fs::StdFs;
use kvorum_node::NodeParts;
use kvorum_node::backup::{self, Page, Restored};
use std::fmt;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

/// The settings by which subcommands reach a bucket.
pub(crate) const S3_SETTINGS: [&str; 3] = ["s3_endpoint", "s3_region", "s3_credentials_file"];

/// The target or source that a command line names.
pub(crate) enum Location {
    Directory(PathBuf),
    Pipe,
    Bucket(BucketUrl),
}

impl Location {
    /// Parses an argument. Unknown URLs are refused although they are valid relative paths.
    pub(crate) fn parse(path: &Path) -> Result<Location, String> {
        let text = path.to_string_lossy();
        match text.split_once("://").filter(|(scheme, _)| !scheme.contains('/')) {
            Some(("s3", _)) => {
                BucketUrl::parse(&text).map(Location::Bucket).map_err(|form| format!("expected {form}"))
            }
            Some((scheme, _)) => Err(format!(
                "{scheme}:// is not supported: use a directory, s3://BUCKET/PREFIX, or - for a pipe"
            )),
            None if text.starts_with("s3:") => {
                Err("s3: without two slashes is not supported: use s3://BUCKET/PREFIX".to_owned())
            }
            None if text == "-" => Ok(Location::Pipe),
            None => Ok(Location::Directory(path.to_owned())),
        }
    }

    pub(super) fn of(matches: &ArgMatches) -> Result<Location, String> {
        Location::parse(matches.get_one::<PathBuf>("location").ok_or("no backup is named")?)
    }
}

/// Returns the flag that selects one of the backups in a bucket.
pub(crate) fn at_flag() -> Arg {
    Arg::new("at").long("at").value_name("TIME").value_parser(parse_time).help(
        "Use the newest backup in S3 up to this time (2026-12-20T14:00Z) or up to the end of this day in UTC (2026-12-20)",
    )
}

/// Returns a time, or the end of a day, in Unix milliseconds.
fn parse_time(text: &str) -> Result<u64, &'static str> {
    let time = text.parse::<Timestamp>().or_else(|_| format!("{text}T23:59:59.999Z").parse());
    let unix_ms = time.ok().and_then(|time| u64::try_from(time.as_millisecond()).ok());
    unix_ms.ok_or("expected a day such as 2026-12-20, or a time with its offset such as 2026-12-20T14:00Z")
}

/// One backup that is ready to be read.
pub(crate) enum Source {
    Directory(PathBuf),
    Pipe,
    Bucket(Box<Repository>, Box<Page>),
}

impl Source {
    /// Selects a backup. In a bucket, that is the newest one up to the time `at_ms`.
    pub(crate) fn open(
        settings: &Settings,
        location: Location,
        at_ms: Option<u64>,
    ) -> Result<Source, String> {
        match location {
            Location::Bucket(url) => {
                let repository = Repository::open(&settings.backup, &url)?;
                let page = repository.select(at_ms)?;
                Ok(Source::Bucket(Box::new(repository), Box::new(page)))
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

    /// Creates a store in `data` from the backup.
    pub(super) fn restore(&self, data: &Path) -> Result<Restored, String> {
        let parts = NodeParts::real().map_err(|error| error.to_string())?;
        let meter = ProgressMeter::new("restore");
        let show = &mut |done| meter.show(done);
        let restored = match self {
            Source::Directory(dir) => backup::restore(&parts, dir, data, show),
            Source::Pipe => backup::restore_stream(&parts, &mut io::stdin().lock(), data, show),
            Source::Bucket(repository, page) => {
                backup::restore_stream(&parts, &mut s3::download(repository, page), data, show)
            }
        };
        meter.end();
        restored.map_err(|error| format!("cannot restore {self} to {}: {error}", data.display()))
    }

    /// Reads the whole backup. Returns its manifest and a description of each damaged file.
    pub(crate) fn inspect(&self) -> Result<(Page, Vec<String>), String> {
        let meter = ProgressMeter::new("check");
        let show = &|bytes, of_bytes| meter.show_bytes(bytes, of_bytes);
        let inspected = match self {
            Source::Directory(dir) => backup::inspect(&StdFs, dir, &mut |done| meter.show(done))
                .map(|(page, damages)| (page, damages.iter().map(ToString::to_string).collect()))
                .map_err(|error| error.to_string()),
            Source::Pipe => {
                stream::copy(&mut io::stdin().lock(), &mut io::sink(), show).map(|page| (page, Vec::new()))
            }
            Source::Bucket(repository, page) => {
                s3::inspect(repository, page, show).map(|damages| (Page::clone(page), damages))
            }
        };
        meter.end();
        inspected
    }
}

impl fmt::Display for Source {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Directory(dir) => write!(formatter, "{}", dir.display()),
            Source::Pipe => formatter.write_str("standard input"),
            Source::Bucket(repository, page) => {
                write!(formatter, "{} at {}", repository.url(), show_time(page.taken_ms))
            }
        }
    }
}
