//! Linearizable reads of the map.

use crate::repair_tests::stop_all;
use crate::test_network::TestNetwork;
use crate::tests::{create, has, leader, three};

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
