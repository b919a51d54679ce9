//! Keeps this node's row in the cluster map up to date.

use crate::Inner;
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
            let is_up_to_date = self.own_row_update(&map).is_none() && !self.needs_function_migration(&map);
            tokio::select! {
                changed = maps.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(ROW_EVERY), if !is_up_to_date => {}
            }
        }
    }
}
