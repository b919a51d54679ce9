//! Estimates the load of each shard from the nodes' reports. The estimates belong to shards and not to groups or
//! nodes, so they stay valid when groups are split, merged or moved.

use super::limits::Limits;
use crate::detector::View;
use crate::load_report::by_shard;
use crate::map::{Map, ShardId};
use crate::placement;
use kvorum_catalog::ShardRange;
use kvorum_sync::StoreId;
use std::collections::BTreeMap;

/// The rate of simple commands that is as much work as a latch that is always held. It gives groups with few but
/// expensive commands their share of a node's load.
const LATCH_AS_RATE: f64 = 100_000.0;

/// Fewer commands per second than this cannot keep a node busy, unless they hold the latch for long. The node is
/// then busy with something that a split would not spread, such as one client's syncs or Pub/Sub.
const FULL_RATE_MIN: f64 = 5_000.0;

/// The cost of a command for a follower, relative to its cost for the leader. With cluster clients, three groups on three
/// nodes serve `3 / (1 + 2 × cost)` times as much as one group, and `scripts/bench/capacity` measures 2.1 to 2.4.
pub(super) const FOLLOWER_COST: f64 = 0.2;

/// The measurements of a shard, or their sum over several shards.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Usage {
    /// The commands per second.
    pub rate: f64,
    /// The commands per second that cross the boundary before the first shard.
    pub crossing: f64,
    /// The rate, averaged over about three times as long.
    pub steady_rate: f64,
    /// The commands per second in ordered pipelines over several shards.
    pub pipelined: f64,
    /// The commands per second from clients of the leader's own node.
    pub received: f64,
    /// The share of its leader's time.
    pub load: f64,
    /// The share of the time under the latch.
    pub latch: f64,
    pub bytes: u64,
}

impl Usage {
    /// Returns the usage of these shards together with the `next` ones. `crossing` is not a sum, because it describes
    /// only the boundary before the first shard.
    pub(super) fn join(self, next: Usage) -> Usage {
        Usage {
            rate: self.rate + next.rate,
            steady_rate: self.steady_rate + next.steady_rate,
            pipelined: self.pipelined + next.pipelined,
            received: self.received + next.received,
            crossing: self.crossing,
            load: self.load + next.load,
            latch: self.latch + next.latch,
            bytes: self.bytes.saturating_add(next.bytes),
        }
    }

    /// Returns the rate of simple commands that would be as much work, counting the time under the latch.
    pub(super) fn work(self) -> f64 {
        self.rate + self.latch * LATCH_AS_RATE
    }
}

/// The usage of every shard, by namespace.
#[derive(Debug, Default)]
pub(super) struct Usages(BTreeMap<u16, Vec<Usage>>);

impl Usages {
    /// Returns the usage of each shard according to the latest load reports of all nodes. Rates are added up, and the
    /// largest size counts. The latch time of a group is stored in its first shard.
    fn reported(map: &Map, view: &View) -> Usages {
        let in_use = map.namespaces.iter().filter(|(_, row)| row.active && !row.dropped);
        let mut all = Usages(
            in_use.map(|(id, row)| (*id, vec![Usage::default(); row.settings.shards.into()])).collect(),
        );

        for report in view.loads.values() {
            let mut add = |values, add: fn(&mut Usage, u64)| {
                for (shard, value) in by_shard(values) {
                    if let Some(usage) = all.get_mut(shard) {
                        add(usage, value);
                    }
                }
            };
            add(&report.commands, |usage, rate| usage.rate += rate as f64);
            add(&report.pipelined, |usage, rate| usage.pipelined += rate as f64);
            add(&report.crossings, |usage, rate| usage.crossing += rate as f64);
            add(&report.latch_permille, |usage, permille| usage.latch += permille as f64 / 1000.0);
            add(&report.shard_mib, |usage, mib| usage.bytes = usage.bytes.max(mib.saturating_mul(1 << 20)));
        }

        // `received` counts only the commands that arrive at the group's own leader. Reports are sorted by shard.
        for (first, row) in &map.groups {
            let Some(report) = row.manager().and_then(|(_, leader)| view.loads.get(&leader)) else {
                continue;
            };

            let from = report
                .commands
                .partition_point(|&(namespace, index, _)| ShardId { namespace, index } < *first);
            let group_rates = by_shard(&report.commands[from..])
                .take_while(|(shard, _)| row.range(*first).contains(*shard));
            for (shard, rate) in group_rates {
                if let Some(usage) = all.get_mut(shard) {
                    usage.received += rate as f64;
                }
            }
        }
        all
    }

    fn get_mut(&mut self, shard: ShardId) -> Option<&mut Usage> {
        self.0.get_mut(&shard.namespace)?.get_mut(usize::from(shard.index))
    }

    pub(super) fn each(&self, shards: ShardRange) -> &[Usage] {
        let indexes = usize::from(shards.first.index)..usize::from(shards.end());
        self.0.get(&shards.first.namespace).and_then(|all| all.get(indexes)).unwrap_or_default()
    }

    pub(super) fn sum(&self, shards: ShardRange) -> Usage {
        self.each(shards).iter().copied().reduce(Usage::join).unwrap_or_default()
    }
}

/// The work of one node according to the latest reports.
#[derive(Default)]
struct NodeWork {
    led: f64,
    followed: f64,
    /// A hash of the groups that the node leads.
    groups_hash: u64,
}

/// The moving averages of all shards.
#[derive(Debug, Default)]
pub(super) struct Loads {
    pub usages: Usages,
    /// For each node, the hash of the groups that it leads, and the time from which its reports cover only those.
    valid_from: BTreeMap<StoreId, (u64, u64)>,
}

impl Loads {
    /// Adds the latest reports to the moving averages of each shard. A group's load and latch time are divided
    /// among its shards by their rates, and keep their previous values while the leader has no valid report.
    pub(super) fn sample(&mut self, map: &Map, view: &View, limits: &Limits) {
        let mut latest = Usages::reported(map, view);
        let costs = self.costs(map, view, &latest, limits);
        // The weight of the new sample in the exponential moving averages.
        let weight = limits.report_every as f64 / (limits.report_every + limits.smoothing) as f64;

        for (first, row) in &map.groups {
            let shards = row.range(*first);
            let group = latest.sum(shards);
            let before = self.usages.each(shards);
            // Only tests set `full_rate`, which derives the load from the rate alone.
            let load = limits.full_rate.map(|full| group.rate / full).or_else(|| {
                let (_, leader) = row.manager()?;
                let cost = costs.get(&leader)?;
                // Cap the load, because a group with few commands and little latch time cannot be what keeps its
                // node busy.
                Some((group.work() * cost).min((group.rate / FULL_RATE_MIN).max(2.0 * group.latch)))
            });

            for (offset, shard) in shards.iter().enumerate() {
                let Some(usage) = latest.get_mut(shard) else { continue };
                let share = usage.rate / group.rate.max(1.0);
                usage.load = load.unwrap_or(0.0) * share;
                usage.latch = group.latch * share;
                usage.steady_rate = usage.rate;

                let Some(before) = before.get(offset) else { continue };
                let average = |old: f64, new: f64| old + (new - old) * weight;
                // The steady rate gives a new sample less weight, so it averages over a longer time.
                usage.steady_rate = before.steady_rate + (usage.rate - before.steady_rate) * weight / 2.5;
                usage.pipelined = average(before.pipelined, usage.pipelined);
                usage.received = average(before.received, usage.received);
                usage.rate = average(before.rate, usage.rate);
                usage.crossing = average(before.crossing, usage.crossing);
                if load.is_some() {
                    usage.load = average(before.load, usage.load);
                    usage.latch = average(before.latch, usage.latch);
                } else {
                    usage.load = before.load;
                    usage.latch = before.latch;
                }
            }
        }
        self.usages = latest;
    }

    /// Returns the share of each node's time that one command per second takes. Omits nodes whose groups have
    /// just changed, because their reports still describe the former groups.
    fn costs(&mut self, map: &Map, view: &View, latest: &Usages, limits: &Limits) -> BTreeMap<StoreId, f64> {
        let mut nodes: BTreeMap<StoreId, NodeWork> = BTreeMap::new();
        for (first, row) in &map.groups {
            let Some((_, leader)) = row.manager() else { continue };
            let usage = latest.sum(row.range(*first));
            for member in row.members().as_slice() {
                let node = nodes.entry(*member).or_default();
                if *member == leader {
                    node.led += usage.work();
                    // `weight` serves only as a hash of the group's first shard and size, to notice a change of groups.
                    node.groups_hash ^= placement::weight(*first, StoreId(row.shards.into()));
                } else {
                    node.followed += usage.rate * FOLLOWER_COST;
                }
            }
        }

        let mut costs = BTreeMap::new();
        for (store, report) in &view.loads {
            let node = nodes.remove(store).unwrap_or_default();
            let (groups_hash, valid_from) = self.valid_from.entry(*store).or_insert((node.groups_hash, 0));
            if std::mem::replace(groups_hash, node.groups_hash) != node.groups_hash {
                *valid_from = view.now + 2 * limits.report_every;
            }

            // A node that mostly forwards or follows must not blame the few commands that it leads.
            let received: f64 = by_shard(&report.commands).map(|(_, rate)| rate as f64).sum();
            let work = node.led.max(received).max(node.followed).max(1.0);
            if view.now >= *valid_from {
                costs.insert(*store, report.busy_permille as f64 / 1000.0 / work);
            }
        }
        costs
    }
}
