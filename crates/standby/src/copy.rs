//! Copies one state of the source into a new namespace, which then replaces the standby.

use crate::messages::{CopyPlace, Description, Request};
use crate::peer::{Peer, is_gone};
use crate::site::{Result, failure, text_of};
use crate::target::{Target, Write};
use crate::task::Task;
use kvorum_catalog::link::{Link, Point, Role};
use kvorum_history::{Stamp, StoredPage};
use kvorum_model::{Cause, Code};
use kvorum_node::{NamespaceInfo, NamespaceSettings, reach};
use std::time::Duration;

/// How long a copy that has met an oversized value waits before it tries a newer state.
const TOO_LARGE_PAUSE: Duration = Duration::from_secs(20);

impl Task<'_> {
    pub(crate) async fn copy(&self, address: &str, seen: Point) -> Result<()> {
        let mut peer = self.peer(address)?;
        peer.seen = seen;
        let (source, copy) = (peer.describe().await?, self.namespace_for_copy().await?);
        self.check_source(address, &source, seen)?;
        let mut target = Target::claim(self.site, copy.id, self.link().revision).await?;
        target.stay_above(source.epoch).await?;
        if !target.position.source.has_history_of(source.history)
            || target.position.recoveries != self.link().recoveries
        {
            self.begin_copy(&mut target, &mut peer, &source).await?;
        }
        if let Err(error) = self.continue_copy(&mut target, &mut peer, source.shards).await {
            let is_too_large = error.cause() == Cause::TooLarge;
            if is_too_large {
                let advice = "raise the setting memory of the standby, or delete the key at the source";
                self.report_at_once(&failure(format!("{}: {advice}", text_of(&error)))).await;
                tokio::time::sleep(TOO_LARGE_PAUSE).await;
            }
            if is_too_large || is_gone(&error) || error.code() == Code::NoBase {
                self.begin_copy(&mut target, &mut peer, &source).await?;
            }
            return Err(error);
        }
        reach!("standby/copied");
        let link = self.link().next(Role::Standby { source: address.to_owned() });
        Ok(self.site.node.namespaces().replace(self.info, &copy, link).await?)
    }

    async fn namespace_for_copy(&self) -> Result<NamespaceInfo> {
        let (namespaces, of) = (self.site.node.namespaces(), self.info.id.id());
        let (name, role) = (format!("_copy.{of}"), Role::Copy { of });
        if let Some(copy) = namespaces.get(name.as_bytes()).filter(|copy| copy.settings.link().role == role) {
            return Ok(copy);
        }
        let link = Some(Box::new(Link::default().next(role)));
        Ok(namespaces
            .create(&name, NamespaceSettings { link, history_ms: 0, ..self.info.settings.clone() })
            .await?)
    }

    async fn begin_copy(
        &self,
        target: &mut Target<'_>,
        peer: &mut Peer<'_>,
        source: &Description,
    ) -> Result<()> {
        let position = &mut target.position;
        position.current_ms = self.site.node.now_ms();
        let Stamp(stamp) = peer.ask(Request::Present { history: source.history }).await?;
        (position.source, position.copy) = (Point { stamp, ..source.history }, Some(CopyPlace::default()));
        (position.term, position.history_ms, position.recoveries) =
            (source.link.term, source.history_ms, self.link().recoveries);
        target.commit(vec![Write::Flush]).await
    }

    async fn continue_copy(&self, target: &mut Target<'_>, peer: &mut Peer<'_>, shards: u16) -> Result<()> {
        let (at, mut writes) = (target.position.source, Vec::new());
        while let Some(from) = target.position.copy.clone() {
            let shard = from.shard;
            let is_progress = !writes.is_empty();
            let (page, written) =
                tokio::join!(peer.ask::<StoredPage>(Request::Copy { at, from }), target.commit(writes));
            let page = written.and(page)?;
            reach!("standby/page-copied");
            target.position.copy = match page.next {
                Some(next) => {
                    Some(CopyPlace { shard, key: next.key.into(), entry: next.entry.map(Vec::from) })
                }
                None => (shard + 1 < shards).then(|| CopyPlace { shard: shard + 1, ..CopyPlace::default() }),
            };
            writes = page.patches.into_iter().map(|(key, patch)| Write::Patch { key, patch }).collect();
            if is_progress {
                self.report(None).await;
            }
        }
        target.commit(writes).await
    }

    /// Drops an unfinished copy once the namespace with the id `of` no longer waits for it.
    pub(crate) async fn drop_when_abandoned(&self, of: u16) -> Result<()> {
        let namespaces = self.site.node.namespaces();
        let is_wanted = || {
            namespaces
                .list()
                .iter()
                .any(|info| info.id.id() == of && matches!(info.settings.link().role, Role::Copying { .. }))
        };
        let mut changes = namespaces.changes();
        while is_wanted() && changes.changed().await.is_ok() {}
        if self.site.latest(self.info.id).await?.name == self.info.name && !is_wanted() {
            namespaces.drop(&self.info.name).await?;
        }
        Ok(())
    }
}
