//! Placement over zones, namespaces and sizes, and the repair of damaged replicas.

use super::super::change::Change;
use super::super::load_report::LoadReport;
use super::super::map::ShardId;
use super::super::replica_report::ReplicaReport;
use super::super::{safety, voters};
use super::tests::{A, B, C, Case, SECOND, info};
use kvorum_catalog::Mode;
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_sync::{Ask, StoreId};
use std::collections::{BTreeMap, BTreeSet};

const SHARD: ShardId = ShardId { namespace: 0, index: 0 };

fn stores(count: u64) -> Vec<StoreId> {
    (1..=count).map(StoreId).collect()
}

/// Runs the planner once a second, with nominated replicas that lead and learners that catch up at once.
/// Returns the number of changes.
fn run(case: &mut Case, seconds: u64) -> usize {
    let mut count = 0;
    for _ in 0..seconds {
        case.wait(SECOND);
        case.view.ready.clear();
        for (shard, row) in &case.map.groups {
            let ready = row.learners.as_slice().iter().map(|store| (*store, row.register.epoch()));
            case.view.ready.insert(*shard, ready.collect());
        }
        for change in case.plan() {
            count += 1;
            case.map.apply(&change).unwrap();
            if let Change::Nominate { shard, .. } = change {
                let epoch = case.map.groups[&shard].register.epoch();
                case.map.apply(&Change::Led { shard, epoch }).unwrap();
            }
        }
    }
    count
}

fn add_namespaces(case: &mut Case, count: u16, shards: u16) {
    for id in 1..=count {
        let settings = NamespaceSettings { shards, ..NamespaceSettings::new(Mode::Strong) };
        case.map.apply(&Change::CreateNamespace { name: format!("ns{id}"), settings }).unwrap();
        case.map.apply(&Change::Activate { id }).unwrap();
    }
}

fn grow(case: &mut Case, nodes: u64) {
    for store in stores(nodes) {
        case.map.apply(&Change::Join { store, info: info(store), replaces: None }).unwrap();
    }
    case.hear_all();
}

/// The number of replicas of these namespaces on each node.
fn replicas(case: &Case, namespaces: &[u16]) -> Vec<usize> {
    let rows = || case.map.groups.iter().filter(|(shard, _)| namespaces.contains(&shard.namespace));
    case.map
        .nodes
        .keys()
        .map(|store| rows().filter(|(_, row)| row.members().contains(*store)).count())
        .collect()
}

fn difference(counts: &[usize]) -> usize {
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

fn manager(case: &Case) -> StoreId {
    case.map.groups[&SHARD].manager().unwrap().1
}

/// Regression test: only each node's total number of replicas was balanced, so new nodes received whole
/// namespaces.
#[test]
fn each_namespace_is_spread_over_all_nodes_as_the_cluster_grows() {
    let mut case = Case::with_shards(&stores(3), 16);
    add_namespaces(&mut case, 2, 16);
    for nodes in [5, 9] {
        grow(&mut case, nodes);
        run(&mut case, 300);
        for namespace in 0..3 {
            let counts = replicas(&case, &[namespace]);
            assert!(difference(&counts) <= 1, "{nodes} nodes, namespace {namespace}: {counts:?}");
        }
        assert_eq!(run(&mut case, 60), 0, "nothing moves once the cluster is even");
    }
}

#[test]
fn large_shards_of_different_namespaces_do_not_share_nodes_needlessly() {
    let mut case = Case::with_shards(&stores(3), 1);
    add_namespaces(&mut case, 5, 1);
    let shard_bytes = vec![(0, 8 << 30), (1, 8 << 30)];
    case.view.replicas.insert(A, ReplicaReport { shard_bytes, ..ReplicaReport::default() });
    grow(&mut case, 6);
    run(&mut case, 300);
    assert_eq!(replicas(&case, &[0, 1]), [1; 6]);
}

/// Regression test: only one leader moved per second, which took 18 minutes for 200 namespaces.
#[test]
fn a_node_that_returns_gets_its_share_of_many_leaders_in_a_few_steps() {
    let mut case = Case::with_shards(&[A, B, C], 16);
    add_namespaces(&mut case, 60, 16);
    case.kill(C);
    run(&mut case, 12);
    case.hear_all();
    run(&mut case, 4);
    let led: Vec<usize> = case.map.managed().into_values().collect();
    assert!(difference(&led) <= 16, "{led:?}");
}

#[test]
fn no_zone_holds_a_majority_of_a_shard_or_of_the_voters() {
    for zones in [["a", "a", "b", "b", "c", "c"], ["a", "a", "a", "a", "b", "c"]] {
        let mut case = Case::with_shards(&stores(6), 16);
        case.view.zones = stores(6).into_iter().zip(zones.map(str::to_owned)).collect();
        case.map.voters = stores(5).into_iter().collect();
        assert!(!safety::zones_at_risk(&case.map, &case.view).is_empty());
        run(&mut case, 200);
        let all: BTreeSet<StoreId> = stores(6).into_iter().collect();
        let step = voters::next_step(&case.map, &case.view, A, &all, &case.map.voters, &BTreeSet::new());
        if let Some(voters::VoterStep::Vote(voters)) = step {
            case.map.voters = voters;
        }
        assert_eq!(safety::zones_at_risk(&case.map, &case.view), [], "{zones:?}");
        assert_eq!(run(&mut case, 60), 0);
    }
}

#[test]
fn two_zones_are_reported_as_too_few() {
    let mut case = Case::with_shards(&[A, B, C], 4);
    case.view.zones =
        BTreeMap::from([A, B, C].map(|store| (store, if store == C { "b" } else { "a" }.to_owned())));
    assert_eq!(safety::zones_at_risk(&case.map, &case.view), [("a".to_owned(), "4 shards".to_owned())]);
}

#[test]
fn a_damaged_leader_steps_down_and_is_added_again_only_after_it_has_deleted_its_replica() {
    let mut case = Case::with_shards(&[A, B, C], 1);
    run(&mut case, 5);
    let damaged = manager(&case);
    case.view.replicas.insert(damaged, ReplicaReport { damaged: [SHARD].into(), ..ReplicaReport::default() });
    run(&mut case, 30);
    assert!(!case.map.groups[&SHARD].all_replicas().contains(&damaged));
    case.view.replicas.clear();
    run(&mut case, 30);
    assert_eq!(case.map.groups[&SHARD].members().as_slice(), [A, B, C]);
}

#[test]
fn damaged_replicas_are_kept_while_the_shard_cannot_spare_them() {
    let report = ReplicaReport { damaged: [SHARD].into(), ..ReplicaReport::default() };
    for (damaged, dead, members) in [(vec![A, B, C], None, 3), (vec![A, B], None, 2), (vec![A], Some(B), 3)] {
        let mut case = Case::with_shards(&[A, B, C], 1);
        run(&mut case, 5);
        case.view.replicas = damaged.iter().map(|store| (*store, report.clone())).collect();
        dead.into_iter().for_each(|store| case.kill(store));
        run(&mut case, 60);
        assert_eq!(case.map.groups[&SHARD].members().as_slice().len(), members, "{damaged:?}, {dead:?}");
    }
}

#[test]
fn leaders_move_to_the_node_that_all_others_reach() {
    let mut case = Case::with_shards(&[A, B, C], 6);
    run(&mut case, 30);
    case.view.broken_links.insert((A, C));
    run(&mut case, 30);
    assert_eq!(case.map.managed()[&B], 6);
}

/// Regression test: for half a minute, no leader moved to the only node that all could reach, because that node had
/// been unfit for a moment.
#[test]
fn leaders_leave_a_broken_link_for_a_node_that_has_just_recovered() {
    let mut case = Case::with_shards(&[A, B, C], 6);
    run(&mut case, 30);
    case.view.halted.insert(B);
    run(&mut case, 1);
    case.view.halted.clear();
    case.view.broken_links.insert((A, C));
    run(&mut case, 3);
    assert_eq!(case.map.managed()[&B], 6);
}

/// Regression test: commands waited for half a minute for a successor of the damaged leader.
#[test]
fn a_damaged_leader_yields_to_a_node_that_has_just_recovered() {
    let mut case = Case::with_shards(&[A, B, C], 1);
    run(&mut case, 30);
    let (_, leader) = case.map.groups[&SHARD].manager().unwrap();
    case.view.halted.extend([A, B, C].into_iter().filter(|store| *store != leader));
    run(&mut case, 1);
    case.view.halted.clear();
    case.view.replicas.entry(leader).or_default().damaged.insert(SHARD);
    run(&mut case, 3);
    assert_ne!(case.map.groups[&SHARD].manager().unwrap().1, leader);
}

/// Regression test: the planner kept nominating new leaders for a shard that was waiting for a data transfer.
/// Each nomination restarted the transfer, so one that took over eight seconds never finished.
#[test]
fn a_manager_is_not_replaced_while_the_member_that_it_needs_receives_a_transfer() {
    let mut case = Case::with_shards(&[A, B, C], 1);
    for change in case.plan() {
        case.map.apply(&change).unwrap();
    }
    let (epoch, manager) = case.map.groups[&SHARD].manager().unwrap();
    let receiver = if manager == A { B } else { A };
    case.view
        .replicas
        .insert(receiver, ReplicaReport { receiving: [SHARD].into(), ..ReplicaReport::default() });
    case.view.wants.insert(SHARD, BTreeMap::from([(manager, (epoch, Ask::NotLeading))]));
    assert_eq!(run(&mut case, 40), 0);
    assert!(run(&mut case, 60) > 0, "a transfer that never ends does not block the shard for ever");
}

/// Regression test: a leader with a hung disk was not replaced. The other nodes were idle while they waited
/// for it, so there were no sync latencies to compare its disk with.
#[test]
fn a_leader_whose_sync_hangs_is_replaced_although_the_others_are_idle() {
    let mut case = Case::with_shards(&[A, B, C], 1);
    run(&mut case, 5);
    let hung = manager(&case);
    case.view.sync_micros = [A, B, C].map(|store| (store, if store == hung { 2 * SECOND } else { 0 })).into();
    run(&mut case, 5);
    assert_ne!(manager(&case), hung);
}

#[test]
fn a_node_may_stop_only_while_the_others_are_a_current_majority() {
    let mut case = Case::with_shards(&[A, B, C], 4);
    case.map.voters = [A, B, C].into();
    run(&mut case, 5);
    let may_stop =
        |case: &Case, store| safety::obstacles_to_stopping(&case.map, &case.view, store).is_empty();
    assert!(may_stop(&case, A) && safety::has_caught_up(&case.map, &case.view, B));
    case.view.replicas.insert(C, ReplicaReport { lagging: [B].into(), ..ReplicaReport::default() });
    assert!(!may_stop(&case, A) && may_stop(&case, B) && !safety::has_caught_up(&case.map, &case.view, B));
    case.view.replicas.clear();

    let new = StoreId(9);
    case.map.apply(&Change::Join { store: new, info: info(B), replaces: Some(B) }).unwrap();
    case.hear_all();
    case.map.voters = [A, C, new].into();
    assert_eq!(safety::missing_replicas(&case.map, &case.view, new), 4);
    assert!(!may_stop(&case, A));
    // Regression test: a leader that has missed some heartbeats, but is not considered dead yet, may still
    // report that the new node lags behind. The new node must therefore not count as caught up.
    case.kill(C);
    assert!(!safety::has_caught_up(&case.map, &case.view, new));
    case.hear_all();
    run(&mut case, 30);
    assert!(may_stop(&case, A) && safety::has_caught_up(&case.map, &case.view, new));
}

/// Regression test: a node that was replaced while a group had a fourth member was ready at once. The group then lost
/// its majority for good when the next node was replaced.
#[test]
fn a_node_has_not_caught_up_while_a_group_lists_a_removed_member() {
    const D: StoreId = StoreId(4);
    let mut case = Case::with_shards(&[A, B, C, D], 1);
    case.map.voters = [A, B, C].into();
    for row in case.map.groups.values_mut() {
        row.register = kvorum_sync::Register::new(vec![A, B, C, D].into());
        row.nomination = None;
    }
    let new = StoreId(9);
    case.map.apply(&Change::Join { store: new, info: info(D), replaces: Some(D) }).unwrap();
    case.hear_all();
    assert_eq!(safety::missing_replicas(&case.map, &case.view, new), 0);
    assert!(safety::has_caught_up(&case.map, &case.view, A), "a restarted member does not wait");
    assert!(!safety::has_caught_up(&case.map, &case.view, new));
    run(&mut case, 30);
    assert!(safety::has_caught_up(&case.map, &case.view, new));
}

/// Reports replicas of 600 MiB, and the free space of each node. A node without any is full.
fn report_space(case: &mut Case, free_mib: &[u64]) {
    for (store, mib) in stores(free_mib.len() as u64).into_iter().zip(free_mib) {
        let report = ReplicaReport {
            is_full: *mib == 0,
            shard_bytes: vec![(0, 600 << 20)],
            ..ReplicaReport::default()
        };
        case.view.replicas.insert(store, report);
        case.view
            .loads
            .insert(store, LoadReport { free_bytes: Some(mib << 20), ..LoadReport::default() }.into());
    }
    case.view.halted = case.view.replicas.keys().copied().filter(|store| case.view.is_full(*store)).collect();
}

/// Regression test: the only group of three full nodes stayed there, because a move would not even out the numbers.
#[test]
fn replicas_leave_full_disks_for_nodes_that_have_space_for_them() {
    let mut case = Case::with_shards(&[A, B, C], 1);
    run(&mut case, 20);
    grow(&mut case, 6);

    report_space(&mut case, &[0, 0, 0, 5000, 5000, 500]);
    run(&mut case, 10);
    assert_eq!(replicas(&case, &[0]), [1, 1, 1, 0, 0, 0], "compaction may still free the disks");
    run(&mut case, 60);
    let moved = replicas(&case, &[0]);
    assert_eq!(moved[3..], [1, 1, 0]);

    // The nodes that have given up their replicas are empty, but too small to take one back.
    let free_mib = Vec::from_iter(
        moved[..3].iter().map(|count| if *count == 0 { 550 } else { 0 }).chain([4400, 4400, 500]),
    );
    report_space(&mut case, &free_mib);
    run(&mut case, 120);
    assert_eq!(replicas(&case, &[0]), moved);
}

/// Regression test: a group whose shards were all small counted as empty, and moved to a disk that it filled.
#[test]
fn small_shards_count_towards_the_space_that_a_replica_needs() {
    let mut case = Case::with_shards(&[A, B, C], 1);
    run(&mut case, 20);
    grow(&mut case, 4);

    for (free_mib, expected) in [(140, 0), (150, 1)] {
        report_space(&mut case, &[0, 0, 0, free_mib]);
        case.view.replicas.values_mut().for_each(|report| report.shard_bytes.clear());
        let report = LoadReport { free_bytes: Some(0), shard_mib: vec![(0, 0, 15)], ..LoadReport::default() };
        case.view.loads.insert(A, report.into());

        run(&mut case, 70);
        assert_eq!(replicas(&case, &[0])[3], expected);
    }
}

/// Regression test: a follower with a full disk could not fetch the deletes that would have freed it.
#[test]
fn a_full_replica_that_has_missed_many_deletes_is_replaced_on_its_node() {
    let mut case = Case::with_shards(&[A, B, C], 1);
    run(&mut case, 20);
    let leader = case.map.groups.values().find_map(|row| row.manager()).unwrap().1;
    let small = stores(3).into_iter().find(|store| *store != leader).unwrap();

    let mut members_with = |current_mib: u64, own_mib: u64, free_mib: u64| {
        for store in stores(3) {
            let is_exhausted = store == small && free_mib == 0;
            case.view.replicas.insert(store, ReplicaReport { is_exhausted, ..ReplicaReport::default() });

            let free_bytes = Some(if store == small { free_mib << 20 } else { 1 << 40 });
            let shard_mib = vec![(0, 0, if store == small { own_mib } else { current_mib })];
            case.view
                .loads
                .insert(store, LoadReport { free_bytes, shard_mib, ..LoadReport::default() }.into());
        }
        run(&mut case, 60);
        replicas(&case, &[0]).iter().sum::<usize>()
    };

    assert_eq!(members_with(300, 180, 0), 3, "an old copy is better than none");
    assert_eq!(members_with(100, 180, 0), 2);
    assert_eq!(members_with(300, 0, 180), 2, "the data has grown again");
    assert_eq!(members_with(100, 0, 180), 3);
}

/// Regression test: after a long absence, a follower whose disk was more than half full asked for a copy without end.
#[test]
fn a_replica_without_space_for_a_second_copy_is_replaced_on_its_node() {
    let mut case = Case::with_shards(&[A, B, C], 1);
    run(&mut case, 20);
    let (shard, row) = case.map.groups.first_key_value().unwrap();
    let shard = *shard;
    let leader = row.manager().unwrap().1;
    let followers: Vec<_> = stores(3).into_iter().filter(|store| *store != leader).collect();

    let mut members_with = |outdated: &[StoreId], current_mib: u64| {
        for store in stores(3) {
            let is_outdated = outdated.contains(&store);
            let without_space_for_copy = is_outdated.then_some(shard).into_iter().collect();
            case.view
                .replicas
                .insert(store, ReplicaReport { without_space_for_copy, ..ReplicaReport::default() });

            let shard_mib = vec![(0, 0, if is_outdated { 600 } else { current_mib })];
            let load = LoadReport { free_bytes: Some(400 << 20), shard_mib, ..LoadReport::default() };
            case.view.loads.insert(store, load.into());
        }
        run(&mut case, 60);
        replicas(&case, &[0]).iter().sum::<usize>()
    };

    assert_eq!(members_with(&followers, 600), 3, "only the leader has the data");
    assert_eq!(members_with(&followers[..1], 1100), 3, "a new replica would not fit either");
    assert_eq!(members_with(&followers[..1], 600), 2);
}

/// Regression test: leaders moved only directly, so some nodes kept two of them while others had none.
#[test]
fn each_node_of_a_large_cluster_gets_one_of_as_many_leaders() {
    for nodes in [6, 9, 12, 16, 24] {
        let mut case = Case::with_shards(&stores(3), nodes);
        grow(&mut case, nodes.into());
        run(&mut case, 400);

        let led: Vec<usize> = case.map.managed().into_values().collect();
        assert_eq!(led, vec![1; nodes.into()]);
        assert_eq!(run(&mut case, 60), 0, "nothing moves once the cluster is even");
    }
}

/// Regression test: a node received four groups at a time however small they were, and each step changed the map.
#[test]
fn a_new_node_receives_many_small_groups_at_once_but_few_large_ones() {
    for (bytes, learners) in [(0, 16), (1 << 30, 4)] {
        let mut case = Case::with_shards(&[A, B], 384);
        let report = ReplicaReport { shard_bytes: vec![(0, bytes)], ..ReplicaReport::default() };
        case.view.replicas.insert(A, report);
        run(&mut case, 30);

        grow(&mut case, 3);
        let changes = case.plan();
        assert_eq!(
            changes.iter().filter(|change| matches!(change, Change::Learners { .. })).count(),
            learners
        );
    }
}
