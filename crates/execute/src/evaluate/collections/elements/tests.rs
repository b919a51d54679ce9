use super::LOOKED_AT;
use crate::session::Session;
use crate::test_store::TestStore;
use kvorum_engine::fs::sim::SimFs;
use kvorum_model::Reply;
use std::collections::BTreeSet;

/// Returns a store in which no command stages its result, however many elements it needs.
fn without_long_commands(memory_bytes: u64) -> TestStore {
    TestStore::on(SimFs::new(1), |settings| {
        settings.memory_bytes = memory_bytes;
        settings.short_elements_max = usize::MAX;
    })
}

/// Creates a node with a set of `thousands` × 1,000 members.
fn filled(thousands: usize) -> TestStore {
    let mut side = TestStore::with_memory(64 << 20);
    fill(&mut side, thousands);
    side
}

fn fill(side: &mut TestStore, thousands: usize) {
    for from in (0..thousands).map(|thousand| thousand * 1_000) {
        let members: Vec<_> = (from..from + 1_000).map(|number| format!("m{number:06}")).collect();
        assert_eq!(side.run(&format!("SADD s {}", members.join(" "))), Reply::Integer(1_000));
    }
}

// Regression: each pop took the first member after a random hash. Most pops therefore landed at the end of
// the longest gap and widened it, until the last ones scanned the tombstones of nearly all earlier pops.
#[test]
fn repeated_pops_do_not_scan_a_growing_gap_of_tombstones() {
    let (mut side, mut popped, mut looked_at) = (filled(12), BTreeSet::new(), 0);
    while popped.len() < 12_000 {
        let (reply, entries) = side.counted("SPOP s");
        let Reply::Bulk(member) = reply else { panic!("{reply:?} after {} members", popped.len()) };
        assert!(popped.insert(member), "no member twice");
        looked_at += entries;
        if popped.len() % 1_000 == 0 {
            assert_eq!(side.run("SCARD s"), Reply::count(12_000 - popped.len()));
        }
    }
    assert_eq!(side.run("EXISTS s"), Reply::Integer(0));
    assert!(looked_at < 12_000 * 32, "{looked_at} entries");
}

// Regression: each pop in a pipeline scanned the elements that earlier pops of that pipeline had removed,
// because the tree still contained them.
#[test]
fn pipelined_pops_share_one_scan() {
    let mut side = filled(2);
    let members: Vec<_> = (0..1_000).map(|number| format!("{number} m{number:04}")).collect();
    side.run(&format!("ZADD z {}", members.join(" ")));
    for command in ["SPOP s", "ZPOPMIN z", "ZPOPMAX z"] {
        let before = LOOKED_AT.get();
        let replies = side.run_together(&[command; 64]);
        let replies: BTreeSet<_> = replies.iter().map(|reply| format!("{reply:?}")).collect();
        assert_eq!(replies.len(), 64, "{command}: no member twice");
        let looked_at = LOOKED_AT.get() - before;
        assert!(looked_at < 64 * 6, "{command}: {looked_at} entries");
    }
    assert_eq!(side.run("ZRANGE z 0 0"), Reply::Array(vec![Reply::Bulk("m0064".into())]));
    assert_eq!(side.run("ZRANGE z -1 -1"), Reply::Array(vec![Reply::Bulk("m0935".into())]));
}

// Regression: the last pops of a large set scanned thousands of tombstones.
#[test]
fn a_mostly_popped_set_is_rewritten() {
    let mut side = filled(100);
    let [Reply::Strings(popped)] = &side.run_together(&["SPOP s 99000"])[..] else { panic!("many members") };
    let Reply::Set(popped) = popped.unpack() else { panic!("a set") };
    let mut popped: BTreeSet<_> = popped.into_iter().map(|member| format!("{member:?}")).collect();
    assert_eq!(popped.len(), 99_000);
    let mut at_last = 0;
    for left in (0..1_000).rev() {
        let (reply, entries) = side.counted("SPOP s");
        assert!(popped.insert(format!("{reply:?}")), "no member twice");
        at_last += if left < 20 { entries } else { 0 };
    }
    assert_eq!(side.run("EXISTS s"), Reply::Integer(0));
    assert_eq!(at_last, 0, "they are in one record by then");
}

// Regression: every client that popped one of the last members prefetched the whole set, including all
// tombstones, and the pops of other clients then invalidated the result.
#[test]
fn the_last_members_of_a_set_are_prefetched_once_for_all_popping_clients() {
    // As a long command, this pop would build a new set, which has no tombstones.
    let mut side = without_long_commands(64 << 20);
    fill(&mut side, 100);
    side.run("SPOP s 99800");
    // This read makes the memtable sort the tombstones.
    side.run("SRANDMEMBER s");
    let pop: &[&[u8]] = &[b"SPOP", b"s"];
    let mut sessions: Vec<_> = (0..20).map(|_| Session::new()).collect();
    let waiting: Vec<_> = sessions.iter_mut().map(|session| side.begin(session, pop).unwrap_err()).collect();
    let mut read_bytes = vec![0; sessions.len()];
    for ((session, prefetch), read_bytes) in sessions.iter_mut().zip(waiting).zip(&mut read_bytes) {
        let mut next = Err(prefetch);
        // Loop, because the pop may block again to wait for a flush.
        while let Err(prefetch) = next {
            let fetched = prefetch.run();
            *read_bytes = fetched.value_bytes().max(*read_bytes);
            session.resume(fetched);
            next = side.begin(session, pop);
        }
        assert!(matches!(next, Ok(Reply::Bulk(_))));
    }
    let is_whole = |bytes: &&u64| **bytes >= 100 * 20;
    assert_eq!(read_bytes.iter().filter(is_whole).count(), 1, "{read_bytes:?}");
    assert_eq!(side.run("SCARD s"), Reply::Integer(180));
}

// Regression: each pop scanned its own random range of the set instead of sharing one scan.
#[test]
fn consecutive_pops_share_a_window_and_skip_removed_members() {
    let (mut side, mut dice) = (filled(10), fastrand::Rng::with_seed(3));
    let mut left: BTreeSet<_> = (0..10_000).map(|number| format!("m{number:06}")).collect();
    let (mut looked_at, mut of_lower_half) = (0, 0);
    for _ in 0..2_000 {
        let (reply, entries) = side.counted("SPOP s");
        let Reply::Bulk(member) = reply else { panic!("{reply:?}") };
        assert!(left.remove(std::str::from_utf8(&member).unwrap()));
        (looked_at, of_lower_half) = (looked_at + entries, of_lower_half + usize::from(member < "m005000"));
        let other = format!("m{:06}", dice.usize(..10_000));
        assert_eq!(side.run(&format!("SREM s {other}")), Reply::count(left.remove(&other).into()));
    }
    assert!(looked_at < 2_000 * 2 && (900..1_100).contains(&of_lower_half), "{looked_at}, {of_lower_half}");
    assert_eq!(side.run("SCARD s"), Reply::count(left.len()));
}

// Regression: pops that draw from the same scanned range leave runs of members separated by long gaps. A scan
// of a small random range often found no member, so the first member after the gap was chosen, which biased
// the choice towards the start of each run.
#[test]
fn random_members_of_a_sparse_set_are_not_biased_by_its_gaps() {
    let mut side = TestStore::with_memory(1 << 30);
    fill(&mut side, 150);
    for _ in 0..145_000 / 250 {
        side.run_together(&["SPOP s"; 250]);
    }
    let chosen: BTreeSet<_> = (0..300).map(|_| format!("{:?}", side.run("SRANDMEMBER s"))).collect();
    assert!(chosen.len() > 250, "{} different members", chosen.len());
}

// Regression: a gap that is too long to scan on a network thread needs a prefetch. Each client prefetched
// across it for a single member, and another client's pop then invalidated the result.
#[test]
fn clients_that_pop_a_sparse_set_share_prefetches() {
    let mut side = TestStore::with_memory(1 << 30);
    fill(&mut side, 150);
    // A scan returns members in hash order, so removing these leaves a single gap.
    for _ in 0..145 {
        let Reply::Array(page) = side.run("SSCAN s 0 COUNT 1000") else { panic!("no page") };
        let Reply::Array(members) = &page[1] else { panic!("no members") };
        let name = |member: &Reply| match member {
            Reply::Bulk(name) => String::from_utf8_lossy(name).into_owned(),
            other => panic!("{other:?}"),
        };
        side.run(&format!("SREM s {}", members.iter().map(name).collect::<Vec<_>>().join(" ")));
    }
    let pop: &[&[u8]] = &[b"SPOP", b"s"];
    let mut clients: Vec<_> = (0..16).map(|_| Session::new()).collect();
    let (mut popped, mut waits) = (BTreeSet::new(), 0);
    while popped.len() < 800 {
        let mut waiting = Vec::new();
        for session in &mut clients {
            match side.begin(session, pop) {
                Ok(Reply::Bulk(member)) => assert!(popped.insert(member), "no member twice"),
                Ok(other) => panic!("{other:?}"),
                Err(prefetch) => waiting.push((session, prefetch)),
            }
        }
        waits += waiting.len();
        waiting.into_iter().for_each(|(session, prefetch)| session.resume(prefetch.run()));
    }
    assert!((1..popped.len() / 5).contains(&waits), "{waits} waits");
}

/// Runs a command, and tries `write` after each of its waits. Returns its reply and the number of those writes.
fn beside_a_writer(store: &TestStore, command: &str, write: impl Fn(usize) -> String) -> (Reply, usize) {
    let begin = |session: &mut Session, line: &str| {
        store.begin(session, &Vec::from_iter(line.split(' ').map(str::as_bytes)))
    };

    let mut session = Session::new();
    let mut writes = 0;
    for _ in 0..10 {
        let prefetch = match begin(&mut session, command) {
            Ok(reply) => return (reply, writes),
            Err(prefetch) => prefetch,
        };

        // A later write would either wait, or follow the command's snapshot.
        let is_long = prefetch.is_long_command();
        session.resume(prefetch.run());
        if !is_long {
            let mut writer = Session::new();
            while let Err(prefetch) = begin(&mut writer, &write(writes)) {
                writer.resume(prefetch.run());
            }
            writes += 1;
        }
    }
    panic!("{command} does not end");
}

// Regression: a write to a collection invalidates the data prefetched from it. A command that needed many
// elements of a frequently written collection prefetched them again forever.
#[test]
fn a_command_finishes_although_its_collection_is_written_during_each_prefetch() {
    for command in ["SINTERCARD 1 s", "SUNIONSTORE t s"] {
        let mut store = without_long_commands(1 << 30);
        fill(&mut store, 20);

        let (reply, writes) = beside_a_writer(&store, command, |number| format!("SADD s {number}"));
        assert!(writes > 0);
        assert_eq!(reply, Reply::count(20_000 + writes));
    }
}

// Regression: such a command was refused, because its prefetched elements were outdated and no longer cached.
#[test]
fn a_command_finishes_although_its_busy_collection_never_stays_in_the_caches() {
    let mut store = TestStore::with_memory(1 << 20);
    store.fs.set_cold_reads(1);
    let elements = vec!["e".repeat(1_000); 40].join(" ");
    for _ in 0..100 {
        assert!(!store.run(&format!("RPUSH l {elements}")).is_error());
    }

    let (reply, _) = beside_a_writer(&store, "SORT l ALPHA LIMIT 0 1 STORE t", |_| "RPUSH l a".into());
    assert_eq!(reply, Reply::Integer(1));
    assert_eq!(store.run("LINDEX t 0"), Reply::bulk("a"));
}

// Regression: after 128 pops, each further one began a scan of its own, because its range started later.
#[test]
fn a_long_run_of_pops_examines_each_member_about_once() {
    let mut side = TestStore::with_memory(64 << 20);
    let members: Vec<_> = (0..2_000).map(|number| format!("{number} m{number:04}")).collect();
    side.run(&format!("ZADD z {}", members.join(" ")));
    for command in ["ZPOPMAX z", "ZPOPMIN z"] {
        let before = LOOKED_AT.get();
        for (at, reply) in side.run_together(&[command; 500]).iter().enumerate() {
            let member = format!("m{:04}", if command == "ZPOPMIN z" { at } else { 1_999 - at });
            assert!(format!("{reply:?}").contains(&member), "{reply:?} is not {member}");
        }
        let looked_at = LOOKED_AT.get() - before;
        assert!(looked_at < 750, "{command}: {looked_at} entries");
    }
}
