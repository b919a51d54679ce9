//! The migration of clusters below version 6.

use crate::change::Change;
use crate::heartbeat::Heartbeat;
use crate::map::Map;
use crate::message::encode;
use crate::migration::{Readiness, changes};
use crate::regroup_tests::{A, B, C, D, done, found, settings};
use crate::repair_tests::stop_all;
use crate::test_network::{Machine, TestNetwork, peers};
use crate::tests::{create, has};
use crate::{Bootstrap, MIGRATED_VERSION};
use std::time::Duration;

/// Returns three stopped nodes whose stores and map have version 5, and whose log has not been compacted.
async fn old_cluster(network: &TestNetwork) -> Vec<Machine> {
    let mut machines = vec![network.machine("a", 30), network.machine("b", 10), network.machine("c", 20)];
    let list = peers(&machines.iter().collect::<Vec<_>>());

    // A node that hears no heartbeats never proposes the migration.
    network.set_drops_heartbeats(true);
    for machine in &mut machines {
        machine.version = 5;
        machine.start(list.clone()).await;
    }
    for machine in &machines {
        assert_eq!(machine.sees("a map", Map::is_founded).await.finalized, 5);
    }

    stop_all(&mut machines).await;
    network.set_drops_heartbeats(false);
    machines
}

/// Does what the node does once the map is migrated, and checks that the map is hidden until then.
async fn record_version(machine: &mut Machine) {
    machine.sees("a migrated map", Map::is_migrated).await;
    let control = machine.control();
    assert!(control.must_migrate_store() && !control.map().is_founded());

    control.store_migrated();
    assert!(!control.is_migrating());
    assert_eq!((control.map().finalized, control.map().finalizing), (MIGRATED_VERSION, MIGRATED_VERSION));
    machine.version = MIGRATED_VERSION;
}

#[tokio::test(start_paused = true)]
async fn a_majority_migrates_and_an_absent_node_follows_when_it_returns() {
    let network = TestNetwork::new();
    let mut machines = old_cluster(&network).await;

    machines[0].start(Bootstrap::Alone).await;
    let alone = machines[0].control();
    assert!(alone.change(create("early")).await.is_err());
    assert!(alone.is_migrating() && !alone.must_migrate_store() && !alone.map().is_founded());
    assert_eq!(alone.upgrade().version, 5);
    assert!(alone.status().trouble.unwrap().ends_with("cannot reach b, c"));

    machines[1].start(Bootstrap::Alone).await;
    record_version(&mut machines[0]).await;
    record_version(&mut machines[1]).await;
    machines[0].control().change(create("jobs")).await.unwrap();

    machines[2].start(Bootstrap::Alone).await;
    record_version(&mut machines[2]).await;
    assert!(!has("early")(&*machines[2].sees("the namespace", has("jobs")).await));
    stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_before_its_store_has_the_version_continues_after_a_restart() {
    let network = TestNetwork::new();
    let mut machines = old_cluster(&network).await;
    for machine in &mut machines {
        machine.start(Bootstrap::Alone).await;
    }
    for machine in &machines {
        machine.sees("a migrated map", Map::is_migrated).await;
    }
    stop_all(&mut machines).await;

    for machine in &mut machines {
        machine.start(Bootstrap::Alone).await;
    }
    for machine in &mut machines {
        record_version(machine).await;
    }
    stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_stops_if_release_0_5_serves_at_an_older_version() {
    let network = TestNetwork::new();
    let mut machines = old_cluster(&network).await;
    machines[0].start(Bootstrap::Alone).await;

    let control = machines[0].control();
    let heartbeat = Heartbeat { protocol: 6, stored_version: 5, ..Heartbeat::default() };
    control.handle_message(machines[1].store_id, &encode(&heartbeat).unwrap());

    let why = tokio::time::timeout(Duration::from_secs(60), control.removed()).await.expect("it stops");
    assert!(why.contains("`b` runs release 0.5.0") && why.contains("--finalize"), "{why}");
    assert_eq!(control.migration_obstacle(), Some(why.as_str()));
    assert!(!control.must_migrate_store());
    machines[0].stop().await;
}

#[test]
fn the_migration_needs_a_majority_of_the_voters_and_no_node_of_an_older_version() {
    let mut map = found(&[5; 4], settings(4, None));
    map.voters = [A, B, C].into();
    let ready = Readiness::of(7, 0);
    let begins = |running: &[_]| !changes(&map, running).is_empty();

    assert!(begins(&[(A, ready), (B, ready)]));
    assert!(!begins(&[(A, ready), (D, ready)]));
    assert!(!begins(&[(A, ready), (B, ready), (D, Readiness::of(6, 5))]));
    assert!(!begins(&[(A, ready), (B, Readiness::of(6, 0))]));
    assert!(begins(&[(A, ready), (B, Readiness::of(6, 6))]));
}

#[test]
fn the_migration_completes_an_interrupted_upgrade() {
    for interrupted in [4, 5, 6] {
        let mut map = found(&[3; 3], settings(4, None));
        map.voters = [A].into();
        done(&mut map, &Change::Finalize { to: interrupted, nodes: vec![A, B, C] });

        for change in changes(&map, &[(A, Readiness::Ready)]) {
            map.apply(&change).unwrap();
        }
        assert_eq!((map.finalized, map.finalizing), (MIGRATED_VERSION, MIGRATED_VERSION));
    }
}
