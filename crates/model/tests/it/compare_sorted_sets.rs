//! Compares random sorted set and geospatial commands with a real Redis, using RESP3 so that reply types are
//! compared too. `scripts/ci/compare-redis` starts one and runs the ignored test.

use crate::compare::{Redis, runner};
use crate::store::{Store, show};
use kvorum_model::{Reply, decimal_text};
use proptest::prelude::*;

/// The values for the placeholders in `FORMS`, which begin with `$`.
const LISTS: [(&str, &[&str]); 13] = [
    ("$key", &["z", "z", "z", "y", "y", "x", "none", "text"]),
    ("$from", &["z", "z", "y", "x", "set", "none", "text"]),
    (
        "$score",
        &[
            "0", "1", "1", "2", "-1", "3.5", "-0", "1e3", "0.1", "inf", "-inf", "+inf", "nan", "x", "0x10",
            "1e400", "", "-7.25", "3",
        ],
    ),
    ("$member", &["a", "b", "c", "d", "e", "f", "g", "1", "10", "", "aa"]),
    ("$option", &["NX", "XX", "GT", "LT", "CH", "INCR", "ch"]),
    ("$place", &["0", "1", "2", "3", "-1", "-2", "-3", "100", "-100", "x", "1.5", "9223372036854775807"]),
    (
        "$end",
        &[
            "0", "1", "2", "(1", "(2", "-inf", "+inf", "(inf", "3", "-1", "x", "", "(", " 1", "nan", "1e400",
            "5",
        ],
    ),
    ("$name", &["-", "+", "[a", "(a", "[c", "(d", "[", "(", "[g", "b", "", "[aa"]),
    (
        "$weights",
        &[
            "WEIGHTS 1 2",
            "WEIGHTS 2 -1",
            "WEIGHTS inf 0",
            "WEIGHTS 1",
            "WEIGHTS 1 x",
            "AGGREGATE SUM",
            "AGGREGATE MIN",
            "AGGREGATE MAX",
            "AGGREGATE x",
            "WITHSCORES",
        ],
    ),
    ("$limit", &["LIMIT 0 2", "LIMIT 1 1", "LIMIT 1 -1", "LIMIT -1 2", "LIMIT 0 0", "LIMIT x 1", "LIMIT 1"]),
    (
        "$site",
        &[
            "13.361389 38.115556",
            "15.087269 37.502669",
            "12.758489 38.788135",
            "17.241510 38.788135",
            "2.35 48.85",
            "-0.12 51.5",
            "-74 40.7",
            "179.9 -17",
            "-179.9 -17",
            "0 0",
            "18 69.6",
            "200 10",
            "x 1",
        ],
    ),
    ("$cursor", &["0", "5", "x", "1.5"]),
    ("$unit", &["m", "km", "KM", "ft", "mi", "x"]),
];

const FORMS: &[&str] = &[
    "ZADD $key $score $member",
    "ZADD $key 1 $member 2 $member 3 $member 1 $member",
    "ZADD $key 0 a 0 b 0 c 0 d 0 e",
    "ZADD $key $option 2 $member 1 $member",
    "ZADD $key $option $option $score $member",
    "ZADD $key $option $score",
    "ZINCRBY $key $score $member",
    "ZREM $key $member $member",
    "ZCARD $key",
    "ZSCORE $key $member",
    "ZMSCORE $key $member $member",
    "ZRANK $key $member",
    "ZREVRANK $key $member",
    "ZCOUNT $key $end $end",
    "ZLEXCOUNT $key $name $name",
    "ZRANGE $key $place $place",
    "ZRANGE $key $place $place WITHSCORES",
    "ZRANGE $key $place $place REV WITHSCORES",
    "ZRANGE $key $end $end BYSCORE",
    "ZRANGE $key $end $end BYSCORE REV WITHSCORES $limit",
    "ZRANGE $key $name $name BYLEX",
    "ZRANGE $key $name $name REV BYLEX $limit",
    "ZRANGE $key 0 -1 $limit",
    "ZREVRANGE $key $place $place WITHSCORES",
    "ZRANGEBYSCORE $key $end $end WITHSCORES $limit",
    "ZREVRANGEBYSCORE $key $end $end",
    "ZREVRANGEBYSCORE $key $end $end $limit",
    "ZRANGEBYLEX $key $name $name",
    "ZREVRANGEBYLEX $key $name $name $limit",
    "ZRANGESTORE $key $key $place $place",
    "ZRANGESTORE $key $key $end $end BYSCORE $limit",
    "ZREMRANGEBYRANK $key $place $place",
    "ZREMRANGEBYSCORE $key $end $end",
    "ZREMRANGEBYLEX $key $name $name",
    "ZPOPMIN $key",
    "ZPOPMAX $key",
    "ZPOPMIN $key $place",
    "ZPOPMAX $key $place",
    "ZMPOP 2 $key $key MIN",
    "ZMPOP 2 $key $key MAX COUNT $place",
    "ZMPOP $place $key $key MAX",
    "ZRANDMEMBER $key 100",
    "ZRANDMEMBER $key 100 WITHSCORES",
    "ZRANDMEMBER $key 0",
    "ZSCAN $key 0",
    "ZSCAN $key 0 MATCH [a-c] COUNT 5",
    "ZSCAN $key $cursor TYPE zset",
    "ZUNION 2 $from $from",
    "ZUNION 2 $from $from $weights WITHSCORES",
    "ZUNION 3 $from $from $from WITHSCORES",
    "ZINTER 2 $from $from $weights WITHSCORES",
    "ZDIFF 2 $from $from WITHSCORES",
    "ZDIFF 2 $from $from $weights",
    "ZUNION $place $from $from",
    "ZINTERCARD 2 $from $from",
    "ZINTERCARD 2 $from $from LIMIT $place",
    "ZUNIONSTORE $key 2 $from $from",
    "ZUNIONSTORE $key 2 $from $from $weights $weights",
    "ZINTERSTORE $key 2 $from $from $weights",
    "ZDIFFSTORE $key 2 $from $from",
    "DEL $key",
    "SET text t",
    "GEOADD g $site $member",
    "GEOADD g $site $member $site $member $site $member",
    "GEOADD g $option $site $member",
    "GEOPOS g $member $member",
    "GEOHASH g $member $member",
    "GEODIST g $member $member",
    "GEODIST g $member $member $unit",
    "GEOSEARCH g FROMLONLAT $site BYRADIUS 500 km",
    "GEOSEARCH g FROMLONLAT $site BYRADIUS 3000 $unit WITHDIST WITHCOORD",
    "GEOSEARCH g FROMMEMBER $member BYRADIUS 2000 km ASC WITHHASH",
    "GEOSEARCH g FROMMEMBER $member BYBOX 900 700 km DESC WITHDIST",
    "GEOSEARCH g FROMLONLAT $site BYBOX 4000 3000 km COUNT 2",
    "GEOSEARCH g FROMLONLAT $site BYRADIUS 9000 km COUNT 2 ANY",
    "GEOSEARCH g FROMLONLAT $site FROMMEMBER a BYRADIUS 1 km",
    "GEOSEARCH g BYRADIUS 1 km ASC WITHDIST",
    "GEOSEARCH g FROMLONLAT $site ASC WITHDIST",
    "GEOSEARCHSTORE h g FROMLONLAT $site BYRADIUS 2500 km STOREDIST",
    "GEOSEARCHSTORE h g FROMMEMBER $member BYBOX 2500 2500 km COUNT $place",
    "GEORADIUS g $site 1000 $unit WITHCOORD WITHDIST",
    "GEORADIUS g $site 1000 km COUNT 2 DESC",
    "GEORADIUS g $site 2000 km STORE h",
    "GEORADIUS g $site 2000 km STOREDIST h",
    "GEORADIUS g $site 2000 km WITHDIST STORE h",
    "GEORADIUS_RO g $site 2000 km STORE h",
    "GEORADIUSBYMEMBER g $member 1500 km",
    "GEORADIUSBYMEMBER_RO g $member 1500 km ASC COUNT 1",
    "ZRANGE h 0 -1 WITHSCORES",
    "ZRANGE g 0 -1 WITHSCORES",
];

/// Generates a command from a random template in `FORMS`, occasionally with a missing or extra word.
fn command(random: &mut fastrand::Rng) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    for word in random.choice(FORMS).unwrap().split(' ') {
        let list = LISTS.iter().find(|(name, _)| *name == word);
        let filled = list.map_or(word, |(_, all)| random.choice(*all).unwrap());
        let parts: Vec<_> = if word == "$end" { vec![filled] } else { filled.split(' ').collect() };
        for part in parts {
            // Perturb the position: members at the same position would be equally distant, and their order
            // unspecified.
            let degrees = part.parse::<f64>().ok().filter(|_| word == "$site");
            let beside = degrees.map(|degrees| (degrees + 4.0 * random.f64() - 2.0).to_string());
            words.push(beside.unwrap_or_else(|| part.to_owned()).into_bytes());
        }
    }
    match random.u8(..40) {
        0 => drop(words.pop()),
        1 => words.push(b"extra".to_vec()),
        _ => {}
    }
    words
}

/// Creates a plain set, which none of the random commands does.
const SET: [&[u8]; 5] = [b"SADD", b"set", b"a", b"b", b"10"];

fn store() -> Store {
    let mut store = Store::default();
    store.run(&SET);
    store
}

/// Returns whether a reply matches Redis' RESP3 reply. Numbers in strings are compared by value, because
/// Redis 7.0 writes all 17 digits.
fn agree(ours: &Reply, theirs: &Reply) -> bool {
    let number = |text: &[u8]| std::str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    match (ours, theirs) {
        (Reply::NilArray, Reply::Nil) => true,
        (Reply::Double(ours), Reply::Double(theirs)) => ours.to_bits() == theirs.to_bits(),
        (Reply::Decimal(ours), Reply::Double(theirs)) => decimal_text(*ours).parse() == Ok(*theirs),
        (Reply::Bulk(ours), Reply::Bulk(theirs)) if ours != theirs => {
            number(ours).zip(number(theirs)).is_some_and(|(ours, theirs)| ours == theirs)
        }
        (Reply::Array(ours), Reply::Array(theirs)) => {
            ours.len() == theirs.len() && ours.iter().zip(theirs).all(|(ours, theirs)| agree(ours, theirs))
        }
        (Reply::Pairs(ours), Reply::Array(theirs)) => {
            let is_pair = |((first, second), theirs): (&(Reply, Reply), &Reply)| matches!(theirs, Reply::Array(pair) if pair.len() == 2 && agree(first, &pair[0]) && agree(second, &pair[1]));
            ours.len() == theirs.len() && ours.iter().zip(theirs).all(is_pair)
        }
        (ours, theirs) => ours == theirs,
    }
}

/// The number of differences after which the comparison stops. Later ones mostly follow from the first.
const DIFFERENCES_MAX: usize = 5;

#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn sorted_sets_are_those_of_a_real_redis() {
    let (_, seed, commands) = runner();
    let mut redis = Redis::connect();
    redis.ask(&[b"HELLO", b"3"]);
    redis.ask(&SET);
    let (mut store, mut random) = (store(), fastrand::Rng::with_seed(seed));
    let (mut log, mut differences) = (Vec::new(), Vec::new());
    for number in 0..commands {
        let words = command(&mut random);
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        // Redis 7.0 has no WITHSCORE, and each side chooses its own random member.
        if matches!((words[0], words.len()), (b"ZRANK" | b"ZREVRANK", 4) | (b"ZRANDMEMBER", 2)) {
            continue;
        }
        let (ours, theirs) = (store.run(&words).reply, redis.ask(&words));
        let line = words.iter().map(|word| word.escape_ascii().to_string()).collect::<Vec<_>>().join(" ");
        log.push(format!("{line} -> {}", show(&theirs)));
        if !agree(&ours, &theirs) {
            let held =
                show(&redis.ask(&[b"ZRANGE", words.get(1).unwrap_or(&&b""[..]), b"0", b"-1", b"WITHSCORES"]));
            log.push(format!("The key has then {held}"));
            let before = log[log.len().saturating_sub(12)..].join("\n");
            differences.push(format!("after {number} commands, ours {}:\n{before}", show(&ours)));
        }
        if differences.len() == DIFFERENCES_MAX {
            break;
        }
    }
    assert!(differences.is_empty(), "SEED={seed}\n{}", differences.join("\n\n"));
    println!("{commands} commands on sorted sets answered alike (seed {seed})");
}

#[test]
fn most_random_commands_are_well_formed() {
    let (mut store, mut random) = (store(), fastrand::Rng::with_seed(1));
    let fine = (0..1_000).filter(|_| {
        let words = command(&mut random);
        !store.run(&words.iter().map(Vec::as_slice).collect::<Vec<_>>()).reply.is_error()
    });
    let fine = fine.count();
    assert!(fine > 500, "only {fine} of 1000 random commands do anything");
}

proptest! {
    /// Runs random commands, for each of which [`Store::run`] checks invariants, such as that evaluation is
    /// deterministic and errors have no effects.
    #[test]
    fn arbitrary_arguments_get_a_reply(seed: u64) {
        let (mut store, mut random) = (store(), fastrand::Rng::with_seed(seed));
        for _ in 0..100 {
            let words = command(&mut random);
            store.run(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
        }
    }

    /// A transaction has the same outcome as its commands run one by one.
    #[test]
    fn a_transaction_has_the_same_result_as_its_separate_commands(seed: u64) {
        let (mut together, mut apart, mut random) = (store(), store(), fastrand::Rng::with_seed(seed));
        let commands: Vec<_> = (0..20).map(|_| command(&mut random)).collect();
        let commands: Vec<Vec<&[u8]>> =
            commands.iter().map(|words| words.iter().map(Vec::as_slice).collect()).collect();
        let (replies, _) = together.transaction(&commands);
        let single: Vec<_> = commands.iter().map(|words| apart.run(words).reply).collect();
        prop_assert_eq!(replies, single);
        for key in [&b"z"[..], b"y", b"x", b"none", b"text", b"g", b"h"] {
            let range = [b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"];
            prop_assert_eq!(together.run(&range), apart.run(&range));
        }
    }
}
