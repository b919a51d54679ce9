//! `kvorum restore`.

use super::location::{Location, Source};
use super::summary::{about, missing_data};
use crate::output::{print_line, tell};
use crate::settings::Settings;
use clap::ArgMatches;

/// Restores a backup into the configured data directory.
pub(crate) fn restore(settings: &Settings, matches: &ArgMatches) -> Result<(), String> {
    let source = Source::open(settings, Location::of(matches)?, matches.get_one("at").copied())?;
    let data = &settings.data;
    let restored = source.restore(data)?;
    print_line!("restored {source} to {}: {}", data.display(), about(&restored.page));
    tell!("{}", missing_data(&restored.page));
    if restored.is_part {
        print_line!(
            "this is a backup of a single node of a cluster: it lacks data that only other nodes stored"
        );
    }
    print_line!("new store: id {}, epoch {}", restored.store_id, restored.epoch);
    print_line!("serve it with: kvorum --data {}", data.display());
    Ok(())
}
