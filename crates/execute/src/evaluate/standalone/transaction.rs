//! `MULTI`/`EXEC` and `WATCH`: atomic execution of several requests.

use super::paced_commit;
use crate::base::paths::ExecutionPath;
use crate::evaluate::disk::fetched::Fetched;
use crate::evaluate::disk::prefetch::Prefetch;
use crate::evaluate::{
    Isolation, LocalEvaluation, Plan, Proposed, Seeds, TransactionResult, idempotency_record_key,
};
use crate::local_store::LocalStore;
use crate::namespaces::standalone::StandaloneGuard;
use crate::session::{Request, Session, Step, Transaction, TransactionOutcome, Watched};
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{Error, Mode, NamespaceId, Result, ShardId};
use kvorum_model::Invariant;
use kvorum_replica::Outbox;
use kvorum_sync::OpId;
use std::sync::Arc;

/// Executes a transaction in standalone mode. Returns [`Step::Elsewhere`] if any part of it cannot run in
/// that mode.
pub fn transaction(
    local: &Arc<LocalStore>,
    session: &mut Session,
    requests: &[Request<'_>],
    watched: &Watched,
    guard: &StandaloneGuard<'_>,
) -> Step<Transaction> {
    let mut namespaces = watched.keys.iter().map(|(namespace, _, _)| local.namespaces.get(namespace.id()));
    if !namespaces.all(|namespace| namespace.is_none_or(|namespace| guard.covers(namespace))) {
        return Step::Elsewhere;
    }

    execute(local, session, requests, watched, Some(guard), &mut |_, _| {})
}

/// Like [`transaction`], for shards whose only replica is on this node. `carry_out` receives the replicas'
/// output.
pub fn transaction_as_sole_replica(
    local: &Arc<LocalStore>,
    session: &mut Session,
    requests: &[Request<'_>],
    watched: &Watched,
    carry_out: &mut dyn FnMut(ShardId, Outbox),
) -> Step<Transaction> {
    kvorum_catalog::reach!("path/sole-replica");
    // `mutation` is on only in a test, which drops the idempotency key on purpose.
    session.request_id.take_if(|_| local.mutation.is(ExecutionPath::SoleReplica));
    execute(local, session, requests, watched, None, carry_out)
}

/// Evaluates and stores a transaction. Without a `guard`, its writes go through the replicas of its shards, and
/// `carry_out` receives their output after the latches are released. A blocked transaction has written nothing, and keeps
/// its idempotency key and its random seed for the next attempt.
fn execute(
    local: &Arc<LocalStore>,
    session: &mut Session,
    requests: &[Request<'_>],
    watched: &Watched,
    guard: Option<&StandaloneGuard<'_>>,
    carry_out: &mut dyn FnMut(ShardId, Outbox),
) -> Step<Transaction> {
    let refused = |error: Error| TransactionOutcome::Error(error.error_reply());
    let mut fetched = std::mem::take(&mut session.fetched);
    if let Some(error) = fetched.error.take() {
        return Step::Done(Transaction { outcome: refused(error), commit: None });
    }
    if requests.iter().any(|request| request.namespace.mode() == Mode::Available) {
        return Step::Done(Transaction { outcome: refused(Error::NeedsStrong), commit: None });
    }

    let mut plan = Plan::of(local, session.consistency.durability, requests, Isolation::All, guard);
    if plan.elsewhere {
        return Step::Elsewhere;
    }
    if let Some(work) = plan.work.take() {
        return Step::Blocked(Prefetch::new(local, work, Fetched::default()));
    }

    for (namespace, key, _) in &watched.keys {
        plan.latches.insert(shard_of(*namespace, key));
    }
    if fetched.all_shards {
        plan.latch_namespaces(requests);
    }

    let record_key = session.request_id.as_deref().map(idempotency_record_key);
    let seeds = Seeds::from(fetched.seed);
    let mut evaluation =
        LocalEvaluation::local(local, &plan, Isolation::All, &fetched, &seeds, record_key.as_deref());
    if guard.is_none() && evaluation.replicate(&plan.latches).is_err() {
        return Step::Elsewhere;
    }

    let watched: Vec<_> =
        watched.keys.iter().map(|(namespace, key, watch)| (*namespace, &key[..], *watch)).collect();
    let transacted = match evaluation.transaction(requests, &watched, session.transaction_mode) {
        TransactionResult::Done(replies) => Ok(TransactionOutcome::Done(replies)),
        TransactionResult::Changed => Ok(TransactionOutcome::Changed),
        TransactionResult::Aborted(error) => Ok(TransactionOutcome::Error(error)),
        TransactionResult::Blocked(index, needs) => {
            Err(evaluation.work_for(needs, requests.get(index..).expect_or_default()))
        }
    };

    let (sequence, durability) = evaluation.depends_on();
    let proposed = evaluation.take_proposed();
    // Release the shards' latches by dropping `evaluation` first, because dropping the prefetched data in
    // `fetched` acquires them again.
    drop(evaluation);

    fetched.seed = seeds.first(0);
    let outcome = transacted.map_err(|work| Prefetch::new(local, work, fetched));
    if outcome.is_ok() {
        session.request_id = None;
    }

    for Proposed { shard, op, out } in proposed {
        session.written.note(shard, op.map_or(0, OpId::version));
        carry_out(shard, out);
    }
    if guard.is_some() {
        session.written.sequence = session.written.sequence.max(sequence);
    }

    match outcome {
        Ok(outcome) => {
            Step::Done(Transaction { outcome, commit: paced_commit(local, sequence, durability, requests) })
        }
        Err(prefetch) => Step::Blocked(prefetch),
    }
}

/// Adds keys to `watched`, each with its current version, which is read under the latches of their shards. If a version
/// needs a disk read, it adds none, and returns the prefetch that must run before the next call.
pub fn watch(
    local: &Arc<LocalStore>,
    session: &mut Session,
    namespace: NamespaceId,
    keys: &[&[u8]],
    watched: &mut Watched,
    guard: &StandaloneGuard<'_>,
) -> Result<Option<Prefetch>> {
    let mut fetched = std::mem::take(&mut session.fetched);
    if let Some(error) = fetched.error.take() {
        return Err(error);
    }
    if namespace.mode() == Mode::Available {
        return Err(Error::NeedsStrong);
    }
    watched.check_capacity(keys.len())?;

    let mut plan = Plan::new(Some(guard));
    for key in keys {
        plan.latches.insert(shard_of(namespace, key));
    }

    let seeds = Seeds::default();
    let mut evaluation = LocalEvaluation::local(local, &plan, Isolation::All, &fetched, &seeds, None);
    let watches = match evaluation.watch(namespace, keys)? {
        Ok(watches) => watches,
        Err(needs) => {
            let work = evaluation.work_for(needs, &[]);
            // Release the latches first, because dropping prefetched data acquires them again.
            drop(evaluation);
            return Ok(Some(Prefetch::new(local, work, fetched)));
        }
    };

    for (key, watch) in keys.iter().zip(watches) {
        watched.add(namespace, key, watch);
    }
    Ok(None)
}
