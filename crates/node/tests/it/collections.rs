//! Expanded collections: each element has an entry of its own.

use crate::support::{self, Client, Words, World};
use crate::world::{self, run};
use kvorum_engine::{Clock, SystemClock};
use kvorum_model::{PackedLimits, Reply};
use kvorum_node::{Durability, Node, RankSettings, TransactionOutcome, Watched};
use kvorum_testkit::copy_directory;

fn limits(elements_max: usize) -> Option<PackedLimits> {
    Some(PackedLimits { bytes_max: 1024, elements_max })
}

const KEYS: [&str; 4] = ["{k}a", "{k}b", "b", "c"];

/// Returns a random list command, or a generic command that works on any type.
fn command(dice: &mut fastrand::Rng) -> String {
    let [key, other] = [(); 2].map(|()| *dice.choice(&KEYS[..]).unwrap());
    let element = dice.u8(0..20);
    let many = |dice: &mut fastrand::Rng| {
        let count = if dice.u8(0..5) == 0 { dice.usize(1..300) } else { dice.usize(1..6) };
        (0..count).map(|_| dice.u8(0..20).to_string()).collect::<Vec<_>>().join(" ")
    };
    match dice.u8(0..30) {
        0..5 => format!("RPUSH {key} {}", many(dice)),
        5..9 => format!("LPUSH {key} {}", many(dice)),
        9..11 => format!("LPOP {key}"),
        11..13 => format!("RPOP {key} {}", dice.usize(0..150)),
        13 => format!("LMOVE {key} {other} LEFT RIGHT"),
        14 => format!("RPOPLPUSH {key} {key}"),
        15 => format!("LRANGE {key} {} {}", dice.i64(-9..9), dice.i64(-9..200)),
        16 => format!("LINDEX {key} {}", dice.i64(-9..9)),
        17 => format!("LSET {key} {} {element}", dice.i64(-9..9)),
        18 => format!("LREM {key} {} {element}", dice.i64(-3..3)),
        19 => format!("LINSERT {key} BEFORE {element} new"),
        20 => format!("LTRIM {key} {} {}", dice.usize(0..200), dice.i64(-9..300)),
        21 => format!("LPOS {key} {element} RANK {} COUNT 0", dice.i64(1..4)),
        22 => format!("RENAME {key} {other}"),
        23 => format!("COPY {key} {other} REPLACE"),
        24 => format!("DEL {key}"),
        25 => format!("SORT {key} STORE {other}"),
        26 => format!("EXPIRE {key} {}", dice.u8(0..30)),
        27 => format!("SET {key} text"),
        28 => format!("TYPE {key}; OBJECT ENCODING {key}"),
        _ => format!("LLEN {key}; EXISTS {key} {other}"),
    }
}

/// Returns a random command on long lists, including insertions and removals in the middle.
fn command_on_long_lists(dice: &mut fastrand::Rng) -> String {
    let key = ["{k}l0", "{k}l1"][dice.usize(0..2)];
    let (element, rank) = (dice.u16(0..900), dice.i64(-900..900));
    let many = |dice: &mut fastrand::Rng| {
        (0..dice.usize(100..500)).map(|_| dice.u16(0..900).to_string()).collect::<Vec<_>>().join(" ")
    };
    match dice.u8(0..30) {
        0..4 => format!("RPUSH {key} {}", many(dice)),
        4..6 => format!("LPUSH {key} {}", many(dice)),
        6..13 => format!("LREM {key} {} {element}", dice.i8(-1..2)),
        13..16 => format!("LINSERT {key} BEFORE {element} new; LINSERT {key} BEFORE {element} next"),
        16 => format!("LINSERT {key} AFTER {element} {element}"),
        17 => format!("LSET {key} {rank} {element}"),
        18..20 => format!("LINDEX {key} {rank}; LINDEX {key} 300; LLEN {key}"),
        20 => format!("LRANGE {key} {} {rank}", dice.i64(-900..900)),
        21 => format!("LPOS {key} {element} COUNT 3; LPOS {key} {element} RANK -1"),
        22 => format!("LPOP {key} {}", dice.usize(1..200)),
        23 => format!("RPOP {key}; LPOP {key}"),
        24 => format!("LMOVE {key} {key} LEFT RIGHT; LMOVE {{k}}l0 {{k}}l1 RIGHT LEFT"),
        25 => format!("LTRIM {key} {} -{}", dice.usize(0..200), dice.usize(1..200)),
        26 => String::from("RENAME {k}l1 {k}l0"),
        27 => String::from("COPY {k}l0 {k}l1 REPLACE"),
        28 => format!("DUMP {key}"),
        _ => format!("EXPIRE {key} {}", dice.u8(9..90)),
    }
}

/// Returns a random command on a hash, set or sorted set. Uses only commands whose replies have the same
/// order in both encodings.
fn command_on_members(dice: &mut fastrand::Rng) -> String {
    let [hash, set, sorted] = ["h", "s", "z"].map(|kind| format!("{{k}}{kind}{}", dice.u8(0..2)));
    let member = dice.u16(0..300);
    let many = |dice: &mut fastrand::Rng, between: &str| {
        let count = if dice.u8(0..5) == 0 { dice.usize(1..300) } else { dice.usize(1..6) };
        let pair = |_| format!("{}{between}{}", dice.u16(0..300), dice.u16(0..300));
        (0..count).map(pair).collect::<Vec<_>>().join(" ")
    };
    match dice.u8(0..32) {
        0..3 => format!("HSET {hash} {}", many(dice, " ")),
        3 => format!("HDEL {hash} {}", many(dice, " ")),
        4 => format!("HINCRBY {hash} {member} 3; HLEN {hash}"),
        5 => format!("HMGET {hash} {}", many(dice, " ")),
        6 => format!("HSETNX {hash} {member} new; HEXISTS {hash} {}", dice.u16(0..300)),
        7..10 => format!("SADD {set} {}", many(dice, " ")),
        10 => format!("SREM {set} {}", many(dice, " ")),
        11 => format!("SMISMEMBER {set} {}", many(dice, " ")),
        12 => format!("SMOVE {{k}}s0 {{k}}s1 {member}; SCARD {set}"),
        13 => String::from("SDIFFSTORE {k}s1 {k}s0 {k}s1; SINTERCARD 2 {k}s0 {k}s1"),
        14 => format!("SORT {set}"),
        15..19 => format!("ZADD {sorted} {}", many(dice, " ")),
        19 => format!("ZREM {sorted} {}", many(dice, " ")),
        20 => format!("ZINCRBY {sorted} 1.5 {member}; ZSCORE {sorted} {member}"),
        21 => format!("ZRANGE {sorted} {} {} WITHSCORES", dice.i64(-9..200), dice.i64(-9..200)),
        22 => format!("ZRANK {sorted} {member}; ZREVRANK {sorted} {member}"),
        23 => format!("ZPOPMIN {sorted} {}; ZPOPMAX {sorted}", dice.usize(0..9)),
        24 => format!("ZRANGEBYSCORE {sorted} ({} 250 LIMIT 2 5; ZCOUNT {sorted} 10 (200", dice.u8(0..250)),
        25 => format!("ZREMRANGEBYRANK {sorted} 0 {}; ZCARD {sorted}", dice.i64(-9..9)),
        26 => String::from("ZUNIONSTORE {k}z1 2 {k}z0 {k}s0 WEIGHTS 2 1; ZCARD {k}z1"),
        27 => format!("COPY {hash} {{k}}h1 REPLACE; HLEN {{k}}h1"),
        28 => format!("RENAME {set} {{k}}s1; SCARD {{k}}s1"),
        29 => format!("DEL {sorted} {hash}"),
        30 => format!("EXPIRE {sorted} {}", dice.u8(0..30)),
        _ => format!("TYPE {hash}; EXISTS {set} {sorted}; OBJECT ENCODING {sorted}"),
    }
}

/// Returns a random command on a part of a long string, or on hash fields that have their own expiry.
fn command_on_parts(dice: &mut fastrand::Rng) -> String {
    let [text, hash] = ["t", "x"].map(|kind| format!("{{k}}{kind}{}", dice.u8(0..2)));
    let place = 2_048 * dice.usize(0..50) + dice.usize(0..3);
    let (field, other, ms) = (dice.u8(0..9), dice.u8(0..9), dice.u64(0..9_000));
    match dice.u8(0..30) {
        0..4 => format!("SETRANGE {text} {place} some"),
        4..7 => format!("APPEND {text} more; STRLEN {text}"),
        7..9 => format!("SETBIT {text} {} 1", 8 * place),
        9 => format!("BITFIELD {text} INCRBY u16 {} 3 GET u8 7", 8 * place + 5),
        10..12 => format!("GETRANGE {text} {place} {}; GETRANGE {text} -9 -1", place + 5),
        12 => format!("BITCOUNT {text}; BITPOS {text} 1; TYPE {text}"),
        13 => String::from("COPY {k}t0 {k}t1 REPLACE; BITCOUNT {k}t1"),
        14 => String::from("RENAME {k}t1 {k}t0; STRLEN {k}t0"),
        15 => format!("SET {text} short"),
        16 => format!("EXPIRE {text} {}", dice.u8(0..30)),
        17..21 => format!("HSETEX {hash} PX {ms} FIELDS 2 {field} 1 {other} 2"),
        21..23 => format!("HPEXPIRE {hash} {ms} FIELDS 2 {field} {other}; HPTTL {hash} FIELDS 1 {field}"),
        23 => format!("HSET {hash} {field} 5; HINCRBY {hash} {other} 1"),
        24 => format!("HDEL {hash} {field}; HPERSIST {hash} FIELDS 1 {other}"),
        25 => format!("HLEN {hash}; EXISTS {hash}; PTTL {hash}"),
        26 => format!("HMGET {hash} 0 1 2 3 4 5 6 7 8; HPEXPIRETIME {hash} FIELDS 2 {field} {other}"),
        27 => String::from("COPY {k}x0 {k}x1 REPLACE; HLEN {k}x1"),
        28 => String::from("RENAME {k}x1 {k}x0; HLEN {k}x0"),
        _ => format!("EXPIRE {hash} {}; REAP {hash}", dice.u8(1..30)),
    }
}

/// Returns a random command on one of three sorted sets: two long ones, and one in which all scores are
/// equal.
fn command_on_sorted_sets(dice: &mut fastrand::Rng) -> String {
    let key = ["{k}z0", "{k}z1", "{k}names"][dice.usize(0..3)];
    let score = |dice: &mut fastrand::Rng| if key == "{k}names" { 0 } else { dice.i16(-99..900) };
    let name = |dice: &mut fastrand::Rng| format!("n{:03}", dice.u16(0..700));
    let (start, stop) = (dice.i64(-600..600), dice.i64(-600..600));
    let limit = format!("LIMIT {} {}", dice.usize(0..300), dice.i64(-1..20));
    match dice.u8(0..26) {
        0..5 => {
            let count = if dice.u8(0..3) == 0 { dice.usize(100..400) } else { dice.usize(1..4) };
            let pairs: Vec<_> = (0..count).map(|_| format!("{} {}", score(dice), name(dice))).collect();
            format!("ZADD {key} {}", pairs.join(" "))
        }
        5..8 => format!("ZRANK {key} {}; ZREVRANK {key} {}", name(dice), name(dice)),
        8 => format!("ZCOUNT {key} {} ({}", score(dice), score(dice)),
        9 => format!("ZLEXCOUNT {key} [{} ({}", name(dice), name(dice)),
        10 => format!("ZRANGE {key} {start} {stop} WITHSCORES"),
        11 => format!("ZREVRANGE {key} {} {}", start.abs(), start.abs() + 3),
        12 => format!("ZRANGEBYSCORE {key} {} +inf {limit}", score(dice)),
        13 => format!("ZREVRANGEBYSCORE {key} {} -inf {limit}", score(dice)),
        14 => format!("ZRANGEBYLEX {key} ({} + {limit}", name(dice)),
        15 => format!("ZREVRANGEBYLEX {key} [{} - {limit}", name(dice)),
        16 => format!("ZPOPMIN {key} {}; ZRANGE {key} 0 1", dice.usize(0..60)),
        17 => {
            let pops = format!("ZPOPMIN {key}; ").repeat(dice.usize(1..40));
            format!("{pops}ZADD {key} {} {}; {pops}ZPOPMAX {key}", score(dice), name(dice))
        }
        18 => format!("ZPOPMAX {key} {}; ZRANGE {key} -2 -1", dice.usize(0..60)),
        19 => format!("ZREM {key} {} {}; ZCARD {key}", name(dice), name(dice)),
        20 => format!("ZREMRANGEBYRANK {key} {start} {}", start + dice.i64(0..99)),
        21 => format!("ZREMRANGEBYSCORE {key} {} {}", score(dice), score(dice)),
        22 => format!("ZREMRANGEBYLEX {key} [{0} [{0}9; ZCARD {key}", name(dice)),
        23 => format!("RENAME {{k}}z0 {{k}}z1; EXPIRE {key} {}", dice.u8(1..90)),
        24 => {
            let script: String = SORTED_SCRIPT.split_whitespace().collect();
            format!("EVAL {script} 1 {key} {} {}", name(dice), name(dice))
        }
        _ => format!("ZINCRBY {key} {} {}", score(dice), name(dice)),
    }
}

/// Adds and then removes one member, and removes and then adds another. Remains valid with all white space
/// stripped.
const SORTED_SCRIPT: &str = "
    redis.call('ZADD',KEYS[1],0,ARGV[1])
    redis.call('ZREM',KEYS[1],ARGV[1],ARGV[2])
    redis.call('ZADD',KEYS[1],0,ARGV[2])
    return{
        redis.call('ZRANK',KEYS[1],ARGV[2]),
        redis.call('ZRANGE',KEYS[1],200,202),
        redis.call('ZCOUNT',KEYS[1],0,300)
    }";

/// A script in which each command must see the effects of the previous ones.
const SCRIPT: &str = "
    local length = redis.call('RPUSH', KEYS[1], unpack(ARGV))
    redis.call('LMOVE', KEYS[1], KEYS[2], 'LEFT', 'LEFT')
    local head = redis.call('LRANGE', KEYS[1], 0, 3)
    redis.call('DEL', KEYS[1])
    redis.call('LPUSH', KEYS[1], length, unpack(head))
    return redis.call('LRANGE', KEYS[1], -3, -1)
";

fn script(dice: &mut fastrand::Rng) -> Words {
    let words = ["EVAL", SCRIPT, "2", "{k}a", "{k}b"].map(|word| word.as_bytes().to_vec());
    words.into_iter().chain((0..dice.usize(1..20)).map(|number| number.to_string().into_bytes())).collect()
}

/// Runs the random commands of a seed on a new node and returns the replies. Some commands run in
/// transactions and scripts, and the node is occasionally flushed or restarted.
fn replies(
    seed: u64,
    packed: Option<PackedLimits>,
    ranks: RankSettings,
    command: fn(&mut fastrand::Rng) -> String,
) -> Vec<String> {
    let mut world = World::new();
    (world.settings.packed, world.settings.ranks) = (packed, ranks);
    let mut node = world.open();
    let (mut client, mut dice, mut all) = (Client::new(&node), fastrand::Rng::with_seed(seed), Vec::new());
    for _ in 0..60 {
        let lines: Vec<_> = (0..dice.usize(1..8)).map(|_| command(&mut dice)).collect();
        match dice.u8(0..8) {
            0 => all.push(client.exec_text(&lines.join(";"))),
            1 => all.push(client.pipeline(&[script(&mut dice)]).iter().map(support::show).collect()),
            2 => {
                node.flush().unwrap();
                _ = node.run_background();
            }
            3 => {
                node.shutdown().unwrap();
                drop(client);
                drop(node);
                node = world.open();
                client = Client::new(&node);
            }
            _ => all.push(client.text(&lines.join(";"))),
        }
        world.clock.add(dice.u64(0..3_000));
    }
    all.extend(KEYS.map(|key| client.text(&format!("LRANGE {key} 0 -1"))));
    all.extend(["{k}t0", "{k}t1"].map(|key| client.text(&format!("GET {key}; DUMP {key}"))));
    all.extend(["{k}z0", "{k}z1"].map(|key| client.text(&format!("ZRANGE {key} 0 -1 WITHSCORES"))));
    all
}

#[test]
fn replies_do_not_depend_on_the_encoding_in_memory_or_on_disk() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = number("SEED").map_or(0..number("SEEDS").unwrap_or(1), |seed| seed..seed + 1);
    for seed in seeds {
        println!("SEED={seed}");
        for command in [command, command_on_long_lists, command_on_members, command_on_parts] {
            let expected = replies(seed, None, RankSettings::default(), command);
            for elements_max in [0, 3, 128] {
                let found = replies(seed, limits(elements_max), RankSettings::default(), command);
                for (at, (found, expected)) in found.iter().zip(&expected).enumerate() {
                    assert_eq!(found, expected, "seed {seed}, {elements_max} elements, buffer {at}");
                }
            }
        }
    }
}

/// The caches of sorted sets may be evicted at any time, and must always match the state of the elements.
#[test]
fn replies_do_not_depend_on_the_caches_of_sorted_sets() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = number("SEED").map_or(0..number("SEEDS").unwrap_or(3), |seed| seed..seed + 1);
    for seed in seeds {
        println!("SEED={seed}");
        let expected = replies(seed, None, RankSettings::default(), command_on_sorted_sets);
        for (every, bytes_max) in
            [(0, None), (1, None), (4, None), (4, Some(3_000)), (1, Some(12_000)), (64, None)]
        {
            let ranks = RankSettings { every, bytes_max };
            let found = replies(seed, limits(3), ranks, command_on_sorted_sets);
            for (at, (found, expected)) in found.iter().zip(&expected).enumerate() {
                assert_eq!(found, expected, "seed {seed}, {ranks:?}, buffer {at}");
            }
        }
    }
}

fn lengths(node: &Node, key: &str) -> (Reply, usize) {
    let replies = Client::new(node).run(&format!("LLEN {key}; LRANGE {key} 0 -1"));
    let [length, Reply::Array(elements)] = &replies[..] else { panic!("{replies:?}") };
    (length.clone(), elements.len())
}

/// After a crash, a list's elements and its metadata entry are consistent with each other.
#[test]
fn a_list_is_consistent_after_a_kill() {
    let mut world = World::new();
    world.settings.packed = limits(3);
    world.settings.durability = Durability::Written;
    let node = world.open();
    let mut client = Client::new(&node);
    let mut left = 0;
    for round in 0..40 {
        client.run("RPUSH queue a b c d e f g; LPOP queue; RPOP queue 2");
        left += 4;
        if round % 10 == 9 {
            let dir = tempfile::TempDir::new().unwrap();
            copy_directory(&world.settings.data_dir, &dir.path().join("data"));
            let mut settings = world.settings.clone();
            settings.data_dir = dir.path().join("data");
            let after = support::open(&settings, &world.clock);
            assert_eq!(lengths(&after, "queue"), (Reply::count(left), left));
            assert_eq!(
                Client::new(&after).text("LPUSH queue new; LINDEX queue 0"),
                format!("{} new", left + 1)
            );
        }
        if round == 20 {
            node.flush().unwrap();
        }
    }
}

/// A list that was changed in the middle (a sparse list) records which ranges of positions are occupied.
/// After a crash, those ranges are consistent with its elements and its metadata.
#[test]
fn a_sparse_list_is_consistent_after_a_kill() {
    let mut world = World::new();
    world.settings.packed = limits(3);
    world.settings.durability = Durability::Written;
    let node = world.open();
    let mut client = Client::new(&node);
    let all: Vec<_> = (0..1_000).map(|number| number.to_string()).collect();
    client.run(&format!("RPUSH list {}", all.join(" ")));
    for round in 0..40 {
        let (gone, pivot) = (200 + 7 * round, 600 + 5 * round);
        let replies =
            client.text(&format!("LREM list 1 {gone}; LINSERT list AFTER {pivot} new; LPOP list; LLEN list"));
        assert_eq!(replies, format!("1 {} {round} {}", 1_000 - round, 999 - round));
        if round % 10 == 9 {
            let dir = tempfile::TempDir::new().unwrap();
            copy_directory(&world.settings.data_dir, &dir.path().join("data"));
            let mut settings = world.settings.clone();
            settings.data_dir = dir.path().join("data");
            let after = support::open(&settings, &world.clock);
            let read = "LRANGE list 0 -1; LINDEX list 500; LREM list 1 900; LLEN list";
            assert_eq!(Client::new(&after).text(read), {
                let all = client.text("LRANGE list 0 -1; LINDEX list 500");
                format!("{all} 1 {}", 998 - round)
            });
        }
        if round == 20 {
            node.flush().unwrap();
        }
    }
}

#[test]
fn a_change_to_a_watched_list_aborts_a_transaction() {
    let mut world = World::new();
    world.settings.packed = limits(0);
    let node = world.open();
    let (mut client, mut other) = (Client::new(&node), Client::new(&node));
    other.run("RPUSH list a b c");
    for change in ["LSET list 1 x", "RPOP list", "LPUSH list y", "RENAME list gone; RPUSH list a b c"] {
        client.watch(&[b"list"]);
        other.run(change);
        assert_eq!(client.exec_text("LLEN list"), "changed", "{change}");
    }
    client.watch(&[b"list"]);
    assert_eq!(client.exec_text("LRANGE list 0 -1; LPOP list; LRANGE list 0 -1"), "[a b c] a [b c]");
}

#[test]
#[ignore = "prints figures: --ignored --nocapture"]
fn measure_pushes_and_pops_of_a_long_list() {
    const TIMES: u32 = 50;
    let clock = SystemClock::new();
    for (name, packed) in [("packed", None), ("expanded", Some(PackedLimits::default()))] {
        let mut world = World::new();
        world.settings.packed = packed;
        world.settings.memory_bytes = 512 << 20;
        world.settings.durability = Durability::Buffered;
        let node = world.open();
        let mut client = Client::new(&node);
        for thousand in 0..100 {
            let numbers: Vec<_> = (0..1_000).map(|number| (thousand * 1_000 + number).to_string()).collect();
            client.run(&format!("RPUSH list {}", numbers.join(" ")));
        }
        for command in ["LPUSH list 7", "RPOP list"] {
            let begun = clock.monotonic();
            (0..TIMES).for_each(|_| drop(client.run(command)));
            println!("{name}: {command}: {:?} each", (clock.monotonic() - begun) / TIMES);
        }
        assert_eq!(client.text("LLEN list"), "100000");
    }
}

/// A new leader does not know what the previous one popped, and anything that it cached in an earlier epoch
/// is stale.
#[test]
fn members_are_popped_in_order_whichever_node_leads() {
    run(async {
        let mut world = world::World::with(3, limits(3)).await;
        let count = 3_000;
        let pairs: Vec<_> = (0..count).map(|number| format!("{number} m{number:04}")).collect();
        let mut client = world.client(1);
        for some in pairs.chunks(500) {
            assert_eq!(client.call(&format!("ZADD z {}", some.join(" "))).await, Reply::count(some.len()));
        }
        let mut popped = 0;
        for restarted in [0, 2, 1, 0] {
            for _ in 0..3 {
                let Reply::Pairs(members) = client.call("ZPOPMIN z 100").await else { panic!("no members") };
                let names = members.iter().map(|(name, _)| name.clone()).collect::<Vec<_>>();
                let due = popped..popped + 100;
                assert_eq!(names, due.map(|number| Reply::bulk(format!("m{number:04}"))).collect::<Vec<_>>());
                popped += 100;
                let last = Reply::Integer(count - 1 - popped);
                assert_eq!(client.all("ZRANK z m2999 · ZCOUNT z (0 +inf").await[0], last);
            }
            drop(client);
            world.restart(restarted);
            client = world.client((restarted + 1) % 3);
        }
    });
}

#[test]
fn elements_of_expanded_collections_are_replicated() {
    run(async {
        let mut world = world::World::with(3, limits(3)).await;
        let none = Watched::new();
        let mut client = world.client(0);
        assert_eq!(client.call("RPUSH {q}a 1 2 3 4 5 6 7 8 9").await, Reply::Integer(9));
        let replies =
            client.all("LPOP {q}a · LMOVE {q}a {q}b RIGHT LEFT · LRANGE {q}a 0 -1 · RENAME {q}a {q}c").await;
        let all =
            |range: std::ops::Range<u8>| Reply::Array(range.map(|n| Reply::bulk(n.to_string())).collect());
        assert_eq!(replies, [Reply::bulk("1"), Reply::bulk("9"), all(2..9), Reply::Ok]);
        let TransactionOutcome::Done(replies) =
            client.exec("RPUSH {q}c 9 10 · LRANGE {q}c -2 -1 · LPOP {q}c", &none).await
        else {
            panic!("not executed")
        };
        assert_eq!(replies, [Reply::Integer(9), all(9..11), Reply::bulk("2")]);
        // The restart moves the leadership of the node's shards to other nodes.
        drop(client);
        world.restart(0);
        assert_eq!(world.client(1).call("LRANGE {q}c 0 -1").await, all(3..11));
    });
}

/// Later leaders can index and modify a list that an earlier leader changed in the middle, which left gaps
/// between its positions (a sparse list).
#[test]
fn sparse_lists_are_the_same_whichever_node_leads() {
    run(async {
        let mut world = world::World::with(3, limits(3)).await;
        let mut plain: Vec<String> = (0..1_000).map(|number| number.to_string()).collect();
        let mut client = world.client(1);
        assert_eq!(client.call(&format!("RPUSH l {}", plain.join(" "))).await, Reply::Integer(1_000));
        for restarted in [0, 2, 1] {
            for _ in 0..5 {
                let (gone, pivot) = (plain.remove(300), plain[600].clone());
                assert_eq!(client.call(&format!("LREM l 1 {gone}")).await, Reply::Integer(1));
                plain.insert(600, format!("before:{pivot}"));
                let insert = format!("LINSERT l BEFORE {pivot} {}", plain[600]);
                assert_eq!(client.call(&insert).await, Reply::Integer(1_000));
            }
            drop(client);
            world.restart(restarted);
            client = world.client((restarted + 1) % 3);
            assert_eq!(client.call("LINDEX l 600").await, Reply::bulk(&plain[600]));
            let all = plain.iter().map(Reply::bulk).collect();
            assert_eq!(client.call("LRANGE l 0 -1").await, Reply::Array(all));
        }
    });
}
