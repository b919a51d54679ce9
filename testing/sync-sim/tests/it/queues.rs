//! A list used as a queue under crashes, partitions and leader changes. Each acknowledged element must be
//! popped exactly once or still be in the list, and waiting clients must get a reply.
//!
//! `SEEDS=n` runs more seeds. `cargo run --profile sim -p kvorum-sim -- --queues --seed N` replays one.

use kvorum_sim::plan::{Fault, Plan, Profile, TimedFault};
use kvorum_sim::run::{config_of, run, run_with};
use kvorum_sync::{Mutations, Rule};
use kvorum_testkit::sized;

/// The maximum number of seeds tried to detect an injected bug.
const SEEDS_MAX: u64 = 300;

#[test]
fn a_queue_neither_loses_nor_duplicates_elements() {
    let seeds = std::env::var("SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(sized(15, 60));
    let (mut operations, mut epochs) = (0, 0);
    for seed in 1..=seeds {
        let outcome = run(&Plan::queues(seed), false);
        assert_eq!(outcome.failure, None, "seed {seed}");
        operations += outcome.operations;
        epochs += outcome.epochs;
    }
    println!("{operations} operations in {epochs} epochs");
    assert!(epochs > 2 * seeds, "leaders changed");
}

/// A pop whose reply was lost is retried. Without a request id, the retry pops the next element and the first
/// one is lost.
#[test]
fn a_retry_that_pops_again_is_caught() {
    let caught = (1..=SEEDS_MAX).find_map(|seed| {
        let plan = Plan { profile: Profile::Queues { sends_ids: false }, ..Plan::queues(seed) };
        run(&plan, false).failure
    });
    let why = caught.expect("a seed that shows it");
    assert!(why.starts_with("queue: "), "{why}");
}

#[test]
fn an_acknowledged_element_on_one_disk_only_is_caught() {
    let caught = (1..=SEEDS_MAX).any(|seed| {
        let mut plan = Plan::queues(seed);
        // With slow disks, there are always writes that are not durable yet.
        let slow = |node| TimedFault { at: 0, lasts: plan.heal_at, fault: Fault::SlowDisk { node } };
        let slow: Vec<_> = (0..plan.members).map(slow).collect();
        plan.faults.splice(0..0, slow);
        assert_eq!(run(&plan, false).failure, None, "seed {seed}");
        let mut config = config_of(&plan);
        config.mutations = Mutations::default().without(Rule::AckAfterDurable);
        run_with(&plan, config, false).failure.is_some()
    });
    assert!(caught, "{SEEDS_MAX} seeds did not notice");
}
