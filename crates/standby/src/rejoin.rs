//! The steps by which a former primary becomes a standby of its successor.

use crate::concurrency::for_each;
use crate::messages::PAGE_BYTES;
use crate::peer::is_gone;
use crate::site::Result;
use crate::target::Target;
use crate::task::Task;
use bytes::Bytes;
use kvorum_catalog::link::{Fork, Point, Role};
use kvorum_history::{ChangeKind, Position, Stamp};
use kvorum_model::{Cause, ErrorReply};
use kvorum_node::{
    ChangeFields, ChangeOptions, FeedRequest, HistoryPoint, NamespaceInfo, has_test_mutation, reach,
};
use std::collections::BTreeSet;

/// The number of changes that one read examines.
const CHANGES_PER_PAGE: usize = 1_000;

/// A member of the link, and its state at the fork.
pub(crate) struct ForkedMember {
    pub(crate) info: NamespaceInfo,
    pub(crate) own: Point,
}

/// What has happened since the fork, in the order of increasing weight.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Divergence {
    #[default]
    None,
    /// The server has removed expired data, which no client misses.
    Expiry,
    /// Clients have changed something.
    Writes,
    /// The history does not tell how to undo the changes.
    Irreversible,
}

pub(crate) fn cannot_rewind() -> ErrorReply {
    ErrorReply::new("HISTORYGONE the history does not list the changed keys")
}

impl Task<'_> {
    /// Returns the link's members with their states at the fork (the last state shared with `successor`), and how far
    /// whatever else the link covers has diverged since. Fails with `HISTORYGONE` if this side's history does not include
    /// the fork.
    async fn forked_members(
        &self,
        target: &mut Target<'_>,
        successor: &str,
        fork: Fork,
    ) -> Result<(Vec<ForkedMember>, Divergence)> {
        if !fork.own.has_history_of(self.site.point(self.info, 0)) {
            return Err(cannot_rewind());
        }

        if self.link().covers_cluster {
            // The namespace that holds the link is no member, so nothing else checks it for a rollback.
            if self.site.lacks(self.info, fork.own).await? {
                return Err(cannot_rewind());
            }
            return Box::pin(self.forked_members_of_cluster(target, successor, fork)).await;
        }

        Ok((vec![ForkedMember { info: self.info.clone(), own: fork.own }], Divergence::None))
    }

    /// Returns a stamp after which a member has no writes of clients.
    pub(crate) async fn fence(&self, member: &NamespaceInfo) -> Result<Stamp> {
        self.site.node.fence(member.id, self.info.id, self.link().revision).await
    }

    /// Returns the most serious kind of change that a member has had since the fork, its last state shared with the
    /// promoted standby. Stops reading once it has found one of at least `enough`.
    async fn divergence_of(
        &self,
        ForkedMember { info, own }: &ForkedMember,
        enough: Divergence,
    ) -> Result<Divergence> {
        if !own.has_history_of(self.site.point(info, 0)) || self.site.lacks(info, *own).await? {
            return Err(cannot_rewind());
        }

        let fields = ChangeFields { cause: true, ..ChangeFields::default() };
        let options = ChangeOptions { count: CHANGES_PER_PAGE, fields, transactions: false };
        let request =
            FeedRequest { namespace: info.id, prefixes: &[Bytes::new()], is_visible: None, options };
        // No write of a client can be committed after this stamp.
        let last = self.fence(info).await?;

        let mut after = Position::end_of(Stamp(own.stamp));
        let mut found = Divergence::None;
        while after.completed() < last && found < enough {
            let page = self.site.node.changes(request, HistoryPoint::Position(after), &mut ()).await?;
            after = page.end;
            for change in page.changes {
                found = found.max(match change.kind {
                    ChangeKind::Flush => Divergence::Irreversible,
                    _ if change.details.is_expiry => Divergence::Expiry,
                    _ => Divergence::Writes,
                });
            }
        }
        Ok(found)
    }

    /// Returns the link's members, and the most serious kind of change since the fork (the last state shared with
    /// `successor`). The search may stop at `enough`. A history that no longer reaches back to the fork gives no members
    /// and `Irreversible`.
    async fn examine(
        &self,
        target: &mut Target<'_>,
        successor: &str,
        fork: Fork,
        enough: Divergence,
    ) -> Result<(Vec<ForkedMember>, Divergence)> {
        let examined = async {
            let (members, other) = self.forked_members(target, successor, fork).await?;
            let all = for_each(&members, |member| Box::pin(self.divergence_of(member, enough))).await?;
            let highest = all.into_iter().fold(other, Divergence::max);
            Ok((members, highest))
        };

        match examined.await {
            Err(error) if is_gone(&error) => Ok((Vec::new(), Divergence::Irreversible)),
            other => other,
        }
    }

    /// Follows the successor if that discards nothing, as after a planned switch. Otherwise waits for the operator.
    /// Changes that only removed expired data are undone first.
    pub(crate) async fn rejoin_if_unchanged(&self, successor: &str, fork: Fork) -> Result<()> {
        let mut target = self.claim().await?;
        let (_, divergence) = self.examine(&mut target, successor, fork, Divergence::Writes).await?;
        match divergence {
            Divergence::None => self.follow_from(target, successor, fork).await,
            // The successor may have renewed what has expired here.
            Divergence::Expiry => {
                self.site.set_role(self.info, Role::Rewinding { source: successor.to_owned(), fork }).await
            }
            Divergence::Writes | Divergence::Irreversible => {
                // This is not an error. The task ends when the operator changes the role.
                self.report(None).await;
                std::future::pending().await
            }
        }
    }

    /// Undoes the changes that the members (replicated namespaces) have had since the fork, which is the last state
    /// shared with `successor`, and becomes its standby. If the histories do not allow that, or a value is too large,
    /// takes the role `Copying` instead.
    pub(crate) async fn rewind(&self, successor: &str, fork: Fork) -> Result<()> {
        let mut target = self.claim().await?;
        let (members, divergence) =
            self.examine(&mut target, successor, fork, Divergence::Irreversible).await?;
        if divergence == Divergence::Irreversible {
            return self.copy_instead(target, successor, fork).await;
        }

        for member in members.iter().filter(|_| !has_test_mutation!("rejoin-keeps-changes")) {
            match self.undo_changes(&mut target, member).await {
                Err(error) if is_gone(&error) || error.cause() == Cause::TooLarge => {
                    return self.copy_instead(self.claim().await?, successor, fork).await;
                }
                undone => undone?,
            }
        }
        self.follow_from(target, successor, fork).await
    }

    /// Restores each key that a member has changed since the fork to its value at the fork, which it reads from the
    /// member's own history. Fails with `HISTORYGONE` if the member has been flushed since.
    async fn undo_changes(
        &self,
        target: &mut Target<'_>,
        ForkedMember { info, own }: &ForkedMember,
    ) -> Result<()> {
        // The old values are fetched like those of a source, from a peer that is this namespace itself.
        let mut own_past = self.peer(&self.info.name)?;
        // No write of a client can be committed after this stamp.
        let last = self.fence(info).await?;

        let mut after = Position::end_of(Stamp(own.stamp));
        while after.completed() < last {
            let (page, _) = self.site.node.patches(info.id, after, PAGE_BYTES / 16).await?;
            after = page.end;
            // A change without a key is a flush.
            let keys: Option<BTreeSet<Bytes>> = page.changes.into_iter().map(|change| change.key).collect();
            let keys = keys.ok_or_else(cannot_rewind)?;
            if keys.is_empty() {
                continue;
            }

            let may_stage = true;
            let writes = target.fetch_whole(&mut own_past, info.id, *own, &keys, may_stage).await?;
            target.commit_in(info.id, writes).await?;
            reach!("standby/keys-rewound");
        }
        Ok(())
    }

    /// Makes this former primary a standby that follows `successor` from the fork, their last common state, which it must
    /// have. A cluster first drops the replicated namespaces that it has created since.
    async fn follow_from(&self, mut target: Target<'_>, successor: &str, fork: Fork) -> Result<()> {
        if self.link().covers_cluster {
            Box::pin(self.drop_members_after_fork()).await?;
        }
        self.store_position(&mut target, fork.other, fork).await?;
        reach!("standby/rejoining");
        self.become_standby(Role::Standby { source: successor.to_owned() }).await
    }

    /// Has the successor copied. The data stays until that is done, so that it can be promoted if the successor is lost.
    async fn copy_instead(&self, mut target: Target<'_>, successor: &str, fork: Fork) -> Result<()> {
        // The new primary never had this data, so store an invalid position from which replication cannot resume.
        self.store_position(&mut target, Point { recoveries: u64::MAX, ..fork.other }, fork).await?;
        self.become_standby(Role::Copying { source: successor.to_owned(), seen: fork.other, has_state: true })
            .await
    }

    /// Stores the position with which a former primary becomes a standby: the state `source` of its successor, current as
    /// of the fork. A cluster also notes that it has yet to learn which users the successor had copied.
    async fn store_position(&self, target: &mut Target<'_>, source: Point, fork: Fork) -> Result<()> {
        let position = &mut target.position;
        position.source = source;
        position.current_ms = Stamp(fork.own.stamp).time_ms();
        position.recoveries = self.link().recoveries;
        position.history_ms = self.info.settings.history_ms;

        let mut writes = Vec::new();
        if self.link().covers_cluster {
            let mut roster = self.site.roster(self.info.id).await?;
            roster.inherits_users = true;
            writes.push(roster.write());
        }
        target.commit(writes).await
    }

    async fn become_standby(&self, role: Role) -> Result<()> {
        let mut link = self.link().next(role);
        link.standbys.retain(|standby, _| Some(standby.as_str()) != link.role.source());
        self.site.set_link(self.info, link).await
    }
}
