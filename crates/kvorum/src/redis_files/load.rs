//! Creates a store from a snapshot or the append-only files of Redis.

use crate::backup::record_no_restore;
use crate::backup::serve_privately;
use crate::settings::Settings;
use crate::transfer::Console;
use kvorum_node::backup::create_store;
use kvorum_node::{Durability, Error, NodeParts};
use kvorum_transfer::{Format, ImportOptions, Source};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const ADVICE: &str = "A file with many databases needs a higher `databases`, and a value may take an eighth of `memory`. \
    BGREWRITEAOF in Redis removes unsupported commands from an append-only file, and FT.DROPINDEX an unsupported index.";

/// Creates the node's store from all of the Redis file at `path`, or creates none. If the process is killed meanwhile,
/// the next start begins again.
pub(super) fn load(settings: &Settings, path: &Path, format: Format) -> Result<(), String> {
    tracing::info!("loading {}", path.display());
    let make = |store: &Path| import(settings, path, format, store).map_err(Error::Invalid);

    NodeParts::real().and_then(|parts| create_store(&parts, &settings.data, make)).map_err(|error| {
        format!(
            "cannot load {}: {error}\n{ADVICE}\nTo start without this file, move it away; `kvorum import` can then load a part of it",
            path.display()
        )
    })?;

    // The new store would otherwise look like one that was restored from a backup.
    record_no_restore(&settings.data)
}

/// Returns where a store is loaded that is to replace the one in `data`.
pub(super) fn place_beside(data: &Path) -> PathBuf {
    data.with_file_name(format!("loading-{}", data.file_name().unwrap_or_default().display()))
}

/// Removes what an interrupted load has left at [`place_beside`]. The store in `data` must be locked.
pub(super) fn remove_abandoned(data: &Path) -> Result<(), String> {
    let place = place_beside(data);
    match std::fs::remove_dir_all(&place) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(format!("cannot remove {}: {error}", place.display()))
        }
        _ => Ok(()),
    }
}

/// Imports a file of Redis into the new store in `store`, through a private server, and flushes that. Fails if any record
/// is rejected.
fn import(settings: &Settings, path: &Path, format: Format, store: &Path) -> Result<(), String> {
    let options = ImportOptions {
        format: Some(format),
        is_automatic: true,
        work_dir: Some(store.to_owned()),
        ..ImportOptions::default()
    };

    serve_privately(store, settings, |node, endpoint| {
        // An incomplete store is discarded, so only its final state has to be durable.
        node.set_durability(Durability::Written);

        let accepts_guesses = false;
        let counts = kvorum_transfer::import(
            &Source::Path(path.to_owned()),
            endpoint,
            &options,
            &Console::new(accepts_guesses),
        );
        let counts = counts.map_err(|error| error.to_string())?;
        if counts.rejected > 0 {
            return Err(counts.to_string());
        }

        node.flush().map_err(|error| error.to_string())?;
        tracing::info!(event = "redis_data_loaded", "loaded {}: {counts}", path.display());
        Ok(())
    })
}
