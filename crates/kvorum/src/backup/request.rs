//! Remembers which restore a store was created or started with, so that a later request for another one is not skipped in
//! silence.

use super::location::Location;
use crate::settings::Settings;
use crate::settings::backup::show_time;
use kvorum_engine::fs::{StdFs, replace_file};
use kvorum_node::Node;
use kvorum_node::backup::RequestedRestore;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The file in the data directory. A start without `restore_from` empties it, so that setting the same source again later
/// counts as a new request.
const RECORD: &str = "RESTORED_FROM";

/// Release 0.5.0 has appended this to the record of a node that had no store.
const WAS_EMPTY: &str = "\nwas empty\n";

/// Describes a request, with one spelling for each location.
pub(super) fn describe(location: &Location, time_ms: Option<u64>) -> String {
    let place = match location {
        Location::Directory(dir) => {
            let absolute = std::path::absolute(dir).unwrap_or_else(|_| dir.clone());
            PathBuf::from_iter(absolute.components()).display().to_string()
        }
        Location::Pipe => "standard input".to_owned(),
        Location::Bucket(url) => url.to_string(),
    };
    time_ms.map_or_else(|| place.clone(), |time_ms| format!("{place} as of {}", show_time(time_ms)))
}

pub(super) fn record(data: &Path, request: &str) -> Result<(), String> {
    replace_file(&StdFs, &data.join(RECORD), request.as_bytes()).map_err(|error| error.to_string())
}

/// Marks a store that was salvaged, rebuilt or loaded from the files of Redis as not restored. Its epoch jumps as that of a restored store does.
pub(crate) fn record_no_restore(data: &Path) -> Result<(), String> {
    record(data, "")
}

fn recorded(data: &Path) -> Result<Option<String>, String> {
    let path = data.join(RECORD);
    match std::fs::read(&path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

/// Tells a node that has just been opened which restore `restore_from` asks for, and whether the data directory records
/// another one. Records the request if nothing is recorded yet, and empties the record if the setting is absent.
pub(crate) fn expect_restore(settings: &Settings, node: &Node) -> Result<(), String> {
    let earlier = recorded(&settings.data)?;
    let update = |request: &str| {
        // A node must start on a full disk.
        if let Err(error) = record(&settings.data, request) {
            tracing::warn!("cannot record the setting restore_from: {error}");
        }
    };

    let Some(location) = &settings.backup.restore_from else {
        if earlier.is_some_and(|earlier| !earlier.is_empty()) {
            update("");
        }
        return Ok(());
    };

    let source = describe(&Location::parse(location)?, settings.backup.restore_to_ms);
    let request = earlier.unwrap_or_else(|| {
        update(&source);
        source.clone()
    });

    let differs_from_earlier = request.strip_suffix(WAS_EMPTY).unwrap_or(&request) != source;
    node.expect_restore(RequestedRestore { source, differs_from_earlier });
    Ok(())
}
