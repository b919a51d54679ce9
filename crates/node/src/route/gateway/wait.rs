//! `WAIT` and `WAITAOF`: count the replicas that have a connection's writes.

use super::detached::DetachedRouting;
use super::retry::{RetrySafety, TIMEOUT_MS};
use super::router::{Router, ShardResponse, millis};
use crate::node::Node;
use crate::route::wire::forward_codec::{ForwardReply, Work};
use crate::runtime::Cluster;
use kvorum_catalog::ShardId;
use kvorum_catalog::receipts::Receipts;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_engine::Durability;
use kvorum_execute::Session;
use kvorum_sync::Holders;
use std::sync::Arc;
use std::time::Duration;

/// The pause before retrying an unsuccessful query, in milliseconds.
const PAUSE_MS: u64 = 50;

/// The replicas that have everything that a connection has written and knows the outcome of. In strong namespaces, only
/// those count that have synced it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Held {
    /// Whether the groups' leaders, or the standalone node, have the writes.
    pub local: bool,
    /// The minimum number of other replicas per group that have the writes. In an available namespace, which has no
    /// leader, it is one less than the number of copies.
    pub replicas: u64,
}

impl Node {
    /// Waits until the `wanted` replicas have the connection's writes or `within` has elapsed (`None` for no
    /// limit), and returns the replicas that have them. A standalone node has no replicas and waits for none.
    pub fn held<'f>(
        &'f self,
        session: &'f Session,
        wanted: Held,
        within: Option<Duration>,
    ) -> Boxed<'f, Held> {
        Box::pin(async move {
            let Some(cluster) = self.inner.cluster.get() else {
                return self.held_standalone(session, wanted.local, within).await;
            };

            let deadline = within
                .map(|within| millis().saturating_add(u64::try_from(within.as_millis()).unwrap_or(u64::MAX)));
            let mut held = None;
            if session.written.sequence > 0 {
                held = self.held_until_replicated(cluster, session, wanted, within, deadline).await;
            }
            let mut held = match held {
                Some(held) => held,
                None => self.held_by_all(cluster, session, wanted, deadline).await,
            };

            if let Some(receipts) = &session.written.receipts
                && let Some(others) = other_copies(cluster, receipts, wanted.replicas, deadline).await
            {
                let has_strong_writes = session.written.sequence > 0 || !session.written.shards.is_empty();
                held.replicas = if has_strong_writes { held.replicas.min(others) } else { others };
                held.local &= !receipts.has_unsynced();
            }
            held
        })
    }

    /// Handles a connection that wrote while this node was standalone. While the shards are not replicated,
    /// returns the local state once it satisfies `wanted` or the deadline has passed. Returns `None` once
    /// they are replicated.
    async fn held_until_replicated(
        &self,
        cluster: &Arc<Cluster>,
        session: &Session,
        wanted: Held,
        within: Option<Duration>,
        deadline_ms: Option<u64>,
    ) -> Option<Held> {
        let detached = DetachedRouting::default();
        let router = detached.router(self, cluster);

        while cluster.replicas.standalone_ends.get().is_none() {
            let held = self.held_standalone(session, wanted.local, within).await;
            let is_enough = wanted.replicas == 0 && (held.local || !wanted.local);
            if is_enough || deadline_ms.is_some_and(|deadline| millis() >= deadline) {
                return Some(held);
            }
            router.pause(PAUSE_MS).await;
        }
        None
    }

    /// The replicas that have the connection's writes now.
    pub fn held_now<'f>(&'f self, session: &'f Session) -> Boxed<'f, Held> {
        Box::pin(async move {
            // No replicas are required, so this waits only for the leaders to report which ones have the writes.
            self.held(session, Held::default(), Some(Duration::from_millis(TIMEOUT_MS))).await
        })
    }

    /// Whether a standalone node has the connection's writes on its device now.
    fn is_held_standalone(&self, session: &Session) -> bool {
        self.inner.store.acknowledged(Durability::Synced) >= session.written.sequence
    }

    /// Returns whether this node has synced the connection's writes, with no other replicas. With `wants_local`, first
    /// waits for that sync, for at most `within`.
    async fn held_standalone(&self, session: &Session, wants_local: bool, within: Option<Duration>) -> Held {
        let sequence = session.written.sequence;
        if wants_local
            && let Some(commit) =
                kvorum_execute::standalone::commit(&self.inner, sequence, Durability::Synced)
        {
            // After a failed sync the writes are simply reported as not held.
            let _ = match within {
                Some(within) => tokio::time::timeout(within, commit.durable()).await.ok(),
                None => Some(commit.durable().await),
            };
        }

        Held { local: self.is_held_standalone(session), replicas: 0 }
    }

    /// Waits for the `wanted` replicas in every group that the connection has written to, and returns the minimum.
    async fn held_by_all(
        &self,
        cluster: &Arc<Cluster>,
        session: &Session,
        wanted: Held,
        deadline_ms: Option<u64>,
    ) -> Held {
        let detached = DetachedRouting::default();
        let router = detached.router(self, cluster);
        let others = usize::try_from(wanted.replicas).unwrap_or(usize::MAX);
        let wanted = Holders { leader: wanted.local, others };

        let mut shards = session.written.shards.clone();
        if session.written.sequence > 0 {
            // It is not known which shards the connection wrote to in standalone mode, so check them all.
            for (shard, op) in cluster.replicas.standalone_ends.get().into_iter().flatten() {
                shards.entry(*shard).or_insert(op.version());
            }
        }

        let asks = shards
            .iter()
            .map(|(shard, op)| {
                Box::pin(router.held(*shard, *op, wanted, deadline_ms)) as Boxed<'_, Option<Holders>>
            })
            .collect();
        let mut per_shard = join(asks).await.into_iter().flatten();

        // If the connection has written nothing, `WAIT` counts every reachable node as having its writes.
        let Some(first) = per_shard.next() else {
            return Held { local: true, replicas: router.reachable_others() };
        };
        let least = per_shard.fold(first, |least, held| Holders {
            leader: least.leader && held.leader,
            others: least.others.min(held.others),
        });
        Held { local: least.leader, replicas: least.others as u64 }
    }
}

/// Waits until the writes to available namespaces have `wanted` copies beside their first, or until the deadline, and
/// returns how many they have. Returns `None` if there were no such writes.
async fn other_copies(
    cluster: &Cluster,
    receipts: &Receipts,
    wanted: u64,
    deadline_ms: Option<u64>,
) -> Option<u64> {
    loop {
        let others = u64::from(cluster.available.copies(receipts)?.saturating_sub(1));
        let left_ms = deadline_ms.map_or(PAUSE_MS, |deadline| deadline.saturating_sub(millis()));
        if others >= wanted || left_ms == 0 {
            return Some(others);
        }

        // The delivery of hints is not announced, so the count is also polled.
        let pause = Duration::from_millis(left_ms.min(PAUSE_MS));
        let _ = tokio::time::timeout(pause, receipts.settled.notified()).await;
    }
}

impl Router<'_> {
    /// Waits for the `wanted` replicas to have an item, and returns those that do. Returns `None` if the shard no
    /// longer exists. At the deadline, returns the last known state even if it is not enough. `op` is the item's op id.
    async fn held(
        &self,
        shard: ShardId,
        op: u64,
        wanted: Holders,
        deadline_ms: Option<u64>,
    ) -> Option<Holders> {
        let mut last = Holders::default();
        loop {
            let namespace =
                self.node.inner.namespaces.get(shard.namespace).filter(|entry| !entry.is_dropped())?;
            let left_ms = deadline_ms.map_or(TIMEOUT_MS, |deadline| deadline.saturating_sub(millis()));
            let work = Work::Held { op, wanted };
            // Repeat the request periodically, because the leader may change.
            let timeout_ms = left_ms.min(TIMEOUT_MS);
            let response = self
                .ask_within(timeout_ms, shard.into(), namespace.id(), RetrySafety::Read, &work, None)
                .await;
            match response {
                ShardResponse::Reply(ForwardReply::Held(held)) => last = held,
                // An immediate retry would get the same result.
                _ => self.pause(PAUSE_MS.min(left_ms)).await,
            }

            let is_enough = last.others >= wanted.others && (last.leader || !wanted.leader);
            if is_enough || deadline_ms.is_some_and(|deadline| millis() >= deadline) {
                return Some(last);
            }
        }
    }

    /// Returns the number of other nodes that are reachable.
    fn reachable_others(&self) -> u64 {
        let map = self.cluster.control.map();
        map.nodes.keys().filter(|store| self.cluster.transport.is_up(**store)).count() as u64
    }
}
