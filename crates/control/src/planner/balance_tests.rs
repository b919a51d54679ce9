//! Leaders are spread evenly, but not to nodes where their shards would be unavailable.

use super::super::change::Change;
use super::super::load_report::LoadReport;
use super::super::map::ShardId;
use super::tests::{A, B, C, Case, SECOND};
use kvorum_sync::{Epoch, StoreId};

/// Runs for a minute in which every nominated node leads immediately. Returns how many shards `store` then
/// leads.
fn led_by(case: &mut Case, store: StoreId) -> usize {
    led_after(60, case, store)
}

fn led_after(seconds: u32, case: &mut Case, store: StoreId) -> usize {
    for _ in 0..seconds {
        case.wait(SECOND);
        for change in case.plan() {
            case.map.apply(&change).unwrap();
        }
        let named: Vec<(ShardId, Epoch)> =
            case.map.groups.iter().filter_map(|(shard, row)| Some((*shard, row.manager()?.0))).collect();
        for (shard, epoch) in named {
            case.map.apply(&Change::Led { shard, epoch }).unwrap();
        }
    }
    case.map.managed().get(&store).copied().unwrap_or_default()
}

/// Regression test: to balance leaders, a node that was still catching up was nominated ten seconds after its
/// return. The shard was unavailable until the node had caught up.
#[test]
fn a_returning_node_leads_nothing_until_it_has_caught_up() {
    let mut case = Case::with_shards(&[A, B, C], 6);
    assert_eq!(led_by(&mut case, C), 2);
    case.kill(C);
    assert_eq!(led_by(&mut case, C), 0);
    case.hear_all();
    case.view.behind.insert(C);
    assert_eq!(led_by(&mut case, C), 0, "its shards would be unavailable");
    case.view.behind.clear();
    assert_eq!(led_by(&mut case, C), 2);
}

/// Sentinel clients follow the leader of the first shard, and repeat their commands when it changes.
#[test]
fn balancing_does_not_move_the_leader_of_the_first_shard() {
    let mut case = Case::with_shards(&[A, B, C], 6);
    let primary = |case: &Case| case.map.groups.values().next().unwrap().manager().unwrap().1;
    led_by(&mut case, A);
    let first = primary(&case);
    case.kill(first);
    assert_eq!(led_by(&mut case, first), 0);
    let second = primary(&case);
    case.hear_all();
    assert_eq!((led_by(&mut case, first), primary(&case)), (2, second));
}

#[test]
fn a_node_whose_clock_is_wrong_leads_nothing() {
    let mut case = Case::with_shards(&[A, B, C], 6);
    assert_eq!(led_by(&mut case, C), 2);
    case.view.off.insert(C);
    assert_eq!(led_by(&mut case, C), 0);
    case.kill(A);
    assert_eq!(led_by(&mut case, C), 0, "another one is left");
    case.hear_all();
    case.view.off.clear();
    assert_eq!(led_by(&mut case, C), 2);
}

/// Returns three nodes with three namespaces of one group each, and a namespace that `C` does not lead.
fn three_namespaces() -> (Case, u16) {
    let mut case = Case::with_shards(&[A, B, C], 1);
    for namespace in 1..3 {
        let (row, group) =
            (case.map.namespaces[&0].clone(), case.map.groups.values().next().unwrap().clone());
        case.map.namespaces.insert(namespace, row);
        case.map.groups.insert(ShardId { namespace, index: 0 }, group);
    }
    assert_eq!(led_by(&mut case, C), 1);
    let namespace = (0..3).rfind(|namespace| leader_of(&case, *namespace).1 != C).unwrap();
    (case, namespace)
}

fn leader_of(case: &Case, namespace: u16) -> (Epoch, StoreId) {
    case.map.groups[&ShardId { namespace, index: 0 }].manager().unwrap()
}

fn send(case: &mut Case, gateway: StoreId, rates: &[(u16, u64)]) {
    let commands = rates.iter().map(|&(namespace, rate)| (namespace, 0, rate)).collect();
    case.view.loads.insert(gateway, LoadReport { commands, ..LoadReport::default() }.into());
}

#[test]
fn a_leader_follows_steady_clients_once_and_stays_while_most_remain() {
    let (mut case, namespace) = three_namespaces();
    let before = leader_of(&case, namespace);
    // Too few commands, too small a share, and two bursts that are each too short.
    for (at_c, at_a, seconds) in [(900, 0, 60), (6_000, 4_000, 60), (9_000, 0, 25), (0, 0, 3), (9_000, 0, 25)]
    {
        send(&mut case, C, &[(namespace, at_c)]);
        send(&mut case, A, &[(namespace, at_a)]);
        led_after(seconds, &mut case, C);
        assert_eq!(leader_of(&case, namespace), before, "{at_c} and {at_a} for {seconds} s");
    }
    led_after(10, &mut case, C);
    let moved = leader_of(&case, namespace);
    assert_eq!(moved.1, C);
    send(&mut case, A, &[(namespace, 7_000)]);
    assert_eq!(
        (led_after(300, &mut case, C), leader_of(&case, namespace)),
        (1, moved),
        "the idle leader made way"
    );
}

#[test]
fn clients_attract_no_leader_to_a_node_that_is_behind_or_would_be_overloaded() {
    let (mut case, _) = three_namespaces();
    send(&mut case, C, &[(0, 6_000), (1, 6_000), (2, 6_000)]);
    case.view.behind.insert(C);
    assert_eq!(led_by(&mut case, C), 1);
    case.view.behind.clear();
    assert_eq!(led_by(&mut case, C), 2);
    let leaders = [0, 1, 2].map(|namespace| leader_of(&case, namespace));
    led_after(300, &mut case, C);
    assert_eq!([0, 1, 2].map(|namespace| leader_of(&case, namespace)), leaders);
}
