//! Scenarios with all rules in force. `cargo test -p kvorum-commit -- --ignored` runs the larger searches.

use super::data::Op::{Create, Flush, Get, Persist, Set};
use super::data::{A, A1, A2, AB, B, B1, B2, BC, C, C1};
use super::scenario::Route::{Backup, Batch, Follower, Leader, LockFree, Script};
use super::scenario::{ANY_FAULT, Scenario, groups, two_groups};
use super::search::{exhaust, sample};

/// Defines a search with up to `$faults` faults of any kind, and an ignored one with one fault more.
macro_rules! searches {
    ($name:ident, $faults:literal, $scenario:expr) => {
        mod $name {
            use super::*;

            #[test]
            fn is_correct() {
                exhaust($scenario.faults($faults, ANY_FAULT));
            }

            #[test]
            #[ignore = "a large search"]
            fn is_correct_with_another_fault() {
                exhaust($scenario.faults($faults + 1, ANY_FAULT));
            }
        }
    };
}

/// Returns a batch that writes to its home `A` and to the participant `B`.
fn one_write() -> Scenario {
    two_groups().client(Batch, &[Set(A1), Set(B1)])
}

searches!(one_batch, 2, one_write());

searches!(three_groups, 1, groups(&[A, B, C]).client(Batch, &[Set(B1), Get(A1), Set(C1)]));

searches!(
    conflicting_batches_with_different_homes,
    1,
    two_groups().client(Batch, &[Get(B1), Set(A1)]).client(Batch, &[Get(A1), Set(B1)])
);

searches!(independent_batches_share_record_slots, 0, one_write().client(Batch, &[Set(A2), Set(B2)]));

searches!(a_later_batch_reuses_record_slots, 1, one_write().then(Batch, &[Set(A2), Set(B2)]));

searches!(
    a_batch_of_several_transactions,
    1,
    two_groups()
        .client(Batch, &[Set(A1), Create(B1)])
        .batched_with(&[Get(B1), Create(B1), Get(A2)])
        .batched_with(&[Get(A1), Get(B1)])
        .client(Leader, &[Get(A1), Set(A2)])
);

searches!(
    reads_at_a_leader_and_a_follower,
    1,
    one_write().client(Leader, &[Get(A1)]).then(Follower, &[Get(B1)])
);

searches!(a_read_under_locks, 1, one_write().client(Batch, &[Get(A1), Get(B1)]));

searches!(a_read_without_locks, 1, one_write().client(LockFree, &[Get(A1), Get(B1)]));

searches!(
    a_lock_on_all_keys_shrinks,
    1,
    two_groups()
        .client(Script, &[Set(A1), Get(B1)])
        .client(Leader, &[Set(B2)])
        .then(Leader, &[Set(B1)])
        .then(Leader, &[Get(A1)])
);

searches!(a_script_releases_an_unused_group, 0, one_write().client(Script, &[Get(B1), Set(B2)]));

searches!(a_clear_of_both_groups, 0, one_write().client(Batch, &[Flush(B), Flush(A), Set(A2)]));

searches!(a_clear_within_the_participant, 1, one_write().client(Leader, &[Flush(B)]));

searches!(
    expiry_against_persist_at_a_participant,
    1,
    two_groups().volatile(&[B1]).client(Batch, &[Set(A1), Persist(B1)]).client(Leader, &[Get(B1)])
);

searches!(
    expiry_against_persist_at_the_home,
    0,
    two_groups().volatile(&[B1]).client(Batch, &[Persist(B1), Set(A1)]).client(Leader, &[Get(B1)])
);

searches!(
    expiry_during_a_read_without_locks,
    0,
    two_groups().volatile(&[B1]).client(LockFree, &[Get(A1), Get(B1)]).client(Leader, &[Persist(B1)])
);

searches!(
    expiry_during_a_merge,
    0,
    two_groups()
        .volatile(&[B1])
        .client(Batch, &[Set(A1), Persist(B1)])
        .client(Leader, &[Get(B1)])
        .regroup(&[AB])
);

searches!(
    a_participant_splits,
    0,
    groups(&[A, BC]).client(Batch, &[Set(A1), Set(B1), Set(C1)]).then(Leader, &[Get(C1)]).regroup(&[A, B, C])
);

searches!(the_home_splits, 1, groups(&[AB, C]).client(Batch, &[Set(B1), Set(C1)]).regroup(&[A, B, C]));

searches!(
    two_participants_merge,
    0,
    groups(&[A, B, C]).client(Batch, &[Set(A1), Set(B1), Set(C1)]).regroup(&[A, BC])
);

searches!(the_home_merges_with_a_participant, 1, one_write().client(Leader, &[Get(B1)]).regroup(&[AB]));

searches!(groups_merge_and_split_again, 0, one_write().regroup(&[AB]).regroup(&[A, B]));

#[test]
fn incarnations_stay_unique_across_a_merge_and_a_split() {
    exhaust(
        two_groups()
            .client(Batch, &[Create(B1), Create(A1)])
            .then(Batch, &[Create(B1)])
            .regroup(&[AB])
            .regroup(&[A, B]),
    );
}

searches!(a_clear_during_a_merge, 0, one_write().client(Batch, &[Flush(B), Flush(A)]).regroup(&[AB]));

searches!(
    a_clear_during_a_split,
    0,
    groups(&[A, BC])
        .client(Batch, &[Flush(A), Flush(BC)])
        .client(Leader, &[Get(C1), Set(C1)])
        .regroup(&[A, B, C])
);

searches!(
    expiry_during_a_read_under_locks,
    0,
    two_groups()
        .volatile(&[A2, B1])
        .client(Batch, &[Get(A1), Get(A2), Get(B1)])
        .client(Leader, &[Persist(B1)])
);

searches!(a_backup, 1, one_write().client(Backup, &[Get(A1), Get(B1)]));

searches!(a_backup_during_a_merge, 0, one_write().client(Backup, &[Get(A1), Get(B1)]).regroup(&[AB]));

#[test]
#[ignore = "a large search"]
fn random_runs_of_many_clients() {
    let scenario = groups(&[A, B, C])
        .volatile(&[B1])
        .client(Batch, &[Set(A1), Persist(B1), Create(C1)])
        .then(LockFree, &[Get(A1), Get(B1), Get(C1)])
        .then(Batch, &[Flush(BC), Flush(A)])
        .client(Script, &[Get(C1), Create(C1), Get(A1), Set(B2)])
        .then(Backup, &[Get(A1), Get(B2), Get(C1)])
        .client(Leader, &[Get(A1), Set(A1)])
        .then(Follower, &[Get(B1)]);
    sample(scenario.clone(), 500_000);
    sample(scenario.regroup(&[A, BC]).faults(3, ANY_FAULT), 1_000_000);
}
