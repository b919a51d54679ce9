//! Each rule is switched off, and each mutation is applied, in a scenario that is otherwise correct.

use super::data::Op::{Create, Flush, Get, Persist, Set};
use super::data::{A, A1, A2, AB, B, B1, B2, BC, C, C1};
use super::scenario::Fault::{Death, Deposition, EarlyTimer, Failover, Timeout};
use super::scenario::Route::{Backup, Batch, Follower, Leader, LockFree};
use super::scenario::{Bug, Scenario, groups, two_groups};
use super::search::Violation::{self, Anomaly, Hang, Leftover};
use super::search::{exhaust, find};
use kvorum_commit::Rule;

fn switch_off(rule: Rule, scenario: Scenario, expected: Violation) {
    exhaust(scenario.clone());
    find(scenario.without(rule), expected);
}

fn plant(bug: Bug, scenario: Scenario, expected: Violation) {
    exhaust(scenario.clone());
    find(scenario.with(bug), expected);
}

/// Returns a batch that writes to its home `A` and to the participant `B`.
fn one_write() -> Scenario {
    two_groups().client(Batch, &[Set(A1), Set(B1)])
}

#[test]
fn locking_out_of_order_deadlocks() {
    let scenario = one_write().client(Batch, &[Set(A1), Set(B1)]);
    switch_off(Rule::LockInOrder, scenario, Hang);
}

#[test]
fn a_write_that_ignores_locks_is_lost() {
    let scenario = two_groups().client(Batch, &[Set(A1), Get(B1), Set(B1)]).client(Leader, &[Set(B1)]);
    switch_off(Rule::WritesWait, scenario, Anomaly);
}

#[test]
fn a_prepare_without_dependencies_keeps_a_cancelled_read() {
    let scenario =
        two_groups().client(Batch, &[Set(A1), Get(B1)]).client(Leader, &[Set(B1)]).faults(1, &[Failover]);
    switch_off(Rule::DependOnPending, scenario, Anomaly);
}

#[test]
fn a_decision_without_dependencies_keeps_a_cancelled_read() {
    let scenario =
        two_groups().client(Batch, &[Set(A1), Get(A2)]).client(Leader, &[Set(A2)]).faults(1, &[Failover]);
    switch_off(Rule::DependOnPending, scenario, Anomaly);
}

#[test]
fn a_confirmation_without_dependencies_keeps_a_cancelled_read() {
    let scenario =
        two_groups().client(Batch, &[Get(A1), Get(B1)]).client(Leader, &[Set(B1)]).faults(1, &[Failover]);
    switch_off(Rule::DependOnPending, scenario, Anomaly);
}

#[test]
fn a_prepare_without_its_lock_loses_a_write() {
    let scenario = two_groups()
        .client(Batch, &[Set(A1), Get(B1), Set(B1)])
        .client(Leader, &[Set(B1)])
        .faults(1, &[EarlyTimer]);
    switch_off(Rule::PrepareUnderLock, scenario, Anomaly);
}

#[test]
fn a_reader_that_does_not_prepare_is_overtaken() {
    let scenario =
        two_groups().client(Batch, &[Set(A1), Get(B1)]).client(Leader, &[Set(B1)]).then(Leader, &[Get(A1)]);
    switch_off(Rule::ReadersPrepare, scenario, Anomaly);
}

#[test]
fn a_read_that_ignores_a_prepared_write_is_stale() {
    let scenario = one_write().then(Leader, &[Get(B1)]);
    switch_off(Rule::ReadsWait, scenario, Anomaly);
}

#[test]
fn a_new_leader_without_the_locks_serves_stale_data() {
    let scenario = one_write().then(Leader, &[Get(B1)]).faults(1, &[Failover]);
    switch_off(Rule::RecoverLocks, scenario, Anomaly);
}

#[test]
fn a_lease_on_a_prepared_lock_exposes_stale_data() {
    let scenario = one_write().then(Leader, &[Get(B1)]).faults(1, &[EarlyTimer]);
    switch_off(Rule::PreparedStays, scenario, Anomaly);
}

#[test]
fn a_decision_before_the_prepares_commits_half() {
    let scenario = one_write().faults(1, &[Timeout]);
    switch_off(Rule::DecideAfterPrepares, scenario, Anomaly);
}

#[test]
fn a_decision_without_its_lock_follows_an_abort() {
    let scenario = one_write().faults(1, &[Timeout]);
    switch_off(Rule::DecideUnderLock, scenario, Anomaly);
}

#[test]
fn a_pending_decision_can_still_be_cancelled() {
    let scenario = one_write().faults(2, &[Timeout, Failover]);
    switch_off(Rule::CommittedDecision, scenario, Anomaly);
}

#[test]
fn an_abort_under_the_homes_lock_is_not_final() {
    let scenario = one_write().faults(1, &[EarlyTimer]);
    switch_off(Rule::FinalAbort, scenario, Anomaly);
}

#[test]
fn a_deposed_leader_misjudges_a_later_batch() {
    let scenario = one_write().faults(1, &[Deposition]);
    switch_off(Rule::NoLaterEpoch, scenario, Anomaly);
}

#[test]
fn a_repeated_resolution_overwrites_a_later_write() {
    let scenario = one_write().then(Leader, &[Set(B1)]).faults(1, &[Failover]);
    switch_off(Rule::LockUntilCommitted, scenario, Anomaly);
}

#[test]
fn a_decision_that_is_forgotten_early_looks_aborted() {
    let scenario = one_write().faults(1, &[Timeout]);
    switch_off(Rule::KeepDecision, scenario, Anomaly);
}

#[test]
fn a_group_that_never_asks_stays_prepared() {
    let scenario = one_write().faults(1, &[Death]);
    switch_off(Rule::AskWhenUnresolved, scenario, Leftover);
}

#[test]
fn an_unconfirmed_read_is_stale() {
    let scenario =
        two_groups().client(Leader, &[Set(B1)]).then(Batch, &[Get(A1), Get(B1)]).faults(1, &[Deposition]);
    switch_off(Rule::ConfirmReads, scenario, Anomaly);
}

#[test]
fn a_single_round_of_reads_sees_half_a_batch() {
    let scenario = one_write().client(LockFree, &[Get(A1), Get(B1)]);
    switch_off(Rule::ReadTwice, scenario, Anomaly);
}

#[test]
fn a_locked_key_that_was_seen_expired_returns() {
    let scenario =
        two_groups().volatile(&[B1]).client(Batch, &[Set(A1), Persist(B1)]).client(Leader, &[Get(B1)]);
    switch_off(Rule::ExpiryWaits, scenario, Anomaly);
}

#[test]
fn a_clear_that_drops_a_decision_aborts_half_a_batch() {
    let scenario = one_write().then(Leader, &[Flush(A)]).faults(2, &[Death, Failover]);
    switch_off(Rule::ClearKeepsDecisions, scenario, Anomaly);
}

#[test]
fn a_backup_that_ignores_prepares_has_half_a_batch() {
    let scenario = one_write().client(Backup, &[Get(A1), Get(B1)]);
    switch_off(Rule::BackupAfterResolve, scenario, Anomaly);
}

#[test]
fn a_low_epoch_after_a_merge_blocks_the_resolution() {
    let scenario = one_write().regroup(&[AB]).faults(2, &[Failover]);
    plant(Bug::LowEpoch, scenario, Hang);
}

#[test]
fn a_low_epoch_after_a_merge_repeats_an_incarnation() {
    let scenario = two_groups()
        .client(Batch, &[Create(B1)])
        .then(Batch, &[Create(B1)])
        .regroup(&[AB])
        .faults(1, &[Failover]);
    plant(Bug::LowEpoch, scenario, Anomaly);
}

#[test]
fn an_incarnation_that_an_item_also_gets_revives_elements() {
    let scenario = two_groups().client(Batch, &[Set(A1), Create(B1)]).client(Leader, &[Create(B1)]);
    plant(Bug::SharedIncarnation, scenario, Anomaly);
}

#[test]
fn a_resolution_that_ignores_a_split_loses_a_write() {
    let scenario = groups(&[A, BC]).client(Batch, &[Set(A1), Set(B1), Set(C1)]).regroup(&[A, B, C]);
    plant(Bug::PartialResolve, scenario, Anomaly);
}

#[test]
fn a_late_inquiry_mistakes_a_commit_for_an_abort() {
    let scenario = one_write().faults(2, &[Timeout, EarlyTimer]);
    plant(Bug::TrustLateAbort, scenario, Anomaly);
}

#[test]
fn a_sweep_of_a_locked_key_empties_a_persisted_collection() {
    let scenario = two_groups().volatile(&[B1]).client(Batch, &[Set(A1), Persist(B1)]);
    plant(Bug::SweepIgnoresLocks, scenario, Anomaly);
}

#[test]
fn a_follower_that_ignores_prepares_is_stale() {
    let scenario = one_write().then(Follower, &[Get(B1)]);
    plant(Bug::FollowerIgnoresPrepares, scenario, Anomaly);
}

#[test]
fn a_key_that_a_follower_reported_expired_returns() {
    let scenario = two_groups()
        .volatile(&[B1])
        .client(Batch, &[Set(A1), Persist(B1)])
        .client(Leader, &[Set(B2)])
        .then(Follower, &[Get(B1)]);
    plant(Bug::FollowerReportsExpiry, scenario, Anomaly);
}

#[test]
fn an_expired_key_returns_if_items_omit_the_batch_time() {
    let scenario = two_groups().volatile(&[B1]).client(Batch, &[Set(A1), Get(B1)]);
    plant(Bug::ItemsOmitTime, scenario, Anomaly);
}

#[test]
fn an_expired_key_returns_if_a_confirmation_logs_no_time() {
    let scenario = two_groups().volatile(&[B1]).client(Batch, &[Get(A1), Get(B1)]).faults(1, &[Failover]);
    plant(Bug::ConfirmTrustsClock, scenario, Anomaly);
}

#[test]
fn a_read_that_expires_a_key_by_another_clock_is_overtaken() {
    let scenario = two_groups()
        .volatile(&[B1])
        .client(Batch, &[Get(A1), Get(B1)])
        .client(Leader, &[Set(A1)])
        .then(Leader, &[Get(B1)]);
    plant(Bug::ConfirmForeignExpiry, scenario, Anomaly);
}
