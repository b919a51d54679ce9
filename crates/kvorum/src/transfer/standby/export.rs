//! `kvorum standby export`.

use super::link::{Link, field};
use crate::output::print_line;
use kvorum_transfer::{call_once, export_changes};
use std::error::Error;
use std::fs;
use std::path::Path;

const NOT_SUPERSEDED: &str = "only a superseded source has unreplicated changes";

/// Saves the keys whose changes a superseded source did not replicate to its standby: in the file `path` for a namespace,
/// or for a cluster in a new directory with a file for each namespace.
pub(super) fn run(link: Link<'_>, path: &Path) -> Result<(), Box<dyn Error>> {
    let status = link.status()?;
    if field(&status, "role").as_deref() != Some("superseded") {
        return Err(NOT_SUPERSEDED.into());
    }
    let unknown = "the unreplicated changes are unknown: see kvorum standby status, or save all keys with kvorum export";

    if let Some(namespace) = link.namespace {
        let cursor = field(&status, "unreplicated_after").ok_or(unknown)?;
        let (written, deleted) = export_changes(link.node, namespace, &cursor, path)?;
        print_line!("saved {written} written keys and {deleted} deletions");
        return Ok(());
    }

    let cursors = cursors_of_members(link)?;
    if cursors.is_empty() {
        return Err(unknown.into());
    }
    fs::create_dir(path).map_err(|error| format!("cannot create {}: {error}", path.display()))?;
    export_members(link, &cursors, path)
}

/// Returns the name of each replicated namespace, with the cursor of its first unreplicated change.
fn cursors_of_members(link: Link<'_>) -> Result<Vec<(String, String)>, Box<dyn Error>> {
    let mut cursors = Vec::new();
    for row in call_once(link.node, "0", &["NAMESPACE", "LIST"])?.items() {
        let name =
            field(row, "name").filter(|name| !name.contains('/')).ok_or("a namespace has no valid name")?;
        let status = match (Link { namespace: Some(&name), ..link }).status() {
            // A local standby has finished the copy that it built under this name.
            Err(error) if error.contains("no such namespace") => continue,
            status => status?,
        };
        if let Some(cursor) = field(&status, "unreplicated_after") {
            cursors.push((name, cursor));
        }
    }
    Ok(cursors)
}

/// Saves the keys that each namespace has changed after its cursor to a file in `directory`, and leaves no file if there
/// are none. Fails at the end if some namespaces could not be saved.
fn export_members(
    link: Link<'_>,
    cursors: &[(String, String)],
    directory: &Path,
) -> Result<(), Box<dyn Error>> {
    let mut has_changes = false;
    let mut missing = Vec::new();
    for (namespace, cursor) in cursors {
        let file = directory.join(format!("{namespace}.jsonl"));
        match export_changes(link.node, namespace, cursor, &file) {
            Ok((0, 0)) => fs::remove_file(&file)?,
            Ok((written, deleted)) => {
                print_line!("namespace {namespace}: saved {written} written keys and {deleted} deletions");
                has_changes = true;
            }
            Err(error) => {
                print_line!("namespace {namespace}: {error}");
                missing.push(namespace.as_str());
            }
        }
    }

    if !missing.is_empty() {
        let names = missing.join(" ");
        return Err(format!("save these namespaces with kvorum export before you rejoin: {names}").into());
    }
    if !has_changes {
        print_line!(
            "no key has an unreplicated change, so a namespace was dropped or a function library was changed"
        );
    }
    Ok(())
}
