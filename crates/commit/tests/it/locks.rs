//! The order, bounds and leases of the lock table.

use kvorum_commit::{
    BatchId, Contact, GrantId, LEASE_MICROS, Locks, Participant, PrepareRecord, Rules, SERIAL_MAX, Scope,
};
use kvorum_sync::{Epoch, Moment, OpId};
use std::collections::{BTreeMap, BTreeSet};

const START: Moment = Moment(0);

fn leader() -> Participant<u8, ()> {
    Participant::recover(Epoch::new(3).unwrap(), Rules::default(), BTreeMap::new(), Vec::new(), START)
}

fn keys(keys: &[u64]) -> Scope {
    keys.iter().copied().collect()
}

fn request(locks: &mut Locks, scope: Scope) -> GrantId {
    locks.request(scope, START).unwrap()
}

#[test]
fn conflicting_locks_are_granted_in_order_of_arrival() {
    let mut locks = leader().locks;
    let ids = [keys(&[1]), keys(&[1, 2]), keys(&[2]), Scope::All, keys(&[3])]
        .map(|scope| request(&mut locks, scope));
    for next in ids {
        assert_eq!(locks.holders(&Scope::All).collect::<Vec<_>>(), [next]);
        locks.release(next);
    }
    assert!(locks.is_empty());
}

#[test]
fn a_queued_lock_delays_neither_commands_nor_locks_on_other_keys() {
    let mut locks = leader().locks;
    let ids = [keys(&[1]), keys(&[1, 2]), keys(&[3])].map(|scope| request(&mut locks, scope));
    assert_eq!(ids.map(|id| locks.is_granted(id)), [true, false, true]);
    assert_eq!(locks.contact(Some(2)), Contact::Free);
}

#[test]
fn a_waiting_command_runs_before_the_next_batch() {
    let mut locks = leader().locks;
    let [first, second] = [keys(&[1]), keys(&[1])].map(|scope| request(&mut locks, scope));
    let reservation = locks.reserve(keys(&[1])).unwrap();
    locks.release(first);
    assert_eq!(locks.contact(Some(1)), Contact::Free);
    locks.release(reservation);
    assert!(locks.is_granted(second));
}

#[test]
fn locks_and_reservations_have_separate_bounds_and_distinct_ids() {
    let mut locks = leader().locks;
    let reserved: Vec<_> = (0..2_000).map_while(|_| locks.reserve(keys(&[2_000]))).collect();
    let granted: Vec<_> = (0..2_000).map_while(|key| locks.request(keys(&[key]), START)).collect();
    assert_eq!((reserved.len(), granted.len()), (1_024, 1_024));
    locks.release(reserved[0]);
    locks.release(granted[0]);
    let later = [locks.reserve(Scope::All).unwrap(), request(&mut locks, Scope::All)];
    let ids: BTreeSet<_> = reserved.into_iter().chain(granted).chain(later).collect();
    assert_eq!(ids.len(), 2_050);
    assert!(ids.iter().all(|id| id.epoch() == locks.epoch() && id.serial() > SERIAL_MAX));
}

#[test]
fn a_lease_ends_unless_it_is_renewed() {
    let mut locks = leader().locks;
    let [first, second, third] = [1, 1, 1].map(|key| request(&mut locks, keys(&[key])));
    assert!(locks.renew(third, Moment(1)));
    locks.expire(Moment(LEASE_MICROS - 1));
    assert!(locks.is_granted(first));
    locks.expire(Moment(LEASE_MICROS));
    assert!(locks.is_granted(third));
    assert!(!locks.renew(first, Moment(LEASE_MICROS)) && !locks.renew(second, Moment(LEASE_MICROS)));
}

#[test]
fn a_prepared_lock_shrinks_and_stays_until_its_resolution_is_committed() {
    let mut leader = leader();
    let [all, other] = [Scope::All, keys(&[3])].map(|scope| request(&mut leader.locks, scope));
    let batch = BatchId { home: 1, grant: OpId::ZERO };
    let record = PrepareRecord { shard: 0, slot: 0, used: keys(&[1, 2]), written: keys(&[1]), content: () };
    leader.prepare(all, batch, vec![record], START);
    assert!(leader.locks.is_granted(other));
    leader.locks.release(all);
    leader.locks.expire(Moment(LEASE_MICROS));
    leader.resolve(batch, OpId::new(all.epoch(), 2));
    leader.settle(|_| false);
    let contacts = [1, 2, 3].map(|key| leader.locks.contact(Some(key)));
    assert_eq!(contacts, [Contact::Written, Contact::Locked, Contact::Free]);
    leader.settle(|_| true);
    assert!(leader.locks.is_empty());
}
