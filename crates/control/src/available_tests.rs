//! The safeguards of a cluster whose only data is in an available namespace.

use super::*;
use crate::change::Change;
use crate::decommission::check_forced_removal;
use crate::map::{ClusterId, NamespaceRow, NodeInfo};
use crate::replication_change::completions;
use crate::safety::{has_caught_up, obstacles_to_replacing, obstacles_to_stopping, zones_at_risk};
use kvorum_catalog::settings::{NamespaceChange, NamespaceSettings};
use kvorum_catalog::version::NEWEST;

const CARTS: u16 = 17;

struct Case {
    map: Map,
    view: View,
}

impl Case {
    /// Returns a cluster with a node `n1`, `n2`, … for each zone, in which all replicas are complete.
    fn new(zones: &[&str], version: u16, replication: Option<u8>) -> Case {
        let node = |(number, zone): (u64, &&str)| {
            let (name, peer, zone) = (format!("n{number}"), format!("n{number}:1"), (*zone).to_owned());
            (StoreId(number), NodeInfo { name, peer, zone, founding_version: version, ..NodeInfo::default() })
        };
        let nodes: BTreeMap<_, _> = (1..).zip(zones).map(node).collect();
        let settings = NamespaceSettings { replication, ..NamespaceSettings::new(Mode::Available) };
        let row = NamespaceRow { name: "carts".into(), settings, active: false, dropped: false };
        let mut map = Map::default();
        let found =
            Change::Found { cluster: ClusterId(1), nodes: nodes.clone(), namespaces: [(CARTS, row)].into() };
        map.apply(&found).unwrap();
        (map.version, map.voters) = (1, nodes.keys().copied().take(5).collect());
        let placement = Some(map.placement_digest());
        let report = AvailableReport { placement, used: [CARTS].into(), ..AvailableReport::default() };
        let mut view = View::default();
        for (store, info) in nodes {
            view.alive.insert(store, 0);
            view.available.insert(store, report.clone());
            view.zones.extend((!info.zone.is_empty()).then_some((store, info.zone)));
        }
        Case { map, view }
    }

    fn without_zones(nodes: usize) -> Case {
        Case::new(&vec![""; nodes], NEWEST, None)
    }

    fn report(&mut self, number: u64) -> &mut AvailableReport {
        self.view.available.get_mut(&StoreId(number)).unwrap()
    }

    fn set_fetching(&mut self, number: u64, sources: &[u64]) {
        self.report(number).incomplete.insert(CARTS);
        self.report(number).sources = sources.iter().copied().map(StoreId).collect();
    }

    fn kill(&mut self, number: u64) {
        self.view.alive.remove(&StoreId(number));
        self.view.dead.insert(StoreId(number), 0);
    }

    fn may_stop(&self, number: u64) -> bool {
        obstacles_to_stopping(&self.map, &self.view, StoreId(number)).is_empty()
    }

    fn has_caught_up(&self, number: u64) -> bool {
        has_caught_up(&self.map, &self.view, StoreId(number))
    }

    fn replicas(&self) -> AvailableReplicas<'_> {
        AvailableReplicas::of(&self.map, &self.view)
    }
}

/// Regression test: readiness and `may-stop` counted only the groups of strong namespaces.
#[test]
fn a_node_that_lacks_entries_is_not_ready_and_keeps_the_others_from_stopping() {
    let mut case = Case::without_zones(3);
    assert!(case.may_stop(2) && case.has_caught_up(1) && case.replicas().fetching().is_empty());
    case.set_fetching(1, &[2, 3]);
    assert!(!case.has_caught_up(1) && case.may_stop(1));
    assert_eq!(
        obstacles_to_stopping(&case.map, &case.view, StoreId(2)),
        [
            "the available namespace `carts` would have no quorum of complete replicas without n2",
            "still fetching entries: n1"
        ]
    );
    let sources = vec![StoreId(2), StoreId(3)];
    assert_eq!(
        case.replicas().fetching(),
        [Fetching { store: StoreId(1), namespaces: vec![CARTS], sources }]
    );
}

/// Regression test: the damaged store waited for a quorum that two replicas never have without it.
#[test]
fn a_damaged_store_is_replaced_if_each_write_has_another_copy() {
    for (replication, may_replace) in [(1, false), (2, true), (3, true)] {
        let mut case = Case::new(&[""; 3], NEWEST, Some(replication));
        case.kill(3);
        let obstacles = |case: &Case| obstacles_to_replacing(&case.map, &case.view, StoreId(3));
        assert_eq!(obstacles(&case).is_empty(), may_replace, "replication {replication}");
        case.set_fetching(1, &[2]);
        assert!(!obstacles(&case).is_empty(), "replication {replication}");
    }
}

/// Regression test: a node that was about to stop counted as the other copy.
#[test]
fn a_damaged_store_is_kept_while_the_other_copy_may_stop() {
    let mut case = Case::without_zones(5);
    case.kill(3);
    assert!(obstacles_to_replacing(&case.map, &case.view, StoreId(3)).is_empty());

    assert!(case.map.stop_permit.grant(StoreId(1), None, 0));
    assert!(!obstacles_to_replacing(&case.map, &case.view, StoreId(3)).is_empty());
}

/// Regression test: a backup was refused because of an unused namespace, as soon as two of five nodes were down.
#[test]
fn a_key_has_a_replica_unless_all_of_its_nodes_are_missing() {
    let case = Case::without_zones(5);
    assert!(case.map.has_replica_without(CARTS, |store| store.0 <= 2));
    assert!(!case.map.has_replica_without(CARTS, |store| store.0 <= 3));
}

/// Regression test: each node was counted by itself, although the two that remain could not reach each other.
#[test]
fn a_broken_link_between_the_others_keeps_a_node_from_stopping() {
    let mut case = Case::without_zones(3);
    case.view.broken_links.insert((StoreId(1), StoreId(3)));
    assert!(!case.may_stop(2) && case.may_stop(1) && case.may_stop(3));
}

/// Regression test: a source behind a broken link counted as dead, and the node as ready.
#[test]
fn a_node_waits_for_a_source_that_only_others_hear() {
    let mut case = Case::without_zones(3);
    case.set_fetching(1, &[3]);
    case.kill(3);
    assert!(case.has_caught_up(1));
    case.view.hears.insert(StoreId(2), [StoreId(1), StoreId(3)].into());
    assert!(!case.has_caught_up(1));
}

#[test]
fn a_report_counts_only_for_the_placement_that_it_names() {
    for placement in [None, Some(7)] {
        let mut case = Case::without_zones(3);
        case.report(1).placement = placement;
        assert!(!case.has_caught_up(1) && !case.may_stop(2));
    }
}

#[test]
fn a_dead_halted_or_damaged_replica_keeps_the_others_from_stopping() {
    let faults: [fn(&mut Case); 3] = [
        |case| case.kill(5),
        |case| _ = case.view.halted.insert(StoreId(5)),
        |case| _ = case.report(5).damaged.insert(CARTS),
    ];
    for fault in faults {
        let mut case = Case::without_zones(5);
        fault(&mut case);
        assert!(!case.may_stop(1) && case.may_stop(5) && case.replicas().without_quorum().is_empty());
    }
    for replication in [1, 2] {
        assert!(!Case::new(&[""; 3], NEWEST, Some(replication)).may_stop(1));
    }
}

#[test]
fn a_namespace_that_no_node_uses_delays_nothing() {
    let mut case = Case::without_zones(5);
    (1..=5).for_each(|number| case.report(number).used.clear());
    case.set_fetching(1, &[2]);
    assert!(case.has_caught_up(1) && case.may_stop(2) && case.replicas().fetching().is_empty());
    case.view.available.remove(&StoreId(2));
    assert!(!case.has_caught_up(1), "a node that has reported nothing may have entries");
}

#[test]
fn a_dead_source_blocks_neither_readiness_nor_its_own_replacement() {
    let mut case = Case::without_zones(5);
    case.set_fetching(1, &[5]);
    assert!(!case.has_caught_up(1) && !case.may_stop(5));
    case.kill(5);
    assert!(case.has_caught_up(1) && case.may_stop(5) && !case.may_stop(2));
}

#[test]
fn the_loss_of_a_quorum_is_reported() {
    let mut case = Case::without_zones(5);
    case.kill(5);
    let notes = |case: &Case| check_forced_removal(&case.map, &case.view, StoreId(5)).unwrap();
    assert_eq!(notes(&case), ["possibly lost: writes to `carts` that only `n5` had stored"]);
    case.set_fetching(4, &[5]);
    assert!(notes(&case)[0].ends_with("are down or lack entries: n4, n5"), "{:?}", notes(&case));
    case.kill(4);
    assert_eq!(case.replicas().without_quorum(), [CARTS]);
}

#[test]
fn zones_protect_an_available_namespace_from_cluster_version_5() {
    let zones = ["a", "b", "c", "a", "b", "c"];
    let risks = |case: &Case| zones_at_risk(&case.map, &case.view);
    let mut case = Case::new(&zones, 5, None);
    assert_eq!(risks(&case), []);
    case.kill(3);
    assert!(case.may_stop(6) && !case.may_stop(1));
    let before = Case::new(&zones, 4, None);
    assert!(
        before.map.nodes.values().all(|row| row.info.zone.is_empty()),
        "as release 0.3.0 applied this entry"
    );
    assert_eq!(risks(&before).len(), 3);
    assert_eq!(risks(&before)[0], ("a".to_owned(), "keys of `carts`".to_owned()));
}

/// Regression test: `may-stop` judged by the new factor, although the entries still had one copy.
#[test]
fn no_node_may_stop_until_all_have_copied_their_entries_for_a_higher_factor() {
    let raise = Change::SetNamespace { id: CARTS, changes: vec![NamespaceChange::Replication(None)] };
    let mut earlier = Case::new(&[""; 3], 6, Some(1));
    earlier.map.apply(&raise).unwrap();
    assert_eq!(earlier.map.replication_changes().count(), 0, "as release 0.5.0 applies this entry");

    let mut case = Case::new(&[""; 3], NEWEST, Some(1));
    case.map.apply(&raise).unwrap();
    let (_, change) = case.map.replication_changes().next().unwrap();

    for number in 1..=3 {
        assert_eq!(completions(&case.map, &case.view).count(), 0);
        assert!(!case.may_stop(1) && !case.replicas().fetching().is_empty());
        case.report(number).changes.insert(CARTS, ChangeProgress { change, has_copied: true });
    }

    let end = completions(&case.map, &case.view).next().unwrap();
    case.map.apply(&end).unwrap();
    assert!(case.may_stop(1));
}
