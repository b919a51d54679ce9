//! Linearizable reads of the map.

use crate::repair_tests::stop_all;
use crate::test_network::TestNetwork;
use crate::tests::{create, has, leader, three};
use crate::{Bootstrap, Change, NodeState};

#[tokio::test(start_paused = true)]
async fn a_node_that_the_log_does_not_reach_reads_the_current_map_through_another() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let first = leader(&machines);
    let (cut_off, third) = (&machines[(first + 1) % 3], &machines[(first + 2) % 3]);
    network.set_cut(cut_off, &[&machines[first]], true);
    third.control().change(create("jobs")).await.unwrap();
    assert!(!has("jobs")(&cut_off.control().map()));
    assert!(has("jobs")(&cut_off.control().current_map().await.unwrap()));
    stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_does_not_pass_its_map_off_as_current() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let first = leader(&machines);
    let others = [&machines[(first + 1) % 3], &machines[(first + 2) % 3]];
    network.set_cut(&machines[first], &others, true);
    others[0].control().change(create("jobs")).await.unwrap();
    assert!(machines[first].control().current_map().await.is_err());
    network.set_cut(&machines[first], &others, false);
    assert!(has("jobs")(&machines[first].control().current_map().await.unwrap()));
    stop_all(&mut machines).await;
}

/// Regression test: each confirmation reached the followers as a heartbeat, so they never elected a successor.
#[tokio::test(start_paused = true)]
async fn a_leader_gives_up_its_vote_although_the_map_is_read_all_the_time() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let (first, mut fourth) = (leader(&machines), network.machine("d", 4));
    fourth.start(Bootstrap::Join(machines[first].address())).await;
    fourth.sees("its own row", |map| map.nodes.len() == 4).await;
    let (store, control) = (machines[first].store_id, fourth.control());
    control.change(Change::SetNode { store, from: NodeState::Up, to: NodeState::Draining }).await.unwrap();
    let reads = async {
        let mut ticks = tokio::time::interval(std::time::Duration::from_millis(100));
        loop {
            ticks.tick().await;
            control.current_map().await.unwrap();
        }
    };
    tokio::select! {
        _ = fourth.sees("other voters", |map| !map.voters.contains(&store)) => {}
        () = reads => {}
    }
    fourth.stop().await;
    stop_all(&mut machines).await;
}

/// Regression test: the error, which clients see, contained Raft's description of all its members.
#[tokio::test(start_paused = true)]
async fn a_leader_without_a_majority_gives_a_short_reason() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let first = leader(&machines);
    let others = [&machines[(first + 1) % 3], &machines[(first + 2) % 3]];
    network.set_cut(&machines[first], &others, true);

    let reason = machines[first].control().0.confirm_map(None).await.unwrap_err();
    assert_eq!(reason, "no majority of the voters has confirmed the leader");
    stop_all(&mut machines).await;
}
