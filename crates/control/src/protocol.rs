//! The protocol version that a node announces in its heartbeats, and when it joins.

use crate::map::NodeInfo;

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
