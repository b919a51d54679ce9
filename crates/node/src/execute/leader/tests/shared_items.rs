//! Writes and transactions that share a log item.

use super::*;

#[test]
fn repeated_writes_of_a_key_share_an_item_that_has_the_last_value() {
    let world = World::new();
    let text = lines("INCR n · SET b 1 · INCR n · DEL b · INCR n");
    let batch = run(&world, &text);
    assert_eq!(items(&batch), [Some(0); 5]);
    let [Effect::Put { value, .. }, Effect::Delete { .. }] = &batch.items[0].effects[..] else {
        panic!("{batch:?}")
    };
    assert_eq!(value.as_slice(), b"3");
}

/// Otherwise a client could compare and set with the version of a value that has since been replaced.
#[test]
fn a_version_that_a_client_or_script_has_seen_is_not_reused() {
    let world = World::new();
    // A script reaches only the keys of the group, such as `k2`.
    for text in
        ["SET a 1 · GETV a · SET a 2", "SET k2 1 · EVAL return(redis.call('GETV','k2')) 1 k2 · SET k2 2"]
    {
        assert_eq!(items(&run(&world, &lines(text))), [Some(0), None, Some(1)], "{text}");
    }
}

#[test]
fn transactions_share_an_item_with_a_record_for_each_unless_one_is_a_retry() {
    let world = World::new();
    let text = lines("INCR n · INCR n · SETNX n 0 · INCR n");
    let keys = [b"a", b"b", b"c"].map(|id| idempotency_record_key(id));
    let [a, b, c] = keys.each_ref().map(|key| Some(&key[..]));
    let (all, item, _) = transactions(&world.context(), &text.list(), &[(2, a), (1, b), (1, c)]).unwrap();
    let numbers = |numbers: &[i64]| Reply::Array(numbers.iter().copied().map(Reply::Integer).collect());
    assert_eq!(all, [numbers(&[1, 2]), numbers(&[0]), numbers(&[3])]);
    assert!(transactions(&world.context(), &text.list(), &[(2, a), (2, a)]).is_none());
    let (item, mut batch) = (item.unwrap(), Batch::new());
    assert_eq!((item.effects.len(), item.records.len()), (1, 2));
    for (_, record) in &item.records {
        batch.put(&world.tree, &record.key, op_at(99).version(), &record.value, Attributes::default());
    }
    world.store.write(&batch, Durability::Written).unwrap().wait().unwrap();
    assert!(transactions(&world.context(), &text.list(), &[(3, None), (1, c)]).is_none());
    let (retried, item, _) = transaction(&world.context(), &text.list()[3..], &[], c, TransactionMode::Multi);
    assert_eq!((replies(retried), item.is_none()), (vec![Reply::Integer(3)], true));
}

#[test]
fn blind_writes_give_the_item_of_an_evaluation_or_leave_the_commands_to_it() {
    let (world, mut dice, mut accepted) = (World::new(), fastrand::Rng::with_seed(1), 0);
    let plain = lines("SET a 1 · SET a 2 PX 50 · SETEX a 9 3 · SET b 4 · PSETEX b 7 5 · SET c 6 EX 1");
    let other = lines("SET a 7 NX · SET b 8 GET · SET a 9 KEEPTTL · SET c 1 EX 0 · SET c 1 PXAT 1 · DEL a");
    let (plain, other, context) = (plain.list(), other.list(), world.context());
    let outcome = |batch: EvaluatedBatch<'_>| {
        let effects: BTreeSet<_> =
            batch.items[0].effects.iter().map(|effect| format!("{effect:?}")).collect();
        (format!("{:?}", batch.done), batch.items[0].effects.len(), effects)
    };
    for _ in 0..300 {
        let list: Vec<_> = (0..10)
            .map(|_| if dice.u8(..20) == 0 { other[dice.usize(..6)] } else { plain[dice.usize(..6)] })
            .collect();
        let blind =
            blind_writes::BlindWrites::of(&list, context.services.limits, context.now_ms - dice.u64(..2));
        if let Some(batch) = blind.and_then(|blind| blind.accept(&context)) {
            assert_eq!(outcome(batch), outcome(commands(&context, list.iter().copied(), None)));
            accepted += 1;
        }
    }
    assert!(accepted > 50, "{accepted}");
}
