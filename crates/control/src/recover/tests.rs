use crate::map::{Map, NodeState};
use crate::repair_tests::{stop_all, until};
use crate::test_network::{Machine, TestNetwork, peers};
use crate::tests::{all_led, create, has, leader, work_until};
use crate::voters::VoterStep;
use crate::{ControlError, Recovery, Report};
use kvorum_sync::Ask;
use std::collections::BTreeSet;
use std::time::Duration;

async fn cluster(network: &TestNetwork, nodes: usize) -> Vec<Machine> {
    let names = ["a", "b", "c", "d", "e"].into_iter().zip(1..).take(nodes);
    let mut machines: Vec<Machine> = names.map(|(name, store)| network.machine(name, store)).collect();
    let list = peers(&machines.iter().collect::<Vec<_>>());
    for machine in &mut machines {
        machine.start(list.clone()).await;
    }
    work_until(&machines, "three copies", |map| all_led(3)(map) && map.voters.len() == nodes).await;
    machines
}

/// Stops the nodes from index `first_lost` on, and runs the recovery on the first node.
async fn lose_and_recover(machines: &mut [Machine], first_lost: usize) -> Recovery {
    stop_all(&mut machines[first_lost..]).await;
    let lost: Vec<String> = machines[first_lost..].iter().map(|machine| machine.name.to_owned()).collect();
    let control = machines[0].control();
    until("the nodes count as lost", || control.plan_recovery(&lost).is_ok()).await;
    let planned = control.plan_recovery(&lost).unwrap();
    assert!(
        control.map().nodes.values().all(|row| row.state != NodeState::Left),
        "a dry run changes nothing"
    );
    assert_eq!(control.recover(&lost).await.unwrap(), planned);
    assert_eq!(control.recover(&lost).await.map(|again| again.notes), Ok(Vec::new()));
    let survivors: Vec<_> = machines[..first_lost].iter().map(|machine| machine.store_id).collect();
    let is_whole = |map: &Map| {
        let members = map.groups.values().flat_map(|row| row.all_replicas());
        all_led(first_lost.min(3))(map)
            && members.chain(map.voters.iter().copied()).all(|store| survivors.contains(&store))
    };
    work_until(machines, "the survivors hold everything", is_whole).await;
    machines[0].control().change(create("after")).await.unwrap();
    planned
}

#[tokio::test(start_paused = true)]
async fn the_survivors_continue_after_any_number_of_nodes_was_lost() {
    for (nodes, survivors) in [(3, 1), (5, 3), (5, 2), (5, 1)] {
        let network = TestNetwork::new();
        let mut machines = cluster(&network, nodes).await;
        let before = machines[0].control().map();
        let copies = |count| {
            let surviving = |row: &&crate::GroupRow| {
                row.members().as_slice().iter().filter(|store| store.0 <= survivors as u64).count() == count
            };
            before.groups.values().filter(surviving).count()
        };
        let recovery = lose_and_recover(&mut machines, survivors).await;
        assert_eq!(recovery.control_plane, survivors <= nodes / 2);
        assert_eq!((recovery.shards_recovered, recovery.shards_lost), (copies(1), copies(0)));
        stop_all(&mut machines).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_survivor_with_the_newest_log_takes_over() {
    let network = TestNetwork::new();
    let mut machines = cluster(&network, 5).await;
    machines[0].stop().await;
    machines[1].control().change(create("jobs")).await.unwrap();
    machines[1].sees("its change", has("jobs")).await;
    stop_all(&mut machines).await;
    for machine in &mut machines[..2] {
        machine.start(crate::Bootstrap::Alone).await;
    }
    lose_and_recover(&mut machines, 2).await;
    assert!(has("jobs")(&machines[0].control().map()));
    stop_all(&mut machines).await;
}

/// Regression test: if their logs were equal, each survivor made itself the only voter, and they diverged. A recovery
/// that began a little later could also take over from the new leader.
#[tokio::test(start_paused = true)]
async fn two_survivors_may_run_the_recovery_at_the_same_time() {
    for (early, delay_ms) in [(0, 0), (1, 0), (0, 5), (1, 5), (0, 500), (1, 500)] {
        let network = TestNetwork::new();
        let mut machines = cluster(&network, 5).await;
        stop_all(&mut machines[2..]).await;
        let lost = ["c", "d", "e"].map(str::to_owned);
        let controls = [machines[early].control(), machines[1 - early].control()];
        let can_recover = || controls.iter().all(|control| control.plan_recovery(&lost).is_ok());
        until("the nodes count as lost", can_recover).await;

        let later = async {
            // The time is simulated. The delay selects the step of the first recovery at which the second one begins.
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            controls[1].recover(&lost).await
        };
        let (first, second) = tokio::join!(controls[0].recover(&lost), later);
        assert!(first.is_ok() || second.is_ok(), "{first:?}, {second:?}");

        work_until(&machines, "the survivors hold everything", all_led(2)).await;
        controls[0].change(create("after")).await.unwrap();
        for survivor in &machines[..2] {
            survivor.sees("the change after the recovery", has("after")).await;
            assert!(!survivor.control().is_diverged());
        }
        stop_all(&mut machines).await;
    }
}

/// A recovery that has read the logs while another one took over can choose a follower of the new leader.
#[tokio::test(start_paused = true)]
async fn a_late_request_to_take_over_changes_nothing() {
    let network = TestNetwork::new();
    let mut machines = cluster(&network, 5).await;
    let before = machines[0].control().map();
    lose_and_recover(&mut machines, 2).await;

    let survivors = BTreeSet::from([machines[0].store_id, machines[1].store_id]);
    for survivor in &machines[..2] {
        survivor.sees("the change after the recovery", has("after")).await;
        let inner = &survivor.control().0;
        let (term, _) = inner.last_entry();
        let newest = Some(Box::new(Map::clone(&before)));
        inner.take_over(term + 100, newest, Some(&survivors)).await.unwrap();
        assert_eq!(inner.log.last_id().map(|last| last.leader_id.term), Some(term));
    }
    stop_all(&mut machines).await;
}

/// Creates the namespace `jobs` while the log reaches none of the first `survivors` nodes. Of these, only `fetcher`
/// runs, and fetches the map. Then stops all nodes, and starts the survivors again.
async fn with_fetched_map(
    network: &TestNetwork,
    nodes: usize,
    survivors: usize,
    fetcher: usize,
) -> Vec<Machine> {
    let mut machines = cluster(network, nodes).await;
    let first = leader(&machines);
    machines.swap(survivors, first);
    for survivor in &machines[..survivors] {
        network.set_cut(survivor, &[&machines[survivors]], true);
    }

    for other in (0..survivors).filter(|other| *other != fetcher) {
        machines[other].stop().await;
    }
    machines[survivors].control().change(create("jobs")).await.unwrap();
    machines[fetcher].sees("the fetched map", has("jobs")).await;

    stop_all(&mut machines).await;
    for survivor in &mut machines[..survivors] {
        survivor.start(crate::Bootstrap::Alone).await;
    }
    machines
}

/// Regression test: the restarted node returned to the map of its log, although its store had followed the newer one.
/// That brought back dropped namespaces without their data, and gave the ids of others to new ones.
#[tokio::test(start_paused = true)]
async fn a_fetched_map_survives_a_restart_and_a_recovery() {
    let network = TestNetwork::new();
    let mut machines = with_fetched_map(&network, 3, 1, 0).await;
    assert!(has("jobs")(&machines[0].control().map()));

    lose_and_recover(&mut machines, 1).await;
    machines[0].stop().await;
    machines[0].start(crate::Bootstrap::Alone).await;
    let map = machines[0].sees("the change after the recovery", has("after")).await;
    assert!(has("jobs")(&map));
    stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn a_recovery_continues_from_the_map_that_any_survivor_has_fetched() {
    for fetcher in 0..2 {
        let network = TestNetwork::new();
        let mut machines = with_fetched_map(&network, 5, 2, fetcher).await;
        lose_and_recover(&mut machines, 2).await;

        for survivor in &machines[..2] {
            let map = survivor.sees("the change after the recovery", has("after")).await;
            assert!(has("jobs")(&map));
        }
        stop_all(&mut machines).await;
    }
}

/// Regression test: the survivors were a majority of the voters in this node's log, so it waited for an election.
#[tokio::test(start_paused = true)]
async fn a_survivor_that_has_missed_a_change_of_voters_can_run_the_recovery() {
    let network = TestNetwork::new();
    let mut machines = cluster(&network, 3).await;
    let first = leader(&machines);
    machines.swap(2, first);
    let mut fourth = network.machine("d", 4);
    fourth.start(crate::Bootstrap::Join(machines[2].address())).await;
    machines.push(fourth);
    machines[0].sees("the fourth node", |map| map.nodes.len() == 4).await;

    machines[0].stop().await;
    let absent = machines[0].store_id;
    let has_lost_vote = |map: &Map| !map.voters.contains(&absent) && map.voters.len() == 3;
    machines[1].sees("the new voters", has_lost_vote).await;
    stop_all(&mut machines[2..]).await;

    machines[0].start(crate::Bootstrap::Alone).await;
    machines[0].sees("the fetched map", has_lost_vote).await;
    assert!(lose_and_recover(&mut machines, 2).await.control_plane);
    stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn every_node_must_be_running_or_named_as_lost() {
    let network = TestNetwork::new();
    let mut machines = cluster(&network, 3).await;
    machines[2].stop().await;
    let control = machines[0].control();
    until("c counts as lost", || control.plan_recovery(&["c".to_owned()]).is_ok()).await;
    for (lost, reason) in
        [(&["b", "c"][..], "but running"), (&[], "not named as lost: c"), (&["x"], "no node `x`")]
    {
        let lost: Vec<String> = lost.iter().map(|name| (*name).to_owned()).collect();
        let refused = control.recover(&lost).await;
        assert!(matches!(&refused, Err(ControlError::Refused(why)) if why.contains(reason)), "{refused:?}");
    }
    stop_all(&mut machines).await;
}

/// Starts three nodes, of which the first leads the control plane and can no longer reach the others.
async fn with_isolated_leader(network: &TestNetwork) -> Vec<Machine> {
    let mut machines = cluster(network, 3).await;
    let first = leader(&machines);
    machines.swap(0, first);
    network.set_mute(&machines[0], &[&machines[1], &machines[2]], true);
    machines
}

/// Regression test: the planner chose the voters from the heartbeats that it had seen before its proposal. If
/// only the recovery let that proposal finish, the lost nodes became voters again and nothing was committed.
#[tokio::test(start_paused = true)]
async fn a_planning_round_that_outlasts_the_majority_gives_the_lost_nodes_no_vote() {
    let network = TestNetwork::new();
    let mut machines = with_isolated_leader(&network).await;
    let control = machines[0].control();
    let before = control.0.log.last_id();
    for (shard, row) in &control.map().groups {
        let above = row.register.epoch();
        control.report(&Report::Wants { shard: *shard, above, why: Ask::DivergentDigest });
    }
    until("the planner has proposed a change", || control.0.log.last_id() > before).await;
    lose_and_recover(&mut machines, 1).await;
    stop_all(&mut machines).await;
}

/// Regression test: the recovery committed the first step of a change of voters, whose second step then
/// made a lost node a voter again.
#[tokio::test(start_paused = true)]
async fn a_change_of_voters_does_not_continue_after_a_recovery() {
    let network = TestNetwork::new();
    let mut machines = with_isolated_leader(&network).await;
    let step = VoterStep::Vote([machines[0].store_id, machines[1].store_id].into());
    tokio::spawn(machines[0].control().0.clone().change_voters(step));
    lose_and_recover(&mut machines, 1).await;
    stop_all(&mut machines).await;
}

/// The entries that the isolated leader could not commit lead to a map with a higher version than the fetched one.
#[tokio::test(start_paused = true)]
async fn a_fetched_map_prevails_over_entries_that_were_never_committed() {
    let network = TestNetwork::new();
    let mut machines = with_isolated_leader(&network).await;
    network.set_cut(&machines[0], &[&machines[1], &machines[2]], true);
    for number in 0..8 {
        let control = machines[0].control().clone();
        let before = control.0.log.last_id();
        let proposal = tokio::spawn(async move { control.change(create(&format!("void{number}"))).await });
        until("the entry is in the log", || machines[0].control().0.log.last_id() > before).await;
        proposal.abort();
    }

    machines[1].control().change(create("jobs")).await.unwrap();
    let fetched = machines[1].sees("its change", has("jobs")).await;
    machines[0].control().0.store_and_publish(fetched).await;
    lose_and_recover(&mut machines, 1).await;

    let map = machines[0].control().map();
    assert!(has("jobs")(&map) && !has("void0")(&map));
    stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn a_recovery_keeps_the_entries_that_follow_the_newest_map() {
    let network = TestNetwork::new();
    let mut machines = with_isolated_leader(&network).await;
    let control = machines[0].control().clone();
    let before = control.0.log.last_id();
    let proposal = tokio::spawn(async move { control.change(create("pending")).await });
    until("the entry is in the log", || machines[0].control().0.log.last_id() > before).await;
    proposal.abort();

    lose_and_recover(&mut machines, 1).await;
    assert!(has("pending")(&machines[0].control().map()));
    stop_all(&mut machines).await;
}
