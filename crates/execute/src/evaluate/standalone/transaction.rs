//! `MULTI`/`EXEC` and `WATCH`: atomic execution of several requests.

use super::paced_commit;
use crate::evaluate::disk::fetched::Fetched;
use crate::evaluate::disk::prefetch::Prefetch;
use crate::evaluate::{Isolation, LocalEvaluation, Plan, Seeds, TransactionResult, idempotency_record_key};
use crate::local_store::LocalStore;
use crate::namespaces::standalone::StandaloneGuard;
use crate::session::{Request, Session, Step, Transaction, TransactionOutcome, Watched};
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{Error, Mode, NamespaceId, Result};
use kvorum_model::Invariant;
use std::sync::Arc;

/// Executes a transaction in standalone mode. Returns [`Step::Elsewhere`] if any part of it cannot run in
/// that mode. A blocked transaction has written nothing, and keeps its idempotency key and its random seed for the next
/// attempt.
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
    // Release the shards' latches by dropping `evaluation` first, because dropping the prefetched data in
    // `fetched` acquires them again.
    drop(evaluation);

    fetched.seed = seeds.first(0);
    let outcome = transacted.map_err(|work| Prefetch::new(local, work, fetched));
    if outcome.is_ok() {
        session.request_id = None;
    }
    session.written.sequence = session.written.sequence.max(sequence);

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
    _guard: &StandaloneGuard<'_>,
) -> Result<Option<Prefetch>> {
    let mut fetched = std::mem::take(&mut session.fetched);
    if let Some(error) = fetched.error.take() {
        return Err(error);
    }
    if namespace.mode() == Mode::Available {
        return Err(Error::NeedsStrong);
    }
    watched.check_capacity(keys.len())?;

    let mut plan = Plan::new();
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
