//! The steps by which a former primary becomes a standby of its successor.

use crate::messages::PAGE_BYTES;
use crate::peer::is_gone;
use crate::site::Result;
use crate::target::Target;
use crate::task::Task;
use bytes::Bytes;
use kvorum_catalog::link::{Fork, Role};
use kvorum_history::{Position, Stamp};
use kvorum_model::{Cause, ErrorReply};
use kvorum_node::{is_mutated, reach};
use std::collections::BTreeSet;

/// The keys that a namespace has changed after a fork, in pages.
struct ChangedKeys {
    after: Position,
    last: Stamp,
}

fn cannot_rewind() -> ErrorReply {
    ErrorReply::new("HISTORYGONE the history does not list the changed keys")
}

impl Task<'_> {
    async fn changed_after(&self, fork: Fork) -> Result<ChangedKeys> {
        if !fork.own.has_history_of(self.site.point(self.info, 0))
            || self.site.lacks(self.info, fork.own).await?
        {
            return Err(cannot_rewind());
        }
        let last = self.site.node.fence(self.info.id, self.link().revision).await?;
        Ok(ChangedKeys { after: Position::end_of(Stamp(fork.own.stamp)), last })
    }

    async fn next_keys(&self, changed: &mut ChangedKeys) -> Result<Option<BTreeSet<Bytes>>> {
        while changed.after.completed() < changed.last {
            let (page, _) = self.site.node.patches(self.info.id, changed.after, PAGE_BYTES / 16).await?;
            changed.after = page.end;
            if !page.changes.is_empty() {
                return page
                    .changes
                    .into_iter()
                    .map(|change| change.key)
                    .collect::<Option<_>>()
                    .map(Some)
                    .ok_or_else(cannot_rewind);
            }
        }
        Ok(None)
    }

    /// Follows the successor if that discards nothing, as after a planned switch. Otherwise waits for the operator.
    pub(crate) async fn rejoin_if_unchanged(&self, successor: &str, fork: Fork) -> Result<()> {
        let keys = async { self.next_keys(&mut self.changed_after(fork).await?).await };
        match keys.await {
            Ok(None) => self.follow_from(self.claim().await?, successor, fork).await,
            Err(error) if !is_gone(&error) => Err(error),
            _ => {
                self.report(None).await;
                std::future::pending().await
            }
        }
    }

    /// Returns the namespace to its state at the fork, or has it copied if its history does not allow that.
    pub(crate) async fn rewind(&self, successor: &str, fork: Fork) -> Result<()> {
        let mut target = self.claim().await?;
        match self.undo_changes(&mut target, fork).await {
            Ok(()) => self.follow_from(target, successor, fork).await,
            Err(error) if is_gone(&error) || error.cause() == Cause::TooLarge => {
                self.become_standby(Role::Copying {
                    source: successor.to_owned(),
                    seen: fork.other,
                    has_state: false,
                })
                .await
            }
            Err(error) => Err(error),
        }
    }

    async fn undo_changes(&self, target: &mut Target<'_>, fork: Fork) -> Result<()> {
        let (mut own_past, mut changed) = (self.peer(&self.info.name)?, self.changed_after(fork).await?);
        while let Some(keys) =
            self.next_keys(&mut changed).await?.filter(|_| !is_mutated!("rejoin-keeps-changes"))
        {
            let writes = target.fetch_whole(&mut own_past, fork.own, &keys, true).await?;
            target.commit(writes).await?;
            reach!("standby/keys-rewound");
        }
        Ok(())
    }

    async fn follow_from(&self, mut target: Target<'_>, successor: &str, fork: Fork) -> Result<()> {
        let position = &mut target.position;
        (position.source, position.current_ms) = (fork.other, Stamp(fork.own.stamp).time_ms());
        (position.recoveries, position.history_ms) = (self.link().recoveries, self.info.settings.history_ms);
        target.commit(Vec::new()).await?;
        reach!("standby/rejoining");
        self.become_standby(Role::Standby { source: successor.to_owned() }).await
    }

    async fn become_standby(&self, role: Role) -> Result<()> {
        let mut link = self.link().next(role);
        link.standbys.retain(|standby, _| Some(standby.as_str()) != link.role.source());
        self.site.set_link(self.info, link).await
    }
}
