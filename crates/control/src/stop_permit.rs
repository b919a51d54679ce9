//! The permission to stop, as the cluster map records it.

use kvorum_catalog::has_test_mutation;
use kvorum_sync::StoreId;
use serde::{Deserialize, Serialize};

/// The state of the permission to stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopPermit {
    /// The number of grants so far.
    pub serial: u64,
    /// The node that has the permission now.
    pub holder: Option<StoreId>,
    /// The run of the holder's process that may stop; `None` if the map did not have the current one yet.
    pub boot: Option<u64>,
}

impl StopPermit {
    pub(crate) fn is_unused(&self) -> bool {
        self.serial == 0
    }

    /// Returns the holder, unless that is `store`.
    pub(crate) fn holder_other_than(&self, store: StoreId) -> Option<StoreId> {
        self.holder.filter(|holder| *holder != store && !has_test_mutation!("stop-permit-shared"))
    }

    /// Grants or renews the permission, unless there has been a grant since the one numbered `after`, which
    /// would make the proposer's safety check outdated. Returns whether it was granted.
    pub(crate) fn grant(&mut self, store: StoreId, boot: Option<u64>, after: u64) -> bool {
        if self.serial != after || self.holder_other_than(store).is_some() {
            return false;
        }
        *self = StopPermit { serial: after + 1, holder: Some(store), boot };
        true
    }

    /// Ends the grant with this number. Returns whether it was in force.
    pub(crate) fn end(&mut self, serial: u64) -> bool {
        if self.serial != serial || self.holder.is_none() {
            return false;
        }
        *self = StopPermit { serial, holder: None, boot: None };
        true
    }
}
