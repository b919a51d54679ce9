//! Every node asks the other side of each link for its state. From the answers, a source learns the positions of its
//! standbys, and a standby learns where the clients of its source connect.

use crate::address::{is_node_address, is_remote};
use crate::messages::{Description, Request};
use crate::observations::{Observed, Side};
use crate::peer::Peer;
use crate::site::{Result, Site, failure, subject_of};
use kvorum_catalog::link::Link;
use kvorum_catalog::tasks::Boxed;
use kvorum_history::Stamp;
use kvorum_node::{HistoryPoint, NamespaceId, NamespaceInfo, has_test_mutation};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const ASK_EVERY: Duration = Duration::from_secs(1);
/// The least pause after an answer, and that after a failure or while the primary is unknown.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long after a question its answer is used to direct clients.
const PRIMARY_AGE_MAX: Duration = Duration::from_secs(3);

/// Where the clients of a namespace should write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrimaryPlace {
    /// In this cluster.
    Here,
    /// In another cluster.
    Elsewhere {
        /// `host:port` of one of its nodes.
        address: String,
        /// The term of its promotion.
        term: u64,
    },
    /// This node cannot tell.
    Unknown,
}

/// Returns the address of the primary, if it is in another cluster.
fn remote_primary(link: &Link) -> Option<&str> {
    link.role.source().filter(|source| is_remote(source) && !link.role.is_primary_or_switching())
}

/// Returns the addresses that the nodes observe for a link.
pub(crate) fn observed_addresses(link: &Link) -> impl Iterator<Item = &str> {
    let source = remote_primary(link).filter(|source| !link.standbys.contains_key(*source));
    link.standbys.keys().map(String::as_str).chain(source)
}

impl Site {
    /// Keeps asking the other side of a link, at `address`, for its state and records the answers, until the future is
    /// dropped. Asks every `ASK_EVERY`, and sooner when a client waits for the standby.
    pub(crate) async fn observe_side(self, holder: NamespaceInfo, address: String) {
        let Ok(mut peer) = Peer::new(&self, &holder, &address) else { return };
        let is_source = remote_primary(holder.settings.link()) == Some(&address);
        let side = (holder.id.id(), address);
        let is_awaited = self.observations.signal(&side);
        // This side loses changes if its disks are rolled back. That needs a restart, so one successful check is enough.
        let mut is_position_checked = false;

        loop {
            let asked_at = Instant::now();
            let awaited = self.observations.take_awaited(&side);
            let answer = peer.ask_json(Request::Describe { asker: 0, awaited }).await;

            // Until one position has proved valid, check whether it includes changes that this side has lost.
            let mut observed = answer.map(|other| self.observed(&holder, &peer, other, asked_at));
            if !is_position_checked && let Ok(unchecked) = observed {
                observed = self.check_position(&holder, unchecked).await;
                is_position_checked =
                    observed.as_ref().is_ok_and(|observed| observed.valid_position().is_some());
            }

            let has_failed = observed.is_err();
            let lacks_primary =
                is_source && observed.as_ref().is_ok_and(|observed| observed.primary.is_none());
            if let Ok(observed) = observed {
                self.observations.record(&side, observed);
                // The node keeps the history from this time on, because a standby still needs it.
                self.node.set_standby_time(holder.id, self.oldest_standby_time(&holder));
            }
            self.observations.asked.notify_waiters();

            sleep(if has_failed || lacks_primary { RETRY_PAUSE } else { PAUSE_MIN }).await;
            _ = timeout(ASK_EVERY.saturating_sub(asked_at.elapsed()), is_awaited.notified()).await;
        }
    }

    /// Finds out whether a standby has changes that this side has lost. The history is then not shortened up to the
    /// standby's position, because the standby needs it to notice the loss.
    async fn check_position(&self, holder: &NamespaceInfo, mut observed: Observed) -> Result<Observed> {
        if let Some(position) = observed.position {
            observed.has_lost_changes = self.lacks(holder, position).await?;
        }
        Ok(observed)
    }

    /// Extracts from the other side's description what this side records: which state of this side it has, its lag, and
    /// its address for clients if it is this side's primary.
    fn observed(
        &self,
        holder: &NamespaceInfo,
        peer: &Peer<'_>,
        other: Description,
        asked_at: Instant,
    ) -> Observed {
        let own = self.point(holder, 0);
        let follows = other.follows.filter(|(point, _)| point.lineage == own.lineage);
        let is_primary = other.link.role.is_primary_or_switching() && other.link.has_standby(own.lineage);
        // A promoted standby reports no position, but has all writes that it had replicated before its promotion.
        let forked_at =
            other.link.fork.map(|fork| fork.other).filter(|point| is_primary && point.lineage == own.lineage);

        // A primary that names no valid address for clients is reached at the address that this side uses.
        let address =
            other.address.filter(|address| is_node_address(address)).or_else(|| peer.address.first_node());
        Observed {
            asked_at,
            position: follows.map(|(point, _)| point).or(forked_at),
            has_lost_changes: false,
            lag_ms: follows.map(|(_, lag_ms)| lag_ms),
            primary: if is_primary { address } else { None },
            term: other.link.term,
            users_error: other.users_error,
            follows_caches: other.follows_caches,
            indexes: other.indexes,
        }
    }

    /// Returns the last answer of each standby of a link.
    pub(crate) fn observed_standbys(&self, holder: &NamespaceInfo) -> Vec<Option<Observed>> {
        let addresses = holder.settings.link().standbys.keys();
        addresses.map(|address| self.observations.last(&(holder.id.id(), address.clone()))).collect()
    }

    /// Returns the time, in milliseconds, of the oldest position among a link's standbys, or 0 if any is unknown or
    /// invalid.
    fn oldest_standby_time(&self, holder: &NamespaceInfo) -> u64 {
        let stamps = self
            .observed_standbys(holder)
            .into_iter()
            .map(|observed| Some(observed?.valid_position()?.stamp));
        // `None` sorts before every stamp.
        stamps.min().flatten().map_or(0, |stamp| Stamp(stamp).time_ms())
    }

    /// Returns the links that govern a namespace: its own, and that of the cluster.
    pub(crate) fn links_of(&self, namespace: NamespaceId) -> impl Iterator<Item = NamespaceInfo> {
        let namespaces = self.namespaces();
        namespaces.by_id(self.node.current(namespace)).into_iter().chain(namespaces.cluster_link())
    }

    /// Returns the link holder's id and the source's address if a namespace is not writable here and its primary is in
    /// another cluster, by its own link or by that of the cluster.
    fn remote_primary_of(&self, namespace: NamespaceId) -> Option<Side> {
        if self.node.is_writable(self.node.current(namespace)) {
            return None;
        }
        let side = |holder: NamespaceInfo| {
            Some((holder.id.id(), remote_primary(holder.settings.link())?.to_owned()))
        };
        self.links_of(namespace).find_map(side)
    }

    /// Returns whether the primary of a namespace is in another cluster.
    pub fn has_remote_primary(&self, namespace: NamespaceId) -> bool {
        self.remote_primary_of(namespace).is_some()
    }

    /// Returns where the clients of a namespace should write. That is unknown while this node has yet to ask whether its
    /// standby was promoted, or if it has no recent answer from a primary in another cluster.
    pub fn primary_place(&self, namespace: NamespaceId) -> PrimaryPlace {
        let Some(side) = self.remote_primary_of(namespace) else {
            return if self.node.is_role_unconfirmed(namespace) {
                PrimaryPlace::Unknown
            } else {
                PrimaryPlace::Here
            };
        };
        match self.observations.last(&side) {
            Some(Observed { primary: Some(address), term, asked_at, .. })
                if asked_at.elapsed() < PRIMARY_AGE_MAX =>
            {
                PrimaryPlace::Elsewhere { address, term }
            }
            _ => PrimaryPlace::Unknown,
        }
    }

    /// Executes `STANDBY WAIT` without a timeout. Returns whether the standby has all writes that were acknowledged
    /// before, or `false` if it has stopped being the standby. It is also `false` unless the link has the expected `term`,
    /// because the caller's writes may then have gone to another primary.
    pub fn wait_for_standby(&self, namespace: NamespaceId, term: Option<u64>) -> Boxed<'_, Result<bool>> {
        Box::pin(async move {
            let (holder, side) = self.standby_to_wait_for(namespace).await?;
            let has_term = |info: &NamespaceInfo| term.is_none_or(|term| term == info.settings.link().term);
            if !has_term(&holder) {
                return Ok(false);
            }

            let stamp = if holder.settings.link().covers_cluster {
                self.new_barrier(holder.id).await?
            } else {
                // This is the stamp of the last change, which the standby stores at once. It stores later ones lazily.
                self.node.past_moment(holder.id, HistoryPoint::Time(u64::MAX)).await?.stamp
            };

            let own = self.point(&holder, 0);
            loop {
                // A background task asks the standby for its position. Register before the check, to miss no answer.
                let asked = self.observations.asked.notified();
                let position = self.observations.last(&side).and_then(|observed| observed.valid_position());

                // A promotion raises the term only when it ends, which may be after the command has begun.
                let current = self.namespaces().by_id(holder.id);
                let Some(current) = current.filter(has_term) else { return Ok(false) };

                if position.is_some_and(|point| point.has_history_of(own) && point.stamp >= stamp.0)
                    || has_test_mutation!("wait-does-not-wait")
                {
                    return Ok(true);
                }

                let (_, address) = &side;
                if !current.settings.link().standbys.contains_key(address) {
                    return Ok(false);
                }

                // Have that task ask for this stamp at once.
                self.observations.await_stamp(&side, stamp.0);
                _ = timeout(ASK_EVERY, asked).await;
            }
        })
    }

    /// Finds the standby in another cluster that `STANDBY WAIT` waits for, and the namespace that holds its link. Fails
    /// if there is none, or if it does not replicate the keys of `namespace`.
    async fn standby_to_wait_for(&self, namespace: NamespaceId) -> Result<(NamespaceInfo, Side)> {
        let find = || {
            self.links_of(namespace).find_map(|holder| {
                let address =
                    holder.settings.link().standbys.keys().find(|address| is_remote(address))?.clone();
                let side = (holder.id.id(), address);
                Some((holder, side))
            })
        };
        // This node may not know of a new link yet.
        if find().is_none() {
            self.namespaces().refresh().await?;
        }

        let info = self.namespaces().by_id(self.node.current(namespace));
        let subject = info.as_ref().map_or_else(|| "the namespace".to_owned(), subject_of);
        let (holder, side) =
            find().ok_or_else(|| failure(format!("{subject} has no standby in another cluster")))?;

        let is_member =
            info.is_some_and(|info| info.id == holder.id || info.settings.is_replicated_with_cluster());
        if !is_member {
            return Err(failure(format!("the standby does not replicate the keys of {subject}")));
        }
        Ok((holder, side))
    }
}
