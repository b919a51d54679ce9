//! The states of the members at a promotion, from which the former primary continues.

use crate::concurrency::for_each;
use crate::members::{MemberRecord, Roster};
use crate::messages::Request;
use crate::rejoin::{Divergence, ForkedMember, cannot_rewind};
use crate::site::{Result, Site};
use crate::target::Target;
use crate::task::Task;
use kvorum_catalog::link::{Fork, Role};
use kvorum_node::{HistoryPoint, NamespaceId, NamespaceInfo, reach};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The reply to [`Request::Forks`].
#[derive(Serialize, Deserialize)]
pub(super) struct Forks {
    term: u64,
    members: Vec<MemberRecord>,
    /// The caches and available namespaces that both clusters had.
    others: BTreeSet<String>,
    /// The versions of the same libraries in the promoted cluster and in its source.
    own_libraries: u64,
    source_libraries: u64,
}

impl Site {
    /// Answers `Request::Forks`: returns what this cluster has recorded at its last promotion, which the former primary
    /// needs to rejoin. `holder` is the namespace that stores the cluster's link.
    pub(super) async fn forks(&self, holder: NamespaceId) -> Result<Forks> {
        let roster = self.roster(holder).await?;
        Ok(Forks {
            term: roster.fork_term,
            members: self.member_records(holder, &roster).await?,
            others: roster.others,
            own_libraries: roster.fork_libraries,
            source_libraries: roster.source_libraries,
        })
    }
}

impl Task<'_> {
    /// During the promotion of a cluster to `term`, starts the history of each member and stores its stamp before the
    /// first write of a client. The former primary needs these states to rejoin. First drops the retired members and
    /// empties the caches.
    pub(crate) async fn record_forks(&self, target: &mut Target<'_>, term: u64) -> Result<()> {
        let site = self.site;
        let mut roster = Some(site.roster(self.info.id).await?);
        self.drop_retired(target, &mut roster).await?;
        let mut roster = roster.unwrap_or_default();
        target.empty_caches().await?;

        if let Some(note) = roster.outdated_note() {
            tracing::warn!("{note}");
        }

        let includes_caches = false;
        site.give_members_histories(includes_caches).await?;
        let members = site.namespaces().members();
        let moments =
            for_each(&members, |member| site.node.past_moment(member.id, HistoryPoint::Now)).await?;

        let mut writes = Vec::new();
        for mut record in site.member_records(self.info.id, &roster).await? {
            let found = members.iter().zip(&moments).find(|(member, _)| member.id.id() == record.id);
            record.fork = found.map(|(member, moment)| site.point(member, moment.stamp.0));
            writes.push(record.write());
        }

        roster.fork_term = term;
        roster.fork_libraries = site.node.libraries(|all| all.version);
        writes.push(roster.write());
        reach!("standby/forks-recorded");
        target.commit(writes).await
    }

    /// Asks the successor which state each member (replicated namespace) had when it was promoted, and stores that as the
    /// position to continue from. Fails with `HISTORYGONE` if the successor's records are not those of the promotion to
    /// `term`.
    async fn fetch_forks(
        &self,
        target: &mut Target<'_>,
        roster: &mut Roster,
        successor: &str,
        term: u64,
    ) -> Result<()> {
        let forks: Forks = self.peer(successor)?.ask_json(Request::Forks).await?;
        if forks.term != term {
            return Err(cannot_rewind());
        }

        let mut writes = Vec::new();
        roster.members.clear();
        for theirs in forks.members {
            // A namespace that has been dropped here gets an id that none has, so that looking it up fails later.
            let id = self.site.namespaces().get(theirs.name.as_bytes()).map_or(u16::MAX, |info| info.id.id());
            let source = theirs.fork.ok_or_else(cannot_rewind)?;
            // The two states swap places: the successor's own state at the fork is now the source's state, and the
            // reverse.
            writes.push(
                MemberRecord { name: theirs.name.clone(), id, source, fork: Some(theirs.source) }.write(),
            );
            roster.members.push(theirs.name);
        }

        roster.others = forks.others;
        roster.retired.clear();
        roster.fork_term = term;
        // The versions of the libraries swap places too.
        roster.fork_libraries = forks.source_libraries;
        roster.source_libraries = forks.own_libraries;
        writes.push(roster.write());
        target.commit(writes).await
    }

    fn members_after_fork(&self, roster: &Roster) -> Vec<NamespaceInfo> {
        let mut members = self.site.namespaces().members();
        members.retain(|member| !roster.members.contains(&member.name));
        members
    }

    /// Returns the members (replicated namespaces) that both clusters had at the fork, which is their last common state
    /// before `successor` was promoted. Also returns `Divergence::Writes` if the libraries have changed since, or if
    /// this cluster is superseded and a member that the successor lacks has keys. Fails with `HISTORYGONE` if a member's state at
    /// the fork is unknown.
    pub(crate) async fn forked_members_of_cluster(
        &self,
        target: &mut Target<'_>,
        successor: &str,
        fork: Fork,
    ) -> Result<(Vec<ForkedMember>, Divergence)> {
        let mut roster = self.site.roster(self.info.id).await?;
        if roster.fork_term != fork.term {
            self.fetch_forks(target, &mut roster, successor, fork.term).await?;
        }

        let mut members = Vec::new();
        for record in self.site.member_records(self.info.id, &roster).await? {
            let info = self.site.namespace_of(&record)?;
            let Some(own) = record.fork else { return Err(cannot_rewind()) };
            // The namespace may have become a cache since the fork.
            if !info.settings.is_replicated_with_cluster() {
                return Err(cannot_rewind());
            }
            members.push(ForkedMember { info, own });
        }

        let mut has_diverged = self.site.node.libraries(|all| all.version) != roster.fork_libraries;
        // A cache that was about to become a member would be emptied when it becomes one of the successor.
        let waiting = self.site.namespaces().lacking_history_for_cluster();
        let waiting = waiting.into_iter().filter(|info| !info.settings.eviction.is_off());
        for member in self.members_after_fork(&roster).into_iter().chain(waiting) {
            // After the fence, no write of a client can still add a key.
            self.fence(&member).await?;
            // A cluster that is being rewound serves no reads, and discards these keys in any case.
            has_diverged |=
                matches!(self.link().role, Role::Superseded { .. }) && self.site.has_keys(member.id).await?;
        }
        Ok((members, if has_diverged { Divergence::Writes } else { Divergence::None }))
    }

    /// Drops the members that the successor did not have at the fork.
    pub(crate) async fn drop_members_after_fork(&self) -> Result<()> {
        for member in self.members_after_fork(&self.site.roster(self.info.id).await?) {
            self.site.drop_namespace(&member.name).await?;
        }
        Ok(())
    }
}
