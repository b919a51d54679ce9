//! The rules by which earlier cluster versions applied log entries.
//!
//! No node runs at these versions any more. But the log of an upgraded cluster still has their entries, and every
//! node must derive the same map from them as the release that wrote them. These rules therefore never change.

use crate::change::Refused;
use crate::map::{Map, NodeInfo};
use kvorum_catalog::eviction::Eviction;
use kvorum_catalog::settings::NamespaceSettings;

/// The versions of the releases 0.3.0, 0.4.0 and 0.5.0. A map of an earlier release records the version 0.
const RELEASE_0_3: u16 = 4;
const RELEASE_0_4: u16 = 5;
const RELEASE_0_5: u16 = 6;

impl Map {
    /// Sets the version of a new cluster to the lowest one at which its `founders` may found it.
    pub(crate) fn set_founding_version<'a>(&mut self, founders: impl Iterator<Item = &'a NodeInfo>) {
        let lowest = founders.map(|info| info.founding_version).min().unwrap_or(0);
        if lowest >= RELEASE_0_3 {
            self.finalized = lowest;
            self.finalizing = lowest;
        }
    }

    /// Turns off those settings of a founder's namespace that the version of the new cluster did not have.
    pub(crate) fn clear_later_settings(&self, settings: &mut NamespaceSettings) {
        if self.finalized < RELEASE_0_3 {
            settings.groups = None;
            settings.unordered_pipelines = false;
            settings.expiry_held_since = None;
            settings.eviction = Eviction::Off;
        }
        if self.finalized < RELEASE_0_4 {
            settings.leader_zone = None;
        }
    }

    /// Returns the number of replica groups that a namespace gets at its first use. Each shard used to be replicated
    /// by itself.
    pub(crate) fn first_group_count(&self, settings: &NamespaceSettings) -> u16 {
        if self.finalized < RELEASE_0_3 { settings.shards } else { settings.groups.unwrap_or(1) }
    }

    /// Returns `info` without the fields that the map does not keep, which used to include the zone.
    pub(crate) fn storable(&self, info: &NodeInfo) -> NodeInfo {
        let zone = if self.finalized < RELEASE_0_4 { String::new() } else { info.zone.clone() };
        NodeInfo { zone, founding_version: 0, ..info.clone() }
    }

    /// Refuses a numbered database beyond the built-in ones, if the version did not have such databases.
    pub(crate) fn check_more_databases(&self) -> Result<(), Refused> {
        if self.finalized < RELEASE_0_4 {
            return Err(Refused(format!("a database beyond 15 needs cluster version {RELEASE_0_4}")));
        }
        Ok(())
    }

    /// Returns whether the first replicas of a group avoid the nodes that are down.
    pub(crate) fn places_on_live_nodes(&self) -> bool {
        self.finalized >= RELEASE_0_5
    }
}
