//! Compares the keys that `CLIENT TRACKING` tracks with a real Redis, over random pipelines.

use crate::client::start;
use crate::compare::redis;
use crate::tracking::invalidated_after;
use fastrand::Rng;

/// Commands that write nothing. `?` stands for a key.
const READS: &[&str] = &[
    "GET ?",
    "MGET ? ?",
    "PTTL ?",
    "EXISTS ? ?",
    "LLEN ?",
    "EVAL \"return redis.call('GET', KEYS[1])\" 1 ?",
    "EVAL_RO \"return redis.call('MGET', KEYS[1], KEYS[2])\" 2 ? ?",
    "CLIENT CACHING YES",
    "CLIENT CACHING NO",
    "CLIENT CACHING YES",
    "CLIENT CACHING NO",
    "CLIENT ID",
    "PING",
    "DBSIZE",
    "NOSUCH",
];

const WRITES: &[&str] = &[
    "SET ? 1",
    "SETNX ? 1",
    "INCR ?",
    "DEL ?",
    "EVAL \"redis.call('SET', KEYS[1], 1) return redis.call('GET', KEYS[1])\" 1 ?",
];

fn command(random: &mut Rng, may_write: bool) -> String {
    let commands = if may_write && random.u8(..3) == 0 { WRITES } else { READS };
    let command = random.choice(commands).unwrap();
    command.chars().map(|char| if char == '?' { random.char('a'..='e') } else { char }).collect()
}

fn pipeline(random: &mut Rng, may_write: bool) -> String {
    let mode = random.choice(["", "OPTIN", "OPTOUT"]).unwrap();
    let enable = format!("CLIENT TRACKING ON {mode} {}", if random.bool() { "NOLOOP" } else { "" });
    let mut commands = vec!["CLIENT TRACKING OFF".to_owned(), enable.clone()];
    for _ in 0..random.u8(1..10) {
        match random.u8(..10) {
            0 => commands.push(enable.clone()),
            1 | 2 => {
                let mut queued = Vec::from_iter((0..random.u8(..5)).map(|_| command(random, may_write)));
                // Unlike Redis, Kvorum refuses the rest of a pipeline after an aborted `CLIENT CACHING YES`.
                if queued.iter().any(|command| command == "CLIENT CACHING YES") {
                    queued.retain(|command| command != "NOSUCH");
                }

                commands.push("MULTI".to_owned());
                commands.extend(queued);
                commands.push(if random.u8(..5) == 0 { "DISCARD" } else { "EXEC" }.to_owned());
            }
            _ => commands.push(command(random, may_write)),
        }
    }
    commands.join(";")
}

#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn tracked_keys_match_a_real_redis() {
    let seed = std::env::var("SEED").map_or(1, |text| text.parse().expect("SEED is a number"));
    let mut random = Rng::with_seed(seed);
    let server = start();
    let mut sides = [(server.connect(), server.connect()), (redis(), redis())];
    for (reader, _) in &mut sides {
        assert!(reader.call("HELLO 3").starts_with('%'));
    }
    let mut compared = 0;
    for _ in 0..500 {
        let may_write = random.bool();
        let pipeline = pipeline(&mut random, may_write);
        let [(early, ours), (_, theirs)] = sides.each_mut().map(|(reader, writer)| {
            let early = invalidated_after(reader, &pipeline);
            assert_eq!(writer.call("MSET a 1 b 1 c 1 d 1 e 1"), "+OK|");
            (early, invalidated_after(reader, "PING"))
        });
        let context = format!("SEED={seed}: {pipeline}: ours {early:?} then {ours:?}, theirs {theirs:?}");
        if may_write {
            // Invalidations for the pipeline's own writes follow all its replies, so they cover its reads
            // too.
            assert!(theirs.is_subset(&(&early | &ours)), "{context}");
        } else {
            assert!(early.is_empty() && ours == theirs, "{context}");
        }
        compared += theirs.len();
    }
    assert!(compared > 300, "only {compared} invalidations");
}
