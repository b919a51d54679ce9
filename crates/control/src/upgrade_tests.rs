//! Tests of the cluster version: the changes `Finalize` and `Finalized`, and the features that wait for them.

use crate::change::Change;
use crate::detector::Detector;
use crate::heartbeat::Heartbeat;
use crate::map::{Map, NodeInfo, NodeState};
use crate::planner::Planner;
use crate::regroup_tests::{A, B, C, D, done, found, info, outdated, refused, settings, shard, sizes};
use kvorum_sync::{Members, StoreId};

fn version_6() -> Map {
    found(&[6; 3], settings(4, None))
}

fn finalize() -> Change {
    Change::Finalize { to: 7, nodes: vec![A, B, C] }
}

fn earlier_release(store: StoreId) -> NodeInfo {
    info(store, 6)
}

#[test]
fn a_cluster_is_founded_at_the_lowest_version_of_its_founders() {
    assert_eq!(found(&[7, 6, 7], settings(4, None)).cluster_version(), 6);

    let map = found(&[7; 3], settings(4, Some(2)));
    assert_eq!((map.cluster_version(), sizes(&map)), (7, vec![2, 2]));
    outdated(&map, &finalize());
}

#[test]
fn the_founding_by_release_0_2_is_replayed_with_a_group_for_each_shard() {
    for versions in [[4, 3, 4], [4, 4, 0], [3, 3, 3]] {
        let map = found(&versions, settings(4, Some(2)));
        assert_eq!((map.finalized, sizes(&map)), (0, vec![1; 4]), "{versions:?}");
        assert_eq!(map.namespaces[&0].settings.groups, None);
    }
    assert_eq!(sizes(&found(&[4; 3], settings(4, None))), [4]);
}

#[test]
fn a_new_kind_of_change_is_refused_until_the_upgrade_is_complete() {
    let change = Change::PlaceAgain { shard: shard(0), members: Members::of(&[A]) };
    let mut map = version_6();
    for step in [finalize(), Change::Finalized { to: 7 }] {
        refused(&map, &change, "kvorum cluster upgrade --finalize");
        done(&mut map, &step);
    }
    assert!(map.apply(&change).is_ok());
}

#[test]
fn the_version_rises_in_two_steps_and_never_falls() {
    let mut map = version_6();
    outdated(&map, &Change::Finalized { to: 7 });
    outdated(&map, &Change::Finalize { to: 6, nodes: vec![A, B, C] });
    done(&mut map, &finalize());
    assert_eq!((map.cluster_version(), map.finalizing), (6, 7));
    outdated(&map, &Change::Finalized { to: 8 });
    done(&mut map, &Change::Finalized { to: 7 });
    assert_eq!(map.cluster_version(), 7);
    for change in [finalize(), Change::Finalized { to: 7 }, Change::Finalized { to: 6 }] {
        outdated(&map, &change);
    }
}

#[test]
fn finalizing_is_outdated_if_a_node_has_joined_since_the_check() {
    let mut map = version_6();
    done(&mut map, &Change::Join { store: D, info: earlier_release(D), replaces: None });
    outdated(&map, &finalize());
    done(&mut map, &Change::SetNode { store: D, from: NodeState::Up, to: NodeState::Left });
    done(&mut map, &finalize());
}

#[test]
fn an_earlier_release_cannot_join_once_finalizing_has_begun() {
    let mut map = version_6();
    for step in [finalize(), Change::Finalized { to: 7 }] {
        done(&mut map, &step);
        for protocol in [0, 6] {
            let info = NodeInfo { protocol, ..earlier_release(D) };
            refused(&map, &Change::Join { store: D, info, replaces: None }, "before the cluster's upgrade");
        }
        done(&mut map.clone(), &Change::Join { store: D, info: info(D, 7), replaces: None });
    }
}

/// Returns whether the planner completes the upgrade, when only the given nodes are running and have recorded
/// the given versions.
fn completes(map: &Map, running: &[(StoreId, u16)]) -> bool {
    let mut detector = Detector::default();
    for &(store, stored_version) in running {
        detector.heartbeat(store, Heartbeat { stored_version, ..Heartbeat::default() }, 1);
    }
    Planner::default().plan(map, &detector.view(1)).contains(&Change::Finalized { to: 7 })
}

#[test]
fn the_upgrade_completes_when_every_node_has_recorded_the_version() {
    let mut map = version_6();
    let all = [(A, 7), (B, 7), (C, 7)];
    assert!(!completes(&map, &all), "no operator has finalized the upgrade");
    done(&mut map, &finalize());
    assert!(!completes(&map, &[(A, 7), (B, 7), (C, 6)]));
    assert!(completes(&map, &all));
    done(&mut map, &Change::Finalized { to: 7 });
    assert!(!completes(&map, &all));
}

#[test]
fn the_upgrade_waits_for_a_node_that_is_down_until_it_is_removed() {
    let (mut map, running) = (version_6(), [(A, 7), (B, 7)]);
    done(&mut map, &finalize());
    done(&mut map, &Change::SetNode { store: C, from: NodeState::Up, to: NodeState::Down });
    assert!(!completes(&map, &running));
    done(&mut map, &Change::SetNode { store: C, from: NodeState::Down, to: NodeState::Left });
    assert!(completes(&map, &running));
}
