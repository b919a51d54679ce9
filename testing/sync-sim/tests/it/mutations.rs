//! Mutation tests for the simulator: with one rule disabled, it must find a seed that violates a guarantee.

use kvorum_sim::plan::Plan;
use kvorum_sim::run::{config_of, run, run_with};
use kvorum_sync::{Mutations, Rule};

/// The maximum number of seeds tried for one rule.
const SEEDS_MAX: u64 = 400;

/// Returns `hint`, followed by the seeds up to `last`. A hint is the seed that caught a rare bug last time,
/// which saves searching for it. If the simulation changes, the search finds another one and prints it.
fn seeds(hint: Option<u64>, last: u64) -> impl Iterator<Item = u64> {
    hint.into_iter().chain(1..=last)
}

/// Runs seeds without the rule until one fails; panics if none does.
fn caught(rule: Rule, hint: Option<u64>) {
    for seed in seeds(hint, SEEDS_MAX) {
        let plan = Plan::of(seed);
        let mut config = config_of(&plan);
        config.mutations = Mutations::default().without(rule);
        if let Some(failure) = run_with(&plan, config, false).failure {
            if run(&plan, false).failure.is_some() {
                // This seed also fails with all rules enabled, which the swarm test is responsible for
                // reporting.
                continue;
            }
            println!("{rule:?} off: seed {seed}: {}", failure.lines().next().unwrap_or_default());
            return;
        }
    }
    panic!("{rule:?} switched off, and {SEEDS_MAX} seeds did not notice");
}

macro_rules! rules {
    ($($name:ident: $rule:ident $(at $hint:literal)?;)*) => {
        $(#[test]
        fn $name() {
            caught(Rule::$rule, None$(.or(Some($hint)))?);
        })*
    };
}

// These rules are tested only in `kvorum-sync`:
// - `StoreNeedsAdoption` and `CommitIndexNeedsEpoch`, which no run can exercise, because a leader sends items
//   and commit indexes only to replicas that have durably adopted the epoch;
// - `AckNeedsPromise`, `FreshEpochAfterRestart` and `PromiseTriple`, because other rules already prevent the
//   damage;
// - rules whose effect no simulated client can observe.
rules! {
    ack_before_fsync: AckAfterDurable;
    checkpoint_over_hole: AppliedStopsAtGap;
    commit_on_minority: Majority;
    delta_after_tombstone_gc: DeltaAboveGcFloor;
    failed_setnx_depends_on_cancelled_write: ReadAfterDependencies;
    quarantine_needs_majority: QuarantineNeedsMajority;
    frozen_basis: FrozenBasis;
    highest_checkpoint: HighestApplied;
    highest_epoch_only: HighestEpochOnly;
    interrupted_items_adopted: AdoptInterrupted;
    keep_confirmed: KeepConfirmed;
    late_duplicate_after_gc: NotStoredBelowApplied;
    late_read_round_answer: RoundAfterArrival at 80;
    leader_counts_itself_when_durable: OwnDurableCounts at 250;
    piece_of_this_transfer: PieceOfThisTransfer at 182;
    power_cycle_in_written: CutLogRebuilds at 589;
    promise_deposes: PromiseDeposes;
    promise_overtakes_queued_write: PromiseAfterWrites;
    promise_saved_after_answer: PromiseFirst;
    rebuilding_does_not_count: RebuildingDoesNotCount at 85;
    retract_at_adoption: RetractAtAdoption;
    shipped_table_contains_pending: TransferCeiling;
    time_falls_between_items: TimeNeverFalls;
    time_of_a_wrong_clock_stays: TimeFollowsClock;
}
