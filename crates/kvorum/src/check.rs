//! `kvorum check`: verifies a backup or a store that is not in use, and salvages intact data.

use crate::backup::{Location, Source, about, missing_data, record_no_restore, show_size};
use crate::cli::RecoveryMode;
use crate::meter::ProgressMeter;
use crate::output::{print_line, tell};
use crate::settings::Settings;
use kvorum_engine::fs::StdFs;
use kvorum_engine::{CheckProgress, Checked, Error, Misordered, Parts};
use kvorum_node::NodeParts;
use kvorum_node::backup;
use std::path::Path;

/// Reads the whole store or backup at `dir` and reports damage, which is returned as an error. `at_ms` selects one of the
/// backups in a bucket. With `saving`, the intact data of a store is copied into a new one, and damage in the original is
/// still returned as an error afterwards.
pub(crate) fn check(
    settings: &Settings,
    dir: &Path,
    at_ms: Option<u64>,
    saving: Option<&RecoveryMode>,
) -> Result<(), String> {
    let source = Source::open(settings, Location::parse(dir)?, at_ms)?;
    let is_backup = !matches!(source, Source::Directory(_))
        || backup::is_backup(&StdFs, dir).map_err(|error| error.to_string())?;
    if is_backup {
        return match saving {
            None => check_backup(settings, &source),
            Some(_) => Err(format!(
                "{source} is a backup: use kvorum restore to create a store from it, with --restore-damaged if it is damaged"
            )),
        };
    }
    backup::refuse_unfinished(&StdFs, dir).map_err(|error| error.to_string())?;

    let mut engine = kvorum_node::store_settings();
    engine.wal_dir.clone_from(&settings.wal_dir);
    engine.memory_bytes = settings.memory_bytes();
    engine.max_value_bytes = settings.max_value_bytes;
    let parts = Parts::real();
    let Some(saving) = saving else { return check_store(&engine, &parts, dir) };

    let (saved, target) = match saving {
        RecoveryMode::Salvage(target) => (kvorum_engine::salvage(dir, target, &engine, &parts), target),
        RecoveryMode::Rebuild(target) => (kvorum_engine::rebuild(dir, target, &engine, &parts), target),
    };
    let saved = saved.map_err(|error| match saving {
        RecoveryMode::Salvage(_) => explain(dir, &error),
        RecoveryMode::Rebuild(_) => {
            format!("cannot rebuild a store from the log in {}: {error}", dir.display())
        }
    })?;
    let outcome = report(dir, &saved.checked);

    // The new store may lack acknowledged writes, so it must not pass for the old one, nor for a restored backup.
    let parts = NodeParts::real().map_err(|error| error.to_string())?;
    let store_id = backup::assign_new_identity(&parts, target).map_err(|error| error.to_string())?;
    record_no_restore(target)?;

    print_line!("copied {} operations to {}", saved.operations, target.display());
    if saved.lost > 0 {
        print_line!("lost at least {} operations", saved.lost);
    }
    print_line!("new store: id {store_id}; serve it with: kvorum --data {}", target.display());
    outcome
}

fn check_store(engine: &kvorum_engine::Settings, parts: &Parts, dir: &Path) -> Result<(), String> {
    let meter = ProgressMeter::new("check");
    let mut show = |progress: CheckProgress| meter.show_bytes(progress.bytes, progress.of_bytes);
    let checked = kvorum_engine::check_showing(dir, engine, parts, &mut show);
    meter.end();
    report(dir, &checked.map_err(|error| explain(dir, &error))?)
}

/// Reads a whole backup, and prints its damaged files and a summary. Fails if it is damaged, or is a partial backup
/// without any data.
fn check_backup(settings: &Settings, source: &Source) -> Result<(), String> {
    let (page, damages) = source.inspect(settings)?;
    for damage in &damages {
        print_line!("{damage}");
    }
    print_line!("backup in {source}: {}", about(&page));
    tell!("{}", missing_data(&page));

    page.require_data().map_err(|error| error.to_string())?;
    let advice = "`kvorum backup --verify` to the same place replaces the files that the node still has, and `kvorum restore --restore-damaged omit` restores the intact shards";
    verdict(source, damages.len() as u64).map_err(|damage| format!("{damage}; {advice}"))
}

/// Prints the findings of a store's check. Fails if the store is damaged, or has tables in the wrong order.
fn report(dir: &Path, checked: &Checked) -> Result<(), String> {
    for damage in &checked.damages {
        print_line!("{damage}");
    }
    let more = checked.damage_count.saturating_sub(checked.damages.len() as u64);
    if more > 0 {
        print_line!("and {more} more");
    }

    let size = show_size(checked.bytes);
    print_line!(
        "store in {}: {} files, {size}, {} records in the log",
        dir.display(),
        checked.files,
        checked.log_records
    );
    if checked.torn_bytes > 0 {
        print_line!(
            "the log ends with {} of incomplete records, which is normal after a crash: the next start drops them, with at least {} operations",
            show_size(checked.torn_bytes),
            checked.torn_operations
        );
    }

    for misordered in &checked.misordered {
        report_misordered(misordered);
    }
    if checked.is_clean() && !checked.misordered.is_empty() {
        return Err(format!(
            "the files in {} are intact, but release 0.2.0 or earlier left tables in the wrong order. \
             See \"Tables in the wrong order\" in the changelog of release 0.3.0",
            dir.display()
        ));
    }
    verdict(&dir.display(), checked.damage_count)
}

/// Prints the effects of tables that an old release left in the wrong order in one tree, each with its remedy.
fn report_misordered(found: &Misordered) {
    let Misordered { tree, hidden_entries, revived_entries, .. } = found;
    let tree = tree.escape_debug();
    if *hidden_entries > 0 {
        print_line!(
            "tree {tree}: old versions hide newer entries (count: {hidden_entries}). Starting the node repairs this; \
             then run `kvorum cluster verify`"
        );
    }
    if *revived_entries > 0 {
        print_line!(
            "tree {tree}: cancelled writes may be visible again (count: {revived_entries}). This cannot be repaired \
             in place: replace the node with an empty one, which copies its data from the others"
        );
    }
}

fn verdict(checked: &dyn std::fmt::Display, damages: u64) -> Result<(), String> {
    if damages == 0 {
        print_line!("no damage");
        return Ok(());
    }
    let plural = if damages == 1 { "" } else { "s" };
    Err(format!("{checked} is damaged in {damages} place{plural}, listed above"))
}

/// Returns the message for an error of checking or salvaging the store in `dir`, with a remedy if there is one.
fn explain(dir: &Path, error: &Error) -> String {
    match error {
        Error::Locked { .. } => {
            format!("{error}: stop it first, or take a backup of it: kvorum backup TARGET")
        }
        Error::TooLarge { .. } => {
            format!(
                "cannot salvage {}: {error}. It was written with higher limits: pass the original --memory or --max-value",
                dir.display()
            )
        }
        _ => format!("cannot check {}: {error}", dir.display()),
    }
}
