//! `kvorum restore --namespace`: copies one namespace of a backup into a running node or cluster.

use super::location::Source;
use super::scratch::ScratchDir;
use super::summary::restore_warnings;
use crate::output::{print_line, tell};
use crate::settings::Settings;
use crate::transfer::{Console, endpoint};
use clap::ArgMatches;
use kvorum_node::Node;
use kvorum_transfer::{Endpoint, Error, NamespaceState, copy_namespace, create_namespace, namespace_state};
use std::path::{Path, PathBuf};

/// Restores the backup into a temporary store, serves that on loopback, and copies the namespace `name` from there into
/// the running node. The target namespace (`--into`) is created with the settings from the backup if it is missing.
pub(super) fn restore_namespace(
    settings: &Settings,
    source: &Source,
    name: &str,
    matches: &ArgMatches,
) -> Result<(), String> {
    let into = matches.get_one::<String>("into").map_or(name, String::as_str);
    let target = endpoint(settings)?;
    let overwrite = matches.get_flag("overwrite");
    // Check the target before the long download, and again after it.
    check_target(&target, into, overwrite)?;

    let scratch = ScratchDir::create(matches.get_one("work-dir").map_or(Path::new("."), PathBuf::as_path))?;
    let restored = source.restore(settings, &scratch.store(), Some(name))?;
    tell!("{}", restore_warnings(settings, source, &restored));

    let counts = scratch.serve(settings, |node, local| {
        let stored = stored_settings(node, name)?;
        if check_target(&target, into, overwrite)? == NamespaceState::Missing {
            create_namespace(&target, into, &stored)
                .map_err(|error| format!("cannot create the namespace {into}: {error}"))?;
        }

        let accepts_guesses = false;
        copy_namespace(local, name, &target, into, &Console::new(accepts_guesses)).map_err(|error| {
            let advice = match error {
                Error::Refused(_) => "choose another with --into, or remove the cause and pass --overwrite",
                _ => "repeat the restore with --overwrite",
            };
            format!("{error}; the namespace {into} may hold a part of the keys: {advice}")
        })
    })?;

    let is_complete = || restored.losses.is_empty() && restored.page.missing().is_empty();
    if counts.read == 0 && !is_complete() {
        return Err(format!(
            "nothing was restored: the backup is partial or damaged, and has no key of namespace {name}"
        ));
    }
    if counts.read == 0 {
        print_line!("warning: namespace {name} has no keys in the backup");
    }
    print_line!("restored namespace {name} of {source} into {into} at {}: {counts}", target.address);
    Ok(())
}

fn check_target(target: &Endpoint, into: &str, overwrite: bool) -> Result<NamespaceState, String> {
    match namespace_state(target, into).map_err(|error| error.to_string())? {
        NamespaceState::HasKeys if !overwrite => Err(format!(
            "the namespace {into} at {} contains keys: choose another with --into, or replace keys of the same name with --overwrite",
            target.address
        )),
        state => Ok(state),
    }
}

/// Returns the settings of a namespace in the backup.
fn stored_settings(node: &Node, name: &str) -> Result<Vec<(&'static str, String)>, String> {
    let Some(namespace) = node.namespaces().get(name.as_bytes()) else {
        let names: Vec<_> = node.namespaces().list().into_iter().map(|namespace| namespace.name).collect();
        return Err(format!("the backup has no namespace {name}, only {}", names.join(", ")));
    };
    // Held expiry belongs to a migration, which would never release it in the copy.
    Ok(namespace.settings.pairs().into_iter().filter(|(setting, _)| *setting != "expiry").collect())
}
