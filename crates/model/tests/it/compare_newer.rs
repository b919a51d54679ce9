//! Compares the commands and corrections of Redis 8 with a real one. Run by `scripts/ci/compare-redis`.

use crate::compare::{Redis, as_resp2, runner};
use crate::store::{Store, show};
use kvorum_model::PackedLimits;
use proptest::sample::select;
use proptest::strategy::{Strategy, ValueTree};

/// The commands, as regular expressions.
const COMMANDS: &[&str] = &[
    r"XADD x 1-\* f v",
    r"XADD x 1-\* f v",
    r"XADD x MAXLEN [0-9]( KEEPREF| DELREF| ACKED)? 1-\* f v",
    "XTRIM x (MAXLEN [0-9]|MINID 1-[0-9])( KEEPREF| DELREF| ACKED)",
    "XGROUP CREATE x [gh] [0$] MKSTREAM",
    "XGROUP SETID x [gh] 1-[0-9]",
    "XREADGROUP GROUP [gh] [ab] COUNT [1-3] STREAMS x >",
    "XREADGROUP GROUP [gh] [ab] COUNT [1-3] STREAMS x >",
    "XDELEX x( KEEPREF| DELREF| ACKED)? IDS 2 1-[0-9] 1-[0-9]",
    "XACKDEL x [gh]( KEEPREF| DELREF| ACKED)? IDS 2 1-[0-9] 1-[0-9]",
    r"XPENDING x [gh]|XRANGE x - \+",
    "XINFO GROUPS x",
    "XINFO GROUPS x",
    "MSETEX [12]( [abc] [0-z]{1,3}){1,2}( NX| XX| KEEPTTL| EXAT 9999999999| EXAT 1| EX 0){0,2}",
    "BITOP (AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE) [abc]( [abc]){1,4}",
    "MGET a b c|EXPIRETIME [abc]",
    "SADD [st]( -?[1-9][01]?){1,9}|SMEMBERS s|(SINTER|SUNION|SDIFF) s t|SSCAN s 0|SORT s BY nosort",
];

#[test]
#[ignore = "needs a Redis 8.8: scripts/ci/compare-redis"]
fn newer_commands_are_those_of_a_real_redis() {
    let (mut runner, seed, commands) = runner();
    let strategy = select(COMMANDS).prop_flat_map(|pattern| pattern);
    for _ in 0..commands / 100 {
        let (mut redis, mut store) = (Redis::connect(), Store::packing(Some(PackedLimits::default())));
        let mut log = Vec::new();
        for _ in 0..100 {
            let line = strategy.new_tree(&mut runner).unwrap().current();
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let [ours, theirs] =
                [store.run(&words).reply, redis.ask(&words)].map(|reply| show(&as_resp2(&reply)));
            log.push(format!("{line} -> {theirs}"));
            assert_eq!(ours, theirs, "SEED={seed}\n{}", log.join("\n"));
        }
    }
}
