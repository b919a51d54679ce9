//! Mutation tests for the simulator: with one rule disabled, it must find a seed that violates a guarantee.

use std::panic::{AssertUnwindSafe, catch_unwind};

use kvorum_replica::{ReplicaConfig, ReplicaRule};
use kvorum_sim::cluster::{self, DriverRules};
use kvorum_sim::plan::{OperationKind, Plan};
use kvorum_sim::run::{config_of, run, run_with};
use kvorum_sync::{Mutations, Rule};

/// The maximum number of seeds tried for one rule.
const SEEDS_MAX: u64 = 400;

/// The maximum number of seeds tried in the simulation of whole replicas. `MEMBER_SEEDS=n` overrides it.
const MEMBER_SEEDS_MAX: u64 = 2500;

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

/// Runs seeds of the simulation of whole replicas, with a replica or driver rule disabled by `plant`, until
/// one fails. Panics if none does.
fn caught_in_cluster(wrong: &str, hint: Option<u64>, plant: impl Fn(&mut ReplicaConfig, &mut DriverRules)) {
    let asked = std::env::var("MEMBER_SEEDS").ok().and_then(|text| text.parse().ok());
    for seed in seeds(hint, asked.unwrap_or(MEMBER_SEEDS_MAX)) {
        let plan = cluster::plan_of(seed);
        let (mut config, mut driver_rules) = (cluster::config_of(&plan), DriverRules::default());
        plant(&mut config, &mut driver_rules);
        // A disabled rule may also be detected by an assertion in the store or the core.
        let fails = || cluster::run_with(&plan, config, driver_rules, false).failure;
        let failure = catch_unwind(AssertUnwindSafe(fails)).unwrap_or_else(|_| Some("a panic".to_owned()));
        if let Some(failure) = failure {
            if cluster::run_plan(&plan, false).failure.is_some() {
                continue;
            }
            println!("{wrong}: seed {seed}: {}", failure.lines().next().unwrap_or_default());
            return;
        }
    }
    panic!("{wrong}, and {MEMBER_SEEDS_MAX} seeds did not notice");
}

macro_rules! member_rules {
    ($($name:ident: $rule:ident $(at $hint:literal)?;)*) => {
        $(#[test]
        fn $name() {
            let wrong = format!("{:?} off", ReplicaRule::$rule);
            caught_in_cluster(&wrong, None$(.or(Some($hint)))?, |config, _| config.mutations = config.mutations.without(ReplicaRule::$rule));
        })*
    };
}

macro_rules! driver_rules {
    ($($name:ident: $rule:ident $(at $hint:literal)?;)*) => {
        $(#[test]
        fn $name() {
            let wrong = concat!(stringify!($rule), " not done");
            caught_in_cluster(wrong, None$(.or(Some($hint)))?, |_, driver_rules| driver_rules.$rule = false);
        })*
    };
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
    power_cycle_in_written: CutLogRebuilds at 109;
    promise_deposes: PromiseDeposes;
    promise_overtakes_queued_write: PromiseAfterWrites;
    promise_saved_after_answer: PromiseFirst;
    rebuilding_does_not_count: RebuildingDoesNotCount at 85;
    retract_at_adoption: RetractAtAdoption;
    shipped_table_contains_pending: TransferCeiling;
    time_falls_between_items: TimeNeverFalls;
    time_of_a_wrong_clock_stays: TimeFollowsClock;
}

// Each of these tests disables one rule of a replica on the real engine, and checks that the simulation
// detects the resulting failure.
member_rules! {
    adopted_values: AdoptValues;
    answer_before_durable: AnswerAfterDurable at 219;
    deposed_clients_answered_early: DeposedClientsWait;
    pending_read_does_not_wait: PendingUntilCommitted;
    retracted_by_name_only: RetractValues;
    retraction_omits_a_tree: RetractInAllTrees;
    tail_forgotten_at_open: TailFromNotes;
    time_falls: TimeNeverFalls;
    transfer_omits_a_tree: TransferAllTrees;
}

// Checks that the simulation of whole replicas detects a shard that keeps its time after a wrong clock is
// corrected.
#[test]
fn keeping_the_time_of_a_wrong_clock_is_caught() {
    caught_in_cluster("TimeFollowsClock off", None, |config, _| {
        config.core.mutations = config.core.mutations.without(Rule::TimeFollowsClock);
    });
}

/// Checks that the simulation detects a write of two keys that reaches only some of its shards. All replicas
/// lack the same part, so comparing them reveals nothing and the atomicity check must catch it.
#[test]
fn a_partly_visible_write_is_caught() {
    let mut plan = cluster::plan_of(5);
    assert!(plan.shards > 1);
    plan.deeds.retain(|deed| deed.deed == OperationKind::Pair);
    assert_eq!(cluster::run_plan(&plan, false).failure, None);
    let driver_rules = DriverRules { writes_all_shards: false, ..DriverRules::default() };
    let failure = cluster::run_with(&plan, cluster::config_of(&plan), driver_rules, false).failure;
    assert!(failure.as_ref().is_some_and(|failure| failure.starts_with("atomicity")), "{failure:?}");
}

/// Regression: the source of a transfer restarted, and served the same transfer again from scratch, now as a
/// delta instead of single items. The receiver accepted piece 0 of the first attempt and piece 1 of the
/// second, missed the data between them, and kept an old value permanently. Few seeds trigger this.
#[test]
fn mixing_the_pieces_of_two_servings_is_caught() {
    let plan = Plan { purges: false, ..cluster::plan_of(5043) };
    assert_eq!(cluster::run_plan(&plan, false).failure, None);
    let mut config = cluster::config_of(&plan);
    config.core.mutations = config.core.mutations.without(Rule::PieceOfThisServing);
    let failure = cluster::run_with(&plan, config, DriverRules::default(), false).failure;
    assert!(failure.is_some_and(|failure| failure.starts_with("one prefix")));
}

// Each of these tests disables one rule of the node that drives the replica, and checks that the simulation
// detects the resulting failure.
driver_rules! {
    durability_reported_too_early: syncs_before_durable;
    lost_batch_not_reported: reports_lost_batch at 1801;
    read_answered_unconfirmed: waits_for_reads;
    follower_reads_own_view: reads_named_view;
}
