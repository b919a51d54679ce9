//! Copies one state of the source into a new namespace, which then replaces the standby.

use crate::messages::{CopyPlace, Description, Request, ShardPages};
use crate::peer::{Peer, is_gone};
use crate::site::{Result, failure, text_of};
use crate::target::{Target, Write};
use crate::task::Task;
use kvorum_catalog::link::{Link, Point, Role};
use kvorum_history::Stamp;
use kvorum_model::{Cause, Code, ErrorReply};
use kvorum_node::{Mode, NamespaceId, NamespaceInfo, NamespaceSettings, reach};
use std::time::Duration;

/// How long a copy that has met an oversized value waits before it tries a newer state.
const TOO_LARGE_PAUSE: Duration = Duration::from_secs(20);

pub(crate) fn name_of_copy(replaced: &NamespaceInfo) -> String {
    format!("_copy.{}", replaced.id.id())
}

impl Task<'_> {
    /// Copies one state of the namespace at `address` into a temporary namespace, which then replaces this one as a
    /// standby. Continues an interrupted copy if its state is still valid. `seen` is the last known state of the source.
    pub(crate) async fn copy(&self, address: &str, seen: Point) -> Result<()> {
        let mut peer = self.peer(address)?;
        // Each new connection checks that the source has not been rolled back since this state.
        peer.seen = seen;
        let source = peer.describe().await?;
        let copy = self.namespace_for_copy(self.info, self.info.id.shards()).await?;
        self.check_source(address, &source, seen)?;

        let mut target = Target::claim(self.site, copy.id, self.link().revision).await?;
        self.site.raise_epochs_above(vec![copy.id], source.epoch).await?;
        // An interrupted copy is void if the source has another history, or this cluster has been recovered since.
        let can_continue = target.position.source.has_history_of(source.history)
            && target.position.recoveries == self.link().recoveries;
        if !can_continue {
            self.begin_copy(&mut target, &mut peer, &source).await?;
        }

        let at = target.position.source;
        if let Err(error) = self.copy_keys(&mut target, &mut peer, copy.id, at).await {
            if self.must_begin_again(&error).await {
                // The next attempt continues from this newer state.
                self.begin_copy(&mut target, &mut peer, &source).await?;
            }
            return Err(error);
        }

        self.copy_indexes(&source).await?;
        reach!("standby/copied");
        let link = self.link().next(Role::Standby { source: address.to_owned() });
        Ok(self.site.namespaces().replace(self.info, &copy, link).await?)
    }

    /// Returns whether a copy that has failed with `error` can succeed only from a newer state of the source. If the
    /// cause is an oversized value, first reports that to the operator and pauses.
    pub(crate) async fn must_begin_again(&self, error: &ErrorReply) -> bool {
        let is_too_large = error.cause() == Cause::TooLarge;
        if is_too_large {
            let advice = "raise the setting memory of the standby, or delete the key at the source";
            self.report_at_once(&failure(format!("{}: {advice}", text_of(error)))).await;
            tokio::time::sleep(TOO_LARGE_PAUSE).await;
        }
        is_too_large || is_gone(error) || error.code() == Code::NoBase
    }

    /// Returns the namespace in which the replacement of `replaced` is built, after creating it with `shards` shards if
    /// it does not exist.
    pub(crate) async fn namespace_for_copy(
        &self,
        replaced: &NamespaceInfo,
        shards: u16,
    ) -> Result<NamespaceInfo> {
        let namespaces = self.site.namespaces();
        let name = name_of_copy(replaced);
        let role = Role::Copy { of: replaced.id.id() };
        if let Some(copy) = namespaces.get(name.as_bytes()).filter(|copy| copy.settings.link().role == role) {
            return Ok(copy);
        }

        let link = Some(Box::new(Link::default().next(role)));
        let groups = replaced.settings.groups.map(|groups| groups.min(shards));
        let settings = NamespaceSettings { link, shards, groups, history_ms: 0, ..replaced.settings.clone() };
        Ok(namespaces.create(&name, settings).await?)
    }

    /// Starts a copy from the beginning: empties the target, and stores the source's present state as the one to copy.
    async fn begin_copy(
        &self,
        target: &mut Target<'_>,
        peer: &mut Peer<'_>,
        source: &Description,
    ) -> Result<()> {
        let position = &mut target.position;
        position.current_ms = self.site.node.now_ms();
        let Stamp(stamp) = peer.ask(Request::Present { history: source.history }).await?;

        position.source = Point { stamp, ..source.history };
        position.copy = Some(CopyPlace::default());
        position.term = source.link.term;
        position.history_ms = source.history_ms;
        position.recoveries = self.link().recoveries;
        target.commit(vec![Write::Flush]).await
    }

    /// Copies the keys of the source's state `at` into `namespace`, starting where the target's position says. Each page
    /// is committed together with the position while the next one is read.
    pub(crate) async fn copy_keys(
        &self,
        target: &mut Target<'_>,
        peer: &mut Peer<'_>,
        namespace: NamespaceId,
        at: Point,
    ) -> Result<()> {
        let mut writes = Vec::new();
        while let Some(from) = target.position.copy.clone() {
            let first_shard = from.shard;
            let is_progress = !writes.is_empty();
            let reading = peer.ask::<ShardPages>(Request::Shards { at, from, digests_at_ms: None });
            let (pages, written) = tokio::join!(reading, target.commit_in(namespace, writes));
            let pages = written.and(pages)?;
            reach!("standby/page-copied");

            target.position.copy = pages.next(first_shard);
            // If the source has dropped the namespace, no part of it may remain.
            let is_dropped = pages.shards == 0;
            writes = Vec::from_iter(is_dropped.then_some(Write::Flush));
            let patches = pages.pages.into_iter().flat_map(|page| page.patches);
            writes.extend(patches.map(|(key, patch)| Write::Patch { key, patch }));
            if is_progress {
                // Clear the error that this task may have reported.
                self.report(None).await;
            }
        }
        target.commit_in(namespace, writes).await
    }

    /// Drops an unfinished copy once neither the namespace with the id `of` nor the cluster waits for it.
    pub(crate) async fn drop_when_abandoned(&self, of: u16) -> Result<()> {
        let namespaces = self.site.namespaces();
        let waits_for_copy = |info: NamespaceInfo| {
            matches!(info.settings.link().role, Role::Copying { .. } | Role::Installing { .. })
        };
        // A cluster has such a task for each member, and each change wakes all, so they must not list the namespaces.
        // The lookup uses only the number of this id.
        let replaced = NamespaceId::new(of, Mode::Strong, 1);
        let is_wanted =
            || namespaces.by_id(replaced).into_iter().chain(namespaces.cluster_link()).any(waits_for_copy);

        let mut changes = namespaces.changes();
        while is_wanted() && changes.changed().await.is_ok() {}

        // A finished copy has taken the name of the namespace that it replaces, and must stay.
        let is_still_copy = self.site.latest(self.info.id).await?.name == self.info.name;
        if is_still_copy && !is_wanted() {
            namespaces.drop(&self.info.name).await?;
        }
        Ok(())
    }
}
