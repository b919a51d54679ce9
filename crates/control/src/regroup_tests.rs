//! Tests of the changes `Seal`, `Unseal` and `Regroup`.

use crate::change::{Applied, Change};
use crate::map::{ClusterId, LeaderChange, Map, NamespaceRow, NodeInfo, Origin, ShardId};
use kvorum_catalog::Mode;
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_sync::{Epoch, Members, StoreId};
use std::collections::BTreeMap;

pub(crate) const A: StoreId = StoreId(1);
pub(crate) const B: StoreId = StoreId(2);
pub(crate) const C: StoreId = StoreId(3);
pub(crate) const D: StoreId = StoreId(4);

pub(crate) fn shard(index: u16) -> ShardId {
    ShardId { namespace: 0, index }
}

pub(crate) fn epoch(number: u32) -> Epoch {
    Epoch::new(number).unwrap()
}

/// Returns the details of a node whose newest cluster version is `version`.
pub(crate) fn info(store: StoreId, version: u16) -> NodeInfo {
    let (name, peer) = (store.to_string(), format!("{store}:1"));
    NodeInfo { name, peer, protocol: version, founding_version: version, ..NodeInfo::default() }
}

pub(crate) fn settings(shards: u16, groups: Option<u16>) -> NamespaceSettings {
    NamespaceSettings { shards, groups, ..NamespaceSettings::new(Mode::Strong) }
}

/// Returns the change that founds a cluster with one namespace. Its nodes have the given versions, and store
/// ids from 1.
pub(crate) fn founding(versions: &[u16], settings: NamespaceSettings) -> Change {
    let nodes = (1..).map(StoreId).zip(versions).map(|(store, version)| (store, info(store, *version)));
    let namespace = NamespaceRow { name: "0".into(), settings, active: true, dropped: false };
    Change::Found {
        cluster: ClusterId(1),
        nodes: nodes.collect(),
        namespaces: BTreeMap::from([(0, namespace)]),
    }
}

pub(crate) fn found(versions: &[u16], settings: NamespaceSettings) -> Map {
    let mut map = Map::default();
    done(&mut map, &founding(versions, settings));
    map.version = 1;
    map
}

/// Returns the number of shards in each group.
pub(crate) fn sizes(map: &Map) -> Vec<u16> {
    map.groups.values().map(|row| row.shards).collect()
}

#[track_caller]
pub(crate) fn done(map: &mut Map, change: &Change) {
    assert_eq!(map.apply(change), Ok(Applied::Done), "{change:?}");
}

#[track_caller]
pub(crate) fn outdated(map: &Map, change: &Change) {
    let mut after = map.clone();
    assert_eq!(after.apply(change), Ok(Applied::Outdated), "{change:?}");
    assert_eq!(&after, map, "{change:?}");
}

#[track_caller]
pub(crate) fn refused(map: &Map, change: &Change, reason: &str) {
    let mut after = map.clone();
    let text = after.apply(change).unwrap_err().0;
    assert!(text.contains(reason), "{change:?}: {text}");
    assert_eq!(&after, map, "{change:?}");
}

fn nominate(map: &mut Map, index: u16, manager: StoreId, members: &[StoreId]) {
    let (shard, members) = (shard(index), Members::of(members));
    let (last, why) = (map.groups[&shard].register.epoch(), LeaderChange::Timeout);
    let answer = map.apply(&Change::Nominate { shard, last, above: Epoch::ZERO, manager, members, why });
    assert!(matches!(answer, Ok(Applied::Nominated(_))), "{answer:?}");
}

/// Records that all nominated replicas lead.
fn lead(map: &mut Map) {
    for (shard, epoch) in latest(map, &map.groups.keys().map(|shard| shard.index).collect::<Vec<_>>()) {
        map.apply(&Change::Led { shard, epoch }).unwrap();
    }
}

/// Returns the groups that begin at `indexes`, with their latest epochs.
fn latest(map: &Map, indexes: &[u16]) -> Vec<(ShardId, Epoch)> {
    indexes.iter().map(|index| (shard(*index), map.groups[&shard(*index)].register.epoch())).collect()
}

fn seal(map: &Map, indexes: &[u16]) -> Change {
    Change::Seal { groups: latest(map, indexes) }
}

/// Returns the change that merges the first two groups.
fn merge(map: &Map) -> Change {
    Change::Regroup { groups: latest(map, &[0, 2]), into: vec![(4, B)] }
}

/// Returns three groups of two shards, led by `A`, `B` and `C` in the epochs 1, 3 and 1. `D` stores nothing.
fn three_groups() -> Map {
    let mut map = found(&[4; 3], settings(6, Some(3)));
    done(&mut map, &Change::Join { store: D, info: info(D, 4), replaces: None });
    for (index, manager) in [(0, A), (2, B), (2, B), (2, B), (4, C)] {
        nominate(&mut map, index, manager, &[A, B, C]);
    }
    lead(&mut map);
    map
}

fn seal_first_two(map: &mut Map) {
    let change = seal(map, &[0, 2]);
    done(map, &change);
    lead(map);
}

fn sealed() -> Map {
    let mut map = three_groups();
    seal_first_two(&mut map);
    map
}

#[test]
fn sealing_starts_one_new_epoch_with_the_same_leaders() {
    let mut map = three_groups();
    let (change, untouched) = (seal(&map, &[0, 2]), map.groups[&shard(4)].clone());
    done(&mut map, &change);
    for (index, leader) in [(0, A), (2, B)] {
        let row = &map.groups[&shard(index)];
        assert_eq!((row.sealed_in, row.manager()), (Some(epoch(4)), Some((epoch(4), leader))));
        assert!(!row.is_led());
    }
    assert_eq!(map.groups[&shard(4)], untouched);
    lead(&mut map);
    outdated(&map, &change);
}

#[test]
fn only_neighbours_with_leaders_the_same_members_and_no_learners_are_sealed() {
    let steady = three_groups();
    for indexes in [&[][..], &[0, 4], &[2, 0], &[0, 0]] {
        outdated(&steady, &seal(&steady, indexes));
    }
    outdated(&steady, &Change::Seal { groups: vec![(shard(1), epoch(1))] });
    outdated(&steady, &Change::Seal { groups: vec![(shard(0), epoch(1)), (shard(2), epoch(2))] });

    let mut map = steady.clone();
    nominate(&mut map, 2, B, &[A, B, C]);
    outdated(&map, &seal(&map, &[0, 2]));

    let mut map = steady.clone();
    nominate(&mut map, 2, B, &[A, B]);
    lead(&mut map);
    outdated(&map, &seal(&map, &[0, 2]));

    let mut map = steady;
    done(&mut map, &Change::Learners { shard: shard(2), last: epoch(3), learners: Members::of(&[D]) });
    outdated(&map, &seal(&map, &[0, 2]));
}

#[test]
fn a_merge_replaces_the_rows_and_continues_above_their_epochs() {
    let mut map = sealed();
    let (change, untouched) = (merge(&map), map.groups[&shard(4)].clone());
    done(&mut map, &change);
    assert_eq!(sizes(&map), [4, 2]);
    let row = &map.groups[&shard(0)];
    assert_eq!(row.origin, Some(Origin { epoch: epoch(5), sealed_in: epoch(4) }));
    assert_eq!((row.manager(), row.sealed_in, row.is_led()), (Some((epoch(6), B)), None, false));
    assert_eq!(row.members().as_slice(), [A, B, C]);
    assert_eq!(map.groups[&shard(4)], untouched);
    lead(&mut map);
    outdated(&map, &change);
    assert_eq!(serde_json::from_str::<Map>(&serde_json::to_string(&map).unwrap()).unwrap(), map);
}

#[test]
fn new_groups_may_have_any_boundaries_within_the_old_ones() {
    let mut map = three_groups();
    let change = seal(&map, &[2, 4]);
    done(&mut map, &change);
    lead(&mut map);
    let groups = latest(&map, &[2, 4]);
    done(&mut map, &Change::Regroup { groups, into: vec![(1, C), (2, A), (1, B)] });
    let rows: Vec<_> =
        map.groups.iter().map(|(first, row)| (first.index, row.shards, row.manager().unwrap().1)).collect();
    assert_eq!(rows, [(0, 2, A), (2, 1, C), (3, 2, A), (5, 1, B)]);
}

#[test]
fn new_groups_must_cover_the_old_shards_and_be_led_by_members() {
    let map = sealed();
    for into in
        [vec![], vec![(3, A)], vec![(5, A)], vec![(4, A), (0, B)], vec![(4, D)], vec![(u16::MAX, A), (5, A)]]
    {
        refused(&map, &Change::Regroup { groups: latest(&map, &[0, 2]), into }, "the shards of the old ones");
    }
}

#[test]
fn groups_are_replaced_only_if_they_were_sealed_together() {
    let mut map = three_groups();
    outdated(&map, &merge(&map));
    for index in [0, 2] {
        let change = seal(&map, &[index]);
        done(&mut map, &change);
        lead(&mut map);
        outdated(&map, &merge(&map));
    }
}

#[test]
fn a_seal_outlasts_a_leader_change_but_the_reports_do_not() {
    let mut map = sealed();
    let late = merge(&map);
    nominate(&mut map, 2, C, &[A, B, C]);
    outdated(&map, &merge(&map));
    lead(&mut map);
    outdated(&map, &late);
    let change = merge(&map);
    done(&mut map, &change);
    assert_eq!(map.groups[&shard(0)].origin, Some(Origin { epoch: epoch(6), sealed_in: epoch(4) }));
}

#[test]
fn a_regroup_that_arrives_after_giving_up_is_outdated() {
    let mut map = sealed();
    let (late, unseal) = (merge(&map), Change::Unseal { shard: shard(2) });
    done(&mut map, &unseal);
    let row = &map.groups[&shard(2)];
    assert_eq!((row.sealed_in, row.manager(), row.is_led()), (None, Some((epoch(4), B)), true));
    outdated(&map, &unseal);
    outdated(&map, &Change::Unseal { shard: shard(1) });
    outdated(&map, &late);
    seal_first_two(&mut map);
    outdated(&map, &late);
}

#[test]
fn a_sealed_group_takes_no_learner_and_a_change_of_members_ends_the_seal() {
    let mut map = sealed();
    outdated(&map, &Change::Learners { shard: shard(0), last: epoch(4), learners: Members::of(&[D]) });
    for index in [0, 2] {
        nominate(&mut map, index, B, &[A, B]);
        assert_eq!(map.groups[&shard(index)].sealed_in, None);
    }
    lead(&mut map);
    outdated(&map, &merge(&map));
}

#[test]
fn a_standalone_node_regroups_without_a_seal_and_above_the_epoch_of_its_store() {
    let mut map = found(&[4], settings(4, Some(2)));
    [0, 2].into_iter().for_each(|index| nominate(&mut map, index, A, &[A]));
    lead(&mut map);
    done(
        &mut map,
        &Change::Join { store: A, info: NodeInfo { epoch: epoch(40), ..info(A, 4) }, replaces: None },
    );
    let change = Change::Regroup { groups: latest(&map, &[0, 2]), into: vec![(4, A)] };

    let mut joined = map.clone();
    done(&mut joined, &Change::Join { store: B, info: info(B, 4), replaces: None });
    outdated(&joined, &change);

    done(&mut map, &change);
    assert_eq!(map.groups[&shard(0)].origin, Some(Origin { epoch: epoch(41), sealed_in: Epoch::ZERO }));
}
