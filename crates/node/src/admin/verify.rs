//! Compares the replicas of every shard by digests of their keys and versions.

use crate::node::Node;
use crate::runtime::Cluster;
use kvorum_catalog::operations::{Operation, OperationKind, pause_after};
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::{Error, Mode, Result, ShardId};
use kvorum_control::Map;
use kvorum_execute::namespaces::ReplicationMode;
use kvorum_leaderless::{LeaderlessService, ReplicaRequest, ReplicaResponse, ReplicaStatus, RequestContext};
use kvorum_sync::StoreId;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of times that the replicas of a shard are compared while it is being written. Each
/// round covers all undecided shards, so many shards take no longer than one.
const ROUNDS: usize = 20;

/// The pause before the replicas of undecided shards are compared again.
const PAUSE: Duration = Duration::from_millis(150);

/// How often, and after which pause, a replica is asked whether it has reached the version that will be compared.
const CATCH_UP_CHECKS: usize = 10;
const CATCH_UP_PAUSE: Duration = Duration::from_millis(10);

/// Entries that expire within this time count as expired on all replicas, because some may already have
/// dropped them.
const EXPIRES_SOON_MS: u64 = 3_600_000;

/// The result of comparing all replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Verified {
    /// The result for each shard in use.
    pub shards: Vec<VerifiedShard>,
}

/// The result of comparing the replicas of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct VerifiedShard {
    /// The namespace's name.
    pub namespace: String,
    /// The shard's index in the namespace.
    #[serde(rename = "place")]
    pub index: u16,
    /// The nodes that store the shard.
    pub nodes: Vec<String>,
    /// Whether the replicas are equal, or `None` if that could not be determined.
    pub equal: Option<bool>,
    /// Why equality could not be determined, or where the replicas differ.
    pub detail: String,
}

impl Verified {
    /// Returns the number of shards whose replicas differ.
    pub fn differing(&self) -> usize {
        self.shards.iter().filter(|shard| shard.equal == Some(false)).count()
    }

    /// Returns the number of shards whose equality could not be determined.
    pub fn unknown(&self) -> usize {
        self.shards.iter().filter(|shard| shard.equal.is_none()).count()
    }
}

impl Node {
    /// Compares the replicas of all shards in use, in both modes. Every node reads all of its data.
    /// Concurrent writes are waited for; the result for a shard that is never idle is unknown.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a node without a cluster, which has nothing to compare; [`Error::NotNow`] if it is cancelled.
    pub fn verify_cluster(&self) -> Boxed<'_, Result<Verified>> {
        Box::pin(async move {
            let cluster = self.inner.cluster.get();
            let cluster =
                cluster.ok_or_else(|| Error::Invalid("this node is not part of a cluster".into()))?;
            self.namespaces().refresh().await?;
            let verifier = Verifier { node: self, cluster, map: cluster.control.map() };

            // The cluster map lists only the strong shards. Those of an available (leaderless) namespace are in use if
            // any node has ever stored data in it.
            let mut available_shards = Vec::new();
            for namespace in self.namespaces().list().iter().filter(|info| info.id.mode() == Mode::Available)
            {
                // This node's own trees prove nothing, because it may have an empty disk.
                let statuses = verifier.statuses(namespace.id.id()).await;
                if statuses.iter().any(|(_, status)| !status.is_unused) {
                    available_shards.extend(ShardId::all_of(namespace.id));
                }
            }

            let strong = verifier.map.shards().map(|(shard, _)| (shard, Mode::Strong));
            let all = strong.chain(available_shards.into_iter().map(|shard| (shard, Mode::Available)));
            let mut checks: Vec<ShardCheck> = all.map(|(shard, mode)| ShardCheck::new(shard, mode)).collect();

            let operation = self.operations().begin(OperationKind::Verify, "all replicas");
            let mut done = 0;
            let total = checks.len() as u64;

            // A comparison sets `is_over` once its result is final. The other shards are compared again in the next
            // round, and keep their latest result when the rounds run out.
            for round in 0..ROUNDS {
                if checks.iter().all(|check| check.is_over) {
                    break;
                }
                if round > 0 {
                    tokio::time::sleep(PAUSE).await;
                }

                for check in &mut checks {
                    if !check.is_over {
                        operation.show(done, total);
                        verifier.pace(check.shard, &operation).await?;
                        check.latest = Some(verifier.compare(check, &operation).await?);
                        done += u64::from(check.is_over);
                    }
                }
            }

            Ok(Verified { shards: checks.into_iter().filter_map(|check| check.latest).collect() })
        })
    }
}

/// Two nodes that should have the same data, and a slot in which they differ.
type Difference = (StoreId, StoreId, u16);

/// The progress of verifying one shard.
struct ShardCheck {
    shard: ShardId,
    mode: Mode,
    /// The result of the latest comparison of the shard's replicas.
    latest: Option<VerifiedShard>,
    is_over: bool,
    /// In an available namespace: the differences seen in every round.
    differ: Option<BTreeSet<Difference>>,
    /// Those in which one of the nodes has had the same digest in every round, with that digest.
    unchanged: Option<BTreeSet<(Difference, u64)>>,
}

impl ShardCheck {
    fn new(shard: ShardId, mode: Mode) -> ShardCheck {
        ShardCheck { shard, mode, latest: None, is_over: false, differ: None, unchanged: None }
    }
}

/// Keeps in `earlier` only the items that `current` has too, or all of `current` in the first round, and returns them.
fn seen_in_every_round<T: Ord>(earlier: &mut Option<BTreeSet<T>>, mut current: BTreeSet<T>) -> &BTreeSet<T> {
    if let Some(earlier) = earlier {
        current.retain(|seen| earlier.contains(seen));
    }
    earlier.insert(current)
}

struct Verifier<'n> {
    node: &'n Node,
    cluster: &'n Arc<Cluster>,
    map: Arc<Map>,
}

impl Verifier<'_> {
    /// Throttles the verification: waits for as long as reading one replica of the shard takes at `verify_rate`. Fails
    /// if the operation is cancelled.
    async fn pace(&self, shard: ShardId, operation: &Operation) -> Result<()> {
        let inner = &self.node.inner;
        let trees = inner
            .namespaces
            .get(shard.namespace)
            .into_iter()
            .flat_map(|namespace| inner.trees(namespace.id()));
        let sizes = trees
            .map(|(_, tree)| tree.stats())
            .map(|stats| stats.memtable_bytes + stats.table_bytes + stats.blob_bytes);
        // The mean size of the local shards that are not empty stands in for the size of this one.
        let (count, bytes) =
            sizes.filter(|bytes| *bytes > 0).fold((0, 0), |(count, sum), bytes| (count + 1, sum + bytes));

        // Sleep in short steps, so that a cancellation or a change of the rate takes effect promptly.
        let begun = tokio::time::Instant::now();
        loop {
            // This fails if the operation has been cancelled.
            operation.pause(Duration::ZERO)?;
            let left = pause_after(bytes / u64::max(count, 1), inner.operations.rates().verify)
                .saturating_sub(begun.elapsed());
            if left.is_zero() {
                return Ok(());
            }
            tokio::time::sleep(left.min(PAUSE)).await;
        }
    }

    /// Compares the replicas of a shard, unless the operation is cancelled first.
    async fn compare(&self, check: &mut ShardCheck, operation: &Operation) -> Result<VerifiedShard> {
        let mut comparison: Boxed<'_, _> = match check.mode {
            Mode::Strong => Box::pin(self.compare_strong(check)),
            Mode::Available => Box::pin(self.compare_available(check)),
        };
        loop {
            match tokio::time::timeout(PAUSE, &mut comparison).await {
                Ok(verified) => return Ok(verified),
                // The comparison is still running. A pause of zero only checks for a cancellation.
                Err(_) => operation.pause(Duration::ZERO)?,
            }
        }
    }

    fn service(&self) -> &Arc<LeaderlessService> {
        &self.cluster.available
    }

    /// Builds the result for a shard that is stored on `stores`. `equal` is `None` if equality could not be determined,
    /// and `detail` says why, or where the replicas differ.
    fn verified(
        &self,
        shard: ShardId,
        stores: &[StoreId],
        equal: Option<bool>,
        detail: String,
    ) -> VerifiedShard {
        let name = |store: &StoreId| self.name(*store);
        let namespace = self.node.inner.namespaces.get(shard.namespace).map(|namespace| namespace.name());
        VerifiedShard {
            namespace: namespace.unwrap_or_default(),
            index: shard.index,
            nodes: stores.iter().map(name).collect(),
            equal,
            detail,
        }
    }

    fn name(&self, store: StoreId) -> String {
        self.map.nodes.get(&store).map_or_else(|| format!("{:016x}", store.0), |row| row.info.name.clone())
    }

    fn names<'s>(&self, stores: impl Iterator<Item = &'s StoreId>) -> String {
        stores.map(|store| self.name(*store)).collect::<Vec<_>>().join(", ")
    }

    /// Splits `stores` into the unreachable nodes, which are not waited for, and the rest.
    fn split_by_reach(&self, stores: &[StoreId]) -> (Vec<StoreId>, Vec<StoreId>) {
        let is_reachable =
            |store: &StoreId| *store == self.cluster.me || self.cluster.transport.is_up(*store);
        stores.iter().copied().partition(|store| !is_reachable(store))
    }

    /// Returns the result for a shard whose reachable replicas are all equal. Equality is reported as unknown
    /// if `unreachable` lists any replica.
    fn without_difference(
        &self,
        shard: ShardId,
        stores: &[StoreId],
        unreachable: &[StoreId],
    ) -> VerifiedShard {
        if unreachable.is_empty() {
            return self.verified(shard, stores, Some(true), String::new());
        }
        let detail =
            format!("{} cannot be reached; the other replicas are equal", self.names(unreachable.iter()));
        self.verified(shard, stores, None, detail)
    }

    /// Compares the replicas of a strong shard at the same version. Sets `check.is_over` unless some reachable replica
    /// could not be read at that version, in which case the result is unknown and the caller tries again.
    async fn compare_strong(&self, check: &mut ShardCheck) -> VerifiedShard {
        let shard = check.shard;
        let members = self.map.group_of(shard).map(|(_, row)| row.members().as_slice().to_vec());
        let members = members.unwrap_or_default();
        check.is_over = true;
        if self.cluster.standalone.replication_mode() == ReplicationMode::Standalone {
            // A standalone node has no other replica to compare with.
            return self.verified(shard, &members, Some(true), String::new());
        }

        let (unreachable, reachable) = self.split_by_reach(&members);
        let mut newest = 0;
        let mut silent = BTreeSet::new();
        for replica in &reachable {
            match self.applied_at(shard, *replica).await {
                Some(applied) => newest = newest.max(applied),
                None => drop(silent.insert(*replica)),
            }
        }

        // Reading a shard takes long, so it begins only if all replicas can take part.
        let is_readable = silent.is_empty() && self.await_version(shard, &reachable, newest).await;
        let digests =
            if is_readable { self.digests_at(shard, &reachable, newest).await } else { BTreeMap::new() };
        if digests.len() < reachable.len() {
            check.is_over = false;
            let detail = if silent.is_empty() {
                "its replicas could not be read at the same version".to_owned()
            } else {
                format!(
                    "no answer from {} (down, slow, or unable to read a damaged file)",
                    self.names(silent.iter())
                )
            };
            return self.verified(shard, &members, None, detail);
        }

        let are_all_equal = digests.values().collect::<BTreeSet<_>>().len() <= 1;
        if are_all_equal {
            return self.without_difference(shard, &members, &unreachable);
        }

        let describe = |(store, digest): (&StoreId, &u64)| format!("{} {digest:016x}", self.name(*store));
        let all: Vec<String> = digests.iter().map(describe).collect();
        self.verified(shard, &members, Some(false), format!("at {newest}: {}", all.join(", ")))
    }

    /// Returns the applied index of the shard's replica on `store`, or `None` if that node does not answer.
    async fn applied_at(&self, shard: ShardId, store: StoreId) -> Option<u64> {
        let (applied, _) = self.replica(shard, store, None, 0).await?;
        Some(applied)
    }

    /// Waits briefly for all of `stores` to apply a version. Returns `false` if one is still behind after
    /// `CATCH_UP_CHECKS` checks in all. A node that does not answer is not waited for.
    async fn await_version(&self, shard: ShardId, stores: &[StoreId], version: u64) -> bool {
        let mut checks = 0;
        for store in stores {
            while self.applied_at(shard, *store).await.is_some_and(|applied| applied < version) {
                checks += 1;
                if checks == CATCH_UP_CHECKS {
                    return false;
                }
                tokio::time::sleep(CATCH_UP_PAUSE).await;
            }
        }
        true
    }

    /// Returns the digests of the replicas that can be read at a version. They all begin at once, because a replica that
    /// is being written to keeps that version only for a few seconds.
    async fn digests_at(&self, shard: ShardId, stores: &[StoreId], version: u64) -> BTreeMap<StoreId, u64> {
        // Keys that expire soon are left out on all replicas, because some may already have dropped them.
        let expired_ms = self.node.now_ms().saturating_add(EXPIRES_SOON_MS);
        let ask = |&store| -> Boxed<'_, _> {
            Box::pin(async move {
                let (_, digest) = self.replica(shard, store, Some(version), expired_ms).await?;
                Some((store, digest?))
            })
        };
        join(stores.iter().map(ask).collect()).await.into_iter().flatten().collect()
    }

    /// Asks the node `of` for the applied index of its replica of a strong shard and, if `at` is set and the replica
    /// can be read at that version, for the digest of its data there. Keys that expire by `expired_ms` are left out.
    /// Returns `None` if the node does not answer.
    async fn replica(
        &self,
        shard: ShardId,
        of: StoreId,
        at: Option<u64>,
        expired_ms: u64,
    ) -> Option<(u64, Option<u64>)> {
        let context = RequestContext::internal(shard.namespace, &self.service().placement());
        let ask = ReplicaRequest::StrongDigest { index: shard.index, at, expired_ms };
        match self.service().ask(&context, of, ask).await? {
            ReplicaResponse::StrongDigest { checkpoint, digest } => Some((checkpoint, digest)),
            _ => None,
        }
    }

    /// Returns the state of an available namespace on each node that responds.
    async fn statuses(&self, namespace: u16) -> Vec<(StoreId, ReplicaStatus)> {
        let placement = self.service().placement();
        let context = &RequestContext::internal(namespace, &placement);
        let ask = |store| -> Boxed<'_, _> {
            Box::pin(async move {
                match self.service().ask(context, store, ReplicaRequest::Status).await? {
                    ReplicaResponse::Status(status) => Some((store, status)),
                    _ => None,
                }
            })
        };
        let (_, reachable) = self.split_by_reach(&placement.stores().collect::<Vec<_>>());
        join(reachable.into_iter().map(ask).collect()).await.into_iter().flatten().collect()
    }

    /// Runs one round of comparing a shard of an available namespace: each pair of reachable nodes is compared on the
    /// slots that both should store. A difference counts only if every round has seen it, and one of the two digests
    /// has never changed. Leaves `check.is_over` unset if another round is needed.
    async fn compare_available(&self, check: &mut ShardCheck) -> VerifiedShard {
        let shard = check.shard;
        let placement = self.service().placement();
        let stores: Vec<StoreId> = placement.stores().collect();
        let context = RequestContext::internal(shard.namespace, &placement);

        // Entries that have not got their copies yet are shared by no two nodes, so they would never differ.
        if self.cluster.control.map().replication_changes().any(|(id, _)| id == shard.namespace) {
            let detail = "its entries are still being copied for the new replication factor".to_owned();
            return self.verified(shard, &stores, None, detail);
        }

        let mut mismatches = BTreeSet::new();
        let (unreachable, reachable) = self.split_by_reach(&stores);
        let now_ms = self.node.now_ms();
        check.is_over = true;
        for (index, one) in reachable.iter().enumerate() {
            for other in reachable.iter().skip(index + 1) {
                let (Some(ones), Some(others)) = (
                    self.digests(&context, shard.index, *one, *other, now_ms).await,
                    self.digests(&context, shard.index, *other, *one, now_ms).await,
                ) else {
                    let detail = format!("no answer from {} or {}", self.name(*one), self.name(*other));
                    return self.verified(shard, &stores, None, detail);
                };
                mismatches.extend(
                    ones.symmetric_difference(&others).map(|(slot, digest)| ((*one, *other, *slot), *digest)),
                );
            }
        }

        let differences = mismatches.iter().map(|(difference, _)| *difference).collect();
        if seen_in_every_round(&mut check.differ, differences).is_empty() {
            // Replicas are also equal if they all lack what a leaving node holds, or share no slots.
            let mut fetching = self.statuses(shard.namespace).await;
            fetching.retain(|(_, status)| !status.is_complete && !status.is_unused);
            if fetching.is_empty() || !unreachable.is_empty() {
                return self.without_difference(shard, &stores, &unreachable);
            }
            // What is being fetched must be compared again, so start afresh, with `is_over` unset.
            *check = ShardCheck::new(shard, Mode::Available);
            let detail =
                format!("still fetching entries: {}", self.names(fetching.iter().map(|(store, _)| store)));
            return self.verified(shard, &stores, None, detail);
        }
        check.is_over = false;

        // The digests are read one after the other, so those of a slot that is being written to can differ in every round.
        let unchanged = seen_in_every_round(&mut check.unchanged, mismatches);
        let lasting: BTreeSet<Difference> = unchanged.iter().map(|(difference, _)| *difference).collect();
        if lasting.is_empty() {
            return self.verified(
                shard,
                &stores,
                None,
                "its keys kept changing during the comparison".to_owned(),
            );
        }

        let pairs: BTreeSet<_> = lasting.iter().map(|(one, other, _)| (*one, *other)).collect();
        let describe = |(one, other): &(StoreId, StoreId)| {
            let slots = lasting.iter().filter(|(of, with, _)| (of, with) == (one, other)).count();
            format!("{} and {} in {slots} slots", self.name(*one), self.name(*other))
        };
        let all: Vec<String> = pairs.iter().map(describe).collect();
        self.verified(shard, &stores, Some(false), all.join(", "))
    }

    /// Asks the node `of` for the digest of each slot of the shard `index` that it shares with the node `with`. Returns
    /// `None` if it does not answer.
    async fn digests(
        &self,
        context: &RequestContext,
        index: u16,
        of: StoreId,
        with: StoreId,
        now_ms: u64,
    ) -> Option<BTreeSet<(u16, u64)>> {
        // Live digests cover only the values that clients would read at `now_ms`, so they do not depend on how far a
        // replica has purged its tombstones.
        let request = ReplicaRequest::LiveDigests { index, peer: with, now_ms };
        match self.service().ask(context, of, request).await? {
            ReplicaResponse::Digests(digests) => Some(digests.into_iter().collect()),
            _ => None,
        }
    }
}
