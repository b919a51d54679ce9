//! Moves the leader of a busy group to the node that most of its clients use, which saves forwarding their
//! commands. A namespace that an operator has split is left alone, because that was done to spread its load.

use super::limits::SPLIT_OFF_MIN;
use super::pass::{Group, Pass, percent};
use super::streaks::Condition;
use crate::decisions::{Action, Hold, Reason};
use crate::load_report::by_shard;
use crate::map::ShardId;
use kvorum_sync::StoreId;
use std::collections::BTreeMap;

/// The commands per second that a node must receive to attract a leader. Below that, forwarding costs too little
/// to be worth an interruption.
const RATE_MIN: u64 = 1_000;

/// The commands per second that a node must receive to keep a leader.
const KEPT_RATE_MIN: u64 = 50;

/// How long a node must have received over two thirds of a group's commands.
const STEADY_MICROS: u64 = 30_000_000;

/// The commands per second of one group.
#[derive(Default, Clone, Copy)]
struct Traffic {
    /// The rate through all nodes.
    total: u64,
    /// The highest rate through one node, and that node.
    busiest: (u64, StoreId),
}

impl Pass<'_> {
    /// Decides to move the leader of a busy group to the node that has received over two thirds of its commands for a
    /// while, which saves forwarding them.
    ///
    /// Returns the gateway of each group that has one: the node that receives over half of its commands. Balancing must
    /// not take the leader from there. This threshold is the lower one, so that a leader does not move back and forth.
    pub(super) fn follow_clients(&mut self, groups: &[Group<'_>]) -> BTreeMap<ShardId, StoreId> {
        let traffic = self.traffic(groups);
        // The commands per second of all groups that each node leads.
        let mut led: BTreeMap<StoreId, u64> = BTreeMap::new();
        for (group, traffic) in groups.iter().zip(&traffic) {
            *led.entry(group.leader).or_default() += traffic.total;
        }
        let mean = led.values().sum::<u64>() / self.view.alive.len().max(1) as u64;

        let mut gateways = BTreeMap::new();
        for (group, Traffic { total, busiest: (rate, to) }) in groups.iter().zip(traffic) {
            let first = group.shards.first;
            // An operator splits a namespace to spread its load, which following the clients would undo.
            let is_split_by_operator =
                || !group.is_automatic && self.map.groups_of(first.namespace).nth(1).is_some();
            if rate < KEPT_RATE_MIN || rate <= total / 2 || is_split_by_operator() {
                continue;
            }
            gateways.insert(first, to);

            let led = led.entry(to).or_default();
            if rate >= RATE_MIN
                && rate > total / 3 * 2
                && self.streaks.confirm_lasted(Condition::Gateway(first, to), STEADY_MICROS)
                // The node must not end up leading more than about twice the mean traffic, unless it leads almost
                // none.
                && (*led < RATE_MIN || (*led + total) / 2 <= mean)
                && self.can_attract(group, to)
            {
                let share = percent(rate as f64 / total as f64);
                let detail =
                    format!("{} receives {share} of the group's {total} commands a second", self.name(to));
                self.begin_decision(group.shards, Action::MoveLeader(to), Reason::Clients, detail);
                *led += total;
            }
        }
        gateways
    }

    /// Returns whether the leader of `group` may move to `to`, the node that most of its clients use: `to` must be
    /// a member that is ready, placed no worse than the leader, and able to take the load.
    fn can_attract(&self, group: &Group<'_>, to: StoreId) -> bool {
        // A node that leads almost nothing is no worse for a very busy group than its present leader.
        let is_free = self.headroom.load(to) < SPLIT_OFF_MIN && !self.headroom.is_held(Hold::Node(to));
        group.leader != to
            && self.is_placed_no_worse(group, to)
            && self.is_ready(group)
            && group.row.members().contains(to)
            && self.ready.nodes.contains(&to)
            && (is_free || self.headroom.accepts(group.shards.first, to))
    }

    /// Returns, for each of `groups`, its commands per second through all nodes, and through the node that receives
    /// most of them. Both the groups and the reports are sorted by shard.
    fn traffic(&self, groups: &[Group<'_>]) -> Vec<Traffic> {
        let mut all = vec![Traffic::default(); groups.len()];
        for (store, report) in &self.view.loads {
            let mut rates = by_shard(&report.commands).peekable();
            while let Some((shard, mut rate)) = rates.next() {
                let index = groups.partition_point(|group| group.shards.first <= shard).saturating_sub(1);
                let found = groups.get(index).zip(all.get_mut(index));
                let Some((group, traffic)) = found.filter(|(group, _)| group.shards.contains(shard)) else {
                    continue;
                };

                // Add up this node's rates for all shards of the group, before it is compared with the other nodes.
                while let Some((_, more)) = rates.next_if(|(shard, _)| group.shards.contains(*shard)) {
                    rate += more;
                }
                traffic.total += rate;
                traffic.busiest = traffic.busiest.max((rate, *store));
            }
        }
        all
    }
}
