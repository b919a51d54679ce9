//! Data on disk that does not fit in the cache.

use crate::support::{Client, World, parse, try_open};
use kvorum_engine::fs::sim::{Fault, Operation, SimFs};
use kvorum_model::Reply;
use kvorum_node::Node;
use std::sync::Arc;

/// Opens a node with far more data than memory, most of it on disk.
fn cold(world: &mut World, keys: usize, value_bytes: usize) -> Node {
    world.settings.memory_bytes = 1 << 20;
    world.settings.max_value_bytes = Some(64 << 10);
    let node = world.open();
    let mut client = Client::new(&node);
    for i in 0..keys {
        let words = vec![b"SET".to_vec(), key(i), value(i, value_bytes)];
        assert_eq!(client.pipeline(&[words]), [Reply::Ok]);
    }
    node.flush().unwrap();
    node
}

fn key(i: usize) -> Vec<u8> {
    format!("key:{i}").into_bytes()
}

fn value(i: usize, bytes: usize) -> Vec<u8> {
    let mut state = i as u64 + 1;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as u8
    };
    (0..bytes).map(|_| next()).collect()
}

#[test]
fn every_command_finishes_however_small_the_cache_is() {
    let mut world = World::new();
    let node = cold(&mut world, 150, 40_000);
    let mut client = Client::new(&node);
    for i in 0..150 {
        assert_eq!(client.get(&key(i)), Some(value(i, 40_000)), "{i}");
    }
    let all: Vec<_> = (0..150).map(key).collect();
    let mget: Vec<_> = std::iter::once(b"MGET".to_vec()).chain(all.iter().cloned()).collect();
    let Reply::Array(values) = client.pipeline(&[mget]).remove(0) else { panic!("no array") };
    for (i, found) in values.iter().enumerate() {
        assert_eq!(*found, Reply::bulk(value(i, 40_000)), "{i}");
    }
    // Pipeline read-modify-write commands on the same keys.
    let appends: Vec<_> =
        all.iter().map(|key| vec![b"APPEND".to_vec(), key.clone(), b"!".to_vec()]).collect();
    assert!(client.pipeline(&appends[..20]).iter().all(|reply| *reply == Reply::Integer(40_001)));
    let words: Vec<_> = all[..30].iter().map(|key| String::from_utf8(key.clone()).unwrap()).collect();
    let gets: Vec<_> = words.iter().map(|key| format!("STRLEN {key}; EXISTS {key}")).collect();
    let replies = client.exec(&format!("{}; APPEND key:3 !", gets.join(";"))).unwrap();
    assert_eq!(replies[2 * 3], Reply::Integer(40_001));
    assert_eq!(replies[60], Reply::Integer(40_002));
    assert_eq!(client.text("DBSIZE"), "150");
    client.watch(&[b"key:100", b"key:101"]);
    assert_eq!(client.exec_text("DEL key:100 key:101; EXISTS key:100"), "2 0");
    assert!(client.fetches > 0, "nothing was cold: the test shows nothing");
}

#[test]
fn a_newer_write_invalidates_prefetched_data() {
    let mut world = World::new();
    let node = cold(&mut world, 150, 40_000);
    let words: [&[u8]; 3] = [b"APPEND", b"key:7", b"!"];
    let mut client = Client::new(&node);
    let request = crate::support::request(client.namespace, &words);
    let mut replies = Vec::new();
    let progress = node.execute(&mut client.session, &[request], &mut replies);
    let prefetch = progress.blocked.expect("key:7 is cold");
    let fetched = prefetch.run();
    // Overwrite the key, flush it and evict it from the cache before the command resumes.
    let mut other = Client::new(&node);
    other.run("SET key:7 new");
    node.flush().unwrap();
    for i in 20..150 {
        other.get(&key(i));
    }
    client.session.resume(fetched);
    loop {
        let progress = node.execute(&mut client.session, &[request], &mut replies);
        match progress.blocked {
            Some(prefetch) => client.session.resume(prefetch.run()),
            None => break,
        }
    }
    assert_eq!(replies, [Reply::Integer(4)]);
    assert_eq!(client.get(b"key:7"), Some(b"new!".to_vec()));
}

// Regression: each prefetch read a single key from disk, so a `SORT` needed as many prefetches as it had
// elements.
#[test]
fn all_keys_that_a_command_computes_are_prefetched_together() {
    let (world, fs) = (World::new(), SimFs::new(1));
    let node = try_open(&world.settings, &world.clock, Arc::new(fs.clone())).unwrap();
    let mut client = Client::new(&node);
    let elements: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    for element in &elements {
        client
            .run(&format!("SET {{k}}:weight:{element} -{element}; HSET {{k}}:of:{element} name n{element}"));
    }
    client.run(&format!("RPUSH {{k}} {}", elements.join(" ")));
    node.flush().unwrap();
    node.shutdown().unwrap();
    // Restart to get an empty cache.
    let fs = fs.after_kill();
    let node = try_open(&world.settings, &world.clock, Arc::new(fs.clone())).unwrap();
    fs.set_cold_reads(1);
    let mut client = Client::new(&node);
    let sorted = client.text("SORT {k} BY {k}:weight:* GET {k}:of:*->name");
    let expected: Vec<String> = elements.iter().rev().map(|element| format!("n{element}")).collect();
    assert_eq!(sorted, format!("[{}]", expected.join(" ")));
    // At most one prefetch each for the list, the weights and the names.
    assert!((1..=3).contains(&client.fetches), "{} rounds", client.fetches);
}

#[test]
fn keys_that_reach_the_page_cache_in_time_need_no_blocking_thread() {
    let (world, fs) = (World::new(), SimFs::new(1));
    let node = try_open(&world.settings, &world.clock, Arc::new(fs.clone())).unwrap();
    let mut client = Client::new(&node);
    let key = |i: usize| format!("{{tag}}{i}").into_bytes();
    client.pipeline(&(0..100).map(|i| vec![b"SET".to_vec(), key(i), value(i, 500)]).collect::<Vec<_>>());
    node.flush().unwrap();
    // This read opens the table.
    client.get(&key(0));
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    for (i, is_in_time) in [(30, true), (50, true), (70, false), (90, true)] {
        let (key, mut replies) = (key(i), Vec::new());
        let words = [&b"GET"[..], &key];
        let request = [crate::support::request(client.namespace, &words)];
        fs.set_cold_reads(1);
        let mut prefetch = node.execute(&mut client.session, &request, &mut replies).blocked.unwrap();
        fs.set_cold_reads(u64::from(!is_in_time));
        let fetched = runtime.block_on(prefetch.try_without_blocking());
        assert_eq!(fetched.is_some(), is_in_time, "{i}");
        client.session.resume(fetched.unwrap_or_else(|| prefetch.run()));
        assert!(node.execute(&mut client.session, &request, &mut replies).blocked.is_none());
        assert_eq!(replies, [Reply::bulk(value(i, 500))]);
    }
}

/// Regression test: the error of a failed read lost its cause, so the transaction went on as after `WRONGTYPE`.
#[test]
fn a_transaction_does_not_delete_a_value_that_it_has_failed_to_copy() {
    let (world, stored) = (World::new(), SimFs::new(1));
    let node = try_open(&world.settings, &world.clock, Arc::new(stored.clone())).unwrap();
    let members: Vec<_> = (0..2000).map(|number| format!("member:{number}")).collect();
    Client::new(&node).run(&format!("SADD source {}", members.join(" ")));
    node.flush().unwrap();
    node.shutdown().unwrap();
    let mut failures = 0;
    for (skip, times) in (0..8).flat_map(|skip| [1, 2, 3].map(|times| (skip, times))) {
        let fs = stored.after_kill();
        let node = try_open(&world.settings, &world.clock, Arc::new(fs.clone())).unwrap();
        let mut client = Client::new(&node);
        fs.inject(Fault { skip, times, ..Fault::once(Operation::Read, ".sst") });
        let reply = format!("{:?}", client.try_exec(&parse("SUNIONSTORE copy source; DEL source")));
        fs.heal();
        failures += usize::from(reply.contains("storage"));
        assert_eq!(client.text("EXISTS source copy"), "1", "{times} failed reads after {skip}: {reply}");
    }
    assert!(failures > 0, "no read has failed");
}

/// Regression test: every command read the value from its blob file, only to find that it had expired.
#[test]
fn an_expired_value_is_not_read() {
    let mut world = World::new();
    let node = cold(&mut world, 0, 0);
    let mut client = Client::new(&node);
    client.pipeline(&[vec![b"SET".to_vec(), key(0), value(0, 60_000), b"EX".to_vec(), b"1".to_vec()]]);
    node.flush().unwrap();
    world.clock.add(2000);
    assert_eq!(client.text("EXISTS key:0"), "0");

    let mut replies = Vec::new();
    let request = [crate::support::request(client.namespace, &[b"STRLEN", b"key:0"])];
    assert!(node.execute(&mut client.session, &request, &mut replies).blocked.is_none());
    assert_eq!(replies, [Reply::Integer(0)]);
}

#[test]
fn commands_over_a_few_cached_keys_need_no_blocking_thread() {
    let world = World::new();
    let fs = SimFs::new(1);
    let node = try_open(&world.settings, &world.clock, Arc::new(fs.clone())).unwrap();
    let mut client = Client::new(&node);

    let answer_quickly = |client: &mut Client, words: &[&[u8]]| {
        let mut replies = Vec::new();
        let request = [crate::support::request(client.namespace, words)];
        drop(node.execute(&mut client.session, &request, &mut replies));
        replies.pop()
    };

    client.run("SET a 1; SET b 2 EX 1");
    assert_eq!(answer_quickly(&mut client, &[b"KEYS", b"a*"]), Some(Reply::Array(vec![Reply::bulk("a")])));
    assert_eq!(answer_quickly(&mut client, &[b"DBSIZE"]), Some(Reply::Integer(2)));
    client.run("SET c 3");
    assert_eq!(answer_quickly(&mut client, &[b"DBSIZE"]), Some(Reply::Integer(3)));

    world.clock.add(2000);
    assert_eq!(answer_quickly(&mut client, &[b"DBSIZE"]), None, "the time must be stored first");
    assert_eq!(client.text("DBSIZE"), "2");

    node.flush().unwrap();
    fs.set_cold_reads(1);
    assert_eq!(answer_quickly(&mut client, &[b"KEYS", b"*"]), None);

    client.pipeline(&Vec::from_iter((0..10_000).map(|i| vec![b"SET".to_vec(), key(i), Vec::new()])));
    assert_eq!(answer_quickly(&mut client, &[b"DBSIZE"]), None);
    assert_eq!(client.text("DBSIZE"), "10002");
    assert_eq!(answer_quickly(&mut client, &[b"DBSIZE"]), Some(Reply::Integer(10_002)));
    client.run("SET d 4");
    assert_eq!(answer_quickly(&mut client, &[b"DBSIZE"]), Some(Reply::Integer(10_003)));

    // Each count of a pipeline sees the writes before it, and a long pipeline lets other connections have a turn.
    let pair: [&[&[u8]]; 2] = [&[b"INCR", b"e"], &[b"DBSIZE"]];
    let requests = Vec::from_iter(
        pair.repeat(100).into_iter().map(|words| crate::support::request(client.namespace, words)),
    );
    let mut replies = Vec::new();
    assert!(node.execute(&mut client.session, &requests, &mut replies).blocked.is_some());
    assert_eq!(replies[..4], [1, 10_004, 2, 10_004].map(Reply::Integer));
}
