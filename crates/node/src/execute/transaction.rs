//! Evaluates transactions and records the state of watched keys.

use super::abort_rule::AbortRule;
use super::disk::cache_miss::{Capacity, Needs};
use super::evaluation::{CommitSite, Evaluation};
use super::idempotency::{CANCELLED_MS, IdempotencyRecord};
use crate::base::limits::check_totals;
use crate::base::request::TransactionMode;
use crate::base::watched::{Presence, Watch};
use crate::session::Request;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_catalog::{Error, ShardId};
use kvorum_model::{ErrorReply, Reply, Stop};

/// The outcome of a transaction.
#[derive(Debug)]
pub(crate) enum TransactionResult {
    /// Executed: a reply for each request.
    Done(Vec<Reply>),
    /// Not executed: a watched key has changed.
    Changed,
    /// The transaction was refused with this error and certainly not executed.
    Refused(Error),
    /// Not executed: one of its writes has failed with this error, and the transaction is all or nothing.
    Aborted(ErrorReply),
    /// Not executed yet: the request at this index must first wait for what `Needs` describes, such as a disk
    /// read or a latch.
    Blocked(usize, Needs),
}

/// A key with its state at the time of `WATCH`.
pub(crate) type WatchedKey<'w> = (NamespaceId, &'w [u8], Watch);

impl<'r, S: CommitSite<'r>> Evaluation<'_, 'r, S> {
    /// Executes requests atomically, unless a watched key has changed.
    pub(crate) fn transaction(
        &mut self,
        requests: &[Request<'r>],
        watched: &[WatchedKey<'_>],
        mode: TransactionMode,
    ) -> TransactionResult {
        if mode == TransactionMode::Cancel {
            // The request to cancel may be part of a batch across groups that is still being evaluated.
            self.view.site.lock_contacts().inspect(|contacts| contacts.note_write());
        }
        match self.remembered(requests, watched) {
            Ok(None) => {}
            Ok(Some(Reply::Array(replies))) => return self.store(None, TransactionResult::Done(replies)),
            Ok(Some(_)) => {
                let text = "the request id was used for another command";
                return TransactionResult::Refused(Error::Invalid(text.into()));
            }
            Err(Stop::Error(error)) => {
                return TransactionResult::Refused(Error::Invalid(without_code(&error)));
            }
            Err(Stop::WouldRead | Stop::TooLong) => {
                return TransactionResult::Blocked(requests.len(), self.view.take_needs(None));
            }
        }
        for (namespace, key, watch) in watched {
            match self.presence(*namespace, key) {
                Ok(now) if watch.holds(now) => {}
                // A watched key may count as changed because it has expired. Go through `store`, which
                // persists the time that such an expiry relied on.
                Ok(_) => return self.store(None, TransactionResult::Changed),
                Err(Stop::Error(error)) => {
                    return TransactionResult::Refused(Error::Storage(without_code(&error)));
                }
                Err(Stop::WouldRead | Stop::TooLong) => {
                    let keys = watched.iter().map(|(namespace, key, _)| (*namespace, key.to_vec())).collect();
                    return TransactionResult::Blocked(requests.len(), self.needs_versions(keys));
                }
            }
        }
        self.execute_all(requests, watched, mode)
    }

    /// Executes the requests of a transaction whose conditions hold, and stores their changes.
    fn execute_all(
        &mut self,
        requests: &[Request<'r>],
        watched: &[WatchedKey<'_>],
        mode: TransactionMode,
    ) -> TransactionResult {
        let mut rule = AbortRule::new(mode, requests, self.view.services.namespaces);
        let mut replies = Vec::with_capacity(requests.len());
        let mut bytes = 0;
        for (at, request) in requests.iter().enumerate() {
            let reply = match self.step(request, at, false) {
                Ok(reply) => reply,
                Err(needs) => return TransactionResult::Blocked(at, needs),
            };
            if let Err(error) = rule.check(request, &reply) {
                self.view.overlay.reset();
                return self.store(None, TransactionResult::Aborted(error));
            }
            rule.note(request, &self.effects);
            bytes += reply.value_bytes();
            replies.push(reply);
            if let Err(error) =
                check_totals(self.view.services.limits, self.view.overlay.content_bytes(), bytes)
            {
                return TransactionResult::Refused(error);
            }
        }
        let is_cancel = mode == TransactionMode::Cancel;
        let is_remembered = self.idempotency_key.is_some() && (is_cancel || !self.view.overlay.is_empty());
        let reply = is_remembered.then(|| Reply::Array(replies.clone()));
        let mut record = reply.and_then(|reply| self.record(requests, watched, &reply));
        if let Some((_, record)) = record.as_mut().filter(|_| is_cancel) {
            record.expires_at = self.view.now_ms.saturating_add(CANCELLED_MS);
        }
        let result = self.store(record, TransactionResult::Done(replies));
        if matches!(result, TransactionResult::Done(_)) {
            rule.commit();
        }
        result
    }

    /// Stores the changes and returns `outcome`, or the reason why they could not be stored.
    fn store(
        &mut self,
        record: Option<(ShardId, IdempotencyRecord)>,
        outcome: TransactionResult,
    ) -> TransactionResult {
        if let Err(needs) = self.check_locks() {
            return TransactionResult::Blocked(0, needs);
        }
        let Err(error) = S::store(self, record) else { return outcome };
        match self.view.may_wait(&error) {
            Some(retry_after) => {
                TransactionResult::Blocked(0, Needs::Capacity(Capacity { from: 0, retry_after }))
            }
            None => TransactionResult::Refused(error),
        }
    }

    /// Watches keys, or returns what must be read first if they are not in memory.
    pub(crate) fn watch(
        &mut self,
        namespace: NamespaceId,
        keys: &[&[u8]],
    ) -> Result<Result<Vec<Watch>, Needs>, Error> {
        let mut watches = Vec::with_capacity(keys.len());
        for key in keys {
            match self.presence(namespace, key) {
                // An absent key has no version to compare later, so the watch records the version of the
                // shard's next write. Any write of the key from that version on counts as a change.
                Ok(now) => watches.push(Watch::begin(now, self.view.site.next_version(namespace, key, None))),
                Err(Stop::Error(error)) => return Err(Error::Storage(without_code(&error))),
                Err(Stop::WouldRead | Stop::TooLong) => {
                    return Ok(Err(
                        self.needs_versions(keys.iter().map(|key| (namespace, key.to_vec())).collect())
                    ));
                }
            }
        }
        Ok(self.check_locks().map(|()| watches))
    }

    /// Returns the version of a key or, if it is absent, the version since which it has been absent. The
    /// overlay of uncommitted changes must be empty.
    fn presence(&mut self, namespace: NamespaceId, key: &[u8]) -> Result<Presence, Stop> {
        self.view.namespace = namespace;
        self.view.presence(key)
    }

    fn needs_versions(&mut self, keys: Vec<(NamespaceId, Vec<u8>)>) -> Needs {
        // Discard the missing key that the view has recorded, because `keys` includes it.
        self.view.take_needs(None);
        Needs::Keys { keys, with_values: false }
    }
}

/// Returns an error's message without its code.
fn without_code(error: &ErrorReply) -> String {
    let text = error.text().strip_prefix("ERR ").unwrap_or(error.text());
    text.strip_prefix("storage: ").unwrap_or(text).to_owned()
}
