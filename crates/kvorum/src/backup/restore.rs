//! `kvorum restore`.

use super::location::{Location, Source};
use super::namespace::restore_namespace;
use super::summary::{about, restore_warnings};
use crate::output::{print_line, tell};
use crate::settings::Settings;
use clap::ArgMatches;

/// Restores a backup into the configured data directory, or one namespace into a running node.
pub(crate) fn restore(settings: &Settings, matches: &ArgMatches) -> Result<(), String> {
    let source = Source::open(settings, Location::of(matches)?, matches.get_one("at").copied())?;
    if let Some(name) = matches.get_one::<String>("namespace") {
        return restore_namespace(settings, &source, name, matches);
    }
    let data = &settings.data;
    let restored = source.restore(data)?;
    print_line!("restored {source} to {}: {}", data.display(), about(&restored.page));
    tell!("{}", restore_warnings(&restored));
    print_line!("new store: id {}, epoch {}", restored.store_id, restored.epoch);
    print_line!("serve it with: kvorum --data {}", data.display());
    Ok(())
}
