//! Tests with whole control planes in one process: two directories with the same store, and nodes that all
//! change their addresses at once.

use super::test_network::{Machine, TestNetwork, peers};
use super::tests::{create, has, three};
use super::{Applied, Bootstrap, ControlError};
use std::io::ErrorKind;
use std::time::Duration;

/// Returns the startup error of a machine that must not start.
async fn refused(machine: &mut Machine) -> String {
    let error = machine.try_start(Bootstrap::Alone).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ResourceBusy);
    error.to_string()
}

async fn stop(machines: &mut [Machine]) {
    for machine in machines.iter_mut().filter(|machine| machine.runs()) {
        machine.stop().await;
    }
}

/// Regression test: a copied data directory had the store id, the log and the votes of the original, and
/// voted alongside it.
#[tokio::test(start_paused = true)]
async fn a_copied_directory_is_refused_while_the_original_is_running() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let mut copy = machines[0].copy("copy");
    let why = refused(&mut copy).await;
    assert!(why.contains("node `a`, which is in use in another directory"), "{why}");
    assert_eq!(machines[1].control().change(create("jobs")).await, Ok(Applied::Namespace(17)));
    stop(&mut machines).await;
}

/// Checks that a copied data directory does not start while the cluster has no Raft leader: the other nodes
/// cannot decide anything then, and the node with the original directory may be about to start.
#[tokio::test(start_paused = true)]
async fn without_a_leader_a_copy_waits_but_the_original_starts() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let mut copy = machines[0].copy("copy");
    stop(&mut machines).await;
    let starting = async { copy.try_start(Bootstrap::Alone).await.unwrap_err().to_string() };
    let others = async {
        // One running node of three cannot change the map, not even while the copied directory tries to
        // start.
        machines[1].start(Bootstrap::Alone).await;
        tokio::time::sleep(Duration::from_secs(12)).await;
        let changed = machines[1].control().change(create("lost")).await;
        assert!(matches!(changed, Err(ControlError::Unknown(_))), "{changed:?}");
        let began = tokio::time::Instant::now();
        machines[0].start(Bootstrap::Alone).await;
        assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
        assert!(machines[0].control().change(create("jobs")).await.is_ok());
    };
    let (why, ()) = tokio::join!(starting, others);
    assert!(why.contains("in use in another directory"), "{why}");
    stop(&mut machines).await;
}

/// A copy of a data directory that was made before the original's node was restarted is permanently outdated.
/// It must not start, even if the original is not in use.
#[tokio::test(start_paused = true)]
async fn an_outdated_copy_never_takes_part() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    machines[0].stop().await;
    let mut copy = machines[0].copy("copy");
    machines[0].start(Bootstrap::Alone).await;
    machines[0].control().change(create("jobs")).await.unwrap();
    let (store, life) = (machines[0].store_id, machines[0].boots);
    machines[1].sees("the new life", |map| map.nodes[&store].info.life.number == life).await;
    machines[0].stop().await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    let why = refused(&mut copy).await;
    assert!(why.contains("in use in another directory"), "{why}");
    stop(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn a_moved_directory_starts_and_its_original_is_then_refused() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    machines[0].stop().await;
    let mut moved = machines[0].copy("a");
    moved.port = 7001;
    moved.start(Bootstrap::Alone).await;
    moved.control().change(create("jobs")).await.unwrap();
    let (store, life) = (moved.store_id, moved.boots);
    for machine in &machines[1..] {
        machine.sees("where it is", |map| map.nodes[&store].info.peer == "a:7001").await;
        machine.sees("its life", |map| map.nodes[&store].info.life.number == life).await;
    }
    moved.stop().await;
    let why = refused(&mut machines[0]).await;
    assert!(why.contains("in use in another directory"), "{why}");
    moved.start(Bootstrap::Alone).await;
    moved.sees("what was there", has("jobs")).await;
    moved.stop().await;
    stop(&mut machines).await;
}

/// Regression test: after all nodes had moved, they could not reconnect, because each knew only the previous
/// addresses of the others.
#[tokio::test(start_paused = true)]
async fn nodes_reconnect_after_all_of_them_change_their_addresses() {
    for by_list in [true, false] {
        let network = TestNetwork::new();
        let mut machines = three(&network).await;
        stop(&mut machines).await;
        machines.iter_mut().for_each(|machine| machine.port = 8000);
        let (list, first) = (peers(&machines.iter().collect::<Vec<_>>()), machines[0].address());
        for (at, machine) in machines.iter_mut().enumerate() {
            let join = if at == 0 { Bootstrap::Alone } else { Bootstrap::Join(first.clone()) };
            machine.start(if by_list { list.clone() } else { join }).await;
        }
        for machine in &machines {
            let moved = |map: &super::Map| map.nodes.values().all(|row| row.info.peer.ends_with(":8000"));
            machine.sees("all new addresses", moved).await;
        }
        assert_eq!(machines[2].control().change(create("jobs")).await, Ok(Applied::Namespace(17)));
        stop(&mut machines).await;
    }
}
