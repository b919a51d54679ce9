//! Describes backups to the user.

use super::location::Source;
use crate::settings::Settings;
use kvorum_node::backup::{OnDamage, Page, Restored};

/// Returns the lines of a warning about the data that a partial backup lacks, or nothing.
pub(crate) fn missing_data(page: &Page) -> String {
    match page.missing() {
        [] => String::new(),
        missing => format!("WARNING: this backup is partial. It lacks:\n  {}\n", missing.join("\n  ")),
    }
}

/// Returns a line for each node that took no part in a backup.
pub(crate) fn skipped_nodes(page: &Page) -> String {
    let line = |name| {
        format!(
            "{name} did not respond and was skipped: writes acknowledged with a smaller ack than their namespace's default may be missing\n"
        )
    };
    page.parts.iter().flat_map(|parts| &parts.absent).map(line).collect()
}

/// Returns lines about the data that a restored store lacks, or nothing.
pub(super) fn restore_warnings(settings: &Settings, source: &Source, restored: &Restored) -> String {
    let single_node_warning =
        "this is a backup of a single node of a cluster: it lacks data that only other nodes stored\n";
    let mut history_warnings = String::new();
    // Only a restore to a past moment has this list, even if it is empty.
    if let Some(names) = &restored.without_history {
        if !names.is_empty() {
            history_warnings = format!(
                "WARNING: these namespaces have no history for that moment, and are in a later state: {}\n",
                names.join(", ")
            );
        }
        history_warnings += "if a namespace was dropped after that moment, it is missing: restore it from an earlier backup with --namespace\n";
    }

    let damage = damage_warnings(source, restored, settings.backup.on_damage);
    missing_data(&restored.page)
        + &damage
        + &history_warnings
        + if restored.is_part { single_node_warning } else { "" }
}

/// Returns lines that name the damaged files of a backup and the data that the restore has lost with them, or nothing.
fn damage_warnings(source: &Source, restored: &Restored, on_damage: OnDamage) -> String {
    let mut text = String::new();
    if !restored.damaged_files.is_empty() {
        text += "WARNING: these files of the backup are damaged or missing:\n";
        for file in &restored.damaged_files {
            text += &format!("  {}\n", source.describe_file(file));
        }

        text += match on_damage {
            _ if restored.losses.is_empty() => "the restored data does not depend on them\n",
            OnDamage::Salvage => {
                "some keys may be missing, outdated or incomplete, or back after their deletion, in:\n"
            }
            _ => "keys are missing in:\n",
        };
        for loss in &restored.losses {
            text += &format!("  {loss}\n");
        }
    }
    text
}

/// Returns a one-line summary of a backup from its manifest (`page`).
pub(crate) fn about(page: &Page) -> String {
    let files = page.files.len();
    let size = show_size(page.bytes());
    let id = &page.store_id;
    match &page.parts {
        Some(parts) => {
            let nodes = parts.nodes.len();
            let noun = if nodes == 1 { "node" } else { "nodes" };
            let partial = if parts.missing.is_empty() { "" } else { ", partial" };
            format!("{files} files, {size}, cluster {id}, from the replicas of {nodes} {noun}{partial}")
        }
        None => format!("{files} files, {size}, store {id}, sequence {}", page.sequence),
    }
}

/// Formats a size in human-readable units; exactly if it is below 1 KiB.
pub(crate) fn show_size(bytes: u64) -> String {
    indicatif::HumanBytes(bytes).to_string()
}
