//! Tests of the cluster version: the changes `Finalize` and `Finalized`, and the features that wait for them.

use crate::change::{Applied, Change};
use crate::detector::Detector;
use crate::heartbeat::Heartbeat;
use crate::map::{LeaderChange, Map, NodeInfo, NodeState};
use crate::planner::Planner;
use crate::regroup_tests::{
    A, B, C, D, done, epoch, found, founding, info, outdated, refused, settings, shard, sizes,
};
use kvorum_catalog::settings::NamespaceChange;
use kvorum_sync::{Epoch, Members, StoreId};
use serde_json::Value;
use std::collections::BTreeSet;

/// The field names and variants that version 3 knows in the map and in the changes of
/// `changes_of_version_3`. Do not add to this list: a new name needs a new cluster version.
const NAMES_OF_VERSION_3: &str = "
    Activate BytesMax CreateNamespace DropNamespace Found Join Learners Led NewDatabase Nominate Replication
    SetNamespace SetNode above active after also_used bytes_max changes cluster conflicts current dropped
    durability epoch from grace_ms history_ms http id info last leader_changes learners led life manager
    members membership mode name namespace namespaces new nodes nomination number old peer place protocol read
    register replaces replication resp resp_cluster settings shard shards slot state store to version voters why";

fn version_3() -> Map {
    found(&[3; 3], settings(4, None))
}

fn finalize() -> Change {
    Change::Finalize { to: 4, nodes: vec![A, B, C] }
}

/// Returns the details of a node of the release that knows no cluster versions.
fn earlier_release(store: StoreId) -> NodeInfo {
    NodeInfo { founding_version: 0, ..info(store, 3) }
}

/// Returns changes that apply to `version_3()` in this order. Those of users and functions are left out,
/// because they contain no part of the map.
fn changes_of_version_3() -> Vec<Change> {
    let nominate = |last, manager| Change::Nominate {
        shard: shard(0),
        last: epoch(last),
        above: Epoch::ZERO,
        manager,
        members: Members::of(&[A, B, C]),
        why: LeaderChange::Timeout,
    };
    let limits = vec![NamespaceChange::Replication(Some(2)), NamespaceChange::BytesMax(Some(1 << 30))];
    vec![
        Change::Join { store: D, info: earlier_release(D), replaces: None },
        Change::SetNode { store: D, from: NodeState::Up, to: NodeState::Draining },
        Change::CreateNamespace { name: "jobs".into(), settings: settings(2, None) },
        Change::SetNamespace { id: 1, changes: limits },
        Change::Activate { id: 1 },
        nominate(0, A),
        nominate(1, B),
        Change::Led { shard: shard(0), epoch: epoch(2) },
        Change::Learners { shard: shard(0), last: epoch(2), learners: Members::of(&[D]) },
        Change::NewDatabase { name: "0".into(), settings: settings(2, None), also_used: true },
        Change::CreateNamespace { name: "other".into(), settings: settings(2, None) },
        Change::Activate { id: 2 },
    ]
}

fn names(value: &Value) -> BTreeSet<&str> {
    match value {
        Value::Object(fields) => {
            fields.keys().map(String::as_str).chain(fields.values().flat_map(names)).collect()
        }
        Value::Array(values) => values.iter().flat_map(names).collect(),
        _ => BTreeSet::new(),
    }
}

fn new_names(value: &impl serde::Serialize) -> Vec<String> {
    let (value, known) =
        (serde_json::to_value(value).unwrap(), NAMES_OF_VERSION_3.split_whitespace().collect());
    names(&value).difference(&known).map(ToString::to_string).collect()
}

#[test]
fn a_cluster_of_version_3_serializes_no_new_field() {
    let mut map = version_3();
    let founders = founding(&[0; 3], settings(4, None));
    for change in [founders, Change::DropNamespace { id: 20 }] {
        assert_eq!(new_names(&change), [""; 0], "{change:?}");
    }
    for change in changes_of_version_3() {
        assert!(map.apply(&change).is_ok_and(|answer| answer != Applied::Outdated), "{change:?}");
        assert_eq!(new_names(&change), [""; 0], "{change:?}");
        assert_eq!(new_names(&map), [""; 0], "after {change:?}");
        // Version 3 knows the name `shards`, but not as a field of a group.
        let json = serde_json::to_value(&map).unwrap();
        assert!(json["shards"].as_array().unwrap().iter().all(|pair| pair[1].get("shards").is_none()));
        assert_eq!(serde_json::from_value::<Map>(json).unwrap(), map);
    }
    done(&mut map, &Change::Join { store: StoreId(9), info: info(StoreId(9), 4), replaces: None });
    assert_eq!(new_names(&map), [""; 0], "after an upgraded node has joined");
    assert_eq!(new_names(&found(&[4], settings(4, Some(2)))), ["finalized", "finalizing", "groups"]);
}

#[test]
fn a_cluster_is_founded_at_the_lowest_version_of_its_founders() {
    for versions in [[4, 3, 4], [4, 4, 0], [3, 3, 3]] {
        let map = found(&versions, settings(4, Some(2)));
        assert_eq!((map.cluster_version(), sizes(&map)), (3, vec![1; 4]), "{versions:?}");
        assert_eq!(new_names(&map), [""; 0], "{versions:?}");
    }
    let map = found(&[4; 3], settings(4, None));
    assert_eq!((map.cluster_version(), sizes(&map)), (4, vec![4]));
    outdated(&map, &finalize());
    assert_eq!(sizes(&found(&[4; 3], settings(4, Some(2)))), [2, 2]);
}

#[test]
fn replica_groups_are_refused_until_the_upgrade_is_complete() {
    let groups = vec![(shard(0), Epoch::ZERO)];
    let changes = [
        Change::Seal { groups: groups.clone() },
        Change::Unseal { shard: shard(0) },
        Change::Regroup { groups, into: vec![(1, A)] },
        Change::SetNamespace {
            id: 0,
            changes: vec![NamespaceChange::GraceMs(5), NamespaceChange::Groups(None)],
        },
        Change::SetNamespace { id: 0, changes: vec![NamespaceChange::Groups(Some(2))] },
        Change::CreateNamespace { name: "jobs".into(), settings: settings(4, Some(2)) },
        Change::NewDatabase { name: "0".into(), settings: settings(4, Some(2)), also_used: true },
    ];
    let mut map = version_3();
    for step in [finalize(), Change::Finalized { to: 4 }] {
        changes.iter().for_each(|change| refused(&map, change, "kvorum cluster upgrade --finalize"));
        assert_eq!(map.first_groups(0).len(), 4);
        done(&mut map, &step);
    }
    assert_eq!(map.first_groups(0).len(), 1);
    for change in &changes {
        let answer = map.clone().apply(change);
        assert!(answer.as_ref().err().is_none_or(|why| !why.0.contains("upgrade")), "{change:?}: {answer:?}");
    }
}

#[test]
fn the_version_rises_in_two_steps_and_never_falls() {
    let mut map = version_3();
    outdated(&map, &Change::Finalized { to: 4 });
    outdated(&map, &Change::Finalize { to: 3, nodes: vec![A, B, C] });
    done(&mut map, &finalize());
    assert_eq!((map.cluster_version(), map.required_protocol()), (3, 4));
    outdated(&map, &Change::Finalized { to: 5 });
    done(&mut map, &Change::Finalized { to: 4 });
    assert_eq!(map.cluster_version(), 4);
    for change in [finalize(), Change::Finalized { to: 4 }, Change::Finalized { to: 3 }] {
        outdated(&map, &change);
    }
}

#[test]
fn finalizing_is_outdated_if_a_node_has_joined_since_the_check() {
    let mut map = version_3();
    done(&mut map, &Change::Join { store: D, info: earlier_release(D), replaces: None });
    outdated(&map, &finalize());
    done(&mut map, &Change::SetNode { store: D, from: NodeState::Up, to: NodeState::Left });
    done(&mut map, &finalize());
}

#[test]
fn an_earlier_release_cannot_join_once_finalizing_has_begun() {
    let mut map = version_3();
    for step in [finalize(), Change::Finalized { to: 4 }] {
        done(&mut map, &step);
        for protocol in [0, 3] {
            let info = NodeInfo { protocol, ..earlier_release(D) };
            refused(&map, &Change::Join { store: D, info, replaces: None }, "before the cluster's upgrade");
        }
        done(&mut map.clone(), &Change::Join { store: D, info: info(D, 4), replaces: None });
    }
}

/// Returns whether the planner completes the upgrade, when only the given nodes are running and have recorded
/// the given versions.
fn completes(map: &Map, running: &[(StoreId, u16)]) -> bool {
    let mut detector = Detector::default();
    for &(store, stored_version) in running {
        detector.heartbeat(store, Heartbeat { stored_version, ..Heartbeat::default() }, 1);
    }
    Planner::default().plan(map, &detector.view(1)).contains(&Change::Finalized { to: 4 })
}

#[test]
fn the_upgrade_completes_when_every_node_has_recorded_the_version() {
    let (mut map, all) = (version_3(), [(A, 4), (B, 4), (C, 4)]);
    assert!(!completes(&map, &all), "no operator has finalized the upgrade");
    done(&mut map, &finalize());
    assert!(!completes(&map, &[(A, 4), (B, 4), (C, 3)]));
    assert!(completes(&map, &all));
    done(&mut map, &Change::Finalized { to: 4 });
    assert!(!completes(&map, &all));
}

#[test]
fn the_upgrade_waits_for_a_node_that_is_down_until_it_is_removed() {
    let (mut map, running) = (version_3(), [(A, 4), (B, 4)]);
    done(&mut map, &finalize());
    done(&mut map, &Change::SetNode { store: C, from: NodeState::Up, to: NodeState::Down });
    assert!(!completes(&map, &running));
    done(&mut map, &Change::SetNode { store: C, from: NodeState::Down, to: NodeState::Left });
    assert!(completes(&map, &running));
}
