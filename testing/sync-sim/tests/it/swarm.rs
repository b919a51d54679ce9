//! Checks over many seeds that the replication state machine (`kvorum-sync`), with all protocol rules
//! enabled, violates no guarantee. `SEEDS=n` or `SEEDS=from..to` sets the range, and `SEED=n` replays one seed.

use kvorum_sim::plan::Plan;
use kvorum_sim::run::run;

fn seeds() -> std::ops::Range<u64> {
    let number = |text: &str| text.parse().expect("SEED=n, SEEDS=n or SEEDS=from..to");
    if let Ok(seed) = std::env::var("SEED") {
        let seed = number(&seed);
        return seed..seed + 1;
    }
    let Ok(range) = std::env::var("SEEDS") else { return 1..61 };
    let (from, to) = range.split_once("..").unwrap_or(("0", &range));
    number(from)..number(to)
}

/// Seeds outside the default range that exposed a bug.
///
/// 740: a replica that had received files did not inherit their GC watermarks. It served items and deltas
/// without the tombstones that the source had purged, and a deleted value reappeared.
///
/// 1409: a transfer continued although the stream of items had advanced the replica past its target. Its
/// files replaced newer state, and a value whose tombstone was purged reappeared.
const ONCE_BROKEN: [u64; 2] = [740, 1409];

#[test]
fn seeds_that_once_failed_now_pass() {
    for seed in ONCE_BROKEN {
        assert_eq!(run(&Plan::of(seed), false).failure, None, "seed {seed}");
    }
}

/// Regression test for three bugs. A leader resent log items whose values its tree had already purged. A
/// follower's `Pong` message counted as progress and indefinitely delayed resending a lost commit index. A
/// catch-up transfer up to an index that no replica could serve was retried forever, although the leader
/// offered a newer index.
#[test]
fn the_core_with_all_rules_violates_no_guarantee() {
    let (mut commits, mut epochs) = (0, 0);
    for seed in seeds() {
        let outcome = run(&Plan::of(seed), false);
        let failure = outcome.failure.unwrap_or_default();
        assert!(
            failure.is_empty(),
            "seed {seed}: {failure}\nreplay: cargo run --profile sim -p kvorum-sim -- --seed {seed}"
        );
        commits += outcome.commits;
        epochs += outcome.epochs;
    }
    println!("{commits} commits in {epochs} epochs");
    assert!(commits > 0 && epochs > 0, "something was done");
}
