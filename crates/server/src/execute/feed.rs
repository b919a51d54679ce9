//! Follows the changes of a namespace for one user, over RESP or HTTP.

use crate::acl::trust::NO_USERS;
use crate::acl::{Denied, Identity, KeyVisibility, Namespace, Rights, STALE_USERS};
use crate::base::time;
use crate::shared::Shared;
use bytes::Bytes;
use kvorum_model::{Args, CommandSpec, ErrorReply, resolve, type_name};
use kvorum_node::{Change, ChangeKind, ChangeOptions, FeedPage, HistoryPoint, NamespaceId, Position};
use std::sync::Arc;
use std::time::Duration;

/// The default and the maximum number of changes in a page of the feed.
pub(crate) const FEED_COUNTS: (usize, usize) = (100, 10_000);
/// The default and the maximum number of changes of one key.
pub(crate) const KEY_COUNTS: (usize, usize) = (10, 1_000);

/// The least time between two pages without changes, so that a filter does not keep the groups busy.
const EMPTY_PAGE_EVERY: Duration = Duration::from_millis(10);

/// A consumer's place in the feed, and what it wants to receive.
pub(crate) struct Feed {
    pub(crate) namespace: NamespaceId,
    pub(crate) user: Identity,
    pub(crate) from: HistoryPoint,
    pub(crate) prefix: Bytes,
    pub(crate) options: ChangeOptions,
}

impl Feed {
    /// Returns the next page. Waits for a change until `give_up` resolves or the server stops.
    pub(crate) async fn next(
        &mut self,
        shared: &Shared,
        give_up: impl Future<Output = ()>,
    ) -> Result<FeedPage, ErrorReply> {
        let (mut page, mut give_up) = (self.read(shared).await?, std::pin::pin!(give_up));
        while page.changes.is_empty() {
            let next = tokio::select! {
                biased;
                () = &mut give_up => None,
                () = shared.shutdown.stopping() => None,
                next = self.wait_and_read(shared, page.end) => next.ok(),
            };
            // After an error the consumer still gets its cursor. If the error lasts, the next call reports it.
            let Some(next) = next else { break };
            page = next;
        }
        Ok(page)
    }

    async fn wait_and_read(&mut self, shared: &Shared, position: Position) -> Result<FeedPage, ErrorReply> {
        let earliest = time::now() + EMPTY_PAGE_EVERY;
        shared.node.await_changes(self.namespace, position).await?;
        let page = self.read(shared).await?;
        if page.changes.is_empty() {
            tokio::time::sleep_until(earliest).await;
        }
        Ok(page)
    }

    /// Reads a page. The permissions are looked up for each, because a feed can outlast them.
    async fn read(&mut self, shared: &Shared) -> Result<FeedPage, ErrorReply> {
        let mut rights = self.rights(shared).await?;
        loop {
            let page = Box::pin(self.read_as(shared, &rights)).await?;
            // The page may have changes that were made after a permission was revoked.
            let current = self.rights(shared).await?;
            if current.has_same_rules(&rights) {
                self.from = HistoryPoint::Position(page.end);
                return Ok(page);
            }
            rights = current;
        }
    }

    async fn read_as(&self, shared: &Shared, rights: &Rights) -> Result<FeedPage, ErrorReply> {
        let (id, spec, name) = (self.namespace, command()?.0, || shared.name_of(self.namespace));
        let visibility = rights.visibility_under(spec, Namespace { id, name: &name }, &self.prefix);
        let KeyVisibility::Some(starts) = visibility else {
            return shared.node.changes(id, self.from, &self.prefix, self.options).await;
        };
        let is_visible = |key: &[u8]| {
            key.starts_with(&self.prefix) && rights.may_read(spec, Namespace { id, name: &name }, key)
        };
        shared.node.visible_changes(id, self.from, &starts.common(), &is_visible, self.options).await
    }

    /// Returns the user's current rights, or an error if they do not allow the feed.
    async fn rights(&self, shared: &Shared) -> Result<Arc<Rights>, ErrorReply> {
        if !shared.acl.trust.wait().await {
            return Err(ErrorReply::new(NO_USERS));
        }
        if shared.acl.is_stale(&self.user.name) {
            return Err(ErrorReply::new(STALE_USERS));
        }
        let rights = shared.acl.table().current_rights(&self.user);
        let rights = rights.ok_or_else(|| ErrorReply::new("NOPERM the user has been deleted"))?;
        let ((spec, args), name) = (command()?, || shared.name_of(self.namespace));
        let refused = |denied: Denied| ErrorReply::new(format!("NOPERM {}", rights.error(spec, &denied)));
        rights.check(spec, args, Namespace { id: self.namespace, name: &name }).map_err(refused)?;
        Ok(rights)
    }
}

/// Returns the command whose permission the feed needs.
fn command() -> Result<(&'static CommandSpec, Args<'static>), ErrorReply> {
    let args = Args::new(&[b"CHANGES", b"$"]);
    Ok((resolve(args)?, args))
}

/// Returns the name of a change's event, and that of the key's type after it.
pub(crate) fn names_of(change: &Change) -> (&'static str, &'static str) {
    match change.kind {
        ChangeKind::Write => ("write", type_name(change.tag)),
        ChangeKind::Delete => ("delete", "none"),
        ChangeKind::Flush => ("flush", "none"),
    }
}

/// Returns the time of a change in Unix milliseconds, or `None` for a value that is older than the history.
pub(crate) fn time_of(change: &Change) -> Option<u64> {
    (!change.position.is_initial_value()).then(|| change.position.stamp.time_ms())
}
