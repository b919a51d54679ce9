//! `kvorum export`. By default it exports a temporary copy of the node or its cluster, which a backup has taken at one
//! moment. `docs/decisions/115-an-export-reads-a-backup.md` has the reasons.

use super::{Console, endpoint};
use crate::backup::{ScratchDir, skipped_nodes};
use crate::meter::ProgressMeter;
use crate::output::print_line;
use crate::settings::Settings;
use clap::ArgMatches;
use kvorum_node::NodeParts;
use kvorum_node::backup::{RestoreOptions, restore_stream};
use kvorum_transfer::{BackupStream, Counts, Endpoint, ExportOptions, Format, Observer as _, call_once};
use std::error::Error;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

/// The memory for reading the copy, unless its values need more.
const MEMORY_BYTES: u64 = 64 << 20;
/// A node accepts values up to an eighth of its memory.
const MEMORY_PER_VALUE_BYTE: u64 = 8;

/// The exit status of a shell's command after Ctrl-C.
const EXIT_INTERRUPTED: i32 = 130;

const ALTERNATIVES: &str = "an export of one moment needs Kvorum 0.6.0, and a user who may run REPLCONF, SYNC and SAVE \
    and read all keys. Otherwise pass --at now if the namespace has history, or --scan to read the keys one by one, \
    which misses keys that are renamed or written meanwhile";

/// Runs the subcommand, and returns the number of rejected records.
pub(super) fn export(matches: &ArgMatches, settings: &Settings) -> Result<u64, Box<dyn Error>> {
    let options = ExportOptions {
        file: matches.get_one::<PathBuf>("file").filter(|path| path.as_os_str() != "-").cloned(),
        format: matches.get_one::<String>("format").and_then(|name| Format::named(name)),
        from: matches.get_one("from").cloned(),
        prefix: matches.get_one::<OsString>("prefix").cloned().unwrap_or_default().into_vec(),
        at: matches.get_one("at").cloned(),
        overwrite: matches.get_flag("overwrite"),
        restart: matches.get_flag("restart"),
        bytes_per_second: matches.get_one("max-rate").copied(),
    };
    if options.file.as_deref().is_some_and(|path| path.to_string_lossy().contains("://")) {
        return Err("an export is written to a file, not to a URL: name the server with --resp".into());
    }

    let node = endpoint(settings)?;
    let counts = if options.at.is_some() || matches.get_flag("scan") {
        kvorum_transfer::export(&node, &options, &Console::new(false))?
    } else {
        let directory = directory_of_copy(options.file.as_deref(), matches.get_one("work-dir"));
        export_copy(&node, &options, &directory, settings)?
    };

    match options.file {
        Some(_) => print_line!("{counts}"),
        // Standard output carries the exported data, so the counts go to standard error.
        None => Console::new(false).note(&counts.to_string()),
    }
    Ok(counts.rejected)
}

/// Returns the directory for the temporary copy. Its name follows from that of the file, so that the next run removes
/// what a killed one has left.
fn directory_of_copy(file: Option<&Path>, work_dir: Option<&PathBuf>) -> PathBuf {
    let path = match file {
        Some(file) => file.to_owned(),
        None => std::env::temp_dir().join(format!("{:016x}", rand::random::<u64>())),
    };
    let path = match work_dir.zip(path.file_name()) {
        Some((work_dir, name)) => work_dir.join(name),
        None => path,
    };
    path.with_added_extension("kvorum-copy")
}

/// Restores a new backup of `node` into `directory`, exports that, and removes it.
fn export_copy(
    node: &Endpoint,
    options: &ExportOptions,
    directory: &Path,
    settings: &Settings,
) -> Result<Counts, Box<dyn Error>> {
    // A mistake must not show only after the long download.
    let format = options.checked_format()?;
    if let Some(namespace) = &options.from {
        call_once(node, namespace, &["PING"])?;
    }

    let copy = ScratchDir::claim(directory).map_err(|error| {
        format!("cannot use {} for a temporary copy: {error}; see --work-dir", directory.display())
    })?;
    remove_at_signal(directory)?;

    let console = Console::new(false);
    let mut backup = match BackupStream::request(node, options.bytes_per_second, &console) {
        Err(kvorum_transfer::Error::Refused(why)) => return Err(format!("{why}\n{ALTERNATIVES}").into()),
        requested => requested?,
    };

    let meter = ProgressMeter::new("copying");
    let whole = RestoreOptions::default();
    let restored =
        restore_stream(&NodeParts::real()?, &mut backup, &copy.store(), &whole, &mut |done| meter.show(done));
    meter.end();
    let restored =
        restored.map_err(|error| format!("cannot copy the data to {}: {error}", directory.display()))?;
    skipped_nodes(&restored.page).lines().for_each(|line| console.note(line));

    // The export may have to begin again, so standard output gets only a complete file.
    let file = options.file.clone().unwrap_or_else(|| copy.store().join("export"));
    let to_file = ExportOptions {
        file: Some(file.clone()),
        format: Some(format),
        // The position of an interrupted export belongs to another moment.
        restart: true,
        bytes_per_second: None,
        ..options.clone()
    };
    let export_with = |memory| {
        let settings = Settings { memory: Some(memory), max_value_bytes: None, ..settings.clone() };
        copy.serve(&settings, |_, server| {
            kvorum_transfer::export(server, &to_file, &console).map_err(|error| error.to_string())
        })
    };

    // The export may run beside the node, so it takes as much memory as that only if a large value needs it.
    let large_bytes = MEMORY_PER_VALUE_BYTE * backup.value_bytes_max;
    let counts = match export_with(MEMORY_BYTES) {
        Err(_) if large_bytes > MEMORY_BYTES => export_with(large_bytes)?,
        exported => exported?,
    };

    if options.file.is_none() {
        io::copy(&mut File::open(file)?, &mut io::stdout())?;
        io::stdout().flush()?;
    }
    Ok(counts)
}

/// Has Ctrl-C and `SIGTERM` remove the copy before they end the process, because it can be very large.
fn remove_at_signal(directory: &Path) -> Result<(), String> {
    let directory = directory.to_owned();
    crate::serve::on_signals(move || {
        _ = std::fs::remove_dir_all(&directory);
        std::process::exit(EXIT_INTERRUPTED);
    })
}
