//! Cancels requests that this node has sent and given up, so that they cannot run later.
//!
//! A request that changes nothing leaves no idempotency record. So a retry that finds nothing to pop proves nothing
//! about the first attempt, which may still be on its way or waiting for a lock. A cancellation is a transaction that
//! stores a record under the request's idempotency key. Whichever of the two comes second is refused.

use super::router::{RouteOptions, Router};
use super::split::unknown;
use crate::node::Node;
use bytes::{Bytes, BytesMut};
use kvorum_catalog::reach;
use kvorum_catalog::tasks::Boxed;
use kvorum_execute::codec;
use kvorum_execute::idempotency::OWN_KEYS;
use kvorum_execute::{Request, Session, TransactionMode, TransactionOutcome, Watched};
use kvorum_model::{Args, Cause, ErrorReply, Reply, resolve};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The result of [`Node::cancel`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cancellation {
    /// The request has had no effect, and never will.
    Cancelled,
    /// The request was executed. Repeating it under its idempotency key returns its reply.
    TooLate,
}

impl Node {
    /// Cancels the command or transaction that was sent under the idempotency key `id`. This stores an idempotency
    /// record under `id`, so whichever of the two comes second is refused. After an error it is safe to call this
    /// again.
    pub fn cancel<'f>(
        &'f self,
        requests: &'f [Request<'f>],
        id: &'f [u8],
    ) -> Boxed<'f, Result<Cancellation, ErrorReply>> {
        reach!("call/cancelled");
        Box::pin(async move {
            // The record belongs to the shard of the first key, or else to that of the empty key.
            let first_key =
                |request: &Request<'f>| Some((request.namespace, request.spec.keys_of(request.args).next()?));
            let keyless =
                || Some((requests.iter().find(|request| request.spec.is_write())?.namespace, &b""[..]));
            let Some((namespace, key)) = requests.iter().find_map(first_key).or_else(keyless) else {
                // Requests without keys and writes can have no effect.
                return Ok(Cancellation::Cancelled);
            };

            // The command only routes the transaction to that shard. The mode `Cancel` makes it store the record.
            let words = [&b"EXISTS"[..], key];
            let args = Args::new(&words);
            let mut session = Session::new();
            session.request_id = Some(Bytes::copy_from_slice(id));
            session.transaction_mode = TransactionMode::Cancel;
            let probe = [Request { namespace, spec: resolve(args)?, args }];
            let no_watches = Watched::new();

            let done = self.run_transaction(&mut session, &probe, &no_watches).await;
            let done = done.map_err(|error| error.error_reply())?;
            match done.durable().await.map_err(|error| error.error_reply())? {
                TransactionOutcome::Error(error) if error.cause() == Cause::ReusedId => {
                    Ok(Cancellation::TooLate)
                }
                TransactionOutcome::Error(error) => Err(error),
                TransactionOutcome::Done(_) | TransactionOutcome::Changed => Ok(Cancellation::Cancelled),
            }
        })
    }
}

/// Finds out whether a reply is lost during one request. The connection's flag may be set from earlier ones.
pub(crate) struct Losses<'l> {
    flag: &'l AtomicBool,
    was_set: bool,
}

impl<'l> Losses<'l> {
    pub(crate) fn begin(flag: &'l AtomicBool) -> Losses<'l> {
        Losses { flag, was_set: flag.load(Relaxed) && flag.swap(false, Relaxed) }
    }

    /// Returns `id` if an attempt under it was given up and must be cancelled. An id that a client has chosen is
    /// never cancelled, because the client may repeat the request.
    pub(crate) fn end(self, id: Option<&[u8]>) -> Option<&[u8]> {
        id.filter(|id| self.flag.load(Relaxed) && id.starts_with(OWN_KEYS))
    }
}

impl Drop for Losses<'_> {
    fn drop(&mut self) {
        if self.was_set {
            self.flag.store(true, Relaxed);
        }
    }
}

/// Returns whether a reply is the one in an idempotency record, which has no pub/sub messages.
fn equals_recorded(reply: &Reply, recorded: &Reply) -> bool {
    let encode = |reply: &Reply| {
        let mut bare = reply.clone();
        bare.take_messages(&mut Vec::new());

        let mut bytes = BytesMut::new();
        codec::reply::put(&bare, &mut bytes);
        bytes
    };
    encode(reply) == encode(recorded)
}

impl Router<'_> {
    /// Makes the `reply` to a retried write final, after an earlier attempt under `id` was given up: cancels that
    /// attempt, or takes its recorded reply if it was executed. If neither succeeds, `reply` becomes an `UNKNOWN`
    /// error.
    pub(crate) async fn confirm_command(
        &self,
        request: &Request<'_>,
        id: &[u8],
        options: RouteOptions<'_>,
        reply: &mut Reply,
    ) {
        let requests = std::slice::from_ref(request);
        if reply.error().is_some_and(ErrorReply::is_unknown) {
            return;
        }

        let recorded = match self.node.cancel(requests, id).await {
            Ok(Cancellation::Cancelled) => return,
            Ok(Cancellation::TooLate) => {
                // Repeating the request under its idempotency key returns the recorded reply.
                let options = RouteOptions { id: Some((0, id)), ..options };
                self.requests(requests, options, &mut Session::new(), None).await.pop()
            }
            Err(_) => None,
        };

        match recorded {
            // The original reply is kept, because a recorded one lacks the pub/sub messages.
            Some(recorded) if equals_recorded(reply, &recorded) => {}
            // A script that has written may have ended with an error.
            Some(recorded) if !recorded.error().is_some_and(ErrorReply::is_from_server) => *reply = recorded,
            _ => *reply = Reply::Error(unknown(request.spec)),
        }
    }
}
