//! Sends requests about the history to the nodes that have the shards.

use crate::node::Node;
use crate::route::gateway::detached::DetachedRouting;
use crate::route::gateway::execution_site::ExecutionSite;
use crate::route::gateway::layout::Layout;
use crate::route::gateway::retry::RetrySafety;
use crate::route::gateway::router::ShardResponse;
use crate::route::wire::forward_codec::{ForwardReply, Work};
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::{Error, Mode, NamespaceId, ShardRange, has_test_mutation};
use kvorum_execute::history::{
    Extent, HistoryReply, HistoryRequest, HistoryWork, answer_standalone, no_history,
};
use kvorum_history::Stamp;
use kvorum_model::ErrorReply;

/// The maximum number of attempts at a request while groups are being split or merged.
pub(super) const ATTEMPTS_MAX: usize = 8;

/// The `max_age_ms` of a request that does not need idle groups to advance.
pub(super) const ANY_AGE: u64 = u64::MAX;

pub(super) fn keeps_changing() -> ErrorReply {
    ErrorReply::new("TRYAGAIN the replica groups of the namespace are changing")
}

pub(super) fn unexpected() -> ErrorReply {
    ErrorReply::new("ERR the nodes of this cluster do not agree on the request type")
}

impl Node {
    /// Fails unless a namespace can have a history. Only the leaders know whether it has one, because the setting may not
    /// have reached this node yet.
    fn check_history(&self, namespace: NamespaceId) -> Result<(), ErrorReply> {
        let known = self.inner.namespaces.get(namespace.id()).filter(|known| !known.is_dropped());
        let known = known.ok_or_else(|| self.absence_of(namespace))?;
        let name = known.name();

        if namespace.mode() == Mode::Available {
            return Err(ErrorReply::new(format!(
                "ERR {name} is an available namespace, which has no history"
            )));
        }
        if has_test_mutation!("history-by-old-map") && known.settings().history_ms == 0 {
            return Err(no_history(&name));
        }
        Ok(())
    }

    /// Divides `shards` into the parts that one request can cover.
    pub(super) fn history_groups(&self, shards: ShardRange) -> Vec<ShardRange> {
        match self.inner.cluster.get() {
            Some(cluster) if self.inner.standalone().is_none() => {
                Layout(cluster.control.map()).divide(shards)
            }
            _ => vec![shards],
        }
    }

    /// Sends a request about the history of some shards to the leader of their group, or answers it here on a
    /// standalone node. Returns `None` if it must be repeated for the current [groups](Node::history_groups).
    pub(super) fn ask_history(
        &self,
        namespace: NamespaceId,
        request: HistoryRequest,
    ) -> Boxed<'_, Result<Option<HistoryReply>, ErrorReply>> {
        Box::pin(async move {
            kvorum_catalog::reach!("path/history");
            if !request.work.needs_no_history() {
                self.check_history(namespace)?;
            }

            if let Some(cluster) = self.inner.cluster.get() {
                let detached = DetachedRouting::default();
                let router = detached.router(self, cluster);
                match router.execution_site(namespace).await {
                    ExecutionSite::Standalone => {}
                    ExecutionSite::None(error) => return Err(error),
                    ExecutionSite::Members => {
                        let shards = request.shards;
                        let work = Work::History(Box::new(request));
                        let response =
                            Box::pin(router.ask(shards, namespace, RetrySafety::Read, &work, None)).await;
                        return match response {
                            ShardResponse::Reply(ForwardReply::History(reply)) => Ok(Some(*reply)),
                            ShardResponse::SeveralGroups { .. } => Ok(None),
                            // `read` turns a failure into the client's error. Any other reply has the wrong type.
                            other => router.read(shards.first, other).and_then(|_| Err(unexpected())),
                        };
                    }
                }
            }

            let known = self.inner.namespaces.get(namespace.id()).ok_or_else(unexpected)?;
            if known.settings().history_ms == 0 && !request.work.needs_no_history() {
                return Err(no_history(&known.name()));
            }
            answer_standalone(&self.inner.local, known, request).await.map_err(|error| match error {
                // `UNKNOWN` would be misleading, because this request has written none of the client's data.
                Error::Unknown(text) => Error::Storage(text).error_reply(),
                error => error.error_reply(),
            })
        })
    }

    /// Sends a request about the history to each group of `shards`, and returns their replies. Starts again if groups
    /// are split or merged meanwhile. `work` receives the number of groups. `stamp` is the position in the history that
    /// the request is about.
    pub(super) async fn ask_groups(
        &self,
        namespace: NamespaceId,
        shards: ShardRange,
        stamp: Stamp,
        work: impl Fn(usize) -> HistoryWork,
    ) -> Result<Vec<HistoryReply>, ErrorReply> {
        for _ in 0..ATTEMPTS_MAX {
            let groups = self.history_groups(shards);
            let ask = |shards: &ShardRange| -> Boxed<'_, _> {
                let request = HistoryRequest { shards: *shards, stamp, work: work(groups.len()) };
                Box::pin(self.ask_history(namespace, request))
            };

            let calls: Vec<_> = groups.iter().map(ask).collect();
            let results = join(calls).await;
            // A single `None` means that the groups have changed, and discards the other replies too.
            if let Some(replies) = results.into_iter().collect::<Result<Option<_>, _>>()? {
                return Ok(replies);
            }
        }
        Err(keeps_changing())
    }

    /// Returns the extent of the history of `shards`: its oldest readable stamp (position in the order of commits) and
    /// its newest. First the groups advance their newest stamp to at least `stamp`, and to at most `max_age_ms` before
    /// their current time.
    pub(super) async fn extent(
        &self,
        namespace: NamespaceId,
        shards: ShardRange,
        stamp: Stamp,
        max_age_ms: u64,
    ) -> Result<Extent, ErrorReply> {
        self.ask_for_extent(namespace, shards, stamp, &HistoryWork::Extent { max_age_ms }).await
    }

    /// Sends `work` to each group of `shards`, and combines the extents with which they reply.
    pub(super) async fn ask_for_extent(
        &self,
        namespace: NamespaceId,
        shards: ShardRange,
        stamp: Stamp,
        work: &HistoryWork,
    ) -> Result<Extent, ErrorReply> {
        let replies = self.ask_groups(namespace, shards, stamp, |_| work.clone()).await?;

        let mut combined = Extent::default();
        for reply in replies {
            let HistoryReply::Extent { extent } = reply else { return Err(unexpected()) };
            combined = combined.and(extent);
        }
        Ok(combined)
    }

    /// Starts or discards the history of a namespace whose setting has just changed. The periodic upkeep would do the
    /// same, but could miss the next write.
    pub(crate) async fn apply_history_setting(&self, namespace: NamespaceId) -> Result<(), Error> {
        let work = if self.inner.wanted_history_ms(namespace.id()) > 0 {
            HistoryWork::Start
        } else {
            HistoryWork::Stop
        };
        let applied = self
            .ask_groups(namespace, ShardRange::all_of(namespace), Stamp::default(), |_| work.clone())
            .await;

        applied.map(drop).map_err(|error| {
            Error::Unknown(format!(
                "the setting is stored, but the history will follow it only later: {}",
                error.text()
            ))
        })
    }
}
