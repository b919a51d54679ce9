//! A change of the replication factor of an available namespace.
//!
//! A majority of the new replicas need not have the entries that a majority of the former ones has acknowledged. So
//! requests need both majorities until every node has copied its entries to the new replicas.

use crate::error::Result;
use crate::namespace::Mode;
use crate::settings::{NamespaceSettings, REPLICATION_DEFAULT};
use crate::version::Feature;
use serde::{Deserialize, Serialize};

/// A change of the replication factor whose entries are still being copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationChange {
    /// The last factor for which all entries were in place.
    pub former: u8,
    /// The factor that the namespace's settings have now.
    pub target: u8,
    /// How often the factor has been changed since `former`. It tells a change from an earlier one with the same target.
    pub serial: u32,
}

impl NamespaceSettings {
    /// Begins a change of the replication factor, if these settings of an available namespace have another one than `old`.
    ///
    /// # Errors
    /// [`Error::Invalid`](crate::Error::Invalid) if the cluster version does not allow that.
    pub fn stage_replication(&mut self, old: &NamespaceSettings, cluster_version: u16) -> Result<()> {
        let former = old.replication.unwrap_or(REPLICATION_DEFAULT);
        let target = self.replication.unwrap_or(REPLICATION_DEFAULT);
        if self.mode == Mode::Strong || former == target {
            return Ok(());
        }
        Feature::StagedReplication.check(cluster_version)?;

        // During an unfinished change, all writes have reached the replicas from before it.
        let last = old.replication_change.unwrap_or(ReplicationChange { former, target, serial: 0 });
        self.replication_change =
            Some(ReplicationChange { target, serial: last.serial.wrapping_add(1), ..last });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace_row::Row;
    use crate::settings::NamespaceChange;
    use crate::version::NEWEST;

    fn set(old: &NamespaceSettings, factor: u8, version: u16) -> Result<NamespaceSettings> {
        let mut settings = old.with(&[NamespaceChange::Replication(Some(factor))])?;
        settings.stage_replication(old, version)?;
        Ok(settings)
    }

    #[test]
    fn an_unfinished_change_keeps_its_former_factor_and_survives_a_restart() {
        let default = NamespaceSettings::new(Mode::Available);
        assert_eq!(set(&default, 3, 6).unwrap().replication_change, None);
        assert!(set(&default, 5, 6).is_err());

        let settings = set(&set(&default, 5, NEWEST).unwrap(), 1, NEWEST).unwrap();
        assert_eq!(settings.replication_change, Some(ReplicationChange { former: 3, target: 1, serial: 2 }));

        let row = Row::kept("carts", settings);
        assert_eq!(Row::decode(&row.encode()), Ok(row));
    }
}
