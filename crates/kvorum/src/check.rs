//! `kvorum check`: verifies a backup or a store that is not in use, and salvages intact data.

use crate::backup::{about, show_size};
use crate::cli::Saving;
use crate::meter::Meter;
use crate::output::tell_line;
use crate::settings::Settings;
use kvorum_engine::fs::StdFs;
use kvorum_engine::{CheckProgress, Checked, Error, Misordered, Parts};
use kvorum_node::NodeParts;
use kvorum_node::backup;
use std::path::Path;

/// Reads everything in `dir` and reports damage, which is returned as an error. With `saving`, the intact
/// data is copied into a new store.
pub(crate) fn check(settings: &Settings, dir: &Path, saving: Option<&Saving>) -> Result<(), String> {
    if backup::is_backup(&StdFs, dir).map_err(|error| error.to_string())? {
        return match saving {
            None => check_backup(dir),
            Some(_) => Err(format!("{} is a backup: kvorum restore makes a store of it", dir.display())),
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
        Saving::Salvage(target) => (kvorum_engine::salvage(dir, target, &engine, &parts), target),
        Saving::Rebuild(target) => (kvorum_engine::rebuild(dir, target, &engine, &parts), target),
    };
    let saved = saved.map_err(|error| match saving {
        Saving::Salvage(_) => explain(dir, &error),
        Saving::Rebuild(_) => format!("cannot make a store of the log in {}: {error}", dir.display()),
    })?;
    let told = tell(dir, &saved.checked);
    let parts = NodeParts::real().map_err(|error| error.to_string())?;
    let store_id = backup::make_own(&parts, target).map_err(|error| error.to_string())?;
    tell_line!("brought {} operations to {}", saved.operations, target.display());
    if saved.lost > 0 {
        tell_line!("lost at least {} operations", saved.lost);
    }
    tell_line!("a store of its own: id {store_id}; serve it with: kvorum --data {}", target.display());
    told
}

fn check_store(engine: &kvorum_engine::Settings, parts: &Parts, dir: &Path) -> Result<(), String> {
    let meter = Meter::new("check");
    let mut show = |at: CheckProgress| meter.show_bytes(at.bytes, at.of_bytes);
    let checked = kvorum_engine::check_showing(dir, engine, parts, &mut show);
    meter.end();
    tell(dir, &checked.map_err(|error| explain(dir, &error))?)
}

fn check_backup(dir: &Path) -> Result<(), String> {
    let meter = Meter::new("check");
    let inspected = backup::inspect(&StdFs, dir, &mut |done| meter.show(done));
    meter.end();
    let (page, damages) = inspected.map_err(|error| error.to_string())?;
    for damage in &damages {
        tell_line!("{damage}");
    }
    tell_line!("backup in {}: {}", dir.display(), about(&page));
    verdict(dir, damages.len() as u64)
}

fn tell(dir: &Path, checked: &Checked) -> Result<(), String> {
    for damage in &checked.damages {
        tell_line!("{damage}");
    }
    let more = checked.damage_count.saturating_sub(checked.damages.len() as u64);
    if more > 0 {
        tell_line!("and {more} damages more");
    }
    let size = show_size(checked.bytes);
    tell_line!(
        "store in {}: {} files, {size}, {} records in the log",
        dir.display(),
        checked.files,
        checked.log_records
    );
    if checked.torn_bytes > 0 {
        tell_line!(
            "the log ends with {} that are not whole, as a crash leaves them: a start drops them, with at least {} operations",
            show_size(checked.torn_bytes),
            checked.torn_operations
        );
    }
    checked.misordered.iter().for_each(report_misordered);
    if checked.is_clean() && !checked.misordered.is_empty() {
        return Err(format!(
            "the files in {} are intact, but an earlier build left tables in the wrong order. See \"Tables in \
             the wrong order\" in docs/operations.md",
            dir.display()
        ));
    }
    verdict(dir, checked.damage_count)
}

fn report_misordered(found: &Misordered) {
    let Misordered { tree, hidden_entries, revived_entries, .. } = found;
    let tree = tree.escape_debug();
    if *hidden_entries > 0 {
        tell_line!(
            "tree {tree}: old versions hide newer entries (count: {hidden_entries}). Starting the node repairs this; \
             then run `kvorum cluster verify`"
        );
    }
    if *revived_entries > 0 {
        tell_line!(
            "tree {tree}: cancelled writes may be visible again (count: {revived_entries}). This cannot be repaired \
             in place: replace the node with an empty one, which copies its data from the others"
        );
    }
}

fn verdict(dir: &Path, damages: u64) -> Result<(), String> {
    if damages == 0 {
        tell_line!("no damage");
        return Ok(());
    }
    let plural = if damages == 1 { "" } else { "s" };
    Err(format!("{} has {damages} damage{plural}, listed above", dir.display()))
}

fn explain(dir: &Path, error: &Error) -> String {
    match error {
        Error::Locked { .. } => {
            format!("{error}: stop it first, or take a backup of it: kvorum backup TARGET")
        }
        Error::TooLarge { .. } => {
            format!(
                "cannot save {}: {error}. It was written with more memory: add --memory or --max-value as of then",
                dir.display()
            )
        }
        _ => format!("cannot check {}: {error}", dir.display()),
    }
}
