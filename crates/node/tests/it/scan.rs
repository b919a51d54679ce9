//! `SCAN`, `KEYS` and `DBSIZE`.

use crate::support::{Client, World, show};
use crate::world;
use kvorum_model::Reply;
use kvorum_node::{Step, Transaction, TransactionOutcome};
use std::collections::HashSet;

fn page(client: &mut Client, cursor: &str, options: &str) -> (String, Vec<String>) {
    match client.run(&format!("SCAN {cursor} {options}")).remove(0) {
        Reply::Array(mut parts) => match (parts.pop(), parts.pop()) {
            (Some(Reply::Array(keys)), Some(cursor)) => (show(&cursor), keys.iter().map(show).collect()),
            other => panic!("{other:?}"),
        },
        other => panic!("{}", show(&other)),
    }
}

fn scan(client: &mut Client, options: &str, mut between: impl FnMut(&mut Client, usize)) -> Vec<String> {
    let (mut cursor, mut all, mut calls) = ("0".to_owned(), Vec::new(), 0);
    loop {
        let (next, keys) = page(client, &cursor, options);
        all.extend(keys);
        calls += 1;
        if next == "0" {
            return all;
        }
        cursor = next;
        between(client, calls);
    }
}

#[test]
fn a_scan_returns_each_key_once() {
    let world = World::new();
    let mut client = Client::new(&world.open());
    let sets: Vec<_> = (0..500).map(|i| format!("SET key:{i} v")).collect();
    client.run(&sets.join(";"));
    for count in [1, 7, 10, 499, 500, 1000] {
        let keys = scan(&mut client, &format!("COUNT {count}"), |_, _| ());
        assert_eq!(keys.len(), 500, "COUNT {count}");
        assert_eq!(keys.iter().collect::<HashSet<_>>().len(), 500);
    }
    assert_eq!(scan(&mut client, "MATCH key:49?", |_, _| ()).len(), 10);
    assert_eq!(scan(&mut client, "TYPE string COUNT 100", |_, _| ()).len(), 500);
    assert_eq!(scan(&mut client, "TYPE list COUNT 100", |_, _| ()).len(), 0);
    assert_eq!(client.text("DBSIZE"), "500");
    assert!(matches!(&client.run("KEYS key:1*")[0], Reply::Array(keys) if keys.len() == 111));
}

#[test]
fn keys_present_throughout_are_returned_while_others_come_and_go() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    let sets: Vec<_> = (0..300).map(|i| format!("SET stay:{i} v; SET go:{i} v")).collect();
    client.run(&sets.join(";"));
    let mut writer = Client::new(&node);
    let keys = scan(&mut client, "COUNT 5", |_, call| {
        writer.run(&format!("SET come:{call} v; DEL go:{call}; SET stay:{} again", call % 300));
    });
    let keys: HashSet<_> = keys.into_iter().collect();
    for i in 0..300 {
        assert!(keys.contains(&format!("stay:{i}")), "stay:{i}");
    }
}

/// The largest valid cursor. JavaScript clients round larger numbers, and would resume at the wrong position.
const CURSOR_MAX: u64 = (1 << 53) - 1;

#[test]
fn cursors_are_valid_on_every_connection_and_after_a_restart() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    client.run("MSET {t}a 1 {t}b 2 {t}c 3");
    let (cursor, first) = page(&mut client, "0", "COUNT 1");
    assert!((1..=CURSOR_MAX).contains(&cursor.parse::<u64>().unwrap()), "{cursor}");
    let mut other = Client::new(&node);
    // After a lost reply, the same cursor returns the same page again.
    assert_eq!(page(&mut other, &cursor, "COUNT 1").1, page(&mut client, &cursor, "COUNT 1").1);
    drop((client, other, node));
    let node = world.open();
    let mut client = Client::new(&node);
    assert_eq!(
        (first, page(&mut client, &cursor, "").1),
        (vec!["{t}a".into()], vec!["{t}b".into(), "{t}c".into()])
    );
    // The key after which the scan resumes may have been deleted, and its position lost with it.
    client.run("DEL {t}a");
    drop((client, node));
    let node = world.open();
    let mut client = Client::new(&node);
    assert_eq!(page(&mut client, &cursor, "").1, ["{t}b", "{t}c"]);
    (0..2).for_each(|_| node.upkeep().unwrap());
    node.flush().unwrap();
    while node.run_background().unwrap() {}
    drop((client, node));
    let node = world.open();
    assert_eq!(page(&mut Client::new(&node), &cursor, "").1, ["{t}b", "{t}c"]);
    assert_eq!(Client::of(&node, "1").text(&format!("SCAN {cursor}")), "[0 []]");
    assert_eq!(Client::new(&node).text(&format!("SCAN {}", CURSOR_MAX + 1)), "-ERR invalid cursor");
    assert_eq!(Client::new(&node).text(&format!("SCAN {CURSOR_MAX}")), "[0 []]");
}

/// A load balancer sends each call to a different node, one of which has just restarted.
#[test]
fn a_scan_continues_on_any_node_while_keys_change() {
    world::run(async {
        let mut world = world::World::new().await;
        for key in 0..60 {
            world.client(0).call(&format!("SET stay:{key} v")).await;
            world.client(0).call(&format!("SET go:{key} v")).await;
        }
        let (mut found, mut cursor, mut call) = (HashSet::new(), "0".to_owned(), 0);
        while call == 0 || cursor != "0" {
            let reply = world.client(call % 3).call(&format!("SCAN {cursor} COUNT 3")).await;
            let Reply::Array(parts) = &reply else {
                assert_eq!(world::code(&reply), "TRYAGAIN", "no shard has a leader for a while");
                continue;
            };
            found.extend(world::list(&parts[1]).iter().map(world::text));
            cursor = world::text(&parts[0]);
            assert!(cursor.parse::<u64>().unwrap() <= CURSOR_MAX);
            call += 1;
            if call == 7 {
                world.restart(0);
            }
            world.client(1).call(&format!("DEL go:{}", call % 60)).await;
            world.client(1).call(&format!("SET come:{call} v")).await;
        }
        (0..60).for_each(|key| assert!(found.contains(&format!("stay:{key}")), "{key} of {found:?}"));
    });
}

#[test]
fn a_scan_sees_earlier_writes_of_its_pipeline() {
    let world = World::new();
    let mut client = Client::new(&world.open());
    assert_eq!(client.text("DBSIZE; KEYS *; SCAN 0"), "0 [] [0 []]");
    assert_eq!(
        client.text("SET a 1; DBSIZE; SET b 1; KEYS *; DEL a; SCAN 0; DBSIZE"),
        "OK 1 OK [b a] 1 [0 [b]] 1"
    );
}

#[test]
fn keyspace_commands_see_earlier_writes_of_their_transaction() {
    let world = World::new();
    let mut client = Client::new(&world.open());
    client.run("MSET a 1 b 2 c 3");
    assert_eq!(
        client.exec_text("DBSIZE; DEL a; SET d 4; SET b 5; DBSIZE; KEYS [abd]; SET e 6; DBSIZE"),
        "3 1 OK OK 3 [b d] OK 4"
    );
    assert_eq!(
        client.exec_text("SET f 1; FLUSHDB; DBSIZE; SET g 1; KEYS *; SCAN 0"),
        "OK OK 0 OK [g] [0 [g]]"
    );
    assert_eq!(client.text("KEYS *"), "[g]");
}

#[test]
fn a_transaction_reads_all_keys_again_if_they_change() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    client.run("MSET a 1 b 2");
    let words: [&[&[u8]]; 2] = [&[b"SET", b"c", b"3"], &[b"DBSIZE"]];
    let requests = words.map(|words| crate::support::request(client.namespace, words));
    let mut other = Client::new(&node);
    for round in 0.. {
        match node.transaction(&mut client.session, &requests, &client.watched) {
            Step::Blocked(prefetch) => client.session.resume(prefetch.run()),
            Step::Done(Transaction { outcome: TransactionOutcome::Done(replies), .. }) => {
                assert_eq!(replies[1], Reply::Integer(3 + 3));
                break;
            }
            _ => panic!("neither blocked nor done"),
        }
        if round < 3 {
            other.run(&format!("SET other{round} 1"));
        }
    }
    // Each of the three changes made the transaction read the keys again.
    assert_eq!(client.text("DBSIZE"), "6");
}

#[test]
fn a_pattern_with_a_literal_prefix_scans_only_that_prefix() {
    let world = World::new();
    let mut client = Client::new(&world.open());
    let sets: Vec<_> = (0..300).map(|i| format!("SET a:{i} v; SET b:{i} v; SET c:{i} v")).collect();
    client.run(&sets.join(";"));
    client.pipeline(&[vec![b"SET".to_vec(), vec![0xff, 0xff, b'x'], b"v".to_vec()]]);
    let mut calls = 1;
    assert_eq!(scan(&mut client, "MATCH b:* COUNT 50", |_, call| calls = call + 1).len(), 300);
    assert!(calls <= 7, "{calls} calls: other keys count too");
    let (cursor, keys) = page(&mut client, "0", "MATCH b:* COUNT 50");
    assert_eq!(keys.len(), 50);
    for other in ["a:*", "c:*", "x"] {
        let (_, keys) = page(&mut client, &cursor, &format!("MATCH {other} COUNT 1000"));
        assert!(
            keys.iter().all(|key| key.starts_with(&other[..1])),
            "another pattern with the cursor: {keys:?}"
        );
    }
    let of = |client: &mut Client, pattern: &[u8]| match client
        .pipeline(&[vec![b"KEYS".to_vec(), pattern.to_vec()]])
        .remove(0)
    {
        Reply::Array(keys) => keys.len(),
        other => panic!("{}", show(&other)),
    };
    assert_eq!(of(&mut client, b"a:1?"), 10);
    assert_eq!(of(&mut client, b"\xff\xff*"), 1);
    assert_eq!(of(&mut client, b"\xff*x"), 1);
    assert_eq!(of(&mut client, b"a:7"), 1);
    assert_eq!(of(&mut client, b""), 0);
    assert_eq!(of(&mut client, b"*"), 901);
}

#[test]
fn randomkey_returns_only_existing_keys() {
    let world = World::new();
    let mut client = Client::new(&world.open());
    assert_eq!(client.run("RANDOMKEY")[0], Reply::Nil);
    assert_eq!(client.run("SET only v; RANDOMKEY")[1], Reply::bulk("only"));
    assert_eq!(client.run("DEL only; SET gone v PX 1")[0], Reply::Integer(1));
    world.clock.add(2);
    assert_eq!(client.run("RANDOMKEY")[0], Reply::Nil, "deleted or expired");
    let sets: Vec<_> = (0..300).map(|i| format!("SET key:{i} v")).collect();
    client.run(&sets.join(";"));
    let drawn: HashSet<String> = (0..200).map(|_| client.text("RANDOMKEY")).collect();
    assert!(drawn.len() > 20, "{drawn:?}");
    assert!(drawn.iter().all(|key| sets.contains(&format!("SET {key} v"))), "{drawn:?}");
}
