//! `kvorum restore`.

use super::location::{Location, Source};
use super::namespace::restore_namespace;
use super::request;
use super::summary::{about, restore_warnings};
use crate::output::{print_line, tell};
use crate::settings::Settings;
use clap::ArgMatches;
use kvorum_engine::fs::StdFs;
use kvorum_node::backup::awaits_restore;

/// Restores a backup into the configured data directory, or one namespace into a running node.
pub(crate) fn restore(settings: &Settings, matches: &ArgMatches) -> Result<(), String> {
    let location = Location::of(matches)?;
    let requested = request::describe(&location, settings.backup.restore_to_ms);
    let source = Source::open(settings, location, matches.get_one("at").copied())?;
    if let Some(name) = matches.get_one::<String>("namespace") {
        return restore_namespace(settings, &source, name, matches);
    }

    let data = &settings.data;
    let restored = source.restore(settings, data, None)?;
    // With this record, a node can tell whether its setting `restore_from` asks for another restore than this one.
    request::record(data, &requested)?;

    print_line!("restored {source} to {}: {}", data.display(), about(&restored.page));
    tell!("{}", restore_warnings(settings, &source, &restored));
    print_line!("new store: id {}, epoch {}", restored.store_id, restored.epoch);
    print_line!("serve it with: kvorum --data {}", data.display());
    Ok(())
}

/// Restores `restore_from` before a node with an empty directory starts. `name` is its name in a cluster, where only the
/// first of `peers` by name restores, and no node that joins.
pub(crate) fn restore_at_start(settings: &Settings, name: Option<&str>) -> Result<(), String> {
    let Some(location) = &settings.backup.restore_from else {
        if settings.backup.restore_to_ms.is_some() {
            return Err("restore_to needs restore_from".to_owned());
        }
        return Ok(());
    };

    let location = Location::parse(location)?;
    let is_founder = settings.join.is_none()
        && settings.peers.iter().min().is_none_or(|(first, _)| Some(&**first) == name);
    if !is_founder || !awaits_restore(&StdFs, &settings.data).map_err(|error| error.to_string())? {
        return Ok(());
    }

    let source = Source::open(settings, location, None)?;
    tracing::info!("restoring {source}");
    let restored = source.restore(settings, &settings.data, None)?;
    for line in restore_warnings(settings, &source, &restored).lines() {
        tracing::warn!("{line}");
    }
    tracing::info!(event = "backup_restored", "restored {source}: {}", about(&restored.page));
    Ok(())
}
