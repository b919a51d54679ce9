//! `MULTI`/`EXEC` and `WATCH`: atomic execution of several requests.

use crate::execute::{
    Isolation, LocalEvaluation, NotAlone, Plan, Proposed, Seeds, Transacted, commit, idempotency_record_key,
};
use crate::local_store::LocalStore;
use crate::prefetch::{Fetched, Prefetch};
use crate::session::{Outcome, Request, Session, Transaction, Watched};
use crate::standalone::StandaloneGuard;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::namespace::{Mode, NamespaceId};
use kvorum_catalog::{Error, Result, ShardId};
use kvorum_replica::Outbox;
use kvorum_sync::OpId;
use std::sync::Arc;

/// Executes a transaction in standalone mode. Returns [`Outcome::Elsewhere`] if any part of it cannot run in
/// that mode.
pub(crate) fn transaction(
    local: &Arc<LocalStore>,
    session: &mut Session,
    requests: &[Request<'_>],
    watched: &Watched,
    hold: &StandaloneGuard<'_>,
) -> Transaction {
    let elsewhere = || Transaction { outcome: Outcome::Elsewhere, commit: None };
    let mut namespaces = watched.keys.iter().map(|(namespace, _, _)| local.namespaces.get(namespace.id()));
    if !namespaces.all(|kept| kept.is_none_or(|kept| hold.covers(kept))) {
        return elsewhere();
    }
    execute(local, session, requests, watched, Some(hold), &mut |_, _| {})
        .unwrap_or_else(|NotAlone| elsewhere())
}

/// Like [`transaction`], for shards whose only replica is on this node. `carry_out` receives the replicas'
/// output.
pub(crate) fn transaction_of_groups(
    local: &Arc<LocalStore>,
    session: &mut Session,
    requests: &[Request<'_>],
    watched: &Watched,
    carry_out: &mut dyn FnMut(ShardId, Outbox),
) -> Result<Transaction, NotAlone> {
    execute(local, session, requests, watched, None, carry_out)
}

fn execute(
    local: &Arc<LocalStore>,
    session: &mut Session,
    requests: &[Request<'_>],
    watched: &Watched,
    hold: Option<&StandaloneGuard<'_>>,
    carry_out: &mut dyn FnMut(ShardId, Outbox),
) -> Result<Transaction, NotAlone> {
    let mut fetched = std::mem::take(&mut session.fetched);
    if let Some(error) = fetched.error.take() {
        return Ok(Transaction { outcome: Outcome::Refused(error), commit: None });
    }
    if requests.iter().any(|request| request.namespace.mode() == Mode::Available) {
        return Ok(Transaction { outcome: Outcome::Refused(Error::NeedsStrong), commit: None });
    }
    let mut plan = Plan::of(local, session.consistency.durability, requests, Isolation::All, hold);
    if plan.elsewhere {
        return Err(NotAlone);
    }
    if let Some(work) = plan.work.take() {
        let blocked = Prefetch::new(local, work, Fetched::default());
        return Ok(Transaction { outcome: Outcome::Blocked(blocked), commit: None });
    }
    for (namespace, key, _) in &watched.keys {
        plan.latches.insert(shard_of(*namespace, key));
    }
    if fetched.all_shards {
        plan.latch_namespaces(requests);
    }
    let key = session.request_id.as_deref().map(idempotency_record_key);
    let seeds = Seeds::from(fetched.seed);
    let mut evaluation =
        LocalEvaluation::local(local, &plan, Isolation::All, (&fetched, &seeds), key.as_deref());
    if hold.is_none() {
        evaluation.replicate()?;
    }
    let watched: Vec<_> =
        watched.keys.iter().map(|(namespace, key, watch)| (*namespace, &key[..], *watch)).collect();
    let transacted = match evaluation.transaction(requests, &watched) {
        Transacted::Done(replies) => Ok(Outcome::Done(replies)),
        Transacted::Changed => Ok(Outcome::Changed),
        Transacted::Refused(error) => Ok(Outcome::Refused(error)),
        Transacted::Blocked(at, needs) => Err(evaluation.work(needs, requests.get(at..).unwrap_or_default())),
    };
    let (sequence, durability) = evaluation.rests_on();
    let proposed = evaluation.take_proposed();
    // Release the latches first: dropping fetched data acquires them.
    drop(evaluation);
    fetched.seed = seeds.first(0);
    let outcome = transacted.unwrap_or_else(|work| Outcome::Blocked(Prefetch::new(local, work, fetched)));
    if !matches!(outcome, Outcome::Blocked(_)) {
        session.request_id = None;
    }
    for Proposed { shard, op, out } in proposed {
        session.written.note(shard, op.map_or(0, OpId::version));
        carry_out(shard, out);
    }
    if hold.is_some() {
        session.written.sequence = session.written.sequence.max(sequence);
    }
    Ok(Transaction { outcome, commit: commit(local, sequence, durability) })
}

/// Adds keys to `watched`, or returns the prefetch that must run first.
pub(crate) fn watch(
    local: &Arc<LocalStore>,
    session: &mut Session,
    namespace: NamespaceId,
    keys: &[&[u8]],
    watched: &mut Watched,
    hold: &StandaloneGuard<'_>,
) -> Result<Option<Prefetch>> {
    let mut fetched = std::mem::take(&mut session.fetched);
    if let Some(error) = fetched.error.take() {
        return Err(error);
    }
    if namespace.mode() == Mode::Available {
        return Err(Error::NeedsStrong);
    }
    watched.check_capacity(keys.len())?;
    let mut plan = Plan::new(Some(hold));
    keys.iter().for_each(|key| plan.latches.insert(shard_of(namespace, key)));
    let seeds = Seeds::default();
    let mut evaluation = LocalEvaluation::local(local, &plan, Isolation::All, (&fetched, &seeds), None);
    let watches = match evaluation.watch(namespace, keys)? {
        Ok(watches) => watches,
        Err(needs) => {
            let work = evaluation.work(needs, &[]);
            drop(evaluation);
            return Ok(Some(Prefetch::new(local, work, fetched)));
        }
    };
    for (key, watch) in keys.iter().zip(watches) {
        watched.add(namespace, key, watch);
    }
    Ok(None)
}
