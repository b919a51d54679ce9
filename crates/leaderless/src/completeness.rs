//! Finds out which replicas of this node lack entries, including those that are not open, and reports that to the
//! control plane.

use super::host::Host;
use super::rebuild_state::LeaseTime;
use super::request::RequestContext;
use super::service::{LeaderlessService, is_served, is_unused};
use super::{Placement, ReplicaRequest, ReplicaResponse};
use kvorum_catalog::Result;
use kvorum_catalog::tasks::{Boxed, blocking, join};
use kvorum_control::AvailableReport;
use kvorum_sync::StoreId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The namespaces without an open replica of which this node may lack entries.
#[derive(Default)]
pub(super) struct Unchecked {
    /// The fingerprint of the placement for which they were determined.
    placement: Option<u64>,
    namespaces: BTreeSet<u16>,
    /// The nodes that have not said whether they have entries.
    silent: BTreeSet<StoreId>,
}

impl LeaderlessService {
    /// Returns this node's report to the control plane: the namespaces that it has data of, those of which it may lack
    /// entries, and the nodes that it still has to fetch from. The report names the current placement only once all
    /// replicas have been checked against it, and leaves out damage. Never waits for the disk.
    pub fn report(&self) -> AvailableReport {
        let map = self.control.map();
        let placement = self.placement();
        let Some(host) = self.host() else { return AvailableReport::default() };
        let used = map.available_namespaces().filter(|id| is_served(&host, *id) && !is_unused(&host, *id));
        let mut report = AvailableReport { used: used.collect(), ..AvailableReport::default() };
        report.changes = self.factor_progress.report(&placement);
        if !placement.has(self.me) {
            // A node that is being removed owns no slots.
            report.placement = Some(map.placement_digest());
            return report;
        }

        // `unchecked` has the namespaces without an open replica that may lack entries, and the nodes that have not
        // answered about them. Read it first: a namespace that is opened meanwhile is then found in either list.
        let unchecked = self.unchecked.lock();
        let mut is_current = unchecked.placement == Some(placement.fingerprint());
        report.incomplete = unchecked.namespaces.clone();
        report.sources = unchecked.silent.clone();
        drop(unchecked);

        for (id, replica) in self.opened().into_iter().filter(|(id, _)| is_served(&host, *id)) {
            is_current &= replica.is_known_to_have_placement(&placement);
            if !replica.is_complete() {
                report.incomplete.insert(id);
                report.sources.extend(replica.not_streamed());
            }
        }

        report.placement = is_current.then(|| map.placement_digest());
        report
    }

    /// Opens the replicas that hold or lack entries, so that they are rebuilt. Returns whether every namespace is
    /// now either open or known to need no entries. Records the others in `self.unchecked` for the node's report, with the
    /// nodes that have not responded about them.
    pub(super) async fn check_closed_replicas(self: &Arc<Self>, placement: &Arc<Placement>) -> bool {
        let Some(host) = self.host() else { return false };
        let mut unchecked = Unchecked { placement: Some(placement.fingerprint()), ..Unchecked::default() };
        let namespaces: Vec<u16> = self.control.map().available_namespaces().collect();

        for namespace in namespaces {
            let silent = self.check_closed(&host, namespace, placement).await.unwrap_or_else(|error| {
                tracing::debug!(namespace, %error, "could not check a replica yet");
                // After an error, all other nodes count as silent.
                placement.stores().filter(|store| *store != self.me).collect()
            });
            if !silent.is_empty() {
                unchecked.namespaces.insert(namespace);
            }
            unchecked.silent.extend(silent);
        }

        let is_done = unchecked.namespaces.is_empty();
        *self.unchecked.lock() = unchecked;
        is_done
    }

    /// Opens the replica of a namespace if any node has trees for it. Otherwise returns the nodes that have not
    /// responded, and records the replica as complete if there are none. The result is also empty if the replica is open,
    /// or is already known to be complete.
    ///
    /// A node without trees for the namespace has never stored any of its entries.
    async fn check_closed(
        self: &Arc<Self>,
        host: &Arc<dyn Host>,
        namespace: u16,
        placement: &Arc<Placement>,
    ) -> Result<Vec<StoreId>> {
        if self.replicas.lock().contains_key(&namespace) {
            return Ok(Vec::new());
        }

        if is_unused(host, namespace) {
            let service = Arc::clone(self);
            let roster = placement.roster().clone();
            // Without any entries, the replica cannot have missed deletions, so its lease does not matter.
            let never_expires = LeaseTime { now_ms: 0, lease_ms: u64::MAX };
            let state =
                blocking(move || service.rebuild_state.start_state(namespace, &roster, never_expires))
                    .await?;
            if !state.is_incomplete {
                return Ok(Vec::new());
            }

            let uses = self.ask_for_use(namespace, placement).await;
            let is_unused_everywhere = uses.iter().all(|(_, is_used)| *is_used == Some(false));
            if is_unused_everywhere {
                let service = Arc::clone(self);
                let roster = placement.roster().clone();
                blocking(move || service.rebuild_state.set_complete(namespace, &roster)).await?;
            }

            let is_used_elsewhere = uses.iter().any(|(_, is_used)| *is_used == Some(true));
            if !is_used_elsewhere {
                let silent = uses.into_iter().filter(|(_, is_used)| is_used.is_none());
                return Ok(silent.map(|(store, _)| store).collect());
            }
        }

        // `replica` opens the replica, which is then rebuilt if it lacks entries.
        let service = Arc::clone(self);
        let host = Arc::clone(host);
        blocking(move || service.replica(&host, namespace).map(|_| Vec::new())).await
    }

    /// Asks the other nodes whether they have trees for a namespace; `None` stands for no response. A node that is
    /// being removed is asked too, because it may hold entries that it has not handed off.
    async fn ask_for_use(
        self: &Arc<Self>,
        namespace: u16,
        placement: &Arc<Placement>,
    ) -> Vec<(StoreId, Option<bool>)> {
        let context = &RequestContext::internal(namespace, placement);
        let ask = |store| -> Boxed<'_, _> {
            Box::pin(async move {
                match self.ask(context, store, ReplicaRequest::Status).await {
                    Some(ReplicaResponse::Status(status)) => (store, Some(!status.is_unused)),
                    _ => (store, None),
                }
            })
        };
        join(self.sources(&self.control.map()).others.into_iter().map(ask).collect()).await
    }
}
