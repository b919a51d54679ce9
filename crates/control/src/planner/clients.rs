//! Moves the leader of a busy namespace to the node that most of its clients use, which saves forwarding their
//! commands. A namespace of several groups is left alone, because it was split to spread its load.

use super::super::detector::View;
use super::super::map::{GroupRow, Map, ShardId};
use kvorum_sync::StoreId;
use std::collections::BTreeMap;

/// The commands per second that a node must receive to attract a leader. Below that, forwarding costs too little
/// to be worth an interruption.
const RATE_MIN: u64 = 1_000;

/// How long a node must have received over two thirds of a namespace's commands.
const STEADY_MICROS: u64 = 30_000_000;

/// The nodes through which clients use each namespace.
#[derive(Debug, Default)]
pub(super) struct Clients(BTreeMap<ShardId, Traffic>);

#[derive(Debug, Default)]
struct Traffic {
    /// The commands per second through all nodes.
    rate: u64,
    /// The highest rate through one node, and that node.
    busiest: Option<(u64, StoreId)>,
    /// The time since which that node has attracted the leader.
    since: Option<u64>,
}

impl Traffic {
    fn gateway(&self) -> Option<StoreId> {
        self.busiest.map(|(_, store)| store)
    }
}

impl Clients {
    pub(super) fn observe(&mut self, map: &Map, view: &View) {
        let before = std::mem::take(&mut self.0);
        for (store, report) in &view.replicas {
            for &(namespace, rate) in &report.command_rates {
                let traffic = self.0.entry(ShardId { namespace, index: 0 }).or_default();
                traffic.rate = traffic.rate.saturating_add(rate);
                traffic.busiest = traffic.busiest.max(Some((rate, *store)));
            }
        }
        let is_only_group = |first: &ShardId, row: &GroupRow| {
            !map.groups.contains_key(&ShardId { index: row.shards, ..*first })
        };
        self.0.retain(|first, _| map.groups.get(first).is_some_and(|row| is_only_group(first, row)));
        for (first, traffic) in &mut self.0 {
            if traffic.busiest.is_some_and(|(rate, _)| rate >= RATE_MIN && rate > traffic.rate / 3 * 2) {
                let same = before.get(first).filter(|before| before.gateway() == traffic.gateway());
                traffic.since = same.and_then(|before| before.since).or(Some(view.now));
            }
        }
    }

    /// Returns whether balancing must leave a group's leader where it is. This needs less traffic than
    /// attracting the leader, so that it does not move back and forth.
    pub(super) fn hold_leader(&self, group: ShardId, leader: StoreId) -> bool {
        self.0.get(&group).is_some_and(|traffic| {
            traffic.busiest.is_some_and(|(rate, store)| store == leader && rate > traffic.rate / 2)
        })
    }

    /// Returns the node that should lead a group because of its clients. A node that leads other busy groups
    /// qualifies only up to twice the mean load.
    pub(super) fn wanted_leader(&self, group: ShardId, map: &Map, view: &View) -> Option<StoreId> {
        let traffic = self.0.get(&group)?;
        traffic.since.filter(|since| view.now.saturating_sub(*since) >= STEADY_MICROS)?;
        let gateway = traffic.gateway()?;
        let (mut total, mut led) = (0_u64, 0_u64);
        for (other, Traffic { rate, .. }) in &self.0 {
            total = total.saturating_add(*rate);
            if map.groups.get(other).and_then(GroupRow::manager).is_some_and(|(_, leader)| leader == gateway)
            {
                led = led.saturating_add(*rate);
            }
        }
        let mean = total / view.alive.len().max(1) as u64;
        (led < RATE_MIN || led.saturating_add(traffic.rate) / 2 <= mean).then_some(gateway)
    }
}
