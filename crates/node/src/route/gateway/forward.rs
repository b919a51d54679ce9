//! Sends one request to the node that leads its group.

use super::retry::{RetryReason, is_long_timeout};
use super::router::{ANSWER_WITHIN, Router};
use crate::route::calls::Call;
use crate::route::wire::forward_codec::{ForwardReply, Sender, Work, decode_reply, encode_request};
use crate::runtime::{Exchange, now};
use kvorum_catalog::{Error, ShardId, offload};
use kvorum_sync::{Moment, StoreId};
use kvorum_transport::{CallError, FRAME_BYTES_MAX};
use std::time::Duration;

impl Router<'_> {
    /// Sends a request once to the node `to`, without the identity of a `Call`, by which the outcome of a write could
    /// be found after a lost reply.
    pub(crate) async fn forward<B: AsRef<[u8]>>(
        &self,
        to: StoreId,
        shard: ShardId,
        work: Work<B>,
        id: Option<&[u8]>,
        until: Moment,
    ) -> Result<ForwardReply, RetryReason> {
        self.forward_call(to, shard, work, id, None, until).await
    }

    /// Sends a request for the group of `shard` once to the node `to`, and returns the reply. `id` is its idempotency
    /// key, and `call` the identity by which the outcome of its writes can be found later. Of the errors, only
    /// `RetryReason::Lost` means that it may have been executed.
    pub(crate) async fn forward_call<B: AsRef<[u8]>>(
        &self,
        to: StoreId,
        shard: ShardId,
        work: Work<B>,
        id: Option<&[u8]>,
        call: Option<&Call>,
        until: Moment,
    ) -> Result<ForwardReply, RetryReason> {
        let left_micros = until.micros_since(now());
        // A long request gets all of the remaining time, but only for as long as `to` leads the group. Any other gets
        // at most `ANSWER_WITHIN`.
        let is_long = is_long_timeout(left_micros) && may_take_long(&work);
        let timeout =
            Duration::from_micros(left_micros).min(if is_long { Duration::MAX } else { ANSWER_WITHIN });
        if is_long {
            offload::begin().await;
        }

        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let sender = match call {
            Some(call) => Sender::Calls(*call),
            None => self.sender_with_epoch(shard, &work),
        };
        let body = encode_request(shard, timeout_ms, id, sender, &work);
        if body.len() > FRAME_BYTES_MAX {
            let text = format!(
                "request of {} bytes is over the limit of {FRAME_BYTES_MAX} for a message between nodes",
                body.len()
            );
            return Ok(ForwardReply::Refused(Error::TooLarge(text).error_reply()));
        }

        // Allow extra time for the reply to a request that times out on the other node.
        let within = timeout + Duration::from_millis(250);
        let begun = now();
        self.cluster.exchanges.note(Exchange::Request);
        let sending = self.cluster.forward(to, shard, body, within);
        let called = if is_long {
            Box::pin(self.while_leading(to, shard, sending)).await.ok_or(RetryReason::Lost)?
        } else {
            sending.await
        };
        self.waits.forwarded(begun);

        match called {
            Ok(body) => decode_reply(body).map_err(|expected| {
                let from = self.cluster.control.name(to);
                tracing::warn!(from, ?expected, "malformed response to forwarded commands");
                RetryReason::Lost
            }),
            Err(CallError::NotSent(_)) => Err(RetryReason::NotSent),
            Err(CallError::Lost(_)) => Err(RetryReason::Lost),
            // A refusal means the command was not executed.
            Err(CallError::Refused(_)) => Err(RetryReason::NotHere(None)),
        }
    }

    /// Awaits `call` for as long as the node `to` leads the group, and for the usual timeout afterwards. Returns `None`
    /// if it has not finished by then.
    async fn while_leading<T>(
        &self,
        to: StoreId,
        shard: ShardId,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        let mut call = std::pin::pin!(call);
        loop {
            let manager = self.cluster.control.map().group_of(shard).and_then(|(_, row)| row.manager());
            let leads = manager.is_some_and(|(_, manager)| manager == to);
            match tokio::time::timeout(ANSWER_WITHIN, &mut call).await {
                Err(_) if leads => {}
                done => return done.ok(),
            }
        }
    }

    /// Describes this node as the sender of `work`: with the epoch that its replica follows, if that can save the
    /// leader a quorum round to confirm its leadership, and otherwise as `Sender::Plain`.
    fn sender_with_epoch<B>(&self, shard: ShardId, work: &Work<B>) -> Sender {
        // For these requests, the leader must be confirmed after it has closed the call or fixed the moment of
        // its history. The follower's confirmation is older than that.
        let needs_round = matches!(work, Work::CloseCall(_) | Work::History(_));
        if !needs_round && let Some(confirmation) = self.cluster.confirmation(shard) {
            Sender::Follows(confirmation.epoch)
        } else {
            Sender::Plain
        }
    }
}

/// Returns whether the leader may work on a request for longer than the usual timeout.
fn may_take_long<B>(work: &Work<B>) -> bool {
    matches!(
        work,
        Work::Commands(_)
            | Work::Transaction { .. }
            | Work::Commit(_)
            | Work::CountShards(_)
            | Work::KeysOfShards(..)
            | Work::Page { .. }
            | Work::RandomKey
            | Work::ResolveCursor(_)
            | Work::Search(..)
    )
}
