//! What a long unit holds in each of its runs, and what other requests can do between its steps.

use crate::support::{self, Client, World, request, show};
use kvorum_engine::fs::sim::SimFs;
use kvorum_model::Reply;
use kvorum_node::{NamespaceId, Node, Session};
use kvorum_testkit::until;
use std::sync::Arc;

/// Lua code that exceeds the budget of a script under the latches.
const DELAY: &str = "for number = 1, 200000 do end";

/// Executes a script with the declared key `k`, and calls `between` after each of its runs on the slow path.
fn interleave(node: &Node, script: &str, mut between: impl FnMut()) -> String {
    let words = ["EVAL", script, "1", "k"].map(str::as_bytes);
    let requests = [request(NamespaceId::ZERO, &words)];
    let mut session = Session::new();
    let mut replies = Vec::new();

    while let Some(prefetch) = node.execute(&mut session, &requests, &mut replies).blocked {
        let is_long = prefetch.is_long_command();
        session.resume(prefetch.run());
        if is_long {
            between();
        }
    }
    show(&replies[0])
}

/// Returns the reply to a command, or `None` if it would have to wait.
fn try_call(node: &Node, line: &str) -> Option<String> {
    let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
    let mut replies = Vec::new();
    _ = node.execute(&mut Session::new(), &[request(NamespaceId::ZERO, &words)], &mut replies);
    replies.first().map(show)
}

#[test]
fn a_long_script_holds_its_declared_keys_and_those_that_it_uses() {
    let world = World::new();
    let node = world.open();
    Client::new(&node).run("MSET k 1 used 2");

    let mut runs = 0;
    let reply = interleave(&node, &format!("{DELAY} return redis.call('INCR', 'used')"), || {
        runs += 1;
        assert_eq!([try_call(&node, "SET k 0"), try_call(&node, "INCR used")], [None, None]);
        assert_eq!(try_call(&node, "MGET k used").unwrap(), "[1 2]");
        assert_eq!(try_call(&node, "SET unrelated 0").unwrap(), "OK");
    });

    assert_eq!((reply.as_str(), runs), ("3", 1));
    assert_eq!(try_call(&node, "INCR used").unwrap(), "4");
}

#[test]
fn a_script_that_reads_all_keys_holds_them_only_if_it_writes_and_has_lost() {
    for (script, reply, accepted) in [
        ("return redis.call('DBSIZE')", "1", &[true][..]),
        ("return redis.call('INCRBY', 'k', redis.call('DBSIZE'))", "2", &[true, false]),
    ] {
        let world = World::new();
        let node = world.open();
        Client::new(&node).run("SET k 0");

        let mut writes = Vec::new();
        assert_eq!(
            interleave(&node, script, || writes.push(try_call(&node, "SET other 1").is_some())),
            reply
        );
        assert_eq!(writes, accepted);
    }
}

// Regression: a long script that used more than 100,000 keys was refused.
#[test]
fn a_long_script_may_use_any_number_of_keys() {
    let world = World::new();
    let node = world.open();
    let script = "local names, found = {}, 0
        for thousand = 0, 99 do
            for number = 1, 1001 do names[number] = thousand * 1001 + number end
            found = found + redis.call('EXISTS', unpack(names))
        end
        return redis.call('INCRBY', 'k', found)";

    assert_eq!(interleave(&node, script, || drop(try_call(&node, "SET 100100 1"))), "1");
}

/// The command that gives `k` a time to live, the call that removes it, and a read that would see it end.
const EXTENSIONS: [[&str; 3]; 2] = [
    ["SET k v PX 100", "redis.call('PERSIST', 'k')", "EXISTS k"],
    [
        "HSET k b 2; HSETEX k PX 100 FIELDS 1 a 1",
        "redis.call('HPERSIST', 'k', 'FIELDS', 1, 'a')[1]",
        "HEXISTS k a",
    ],
];

#[test]
fn a_reader_that_would_see_a_held_key_expire_waits() {
    for [setup, persist, read] in EXTENSIONS {
        let world = World::new();
        let node = world.open();
        Client::new(&node).run(setup);

        let reply = interleave(&node, &format!("{DELAY} return {persist}"), || {
            assert_eq!(try_call(&node, read).unwrap(), "1");
            world.clock.add(200);
            assert_eq!(try_call(&node, read), None);
        });
        assert_eq!([reply, try_call(&node, read).unwrap()], ["1", "1"]);
    }
}

#[test]
fn a_reader_does_not_wait_for_a_key_that_had_expired_before_its_hold() {
    let world = World::new();
    let node = world.open();
    Client::new(&node).run("SET k v PX 100");
    world.clock.add(200);

    let script = format!("{DELAY} return redis.call('PERSIST', 'k')");
    assert_eq!(interleave(&node, &script, || assert_eq!(try_call(&node, "EXISTS k").unwrap(), "0")), "0");
}

// Regression: only keys were validated, so a script could keep a hash field that others had seen expire.
#[test]
fn a_long_script_does_not_revive_what_a_read_of_a_snapshot_has_seen_expire() {
    for [setup, persist, read] in EXTENSIONS {
        for observer in ["KEYS *", "EVAL_RO return(redis.call('KEYS','*')) 0"] {
            let world = World::new();
            let node = world.open();
            let mut other = Client::new(&node);
            other.run(setup);

            let reply = interleave(&node, &format!("{DELAY} return {persist}"), || {
                world.clock.add(200);
                other.run(observer);
            });
            assert_ne!(reply, "1", "{persist} beside {observer}");
            assert_eq!(other.text(read), "0");
        }
    }
}

// Regression: some key expired during each of 16 runs, after which the script was aborted.
#[test]
fn a_script_extends_all_keys_although_some_expire_during_each_run() {
    let world = World::new();
    let node = world.open();
    let mut other = Client::new(&node);
    (1..=50).for_each(|number| drop(other.run(&format!("SET k{number} v PX {}", number * 100 - 50))));

    let script =
        "for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('EXPIRE', key, 1000) end return 1";
    let mut counts = Vec::new();
    let reply = interleave(&node, script, || {
        world.clock.add(100);
        counts.push(other.text("DBSIZE"));
    });

    assert_eq!([reply, other.text("DBSIZE")], ["1", "49"]);
    assert_eq!(counts, ["49", "49"]);
}

// Regression: a script started again for each key that was not cached.
#[test]
fn a_script_reads_many_cold_keys_in_a_few_attempts() {
    let world = World::new();
    let disk = SimFs::new(1);
    let node = support::try_open(&world.settings, &world.clock, Arc::new(disk.clone())).unwrap();
    let set = |number: u8| vec![b"SET".to_vec(), format!("k{number}").into_bytes(), vec![number; 20_000]];
    Client::new(&node).pipeline(&Vec::from_iter((0..100).map(set)));
    node.flush().unwrap();
    disk.set_cold_reads(1);

    let script = "local sum = 0 for i = 0, 99 do sum = sum + #redis.call('GET', 'k' .. i) end return sum";
    assert_eq!(interleave(&node, script, || {}), "2000000");
    assert!((2..=8).contains(&node.attempts().most()), "{:?}", node.attempts());
}

#[test]
fn a_run_stops_when_its_request_has_ended() {
    let world = World::new();
    let node = world.open();
    let words = ["EVAL_RO", "while true do end", "0"].map(str::as_bytes);
    let requests = [request(NamespaceId::ZERO, &words)];
    let mut session = Session::new();
    let mut replies: Vec<Reply> = Vec::new();

    let prefetch = node.execute(&mut session, &requests, &mut replies).blocked.unwrap();
    drop(prefetch.interest().unwrap());
    session.resume(prefetch.run());

    // A script that had reached its time limit would have an error as its reply.
    assert!(node.execute(&mut session, &requests, &mut replies).blocked.is_some(), "{replies:?}");
}

// Regression: a script that had ended once kept its keys up to its time limit.
#[test]
fn a_script_that_becomes_endless_in_its_second_run_releases_its_keys() {
    let world = World::new();
    let node = world.open();
    let script = "local count = redis.call('DBSIZE') while count > 0 do end redis.call('SET', 'k', 1)";

    std::thread::scope(|scope| {
        let running = scope.spawn(|| interleave(&node, script, || drop(try_call(&node, "SET other 1"))));
        until("the first run has lost", || try_call(&node, "GET other").unwrap() == "1");
        until("the second run has begun", || node.running_script().is_some());

        until("the keys are released", || try_call(&node, "SET k 2").is_some());
        node.kill_script(false).unwrap();
        assert!(running.join().unwrap().contains("killed"));
    });
}
