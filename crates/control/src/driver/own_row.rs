//! Keeps this node's row in the cluster map up to date.

use crate::Inner;
use crate::change::Change;
use crate::map::{Map, NodeInfo, NodeState};
use std::sync::Arc;
use std::time::Duration;

/// How often a node retries updating its row in the map.
const ROW_EVERY: Duration = Duration::from_secs(1);

impl Inner {
    /// Keeps this node's row in the map up to date.
    ///
    /// Also copies the function libraries of a formerly standalone store into it. Ends at shutdown, or once the store
    /// has been removed or superseded by a copy of its directory.
    pub(super) async fn sync_own_row(self: Arc<Inner>) {
        let mut maps = self.maps.clone();
        loop {
            let map = maps.borrow_and_update().clone();
            if self.has_left(&map) || self.is_overtaken(&map) {
                let is_copy = !self.has_left(&map);
                return self.mark_removed(is_copy).await;
            }

            if let Some(change) = self.own_row_update(&map) {
                let leader = self.leader();
                match self.propose(vec![change]).await {
                    // If the update of this node's row is refused, the Raft leader has a newer cluster map
                    // than this node. The update is retried once that map arrives.
                    Ok(answers) if answers.0.iter().all(Result::is_ok) => *self.registered_at.lock() = leader,
                    Ok(_) => {}
                    // The proposal is retried. A lasting outage of the control plane is reported as a
                    // separate problem.
                    Err(error) => {
                        tracing::info!(
                            "could not register this node's address in the cluster map yet: {error}"
                        );
                    }
                }
            }

            self.migrate_functions(&map).await;

            // Poll while something may be left to record, because a failed proposal does not change the map.
            let is_up_to_date = self.own_row_update(&map).is_none()
                && !self.has_new_zone(&map)
                && !self.needs_function_migration(&map);
            tokio::select! {
                changed = maps.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(ROW_EVERY), if !is_up_to_date => {}
            }
        }
    }

    fn hears_all_nodes(&self, map: &Map) -> bool {
        let now = self.now();
        let detector = self.detector.lock();
        map.addresses().iter().all(|(store, _)| *store == self.me || detector.is_alive(*store, now))
    }

    /// Returns whether the map has yet to get this node's zone.
    fn has_new_zone(&self, map: &Map) -> bool {
        map.nodes.get(&self.me).is_some_and(|row| row.info.zone != map.storable(&self.info).zone)
    }

    /// Returns the change that brings this node's row in the map up to date, if one is needed. The current
    /// life (this run of the process) is registered first, and then any changed address.
    pub(crate) fn own_row_update(&self, map: &Map) -> Option<Change> {
        let row = map.nodes.get(&self.me).filter(|row| row.state != NodeState::Left)?;
        let life = self.lives.after(row.info.life);
        let epoch = row.info.epoch.max(self.info.epoch);
        // This node's map may not show a registration, so each leader is asked only once.
        let is_registered = self.leader().is_some() && *self.registered_at.lock() == self.leader();

        let info = if life == row.info.life || is_registered {
            let mut info = map.storable(&self.info);
            // A new zone moves the entries of available namespaces. They could not be read until an absent node returns.
            if !self.hears_all_nodes(map) {
                info.zone.clone_from(&row.info.zone);
            }
            NodeInfo { epoch, life: row.info.life, protocol: row.info.protocol, ..info }
        } else {
            NodeInfo { life, ..row.info.clone() }
        };
        (info != row.info).then_some(Change::Join { store: self.me, info, replaces: None })
    }
}
