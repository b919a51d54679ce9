//! Answers the requests of other namespaces. None of them changes anything.

use crate::messages::{Change, Changes, Description, KEYS_MAX, PAGE_BYTES, Request, encode, to_json};
use crate::page_size;
use crate::peer::is_gone;
use crate::site::{Result, Site, failure};
use bytes::Bytes;
use kvorum_catalog::link::{Access, Point, Role};
use kvorum_history::{Position, Stamp, StoredPage, StoredPlace};
use kvorum_model::ErrorReply;
use kvorum_node::ReplyMemory;
use kvorum_node::{HistoryPoint, NamespaceId, NamespaceInfo, is_mutated};
use std::time::Duration;
use tokio::time::Instant;

/// How long a request waits for a change. The lag of an idle standby stays below this and a round trip.
pub(crate) const WAIT: Duration = Duration::from_millis(300);

impl Site {
    /// Executes `STANDBY READ`.
    pub async fn read(
        &self,
        namespace: NamespaceId,
        request: &[u8],
        memory: &mut impl ReplyMemory,
    ) -> Result<Bytes> {
        let unknown = |_| failure("this node does not know the request of the standby: upgrade it");
        self.answer(namespace, serde_json::from_slice(request).map_err(unknown)?, false, memory).await
    }

    /// `is_own` is set if a namespace reads its own past, which is complete even while its present is not.
    pub(crate) async fn answer(
        &self,
        namespace: NamespaceId,
        request: Request,
        is_own: bool,
        memory: &mut impl ReplyMemory,
    ) -> Result<Bytes> {
        let check = |point| self.check_history(namespace, point, is_own);
        // Reading at a future stamp would advance the clocks of the groups, so the standby's stamp is validated first.
        let closed = async |point: Point| {
            check(point)?;
            let position = HistoryPoint::Position(Position::end_of(Stamp(point.stamp)));
            self.node.past_moment(namespace, position).await.map(|moment| moment.stamp)
        };
        if matches!(request, Request::Copy { .. } | Request::Keys { .. }) {
            memory.reserve(PAGE_BYTES as usize).await;
        }
        Ok(match request {
            Request::Describe { asker } => to_json(&self.describe(namespace, asker).await?),
            Request::Lacks { state } => to_json(&self.lacks(&self.latest(namespace).await?, state).await?),
            Request::Present { history } => {
                check(history)?;
                encode(&self.node.past_moment(namespace, HistoryPoint::Now).await?.stamp)
            }
            Request::Changes { after, shard, index, revision, bytes } => {
                let (begun, mut namespaces) = (Instant::now(), self.node.namespaces().changes());
                let position = Position { stamp: Stamp(after.stamp), shard, index };
                if check(after)?.settings.link().revision <= revision {
                    tokio::select! {
                        biased;
                        _ = tokio::time::timeout(WAIT, self.node.await_changes(namespace, position)) => {}
                        _ = namespaces.changed() => {}
                    }
                }
                let bytes = page_size::allowed(bytes, self.node.settings().memory_bytes);
                memory.reserve(bytes as usize).await;
                let waited_ms = begun.elapsed().as_millis() as u64;
                let (page, present) = self.node.patches(namespace, position, bytes).await?;
                let changes = page.changes.into_iter().map(|change| Change {
                    stamp: change.position.stamp,
                    key: change.key,
                    patch: change.value,
                });
                let revision = check(after)?.settings.link().revision;
                let epoch = self.node.namespaces().highest_epoch(namespace);
                encode(&Changes {
                    changes: changes.collect(),
                    end: page.end,
                    present,
                    waited_ms,
                    revision,
                    epoch,
                })
            }
            Request::Copy { from, .. } if from.shard >= namespace.shards() => {
                return Err(ErrorReply::syntax());
            }
            Request::Copy { at, from } => encode(
                &self
                    .node
                    .stored(namespace, closed(at).await?, Some(from.shard), &from.into_stored(), PAGE_BYTES)
                    .await?,
            ),
            Request::Keys { at, keys, entry } => {
                encode(&self.whole_keys(namespace, closed(at).await?, keys, entry).await?)
            }
        })
    }

    /// Returns whether a state of this namespace is known to be lost, because its disks have been rolled back.
    pub(crate) async fn lacks(&self, info: &NamespaceInfo, state: Point) -> Result<bool> {
        let Some(stamp) = state.last_change.map(Stamp).filter(|_| self.point(info, 0).has_history_of(state))
        else {
            return Ok(false);
        };
        if self.node.past_moment(info.id, HistoryPoint::Now).await?.stamp < stamp {
            return Ok(true);
        }
        let mut after = Position::end_of(stamp.previous());
        while after.completed() < stamp {
            let page = match self.node.patches(info.id, after, 1).await {
                Err(error) if is_gone(&error) => return Ok(false),
                other => other?.0,
            };
            if let Some(first) = page.changes.first() {
                return Ok(first.position.stamp != stamp);
            }
            after = page.end;
        }
        Ok(true)
    }

    fn check_history(&self, namespace: NamespaceId, point: Point, is_own: bool) -> Result<NamespaceInfo> {
        let info = self.node.namespaces().by_id(namespace).filter(|info| info.settings.link.is_some());
        let info = info.filter(|info| self.point(info, 0).has_history_of(point));
        match info.ok_or_else(|| ErrorReply::new("TRYAGAIN the source has been replaced"))? {
            info if !is_own && info.settings.link().role.access() == Access::Loading => {
                Err(failure("the source has no complete data itself"))
            }
            info => Ok(info),
        }
    }

    async fn describe(&self, namespace: NamespaceId, asker: u64) -> Result<Description> {
        let info = self.latest(namespace).await?;
        let (link, history) = (info.settings.link().clone(), self.point(&info, 0));
        let last_stamp = match link.role {
            Role::HandingOver { .. } if is_mutated!("switch-does-not-wait") => Some(0),
            Role::HandingOver { successor, .. } if successor == asker => {
                Some(self.node.fence(info.id, link.revision).await?.0)
            }
            _ => None,
        };
        let follows = self
            .position_of_standby(&info)
            .await?
            .map(|position| (position.source, position.lag_ms(&self.node)));
        Ok(Description {
            history,
            link,
            shards: info.id.shards(),
            epoch: self.node.namespaces().highest_epoch(info.id),
            history_ms: info.settings.history_ms,
            follows,
            last_stamp,
        })
    }

    async fn whole_keys(
        &self,
        namespace: NamespaceId,
        stamp: Stamp,
        keys: Vec<Vec<u8>>,
        mut entry: Option<Vec<u8>>,
    ) -> Result<Vec<StoredPage>> {
        let (mut pages, mut room) = (Vec::new(), PAGE_BYTES);
        for key in keys.into_iter().take(KEYS_MAX) {
            let from = StoredPlace { key: key.into(), entry: entry.take().map(Bytes::from) };
            let page = self.node.stored(namespace, stamp, None, &from, room).await?;
            room = room.saturating_sub(page.patches.iter().map(|(_, patch)| patch.len() as u32).sum());
            let is_last = room == 0 || page.next.is_some();
            pages.push(page);
            if is_last {
                break;
            }
        }
        Ok(pages)
    }
}
