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
fn blocks_share_an_item_and_their_commands_see_each_other() {
    let world = World::new();
    let text = lines("INCR n · LPUSH n x · INCR n · SETNX n 0 · INCR n");
    let list = text.list();
    let blocks = [&list[..3], &list[3..]].map(|commands| kvorum_model::as_block(&commands.iter().copied()));
    let blocks = blocks.iter().map(|(spec, words)| (*spec, Args::new(words)));
    let batch = commands(&world.context(), blocks, None);
    assert_eq!((items(&batch), batch.items[0].effects.len()), (vec![Some(0); 2], 1));
    let Reply::Array(first) = &batch.done[0].reply else { panic!("{batch:?}") };
    assert!(matches!(first[..], [Reply::Integer(1), Reply::Error(_), Reply::Integer(2)]), "{first:?}");
    assert_eq!(batch.done[1].reply, Reply::Array(vec![Reply::Integer(0), Reply::Integer(3)]));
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
        let blind = blind_writes::BlindWrites::of(&list, context.local, context.now_ms - dice.u64(..2));
        if let Some(batch) = blind.and_then(|blind| blind.accept(&context)) {
            assert_eq!(outcome(batch), outcome(commands(&context, list.iter().copied(), None)));
            accepted += 1;
        }
    }
    assert!(accepted > 50, "{accepted}");
}
