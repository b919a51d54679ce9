//! The sequence of a transaction, which is the same on a standalone node, on the leader of a group, across groups, and
//! in a block.

use super::atomic_unit::AtomicUnit;
use super::transfer::{Execution, next_execution};
use crate::base::request::{Request, TransactionMode};
use crate::base::watched::{Presence, Watch};
use crate::local_store::LocalStore;
use kvorum_catalog::NamespaceId;
use kvorum_model::{Args, ErrorReply, Reply};

/// What the commands of a transaction need from the place where they run.
pub(super) trait CommandSteps<'r> {
    /// Why the transaction cannot go on. It has then written nothing.
    type Stop;

    /// Evaluates the request at `index` over the writes of its predecessors, and reports its effects to `unit`.
    /// `args` replaces those of the request.
    fn execute(
        &mut self,
        index: usize,
        request: &Request<'r>,
        args: Option<Args<'_>>,
        unit: &mut AtomicUnit<'_>,
    ) -> Result<Reply, Self::Stop>;

    /// Returns the size of the writes so far.
    fn written_bytes(&mut self) -> u64;

    /// Returns whether the remaining commands are left out after replies of this size.
    fn ends_early(&self, _reply_bytes: u64) -> bool {
        false
    }
}

/// What a transaction needs before and after its commands.
pub(super) trait TransactionSteps<'r>: CommandSteps<'r> {
    /// Returns the reply of an earlier execution under the same idempotency key.
    fn recall(&mut self) -> Result<Option<Reply>, Self::Stop>;

    /// Returns the current state of a watched key.
    fn presence(&mut self, namespace: NamespaceId, key: &[u8]) -> Result<Presence, Self::Stop>;

    /// Returns the result of the commands, if they have been evaluated on the slow path.
    fn adopt(&mut self) -> Result<Option<Result<Vec<Reply>, ErrorReply>>, Self::Stop> {
        Ok(None)
    }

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
    Aborted(ErrorReply),
}

/// Executes requests atomically, unless they were executed before or a watched key has changed. `Err` means that the
/// transaction cannot go on for now or could not be stored, and has written nothing.
pub(super) fn run_transaction<'r, S: TransactionSteps<'r>>(
    steps: &mut S,
    requests: &[Request<'r>],
    watched: &[(NamespaceId, impl AsRef<[u8]>, Watch)],
    mode: TransactionMode,
    local: &LocalStore,
) -> Result<Conclusion, S::Stop> {
    // Look for the record of an earlier attempt. One without an array of replies belongs to another request.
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

    let mut unit = AtomicUnit::transaction(local, mode, requests);
    // If the commands have already run on the slow path (another thread, without latches), take that result.
    let result = match steps.adopt()? {
        Some(result) => result,
        None => run_commands(steps, requests, mode, &mut unit)?,
    };
    let replies = match result {
        Ok(replies) => replies,
        Err(error) => return Ok(Conclusion::Aborted(error)),
    };

    steps.keep(&replies)?;
    unit.keep_space_charges();
    Ok(Conclusion::Executed(replies))
}

/// Evaluates the commands of a transaction. Returns their replies, or the error with which `unit` has aborted it. The
/// outer error means that the evaluation has stopped, for example for a disk read. There are fewer replies than
/// requests if `steps` ends early.
pub(super) fn run_commands<'r, S: CommandSteps<'r>>(
    steps: &mut S,
    requests: &[Request<'r>],
    mode: TransactionMode,
    unit: &mut AtomicUnit<'_>,
) -> Result<Result<Vec<Reply>, ErrorReply>, S::Stop> {
    let mut replies = Vec::with_capacity(requests.len());
    for (index, request) in requests.iter().enumerate() {
        // Only the transaction that implements `MOVE` and `COPY … DB` rewrites or skips commands.
        let reply = match next_execution(mode, requests, &mut replies) {
            Execution::AsSent => steps.execute(index, request, None, unit)?,
            Execution::With(words) => {
                let words: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
                steps.execute(index, request, Some(Args::new(&words)), unit)?
            }
            Execution::Skipped => Reply::Nil,
        };

        let checked =
            unit.add_reply(request.spec, &reply).and_then(|()| unit.check_written(steps.written_bytes()));
        if let Err(error) = checked {
            return Ok(Err(error));
        }

        replies.push(reply);
        if steps.ends_early(unit.reply_bytes()) {
            break;
        }
    }
    Ok(unit.finish().map(|()| replies))
}
