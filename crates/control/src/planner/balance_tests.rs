//! Leaders are spread evenly, but not to nodes where their shards would be unavailable.

use super::super::change::Change;
use super::super::map::ShardId;
use super::tests::{A, B, C, Case, SECOND};
use kvorum_sync::{Epoch, StoreId};

/// Runs for a minute in which every nominated node leads immediately. Returns how many shards `store` then
/// leads.
fn led_by(case: &mut Case, store: StoreId) -> usize {
    for _ in 0..60 {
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
