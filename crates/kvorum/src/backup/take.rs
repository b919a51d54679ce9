//! `kvorum backup`.

use super::bucket::Manifest;
use super::bucket::{Repository, Terminal, Upload};
use super::encryption::Recipients;
use super::location::Location;
use super::read_ahead::read_ahead;
use super::stream;
use super::summary::{about, missing_data, show_size, skipped_nodes};
use crate::ask::{HttpRequest, NodeClient};
use crate::meter::ProgressMeter;
use crate::output::{print_line, tell};
use crate::settings::Settings;
use crate::settings::backup::{BackupSettings, BucketUrl, show_time};
use clap::ArgMatches;
use kvorum_engine::fs::StdFs;
use kvorum_node::backup::{self, Page};
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Backs up the node in `settings` or its whole cluster, or lists backups.
pub(crate) fn backup(settings: &Settings, matches: &ArgMatches) -> Result<(), String> {
    let partial = matches.get_flag("partial");
    let only_list = matches.get_flag("list");
    let verify_all = matches.get_flag("verify");
    let keep = matches.get_one::<Duration>("keep").copied();
    let node = || NodeClient::of(settings, "a backup");

    match Location::of(matches)? {
        Location::Bucket(_) if partial => {
            Err("--partial needs a new directory or a pipe: in a bucket it would supersede complete backups"
                .to_owned())
        }
        Location::Bucket(url) if only_list => {
            list(&Repository::open(&settings.backup, &url, Arc::new(Terminal::default()))?)
        }
        Location::Bucket(url) => to_bucket(&node()?, settings, &url, keep, verify_all),
        _ if only_list || keep.is_some() => {
            Err("--keep and --list need s3://…: a directory or a pipe holds only one backup".to_owned())
        }
        _ if matches.contains_id("backup_verify_every") => {
            Err("--backup-verify-every needs s3://…: a directory is verified by each backup".to_owned())
        }
        Location::Pipe if verify_all => {
            Err("--verify needs a directory or a bucket with earlier backups".to_owned())
        }
        Location::Pipe => to_pipe(&node()?, &Recipients::of(&settings.backup), partial),
        Location::Directory(_) if !settings.backup.recipients.is_empty() => {
            Err("a directory cannot hold an encrypted backup: use kvorum backup - > FILE".to_owned())
        }
        Location::Directory(target) => to_directory(&node()?, &target, partial),
    }
}

/// Requests a backup stream without the files whose hashes are in `held`.
fn request(
    node: &NodeClient<'_>,
    held: String,
    partial: bool,
) -> Result<impl BufRead + Send + use<>, String> {
    let path = if partial { "/v1/backup?partial=true" } else { "/v1/backup" };
    let request = if held.is_empty() { HttpRequest::Post } else { HttpRequest::PostText(held) };
    Ok(BufReader::new(node.ask(path, &request)?.into_with_config().limit(u64::MAX).reader()))
}

/// Backs up into a directory, and transfers only the files that an earlier backup there lacks or has damaged.
fn to_directory(node: &NodeClient<'_>, target: &Path, partial: bool) -> Result<(), String> {
    // Check the target first, so that the node does not prepare a backup in vain.
    let directory = follow_link(target)?;
    if partial && backup::is_backup(&StdFs, &directory).map_err(|error| error.to_string())? {
        return Err(format!(
            "{} contains a backup, and a partial one could replace it with less data: choose a new directory",
            target.display()
        ));
    }

    // These are the files of an earlier backup in the directory, which the node need not send.
    let held = backup::held(&StdFs, &directory).map_err(|error| error.to_string())?;
    if held.damaged_files > 0 {
        print_line!(
            "damaged files in the earlier backup: {}; the new one does not use them, but copies made with hard links do",
            held.damaged_files
        );
    }

    let mut body = request(node, held.text(), partial)?;
    let meter = ProgressMeter::new("backup");
    let received = backup::receive(&StdFs, &mut body, &directory, &held, &mut |done| meter.show(done));
    meter.end();

    let page = received.map_err(|error| failed(node, &error))?;
    print_line!("backup of {} in {}: {}", node.address, target.display(), about(&page));
    tell!("{}", warnings(node, &page)?);
    Ok(())
}

/// Returns the directory that `target` points to if it is a symbolic link, and otherwise `target`. A backup is
/// assembled beside its directory and then renamed, which works neither onto a link nor across file systems.
fn follow_link(target: &Path) -> Result<PathBuf, String> {
    // A trailing slash would hide the link.
    let path = target.components().as_path();
    if !path.is_symlink() {
        return Ok(target.to_owned());
    }

    path.canonicalize().map_err(|error| format!("cannot follow the link {}: {error}", path.display()))
}

/// Writes a whole backup to standard output, encrypted if there are recipients. The summary goes to standard error.
fn to_pipe(node: &NodeClient<'_>, recipients: &Recipients, partial: bool) -> Result<(), String> {
    if io::stdout().is_terminal() {
        return Err("standard output is a terminal: redirect the backup to a file or a pipe".to_owned());
    }

    let unwritable = |error| format!("cannot write to standard output: {error}");
    // A file handle avoids the line buffering of `Stdout`, and can be synced.
    let output = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(unwritable)?);

    let mut body = request(node, String::new(), partial)?;
    let meter = ProgressMeter::new("backup");
    let mut sealing = recipients.seal(&output).map_err(unwritable)?;
    let copied = stream::copy(&mut body, sealing.writer(), &|done, total| meter.show_bytes(done, total));
    meter.end();
    let page = copied.map_err(|error| failed(node, &error))?;

    sealing.finish().map_err(unwritable)?;
    if output.metadata().map_err(unwritable)?.is_file() {
        output.sync_all().map_err(unwritable)?;
    }

    // The backup is complete even if standard error is closed.
    let _ = write!(io::stderr(), "backup of {}: {}\n{}", node.address, about(&page), warnings(node, &page)?);
    Ok(())
}

/// Backs up into a bucket: verifies a share of the earlier objects (or all, with `verify_all`), uploads the files that
/// the bucket lacks, and deletes the backups older than `keep`. It also fails if the backup is stored but a later step
/// has failed or earlier backups are incomplete.
fn to_bucket(
    node: &NodeClient<'_>,
    settings: &Settings,
    url: &BucketUrl,
    keep: Option<Duration>,
    verify_all: bool,
) -> Result<(), String> {
    // Exiting at once on Ctrl-C would leave the lock, which blocks the next backup until it is stale.
    let terminal = Arc::new(Terminal::default());
    let repository = Repository::open(&settings.backup, url, Arc::clone(&terminal) as _)?;
    crate::serve::on_signals(move || terminal.is_interrupted.store(true, Relaxed))?;

    let verify_every = if verify_all { Some(Duration::ZERO) } else { settings.backup.verify_every };
    let mut upload = Upload::begin(&repository, &BackupSettings { verify_every, ..settings.backup.clone() })?;
    let read_back = upload.verify(settings.rates.backup);

    // Reading ahead keeps the node from dropping the connection while the storage is slow.
    let partial = false;
    let mut body = read_ahead(request(node, upload.held(), partial)?);
    let page = stream::read_page(&mut body).map_err(|error| failed(node, &error))?;
    let warnings = warnings(node, &page)?;
    let meter = ProgressMeter::new("backup");
    let stored = upload.store(&page, &mut body, &|done, total| meter.show_bytes(done, total));
    meter.end();
    drop(body);
    let uploaded = show_size(stored.map_err(|error| failed(node, &error))?);
    let finished = upload.finish(page.taken_ms, keep);

    let time = show_time(page.taken_ms);
    tell!("backup of {} in {url} at {time}: {}; uploaded {uploaded}\n{warnings}", node.address, about(&page));
    if read_back.objects > 0 {
        print_line!("verified earlier objects: {}, {}", read_back.objects, show_size(read_back.bytes));
    }
    for object in &read_back.damaged {
        print_line!("found damaged, and replaced if this backup contains it: {object}");
    }
    if let Some(deleted) = finished.deleted {
        print_line!("deleted old backups: {}, unused files: {}", deleted.backups, deleted.files);
    }

    let unverified =
        read_back.failure.map(|failure| format!("an earlier object cannot be verified: {failure}"));
    let defect = finished.verification.damage.or(unverified);
    let failure = finished.failure.or(defect.map(|defect| format!("the backup is stored, but {defect}")));
    failure.map_or(Ok(()), Err)
}

/// Prints a line for each backup in a bucket. If a manifest is unreadable, it fails after listing the others.
fn list(repository: &Repository) -> Result<(), String> {
    let times = repository.backups()?.times;
    if times.is_empty() {
        // Standard output has one line for each backup. The result is the same if standard error is closed.
        _ = writeln!(io::stderr(), "{} holds no backup", repository.url());
    }

    let mut outcome = Ok(());
    for taken_ms in times {
        match repository.manifest(taken_ms)? {
            Ok(Manifest { index, sealed: None }) => print_line!("{}  {}", show_time(taken_ms), about(&index)),
            Ok(Manifest { index, .. }) => {
                let files = index.files.len();
                let size = show_size(index.bytes());
                print_line!(
                    "{}  {files} files, {size}, of {}, encrypted",
                    show_time(taken_ms),
                    index.store_id
                );
            }
            Err(damage) => {
                print_line!("{}  unreadable", show_time(taken_ms));
                outcome = Err(damage);
            }
        }
    }
    outcome
}

fn failed(node: &NodeClient<'_>, error: &dyn std::fmt::Display) -> String {
    format!("the backup of {} failed: {error}", node.address)
}

/// Returns lines about what a backup may lack. Fails if it covers only one node of a cluster.
fn warnings(node: &NodeClient<'_>, page: &Page) -> Result<String, String> {
    // Only the manifest of a whole cluster has `parts`.
    if page.parts.is_none() && is_one_of_several(node) {
        return Err(format!(
            "the backup holds only the data of {}, which is one of several nodes and runs an earlier version: back up through an upgraded node",
            node.address
        ));
    }

    Ok(skipped_nodes(page) + &missing_data(page))
}

/// Returns whether the node belongs to a cluster of several nodes.
fn is_one_of_several(node: &NodeClient<'_>) -> bool {
    let status = node.json("/v1/cluster", &HttpRequest::Get);
    status.is_ok_and(|status| status["nodes"].as_array().is_some_and(|nodes| nodes.len() > 1))
}
