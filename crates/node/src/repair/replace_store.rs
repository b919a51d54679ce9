//! Sets a damaged or rolled-back store aside, so that the node joins its cluster again as a new store.
//!
//! Nothing is moved until another node confirms that the control plane and every shard have a
//! majority without this store. So a mistake that makes all stores look damaged, such as a log
//! device that is not mounted, stops the nodes and costs no data.

use super::set_aside::{DAMAGED, StoreDirectory};
use crate::runtime::{Cluster, Inquirer, known_peers};
use kvorum_catalog::files::{failed, write_whole};
use kvorum_catalog::keys::{CONTROL_TREE, HINTS_TREE, SYSTEM_TREE};
use kvorum_catalog::{Error, Mode, Result};
use kvorum_engine::fs::Fs;
use kvorum_execute::LocalStore;
use kvorum_execute::settings::{ClusterSettings, NodeSettings};
use std::time::Duration;

/// Written by a running node that wants its next start to replace the store. It contains the reason.
const REQUEST: &str = "REPLACE";
const ASK_EVERY: Duration = Duration::from_secs(1);
/// How many times the other nodes are asked for permission to replace a store that can still be opened.
/// Without permission, the node then resumes serving from that store.
const REQUEST_TRIES: usize = 10;

/// The replacement of the store of a node that has other nodes in its cluster.
pub(crate) struct Replacement<'a> {
    fs: &'a dyn Fs,
    settings: &'a NodeSettings,
    cluster: &'a ClusterSettings,
    peers: Vec<String>,
}

impl<'a> Replacement<'a> {
    /// Returns `None` if there are no other nodes that could give the data back.
    pub(crate) fn of(fs: &'a dyn Fs, settings: &'a NodeSettings) -> Option<Replacement<'a>> {
        let cluster = settings.cluster.as_ref()?;
        let peers = known_peers::read(fs, &settings.data_dir, cluster);
        (!peers.is_empty()).then_some(Replacement { fs, settings, cluster, peers })
    }

    /// Finishes a replacement that was interrupted, or that the last run has requested. Blocks.
    pub(crate) fn resume(&self) -> Result<()> {
        let dir = &self.settings.data_dir;
        if self.directory().is_moving_to(&DAMAGED)? {
            return self.set_aside();
        }

        let request = dir.join(REQUEST);
        if !self.directory().exists(&request)? {
            return Ok(());
        }

        let why = "a file with the node's own state or with an available namespace is damaged";
        if self.wait_for_permission(why, REQUEST_TRIES)? {
            return self.set_aside();
        }

        // The cluster still depends on this store, so the node goes on serving from it.
        self.fs.remove(&request).map_err(|error| failed("remove", &request, error))
    }

    /// Replaces a store that cannot be used, for the reason `why`. Blocks until the cluster can do without it.
    pub(crate) fn run(&self, why: &str) -> Result<()> {
        self.wait_for_permission(why, usize::MAX)?;
        self.set_aside()
    }

    /// Asks the other nodes up to `tries` times whether they can do without this store. Returns whether they can.
    /// `why` is the reason for the replacement, for the log.
    fn wait_for_permission(&self, why: &str, tries: usize) -> Result<bool> {
        let inquirer = Inquirer::start(self.cluster)?;
        let mut logged_obstacle = String::new();

        for _ in 0..tries {
            let Err(obstacle) = inquirer.may_be_replaced(&self.peers) else {
                let kept = self.settings.data_dir.join(DAMAGED.kept);
                let kept = kept.display();
                tracing::warn!(
                    event = "store_damaged",
                    "{why}. The store is moved to {kept}, which can be salvaged or deleted later, and this node gets its data from the others"
                );
                return Ok(true);
            };

            if obstacle != logged_obstacle {
                tracing::error!(
                    event = "store_damaged",
                    "{why}. This node replaces its store as soon as the cluster no longer depends on it ({obstacle}): start the other nodes, or see `kvorum cluster status` there"
                );
                logged_obstacle = obstacle;
            }
            inquirer.pause(ASK_EVERY);
        }

        Ok(false)
    }

    fn set_aside(&self) -> Result<()> {
        self.directory().move_to(&DAMAGED)
    }

    fn directory(&self) -> StoreDirectory<'_> {
        StoreDirectory { fs: self.fs, settings: self.settings }
    }
}

/// Asks the next start to replace the store, if it has damage that no replica can repair and the
/// cluster can do without this node. Returns whether the node should now restart.
pub(crate) fn request_if_needed(local: &LocalStore, cluster: &Cluster) -> Result<bool, Error> {
    let damage = local.store.damage();
    // Whether a tree belongs to an available (leaderless) namespace.
    let is_available = |name: &str| {
        let namespaces = local.namespaces.all().filter(|namespace| namespace.id().mode() == Mode::Available);
        namespaces.flat_map(|namespace| local.trees(namespace.id())).any(|(_, tree)| &*tree.name() == name)
    };
    let is_irreparable =
        |name: &str| [SYSTEM_TREE, CONTROL_TREE, HINTS_TREE].contains(&name) || is_available(name);
    let Some((_, error)) = damage.iter().find(|(tree, _)| is_irreparable(tree)) else { return Ok(false) };

    if !cluster.control.obstacles_to_replacing(cluster.me).is_empty() {
        return Ok(false);
    }

    write_whole(&*local.fs, &local.settings.data_dir.join(REQUEST), format!("{error}\n").as_bytes())?;
    Ok(true)
}
