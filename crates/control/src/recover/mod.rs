//! Disaster recovery: makes the surviving nodes the cluster after a majority was lost for good.
//!
//! Every step can be repeated, so an interrupted recovery is finished by running it again.

mod plan;
mod take_over;
#[cfg(test)]
mod tests;

pub use plan::Recovery;

use crate::change::Change;
use crate::map::Map;
use crate::map::NodeState;
use crate::planner::PROPOSAL_CHANGES_MAX;
use crate::{Control, ControlError};
use kvorum_catalog::has_test_mutation;
use kvorum_catalog::link::Link;
use kvorum_catalog::reach;
use kvorum_catalog::settings::NamespaceChange;
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::version::Feature;
use kvorum_sync::StoreId;
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of proposals in one recovery. The map may change while a recovery is proposed, for
/// example by the first plan of a new leader.
const ROUNDS_MAX: usize = 64;

/// How long this node may take to see a change that it has proposed.
const SEEN_WITHIN: Duration = Duration::from_secs(10);

impl Control {
    /// Describes what [`Control::recover`] would do, and changes nothing.
    ///
    /// # Errors
    /// [`ControlError::Refused`] if a node in `lost` is running, or any other node is not running.
    pub fn plan_recovery(&self, lost: &[String]) -> Result<Recovery, ControlError> {
        let map = self.0.map();
        let view = self.view();
        let survivors = self.survivors(lost)?;
        Ok(Recovery::of(&map, &view, &survivors, self.0.needs_take_over(&survivors)))
    }

    /// Removes the lost nodes, and makes the surviving replicas the members of the control plane
    /// and of each group that has no majority without them. Returns the plan as it was made before the first change.
    ///
    /// # Errors
    /// As [`Control::plan_recovery`]; [`ControlError::Unknown`] if it was not finished.
    pub fn recover<'f>(&'f self, lost: &'f [String]) -> Boxed<'f, Result<Recovery, ControlError>> {
        Box::pin(async move {
            let survivors = self.survivors(lost)?;
            let recovery = self.plan_recovery(lost)?;
            // Resolve the names now. Once the control plane works again, empty replacement nodes can take them.
            let lost: Vec<StoreId> = lost.iter().filter_map(|name| self.0.map().named(name)).collect();

            // A control plane that has lost its majority needs a leader before anything can be proposed.
            if recovery.control_plane {
                self.0.take_over_by_best(&survivors).await.map_err(ControlError::Unknown)?;
            }

            // The data of an earlier release can be migrated only now. Its replicas are not open before that.
            self.0.await_migrated_map().await?;

            for _ in 0..ROUNDS_MAX {
                let version = self.0.map().version;
                let changes = self.next_recovery_changes(&survivors, &lost);
                if changes.is_empty() {
                    return Ok(recovery);
                }

                let answers = self.0.propose(changes).await?;
                if let Some(refused) = answers.0.into_iter().find_map(Result::err) {
                    return Err(ControlError::Unknown(refused.0));
                }

                let mut maps = self.changes();
                // Wait until the local map has the changes. A timeout is harmless: the same changes are proposed
                // again, and are found to be outdated.
                let _ = tokio::time::timeout(SEEN_WITHIN, maps.wait_for(|map| map.version > version)).await;
            }
            Err(ControlError::Unknown("the cluster map keeps changing; run the recovery again".to_owned()))
        })
    }

    /// Returns the nodes that remain without those named in `lost`, or the reason why they cannot be recovered.
    fn survivors(&self, lost: &[String]) -> Result<BTreeSet<StoreId>, ControlError> {
        let survivors = plan::survivors(&self.0.map(), &self.view(), lost).map_err(ControlError::Refused)?;
        if self.is_diverged() && survivors.len() > 1 {
            let text = "this node has diverged from the others, so it can only be recovered as the sole survivor: stop all other nodes and name them";
            return Err(ControlError::Refused(text.to_owned()));
        }
        Ok(survivors)
    }

    /// Returns the next changes of a disaster recovery; none once it is complete. The `lost` nodes are removed
    /// first, so that they cannot return to a cluster that has gone on without their data. After that, only the
    /// groups that have lost their majority get new members, which are chosen from the survivors.
    fn next_recovery_changes(&self, survivors: &BTreeSet<StoreId>, lost: &[StoreId]) -> Vec<Change> {
        reach!("recover/changes-planned");
        let map = self.0.map();
        let view = self.view();

        // Cancel the decommissioning of survivors, because the map refuses to remove its last staying node.
        let leaving = survivors.iter().copied().filter(|store| map.is_leaving(*store));
        let mut changes: Vec<Change> = Vec::new();
        for store in leaving {
            if !has_test_mutation!("recovery-keeps-removals") {
                changes.push(Change::SetNode { store, from: NodeState::Leaving, to: NodeState::Up });
            }
        }

        for store in lost.iter().copied().filter(|store| !map.has_left(*store)) {
            changes.push(Change::SetNode { store, from: map.state(store), to: NodeState::Left });
        }
        if !changes.is_empty() {
            // The recovery may lose writes, so no reader of a history may continue it.
            changes.extend(notices_to_followers(&map));
            return changes;
        }

        // A node that has joined meanwhile may already be a member of a recovered group. A survivor that had already
        // handed off its data may have left before its removal could be cancelled.
        let running = map.nodes.keys().filter(|store| view.is_alive(**store));
        let survivors: BTreeSet<StoreId> =
            survivors.iter().chain(running).copied().filter(|store| !map.has_left(*store)).collect();
        for (shard, row) in &map.groups {
            if changes.len() >= PROPOSAL_CHANGES_MAX {
                break;
            }
            if let Some(members) = plan::surviving_members(&view, &survivors, *shard, row) {
                changes.extend(plan::force_members(&map, *shard, row, &members));
            }
        }
        changes
    }
}

/// Returns the changes that keep standbys and consumers of the change feed from continuing a history from which the
/// recovery may remove writes.
fn notices_to_followers(map: &Map) -> impl Iterator<Item = Change> {
    map.namespaces.iter().filter(|(_, row)| !row.dropped).filter_map(|(id, row)| {
        let resets_cursors =
            row.settings.history_ms > 0 && Feature::CursorResets.is_in(map.cluster_version());
        if row.settings.link.is_none() && !resets_cursors {
            return None;
        }

        let link = row.settings.link();
        let mut link = Link { recoveries: link.recoveries + 1, ..link.next(link.role.clone()) };
        if resets_cursors {
            *link.cursor_resets.get_or_insert(0) += 1;
        }
        Some(Change::SetNamespace { id: *id, changes: vec![NamespaceChange::Link(link.into())] })
    })
}
