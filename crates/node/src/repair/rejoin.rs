//! Returns a node to its cluster after it has lost its disk and founded a second one. What it wrote meanwhile is set
//! aside, and a new store joins the cluster that has claimed the node.

use super::set_aside::{SECOND_CLUSTER, StoreDirectory};
use crate::runtime::known_peers;
use kvorum_catalog::{Result, reach};
use kvorum_control::Claim;
use kvorum_engine::fs::Fs;
use kvorum_execute::LocalStore;
use kvorum_execute::settings::NodeSettings;

/// The file that asks the next start to set the store aside. It lists the addresses of the cluster to join.
const REQUEST: &str = "REJOIN";

/// Asks the next start to replace the store and to join the cluster of `claim`. Blocks.
pub(crate) fn request(local: &LocalStore, claim: &Claim) -> Result<()> {
    reach!("repair/rejoin-requested");
    let dir = &local.settings.data_dir;
    known_peers::write_to(&*local.fs, &dir.join(REQUEST), &claim.addresses)?;

    tracing::warn!(
        event = "cluster_rejoined",
        "this node has founded a cluster in an empty directory, but {:?} expects it in its own. The node restarts and joins that cluster; what it has written since its start is moved to {}",
        claim.caller,
        dir.join(SECOND_CLUSTER.kept).display()
    );
    Ok(())
}

/// Sets the store aside if the last run has found that it had founded a second cluster, or finishes such a move that
/// was interrupted. The new store then joins the cluster whose addresses that run has left in the file `REQUEST`.
/// Blocks.
pub(crate) fn resume(fs: &dyn Fs, settings: &NodeSettings) -> Result<()> {
    let dir = &settings.data_dir;
    let directory = StoreDirectory { fs, settings };
    if settings.cluster.is_none() {
        return Ok(());
    }

    if !directory.is_moving_to(&SECOND_CLUSTER)? {
        let Some(addresses) = known_peers::read_from(fs, &dir.join(REQUEST)) else { return Ok(()) };
        // A new store that finds known peers joins them, and never founds a cluster.
        known_peers::write(fs, dir, &Vec::from_iter(addresses))?;
    }
    directory.move_to(&SECOND_CLUSTER)
}
