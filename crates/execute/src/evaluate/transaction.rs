//! Evaluates transactions and records the state of watched keys.

use super::atomic_unit::AtomicUnit;
use super::disk::cache_miss::{Capacity, Needs, Obstacle};
use super::evaluation::{CommitSite, Evaluation};
use super::idempotency_record::{CANCELLED_MS, IdempotencyRecord};
use super::transaction_steps::{CommandSteps, Conclusion, TransactionSteps, run_transaction};
use crate::base::request::TransactionMode;
use crate::base::watched::{Presence, Watch};
use crate::session::Request;
use kvorum_catalog::{Error, NamespaceId, ShardId};
use kvorum_model::{Args, ErrorReply, Reply, Stop};

/// The outcome of a transaction.
#[derive(Debug)]
pub enum TransactionResult {
    /// Executed: a reply for each request.
    Done(Vec<Reply>),
    /// Not executed: a watched key has changed.
    Changed,
    /// Not executed: the transaction or one of its commands was refused with this error.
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
        // The request to cancel may be part of a batch across groups that is still being evaluated, so the cancellation
        // waits for any lock, as a write does.
        if mode == TransactionMode::Cancel
            && let Some(contacts) = self.view.site.lock_contacts()
        {
            contacts.note_write();
        }

        let local = self.view.local;
        let mut steps = Steps { evaluation: self, requests, watched, mode };
        let outcome = match run_transaction(&mut steps, requests, watched, mode, local) {
            Ok(Conclusion::Executed(replies)) => return TransactionResult::Done(replies),
            Err(stopped) => return stopped,
            Ok(Conclusion::Recalled(replies)) => TransactionResult::Done(replies),
            Ok(Conclusion::Changed) => TransactionResult::Changed,
            Ok(Conclusion::Aborted(error)) => TransactionResult::Aborted(error),
        };

        // These outcomes write nothing, but may rely on an expiry, whose time `store` persists.
        self.view.overlay.reset();
        self.store(None, outcome)
    }

    /// Stores the changes in the overlay with the idempotency `record`, and returns `outcome`. The transaction is blocked
    /// instead if a transaction across groups has locked its keys or the store is busy, and aborted on any other error.
    fn store(
        &mut self,
        record: Option<(ShardId, IdempotencyRecord)>,
        outcome: TransactionResult,
    ) -> TransactionResult {
        if let Err(needs) = self.check_locks() {
            return TransactionResult::Blocked(0, needs);
        }

        let Err(error) = S::store(self, record) else { return outcome };
        match self.view.retry_delay(&error) {
            Some(retry_after) => {
                TransactionResult::Blocked(0, Needs::Capacity(Capacity { from: 0, retry_after }))
            }
            None => TransactionResult::Aborted(error.into()),
        }
    }

    /// Returns the current state of keys for `WATCH`. The inner error says what to wait for first: a disk read if they are
    /// not in memory, or a transaction across groups that has locked them.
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
                Ok(presence) => {
                    let next_version = self.view.site.next_version(namespace, key, None);
                    watches.push(Watch::begin(presence, next_version));
                }
                Err(Stop::Error(error)) => return Err(Error::Storage(without_code(&error))),
                Err(Stop::WouldRead | Stop::TooLong) => {
                    let wanted = keys.iter().map(|key| (namespace, key.to_vec())).collect();
                    return Ok(Err(self.needs_versions(wanted)));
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

    /// Returns what a stopped lookup needs. If that is a key from disk, the versions of all `keys` are read together.
    fn needs_versions(&mut self, keys: Vec<(NamespaceId, Vec<u8>)>) -> Needs {
        match self.view.take_needs(None) {
            // `keys` includes the missing key that the view has recorded.
            Needs::Keys { .. } => Needs::Keys { keys, with_values: false },
            other => other,
        }
    }
}

/// A transaction on a standalone node or on the leader of a group.
struct Steps<'s, 'f, 'r, S> {
    evaluation: &'s mut Evaluation<'f, 'r, S>,
    requests: &'s [Request<'r>],
    watched: &'s [WatchedKey<'s>],
    mode: TransactionMode,
}

impl<'r, S: CommitSite<'r>> Steps<'_, '_, 'r, S> {
    fn blocked(&self, index: usize, obstacle: Obstacle) -> TransactionResult {
        let needs = self.evaluation.view.needs_for(obstacle, self.requests, Some(self.mode));
        TransactionResult::Blocked(index, needs)
    }
}

impl<'r, S: CommitSite<'r>> CommandSteps<'r> for Steps<'_, '_, 'r, S> {
    type Stop = TransactionResult;

    /// Evaluates one command of the transaction into the overlay, with `args` instead of its own arguments if they are
    /// given, and reports its effects to `unit`. Fails with `Blocked` if the transaction must wait and then start again.
    fn execute(
        &mut self,
        index: usize,
        request: &Request<'r>,
        args: Option<Args<'_>>,
        unit: &mut AtomicUnit<'_>,
    ) -> Result<Reply, TransactionResult> {
        let is_last = false;
        let reply = self
            .evaluation
            .step_with(request, args, index, is_last)
            .map_err(|obstacle| self.blocked(index, obstacle))?;
        unit.add_effects(request.namespace, request.spec, &self.evaluation.effects);
        Ok(reply)
    }

    fn written_bytes(&mut self) -> u64 {
        self.evaluation.view.overlay.content_bytes()
    }
}

impl<'r, S: CommitSite<'r>> TransactionSteps<'r> for Steps<'_, '_, 'r, S> {
    fn recall(&mut self) -> Result<Option<Reply>, TransactionResult> {
        self.evaluation.recall_reply(self.requests, self.watched).map_err(|stop| match stop {
            Stop::Error(error) => TransactionResult::Aborted(error),
            Stop::WouldRead | Stop::TooLong => {
                TransactionResult::Blocked(self.requests.len(), self.evaluation.view.take_needs(None))
            }
        })
    }

    fn presence(&mut self, namespace: NamespaceId, key: &[u8]) -> Result<Presence, TransactionResult> {
        self.evaluation.presence(namespace, key).map_err(|stop| match stop {
            Stop::Error(error) => TransactionResult::Aborted(error),
            Stop::WouldRead | Stop::TooLong => {
                let keys =
                    self.watched.iter().map(|(namespace, key, _)| (*namespace, key.to_vec())).collect();
                TransactionResult::Blocked(self.requests.len(), self.evaluation.needs_versions(keys))
            }
        })
    }

    /// Returns the replies or the error of the transaction's run on the slow path, and takes over its writes. Returns
    /// `None` if it has not taken that path. The outer error blocks the transaction, for example if it must run again.
    fn adopt(&mut self) -> Result<Option<Result<Vec<Reply>, ErrorReply>>, TransactionResult> {
        if !self.evaluation.view.is_long() {
            return Ok(None);
        }

        match self.evaluation.adopt_transaction(self.requests) {
            Ok(replies) => Ok(Some(Ok(replies))),
            Err(stop) => match self.evaluation.view.take_obstacle(stop, None) {
                Ok(obstacle) => Err(self.blocked(0, obstacle)),
                Err(error) => Ok(Some(Err(error))),
            },
        }
    }

    /// Stores the transaction's writes. With an idempotency key, its record is stored too if something was written, or if
    /// the transaction cancels a request, whose record is kept for longer.
    fn keep(&mut self, replies: &[Reply]) -> Result<(), TransactionResult> {
        let evaluation = &mut *self.evaluation;
        let is_cancel = self.mode == TransactionMode::Cancel;
        let needs_record =
            evaluation.idempotency_key.is_some() && (is_cancel || !evaluation.view.overlay.is_empty());

        let mut record = if needs_record {
            let reply = Reply::Array(replies.to_vec());
            evaluation.new_idempotency_record(self.requests, self.watched, &reply)
        } else {
            None
        };
        if is_cancel && let Some((_, record)) = &mut record {
            record.expires_at = evaluation.view.now_ms.saturating_add(CANCELLED_MS);
        }

        // `store` returns the placeholder `Done` unless it fails.
        match evaluation.store(record, TransactionResult::Done(Vec::new())) {
            TransactionResult::Done(_) => Ok(()),
            stopped => Err(stopped),
        }
    }
}

/// Returns an error's message without its code.
fn without_code(error: &ErrorReply) -> String {
    let text = error.text().strip_prefix("ERR ").unwrap_or(error.text());
    text.strip_prefix("storage: ").unwrap_or(text).to_owned()
}
