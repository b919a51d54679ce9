//! The role and the lag of a namespace, which every node reads from the namespace itself.

use crate::members::{MemberRecord, member_lost, record_name};
use crate::observations::Observed;
use crate::site::{Result, Site, text_of};
use crate::task::{ERROR, error_prefix};
use kvorum_catalog::link::{Point, Role};
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_history::{Position, Stamp, time_text};
use kvorum_node::{LinkStatus, NamespaceId, NamespaceInfo};
use std::time::Duration;

/// The beginning of the note that says why a standby cluster lacks the users of its source.
pub(crate) const USERS_NOTE: &str = "users are not copied: ";

const LOST_CHANGES: &str = "the standby has changes that this source has lost: promote the standby, or discard its data \
                            with kvorum standby follow --replace";

fn time_of(point: Point) -> String {
    time_text(Stamp(point.stamp).time_ms())
}

fn lag_of(observed: &Observed) -> Option<f64> {
    Some((Duration::from_millis(observed.lag_ms?) + observed.asked_at.elapsed()).as_secs_f64())
}

fn users_note(error: &str) -> String {
    format!("{USERS_NOTE}{}", error.replace(char::is_control, " "))
}

impl Site {
    /// Executes `STANDBY STATUS`. A namespace reports the link of the cluster, unless it has its own in a primary cluster.
    pub fn status(&self, namespace: NamespaceId) -> Boxed<'_, Result<LinkStatus>> {
        Box::pin(async move {
            let info = self.latest(namespace).await?;
            let active = self.namespaces().cluster_link().filter(|holder| holder.settings.link().is_active());
            let Some(holder) = active.filter(|holder| holder.id != info.id) else {
                return self.read_status(&info).await;
            };

            let link = holder.settings.link();
            if info.settings.link().is_active() && link.role == Role::Primary {
                // `STANDBY WAIT` compares the term of the link to the other cluster.
                return Ok(LinkStatus { term: link.term, ..self.read_status(&info).await? });
            }

            let mut status = self.read_status(&holder).await?;
            status.unreplicated_after = self.unreplicated_in_member(&holder, &info).await?;
            Ok(status)
        })
    }

    /// Returns the `CHANGES` cursor after which a member (replicated namespace) of a superseded cluster has changes that
    /// the promoted cluster lacks. Returns `None` if the link of `holder` has another role, if the members' states at the
    /// promotion (the fork) have not been fetched yet, or if the namespace is not replicated.
    async fn unreplicated_in_member(
        &self,
        holder: &NamespaceInfo,
        member: &NamespaceInfo,
    ) -> Result<Option<String>> {
        let Role::Superseded { fork, .. } = holder.settings.link().role else { return Ok(None) };
        let roster = self.roster(holder.id).await?;
        if roster.fork_term != fork.term {
            return Ok(None);
        }

        let stamp = if roster.members.contains(&member.name) {
            // If the namespace has been replaced or has become a cache since then, reading after this stamp fails.
            let stored = self.read_internal(holder.id, &record_name(&member.name)).await?;
            let own = MemberRecord::decode(&member.name, &stored)?.fork;
            Stamp(own.ok_or_else(|| member_lost(&member.name))?.stamp)
        } else if self.namespaces().lacking_history_for_cluster().iter().any(|info| info.id == member.id) {
            // The namespace was about to become a member. No history lists its keys, so reading them must fail.
            if !self.has_keys(member.id).await? {
                return Ok(None);
            }
            Stamp::default()
        } else if member.settings.is_replicated_with_cluster() {
            // The namespace has become a member after the fork, so the successor lacks all its keys. If it had some when
            // its history began, reading must fail instead of leaving them out.
            let horizon = self.node.history_activity(member.id).await?.extent.horizon;
            if self.had_keys_at(member.id, horizon).await? { Stamp::default() } else { horizon }
        } else {
            return Ok(None);
        };
        Ok(Some(self.node.cursors_of(member.id)(Position::end_of(stamp))))
    }

    /// Returns the part of a link's status that needs no read of the namespace: what its settings say and, for a primary,
    /// the last answers of its standbys.
    fn status_of_role(&self, info: &NamespaceInfo) -> LinkStatus {
        let link = info.settings.link();
        // The fork is the last state that both sides had before a promotion. A promoted primary has its former source's
        // writes up to there, and a superseded one has unreplicated writes after it.
        let (complete_until, unreplicated_after) = match link.role {
            Role::Primary => (link.fork.map(|fork| fork.other), None),
            Role::Superseded { fork, .. } => (Some(fork.own), Some(Position::end_of(Stamp(fork.own.stamp)))),
            _ => (None, None),
        };

        let mut status = LinkStatus {
            namespace: info.name.clone(),
            covers_cluster: link.covers_cluster,
            role: link.role.name(),
            term: link.term,
            source: link.role.source().map(str::to_owned),
            standbys: link.standbys.keys().cloned().collect(),
            complete_until: complete_until.filter(|point| point.stamp > 0).map(time_of),
            // In a cluster, each replicated namespace has a cursor of its own.
            unreplicated_after: unreplicated_after
                .filter(|_| !link.covers_cluster)
                .map(self.node.cursors_of(info.id)),
            ..LinkStatus::default()
        };

        if link.covers_cluster && link.is_active() {
            status.notes = self.unreplicated_namespaces();
        }
        if link.role.is_primary_or_switching() {
            for observed in self.observed_standbys(info).into_iter().flatten() {
                // Report the largest lag.
                status.lag_seconds = status.lag_seconds.into_iter().chain(lag_of(&observed)).reduce(f64::max);
                status.notes.extend(observed.users_error.map(|error| users_note(&error)));
                if observed.has_lost_changes {
                    status.error = Some(LOST_CHANGES.to_owned());
                }
            }
        }
        status
    }

    /// Returns a link's status, including the error that its task has stored and, for a standby, its position and lag.
    /// Also tells the node the source's time of that position.
    pub(crate) async fn read_status(&self, info: &NamespaceInfo) -> Result<LinkStatus> {
        let mut status = self.status_of_role(info);
        let link = info.settings.link();
        if link.is_active() && status.error.is_none() {
            let error = String::from_utf8_lossy(&self.read_internal(info.id, ERROR).await?)
                .replace(char::is_control, " ");
            // The prefix is the link's revision, so the error of an earlier task is ignored.
            status.error = error.strip_prefix(&error_prefix(link)).map(str::to_owned);
        }

        if let Some(position) = self.position_of_standby(info).await? {
            status.lag_seconds = Some(position.lag_ms(&self.node) as f64 / 1000.0);
            status.complete_until = Some(time_of(position.source));
            self.node.set_source_time(info.id, Stamp(position.source.stamp).time_ms());
            if link.covers_cluster {
                let roster = self.roster(info.id).await?;
                status.notes.extend(roster.outdated_note());
                status.notes.extend(roster.users_error.map(|error| users_note(&error)));
            }
        }
        Ok(status)
    }

    /// Returns why a standby cluster lacks the users of its source, as of the last update of the statuses.
    pub(crate) fn users_error(&self, holder: &NamespaceInfo) -> Option<String> {
        let status = self.node.links().into_iter().find(|status| status.namespace == holder.name)?;
        status.notes.iter().find_map(|note| note.strip_prefix(USERS_NOTE)).map(str::to_owned)
    }

    /// Reads the status of the link of each namespace, except for unfinished copies, and stores them for the node's
    /// problems and metrics. If a read fails, the status has that error, and its last known lag grows by `elapsed`, the
    /// time since the previous update began.
    pub(crate) async fn update_statuses(&self, namespaces: &[NamespaceInfo], elapsed: Duration) {
        let earlier = &self.node.links();
        let mut reads = Vec::<Boxed<'_, _>>::new();
        for info in namespaces.iter().filter(|info| !matches!(info.settings.link().role, Role::Copy { .. })) {
            reads.push(Box::pin(async move {
                self.read_status(info).await.unwrap_or_else(|error| {
                    let lag = earlier
                        .iter()
                        .find(|status| status.namespace == info.name)
                        .and_then(|status| status.lag_seconds);
                    let lag_seconds = lag.map(|lag| lag + elapsed.as_secs_f64());
                    LinkStatus {
                        lag_seconds,
                        error: Some(text_of(&error).to_owned()),
                        ..self.status_of_role(info)
                    }
                })
            }));
        }

        self.node.set_links(join(reads).await);
    }
}
