//! Metrics about the planner and about transactions across replica groups.

use super::table::{Metric, counter, gauge};
use std::sync::atomic::Ordering::Relaxed;

pub(super) const METRICS: &[Metric] = &[
    counter(
        "planner_decisions",
        &["action", "reason"],
        "The planner's splits, merges and moves of leaders that the whole cluster has completed, without moves for failures, slow \
         disks, drains or the balancing of leader counts",
        |from, to| {
            for kind in from.cluster.iter().flat_map(|cluster| &cluster.planner.completed) {
                to.with([&kind.action, kind.reason], kind.count);
            }
        },
    ),
    gauge(
        "planner_decisions_running",
        &[],
        "Decisions of those kinds that are in progress in the whole cluster",
        |from, to| {
            if let Some(cluster) = &from.cluster {
                let running = cluster.planner.decisions.iter().filter(|decision| decision.state == "running");
                to.one(running.count());
            }
        },
    ),
    gauge(
        "planner_busy_ratio",
        &[],
        "Utilization of the busier half of this node's network threads, as reported to the planner",
        |from, to| {
            if let Some(cluster) = &from.cluster {
                to.one(cluster.planner.busy);
            }
        },
    ),
    counter(
        "cross_group_transactions",
        &[],
        "Transactions across groups that this node has coordinated and committed; pipelined ones that run together count as one",
        |from, to| to.one(from.measures.transactions.committed.load(Relaxed)),
    ),
    counter(
        "cross_group_batches",
        &[],
        "Batches of transactions across groups that this node has coordinated",
        |from, to| to.one(from.measures.transactions.batches.load(Relaxed)),
    ),
    counter(
        "cross_group_aborted_batches",
        &[],
        "Batches of transactions across groups that this node has coordinated and that were aborted",
        |from, to| to.one(from.measures.transactions.aborted_batches.load(Relaxed)),
    ),
    gauge(
        "cross_group_locks",
        &[],
        "Locks that transactions across groups hold or wait for in the groups that this node leads",
        |from, to| {
            to.one(from.measures.transactions.locks.load(Relaxed));
        },
    ),
    gauge(
        "cross_group_prepare_records",
        &[],
        "Records of prepared transactions that await their outcome, in the groups that this node leads",
        |from, to| to.one(from.measures.transactions.prepare_records.load(Relaxed)),
    ),
    gauge(
        "cross_group_decision_records",
        &[],
        "Records of committed transactions that have not been deleted yet, in the groups that this node leads",
        |from, to| to.one(from.measures.transactions.decision_records.load(Relaxed)),
    ),
];
