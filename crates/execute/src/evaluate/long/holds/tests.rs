use super::*;

const NAMESPACE: NamespaceId = NamespaceId::ZERO;

fn named(key: &[u8]) -> Scope {
    Scope::from_iter([user_lock(key)])
}

fn queue(holds: &Arc<KeyHolds>, keys: Scope) -> Hold {
    let claim = Claim { shards: vec![ShardRange::all_of(NAMESPACE)], keys, is_read_only: false };
    let hold = holds.queue(claim, None);
    hold.set_busy(true);
    hold
}

#[test]
fn only_a_running_unit_delays_the_writers_of_its_keys() {
    let holds = Arc::default();
    let hold = queue(&holds, named(b"key"));
    assert!(holds.waiter_for_key(None, NAMESPACE, b"key").is_none());

    assert!(hold.start(1, false));
    assert!(holds.waiter_for_key(None, NAMESPACE, b"key").is_some());
    assert!(holds.waiter_for_key(Some(&hold), NAMESPACE, b"key").is_none());
    assert!(holds.waiter_for_key(None, NAMESPACE, b"other").is_none());
    assert!(holds.waiter_for_key(None, NamespaceId::ENTITY, b"key").is_none());

    hold.release();
    assert!(holds.waiter_for_key(None, NAMESPACE, b"key").is_none());
    assert!(hold.is_exposed() && holds.may_publish(shard_of(NAMESPACE, b"key"), b"key"));

    drop(hold);
    assert!(holds.is_empty() && holds.all.lock().is_empty());
}

#[test]
fn units_start_in_turn_and_after_the_writers_that_have_waited() {
    let holds = Arc::default();
    let first = queue(&holds, named(b"key"));
    let second = queue(&holds, Scope::All);
    let third = queue(&holds, named(b"other"));
    assert!(!second.start(1, false) && first.start(1, false));

    let writer = holds.waiter_for_key(None, NAMESPACE, b"key").unwrap();
    drop(first);
    holds.all.lock().get_mut(&writer.id).unwrap().idle_since = None;
    assert!(!second.start(2, false) && !third.start(2, false));

    drop(writer);
    assert!(second.start(2, false) && !third.start(2, false));
}

#[test]
fn a_scan_exposes_named_keys_but_takes_the_time_of_a_unit_with_all() {
    for (keys, time_ms, is_exposed) in [(named(b"key"), 9, true), (Scope::All, 5, false)] {
        let holds = Arc::default();
        let hold = queue(&holds, keys);
        assert!(hold.start(5, false));

        assert_eq!(holds.time_for_scan(ShardRange::all_of(NAMESPACE), 9), time_ms);
        assert_eq!(hold.is_exposed(), is_exposed);
        assert_eq!(holds.earliest_time_ms(), 5);
    }
}

// Regression: a lock waited for all queued units, including those that came later.
#[test]
fn a_lock_waits_for_all_runs_of_the_first_unit_and_precedes_the_others() {
    let holds = Arc::default();
    let first = queue(&holds, named(b"key"));
    let second = queue(&holds, named(b"key"));
    let lock = holds.queue_lock(ShardRange::all_of(NAMESPACE), &named(b"key")).unwrap();
    lock.0.set_busy(true);
    assert!(!lock.has_come() && first.start(1, false));

    let repeated = holds.queue(first.with_entry(|entry| entry.claim.clone()), Some(&first));
    repeated.set_busy(true);
    drop(first);
    assert!(!lock.has_come() && repeated.start(2, false));

    drop(repeated);
    assert!(lock.has_come() && !second.start(3, false));
    drop(lock);
    assert!(second.start(3, false));
}

// Regression: it waited for the whole backlog, and the units of all other keys waited behind it.
#[test]
fn a_claim_on_all_keys_follows_the_first_unit_of_a_backlog() {
    let holds = Arc::default();
    let first = queue(&holds, named(b"key"));
    let second = queue(&holds, named(b"key"));
    let all = queue(&holds, Scope::All);
    assert!(queue(&holds, named(b"other")).start(1, false), "the first one may be waiting for a thread");
    assert!(!all.start(1, false) && first.start(1, false));
    assert!(queue(&holds, named(b"other")).start(1, false));
    assert!(holds.queue_lock(ShardRange::all_of(NAMESPACE), &named(b"other")).is_none());

    drop(first);
    let later = queue(&holds, Scope::All);
    assert!(!second.start(2, false) && all.start(2, false));

    drop(all);
    assert!(!later.start(3, false) && second.start(3, false));
}
