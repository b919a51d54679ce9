//! Control planes that must recover from absences, interruptions, broken links and rolled-back disks.

use super::change::Change;
use super::map::NodeState;
use super::test_network::{Machine, TestNetwork};
use super::tests::{create, has, leader, three};
use super::{Bootstrap, RolledBack};
use openraft::async_runtime::WatchReceiver;
use std::collections::BTreeSet;
use std::time::Duration;

/// Waits, in the paused time of the test, until a condition holds.
pub(super) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let mut ticks = tokio::time::interval(Duration::from_millis(50));
    for _ in 0..2400 {
        ticks.tick().await;
        if condition() {
            return;
        }
    }
    panic!("not within two minutes: {what}");
}

/// Restarts a node, and waits until the map has registered the new run of its process.
async fn start_again(machine: &mut Machine) {
    machine.start(Bootstrap::Alone).await;
    let (store, boots) = (machine.store_id, machine.boots);
    let is_registered = |row: &super::NodeRow| u64::from(row.info.epoch.get()) == boots;
    machine.sees("its start", |map| map.nodes.get(&store).is_some_and(is_registered)).await;
}

pub(super) async fn stop_all(machines: &mut [Machine]) {
    for machine in machines.iter_mut().filter(|machine| machine.runs()) {
        machine.stop().await;
    }
}

/// Regression test: the node refused the calls of a leader that its old map did not contain.
#[tokio::test(start_paused = true)]
async fn a_node_that_was_away_follows_a_leader_that_joined_meanwhile() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    machines[2].stop().await;
    let mut new = network.machine("d", 40);
    new.start(Bootstrap::Join(machines[0].address())).await;
    let store = new.store_id;
    new.sees("its vote", |map| map.voters.len() == 3 && map.voters.contains(&store)).await;
    while new.control().status().leader != Some(store) {
        new.control().0.raft.trigger().elect(false).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    machines[2].start(Bootstrap::Alone).await;
    until("the log reaches it", || machines[2].control().status().leader == Some(store)).await;
    machines[2].control().change(create("jobs")).await.unwrap();
    machines.push(new);
    stop_all(&mut machines).await;
}

/// Regression test: a change of voters stayed in its joint configuration after a leader change, because only
/// the leader that had begun it ever finished it.
#[tokio::test(start_paused = true)]
async fn a_new_leader_leaves_a_joint_configuration() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let first = leader(&machines);
    let others: Vec<&Machine> =
        machines.iter().filter(|other| other.store_id != machines[first].store_id).collect();
    let is_joint = |machine: &Machine| {
        machine
            .control()
            .0
            .raft
            .metrics()
            .borrow_watched()
            .membership_config
            .membership()
            .get_joint_config()
            .len()
            > 1
    };
    // Dropping the call after its first step simulates a crash of the leader.
    network.set_cut(&machines[first], &others, true);
    let alone = BTreeSet::from([machines[first].store_id.0]);
    let change = machines[first].control().0.raft.change_membership(alone, true);
    assert!(tokio::time::timeout(Duration::from_millis(20), change).await.is_err());
    assert!(is_joint(&machines[first]));
    network.set_cut(&machines[first], &others, false);
    machines[first].control().change(create("jobs")).await.unwrap();
    until("no joint configuration", || !machines.iter().any(is_joint)).await;
    stop_all(&mut machines).await;
}

/// Regression test: a peer's stale map named a run of the node so old that the node's directory had forgotten
/// it, so the node considered itself a superseded copy.
#[tokio::test(start_paused = true)]
async fn a_stale_map_does_not_reject_a_node_that_has_restarted_often() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let b = machines[1].store_id;
    machines[2].sees("the first start of b", |map| map.nodes[&b].info.life.number != 0).await;
    machines[2].stop().await;
    for _ in 0..67 {
        machines[1].stop().await;
        start_again(&mut machines[1]).await;
    }
    stop_all(&mut machines).await;
    machines[2].start(Bootstrap::Alone).await;
    start_again(&mut machines[1]).await;
    stop_all(&mut machines).await;
}

/// Regression test: a node kept its old map, and so its old users, for as long as its link to the Raft leader
/// was down.
#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_reach_the_leader_gets_and_makes_changes_through_another() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let first = leader(&machines);
    let (cut_off, third) = (&machines[(first + 1) % 3], &machines[(first + 2) % 3]);
    network.set_cut(cut_off, &[&machines[first]], true);
    third.control().change(create("jobs")).await.unwrap();
    cut_off.sees("the change", has("jobs")).await;
    cut_off.control().change(create("more")).await.unwrap();
    until("all report the link", || {
        machines.iter().all(|one| one.control().health().broken_links.len() == 1)
    })
    .await;
    assert!(cut_off.control().reaches_majority());
    network.set_cut(cut_off, &[third], true);
    until("it is isolated", || !cut_off.control().reaches_majority()).await;
    stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_was_rolled_back_is_refused_by_a_node_that_has_seen_it_later() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    start_again_after_stop(&mut machines[2]).await;
    let snapshot = machines[2].copy("snapshot");
    machines[0].control().change(create("jobs")).await.unwrap();
    machines[2].sees("the change", has("jobs")).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    machines[2].stop().await;
    machines[2].roll_back(&snapshot);
    let refused = machines[2].try_start(Bootstrap::Alone).await.unwrap_err();
    assert!(refused.get_ref().is_some_and(|error| error.is::<RolledBack>()), "{refused}");
    stop_all(&mut machines).await;
}

async fn start_again_after_stop(machine: &mut Machine) {
    machine.stop().await;
    start_again(machine).await;
}

/// Regression test: a rolled-back leader resumes its term and reuses log ids, so the returning node saw no
/// difference. And a returning node that had been the leader made the majority consider itself diverged.
#[tokio::test(start_paused = true)]
async fn only_the_returning_node_diverges_whichever_node_was_the_leader() {
    for offset in 0..3 {
        let network = TestNetwork::new();
        let mut machines = three(&network).await;
        let [rolled_back, stale, witness] = [0, 1, 2].map(|role| (leader(&machines) + offset + role) % 3);
        start_again_after_stop(&mut machines[rolled_back]).await;
        let snapshot = machines[rolled_back].copy("snapshot");
        machines[stale].stop().await;
        machines[witness].control().change(create("forgotten")).await.unwrap();
        machines[witness].sees("its change", has("forgotten")).await;
        stop_all(&mut machines).await;
        machines[rolled_back].roll_back(&snapshot);
        machines[stale].start(Bootstrap::Alone).await;
        machines[rolled_back].start(Bootstrap::Alone).await;
        machines[stale].control().change(create("other")).await.unwrap();
        for node in [rolled_back, stale] {
            machines[node].sees("the other change", has("other")).await;
        }

        machines[witness].start(Bootstrap::Alone).await;
        until("it notices", || machines[witness].control().is_diverged()).await;
        // The time is simulated. It gives the calls of a former leader the chance to arrive.
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(![rolled_back, stale].iter().any(|node| machines[*node].control().is_diverged()));
        machines[stale].control().change(create("later")).await.unwrap();
        assert!(has("forgotten")(&machines[witness].control().map()));
        stop_all(&mut machines).await;
    }
}

/// Creates two histories. One node has `forgotten_count` namespaces, including `forgotten`, and keeps running while it
/// is cut off. The other two have lost them in a rollback, and have created four others, including `one`. Returns the
/// positions of the node that is cut off, of the majority's leader, and of its follower.
async fn fork_history(network: &TestNetwork, machines: &mut [Machine], forgotten_count: usize) -> [usize; 3] {
    let witness = (leader(machines) + 2) % 3;
    fork_history_at(network, machines, witness, forgotten_count).await
}

/// Like [`fork_history`], but the caller chooses the node that is cut off: `witness` is its index in `machines`.
async fn fork_history_at(
    network: &TestNetwork,
    machines: &mut [Machine],
    witness: usize,
    forgotten_count: usize,
) -> [usize; 3] {
    let rolled_back = (witness + 1) % 3;
    let stale = (witness + 2) % 3;
    machines[stale].stop().await;
    let snapshot = machines[rolled_back].copy("snapshot");
    for number in 1..forgotten_count {
        machines[witness].control().change(create(&format!("forgotten{number}"))).await.unwrap();
    }
    machines[witness].control().change(create("forgotten")).await.unwrap();
    machines[witness].sees("its change", has("forgotten")).await;

    network.set_cut(&machines[witness], &[&machines[rolled_back], &machines[stale]], true);
    machines[rolled_back].stop().await;
    machines[rolled_back].roll_back(&snapshot);
    machines[rolled_back].start(Bootstrap::Alone).await;
    machines[stale].start(Bootstrap::Alone).await;
    for name in ["one", "two", "three", "four"] {
        machines[stale].control().change(create(name)).await.unwrap();
    }

    let is_stale_leader = machines[stale].control().0.leads();
    if is_stale_leader { [witness, stale, rolled_back] } else { [witness, rolled_back, stale] }
}

/// Regression test: the leader resumed its term, so the returning node applied its entries after the forgotten ones.
#[tokio::test(start_paused = true)]
async fn a_follower_that_was_only_cut_off_notices_that_its_leader_was_rolled_back() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let [witness, leading, following] = fork_history(&network, &mut machines, 1).await;

    network.set_cut(&machines[witness], &[&machines[leading], &machines[following]], false);
    until("it notices", || machines[witness].control().is_diverged()).await;
    assert!(has("forgotten")(&machines[witness].control().map()));
    stop_all(&mut machines).await;
}

/// Regression test: the calls of the former leader made the majority diverge if they arrived first, although they had an
/// outdated term.
#[tokio::test(start_paused = true)]
async fn a_former_leader_that_was_only_cut_off_does_not_make_the_majority_diverge() {
    for reaches_leader_first in [false, true] {
        let network = TestNetwork::new();
        let mut machines = three(&network).await;
        let former_leader = leader(&machines);
        let [witness, leading, following] = fork_history_at(&network, &mut machines, former_leader, 1).await;
        assert!(machines[witness].control().0.leads());

        let order = if reaches_leader_first { [leading, following] } else { [following, leading] };
        for node in order {
            network.set_cut(&machines[witness], &[&machines[node]], false);
            // The time is simulated. It gives the calls of the former leader the chance to arrive.
            tokio::time::sleep(Duration::from_secs(5)).await;
            assert!(!machines[node].control().is_diverged());
        }

        until("it notices", || machines[witness].control().is_diverged()).await;
        assert!(has("forgotten")(&machines[witness].control().map()));
        machines[following].control().change(create("later")).await.unwrap();
        stop_all(&mut machines).await;
    }
}

/// Regression test: a leader that was rolled back to before its election won the same term again. It then reused the log
/// ids of the forgotten entries, so the returning node saw no difference.
#[tokio::test(start_paused = true)]
async fn a_follower_notices_a_rollback_though_its_leader_has_won_the_same_term_again() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    let [rolled_back, stale, witness] = [0, 1, 2].map(|role| (leader(&machines) + role) % 3);
    machines[stale].stop().await;
    // This entry makes the stale node lose every election.
    machines[witness].control().change(create("kept")).await.unwrap();
    machines[rolled_back].stop().await;
    let snapshot = machines[rolled_back].copy("snapshot");

    machines[witness].control().0.take_part_in_elections(false);
    machines[rolled_back].start(Bootstrap::Alone).await;
    machines[witness].control().change(create("forgotten")).await.unwrap();
    machines[witness].sees("its change", has("forgotten")).await;
    let forgotten_term = machines[rolled_back].control().status().term;

    network.set_cut(&machines[witness], &[&machines[rolled_back], &machines[stale]], true);
    machines[rolled_back].stop().await;
    machines[rolled_back].roll_back(&snapshot);
    machines[stale].start(Bootstrap::Alone).await;
    machines[stale].control().0.take_part_in_elections(false);
    machines[rolled_back].start(Bootstrap::Alone).await;
    for name in ["one", "two", "three", "four"] {
        machines[stale].control().change(create(name)).await.unwrap();
    }
    assert_eq!(machines[rolled_back].control().status().term, forgotten_term);

    network.set_cut(&machines[witness], &[&machines[rolled_back], &machines[stale]], false);
    until("it notices", || machines[witness].control().is_diverged()).await;
    assert!(!has("four")(&machines[witness].control().map()));
    stop_all(&mut machines).await;
}

/// Regression test: the node with the lower version fetched the map of the other history, and so dropped its own
/// namespaces.
#[tokio::test(start_paused = true)]
async fn no_node_adopts_the_map_of_another_history_whichever_has_the_higher_version() {
    for forgotten_count in [1, 30] {
        let network = TestNetwork::new();
        let mut machines = three(&network).await;
        let [witness, leading, following] = fork_history(&network, &mut machines, forgotten_count).await;

        network.set_cut(&machines[witness], &[&machines[following]], false);
        // The time is simulated. It lets each node learn the version of the other's map.
        tokio::time::sleep(Duration::from_secs(5)).await;
        // A linearizable read fetches a map too, through a relay. It may fail here.
        drop(machines[witness].control().current_map().await);

        let of_witness = machines[witness].control().map();
        assert!(has("forgotten")(&of_witness) && !has("one")(&of_witness));
        let of_follower = machines[following].control().map();
        assert!(has("one")(&of_follower) && !has("forgotten")(&of_follower));

        let admits = async |one: usize, other: usize| {
            machines[one].control().check_same_history(machines[other].store_id).await.is_ok()
        };
        assert!(!admits(witness, following).await && !admits(following, witness).await);
        assert!(admits(leading, following).await && admits(following, leading).await);

        network.set_cut(&machines[witness], &[&machines[leading]], false);
        until("it notices", || machines[witness].control().is_diverged()).await;
        stop_all(&mut machines).await;
    }
}

/// Regression test: the node let the new leader overwrite committed entries, and then panicked.
#[tokio::test(start_paused = true)]
async fn a_node_keeps_committed_entries_that_the_majority_has_forgotten() {
    let network = TestNetwork::new();
    let mut machines = three(&network).await;
    start_again_after_stop(&mut machines[2]).await;
    let snapshot = machines[2].copy("snapshot");
    machines[1].stop().await;
    for name in ["jobs", "users", "more"] {
        machines[0].control().change(create(name)).await.unwrap();
    }
    machines[0].sees("its changes", has("more")).await;
    stop_all(&mut machines).await;
    machines[2].roll_back(&snapshot);
    machines[1].start(Bootstrap::Alone).await;
    machines[2].start(Bootstrap::Alone).await;
    // Hold more elections than before the rollback, so that the rolled-back majority has the higher term.
    for _ in 0..4 {
        start_again_after_stop(&mut machines[1]).await;
        start_again_after_stop(&mut machines[2]).await;
    }
    machines[0].start(Bootstrap::Alone).await;
    until("it notices", || machines[0].control().is_diverged()).await;
    stop_all(&mut machines).await;

    machines[0].start(Bootstrap::Alone).await;
    assert!(machines[0].control().is_diverged());
    let lost = ["b".to_owned(), "c".to_owned()];
    until("the others count as lost", || machines[0].control().plan_recovery(&lost).is_ok()).await;
    machines[0].control().recover(&lost).await.unwrap();
    let change =
        Change::SetNode { store: machines[0].store_id, from: NodeState::Up, to: NodeState::Draining };
    machines[0].control().change(change).await.unwrap();
    assert!(has("more")(&machines[0].control().map()) && !machines[0].control().is_diverged());
    stop_all(&mut machines).await;
}
