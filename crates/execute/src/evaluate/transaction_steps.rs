//! The sequence of a transaction, which is the same on a standalone node, on the leader of a group, and across groups.

use super::abort_rule::AbortRule;
use super::transfer::{Execution, next_execution};
use crate::base::limits::{Limits, check_totals};
use crate::base::request::{Request, TransactionMode};
use crate::base::watched::{Presence, Watch};
use crate::namespaces::Table;
use kvorum_catalog::{Error, NamespaceId};
use kvorum_model::{Args, ErrorReply, Reply};

/// What one transaction needs from the place where it runs.
pub(super) trait TransactionSteps<'r> {
    /// Why the transaction cannot go on. It has then written nothing.
    type Stop;

    /// Returns the reply of an earlier execution under the same idempotency key.
    fn recall(&mut self) -> Result<Option<Reply>, Self::Stop>;

    /// Returns the current state of a watched key.
    fn presence(&mut self, namespace: NamespaceId, key: &[u8]) -> Result<Presence, Self::Stop>;

    /// Evaluates the request at index `at` over the writes of its predecessors, and reports its effects to `rule`.
    /// `args` replaces those of the request.
    fn execute(
        &mut self,
        at: usize,
        request: &Request<'r>,
        args: Option<Args<'_>>,
        rule: &mut AbortRule<'_>,
    ) -> Result<Reply, Self::Stop>;

    /// Returns the size of the writes so far.
    fn written_bytes(&mut self) -> u64;

    /// Stores the writes, together with the replies if there is an idempotency key.
    fn keep(&mut self, replies: &[Reply]) -> Result<(), Self::Stop>;
}

/// How a transaction has ended. Only `Executed` has kept any writes.
pub(super) enum Conclusion {
    Executed(Vec<Reply>),
    /// An earlier attempt was executed, with these replies.
    Recalled(Vec<Reply>),
    /// A watched key has changed.
    Changed,
    /// A write has failed with this error, and the transaction is all or nothing.
    Aborted(ErrorReply),
    Refused(Error),
}

/// Executes requests atomically, unless they were executed before or a watched key has changed.
pub(super) fn run_transaction<'r, S: TransactionSteps<'r>>(
    steps: &mut S,
    requests: &[Request<'r>],
    watched: &[(NamespaceId, impl AsRef<[u8]>, Watch)],
    mode: TransactionMode,
    limits: &Limits,
    namespaces: &Table,
) -> Result<Conclusion, S::Stop> {
    let mut rule = AbortRule::new(mode, requests, namespaces);
    match steps.recall()? {
        None => {}
        Some(Reply::Array(replies)) => return Ok(Conclusion::Recalled(replies)),
        Some(_) => return Ok(Conclusion::Aborted(ErrorReply::reused_id())),
    }
    for (namespace, key, watch) in watched {
        if !watch.holds(steps.presence(*namespace, key.as_ref())?) {
            return Ok(Conclusion::Changed);
        }
    }
    let (mut replies, mut reply_bytes) = (Vec::with_capacity(requests.len()), 0);
    for (at, request) in requests.iter().enumerate() {
        let reply = match next_execution(mode, requests, &mut replies) {
            Execution::AsSent => steps.execute(at, request, None, &mut rule)?,
            Execution::With(words) => {
                let words: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
                steps.execute(at, request, Some(Args::new(&words)), &mut rule)?
            }
            Execution::Skipped => Reply::Nil,
        };
        if let Err(error) = rule.check(request, &reply) {
            return Ok(Conclusion::Aborted(error));
        }
        reply_bytes += reply.value_bytes();
        replies.push(reply);
        if let Err(error) = check_totals(limits, steps.written_bytes(), reply_bytes) {
            return Ok(Conclusion::Refused(error));
        }
    }
    steps.keep(&replies)?;
    rule.commit();
    Ok(Conclusion::Executed(replies))
}
