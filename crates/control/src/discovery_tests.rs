//! Founds clusters under faults: delayed and lost messages, and nodes that stop and restart in any order.
//! Once the faults end, all nodes must reach the same map. `SEEDS=500` runs more seeds, `SEED=n` only one.

use super::message::BootstrapState;
use super::test_network::{Machine, TestNetwork, peers};
use super::{Bootstrap, Map};
use kvorum_testkit::seeds;
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of seeds if `SEEDS` is not set.
const SEEDS: u64 = 6;

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    runtime.unwrap().block_on(test);
}

async fn pause(dice: &mut fastrand::Rng, most_ms: u64) {
    tokio::time::sleep(Duration::from_millis(dice.u64(0..most_ms))).await;
}

/// Waits for a node that has voted and has no log yet, which is the worst moment to stop it. Returns `None`
/// if no node reaches that state.
async fn half_way(machines: &[Machine]) -> Option<usize> {
    for _ in 0..300 {
        let at = machines.iter().position(|machine| machine.control().0.has_voted() && !has_begun(machine));
        if at.is_some() {
            return at;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    None
}

/// Founds one cluster. The seed determines the store ids, the start order, the pauses, and which node stops
/// when.
async fn found(seed: u64) {
    let mut dice = fastrand::Rng::with_seed(seed);
    let network = TestNetwork::new();
    let names = ["a", "b", "c", "d", "e"];
    let count = *dice.choice(&[2, 3, 3, 3, 3, 4, 5]).unwrap();
    let mut machines: Vec<Machine> =
        names[..count].iter().map(|name| network.machine(name, dice.u64(1..1_000_000))).collect();
    let list = peers(&machines.iter().collect::<Vec<_>>());
    network.set_random_faults(Some(seed));
    dice.shuffle(&mut machines);
    for machine in &mut machines {
        machine.start(list.clone()).await;
        if dice.bool() {
            pause(&mut dice, 1200).await;
        }
    }
    for _ in 0..dice.usize(0..5) {
        let at = match dice.bool() {
            true => half_way(&machines).await,
            false => None,
        };
        let at = match at {
            Some(at) => at,
            None => {
                pause(&mut dice, 2000).await;
                dice.usize(..count)
            }
        };
        machines[at].stop().await;
        pause(&mut dice, 1500).await;
        machines[at].start(list.clone()).await;
    }
    pause(&mut dice, 1500).await;
    network.set_random_faults(None);
    let mut clusters = BTreeSet::new();
    for machine in &machines {
        let all = |map: &Map| map.is_founded() && map.nodes.len() == count;
        let map = machine.sees(&format!("the cluster of seed {seed}"), all).await;
        clusters.insert(map.cluster);
    }
    assert_eq!(clusters.len(), 1, "seed {seed}: {clusters:?}");
    stop_all(&mut machines).await;
}

#[test]
fn bootstrap_under_faults_always_yields_exactly_one_cluster() {
    for seed in seeds(SEEDS) {
        run(found(seed));
    }
}

fn has_begun(machine: &Machine) -> bool {
    matches!(machine.control().0.introduce().state, BootstrapState::Member { .. })
}

async fn until(what: &str, is: impl Fn() -> bool) {
    for _ in 0..2000 {
        if is() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("never: {what}");
}

/// Returns three machines with these store ids, and their peer list.
fn three(network: &TestNetwork, stores: [u64; 3]) -> ([Machine; 3], Bootstrap) {
    let names = ["a", "b", "c"];
    let machines = [0, 1, 2].map(|at| network.machine(names[at], stores[at]));
    let list = peers(&machines.iter().collect::<Vec<_>>());
    (machines, list)
}

async fn start_all(machines: &mut [Machine], list: &Bootstrap) {
    for machine in machines {
        machine.start(list.clone()).await;
    }
}

async fn stop_all(machines: &mut [Machine]) {
    for machine in machines {
        machine.stop().await;
    }
}

/// Returns three machines of which the second has voted, while the network has delivered only votes.
async fn stalled_after_vote(network: &TestNetwork) -> ([Machine; 3], Bootstrap) {
    let (mut machines, list) = three(network, [10, 20, 30]);
    network.set_only(Some("Vote"));
    start_all(&mut machines, &list).await;
    until("b votes", || machines[1].control().0.has_voted()).await;
    (machines, list)
}

/// Regression test: a node that had voted, and was killed before it had any log entry, counted as a member at
/// the next start. It asked no peer and accepted no calls. With two such nodes the cluster never formed.
#[test]
fn a_node_that_voted_and_stopped_before_the_log_reached_it_takes_part_again() {
    run(async {
        let network = TestNetwork::new();
        let (mut machines, list) = stalled_after_vote(&network).await;
        assert!(has_begun(&machines[0]) && !has_begun(&machines[1]), "the vote comes before the log");
        stop_all(&mut machines[1..]).await;
        network.set_only(None);
        machines[1].start(list.clone()).await;
        for machine in &machines[..2] {
            machine.sees("a map without the third", |map| map.is_founded()).await;
        }
        machines[2].start(list).await;
        machines[2].sees("the map", |map| map.is_founded()).await;
        stop_all(&mut machines).await;
    });
}

/// Regression test: openraft cannot initialize a log after a vote. The node with the lowest store id had
/// voted for a node whose disk was then lost, and waited forever.
#[test]
fn another_node_initializes_the_log_if_the_first_voted_for_a_lost_store() {
    run(async {
        let network = TestNetwork::new();
        let (mut machines, list) = stalled_after_vote(&network).await;
        stop_all(&mut machines).await;
        network.set_only(None);
        // Wipe the only node that has a Raft log. The node that now has the lowest store id has voted for the
        // wiped one.
        machines[0].wipe(40);
        start_all(&mut machines, &list).await;
        for machine in &machines {
            let map = machine.sees("a map", |map| map.is_founded() && map.voters.len() == 3).await;
            assert!(map.nodes.contains_key(&machines[0].store_id));
        }
        stop_all(&mut machines).await;
    });
}

/// Regression test: a node refused calls from a peer that had initialized the log before the node had met all
/// the others. With two such nodes the cluster never formed.
#[test]
fn a_node_joins_even_if_a_peer_initialized_the_log_before_discovery_ended() {
    run(async {
        let network = TestNetwork::new();
        let (mut machines, list) = three(&network, [30, 10, 20]);
        let set_mute = |[a, b, c]: &[Machine; 3], is_mute| {
            network.set_mute(a, &[b, c], is_mute);
            network.set_mute(c, &[a, b], is_mute);
        };
        set_mute(&machines, true);
        start_all(&mut machines, &list).await;
        // The node with the lowest store id finds that all others are new and initializes the log, while the
        // others have met no node.
        until("it begins", || has_begun(&machines[1])).await;
        set_mute(&machines, false);
        for machine in &machines {
            machine.sees("one cluster", |map| map.is_founded() && map.voters.len() == 3).await;
        }
        stop_all(&mut machines).await;
    });
}
