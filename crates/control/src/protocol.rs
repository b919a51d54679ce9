//! Protocol versions for rolling upgrades. The map records the version of each node, and a feature that an
//! earlier version does not support is refused until the last such node has been upgraded.
//!
//! Nodes of version 1 announce no version, and drop the field from what they pass on. So any node that
//! receives a version missing from its map proposes it.

use super::{Control, Inner};
use crate::change::Change;
use crate::map::{Map, NodeInfo, NodeState};
use kvorum_sync::StoreId;

/// The protocol version of this build.
///
/// | version | release | what it adds |
/// | --- | --- | --- |
/// | 1 | 0.1.0 | |
/// | 2 | | collections with an entry for each element, streams; recreated numbered databases |
/// | 3 | 0.2.0 | a follower sends its epoch with forwarded reads, which confirms the leader without another round |
/// | 4 | 0.3.0 | cluster versions; replica groups |
/// | 5 | 0.4.0 | reports about available namespaces; claims on founders; zones in the map |
/// | 6 | 0.5.0 | errors with their origin and outcome; owners of function libraries |
/// | 7 | 0.6.0 | staged changes of replication; new replicas for empty groups |
///
/// From version 3 on, it is also the newest [cluster version](kvorum_catalog::version) that the build can
/// run.
pub const PROTOCOL: u16 = kvorum_catalog::version::NEWEST;

impl NodeInfo {
    /// Returns the node's protocol version; 1 if it announced none.
    pub fn protocol_version(&self) -> u16 {
        self.protocol.max(1)
    }
}

impl Map {
    /// Returns the minimum protocol version that a node needs to apply this map.
    pub(crate) fn required_protocol(&self) -> u16 {
        let has_recreated_database = self.namespaces.iter().any(|(id, row)| row.is_recreated_database(*id));
        self.finalizing.max(if has_recreated_database { 2 } else { 1 })
    }

    /// Returns whether the map lists a node with an earlier protocol version.
    pub(crate) fn has_earlier_releases(&self) -> bool {
        self.nodes.values().any(|row| row.state != NodeState::Left && row.info.protocol_version() < PROTOCOL)
    }
}

impl Control {
    /// Returns whether all nodes support this protocol version.
    pub fn all_support(&self, protocol: u16) -> bool {
        let map = self.map();
        map.nodes
            .iter()
            .all(|(store, row)| row.state == NodeState::Left || self.0.protocol_of(*store, &map) >= protocol)
    }
}

impl Inner {
    /// Returns a node's protocol version: from its heartbeat if it is alive, otherwise from the map.
    pub(super) fn protocol_of(&self, store: StoreId, map: &Map) -> u16 {
        if store == self.me {
            return PROTOCOL;
        }
        let heard = self.detector.lock().protocol(store, self.now());
        heard.unwrap_or_else(|| map.nodes.get(&store).map_or(1, |row| row.info.protocol_version()))
    }

    /// Returns a change that records a node's protocol version, if the map has an outdated one. That is a `Join`, which
    /// updates the information about a node that is already a member. Returns `None` while no Raft leader is known.
    pub(super) fn protocol_version_update(&self, map: &Map) -> Option<Change> {
        self.leader()?;

        let mut members = map.nodes.iter().filter(|(_, row)| row.state != NodeState::Left);
        members.find_map(|(store, row)| {
            let protocol = self.protocol_of(*store, map);
            let info = NodeInfo { protocol, ..row.info.clone() };
            (protocol > row.info.protocol_version()).then_some(Change::Join {
                store: *store,
                info,
                replaces: None,
            })
        })
    }
}
