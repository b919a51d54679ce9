//! Whole control planes of several nodes in one process.

use super::heartbeat::Report;
use super::test_network::{Machine, TestNetwork, peers};
use super::{Applied, Bootstrap, Change, ControlError, Map, NodeState};
use kvorum_catalog::Mode;
use kvorum_catalog::settings::NamespaceSettings;

pub(super) fn create(name: &str) -> Change {
    Change::CreateNamespace { name: name.into(), settings: NamespaceSettings::new(Mode::Strong) }
}

pub(super) fn has(name: &'static str) -> impl Fn(&Map) -> bool {
    move |map| map.namespace(name).is_some()
}

/// Three nodes that found a cluster together.
pub(super) async fn three(network: &TestNetwork) -> Vec<Machine> {
    three_at_version(network, crate::PROTOCOL).await
}

pub(super) async fn three_at_version(network: &TestNetwork, version: u16) -> Vec<Machine> {
    let mut machines = vec![network.machine("a", 30), network.machine("b", 10), network.machine("c", 20)];
    let list = peers(&machines.iter().collect::<Vec<_>>());
    for machine in &mut machines {
        machine.version = version;
        machine.start(list.clone()).await;
    }
    for machine in &machines {
        machine.sees("three voters", |map| map.voters.len() == 3 && map.is_founded()).await;
    }
    machines
}

/// Returns the index of the Raft leader among the machines, as the first machine sees it.
pub(super) fn leader(machines: &[Machine]) -> usize {
    let leader = machines[0].control().status().leader.expect("there is a leader");
    machines.iter().position(|machine| machine.store_id == leader).expect("one of them")
}

#[tokio::test(start_paused = true)]
async fn a_single_node_forms_a_cluster_that_survives_a_restart() {
    let network = TestNetwork::new();
    let mut a = network.machine("a", 1);
    a.start(Bootstrap::Alone).await;
    let map = a.sees("a map", Map::is_founded).await;
    assert_eq!((map.nodes.len(), map.namespaces.len(), map.groups.len()), (1, 17, 16));
    assert_eq!(a.control().change(create("jobs")).await, Ok(Applied::Namespace(17)));
    let again = a.control().change(create("jobs")).await;
    assert!(matches!(again, Err(ControlError::Refused(_))), "{again:?}");
    a.stop().await;
    a.start(Bootstrap::Alone).await;
    let after = a.sees("the namespace", has("jobs")).await;
    assert_eq!(after.cluster, map.cluster);
    a.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_of_three_survives_the_loss_of_its_leader() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let first = leader(&machines);
    let follower = (first + 1) % 3;
    assert_eq!(machines[follower].control().change(create("jobs")).await, Ok(Applied::Namespace(17)));
    for machine in &machines {
        machine.sees("what was changed at a follower", has("jobs")).await;
    }
    machines[first].stop().await;
    let done = machines[follower].control().change(create("users")).await;
    assert_eq!(done, Ok(Applied::Namespace(18)), "another one leads by now");
    machines[first].start(Bootstrap::Alone).await;
    machines[first].sees("what it missed", has("users")).await;
    for machine in &mut machines {
        machine.stop().await;
    }
    for machine in &mut machines {
        machine.start(Bootstrap::Alone).await;
    }
    for machine in &machines {
        machine.sees("what was there", has("users")).await;
    }
    assert_eq!(machines[2].control().change(create("more")).await, Ok(Applied::Namespace(19)));
    for machine in &mut machines {
        machine.stop().await;
    }
}

/// Regression test: the entries of available namespaces got new replicas, which waited for the absent node.
#[tokio::test(start_paused = true)]
async fn a_new_zone_enters_the_map_only_while_all_nodes_run() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    crate::repair_tests::stop_all(&mut machines).await;

    machines[0].zone = "east";
    machines[0].port += 1;
    for machine in &mut machines[..2] {
        machine.start(Bootstrap::Alone).await;
    }
    let store = machines[0].store_id;
    let address = machines[0].address();
    let moved = machines[0].sees("the new address", |map| map.nodes[&store].info.peer == address).await;
    assert_eq!(moved.nodes[&store].info.zone, "");

    machines[2].start(Bootstrap::Alone).await;
    machines[0].sees("the zone", |map| map.nodes[&store].info.zone == "east").await;
    crate::repair_tests::stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn only_the_majority_side_of_a_partition_can_change_the_map() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let alone = leader(&machines);
    let (b, c) = ((alone + 1) % 3, (alone + 2) % 3);
    network.set_cut(&machines[alone], &[&machines[b], &machines[c]], true);
    let cut_off = machines[alone].control().change(create("lost")).await;
    assert!(matches!(cut_off, Err(ControlError::Unknown(_))), "{cut_off:?}");
    machines[b].control().change(create("jobs")).await.unwrap();
    network.set_cut(&machines[alone], &[&machines[b], &machines[c]], false);
    let map = machines[alone].sees("what the others did", has("jobs")).await;
    assert_eq!(map.namespace("lost"), None, "what had no majority is taken back");
    for machine in &mut machines {
        machine.stop().await;
    }
}

/// Regression test: openraft never answered a change whose entry a snapshot replaced. The node waited for that answer, and
/// changed no voters when it led again.
#[tokio::test(start_paused = true)]
async fn a_membership_change_ends_if_its_leader_is_deposed_and_gets_a_snapshot() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let mut deposed = machines.remove(leader(&machines));

    network.set_cut(&deposed, &[&machines[0], &machines[1]], true);
    let step = crate::voters::VoterStep::Forget(kvorum_sync::StoreId(99));
    let change = tokio::spawn(deposed.control().0.clone().change_voters(step));

    // After this many entries the follower has purged its log, so as the next leader it can only send a snapshot.
    for _ in 0..1100 {
        drop(machines[0].control().change(create("filler")).await);
    }
    machines.remove(leader(&machines)).stop().await;

    network.set_cut(&deposed, &[&machines[0]], false);
    deposed.sees("what the others did", has("filler")).await;
    crate::repair_tests::until("the change ends", || change.is_finished()).await;

    deposed.stop().await;
    machines[0].stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_joins_and_replaces_its_old_store_after_a_wipe() {
    let network = TestNetwork::new();
    let (mut a, mut b) = (network.machine("a", 1), network.machine("b", 2));
    a.start(Bootstrap::Alone).await;
    b.start(Bootstrap::Join(a.address())).await;
    a.sees("a second node", |map| map.nodes.len() == 2).await;
    b.stop().await;
    let before = b.store_id;
    b.wipe(3);
    b.start(Bootstrap::Join(a.address())).await;
    let new = b.store_id;
    let map = a.sees("the new store", |map| map.nodes.contains_key(&new)).await;
    assert_eq!((map.state(before), map.state(new)), (NodeState::Left, NodeState::Up));
    b.sees("its own row", |map| map.nodes.contains_key(&new)).await;
    b.stop().await;
    a.stop().await;
}

/// Regression test: the members in an early part of the log displaced the leader, which had replaced one of them.
#[tokio::test(start_paused = true)]
async fn a_joining_node_keeps_the_peers_of_its_admission_while_it_replays_the_log() {
    let network = TestNetwork::new();
    let (mut a, mut b) = (network.machine("a", 1), network.machine("b", 2));
    a.start(Bootstrap::Alone).await;
    network.set_only(Some("Join"));
    b.start(Bootstrap::Join(a.address())).await;
    let joining = &b.control().0;
    crate::repair_tests::until("it is admitted", || joining.arrival.lock().joined.is_some()).await;
    joining.know(&[(kvorum_sync::StoreId(9), a.address())]);
    assert!(joining.links.is_up(a.store_id) && joining.accepts_calls_from(a.store_id));
    b.stop().await;
    a.stop().await;
}

/// Regression test: a call had to be answered within one heartbeat interval, so the log never reached such a node.
#[tokio::test(start_paused = true)]
async fn a_node_joins_over_a_long_or_a_narrow_link() {
    for (round_trip_ms, bytes_per_second) in [(300, u32::MAX), (0, 30_000)] {
        let network = TestNetwork::new();
        network.set_links(std::time::Duration::from_millis(round_trip_ms), bytes_per_second);
        let (mut a, mut b) = (network.machine("a", 1), network.machine("b", 2));
        a.start(Bootstrap::Alone).await;
        a.sees("itself", |map| map.nodes.len() == 1).await;
        for number in 0..20 {
            a.control().change(create(&format!("namespace-{number}"))).await.unwrap();
        }
        b.start(Bootstrap::Join(a.address())).await;
        b.sees("itself", |map| map.nodes.len() == 2).await;
        b.stop().await;
        a.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_is_reusable_at_another_address_only_after_a_long_silence() {
    let network = TestNetwork::new();
    let (mut a, mut b, mut twin) =
        (network.machine("a", 1), network.machine("b", 2), network.machine("twin", 3));
    a.start(Bootstrap::Alone).await;
    b.start(Bootstrap::Join(a.address())).await;
    a.sees("a second node", |map| map.nodes.len() == 2).await;
    b.sees("itself", |map| map.nodes.len() == 2).await;
    twin.called = Some("b");
    twin.start(Bootstrap::Join(a.address())).await;
    let seconds = std::time::Duration::from_secs;
    tokio::time::sleep(seconds(8)).await;
    // Cut `b` off for long enough to be considered dead. The other node that claims its name must still not
    // replace it.
    network.set_cut(&b, &[&a], true);
    tokio::time::sleep(seconds(3)).await;
    network.set_cut(&b, &[&a], false);
    tokio::time::sleep(seconds(8)).await;
    let map = a.control().map();
    assert!(!map.nodes.contains_key(&twin.store_id) && map.state(b.store_id) == NodeState::Up, "{map:?}");
    b.stop().await;
    tokio::time::sleep(seconds(20)).await;
    assert!(!a.control().map().nodes.contains_key(&twin.store_id), "it may be started again yet");
    twin.stop().await;
    twin.replaces = true;
    twin.start(Bootstrap::Join(a.address())).await;
    let (new, old) = (twin.store_id, b.store_id);
    let map = twin.sees("itself", |map| map.nodes.contains_key(&new)).await;
    assert_eq!(map.state(old), NodeState::Left);
    twin.stop().await;
    a.stop().await;
}

/// Simulates the reports of a machine's replicas: nominated replicas lead, and learners catch up,
/// immediately.
fn lead(machine: &Machine) {
    let control = machine.control();
    for (shard, row) in &control.map().groups {
        let Some((epoch, manager)) = row.manager().filter(|(_, manager)| *manager == machine.store_id) else {
            continue;
        };
        assert_eq!(manager, machine.store_id);
        control.report(&Report::Led { shard: *shard, epoch });
        for store in row.learners.as_slice() {
            control.report(&Report::LearnerReady { shard: *shard, epoch, store: *store });
        }
    }
}

/// Simulates the replicas of all machines until the map of the first one satisfies `wanted`.
pub(super) async fn work_until(machines: &[Machine], what: &str, wanted: impl Fn(&Map) -> bool) {
    let working = async {
        let mut looks = tokio::time::interval(std::time::Duration::from_millis(50));
        loop {
            looks.tick().await;
            machines.iter().filter(|machine| machine.runs()).for_each(lead);
        }
    };
    let first = machines.iter().find(|machine| machine.runs()).expect("one of them runs");
    tokio::select! {
        () = working => {}
        _ = first.sees(what, wanted) => {}
    }
}

pub(super) fn all_led(copies: usize) -> impl Fn(&Map) -> bool {
    move |map| {
        let done = |row: &super::map::GroupRow| row.is_led() && row.members().as_slice().len() == copies;
        !map.groups.is_empty() && map.groups.values().all(done)
    }
}

#[tokio::test(start_paused = true)]
async fn joining_nodes_add_replicas_and_voters_and_a_dead_leaders_shards_move() {
    let network = TestNetwork::new();
    let mut machines = vec![network.machine("a", 1), network.machine("b", 2), network.machine("c", 3)];
    machines[0].start(Bootstrap::Alone).await;
    work_until(&machines, "its shards led", all_led(1)).await;
    let address = machines[0].address();
    for machine in &mut machines[1..] {
        machine.start(Bootstrap::Join(address.clone())).await;
    }
    work_until(&machines, "three copies and three voters", |map| all_led(3)(map) && map.voters.len() == 3)
        .await;
    let [a, b, c] = [machines[0].store_id, machines[1].store_id, machines[2].store_id];
    let spread = |map: &Map| [a, b, c].iter().all(|store| map.managed()[store] >= 5);
    work_until(&machines, "the leaders spread", spread).await;
    // Stopping the control plane's leader also stops the shard leaders on that node.
    let dead = leader(&machines);
    let gone = machines[dead].store_id;
    machines[dead].stop().await;
    let moved = |map: &Map| all_led(3)(map) && map.managed()[&gone] == 0;
    work_until(&machines, "all shards led by the others", moved).await;
    for machine in machines.iter_mut().filter(|machine| machine.runs()) {
        machine.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_with_a_new_disk_founds_no_second_cluster() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let list = peers(&machines.iter().collect::<Vec<_>>());
    let cluster = machines[0].control().map().cluster;
    let before = machines[1].store_id;
    machines[1].stop().await;
    // Use the lowest store id: if all nodes were new, this one would found the cluster.
    machines[1].wipe(5);
    machines[1].start(list).await;
    let new = machines[1].store_id;
    let map = machines[1].sees("the old cluster", |map| map.nodes.contains_key(&new)).await;
    assert_eq!((map.cluster, map.state(before)), (cluster, NodeState::Left));
    for machine in &mut machines {
        machine.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_missing_from_the_peer_list_reports_it() {
    let network = TestNetwork::new();
    let (mut a, b) = (network.machine("a", 1), network.machine("b", 2));
    a.start(peers(&[&b])).await;
    let mut trouble = a.control().trouble();
    let told = trouble.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    assert!(told.contains("does not name this node"), "{told}");
    assert!(!a.control().is_alive(b.store_id) && a.control().is_alive(a.store_id));
    a.stop().await;
}

/// Regression test: a node whose openraft had stopped no longer knew the Raft leader. Its `NAMESPACE`
/// commands, and joins through it, timed out although the other nodes were healthy.
#[tokio::test(start_paused = true)]
async fn a_node_whose_openraft_has_stopped_gets_changes_to_the_leader() {
    for led in [false, true] {
        let network = TestNetwork::new();
        let mut machines = three(&network).await;
        let leader = leader(&machines);
        let stopped = if led { leader } else { (leader + 1) % 3 };
        // Stop openraft permanently, as a failed write does. The node continues to send and receive
        // heartbeats.
        machines[stopped].control().0.raft.shutdown().await.unwrap();
        let done = machines[stopped].control().change(create("jobs")).await;
        assert_eq!(done, Ok(Applied::Namespace(17)), "it led before: {led}");
        for at in (0..3).filter(|at| *at != stopped) {
            machines[at].sees("what was changed", has("jobs")).await;
        }
        for machine in &mut machines {
            machine.stop().await;
        }
    }
}

/// Regression test: openraft stops permanently at a failed write, which closed the map channel. That ended
/// the thread that ticks the shards, and a node with a failed disk kept leading them.
#[tokio::test(start_paused = true)]
async fn watchers_of_the_map_continue_though_openraft_has_stopped() {
    let network = TestNetwork::new();
    let mut a = network.machine("a", 1);
    a.start(Bootstrap::Alone).await;
    let is_registered = |map: &Map| map.nodes.values().any(|row| row.info.life.number != 0);
    a.sees("a map with its start", is_registered).await;
    let mut maps = a.control().changes();
    maps.mark_unchanged();
    // Stop openraft permanently, as a failed write does.
    a.control().0.raft.shutdown().await.unwrap();
    let told = tokio::time::timeout(std::time::Duration::from_secs(5), maps.changed()).await;
    assert!(told.is_err(), "the last map holds, and no node is removed");
    assert_eq!(a.control().status().leader, None, "it knows of none");
    a.stop().await;
    assert!(maps.changed().await.is_err(), "now it is over");
}
