//! The leader's part of [calls](crate::route::calls): it admits, records and closes them.

use super::leader_executor::{LeaderExecutor, NotExecuted};
use super::marks::Mark;
use super::shard_scan::uncommitted_ops;
use crate::route::calls::Call;
use crate::route::calls::closed::CallRefusal;
use crate::route::calls::record::{CallRecorder, RecordSettings, recorded_outcomes};
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply};
use crate::route::wire::hindrance::Hindrance;
use crate::runtime::now;
use kvorum_catalog::Error;
use kvorum_catalog::tasks::spawn_blocking;
use kvorum_engine::{Found, Snapshot, Tree, View};
use kvorum_execute::codec::DecodeError;
use kvorum_execute::idempotency::{OWN_MS, incomplete_key};
use kvorum_execute::leader::{Command, Evaluated, Item, ReadDependencies};
use kvorum_model::{Reply, expired_since};
use kvorum_replica::ShardReplica;

/// Why the records of a call cannot be read.
struct Unreadable(Error);

impl From<DecodeError> for Unreadable {
    fn from(expected: DecodeError) -> Unreadable {
        Unreadable(Error::Storage(format!("the record of a call lacks {}", expected.0)))
    }
}

impl LeaderExecutor<'_> {
    /// Checks that this leader may execute the calls (attempts at forwarded writes) to which the commands with these
    /// `marks` belong. Fails if one is meant for an earlier epoch, or its gateway node has already closed it.
    pub(super) fn admit_calls(&self, replica: &ShardReplica, marks: &[Mark<'_>]) -> Result<(), NotExecuted> {
        let epoch = replica.next_op().ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?.epoch();

        for (index, mark) in marks.iter().enumerate() {
            let Some(position) = mark.position else { continue };
            // Each call is checked once, at its first command in `marks`.
            if index > 0 && position.index > 0 {
                continue;
            }

            match self.node.inner.batcher.closed.check(self.shard, epoch, position.call) {
                Ok(()) => {}
                Err(CallRefusal::LaterEpoch) => return Err(NotExecuted::LaterEpoch(epoch)),
                // The calls that share a batch with the closed one are sent again.
                Err(CallRefusal::Closed) => return Err(NotExecuted::Retry(Hindrance::CallClosed)),
            }
        }
        Ok(())
    }

    /// Stores the replies to the commands that are `done` in the log `items` of their calls, so that a gateway node can
    /// get them again if they are lost. Does nothing without `marks`.
    pub(super) fn record_calls(
        &self,
        replica: &ShardReplica,
        recorder: &mut CallRecorder,
        commands: &[Command<'_>],
        marks: &[Mark<'_>],
        done: &[Evaluated],
        items: &mut [Item<'_>],
    ) {
        if marks.is_empty() {
            return;
        }

        let inner = &*self.node.inner;
        let left_ms = self.until.micros_since(now()) / 1000;
        let settings = RecordSettings {
            shard: self.shard,
            expires_at: replica.time_ms(inner.time.now()).saturating_add(left_ms + OWN_MS),
            batch_bytes_max: inner.limits.batch_bytes_max,
        };

        let is_read = |index: usize| commands.get(index).is_some_and(|(spec, _)| !spec.is_write());
        recorder.record(settings, is_read, |index| marks.get(index)?.position, done, items);
    }

    /// Like [`LeaderExecutor::record_calls`], for a request with one reply and at most one item. Returns the reply.
    pub(super) fn record_whole(&self, replica: &ShardReplica, reply: Reply, items: &mut [Item<'_>]) -> Reply {
        let done = [Evaluated { reply, item: items.first().map(|_| 0) }];
        let marks = [Mark::of_whole(self.call)];
        self.record_calls(replica, &mut CallRecorder::default(), &[], &marks, &done, items);

        let [Evaluated { reply, .. }] = done;
        reply
    }

    /// Keeps the rest of a call (one attempt at forwarded writes, whose reply was lost) from running. Waits until the
    /// group's pending log items are committed, and then returns the replies that the call has stored with its writes.
    pub(super) async fn close_call(&self, call: Call) -> ForwardReply {
        let closed = self.at_leader_unthrottled(|replica, pending_reads, batch_context, out| {
            let epoch = replica.next_op().ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?.epoch();
            let tree = replica.tree(self.shard).cloned().ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?;
            let closed_calls = &self.node.inner.batcher.closed;
            if !closed_calls.close(replica.group().shards, self.shard, epoch, &call) {
                return Err(NotExecuted::Retry(Hindrance::Overloaded));
            }

            let ops = uncommitted_ops(replica)?;
            let dependencies = ReadDependencies { wanted: true, ops, ..ReadDependencies::default() };
            let snapshot = self.node.inner.store.snapshot();
            let now_ms = replica.item_time_ms(replica.time_ms(self.node.inner.time.now()));
            let in_flight = self.submit_reads(replica, pending_reads, dependencies, batch_context, out);
            Ok((tree, snapshot, now_ms, in_flight))
        });
        let (tree, snapshot, now_ms, in_flight) = match closed {
            Ok(closed) => closed,
            Err(not_executed) => return not_executed.answer(1),
        };

        if !self.settle(in_flight).await.are_reads_confirmed() {
            return NotExecuted::Retry(Hindrance::Unconfirmed).answer(1);
        }

        match spawn_blocking(move || read_records(&tree, &snapshot, &call, now_ms)).await {
            Ok(Ok(recorded)) => recorded,
            // Another replica may be about to take over from a damaged one.
            Ok(Err(_)) if self.is_damaged() => NotExecuted::Retry(Hindrance::Damaged).answer(1),
            Ok(Err(Unreadable(error))) => ForwardReply::Refused(error.into()),
            Err(error) => ForwardReply::Refused(Error::Storage(error.to_string()).into()),
        }
    }
}

/// Reads the stored replies of a call, and the highest version that it has written. A final `Unknown` means that a
/// flush may have dropped further records. Their expiry is ignored, so that a wrong clock cannot hide them. Blocks.
fn read_records(
    tree: &Tree,
    snapshot: &Snapshot,
    call: &Call,
    now_ms: u64,
) -> Result<ForwardReply, Unreadable> {
    let view = View::newest().of(snapshot);
    let get = |key: &[u8]| match tree.get(key, &view) {
        Ok(found) => Ok(found.filter(Found::is_value)),
        Err(error) => Err(Unreadable(error.into())),
    };

    let mut last = 0;
    let mut all = recorded_outcomes(call, |key| {
        let found = get(key)?;
        // A record of an earlier call may raise this, which only makes `WAIT` cover more.
        if let Some(found) = &found {
            last = found.version.max(last);
        }
        Ok::<_, Unreadable>(found.map(|found| found.value))
    })?;

    let is_incomplete =
        get(&incomplete_key())?.is_some_and(|found| expired_since(found.expires_at, now_ms).is_none());
    if is_incomplete {
        all.push(CommandOutcome::Unknown);
    }
    Ok(ForwardReply::Recorded { last, all })
}
