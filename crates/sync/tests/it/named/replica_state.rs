//! Counterexamples for which members count in a majority: wiped disks, truncated logs and membership changes.

use kvorum_sync::{Durable, Members, OpId, Register, ReplicaState, Rule};

use super::assert_rule_is_needed;
use crate::group::{Group, config, epoch, store};

#[test]
fn wiped_disk_same_id_votes() {
    // Item X is on A and B. B's disk is wiped, and B returns under its old id, marked as rebuilding.
    assert_rule_is_needed(Rule::RebuildingDoesNotCount, |config| {
        let mut group = Group::led(config);
        group.cut_off(3);
        group.propose(1, &[]).unwrap();
        group.run();
        group.heal();
        group.crash(1);
        group.crash(2);
        group.member(2).durable =
            Durable { replica_state: ReplicaState::Rebuilding { until: OpId::MAX }, ..Durable::default() };
        group.member(2).tree.clear();
        group.start(2);
        group.nominate(3, 2, &[1, 2, 3]);
        group.settle();
        // Member 3 must not become leader while the only member that still has the acknowledged write is
        // unavailable.
        !group.leads(3)
    });
}

#[test]
fn a_wiped_disk_with_a_new_id_counts_in_no_majority() {
    let mut group = Group::led(&config());
    group.cut_off(3);
    group.propose(1, &[]).unwrap();
    group.run();
    group.heal();
    group.crash(1);
    group.crash(2);
    group.add(4, &config(), Durable::default());
    group.nominate(3, 2, &[1, 2, 3]);
    group.settle();
    assert!(!group.leads(3));
}

#[test]
fn power_cycle_in_written() {
    // In a weaker durability class, a power failure truncates member 2's log, which loses an acknowledged
    // item.
    assert_rule_is_needed(Rule::CutLogRebuilds, |config| {
        let mut group = Group::led(config);
        group.cut_off(3);
        let written = group.propose(1, &[]).unwrap();
        group.run();
        group.heal();
        group.crash(1);
        group.crash(2);
        group.member(2).durable.tail.remove(&written);
        group.member(2).tree.remove(&written);
        group.start_intact(2, false);
        group.nominate(3, 2, &[1, 2, 3]);
        group.settle();
        !group.leads(3)
    });
}

#[test]
fn late_led_report_two_adds() {
    let members = |list: &[u64]| Members::of(&list.iter().copied().map(store).collect::<Vec<_>>());
    let mut register = Register::new(members(&[1, 2, 3]));
    let (first, _) = register.nominate(epoch(0), members(&[1, 2, 3, 4])).unwrap();
    let (second, membership) = register.nominate(epoch(0), members(&[1, 2, 3, 5])).unwrap();
    assert_eq!(membership.old, members(&[1, 2, 3]), "until the last nomination leads, old stays old");
    // The report that the first nominee has become leader arrives late. Its member list {1, 2, 3, 4} must not
    // become current alongside {1, 2, 3, 5}.
    assert!(!register.led(first));
    assert!(register.led(second));
    assert_eq!(register.current(), &members(&[1, 2, 3, 5]));
    assert!(register.nominate(epoch(0), members(&[1, 2, 3, 4])).is_err(), "one member at a time");
}
