//! `kvorum diagnose`: writes the state of all nodes into one archive.

use crate::ask::{HttpRequest, NodeClient, part};
use crate::output::print_line;
use crate::settings::Settings;
use serde_json::Value;
use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

pub(crate) fn command() -> clap::Command {
    let file = clap::Arg::new("file").value_name("FILE").default_value("kvorum-diagnosis.tar");
    clap::Command::new("diagnose")
        .about("Write the status, settings, metrics and recent log lines of all nodes into a tar archive, without secrets, keys or values")
        .arg(file.value_parser(clap::value_parser!(PathBuf)).help("New file, or - for standard output"))
}

/// Asks a node for the diagnostics of all nodes, and writes them as a tar archive to a new file that only its owner can
/// read, or for `-` to standard output.
pub(crate) fn diagnose(settings: &Settings, target: &Path) -> Result<(), String> {
    let report = NodeClient::of(settings, "this command")?.json("/v1/diagnostics", &HttpRequest::Get)?;
    let failed = |error| format!("cannot write {}: {error}", target.display());

    if target.as_os_str() == "-" {
        if io::stdout().is_terminal() {
            return Err("standard output is a terminal: redirect the archive to a file".to_owned());
        }
        return write_archive(&report, io::stdout()).map_err(failed);
    }

    let file = File::options().write(true).create_new(true).mode(0o600).open(target).map_err(failed)?;
    write_archive(&report, file).map_err(failed)?;

    let [answered, silent] = ["nodes", "silent"].map(|name| rows(&report[name]).len());
    print_line!("wrote {}: {answered} of {} nodes responded", target.display(), answered + silent);
    Ok(())
}

fn rows(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Writes a diagnostics report as a tar archive with a directory for each node: its status, settings, metrics and log, or
/// the error if it did not respond.
fn write_archive(report: &Value, output: impl Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(output);
    let mut add = |node: &Value, name: &str, text: &str| {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(report["nodes"][0]["status"]["time"].as_u64().unwrap_or(0) / 1000);
        // Percent-encoding makes the node's name safe as one segment of a path.
        let directory = part(node["node"].as_str().unwrap_or("standalone"));
        archive.append_data(&mut header, format!("kvorum-diagnosis/node-{directory}/{name}"), text.as_bytes())
    };

    for node in rows(&report["nodes"]) {
        add(node, "status.json", &format!("{:#}\n", node["status"]))?;
        add(node, "cluster.json", &format!("{:#}\n", node["cluster"]))?;
        add(node, "settings.toml", node["settings"].as_str().unwrap_or_default())?;
        add(node, "metrics.txt", node["metrics"].as_str().unwrap_or_default())?;

        // The report lists the newest line first.
        let log = String::from_iter(rows(&node["log"]).iter().rev().map(|line| format!("{line}\n")));
        add(node, "log.jsonl", &log)?;
    }
    for node in rows(&report["silent"]) {
        add(node, "error.json", &format!("{node:#}\n"))?;
    }
    archive.into_inner()?.flush()
}
