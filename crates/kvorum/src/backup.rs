//! `kvorum backup` and `kvorum restore`.

use crate::ask::{HttpRequest, NodeClient};
use crate::meter::ProgressMeter;
use crate::output::print_line;
use crate::settings::{Settings, show_bytes};
use kvorum_engine::fs::StdFs;
use kvorum_node::NodeParts;
use kvorum_node::backup::{self, Page};
use std::path::Path;

/// The flag `--partial` of `kvorum backup`.
pub(crate) fn partial_flag() -> clap::Arg {
    clap::Arg::new("partial").long("partial").action(clap::ArgAction::SetTrue).help(
        "Back up the reachable data even if shards have no leader or replicas are missing, and list what is left out",
    )
}

/// Backs up the node in `settings`, or its whole cluster, into `target`.
pub(crate) fn backup(settings: &Settings, target: &Path, partial: bool) -> Result<(), String> {
    require_directory(target)?;
    let asked = NodeClient::of(settings, "a backup")?;
    let address = asked.address;
    // Check the target first, so that the node does not prepare a backup in vain.
    let held = backup::held(&StdFs, target).map_err(|error| error.to_string())?;
    let known = held.text();
    if partial && !known.is_empty() {
        return Err(format!(
            "{} contains a backup, and a partial one could replace it with less data: choose a new directory",
            target.display()
        ));
    }
    let path = if partial { "/v1/backup?partial=true" } else { "/v1/backup" };
    let ask = if known.is_empty() { HttpRequest::Post } else { HttpRequest::PostText(known) };
    let mut body = asked.ask(path, &ask)?.into_with_config().limit(u64::MAX).reader();
    let meter = ProgressMeter::new("backup");
    let received = backup::receive(&StdFs, &mut body, target, &held, &mut |done| meter.show(done));
    meter.end();
    let page = received.map_err(|error| format!("the backup of {address} failed: {error}"))?;
    print_line!("backup of {address} in {}: {}", target.display(), about(&page));
    if page.parts.is_none() && is_one_of_several(&asked) {
        return Err(format!(
            "{} holds only the data of {address}, which is one of several nodes and runs an earlier version: back up through an upgraded node",
            target.display()
        ));
    }
    let absent = page.parts.iter().flat_map(|parts| &parts.absent);
    for name in absent {
        print_line!(
            "{name} did not respond and was skipped: writes acknowledged with a smaller ack than their namespace's default may be missing"
        );
    }
    report_missing(&page);
    Ok(())
}

/// Prints a warning that lists the missing data if the backup's manifest (`page`) says that it is partial.
fn report_missing(page: &Page) {
    if !page.missing().is_empty() {
        print_line!("WARNING: this backup is partial. It lacks:");
    }
    for data in page.missing() {
        print_line!("  {data}");
    }
}

/// Refuses `-` and URLs. They are valid relative paths, but the user means a pipe or a remote store.
fn require_directory(path: &Path) -> Result<(), String> {
    let text = path.to_string_lossy();
    let is_url = text.split_once("://").is_some_and(|(scheme, _)| !scheme.contains('/'));
    let meant = match &*text {
        "-" => "a pipe",
        _ if is_url => "a URL",
        _ => return Ok(()),
    };
    Err(format!(
        "a backup is a local directory, and {meant} is not supported: copy the directory with another tool"
    ))
}

/// Returns whether the node belongs to a cluster of several nodes.
fn is_one_of_several(asked: &NodeClient<'_>) -> bool {
    let status = asked.json("/v1/cluster", &HttpRequest::Get);
    status.is_ok_and(|status| status["nodes"].as_array().is_some_and(|nodes| nodes.len() > 1))
}

/// Restores the backup in `source` into the configured data directory.
pub(crate) fn restore(settings: &Settings, source: &Path) -> Result<(), String> {
    require_directory(source)?;
    let data = &settings.data;
    let parts = NodeParts::real().map_err(|error| error.to_string())?;
    let meter = ProgressMeter::new("restore");
    let restored = backup::restore(&parts, source, data, &mut |done| meter.show(done));
    meter.end();
    let restored = restored
        .map_err(|error| format!("cannot restore {} to {}: {error}", source.display(), data.display()))?;
    print_line!("restored {} to {}: {}", source.display(), data.display(), about(&restored.page));
    report_missing(&restored.page);
    if restored.is_part {
        print_line!(
            "this is a backup of a single node of a cluster: it lacks data that only other nodes stored"
        );
    }
    print_line!("new store: id {}, epoch {}", restored.store_id, restored.epoch);
    print_line!("serve it with: kvorum --data {}", data.display());
    Ok(())
}

/// Returns a one-line summary of a backup from its manifest (`page`).
pub(crate) fn about(page: &Page) -> String {
    let (files, size, id) = (page.files.len(), show_size(page.bytes()), &page.store_id);
    match &page.parts {
        Some(parts) => {
            let nodes = parts.nodes.len();
            let noun = if nodes == 1 { "node" } else { "nodes" };
            let partial = if parts.missing.is_empty() { "" } else { ", partial" };
            format!("{files} files, {size}, cluster {id}, of {nodes} {noun}{partial}")
        }
        None => format!("{files} files, {size}, store {id}, sequence {}", page.sequence),
    }
}

/// Formats a size in human-readable units; exactly if it is below 1 KiB.
pub(crate) fn show_size(bytes: u64) -> String {
    match bytes {
        0..1024 => show_bytes(bytes),
        _ => indicatif::HumanBytes(bytes).to_string(),
    }
}
