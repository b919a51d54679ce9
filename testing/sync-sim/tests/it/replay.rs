//! Checks that a seed fully determines a run.

use kvorum_sim::plan::Plan;
use kvorum_sim::run::run;

#[test]
fn the_core_simulation_is_deterministic() {
    for seed in 1..=12 {
        let (one, two) = (run(&Plan::of(seed), false), run(&Plan::of(seed), true));
        assert_eq!(one.hash, two.hash, "seed {seed}");
        assert_eq!(
            (one.events, one.commits, &one.failure),
            (two.events, two.commits, &two.failure),
            "seed {seed}"
        );
    }
}

#[test]
fn different_seeds_give_different_traces() {
    let hashes: std::collections::BTreeSet<u64> =
        (1..=12).map(|seed| run(&Plan::of(seed), false).hash).collect();
    assert_eq!(hashes.len(), 12);
}
