//! The steps by which a standby becomes a primary.

use crate::address::is_remote;
use crate::messages::Description;
use crate::site::{Result, Site};
use crate::target::StoredPosition;
use crate::task::Task;
use kvorum_catalog::link::{Fork, HISTORY_MS_DEFAULT, Link, Role};
use kvorum_node::{HistoryPoint, NamespaceInfo, reach};
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_millis(10);

/// Registers a former source in another cluster as a standby, so that the new primary learns if it is promoted again.
fn register_former_source(link: &mut Link, source: &str, lineage: u64) {
    if is_remote(source) {
        link.standbys.insert(source.to_owned(), lineage);
    }
}

impl Site {
    /// Stops following, and starts the history that the former source needs in order to follow.
    pub(crate) async fn begin_promotion(
        &self,
        info: &NamespaceInfo,
        source: &str,
        position: &StoredPosition,
    ) -> Result<()> {
        let mut link = info.settings.link().next(Role::Promoting);
        link.term = link.term.max(position.term);
        register_former_source(&mut link, source, position.source.lineage);

        // A namespace without a history gets one as long as the source's. A length of 0 would start none.
        let history_ms = position.history_ms.max(1);
        Ok(self.node.namespaces().set_link(info, link, history_ms).await?)
    }

    /// Begins a promotion with data that is not a state of `source`, so no fork (last common state) is recorded.
    /// `lineage` identifies the source, which is registered as a standby if it is in another cluster.
    pub(crate) async fn begin_forced_promotion(
        &self,
        info: &NamespaceInfo,
        source: &str,
        lineage: u64,
    ) -> Result<()> {
        // This role stops the running task before it accepts writes.
        let mut link = info.settings.link().next(Role::Replacing);
        // The higher term wins, and the other side may have taken the next one already.
        link.term = self.new_term(link.term + 2);
        link.fork = None;
        register_former_source(&mut link, source, lineage);

        // A history is needed only if there is a standby to read it.
        let history_ms = if link.standbys.is_empty() { 0 } else { HISTORY_MS_DEFAULT };
        Ok(self.node.namespaces().set_link(info, link, history_ms).await?)
    }
}

impl Task<'_> {
    /// Takes the place of a source that has stopped its writes, all of which this standby has. A source in another
    /// cluster leads to a promotion. A source in this cluster is replaced by this namespace, unless its link has changed
    /// since it was described, in which case nothing happens.
    pub(crate) async fn take_over(
        &self,
        address: &str,
        source: &Description,
        position: &StoredPosition,
    ) -> Result<()> {
        if is_remote(address) {
            return self.site.begin_promotion(self.info, address, position).await;
        }

        let namespaces = self.site.node.namespaces();
        let is_unchanged = |old: &NamespaceInfo| *old.settings.link() == source.link;
        let Some(old) = namespaces.get(address.as_bytes()).filter(is_unchanged) else { return Ok(()) };

        // This namespace inherits the source's name and link, in which it is no longer a standby.
        let mut link = source.link.next(Role::Replacing);
        link.standbys.remove(&self.info.name);
        Ok(namespaces.replace(&old, self.info, link).await?)
    }

    /// Runs the role `Promoting`: stores a new term and the fork (the last state that both sides had), and takes the role
    /// `Primary`.
    pub(crate) async fn finish_promotion(&self) -> Result<()> {
        // After the claim, no transaction of the previous task can commit, so the position is final.
        let mut target = self.claim().await?;
        let position = target.position.clone();
        reach!("standby/sealed");

        let term = self.site.new_term(self.link().term.max(position.term) + 1);
        if self.link().covers_cluster {
            Box::pin(self.record_forks(&mut target, term)).await?;
        }

        let present = self.site.node.past_moment(self.info.id, HistoryPoint::Now).await?.stamp;
        let mut own = self.site.point(self.info, present.0);
        // If this cluster has been recovered since, the former source must not rely on having the same data.
        own.recoveries = position.recoveries;
        let fork = Some(Fork { own, other: position.source, term });
        self.site.set_link(self.info, Link { term, fork, ..self.link().next(Role::Primary) }).await
    }

    /// Runs the role `Replacing`: shuts out the previous task, starts the histories, waits until the replicas know the
    /// current cluster map, and takes the role `Primary`.
    pub(crate) async fn finish_replacement(&self) -> Result<()> {
        self.claim().await?;
        reach!("standby/replaced-source");
        if self.info.settings.history_ms > 0 {
            // This starts the history before the first write.
            self.site.node.past_moment(self.info.id, HistoryPoint::Now).await?;
        }
        if self.link().covers_cluster {
            let includes_caches = false;
            self.site.give_members_histories(includes_caches).await?;
        }

        // Writes must wait, because a replica with an older map could serve the former namespace and miss them.
        while !self.site.node.namespaces().is_map_known_to_replicas(&self.info.settings) {
            tokio::time::sleep(CHECK_EVERY).await;
        }
        self.site.set_role(self.info, Role::Primary).await
    }
}
