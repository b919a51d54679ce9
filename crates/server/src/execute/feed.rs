//! Follows the changes of a namespace for one user, over RESP or HTTP.

use crate::acl::trust::NO_USERS;
use crate::acl::{Denied, Identity, KeyVisibility, Namespace, Rights, STALE_USERS};
use crate::memory::Reservation;
use crate::shared::Shared;
use bytes::Bytes;
use kvorum_model::{Args, CommandSpec, ErrorReply, resolve};
use kvorum_node::{Change, ChangeKind, ChangeOptions, HistoryPoint, NamespaceId, Position};
use kvorum_node::{ChangePage, FeedRequest, FeedWait, KeyFilter, ReplyMemory};
use std::sync::Arc;
use std::time::Duration;

/// The default and the maximum number of changes in a page of the feed.
pub(crate) const FEED_COUNTS: (usize, usize) = (100, 10_000);
/// The default and the maximum number of changes of one key.
pub(crate) const KEY_COUNTS: (usize, usize) = (10, 1_000);

/// The pause after a read that has not advanced, because a transaction across groups is still open.
const STALLED_PAUSE: Duration = Duration::from_millis(10);
/// How often a waiting consumer's permissions are looked up again.
const RIGHTS_EVERY: Duration = Duration::from_millis(500);
/// The age of a cursor up to which its consumer shares the reads of those that have caught up.
const SHARED_AGE_MS_MAX: u64 = 250;

/// A consumer's place in the feed, and what it wants to receive.
pub(crate) struct Feed {
    pub(crate) namespace: NamespaceId,
    pub(crate) user: Identity,
    pub(crate) from: HistoryPoint,
    /// The namespace's count of disaster recoveries when the consumer began.
    pub(crate) cursor_resets: u32,
    pub(crate) prefix: Bytes,
    pub(crate) options: ChangeOptions,
    /// The memory of the last page.
    pub(crate) memory: Reservation,
}

impl ReplyMemory for Reservation {
    /// Sets the reservation to `bytes`. If that is more than it has, first waits until the clients' memory has room.
    async fn reserve(&mut self, bytes: usize) {
        if bytes as u64 > self.bytes() {
            // Consumers that kept their smaller reservations could wait for each other.
            self.set(0);
            self.memory().room(bytes as u64).await;
        }
        self.set(bytes);
    }
}

impl Feed {
    /// Returns the next page without waiting for a change.
    pub(crate) async fn read(&mut self, shared: &Shared) -> Result<ChangePage, ErrorReply> {
        let waits = false;
        loop {
            // A step gives no page if the user's permissions have changed during it.
            if let Some(page) = Box::pin(self.step(shared, waits, &mut None)).await? {
                return Ok(page);
            }
        }
    }

    /// Returns the next page. Waits for a change until `give_up` resolves or the server stops. In those two cases the
    /// page may be empty.
    pub(crate) async fn next(
        &mut self,
        shared: &Shared,
        give_up: impl Future<Output = ()>,
    ) -> Result<ChangePage, ErrorReply> {
        // A cursor is recent if it lies after a whole commit (its stamp) that is close to the present. Its consumer
        // skips its own read, and joins the wait of those that have caught up.
        let is_recent = |position: Position| {
            position == Position::end_of(position.stamp)
                && shared.node.now_ms().abs_diff(position.stamp.time_ms()) <= SHARED_AGE_MS_MAX
        };
        let mut page = match self.from {
            HistoryPoint::Position(position) if is_recent(position) => None,
            _ => Some(self.read(shared).await?),
        };

        let mut give_up = std::pin::pin!(give_up);
        let mut waiting = None;
        while page.as_ref().is_none_or(|page| page.changes.is_empty()) {
            let previous_cursor = self.from;
            let waits = page.as_ref().is_none_or(|page| page.is_caught_up);
            let next = tokio::select! {
                biased;
                () = &mut give_up => None,
                () = shared.shutdown.stopping() => None,
                next = Box::pin(self.step(shared, waits, &mut waiting)) => next.ok(),
            };

            // After an error the consumer still gets its cursor. If the error lasts, the next call reports it.
            let Some(next) = next else { break };
            // A step gives no page if the user's permissions have changed during it.
            page = next.or(page);
            // The read has not advanced, because a transaction across groups is still open.
            if !waits && self.from == previous_cursor {
                tokio::time::sleep(STALLED_PAUSE).await;
            }
        }

        shared.node.check_cursor_resets(self.namespace, self.cursor_resets)?;
        match page {
            Some(page) => Ok(page),
            None => self.read(shared).await,
        }
    }

    /// Reads the page of changes after the consumer's cursor, and advances the cursor. With `waits`, it instead waits
    /// briefly for a page that is shared with other consumers that have caught up; `waiting` keeps that wait between
    /// calls. Returns `None` if the user's permissions have changed meanwhile, because the page may have changes that
    /// were made after one was revoked.
    async fn step(
        &mut self,
        shared: &Shared,
        waits: bool,
        waiting: &mut Option<FeedWait>,
    ) -> Result<Option<ChangePage>, ErrorReply> {
        let rights = self.rights(shared).await?;
        let id = self.namespace;
        let (spec, _) = command()?;
        let name = || shared.name_of(self.namespace);
        let node = &shared.node;

        let may_read = |key: &[u8]| {
            key.starts_with(&self.prefix) && rights.may_read(spec, Namespace { id, name: &name }, key)
        };
        let prefixes = match rights.visibility_under(spec, Namespace { id, name: &name }, &self.prefix) {
            KeyVisibility::All => vec![self.prefix.clone()],
            // These come only from the user's patterns. With a prefix of the client's choice, the end of a page could
            // reveal that hidden keys have it.
            KeyVisibility::Some(starts) => starts.ranges(b""),
        };

        // A page without a filter may end at the change of any key, even of one that does not have the prefix.
        let has_hidden_keys =
            rights.visibility_under(spec, Namespace { id, name: &name }, b"") != KeyVisibility::All;
        let is_visible = has_hidden_keys.then_some(&may_read as KeyFilter<'_>);
        let request = FeedRequest { namespace: id, prefixes: &prefixes, is_visible, options: self.options };

        // Release the memory of the previous page.
        self.memory.set(0);
        let page = match self.from {
            HistoryPoint::Position(position) if waits => {
                let wait = waiting.get_or_insert_with(|| node.wait_for_changes(request, position));
                let woken = tokio::time::timeout(RIGHTS_EVERY, wait.page()).await;
                let after = wait.position();
                if woken.is_ok() {
                    *waiting = None;
                }

                match woken {
                    Ok(Some(page)) => node.changes_in(request, after, page, &mut self.memory).await?,
                    // The shared read has failed, so the consumer reads by itself.
                    Ok(None) => node.changes(request, self.from, &mut self.memory).await?,
                    // The wait is interrupted with an empty page, so that the permissions are checked again.
                    Err(_) => ChangePage::caught_up(after),
                }
            }
            from => node.changes(request, from, &mut self.memory).await?,
        };

        node.check_cursor_resets(id, self.cursor_resets)?;
        let is_valid = self.rights(shared).await?.has_same_rules(&rights);
        if !is_valid {
            *waiting = None;
            return Ok(None);
        }

        self.from = HistoryPoint::Position(page.end);
        Ok(Some(page))
    }

    /// Returns the user's current rights, or an error if they do not allow the feed. Also fails if the node cannot be
    /// sure that its copy of the users is recent enough.
    async fn rights(&self, shared: &Shared) -> Result<Arc<Rights>, ErrorReply> {
        if !shared.acl.trust.wait().await {
            return Err(ErrorReply::new(NO_USERS));
        }
        if shared.acl.is_stale(&self.user.name) {
            return Err(ErrorReply::new(STALE_USERS));
        }

        let rights = shared.acl.table().current_rights(&self.user);
        let rights = rights.ok_or_else(|| ErrorReply::new("NOPERM the user has been deleted"))?;

        let (spec, args) = command()?;
        let name = || shared.name_of(self.namespace);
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
        ChangeKind::Write => ("write", change.value_type.name()),
        ChangeKind::Delete => ("delete", "none"),
        ChangeKind::Flush => ("flush", "none"),
    }
}

/// Returns the time of a change in Unix milliseconds, or `None` for a value that is older than the history.
pub(crate) fn time_of(change: &Change) -> Option<u64> {
    (!change.position.is_initial_value()).then(|| change.position.stamp.time_ms())
}

/// Returns the name of what has caused a change.
pub(crate) fn cause_of(change: &Change) -> &'static str {
    if change.details.is_expiry { "expiry" } else { "client" }
}

/// Returns the name and the value of the flag that the change at `index` carries, if any. With the option
/// `transactions` it says whether the change ends its transaction. Otherwise only the last change of a shortened page
/// has one.
pub(crate) fn mark_of(
    page: &ChangePage,
    index: usize,
    options: ChangeOptions,
) -> Option<(&'static str, bool)> {
    if options.transactions {
        return Some(("ends_transaction", page.ends_transaction(index)));
    }

    let is_last = index + 1 == page.changes.len();
    (page.is_shortened && is_last).then_some(("shortened", true))
}
