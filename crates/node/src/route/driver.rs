//! The driver: executes requests on this node, reads from the disk when they miss the cache, resumes them,
//! and forwards them if their shards are replicated.
//!
//! Every path on which a client runs commands uses it, except the server's loop over a pipeline, which
//! inlines the same steps for speed. The driver returns the pending [`Commit`] and never awaits it, because a
//! connection goes on with its next commands in the meantime.

use super::copies::MapWait;
use super::gateway::interruption::refuse_next;
use super::reply_limit::{ReplyLimit, discard_reads};
use crate::node::Node;
use crate::runtime::now;
use kvorum_catalog::tasks::spawn_blocking;
use kvorum_catalog::{Commit, Error, NamespaceId, offload};
use kvorum_execute::disk::{Fetched, Prefetch};
use kvorum_execute::{Request, Session, Step, Transaction, TransactionOutcome, Watched};
use kvorum_model::{ErrorReply, Reply};

/// The parts of execution that differ between the driver's callers.
pub trait Caller: Send {
    /// An error that ends the execution without replies, such as the loss of the client's connection.
    type Error: Send;

    /// Returns the session in which the requests run.
    fn session(&mut self) -> &mut Session;

    /// Returns the total size of replies beyond which [`Node::run`] leaves out the remaining requests.
    fn replies_bytes_max(&self) -> Option<u64> {
        None
    }

    /// Runs a disk read. The server charges it to the client's memory account.
    fn fetch(&mut self, prefetch: Prefetch) -> impl Future<Output = Result<Fetched, Self::Error>> + Send;

    /// Passes `requests` to [`Node::serve`], and returns at least one reply. The server stops waiting here if a blocked
    /// client disconnects.
    fn forward(
        &mut self,
        node: &Node,
        requests: &[Request<'_>],
    ) -> impl Future<Output = Result<Vec<Reply>, Self::Error>> + Send {
        async { Ok(node.serve(self.session(), requests).await) }
    }
}

impl Node {
    /// Executes `requests` in order, wherever their keys are, and returns a reply for each. The replies may be sent
    /// once the commit has resolved. If it fails, its error replaces all of them. In a session that reads an earlier
    /// state (`as_of`), all requests are answered from the history, without a commit. After a write has failed for a
    /// temporary reason (an interruption), the later requests that must not overtake it are refused.
    ///
    /// If the replies exceed [`Caller::replies_bytes_max`], only the leading requests get one. The others have had no
    /// effect.
    pub async fn run<C: Caller>(
        &self,
        caller: &mut C,
        requests: &[Request<'_>],
    ) -> Result<(Vec<Reply>, Option<Commit>), C::Error> {
        let mut replies = Vec::with_capacity(requests.len());
        let mut commit = None;
        let mut limit = ReplyLimit::new(caller.replies_bytes_max());

        if let Some(moment) = caller.session().as_of {
            while let Some(rest) = unanswered(requests, &replies)
                && !limit.is_exceeded(&replies)
            {
                replies.extend(self.read_past(moment, caller.session().rules.as_ref(), rest).await);
            }
            return Ok((replies, None));
        }

        let mut interruption = None;
        while replies.len() < requests.len() {
            // A request that may have had an effect must get its reply, even beyond the limit.
            let is_beyond_limit = limit.is_exceeded(&replies);
            if is_beyond_limit && !caller.session().has_begun_requests() {
                break;
            }

            let before = replies.len();
            // After an interruption, the next request is one that may still run, but those behind it may not be.
            let end = if interruption.is_some() { before + 1 } else { requests.len() };

            self.run_standalone(caller, &requests[..end], &mut replies, &mut commit, &mut limit).await?;
            if replies.len() == before {
                // The next request cannot run in standalone mode, so it goes to the leaders of its keys.
                let batch = limit.next_batch(caller.session(), &requests[before..end]);
                replies.extend(caller.forward(self, batch).await?);
            }
            if is_beyond_limit {
                // Reads have no effect, so their replies can be replaced with an error.
                discard_reads(requests, &mut replies, before);
            }

            match &interruption {
                Some(interruption) => refuse_next(interruption, requests, &mut replies),
                None => {
                    interruption =
                        self.refuse_after_interruption(caller.session(), requests, &mut replies, before);
                }
            }
        }
        Ok((replies, commit))
    }

    /// Executes `requests` atomically, wherever their keys are, unless a watched key has changed. The
    /// transaction consumes the session's idempotency key, even if it is refused. If it fails without an effect, it is
    /// repeated when a new copy has replaced one of its namespaces, or their role as a primary or standby is changing.
    pub async fn run_transaction<C: Caller>(
        &self,
        caller: &mut C,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> Result<Transaction, C::Error> {
        // A large transaction would hold up a network thread.
        if requests.len() >= offload::COMMANDS_MIN {
            offload::begin().await;
        }

        if let Some(moment) = caller.session().as_of {
            let outcome = self.transact_past(moment, caller.session().rules.as_ref(), requests).await;
            return Ok(Transaction { outcome, commit: None });
        }

        // Each further pass needs another replacement, or a pause.
        let mut map_wait = MapWait::default();
        loop {
            // The attempt consumes the idempotency key, so it is saved for a repetition.
            let request_id = caller.session().request_id.clone();
            let requests = self.in_copies(caller.session(), requests);
            let done = self.try_transaction(caller, &requests, watched).await?;

            let TransactionOutcome::Error(error) = &done.outcome else { return Ok(done) };
            if !caller.session().follows_copies {
                return Ok(done);
            }

            let is_changing = requests.iter().all(|request| self.is_role_changing(request, error));
            let may_repeat = self.is_replaced_after(&requests, watched, error).await
                || is_changing && !requests.is_empty() && map_wait.pause().await;
            if !may_repeat {
                return Ok(done);
            }
            caller.session().rewind(request_id, &[]);
        }
    }

    /// Makes one attempt at a transaction: in standalone mode if possible, and otherwise through the leaders. A watched
    /// key whose namespace has been replaced counts as changed. Consumes the session's idempotency key.
    async fn try_transaction<C: Caller>(
        &self,
        caller: &mut C,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> Result<Transaction, C::Error> {
        if watched.keys.iter().any(|(namespace, ..)| self.current(*namespace) != *namespace) {
            caller.session().request_id = None;
            return Ok(Transaction { outcome: TransactionOutcome::Changed, commit: None });
        }

        let done = match drive(caller, |session| self.transaction(session, requests, watched)).await? {
            Some(done) => done,
            None => {
                let outcome = self.serve_transaction(caller.session(), requests, watched).await;
                Transaction { outcome, commit: None }
            }
        };

        caller.session().request_id = None;
        Ok(done)
    }

    /// Adds `keys` to `watched` with their current state. The inner result is the reply to `WATCH`. The keys are
    /// watched in standalone mode if possible, and otherwise at their leaders. If that fails because a new copy has
    /// replaced the namespace, it is repeated in that copy.
    pub async fn run_watch<C: Caller>(
        &self,
        caller: &mut C,
        mut namespace: NamespaceId,
        keys: &[&[u8]],
        watched: &mut Watched,
    ) -> Result<Result<(), ErrorReply>, C::Error> {
        loop {
            let done = match drive(caller, |session| self.watch(session, namespace, keys, watched)).await? {
                Some(done) => done.map_err(|error| error.error_reply()),
                None => self.serve_watch(namespace, keys, watched).await,
            };

            let Err(error) = &done else { return Ok(done) };
            match self.copy_after(namespace, error).await {
                Some(copy) if caller.session().follows_copies => namespace = copy,
                _ => return Ok(done),
            }
        }
    }

    /// Executes the requests that have no reply yet, up to an interruption or the first that must be forwarded, or
    /// until the replies exceed `limit`. Merges the commits that their replies depend on into `commit`.
    pub(super) async fn run_standalone<C: Caller>(
        &self,
        caller: &mut C,
        requests: &[Request<'_>],
        replies: &mut Vec<Reply>,
        commit: &mut Option<Commit>,
        limit: &mut ReplyLimit,
    ) -> Result<(), C::Error> {
        let attempt = |session: &mut Session| {
            while let Some(rest) = unanswered(requests, replies) {
                let progress = self.execute(session, rest, replies);
                *commit = match (commit.take(), progress.commit) {
                    (Some(earlier), Some(next)) => Some(Commit::later(earlier, next)),
                    (earlier, next) => earlier.or(next),
                };

                if progress.is_interrupted {
                    break;
                }
                if progress.executed > 0 && limit.is_exceeded(replies) && !session.has_begun_requests() {
                    break;
                }
                if progress.elsewhere {
                    return Step::Elsewhere;
                }
                if let Some(prefetch) = progress.blocked {
                    return Step::Blocked(prefetch);
                }
            }
            Step::Done(())
        };

        drive(caller, attempt).await.map(drop)
    }
}

/// Repeats `attempt`, reading from the disk in between, until the data that it needs is in memory. Returns
/// `None` if the request must be forwarded instead.
pub(super) async fn drive<C: Caller, T>(
    caller: &mut C,
    mut attempt: impl FnMut(&mut Session) -> Step<T>,
) -> Result<Option<T>, C::Error> {
    loop {
        let prefetch = match attempt(caller.session()) {
            Step::Done(done) => return Ok(Some(done)),
            Step::Elsewhere => return Ok(None),
            Step::Blocked(prefetch) => prefetch,
        };

        let fetched = caller.fetch(prefetch).await?;
        caller.session().resume(fetched);
    }
}

/// Like [`drive`], for a transaction that the router runs on this node. Waits until the outcome may be sent.
pub(super) async fn drive_to_commit(
    session: &mut Session,
    attempt: impl FnMut(&mut Session) -> Step<Transaction>,
) -> Option<TransactionOutcome> {
    let durable = match drive(session, attempt).await.transpose()? {
        Ok(done) => done.durable().await,
        Err(error) => Err(error),
    };
    Some(durable.unwrap_or_else(|error| TransactionOutcome::Error(error.error_reply())))
}

/// Returns the requests that have no reply yet, if there are any.
fn unanswered<'r, 'a>(requests: &'r [Request<'a>], replies: &[Reply]) -> Option<&'r [Request<'a>]> {
    requests.get(replies.len()..).filter(|rest| !rest.is_empty())
}

/// A session by itself is the caller for work that has no memory account.
impl Caller for Session {
    type Error = Error;

    fn session(&mut self) -> &mut Session {
        self
    }

    /// Runs a disk read, or other blocking work, on a blocking thread, and records the time as a wait for reads.
    async fn fetch(&mut self, mut prefetch: Prefetch) -> Result<Fetched, Error> {
        let begun = now();
        // If this future is dropped, this guard stops a long command that runs for it.
        let _interest = prefetch.interest();
        prefetch.wait_for_turn().await;

        let fetched = spawn_blocking(move || prefetch.run()).await;
        self.waits.read(begun);
        fetched.map_err(|error| Error::Storage(error.to_string()))
    }
}
