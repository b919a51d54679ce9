//! The state of the available namespaces in the status of the cluster.

use kvorum_control::{Fetching, Map};
use kvorum_sync::StoreId;
use serde::Serialize;

/// A node that still has to fetch entries of available namespaces, because it has joined, has an empty disk, or
/// has taken over slots from another node.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct FetchingStatus {
    /// The name of the node.
    pub node: String,
    /// The names of the namespaces.
    pub namespaces: Vec<String>,
    /// The names of the nodes from which it still has to fetch; empty if it has not found that out yet.
    pub from: Vec<String>,
}

impl FetchingStatus {
    pub(super) fn of(map: &Map, fetching: &Fetching, name: impl Fn(StoreId) -> String) -> FetchingStatus {
        let mut from: Vec<String> = fetching.sources.iter().copied().map(&name).collect();
        from.sort_unstable();
        let namespaces = fetching.namespaces.iter().map(|id| map.namespace_name(*id)).collect();
        FetchingStatus { node: name(fetching.store), namespaces, from }
    }
}
