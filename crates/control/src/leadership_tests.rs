//! Elections of the Raft leader, and transfers of its leadership.

use crate::Bootstrap;
use crate::change::{Proposal, RequestId};
use crate::message::ProposeReply;
use crate::pace::PacedInstant;
use crate::pre_vote::PreVote;
use crate::repair_tests::{stop_all, until};
use crate::test_network::{Machine, TestNetwork};
use crate::tests::{create, has, leader, three_at_version};
use kvorum_sync::StoreId;
use openraft::Instant;
use std::time::Duration;

/// Long enough for many elections. The time is simulated.
const MANY_ELECTIONS: Duration = Duration::from_secs(10);

fn leader_and_term(machine: &Machine) -> (Option<StoreId>, u64) {
    let status = machine.control().status();
    (status.leader, status.term)
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_is_cut_off_reports_no_leader_and_does_not_depose_it_on_its_return() {
    let network = TestNetwork::new();
    let mut machines = three_at_version(&network, 7).await;
    let [leading, cut_off, third] = [0, 1, 2].map(|role| &machines[(leader(&machines) + role) % 3]);
    let before = leader_and_term(leading);

    network.set_cut(cut_off, &[leading, third], true);
    tokio::time::sleep(MANY_ELECTIONS).await;
    assert_eq!(cut_off.control().status().leader, None);

    network.set_cut(cut_off, &[leading, third], false);
    cut_off.control().change(create("jobs")).await.unwrap();
    assert_eq!(leader_and_term(cut_off), before);
    stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn a_candidate_that_wins_during_its_next_pre_vote_knows_that_it_leads() {
    let network = TestNetwork::new();
    let mut machines = three_at_version(&network, 7).await;
    let winner = machines[leader(&machines)].control();

    let round = PreVote { term: winner.status().term + 1, began: PacedInstant::now() };
    *winner.0.last_pre_vote.lock() = Some(round);
    assert!(winner.0.leads());
    stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_lease_has_run_out_renews_it_for_a_proposal() {
    let network = TestNetwork::new();
    let mut machines = three_at_version(&network, 7).await;
    let [leading, second, third] = [0, 1, 2].map(|role| &machines[(leader(&machines) + role) % 3]);
    for follower in [second, third] {
        follower.control().0.take_part_in_elections(false);
    }
    network.set_cut(leading, &[second, third], true);
    until("the lease ends", || !leading.control().0.leads_a_majority()).await;

    network.set_cut(leading, &[second, third], false);
    let id = RequestId { store: leading.store_id, boot: 0, number: 1 };
    let reply = leading.control().0.propose_here(&Proposal { id, changes: vec![create("jobs")] }).await;
    assert!(matches!(reply, ProposeReply::Applied(_)), "{reply:?}");
    stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn a_former_leader_that_restarts_does_not_depose_its_successor() {
    let network = TestNetwork::new();
    let mut machines = three_at_version(&network, 7).await;
    // Within a term the higher store id wins, and in some round that is the former leader's.
    for name in ["one", "two", "three"] {
        let former = leader(&machines);
        let other = (former + 1) % 3;
        machines[former].stop().await;
        machines[other].control().change(create(name)).await.unwrap();
        let before = leader_and_term(&machines[other]);

        machines[former].start(Bootstrap::Alone).await;
        tokio::time::sleep(MANY_ELECTIONS).await;
        assert_eq!(leader_and_term(&machines[former]), before);
    }
    stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn the_chosen_successor_takes_over_without_an_election_timeout() {
    let network = TestNetwork::new();
    let mut machines = three_at_version(&network, 7).await;
    let [leading, successor] = [0, 1].map(|role| &machines[(leader(&machines) + role) % 3]);
    for machine in &machines {
        machine.control().0.take_part_in_elections(false);
    }

    leading.control().0.yield_lead(successor.store_id).await;
    assert_eq!(leading.control().status().leader, Some(successor.store_id));
    stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_finds_no_successor_leads_again() {
    let network = TestNetwork::new();
    let mut machines = three_at_version(&network, 7).await;
    let [first, successor, third] = [0, 1, 2].map(|role| (leader(&machines) + role) % 3);
    machines[successor].stop().await;
    machines[third].control().0.take_part_in_elections(false);

    machines[first].control().0.yield_lead(machines[successor].store_id).await;
    machines[third].control().change(create("jobs")).await.unwrap();
    assert!(machines[first].control().0.leads());
    stop_all(&mut machines).await;
}

#[tokio::test(start_paused = true)]
async fn at_version_6_the_leadership_moves_without_calls_that_release_0_5_0_lacks() {
    let network = TestNetwork::new();
    let mut machines = three_at_version(&network, 6).await;
    let [leading, successor] = [0, 1].map(|role| &machines[(leader(&machines) + role) % 3]);

    leading.control().0.yield_lead(successor.store_id).await;
    assert!(leading.control().status().leader.is_some_and(|store| store != leading.store_id));

    let kinds = network.kinds_of_calls();
    assert!(
        kinds.contains("Vote") && !kinds.contains("PreVote") && !kinds.contains("TransferLeader"),
        "{kinds:?}"
    );
    stop_all(&mut machines).await;
}

/// Without the stretching, every acknowledgement would arrive after the end of the lease that it renews.
#[tokio::test(start_paused = true)]
async fn voters_whose_round_trip_exceeds_the_lease_elect_a_leader_that_accepts_changes() {
    let network = TestNetwork::new();
    let mut machines = three_at_version(&network, 7).await;
    network.set_links(Duration::from_millis(600), u32::MAX);
    let [first, second, third] = [0, 1, 2].map(|role| (leader(&machines) + role) % 3);
    machines[first].stop().await;

    until("another node leads", || [second, third].iter().any(|at| machines[*at].control().0.leads())).await;
    machines[second].control().change(create("jobs")).await.unwrap();
    machines[third].sees("the change", has("jobs")).await;
    stop_all(&mut machines).await;
}
