//! Completes the transactions across groups that a failure has interrupted, in the groups that this node leads.

use crate::node::{Inner, Node};
use crate::route::gateway::detached::DetachedRouting;
use crate::route::gateway::router::Router;
use crate::route::leader::leader_executor::LeaderExecutor;
use crate::route::wire::commit_messages::CommitRequest;
use crate::runtime::{Cluster, now};
use bytes::Bytes;
use kvorum_catalog::{Error, ShardId, ShardRange, offload, reach};
use kvorum_commit::BatchId;
use kvorum_execute::codec::Field;
use kvorum_execute::commit_records::{DecisionContent, lowest_prepared, recover};
use kvorum_replica::RecoveredHistory;
use kvorum_sync::OpId;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinHandle;

/// The interval at which leases are checked and unanswered requests are repeated.
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// The time after which a batch whose outcome is unknown is reported as a problem.
const UNRESOLVED_MICROS: u64 = 5_000_000;
/// The maximum number of concurrent repairs that wait for other groups.
const REPAIRS_MAX: usize = 1_024;

/// Something that a leader must do for its group.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Repair {
    /// Read the records of a group that this node has begun to lead.
    Recover,
    /// Ask the home for the outcome of a prepared batch, and resolve it.
    Inquire(BatchId<ShardId>),
    /// Resolve the batch of this decision record in all its groups, and forget it.
    Complete(Bytes),
    DeleteForgotten,
}

/// The totals of all groups, for the metrics.
#[derive(Default, PartialEq)]
struct Totals {
    locks: usize,
    prepare_records: usize,
    decision_records: usize,
    unresolved: Vec<(ShardId, ShardId)>,
}

/// Periodically completes the interrupted transactions across groups in the groups that this node leads, and publishes
/// their counts for the metrics. Runs until its runtime is dropped.
pub(crate) async fn recover_transactions(inner: Weak<Inner>, cluster: Arc<Cluster>) {
    let mut running = BTreeMap::<_, JoinHandle<()>>::new();
    let mut published = Totals::default();
    loop {
        _ = tokio::time::timeout(CHECK_EVERY, cluster.signals.began_to_lead.notified()).await;
        let (repairs, totals) = check_groups(&cluster);

        // An idle node is not referenced from here, so that dropping its last handle stops it at once.
        if repairs.is_empty() && totals == published {
            continue;
        }
        let Some(inner) = inner.upgrade() else { continue };

        let counters = &inner.transaction_counters;
        counters.locks.store(totals.locks as u64, Relaxed);
        counters.prepare_records.store(totals.prepare_records as u64, Relaxed);
        counters.decision_records.store(totals.decision_records as u64, Relaxed);
        counters.unresolved.lock().clone_from(&totals.unresolved);
        published = totals;

        running.retain(|_, task| !task.is_finished());
        for (shards, repair) in repairs {
            // Each repair runs at most once at a time. `Recover` is exempt from the limit, because its group serves
            // nothing until it is done.
            if running.len() < REPAIRS_MAX || repair == Repair::Recover {
                let node = Node { inner: Arc::clone(&inner) };
                let cluster = Arc::clone(&cluster);
                running.entry((shards, repair.clone())).or_insert_with(|| {
                    tokio::spawn(async move {
                        let detached = DetachedRouting::default();
                        _ = attempt_repair(detached.router(&node, &cluster), shards, repair).await;
                    })
                });
            }
        }
    }
}

/// Expires the locks whose leases have run out in the groups that this node leads. Returns the repairs that these
/// groups need for their interrupted transactions, and the totals for the metrics.
fn check_groups(cluster: &Cluster) -> (Vec<(ShardRange, Repair)>, Totals) {
    let mut repairs = Vec::new();
    let mut totals = Totals::default();
    let now = now();

    cluster.for_each_leader(|replica| {
        let shards = replica.group().shards;
        let Some(transactions) = replica.transactions_mut() else {
            // This node has only begun to lead the group, and has not read its transaction records yet.
            repairs.push((shards, Repair::Recover));
            return;
        };
        transactions.locks.expire(now);

        // A batch that is prepared here must ask its home, the group that records its decision, for the outcome.
        for (batch, prepared) in transactions.unresolved(now) {
            repairs.push((shards, Repair::Inquire(batch)));
            if now.micros_since(prepared.since) >= UNRESOLVED_MICROS {
                totals.unresolved.push((shards.first, batch.home));
            }
        }
        // A decision that its coordinator has abandoned must still be passed on to the batch's other groups.
        for decision in transactions.abandoned(now) {
            repairs.push((shards, Repair::Complete(decision.content.clone())));
        }
        if !transactions.forgotten().is_empty() {
            repairs.push((shards, Repair::DeleteForgotten));
        }

        totals.locks += transactions.locks.len();
        totals.prepare_records +=
            transactions.prepared().values().map(|prepared| prepared.records.len()).sum::<usize>();
        totals.decision_records += transactions.decisions().len() + transactions.forgotten().len();
    });

    totals.unresolved.dedup();
    (repairs, totals)
}

/// Makes one attempt at a step that completes interrupted transactions in the group of `shards`. Returns `None` if it
/// fails, in which case the next check finds it again.
async fn attempt_repair(router: Router<'_>, shards: ShardRange, repair: Repair) -> Option<()> {
    reach!("commit/repair-attempted");
    match repair {
        Repair::Recover => read_records(router, shards).await,
        Repair::Inquire(batch) => {
            // A batch whose home group was dropped counts as aborted. No client was told otherwise, because a batch
            // that uses several namespaces is not acknowledged until all of its groups have resolved it.
            let gives_up = false;
            let is_committed = !router.is_dropped(batch.home) && router.inquire(batch, gives_up).await?;
            router.resolve(batch, (shards, OpId::ZERO), is_committed).await.map(drop)
        }
        Repair::Complete(content) => {
            let (batch, prepared) = DecisionContent::decode(content).ok()?;
            // Only a committed batch has a decision record.
            let is_committed = true;
            for group in prepared {
                router.resolve(batch, group, is_committed).await?;
            }
            router.call(batch.home, CommitRequest::Forget { batch }).await.ok().map(drop)
        }
        Repair::DeleteForgotten => {
            let namespace = router.node.inner.namespaces.get(shards.first.namespace)?.id();
            LeaderExecutor::shared(router.node, namespace, shards.first, 0)?.delete_forgotten().ok()
        }
    }
}

/// Reads the transaction records and the state of the history of a group that this node has begun to lead, and passes
/// them to its replica. The replica writes none meanwhile, because it serves nothing. Returns `None` on failure.
async fn read_records(router: Router<'_>, shards: ShardRange) -> Option<()> {
    let (shards, trees, epoch) = router.node.inner.namespaces.read_replica(shards.first, |replica| {
        Some((replica.group().shards, replica.trees().clone(), replica.next_op()?.epoch()))
    })??;

    let snapshot = router.node.inner.store.snapshot();
    // Read on the offload pool, because the one blocking thread of this runtime may be busy with opening replicas.
    let found = offload::allow(async move {
        offload::begin().await;
        let transactions = recover(shards, trees.as_slice(), epoch, now())?;
        let mut history = RecoveredHistory::read(trees.as_slice(), &snapshot)?;
        history.lowest_prepared = lowest_prepared(&transactions);
        Ok::<_, Error>((transactions, history))
    });

    let (transactions, history) = match found.await {
        Ok(found) => found,
        Err(error) => {
            let shard = router.cluster.control.map().group_name(shards.first);
            tracing::warn!(
                shard,
                "the group {shard} cannot serve until its transaction records and history are readable: {error}"
            );
            return None;
        }
    };

    router.cluster.with_replica(shards.first, |replica, _, out| replica.recover(transactions, history, out))
}
