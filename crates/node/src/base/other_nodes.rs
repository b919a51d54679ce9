//! Checks which features the other nodes support. During a rolling upgrade some nodes run the previous
//! release.

use kvorum_catalog::{Error, Result};
use kvorum_control::Control;
use std::sync::OnceLock;

/// The releases of the other nodes.
#[derive(Default)]
pub(crate) struct OtherNodes {
    /// The handle to the control plane, which knows the other nodes. Set only in a cluster.
    control: OnceLock<Control>,
}

impl OtherNodes {
    /// Connects to the control plane, so that later checks of feature support cover the cluster's nodes.
    pub(crate) fn follow(&self, control: Control) {
        let _ = self.control.set(control);
    }

    /// Fails while any node lacks the peer protocol version `protocol`, which the feature `what` requires.
    /// That node could be the next to lead a shard.
    pub(crate) fn check(&self, what: &str, protocol: u16) -> Result<()> {
        let why = self.control.get().and_then(|control| control.needs_update(protocol));
        why.map_or(Ok(()), |why| Err(Error::NotNow(format!("{what} are not possible yet: {why}"))))
    }
}
