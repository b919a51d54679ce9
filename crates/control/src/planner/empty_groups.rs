//! Places a new group again if its first members turn out to be dead.
//!
//! That is safe only until the group's first nomination, because a manager can acknowledge writes before the control
//! plane learns that it leads. So the first nomination waits for proof that the members are still running.

use super::{Change, Round};
use crate::map::{GroupRow, NodeState, ShardId};
use crate::placement;
use kvorum_sync::{Members, StoreId};

impl Round<'_> {
    /// Returns whether the first nomination of a group must wait, because no majority of its members has shown that it
    /// has seen the group. They may have failed too recently to count as dead.
    pub(super) fn awaits_first_members(&self, row: &GroupRow) -> bool {
        let Some(empty_after) = row.empty_after else { return false };
        // Without another node to take a member's place, waiting would only delay the first command.
        if self.spare_nodes(row).next().is_none() {
            return false;
        }

        let lacks_group = |store: &StoreId| {
            self.view.map_versions.get(store).is_some_and(|version| *version <= empty_after)
        };
        let members = row.members().as_slice().iter().copied();
        !row.members().is_majority(members.filter(|store| self.is_reachable(*store) && !lacks_group(store)))
    }

    /// Returns the change that replaces the lost members of an empty group, if it has no majority with them and gets one
    /// that way.
    pub(super) fn next_placement(&self, shard: ShardId, row: &GroupRow) -> Option<Change> {
        row.empty_after?;
        let is_lost = |store: &StoreId| self.view.is_dead(*store) || self.map.has_left(*store);
        let (lost, mut members): (Vec<StoreId>, Vec<StoreId>) =
            row.members().as_slice().iter().copied().partition(is_lost);
        if row.members().is_majority(members.iter().copied()) {
            return None;
        }

        let count = row.members().as_slice().len();
        let replica_counts = self.map.kept();
        for state in [NodeState::Up, NodeState::Draining] {
            let candidates = self.spare_nodes(row).filter(|store| self.map.state(*store) == state);
            members.extend(placement::choose(shard, candidates, &replica_counts, count - members.len()));
        }
        // The group keeps its size, so that its writes get the promised number of copies.
        members.extend(lost.into_iter().take(count - members.len()));

        let members = Members::of(&members);
        self.has_majority(&members).then_some(Change::PlaceAgain { shard, members })
    }

    /// Returns the running nodes that could become members of a group.
    fn spare_nodes(&self, row: &GroupRow) -> impl Iterator<Item = StoreId> {
        let stores = self.map.eligible().map(|(store, _)| store);
        stores.filter(|store| {
            !row.has_replica_on(*store) && self.view.is_alive(*store) && !self.view.is_full(*store)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Case, info};
    use super::*;
    use crate::change::Applied;
    use crate::map::{ClusterId, Map, NamespaceRow, NodeInfo};
    use kvorum_catalog::Mode;
    use kvorum_catalog::settings::NamespaceSettings;
    use kvorum_catalog::version::NEWEST;

    const SHARD: ShardId = ShardId { namespace: 0, index: 0 };

    /// Returns a cluster whose database has just been used for the first time, which no node has reported yet.
    fn first_use(nodes: u64, version: u16) -> Case {
        let stores: Vec<StoreId> = (1..=nodes).map(StoreId).collect();
        let mut case = Case::with_shards(&stores, 1);

        let nodes =
            stores.iter().map(|store| (*store, NodeInfo { founding_version: version, ..info(*store) }));
        let settings = NamespaceSettings::new(Mode::Strong);
        let row = NamespaceRow { name: "0".into(), settings, active: false, dropped: false };
        case.map = Map::default();
        let found =
            Change::Found { cluster: ClusterId(1), nodes: nodes.collect(), namespaces: [(0, row)].into() };
        case.map.apply(&found).unwrap();

        case.map.version = 1;
        report_map(&mut case);
        case.map.apply(&Change::Activate { id: 0 }).unwrap();
        case.map.version = 2;
        case
    }

    fn report_map(case: &mut Case) {
        case.view.map_versions = case.view.alive.keys().map(|store| (*store, case.map.version)).collect();
    }

    fn step(case: &mut Case) {
        for change in case.plan() {
            case.map.apply(&change).unwrap();
        }
        case.map.version += 1;
    }

    fn kill_majority(case: &mut Case) {
        for store in case.map.groups[&SHARD].members().as_slice().to_vec().into_iter().take(2) {
            case.kill(store);
        }
    }

    #[test]
    fn a_new_group_leaves_members_that_had_just_died() {
        let mut case = first_use(5, NEWEST);
        step(&mut case);
        assert_eq!(case.map.groups[&SHARD].manager(), None, "no member has shown that it is running");

        kill_majority(&mut case);
        step(&mut case);
        report_map(&mut case);
        step(&mut case);

        let row = &case.map.groups[&SHARD];
        assert!(row.members().as_slice().iter().eq(case.view.alive.keys()));
        assert!(row.manager().is_some());
    }

    #[test]
    fn a_group_that_may_have_had_a_leader_keeps_its_members() {
        let mut nominated = first_use(5, NEWEST);
        report_map(&mut nominated);
        step(&mut nominated);
        let row = &nominated.map.groups[&SHARD];
        assert!(row.manager().is_some() && !row.is_led());

        let others = Change::PlaceAgain { shard: SHARD, members: Members::of(&[StoreId(9)]) };
        assert_eq!(nominated.map.apply(&others), Ok(Applied::Outdated));
        assert_eq!(
            first_use(1, NEWEST).map.apply(&others),
            Ok(Applied::Outdated),
            "it writes without a nomination"
        );

        for mut case in [nominated, first_use(5, 6)] {
            kill_majority(&mut case);
            assert_eq!(case.plan(), []);
        }
    }
}
