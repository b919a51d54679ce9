//! Decides from the measured load which groups are split or merged, and which leaders move. The rest of the
//! planner carries the decisions out. See `docs/operations/replica-groups.md` for the rules.

mod clients;
mod costs;
mod expiry;
mod headroom;
mod limits;
mod loads;
mod merges;
mod obstacles;
mod overload;
mod pass;
mod splits;
mod streaks;
mod trials;
mod zones;

use super::places::Places;
pub(super) use headroom::Headroom;
pub(crate) use limits::Limits;
pub(super) use pass::Ready;

use crate::decisions::Step;
use crate::detector::View;
use crate::map::{Map, ShardId};
use kvorum_sync::StoreId;
use pass::{Group, Pass};
use std::collections::BTreeMap;

/// The measurements that the planner has collected since its node began to lead the control plane.
#[derive(Debug, Default)]
pub(super) struct Policy {
    loads: loads::Loads,
    streaks: streaks::Streaks,
    /// The node that receives most commands of each group, if there is one.
    gateways: BTreeMap<ShardId, StoreId>,
    due: u64,
}

impl Policy {
    /// Returns whether it is time for [`Policy::decide`].
    pub(super) fn is_due(&self, map: &Map, now: u64) -> bool {
        now >= self.due && !map.is_standalone()
    }

    /// Takes in the latest load reports, and applies all rules about load and size. Returns the steps to record in
    /// the map, such as the beginning of a split, a merge or a move of a leader.
    pub(super) fn decide(
        &mut self,
        map: &Map,
        view: &View,
        limits: &Limits,
        places: &Places,
        ready: Ready,
    ) -> Vec<Step> {
        self.due = view.now + limits.report_every;
        self.loads.sample(map, view, limits);
        self.streaks.advance(view.now);

        let headroom = self.headroom(map);
        let usages = &self.loads.usages;
        let groups = map.groups.iter().filter_map(|(first, row)| {
            let shards = row.range(*first);
            let is_automatic = map.has_automatic_groups(first.namespace);
            let (_, leader) = row.manager()?;
            Some(Group { shards, row, leader, usage: usages.sum(shards), is_automatic })
        });
        let groups: Vec<Group<'_>> = groups.collect();

        let mut pass = Pass {
            map,
            view,
            limits,
            places,
            usages,
            streaks: &mut self.streaks,
            headroom,
            ready,
            incoming: BTreeMap::new(),
            steps: Vec::new(),
        };

        // The running decisions come first, so that new ones do not use the same groups, capacity or disk space.
        for decision in &map.decisions.running {
            pass.reserve(decision);
            pass.abandon_if_obsolete(decision);
        }

        pass.check_trials(&groups);
        pass.place_leaders(&groups);
        pass.relieve_nodes(&groups);

        let are_neighbours = |one: &Group<'_>, next: &Group<'_>| {
            next.shards.first == ShardId { index: one.shards.end(), ..one.shards.first }
        };
        // A run is a namespace, or a part of one if some group has no leader yet. Only `groups auto` allows these
        // changes.
        for run in groups.chunk_by(are_neighbours).filter(|run| run.iter().all(|group| group.is_automatic)) {
            pass.merge_groups(run);
            for group in run.iter().filter(|group| group.shards.count > 1) {
                pass.split_for_latch(group);
                pass.split_for_size(group);
            }
        }

        self.gateways = pass.follow_clients(&groups);
        pass.explain_overloads(&groups);
        pass.release_holds();
        pass.steps
    }

    pub(super) fn headroom(&self, map: &Map) -> Headroom {
        Headroom::of(map, &self.loads.usages)
    }

    /// Returns whether most commands of `group` arrive at `store`.
    pub(super) fn is_gateway(&self, group: ShardId, store: StoreId) -> bool {
        self.gateways.get(&group) == Some(&store)
    }
}
