use crate::test_store::TestStore;
use kvorum_engine::fs::sim::SimFs;
use kvorum_model::Reply;
use std::collections::BTreeSet;

/// Adds members whose scores are their numbers.
fn add(side: &mut TestStore, numbers: std::ops::Range<usize>) {
    for part in numbers.collect::<Vec<_>>().chunks(1_000) {
        let pairs: Vec<_> = part.iter().map(|number| format!("{number} m{number:06}")).collect();
        assert_eq!(side.run(&format!("ZADD q {}", pairs.join(" "))), Reply::count(part.len()));
    }
}

// Regression: each pop scanned the tombstones of all earlier pops, so the 10,000th pop visited 20,000
// entries.
#[test]
fn a_delayed_queue_is_as_fast_after_many_pops_as_at_first() {
    const JOBS: usize = 12_000;
    let mut side = with_rank_memory(256 << 10);
    add(&mut side, 0..JOBS + 1_000);
    let commands =
        ["ZPOPMIN q", "ZRANGE q 0 0", "BZPOPMIN q 1", "ZRANGEBYSCORE q 0 99999 LIMIT 0 1", "ZPOPMAX q"];
    for round in 0..JOBS / 3 {
        if round == JOBS / 6 {
            side.local.store.flush().unwrap();
        }
        for command in commands {
            let (reply, looked_at) = side.counted(command);
            assert!(!matches!(&reply, Reply::Array(found) if found.is_empty()), "{command}");
            assert!(looked_at < 64, "{command} looks at {looked_at} entries in round {round}");
        }
        // Add one job that is due immediately and one that is due after all others.
        if round % 10 == 0 {
            side.run(&format!("ZADD q -{round} now 1000000{round} late"));
        }
    }
    // The tombstones of a bulk removal are also scanned only once.
    add(&mut side, 0..5_000);
    assert_eq!(side.run("ZREMRANGEBYSCORE q 0 4999"), Reply::Integer(5_000));
    side.run("ZRANGE q 0 0");
    assert!(side.counted("ZPOPMIN q").1 < 64);
}

#[test]
fn ranks_are_found_without_scanning_the_preceding_members() {
    const MEMBERS: usize = 30_000;
    let mut side = with_rank_memory(1 << 20);
    add(&mut side, 0..MEMBERS);
    assert_eq!(side.run("ZRANK q m015000"), Reply::Integer(15_000), "makes the index");
    // The bound on the entries examined allows for several buckets (key ranges) of the rank index, because
    // some commands look up several ranks.
    let near = 5 * 512;
    for (line, reply) in [
        ("ZRANK q m020001", Reply::Integer(20_001)),
        ("ZREVRANK q m020001", Reply::Integer(9_998)),
        ("ZCOUNT q (5000 25000", Reply::Integer(20_000)),
        ("ZRANGE q 17000 17001", Reply::Array(vec![Reply::bulk("m017000"), Reply::bulk("m017001")])),
        ("ZREVRANGE q 17000 17000", Reply::Array(vec![Reply::bulk("m012999")])),
        ("ZRANGEBYSCORE q 100 +inf LIMIT 12000 1", Reply::Array(vec![Reply::bulk("m012100")])),
        ("ZREVRANGEBYSCORE q 29000 0 LIMIT 12000 1", Reply::Array(vec![Reply::bulk("m017000")])),
    ] {
        let (found, looked_at) = side.counted(line);
        assert_eq!(found, reply, "{line}");
        assert!(looked_at < near, "{line} looks at {looked_at} entries");
    }
    // Writes keep the rank index up to date.
    add(&mut side, MEMBERS..MEMBERS + 10_000);
    side.run("ZREM q m000001 m000002");
    let (reply, looked_at) = side.counted("ZRANK q m039999");
    assert!(reply == Reply::Integer(39_997) && looked_at < near, "{reply:?}, {looked_at} entries");
    // Members are ordered by name if all scores are equal.
    let all: Vec<_> = (0..5_000).map(|number| format!("0 n{number:04}")).collect();
    side.run(&format!("ZADD names {}", all.join(" ")));
    assert_eq!(side.run("ZLEXCOUNT names [n1000 (n4000"), Reply::Integer(3_000));
    let (reply, looked_at) = side.counted("ZLEXCOUNT names (n1000 +");
    assert!(reply == Reply::Integer(3_999) && looked_at < near, "{reply:?}, {looked_at} entries");
    let (reply, looked_at) = side.counted("ZRANGEBYLEX names [n2500 + LIMIT 0 1");
    assert!(reply == Reply::Array(vec![Reply::bulk("n2500")]) && looked_at < near, "{looked_at} entries");
}

// Regression: each rank lookup visited half of a bucket of 512 members.
#[test]
fn a_rank_lookup_visits_few_members_wherever_the_set_has_grown() {
    let mut side = with_rank_memory(256 << 10);
    add(&mut side, 0..5_000);
    side.run("ZRANK q m002500");
    let mut dice = fastrand::Rng::with_seed(5);
    let mut few = |side: &mut TestStore, added: usize| {
        for _ in 0..20 {
            let rank = dice.usize(2_000..3_000);
            // The added members, which all have the score 2000.5, shift the higher ranks.
            let behind = rank + if rank > 2_000 { added } else { 0 };
            let (reply, looked_at) = side.counted(&format!("ZRANK q m{rank:06}"));
            assert!(reply == Reply::count(behind) && looked_at < 100, "{reply:?}, {looked_at} entries");
            let (reply, looked_at) = side.counted(&format!("ZRANGE q {behind} {behind}"));
            let expected = Reply::Array(vec![Reply::bulk(format!("m{rank:06}"))]);
            assert!(reply == expected && looked_at < 100, "{reply:?}, {looked_at} entries");
        }
    };
    few(&mut side, 0);
    for part in 0..10 {
        let pairs: Vec<_> = (0..300).map(|number| format!("2000.5 n{number:03}{part}")).collect();
        side.run(&format!("ZADD q {}", pairs.join(" ")));
    }
    // The first rank lookup among the new members splits the bucket (key range) of the rank index that holds
    // them.
    side.run("ZRANK q m002001");
    side.run("ZRANGE q 4000 4000");
    few(&mut side, 3_000);
    let (reply, looked_at) = side.counted("ZRANK q n1505");
    assert!(reply == Reply::Integer(2_001 + 1_505) && looked_at < 100, "{reply:?}, {looked_at} entries");
}

// Regression: each pop searched for the first member by scanning the tombstones of recent pops.
#[test]
fn pops_use_the_boundary_cache_while_members_are_added_and_removed() {
    let (mut side, mut dice) = (with_rank_memory(64 << 10), fastrand::Rng::with_seed(9));
    add(&mut side, 0..4_000);
    let mut members: BTreeSet<_> = (0..4_000_i32).map(|number| (number, format!("m{number:06}"))).collect();
    let (mut pops, mut scans) = (0, 0);
    for round in 0..4_000 {
        let near = members.iter().nth(dice.usize(..40)).unwrap().clone();
        let name = format!("n{round}{}", "g".repeat(if round % 500 == 0 { 300 } else { 0 }));
        match dice.u8(..8) {
            0 => {
                side.run_together(&[format!("ZADD q {} {name}", near.0 - 20).as_str(), "ZRANGE q 0 3"]);
                members.insert((near.0 - 20, name));
            }
            1 => {
                side.run(&format!("ZREM q {}", near.1));
                members.remove(&near);
            }
            2 => {
                side.run(&format!("ZINCRBY q 9 {}", near.1));
                members.remove(&near);
                members.insert((near.0 + 9, near.1));
            }
            _ => {
                let ((reply, looked_at), (score, name)) =
                    (side.counted("ZPOPMIN q"), members.pop_first().unwrap());
                assert_eq!(reply, Reply::Array(vec![Reply::bulk(name), Reply::Double(score.into())]));
                (pops, scans) = (pops + 1, scans + usize::from(looked_at > 0));
            }
        }
    }
    assert!(scans < pops / 8, "{scans} scans for {pops} pops");
}

// Regression: a set too small for the rank index was counted on every rank lookup, which scanned one
// tombstone for each score change.
#[test]
fn a_leaderboard_is_read_without_scanning_tombstones_of_old_scores() {
    let (mut side, mut dice) = (TestStore::with_memory(64 << 20), fastrand::Rng::with_seed(2));
    add(&mut side, 0..600);
    let mut members: Vec<_> = (0..600).map(|number| (number, format!("m{number:06}"))).collect();
    for round in 0..1_500 {
        for _ in 0..8 {
            let (more, (score, name)) = (dice.i32(-50..99), &mut members[dice.usize(..600)]);
            *score += more;
            side.run(&format!("ZINCRBY q {more} {name}"));
        }
        members.sort();
        let names = |ranks: &mut dyn Iterator<Item = usize>| {
            Reply::Array(ranks.map(|rank| Reply::bulk(members[rank].1.clone())).collect())
        };
        let rank = dice.usize(..590);
        let below = members.partition_point(|(score, _)| *score < 700);
        for (line, reply) in [
            (format!("ZREVRANK q {}", members[rank].1), Reply::count(599 - rank)),
            (format!("ZRANGE q {rank} {}", rank + 4), names(&mut (rank..rank + 5))),
            ("ZREVRANGE q 0 9".into(), names(&mut (590..600).rev())),
            ("ZCOUNT q -inf (700".into(), Reply::count(below)),
        ] {
            let (found, looked_at) = side.counted(&line);
            assert_eq!(found, reply, "{line}");
            assert!(round < 1_000 || looked_at == 0, "{line} looks at {looked_at} entries in round {round}");
        }
    }
    // A long member name is stored in the value of its entry, which is not cached. Check that such a member
    // is still found.
    let long = "n".repeat(300);
    side.run(&format!("ZADD q 99999 {long}"));
    assert_eq!(side.run("ZREVRANGE q 0 0"), Reply::Array(vec![Reply::bulk(long.clone())]));
    assert_eq!(side.run(&format!("ZRANK q {long}")), Reply::Integer(600));
}

// Regression: only sets of up to 8,192 members were cached whole, so a large leaderboard sorted memtables for each read.
#[test]
fn a_large_set_that_is_read_often_is_cached_whole_until_it_outgrows_the_memory() {
    let mut side = with_rank_memory(2 << 20);
    add(&mut side, 0..20_000);
    let top = |side: &mut TestStore| side.counted("ZREVRANGE q 0 9").1;
    assert!(top(&mut side) > 0, "one read does not load the set");
    (0..1_000).for_each(|_| _ = top(&mut side));
    side.run("ZINCRBY q 99999 m000007");
    assert_eq!(side.counted("ZREVRANGE q 0 0"), (Reply::Array(vec![Reply::bulk("m000007")]), 0));
    assert_eq!(side.counted("ZRANK q m015000"), (Reply::Integer(14_999), 0));
    add(&mut side, 20_000..60_000);
    assert!(top(&mut side) > 0 && side.local.ranks.bytes() <= 2 << 20);
    let (reply, looked_at) = side.counted("ZRANK q m055003");
    assert!(reply == Reply::Integer(55_002) && looked_at < 100, "{reply:?}, {looked_at} entries");
}

// Regression: each read of a group's pending entries scanned the tombstones of all acknowledged entries.
#[test]
fn pending_entries_are_found_without_scanning_acknowledged_ones() {
    let (mut side, mut dice, mut pending) =
        (TestStore::with_memory(64 << 20), fastrand::Rng::with_seed(6), BTreeSet::new());
    side.run("XGROUP CREATE q g 0 MKSTREAM");
    let ids = |reply: Reply| -> Vec<Reply> {
        let Reply::Array(all) = reply else { panic!("{reply:?}") };
        all.into_iter()
            .map(|each| if let Reply::Array(mut all) = each { all.remove(0) } else { each })
            .collect()
    };
    for id in 1..4_000 {
        side.run_together(&[format!("XADD q {id} f v").as_str(), "XREADGROUP GROUP g c STREAMS q >"]);
        pending.insert(id);
        if id % 500 == 0 {
            // Make an entry that was acknowledged long ago pending again.
            side.run(&format!("XCLAIM q g c 0 {} FORCE", id / 3));
            pending.insert(id / 3);
        }
        while pending.len() > 4 {
            let done = *pending.iter().nth(dice.usize(..pending.len())).unwrap();
            assert_eq!(side.run(&format!("XACK q g {done}")), Reply::Integer(1));
            pending.remove(&done);
        }
        let expected: Vec<_> = pending.iter().map(|id| Reply::bulk(format!("{id}-0"))).collect();
        for line in ["XPENDING q g - + 9", "XPENDING q g - + 9 c"] {
            let (reply, looked_at) = side.counted(line);
            assert_eq!(ids(reply), expected, "{line}");
            assert!(looked_at < 100, "{line} looks at {looked_at} entries behind {id}");
        }
    }
}

/// Returns a store whose caches of sorted sets may use this much memory.
fn with_rank_memory(bytes: u64) -> TestStore {
    TestStore::on(SimFs::new(1), |settings| {
        settings.memory_bytes = 64 << 20;
        settings.ranks.bytes_max = Some(bytes);
    })
}
