//! Raises the cluster version when an operator finalizes an upgrade.
//!
//! That takes two log entries. After `Finalize`, each node records the new version in its store, which
//! earlier releases then refuse to open. The planner proposes `Finalized` when all nodes have reported that,
//! and only then are the new features allowed. So no new data reaches a store that an earlier release would
//! open.

use crate::change::{Applied, Change};
use crate::detector::{DEAD_AFTER_MICROS, HEARTBEAT_EVERY_MICROS, View};
use crate::map::Map;
use crate::{Control, ControlError, MIGRATED_VERSION};
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::version::{NEWEST, OLDEST};
use kvorum_sync::StoreId;
use serde::Serialize;
use std::time::Duration;

/// The progress of an upgrade, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Upgrade {
    /// The cluster version, which decides the features that may be used.
    pub version: u16,
    /// The newest version that the reporting node can run.
    pub newest: u16,
    /// Whether an operator has finalized the upgrade, but some node has not recorded the new version yet.
    pub finalizing: bool,
    /// The nodes that have not left, sorted by name.
    pub nodes: Vec<NodeRelease>,
}

/// The release that a node runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodeRelease {
    /// The node's name.
    pub name: String,
    /// The newest cluster version that the node can run; `None` if the node cannot be reached.
    pub newest: Option<u16>,
}

impl Upgrade {
    /// Returns the reason why the upgrade cannot be finalized now, if there is one.
    pub fn obstacle(&self) -> Option<String> {
        self.nodes.iter().find_map(|NodeRelease { name, newest }| match newest {
            None => Some(format!("the node `{name}` cannot be reached: start it, or remove it")),
            Some(newest) if *newest < self.newest => {
                Some(format!("the node `{name}` runs a release that knows version {newest} only: upgrade it"))
            }
            Some(_) => None,
        })
    }
}

impl Map {
    /// Returns the cluster version, which decides the features that may be used. Nothing runs below
    /// [`MIGRATED_VERSION`], so an older map counts as that version.
    pub fn cluster_version(&self) -> u16 {
        self.finalized.max(MIGRATED_VERSION)
    }

    /// Begins to raise the cluster version to `to`, which every node must then record in its store. Returns
    /// `Outdated` if that has begun already, or if the cluster has a node that is not among the `nodes` that were
    /// found to support it.
    pub(crate) fn finalize(&mut self, to: u16, nodes: &[StoreId]) -> Applied {
        let were_all_checked = self.addresses().iter().all(|(store, _)| nodes.contains(store));
        if to <= self.finalizing || !were_all_checked {
            return Applied::Outdated;
        }
        self.finalizing = to;
        Applied::Done
    }

    pub(crate) fn raise_version(&mut self, to: u16) -> Applied {
        if to <= self.finalized || to > self.finalizing {
            return Applied::Outdated;
        }
        self.finalized = to;
        Applied::Done
    }
}

/// Returns the change that completes an upgrade, once every node has recorded the new version.
pub(crate) fn completion(map: &Map, view: &View) -> Option<Change> {
    let to = map.finalizing;
    let has_recorded = |(store, _): &(StoreId, String)| view.stored_versions.get(store) >= Some(&to);
    (to > map.finalized && map.addresses().iter().all(has_recorded)).then_some(Change::Finalized { to })
}

impl Control {
    /// Returns the cluster version and the releases of all nodes.
    pub fn upgrade(&self) -> Upgrade {
        let map = self.0.map();
        let mut upgrade = self.upgrade_of(&map);
        // Until the migration, the operator can still go back to the release of the stored version.
        if map.is_founded() {
            upgrade.version = map.finalized.max(OLDEST);
        }
        upgrade
    }

    /// Returns the progress of an upgrade: the cluster version in `map`, and the newest version that each node can run.
    fn upgrade_of(&self, map: &Map) -> Upgrade {
        // Take each node's version from its heartbeats. The cluster map would still show the higher version
        // of a node that has been downgraded.
        let release = |(store, _): (StoreId, String)| NodeRelease {
            name: crate::decommission::name_of(map, store),
            newest: self.0.detector.lock().protocol(store, self.0.now()),
        };

        let mut nodes: Vec<NodeRelease> = map.addresses().into_iter().map(release).collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let finalizing = map.finalizing > map.finalized;
        Upgrade { version: map.cluster_version(), newest: NEWEST, finalizing, nodes }
    }

    /// Waits until every node has sent another heartbeat, or counts as dead. An older heartbeat may come from
    /// a process that has since stopped, or has been replaced by an earlier release.
    async fn await_new_heartbeats(&self, map: &Map) {
        let begun = self.0.now();
        // A node that has been silent for at least as long as this wait has lasted has sent no heartbeat since.
        let is_awaited = |(store, _): &(StoreId, String)| {
            let now = self.0.now();
            let silent_micros = self.0.detector.lock().liveness(*store, now).silent_micros;
            silent_micros
                .is_some_and(|silent| (now.saturating_sub(begun)..DEAD_AFTER_MICROS).contains(&silent))
        };

        while map.addresses().iter().any(is_awaited) {
            tokio::time::sleep(Duration::from_micros(HEARTBEAT_EVERY_MICROS)).await;
        }
    }

    /// Begins to raise the cluster version to the newest one, after which no node can go back to an earlier
    /// release. Does nothing if that has begun already.
    ///
    /// # Errors
    /// Refuses unless every node is running and supports the version.
    pub fn finalize(&self) -> Boxed<'_, Result<(), ControlError>> {
        Box::pin(async move {
            let map = self.0.await_migrated_map().await?;
            if map.finalizing >= NEWEST {
                return Ok(());
            }

            self.await_new_heartbeats(&map).await;
            if let Some(obstacle) = self.upgrade_of(&map).obstacle() {
                return Err(ControlError::Refused(obstacle));
            }

            let nodes = map.addresses().into_iter().map(|(store, _)| store).collect();
            match self.change(Change::Finalize { to: NEWEST, nodes }).await? {
                // `Outdated` is also the reply if another request has begun to finalize, which counts as success.
                Applied::Outdated if self.map().finalizing < NEWEST => {
                    Err(ControlError::Refused("the cluster has changed meanwhile: try again".to_owned()))
                }
                _ => Ok(()),
            }
        })
    }
}
