//! Tests of the planning of splits and merges, with replicas that react to the map at once.

use super::tests::SECOND;
use super::{Planner, PlannerConfig};
use crate::change::{Applied, Change};
use crate::detector::View;
use crate::map::{Map, ShardId};
use crate::regroup_tests::{A, B, C, done, found, settings, shard, sizes};
use kvorum_catalog::settings::{NamespaceChange, NamespaceSettings};
use kvorum_sync::{Epoch, Members, StoreId};
use std::collections::{BTreeMap, BTreeSet};

const ROUND_MICROS: u64 = 100_000;
const GIB: u64 = 1 << 30;

struct Cluster {
    map: Map,
    planner: Planner,
    view: View,
    /// The planner's changes, each with its time.
    log: Vec<(u64, Change)>,
    /// The replica that stalls a split or merge: after its group has stopped serving (is sealed), it never
    /// reports that it has applied the whole log.
    lagging: Option<(ShardId, StoreId)>,
}

impl Cluster {
    /// Returns a cluster that has been running for a while.
    fn new(versions: &[u16], settings: NamespaceSettings) -> Cluster {
        let map = found(versions, settings);
        let all: BTreeSet<StoreId> = map.nodes.keys().copied().collect();
        let view = View {
            now: 100 * SECOND,
            alive: all.iter().map(|store| (*store, 0)).collect(),
            hears: all.iter().map(|store| (*store, all.clone())).collect(),
            loads: all.iter().map(|store| (*store, Default::default())).collect(),
            stored_versions: all.iter().map(|store| (*store, 4)).collect(),
            ..View::default()
        };
        let planner = Planner::new(PlannerConfig::default());
        let mut cluster = Cluster { map, planner, view, log: Vec::new(), lagging: None };
        cluster.run(15);
        assert!(cluster.map.groups.values().all(|row| row.is_led() && row.origin.is_none()));
        cluster.log.clear();
        cluster
    }

    fn with_groups(shards: u16, groups: u16) -> Cluster {
        Cluster::new(&[6; 3], settings(shards, Some(groups)))
    }

    fn set_groups(&mut self, groups: Option<u16>) {
        done(&mut self.map, &Change::SetNamespace { id: 0, changes: vec![NamespaceChange::Groups(groups)] });
    }

    fn set_shard_bytes(&mut self, bytes: u64) {
        let shard_mib = self.map.shards().map(|(shard, _)| (0, shard.index, bytes >> 20)).collect();
        self.view.loads.insert(B, crate::LoadReport { shard_mib, ..Default::default() }.into());
    }

    fn kill(&mut self, store: StoreId) {
        self.view.alive.remove(&store);
        self.view.hears.remove(&store);
        self.view.hears.values_mut().for_each(|heard| _ = heard.remove(&store));
        self.view.dead.insert(store, self.view.now);
    }

    /// Replaces the reports with those that the running replicas send for the current map.
    fn report(&mut self) {
        let View { led, ready, sealed, alive, .. } = &mut self.view;
        [&mut *led, &mut *ready, &mut *sealed].into_iter().for_each(BTreeMap::clear);
        for (&shard, row) in &self.map.groups {
            let Some((epoch, manager)) = row.manager() else { continue };
            let of = |stores: &[StoreId]| -> BTreeMap<StoreId, Epoch> {
                stores.iter().filter(|store| alive.contains_key(store)).map(|store| (*store, epoch)).collect()
            };
            led.insert(shard, of(&[manager]));
            ready.insert(shard, of(row.learners.as_slice()));
            if row.sealed_in.is_some() {
                let mut reports = of(row.members().as_slice());
                reports.retain(|store, _| self.lagging != Some((shard, *store)));
                sealed.insert(shard, reports);
            }
        }
    }

    fn plan(&mut self) -> Vec<Change> {
        self.planner.plan(&self.map, &self.view)
    }

    fn round(&mut self) {
        self.view.now += ROUND_MICROS;
        self.report();
        for change in self.plan() {
            let answer = self.map.apply(&change).unwrap();
            assert!(answer != Applied::Outdated || !is_step(&change), "{change:?}");
            self.log.push((self.view.now, change));
        }
    }

    fn run(&mut self, seconds: u64) {
        (0..seconds * SECOND / ROUND_MICROS).for_each(|_| self.round());
    }

    fn is_sealed(&self) -> bool {
        self.map.groups.values().any(|row| row.sealed_in.is_some())
    }

    /// Begins to merge all groups, and returns as soon as they are sealed, that is, stopped from serving for
    /// the merge.
    fn seal(&mut self) {
        self.set_groups(Some(1));
        self.round();
        assert!(self.is_sealed());
    }

    /// Describes the steps of splits and merges so far, with the first shards of the groups concerned.
    fn steps(&self) -> Vec<String> {
        let firsts =
            |groups: &[(ShardId, Epoch)]| groups.iter().map(|(first, _)| first.index).collect::<Vec<_>>();
        let describe = |(_, change): &(u64, Change)| match change {
            Change::Seal { groups } => Some(format!("seal {:?}", firsts(groups))),
            Change::Unseal { shard } => Some(format!("unseal {}", shard.index)),
            Change::Regroup { groups, .. } => Some(format!("regroup {:?}", firsts(groups))),
            _ => None,
        };
        self.log.iter().filter_map(describe).collect()
    }

    /// Checks that all groups have leaders, and that the planner proposes nothing more.
    fn assert_settled(&mut self) {
        assert!(self.map.groups.values().all(|row| row.is_led() && row.sealed_in.is_none()));
        let changes = self.log.len();
        self.run(15);
        assert_eq!(self.log[changes..], []);
    }
}

fn is_step(change: &Change) -> bool {
    matches!(change, Change::Seal { .. } | Change::Unseal { .. } | Change::Regroup { .. })
}

fn has_regroup(changes: &[Change]) -> bool {
    changes.iter().any(|change| matches!(change, Change::Regroup { .. }))
}

#[test]
fn a_split_spreads_the_leaders_and_keeps_that_of_the_first_shard() {
    let mut cluster = Cluster::with_groups(16, 1);
    let leaders = |map: &Map| map.groups.values().map(|row| row.manager().unwrap().1).collect::<Vec<_>>();
    let before = leaders(&cluster.map);
    cluster.set_groups(Some(3));
    cluster.run(1);
    assert_eq!(cluster.steps(), ["seal [0]", "regroup [0]"]);
    assert_eq!(sizes(&cluster.map), [5, 5, 6]);
    let after = leaders(&cluster.map);
    assert_eq!((after[0], BTreeSet::from_iter(after)), (before[0], BTreeSet::from([A, B, C])));
    cluster.assert_settled();
}

#[test]
fn a_merge_takes_one_seal() {
    let mut cluster = Cluster::with_groups(8, 4);
    cluster.set_groups(Some(1));
    cluster.run(1);
    assert_eq!(cluster.steps(), ["seal [0, 2, 4, 6]", "regroup [0, 2, 4, 6]"]);
    assert_eq!(sizes(&cluster.map), [8]);
    cluster.assert_settled();
}

#[test]
fn groups_whose_boundaries_do_not_match_are_replaced_together() {
    let mut cluster = Cluster::with_groups(6, 3);
    cluster.set_groups(Some(2));
    cluster.run(1);
    assert_eq!(cluster.steps(), ["seal [0, 2, 4]", "regroup [0, 2, 4]"]);
    assert_eq!(sizes(&cluster.map), [3, 3]);
    cluster.assert_settled();
}

#[test]
fn a_group_that_needs_no_change_is_not_sealed() {
    let mut cluster = Cluster::with_groups(4, 2);
    cluster.set_groups(Some(3));
    cluster.run(1);
    assert_eq!(cluster.steps(), ["seal [0]", "regroup [0]"]);
    assert_eq!(sizes(&cluster.map), [1, 1, 2]);
}

#[test]
fn every_number_of_groups_is_reached_from_every_other() {
    for (from, to) in
        (1..=6).flat_map(|from| (1..=6).map(move |to| (from, to))).filter(|(from, to)| from != to)
    {
        let mut cluster = Cluster::with_groups(6, from);
        cluster.set_groups(Some(to));
        cluster.run(1);
        assert_eq!(sizes(&cluster.map), sizes(&found(&[6], settings(6, Some(to)))), "{from} to {to}");
    }
}

#[test]
fn groups_on_different_nodes_follow_the_members_of_the_first_before_they_merge() {
    for replication in [3, 2, 1] {
        let settings = NamespaceSettings { replication: Some(replication), ..settings(8, Some(8)) };
        let mut cluster = Cluster::new(&[6; 5], settings);
        let members =
            |map: &Map| map.groups.values().map(|row| row.members().clone()).collect::<Vec<Members>>();
        let before = members(&cluster.map);
        assert!(before.iter().any(|members| *members != before[0]));
        cluster.set_groups(Some(1));
        for _ in 0..60 * SECOND / ROUND_MICROS {
            cluster.round();
            let copies = members(&cluster.map).iter().map(|members| members.as_slice().len()).min();
            assert!(copies >= Some(replication.into()), "no copy is removed before its replacement exists");
        }
        assert_eq!(members(&cluster.map), before[..1], "replication {replication}");
        assert_eq!(cluster.steps().len(), 2, "replication {replication}: {:?}", cluster.steps());
        cluster.assert_settled();
    }
}

#[test]
fn a_namespace_of_release_0_2_is_merged_after_the_migration() {
    let mut cluster = Cluster::with_groups(4, 4);
    let mut migrated = found(&[3; 3], settings(4, None));
    done(&mut migrated, &Change::Finalize { to: 6, nodes: vec![A, B, C] });
    done(&mut migrated, &Change::Finalized { to: 6 });
    assert_eq!(sizes(&migrated), [1; 4]);

    cluster.map.namespaces = migrated.namespaces;
    cluster.run(1);
    assert_eq!(sizes(&cluster.map), [4]);
    cluster.assert_settled();
}

#[test]
fn the_size_limit_does_not_apply_to_a_merge_that_was_asked_for() {
    let mut cluster = Cluster::with_groups(4, 2);
    cluster.set_shard_bytes(400 * GIB);
    cluster.set_groups(Some(1));
    cluster.run(1);
    assert_eq!(sizes(&cluster.map), [4]);
}

#[test]
fn an_automatic_merge_waits_until_all_nodes_have_run_for_ten_seconds() {
    let mut cluster = Cluster::with_groups(4, 2);
    cluster.view.alive.insert(C, cluster.view.now);
    cluster.set_groups(None);
    cluster.run(9);
    assert_eq!(cluster.steps(), [""; 0]);
    cluster.run(5);
    assert_eq!(sizes(&cluster.map), [4]);
}

#[test]
fn nothing_is_sealed_while_a_member_is_unfit() {
    let faults: [fn(&mut Cluster); 6] = [
        |cluster| cluster.kill(C),
        |cluster| _ = cluster.view.halted.insert(C),
        |cluster| _ = cluster.view.broken_links.insert((B, C)),
        |cluster| _ = cluster.view.replicas.entry(C).or_default().rebuilding.insert(shard(2)),
        |cluster| _ = cluster.view.replicas.entry(C).or_default().receiving.insert(shard(2)),
        |cluster| _ = cluster.view.replicas.entry(C).or_default().damaged.insert(shard(2)),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut cluster = Cluster::with_groups(4, 2);
        fault(&mut cluster);
        cluster.set_groups(Some(1));
        cluster.run(5);
        assert_eq!(cluster.steps(), [""; 0], "fault {number}");
    }
}

#[test]
fn a_merge_is_given_up_after_three_seconds_and_retried_ten_seconds_later() {
    let mut cluster = Cluster::with_groups(4, 2);
    cluster.lagging = Some((shard(2), C));
    cluster.seal();
    cluster.run(5);
    assert!(!cluster.is_sealed());
    cluster.lagging = None;
    cluster.run(10);
    assert_eq!(cluster.steps(), ["seal [0, 2]", "unseal 0", "unseal 2", "seal [0, 2]", "regroup [0, 2]"]);
    let times: Vec<u64> =
        cluster.log.iter().filter(|(_, change)| is_step(change)).map(|(at, _)| *at).collect();
    // The planner sees the effect of a change one round later.
    assert_eq!(times[1] - times[0], 3 * SECOND + ROUND_MICROS);
    assert_eq!(times[3] - times[2], 10 * SECOND + ROUND_MICROS);
}

#[test]
fn a_merge_is_given_up_at_once_if_a_member_dies_or_the_setting_is_changed_back() {
    let causes: [fn(&mut Cluster); 2] = [|cluster| cluster.kill(C), |cluster| cluster.set_groups(Some(2))];
    for cause in causes {
        let mut cluster = Cluster::with_groups(4, 2);
        cluster.seal();
        cause(&mut cluster);
        cluster.round();
        assert_eq!(cluster.steps(), ["seal [0, 2]", "unseal 0", "unseal 2"]);
    }
}

#[test]
fn a_new_planner_completes_a_merge_that_has_begun() {
    let mut cluster = Cluster::with_groups(4, 2);
    cluster.seal();
    cluster.planner = Planner::default();
    cluster.run(1);
    assert_eq!(cluster.steps(), ["seal [0, 2]", "regroup [0, 2]"]);
}

#[test]
fn reports_for_an_epoch_without_a_leader_do_not_count() {
    let mut cluster = Cluster::with_groups(4, 2);
    cluster.seal();
    cluster.report();
    cluster.view.led.clear();
    for (shard, row) in cluster.map.groups.clone() {
        assert!(!has_regroup(&cluster.plan()), "{shard:?} has no leader");
        done(&mut cluster.map, &Change::Led { shard, epoch: row.register.epoch() });
    }
    assert!(has_regroup(&cluster.plan()));
}

#[test]
fn every_member_must_report_the_latest_epoch_of_every_group() {
    let mut cluster = Cluster::with_groups(4, 2);
    let before = cluster.map.groups.clone();
    cluster.seal();
    cluster.round();
    for (shard, row) in before {
        for store in [A, B, C] {
            cluster.report();
            assert!(has_regroup(&cluster.plan()));
            cluster.view.sealed.entry(shard).or_default().remove(&store);
            assert!(!has_regroup(&cluster.plan()), "{store} has not reported {shard:?}");
            cluster.view.sealed.entry(shard).or_default().insert(store, row.register.epoch());
            assert!(!has_regroup(&cluster.plan()), "{store} has reported an earlier epoch of {shard:?}");
            cluster.report();
            cluster.view.replicas.entry(store).or_default().damaged.insert(shard);
            assert!(!has_regroup(&cluster.plan()), "the replica of {shard:?} on {store} is damaged");
            cluster.view.replicas.clear();
        }
    }
}
