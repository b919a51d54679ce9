//! Begins calls on the gateway node, and finds out what they have executed if their outcome is lost.

use super::Call;
use super::local::{KeptBytes, LocalRecords};
use crate::node::Node;
use crate::route::gateway::retry::{RetryReason, RetrySafety, TIMEOUT_MS, is_long_timeout};
use crate::route::gateway::router::{Router, ShardResponse};
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply, Work};
use crate::runtime::now;
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::{ShardId, reach};
use kvorum_control::Map;
use kvorum_execute::idempotency::{OWN_AGE_MS_MAX, OWN_KEYS};
use kvorum_sync::{Epoch, Moment};
use std::sync::atomic::Ordering::Relaxed;

/// The least time for closing a call, even if it has used up its own.
const CLOSE_MS_MIN: u64 = 1_000;

/// The outcome of one attempt.
pub(crate) type Tried = Result<ForwardReply, RetryReason>;

/// A call that has been sent, or is about to be. Dropping it gives the call up.
pub(crate) struct OpenCall {
    pub(crate) call: Call,
    shard: ShardId,
    commands: usize,
    begun: Moment,
    timeout_micros: u64,
    local: Option<LocalRecords>,
}

impl OpenCall {
    /// Returns the place for the call's long records, for a call that this node executes itself.
    pub(crate) fn local_records(&mut self, total: &KeptBytes) -> LocalRecords {
        self.local.insert(LocalRecords::new(total)).clone()
    }
}

impl Node {
    /// Begins a call (one attempt at forwarded writes, whose outcome can be looked up later) for `commands` commands.
    /// `id` is their idempotency key. Returns `None` if the server has generated `id`.
    pub(in crate::route) fn begin_call(
        &self,
        map: &Map,
        shard: ShardId,
        commands: usize,
        id: Option<&[u8]>,
        timeout_micros: u64,
    ) -> Option<OpenCall> {
        // A blocking command is repeated and cancelled under an idempotency key that the server has generated.
        if id.is_some_and(|id| id.starts_with(OWN_KEYS)) {
            return None;
        }

        // The call may run only until the end of the current leader's epoch.
        let nominated = map.group_of(shard).and_then(|(_, row)| row.manager());
        let epoch = nominated.map_or(Epoch::ZERO, |(epoch, _)| epoch);
        let call = self.inner.batcher.slots.begin(shard, epoch);
        Some(OpenCall { call, shard, commands, begun: now(), timeout_micros, local: None })
    }

    /// Ends a call (one attempt at forwarded writes) if `tried` shows its outcome, and returns `None`. A refusal by a
    /// leader of a later epoch becomes a retry. If any of the outcome is unknown, returns the call, and
    /// [`Router::end_call`] must close it.
    pub(in crate::route) fn end_if_known(&self, open: OpenCall, tried: &mut Tried) -> Option<OpenCall> {
        match tried {
            Err(RetryReason::Lost) => return Some(open),
            Ok(ForwardReply::CommandOutcome { all, .. }) if all.contains(&CommandOutcome::Unknown) => {
                return Some(open);
            }
            Ok(ForwardReply::LaterEpoch(epoch)) => {
                self.inner.batcher.slots.note_epoch(open.shard, *epoch);
                *tried = Err(RetryReason::Again);
            }
            _ => {}
        }

        self.inner.batcher.slots.finish(open.call);
        None
    }
}

impl Router<'_> {
    /// Like [`Node::begin_call`], for an attempt that may last `until`.
    pub(in crate::route) fn begin_call(
        &self,
        shard: ShardId,
        commands: usize,
        id: Option<&[u8]>,
        until: Moment,
    ) -> Option<OpenCall> {
        self.node.begin_call(&self.cluster.control.map(), shard, commands, id, until.micros_since(now()))
    }

    /// Ends a call, and replaces the unknown parts of its outcome with what has happened. They remain unknown only if
    /// the group cannot be reached.
    pub(in crate::route) async fn end_call(&self, open: Option<OpenCall>, mut tried: Tried) -> Tried {
        match open.and_then(|open| self.node.end_if_known(open, &mut tried)) {
            Some(open) => self.close(open, tried).await,
            None => tried,
        }
    }

    /// Resolves a call whose outcome is unknown, as returned by [`Node::end_if_known`]. The group's leader keeps the
    /// rest of it from running and returns the replies that it has stored. These replace the unknown outcomes in
    /// `tried`, and the commands without one are marked for a retry. If the leader cannot tell, the outcomes remain
    /// unknown.
    pub(in crate::route) fn close(&self, open: OpenCall, tried: Tried) -> Boxed<'_, Tried> {
        reach!("call/lost");
        Box::pin(async move {
            self.lost_answer.store(true, Relaxed);
            let Some((recorded_last, mut recorded)) = self.close_at_leader(&open).await else { return tried };
            self.node.inner.batcher.slots.finish(open.call);

            let (last, mut all) = match tried {
                Ok(ForwardReply::CommandOutcome { last, all }) => (last, all),
                _ => (0, vec![CommandOutcome::Unknown; open.commands]),
            };

            // From an `Unknown` on, a flush may have dropped the records, so their absence proves nothing.
            let first_unknown = recorded.iter().position(|outcome| *outcome == CommandOutcome::Unknown);
            if let Some(local) = &open.local {
                // This node has executed the call itself, and has kept its long replies in memory.
                let committed = first_unknown.unwrap_or(recorded.len());
                local.complete(&mut recorded[..committed]);
            }

            let mut recorded = recorded.into_iter();
            for outcome in all.iter_mut().take(first_unknown.unwrap_or(usize::MAX)) {
                match (recorded.next(), &outcome) {
                    (
                        Some(reply @ CommandOutcome::Reply(_)),
                        CommandOutcome::Unknown | CommandOutcome::Again,
                    ) => {
                        *outcome = reply;
                    }
                    (_, CommandOutcome::Unknown) => *outcome = CommandOutcome::Again,
                    _ => {}
                }
            }

            Ok(ForwardReply::CommandOutcome { last: last.max(recorded_last), all })
        })
    }

    /// Asks the group's leader to keep the rest of a call from running. Returns the highest version that the call has
    /// written, and the outcomes of its leading commands, or `None` if there is no reply or the records may have
    /// expired.
    async fn close_at_leader(&self, open: &OpenCall) -> Option<(u64, Vec<CommandOutcome>)> {
        let namespace = self.node.inner.namespaces.get(open.shard.namespace)?.id();
        let elapsed_ms = || now().micros_since(open.begun) / 1000;
        // Closing gets the rest of the usual timeout, or all of it after a long command.
        let spent_ms = if is_long_timeout(open.timeout_micros) { 0 } else { elapsed_ms() };
        let timeout_ms = TIMEOUT_MS.saturating_sub(spent_ms).max(CLOSE_MS_MIN);

        let work = Work::CloseCall(open.call);
        let response =
            self.ask_within(timeout_ms, open.shard.into(), namespace, RetrySafety::Read, &work, None).await;

        // A node that was paused may ask after the records have expired. Their absence then proves nothing.
        let is_in_time = elapsed_ms() < open.timeout_micros / 1000 + OWN_AGE_MS_MAX;
        match response {
            ShardResponse::Reply(ForwardReply::Recorded { last, all }) if is_in_time => Some((last, all)),
            _ => None,
        }
    }
}

#[cfg(test)]
impl Node {
    /// Closes a call in database 0 as if its reply was lost, and returns whether it is known not to have run.
    pub(crate) async fn knows_outcome_of_lost_call(&self) -> bool {
        let detached = crate::route::gateway::detached::DetachedRouting::default();
        let router = detached.router(self, self.inner.cluster.get().unwrap());
        let open = router.begin_call(
            ShardId { namespace: 0, index: 0 },
            1,
            None,
            now().after_micros(TIMEOUT_MS * 1000),
        );
        let closed = router.end_call(open, Err(RetryReason::Lost)).await;
        matches!(closed, Ok(ForwardReply::CommandOutcome { all, .. }) if all == [CommandOutcome::Again])
    }
}
