//! Executes a pipeline of commands on this node's replica: immediately while their data is in memory,
//! otherwise after it has been read from disk.

use super::in_flight::InFlight;
use super::leader_executor::{LeaderExecutor, NotExecuted};
use super::marks::{Mark, add_marks};
use super::pacing::delay_reply;
use super::prefetched::{CacheMiss, Prefetched};
use crate::route::calls::record::CallRecorder;
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply};
use crate::runtime::now;
use kvorum_execute::disk::Fetched;
use kvorum_execute::idempotency::idempotency_record_key;
use kvorum_execute::leader::{Command, Evaluated};
use kvorum_sync::OpId;

/// Commands that were executed, and what their replies wait for.
pub(crate) type Rounds = Vec<(Vec<Evaluated>, InFlight)>;

/// The progress of a pipeline: some commands are executed, and the next one may be waiting for the disk.
#[derive(Default)]
pub(crate) struct BatchProgress {
    rounds: Rounds,
    /// The number of commands executed.
    done: usize,
    /// The size in bytes of the replies to the commands executed so far.
    pub(super) reply_bytes: u64,
    /// The op id of the connection's last log entry, which its later writes must follow.
    pub(super) after: Option<OpId>,
    /// The work that the next command needs, and whether the data prefetched earlier was for other commands.
    cache_miss: Option<(CacheMiss, bool)>,
    pub(super) prefetched: Prefetched,
    pub(super) recorder: CallRecorder,
}

/// The result of a completed pipeline.
pub(crate) struct BatchResult {
    /// The highest version that the pipeline's commands wrote.
    pub(crate) last: u64,
    pub(crate) all: Vec<CommandOutcome>,
    /// The time that the commands spent waiting for the disk, in microseconds.
    pub(crate) read_micros: u64,
}

impl BatchProgress {
    /// Returns the number of executed commands if the next one waits for the disk, and otherwise `None`.
    pub(crate) fn waits_at(&self) -> Option<usize> {
        self.cache_miss.as_ref().map(|_| self.done)
    }

    /// Removes the executed commands. The remaining pipeline starts with the waiting command.
    pub(crate) fn take_executed(&mut self) -> Rounds {
        self.done = 0;
        std::mem::take(&mut self.rounds)
    }
}

impl LeaderExecutor<'_> {
    /// Executes commands individually, not as a transaction, and waits for their commit. `id` is the idempotency key of
    /// the first write. While flushes or compactions are behind, the reply is delayed in order to slow the client down.
    pub(crate) async fn commands(&self, list: &[Command<'_>], id: Option<&[u8]>) -> ForwardReply {
        let record_key = id.map(idempotency_record_key);
        let mut marks = Vec::new();
        add_marks(&mut marks, 0, list, record_key.as_deref(), self.call, None);

        let executing = self.with_outbound_batching(async {
            let progress = self.begin(list, &marks, &|_| list.len())?;
            let executed_at = now();
            let finished = self.finish(list, &marks, progress).await?;

            delay_reply(self.node.inner.pause_after(list.iter().copied()), self.until).await;
            self.note_commit(executed_at, finished.read_micros);
            Ok::<_, NotExecuted>(finished)
        });

        match executing.await {
            Ok(BatchResult { last, all, .. }) => ForwardReply::CommandOutcome { last, all },
            Err(not_executed) => not_executed.answer(list.len()),
        }
    }

    /// Executes commands up to the first that needs the disk. `end_of` maps a command's index to the end
    /// index of its connection's commands.
    ///
    /// An error means that none was executed.
    pub(crate) fn begin(
        &self,
        list: &[Command<'_>],
        marks: &[Mark<'_>],
        end_of: &dyn Fn(usize) -> usize,
    ) -> Result<BatchProgress, NotExecuted> {
        let mut progress = BatchProgress::default();
        self.advance(list, marks, end_of, &mut progress)?;
        Ok(progress)
    }

    /// Executes the commands of `list` that `progress` has not reached, each after the disk read or other wait that it
    /// needs, and then waits for the commit of all. Commands that were not executed get the outcome `Again`.
    ///
    /// An error means that none was executed.
    pub(crate) async fn finish(
        &self,
        list: &[Command<'_>],
        marks: &[Mark<'_>],
        mut progress: BatchProgress,
    ) -> Result<BatchResult, NotExecuted> {
        let blocked_since = progress.waits_at().map(|_| now());
        let mut blocked_outcome = None;
        while let Some((cache_miss, advanced)) = progress.cache_miss.take() {
            let prefetched = std::mem::take(&mut progress.prefetched);
            match self.unblock(cache_miss, prefetched, advanced).await {
                Ok(prefetched) => progress.prefetched = prefetched,
                Err(outcome) => {
                    blocked_outcome = Some(outcome);
                    break;
                }
            }

            let record_key = marks.get(progress.done).and_then(|mark| mark.record_key);
            // The request is being cancelled, so do not execute it after this wait.
            if record_key.is_some_and(|key| self.node.inner.batcher.cancellations.contains(key)) {
                break;
            }
            self.advance(list, marks, &|_| list.len(), &mut progress)?;
        }
        let read_micros = blocked_since.map_or(0, |blocked_since| now().micros_since(blocked_since));

        // Release the keys of long commands before waiting for the commits.
        drop(progress.prefetched);
        let (last, mut all) = self.settle_rounds(progress.rounds).await;
        all.extend(blocked_outcome);
        all.resize(list.len(), CommandOutcome::Again);
        Ok(BatchResult { last, all, read_micros })
    }

    /// Waits for the outcomes of executed commands, and returns them with the highest version written.
    pub(crate) async fn settle_rounds(&self, rounds: Rounds) -> (u64, Vec<CommandOutcome>) {
        let mut all = Vec::new();
        let mut last_committed = OpId::ZERO;
        for (evaluated, in_flight) in rounds {
            let outcomes = self.settle(in_flight).await;
            last_committed = last_committed.max(outcomes.last_committed);
            all.extend(outcomes.of_all(evaluated));
        }
        (last_committed.version(), all)
    }

    /// Executes commands until one needs the disk. Stops early if there is no capacity; the remaining
    /// commands must then be retried. Each round takes the group's latch once, and is recorded in `progress`. `end_of`
    /// maps a command's index to the end index of its connection's commands.
    fn advance(
        &self,
        list: &[Command<'_>],
        marks: &[Mark<'_>],
        end_of: &dyn Fn(usize) -> usize,
        progress: &mut BatchProgress,
    ) -> Result<(), NotExecuted> {
        while let Some(remaining) = list.get(progress.done..).filter(|remaining| !remaining.is_empty()) {
            let from = progress.done;
            let marks = marks.get(from..).unwrap_or_default();
            let end_of = |index: usize| end_of(from + index) - from;
            let round = match self.round(remaining, marks, progress, &end_of) {
                // An error would claim that nothing was executed, but earlier commands were.
                Err(_) if from > 0 => return Ok(()),
                round => round?,
            };

            progress.done += round.done.len();
            progress.prefetched.advance_seeds(round.done.len());
            progress.reply_bytes += round.reply_bytes;
            progress.after = round.in_flight.last().or(progress.after);

            let all_accepted = round.in_flight.all_accepted;
            let advanced = !round.done.is_empty();
            if advanced {
                // The next command must not inherit the attempts or the hold of this one.
                progress.prefetched.fetched = Fetched::default();
            }
            progress.rounds.push((round.done, round.in_flight));

            // Stop if the replica did not accept all proposed log entries, or if the response is full, since
            // all replies must fit in one response. The remaining commands are retried.
            if !all_accepted || round.is_answer_full {
                return Ok(());
            }
            if let Some(cache_miss) = round.cache_miss {
                progress.cache_miss = Some((cache_miss, advanced));
                return Ok(());
            }
        }
        Ok(())
    }
}
