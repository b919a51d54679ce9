//! Brings a store without a cluster to the lowest cluster version at which commands run. A member of a cluster gets
//! that version from the control plane instead, once no earlier release runs.

use super::known_peers;
use kvorum_catalog::{Error, Result};
use kvorum_control::MIGRATED_VERSION;
use kvorum_engine::Store;
use kvorum_execute::counters::Timings;
use kvorum_execute::settings::NodeSettings;
use kvorum_execute::{LocalStore, NodeParts};

/// Opens the local state of a node. Migrates the store unless it `has_cluster_state`. Blocks.
pub(crate) fn open_local(
    settings: NodeSettings,
    store: Store,
    parts: NodeParts,
    timings: Timings,
    has_cluster_state: bool,
) -> Result<LocalStore> {
    let is_new = store.tree_names().is_empty();
    if is_new {
        check_initial_version(&settings, &parts)?;
    }

    let local = LocalStore::open(settings, store, parts, timings)?;
    if !is_new && !has_cluster_state {
        local.store_version(MIGRATED_VERSION)?;
    }
    Ok(local)
}

/// Refuses to create a store at a version that no longer runs. The replacement of a damaged store is exempt, because it
/// takes the version of its cluster, and must work with unchanged settings.
fn check_initial_version(settings: &NodeSettings, parts: &NodeParts) -> Result<()> {
    let has_peers = |cluster| !known_peers::read(&*parts.storage.fs, &settings.data_dir, cluster).is_empty();
    if settings.initial_version >= MIGRATED_VERSION || settings.cluster.as_ref().is_some_and(has_peers) {
        return Ok(());
    }

    Err(Error::Invalid(format!(
        "initial_version is {}, but a new store needs at least {MIGRATED_VERSION}: remove the setting, or choose {MIGRATED_VERSION} to be able to go back to release 0.5.0",
        settings.initial_version
    )))
}
