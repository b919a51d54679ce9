//! Answers the requests of other namespaces and clusters. None of them changes a key of a client.

use crate::cluster::CutReader;
use crate::compression::compress;
use crate::messages::{
    Change, Changes, Description, KEYS_MAX, PAGE_BYTES, Request, ShardPages, encode, to_json,
};
use crate::page_size;
use crate::peer::is_gone;
use crate::site::{Result, Site, failure};
use bytes::Bytes;
use kvorum_catalog::link::{Access, Point, Role};
use kvorum_catalog::version::Feature;
use kvorum_history::{Position, Stamp, StoredPage, StoredPlace};
use kvorum_model::ErrorReply;
use kvorum_node::ReplyMemory;
use kvorum_node::{HistoryPoint, NamespaceId, NamespaceInfo, has_test_mutation};
use std::time::Duration;
use tokio::time::Instant;

/// How long a request waits for a change. The lag of an idle standby stays below this and a round trip.
pub(crate) const WAIT: Duration = Duration::from_millis(300);
/// How often a standby reads its position while its source waits for it.
const POSITION_EVERY: Duration = Duration::from_millis(3);

/// The argument of `STANDBY READ`.
pub struct ReadRequest {
    request: Request,
    is_compressed: bool,
    /// Whether the request concerns the whole cluster instead of the selected namespace.
    pub is_for_cluster: bool,
}

/// What a connection remembers between two `STANDBY READ` commands.
#[derive(Default)]
pub struct ReadState {
    cut: Option<Box<CutReader>>,
}

impl ReadRequest {
    /// Parses the JSON argument of `STANDBY READ`. The wrappers `Compressed` and, inside it, `Cluster` become flags.
    pub fn parse(text: &[u8]) -> Result<ReadRequest> {
        let unknown = |_| failure("this node does not know the request of the standby: upgrade it");
        let request = serde_json::from_slice(text).map_err(unknown)?;
        let mut parsed = ReadRequest { request, is_compressed: false, is_for_cluster: false };
        if let Request::Compressed(inner) = parsed.request {
            parsed = ReadRequest { request: *inner, is_compressed: true, ..parsed };
        }
        if let Request::Cluster(inner) = parsed.request {
            parsed = ReadRequest { request: *inner, is_for_cluster: true, ..parsed };
        }
        Ok(parsed)
    }
}

fn replaced() -> ErrorReply {
    ErrorReply::new("TRYAGAIN the source has been replaced")
}

impl Site {
    /// Executes `STANDBY READ`, with which the other side of a link reads `namespace` or the whole cluster. Returns the
    /// encoded reply, compressed if the request asks for that. `state` is the connection's position in the changes of a
    /// cluster.
    pub async fn read(
        &self,
        namespace: NamespaceId,
        ReadRequest { request, is_compressed, is_for_cluster }: ReadRequest,
        state: &mut ReadState,
        memory: &mut impl ReplyMemory,
    ) -> Result<Bytes> {
        let reply = if is_for_cluster {
            Box::pin(self.answer_for_cluster(request, &mut state.cut, memory)).await?
        } else if self.namespaces().cluster_link().is_some_and(|holder| holder.id == namespace) {
            return Err(failure("a URL without a namespace names a whole cluster"));
        } else {
            let reads_own_past = false;
            Box::pin(self.answer(namespace, request, reads_own_past, memory)).await?
        };

        if !is_compressed {
            return Ok(reply);
        }
        compress(reply).await.ok_or_else(|| ErrorReply::new("TRYAGAIN the node is stopping"))
    }

    /// Answers a request to the link of `holder`. `reads_own_past` is set if that link reads its own past, which is
    /// complete even while its present is not.
    pub(crate) async fn answer(
        &self,
        holder: NamespaceId,
        request: Request,
        reads_own_past: bool,
        memory: &mut impl ReplyMemory,
    ) -> Result<Bytes> {
        // The first two have small replies, and a request for changes reserves its memory after its wait.
        if !matches!(request, Request::Describe { .. } | Request::Lacks { .. } | Request::Changes { .. }) {
            memory.reserve(PAGE_BYTES as usize).await;
        }

        Ok(match request {
            Request::Describe { asker, awaited } => to_json(&self.describe(holder, asker, awaited).await?),
            Request::Lacks { state } => to_json(&self.lacks(&self.latest(holder).await?, state).await?),
            Request::Present { history } => {
                let member = self.member_with(holder, history, reads_own_past).await?.ok_or_else(replaced)?;
                encode(&self.node.past_moment(member.id, HistoryPoint::Now).await?.stamp)
            }
            Request::Changes { after, shard, index, revision, bytes } => {
                let position = Position { stamp: Stamp(after.stamp), shard, index };
                encode(&self.read_changes(holder, after, position, revision, bytes, memory).await?)
            }
            Request::Copy { at, from } => {
                let (namespace, stamp) = self.closed_state(holder, at, reads_own_past).await?;
                let shard = Some(from.shard).filter(|shard| *shard < namespace.shards());
                let shard = shard.ok_or_else(ErrorReply::syntax)?;
                encode(
                    &self.node.stored(namespace, stamp, Some(shard), &from.into_stored(), PAGE_BYTES).await?,
                )
            }
            Request::Keys { at, keys, entry } => {
                let (namespace, stamp) = self.closed_state(holder, at, reads_own_past).await?;
                encode(&self.whole_keys(namespace, stamp, keys, entry).await?)
            }
            // A reply without shards says that the namespace has been dropped.
            Request::Shards { at, .. } if self.member_with(holder, at, reads_own_past).await?.is_none() => {
                encode(&ShardPages::default())
            }
            Request::Shards { at, from, digests_at_ms } => {
                let (namespace, stamp) = self.closed_state(holder, at, reads_own_past).await?;
                encode(&self.read_shards(namespace, stamp, from, digests_at_ms).await?)
            }
            Request::IdempotencyRecords { at, from } => {
                encode(&self.read_request_ids(holder, at, from).await?)
            }
            // These are wrappers, or are answered only for a whole cluster.
            Request::Compressed(_)
            | Request::Cluster(_)
            | Request::Catalog { .. }
            | Request::Cut { .. }
            | Request::Forks
            | Request::UnreplicatedWithKeys => return Err(ErrorReply::syntax()),
        })
    }

    /// Returns about `bytes` of a namespace's changes after the position `after`. First waits briefly for a change,
    /// unless the link is newer than `known_revision`. Fails if the namespace no longer has the history `history`.
    async fn read_changes(
        &self,
        namespace: NamespaceId,
        history: Point,
        after: Position,
        known_revision: u64,
        bytes: u32,
        memory: &mut impl ReplyMemory,
    ) -> Result<Changes> {
        let begun = Instant::now();
        let mut namespace_changes = self.node.namespaces().changes();
        let current_revision = async || {
            let reads_own_past = false;
            let member = self.member_with(namespace, history, reads_own_past).await?;
            let info = member.filter(|info| info.id == namespace);
            Result::Ok(info.ok_or_else(replaced)?.settings.link().revision)
        };

        if current_revision().await? <= known_revision {
            tokio::select! {
                biased;
                _ = tokio::time::timeout(WAIT, self.node.await_changes(namespace, after)) => {}
                _ = namespace_changes.changed() => {}
            }
        }

        let bytes = page_size::allowed(bytes, self.node.settings().memory_bytes);
        memory.reserve(bytes as usize).await;
        let waited_ms = begun.elapsed().as_millis() as u64;
        let (page, present) = self.node.patches(namespace, after, bytes).await?;

        Ok(Changes {
            changes: page.changes.into_iter().map(Change::from).collect(),
            end: page.end,
            present,
            waited_ms,
            revision: current_revision().await?,
            epoch: self.node.namespaces().highest_epoch(namespace),
        })
    }

    /// Returns whether a state of this namespace is known to be lost, because its disks have been rolled back. It looks
    /// for the state's last change in the history, and returns false if the history does not reach back that far.
    pub(crate) async fn lacks(&self, info: &NamespaceInfo, state: Point) -> Result<bool> {
        let Some(stamp) = state.last_change.map(Stamp) else { return Ok(false) };
        if !self.point(info, 0).has_history_of(state) {
            return Ok(false);
        }

        if self.node.past_moment(info.id, HistoryPoint::Now).await?.stamp < stamp {
            return Ok(true);
        }

        // If the change still exists, it is the first one from its stamp on.
        let mut after = Position::end_of(stamp.previous());
        while after.completed() < stamp {
            let (page, _) = match self.node.patches(info.id, after, 1).await {
                Err(error) if is_gone(&error) => return Ok(false),
                other => other?,
            };
            if let Some(first) = page.changes.first() {
                return Ok(first.position.stamp != stamp);
            }
            after = page.end;
        }
        Ok(true)
    }

    /// Returns the member (replicated namespace) of `holder`'s link that has the history of `point`, or `None` if a
    /// cluster has dropped it. Fails while the link has no complete data, unless `reads_own_past` says that the link
    /// reads its own past.
    async fn member_with(
        &self,
        holder: NamespaceId,
        point: Point,
        reads_own_past: bool,
    ) -> Result<Option<NamespaceInfo>> {
        let info = self
            .namespaces()
            .by_id(holder)
            .filter(|info| info.settings.link.is_some())
            .ok_or_else(replaced)?;
        let link = info.settings.link();
        if !reads_own_past && link.role.access() == Access::Loading {
            return Err(failure("the source has no complete data itself"));
        }

        if link.covers_cluster {
            return Ok(self.find_members(&[point]).await?.pop().flatten());
        }
        if self.point(&info, 0).has_history_of(point) { Ok(Some(info)) } else { Err(replaced()) }
    }

    /// Returns the namespace and the stamp for reading the past state `at`, to which no later commit can be added. Fails
    /// if the link of `holder` no longer has that namespace. `reads_own_past` is set if the link reads its own past.
    pub(crate) async fn closed_state(
        &self,
        holder: NamespaceId,
        at: Point,
        reads_own_past: bool,
    ) -> Result<(NamespaceId, Stamp)> {
        let member = self.member_with(holder, at, reads_own_past).await?.ok_or_else(replaced)?;
        // Reading at a future stamp would advance the clocks of the groups, so the standby's stamp is validated first.
        let position = HistoryPoint::Position(Position::end_of(Stamp(at.stamp)));
        Ok((member.id, self.node.past_moment(member.id, position).await?.stamp))
    }

    /// Returns the state of the link of `holder` for its other side, whose origin is `asker`. With `awaited`, a standby
    /// first waits briefly to reach that stamp. Only the successor in a switch is given the stamp after the last write.
    pub(crate) async fn describe(
        &self,
        holder: NamespaceId,
        asker: u64,
        awaited: Option<u64>,
    ) -> Result<Description> {
        if let Some(stamp) = awaited {
            self.await_position(holder, stamp).await?;
        }

        let info = self.latest(holder).await?;
        let link = info.settings.link().clone();
        let last_stamp = match link.role {
            Role::HandingOver { .. } if has_test_mutation!("switch-does-not-wait") => Some(0),
            Role::HandingOver { successor, .. } if successor == asker => {
                Some(self.last_stamp(&info).await?.0)
            }
            _ => None,
        };

        let position = self.position_of_standby(&info).await?;
        let has_roster = link.covers_cluster && position.is_some();
        let is_whole = self.node.has_feature(Feature::WholeStandbys);
        Ok(Description {
            history: self.point(&info, 0),
            shards: info.id.shards(),
            epoch: self.highest_epoch(&info),
            history_ms: info.settings.history_ms,
            follows: position.map(|position| (position.source, position.lag_ms(&self.node))),
            last_stamp,
            address: self.address_for_clients(&info),
            has_request_ids: true,
            users_error: if has_roster { self.users_error(&info) } else { None },
            follows_caches: is_whole,
            indexes: (is_whole && !link.covers_cluster).then(|| info.settings.indexes.clone()),
            link,
        })
    }

    /// Returns a stamp of a link that has stopped its writes. A standby at that stamp has all of them.
    async fn last_stamp(&self, holder: &NamespaceInfo) -> Result<Stamp> {
        let link = holder.settings.link();
        if link.covers_cluster {
            return self.fence_cluster(holder).await;
        }
        self.node.fence(holder.id, holder.id, link.revision).await
    }

    /// Polls the position of the standby `holder` until it has reached the source's `stamp`, for at most `WAIT`. The
    /// result does not say whether it has.
    async fn await_position(&self, holder: NamespaceId, stamp: u64) -> Result<()> {
        let begun = Instant::now();
        while let Some(info) = self.namespaces().by_id(holder)
            && let Some(position) = self.position_of_standby(&info).await?
            && position.source.stamp < stamp
            && begun.elapsed() < WAIT
        {
            tokio::time::sleep(POSITION_EVERY).await;
        }
        Ok(())
    }

    /// Returns `host:port` of the node that clients of the link should connect to. Returns `None` if this side is not the
    /// primary, or knows no address.
    fn address_for_clients(&self, holder: &NamespaceInfo) -> Option<String> {
        let link = holder.settings.link();
        if !link.role.is_primary_or_switching() {
            return None;
        }

        // Database 0 stands for a whole cluster.
        let name = if link.covers_cluster { "0" } else { &holder.name };
        let state = self.node.primaries();
        let primary = state.primaries.iter().find(|primary| primary.namespace == name)?;
        // The first node is this one, and it forwards commands while the leader is unreachable.
        let node = state.nodes.get(primary.node).filter(|node| node.is_connected).or(state.nodes.first())?;
        node.resp.clone().or_else(|| self.server.advertised_address())
    }

    /// Reads the values of `keys` at `stamp`, one page for each, and stops at the size limit or after an incomplete
    /// value. The first key continues at its element `entry`, if given.
    async fn whole_keys(
        &self,
        namespace: NamespaceId,
        stamp: Stamp,
        keys: Vec<Vec<u8>>,
        mut entry: Option<Vec<u8>>,
    ) -> Result<Vec<StoredPage>> {
        let mut pages = Vec::new();
        let mut room = PAGE_BYTES;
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
