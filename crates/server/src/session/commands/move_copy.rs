//! `MOVE` and `COPY … DB`: copy a value from one database to another.
//!
//! The value is read first, then written by a transaction that fails if one of the keys has changed
//! since.

use crate::base::key_event::KeyEvent;
use crate::execute::caller::{Execution, lost_invalidations};
use crate::session::Session;
use crate::shared::Shared;
use bytes::Bytes;
use kvorum_model::{Args, Audience, ErrorReply, Publication, Reply, resolve};
use kvorum_node::{NamespaceId, Request, TransactionOutcome, Watched};
use std::io;

/// The maximum number of attempts at `MOVE` or `COPY` while other clients keep changing the source or the
/// target.
const ATTEMPTS_MAX: usize = 16;

/// A key in a database.
type DatabaseKey<'k> = (NamespaceId, &'k [u8]);

/// `MOVE key db`.
pub(crate) async fn move_key(session: &mut Session, args: Args<'_>) -> Result<Reply, ErrorReply> {
    let key = args.at(1);
    let to = session.find_namespace(args.at(2))?;
    let id = session.node.request_id.take();
    Transfer::new(session, id, args)
        .run((session.namespace, key), (to, key), TransferMode { moves: true, replaces: false })
        .await
}

/// `COPY source destination DB db [REPLACE]`.
pub(crate) async fn copy_key(session: &mut Session, args: Args<'_>) -> Result<Reply, ErrorReply> {
    let (mut to, mut replaces, mut words) = (session.namespace, false, args.from(3).iter());
    while let Some(word) = words.next() {
        if word.eq_ignore_ascii_case(b"REPLACE") {
            replaces = true;
        } else if let Some(database) = words.next().filter(|_| word.eq_ignore_ascii_case(b"DB")) {
            to = session.find_namespace(database)?;
        } else {
            return Err(ErrorReply::syntax());
        }
    }
    let mode = TransferMode { moves: false, replaces };
    let id = session.node.request_id.take();
    Transfer::new(session, id, args).run((session.namespace, args.at(1)), (to, args.at(2)), mode).await
}

/// The options that distinguish `MOVE`, `COPY` and `COPY … REPLACE`.
#[derive(Clone, Copy)]
struct TransferMode {
    /// Whether the source is deleted.
    moves: bool,
    /// Whether an existing target is replaced.
    replaces: bool,
}

/// The state of a `MOVE` or `COPY` between databases while it is executed.
struct Transfer<'s> {
    /// The client's idempotency key.
    request_id: Option<Bytes>,
    /// The argument of the `ECHO` that begins each transaction.
    description: Vec<u8>,
    shared: &'s Shared,
    execution: Execution<'s, kvorum_node::Session>,
}

impl Transfer<'_> {
    fn new<'s>(session: &'s Session, request_id: Option<Bytes>, args: Args<'_>) -> Transfer<'s> {
        let words = format!("{} {:?}", args.name().to_ascii_lowercase().escape_ascii(), args.from(1));
        let description = [kvorum_node::COMPOSITE_PREFIX, words.as_bytes()].concat();
        let mut node = kvorum_node::Session::new();
        node.consistency = session.node.consistency;
        let account = session.shared.memory.account(session.client.address());
        Transfer {
            request_id,
            description,
            shared: &session.shared,
            execution: Execution::new(&session.shared, node, &account),
        }
    }

    async fn run(
        mut self,
        from: DatabaseKey<'_>,
        to: DatabaseKey<'_>,
        mode: TransferMode,
    ) -> Result<Reply, ErrorReply> {
        if from == to {
            return Err(ErrorReply::new("ERR source and destination objects are the same"));
        }
        for _ in 0..ATTEMPTS_MAX {
            let mut watched = Watched::new();
            for (namespace, key) in [from, to] {
                let keys = [key];
                let watching =
                    self.shared.node.run_watch(&mut self.execution, namespace, &keys, &mut watched);
                watching.await.map_err(read_failed)??;
            }
            // A retry gets the stored replies of the writing transaction here. Both transactions therefore have
            // the same length and the same first key, whose shard stores those replies.
            let commands: [(_, &[&[u8]]); 3] = [
                (to.0, &[b"EXISTS", to.1]),
                (from.0, &[b"DUMP", from.1]),
                (from.0, &[b"PEXPIRETIME", from.1]),
            ];
            let Some(replies) = self.transaction(&commands, &watched).await? else { continue };
            if replies.first() == Some(&Reply::Ok) {
                return Ok(Reply::Integer(1));
            }
            let [Reply::Integer(taken), Reply::Bulk(payload), Reply::Integer(expires_at)] = &replies[..]
            else {
                // The source does not exist.
                return Ok(Reply::Integer(0));
            };
            if *taken > 0 && !mode.replaces {
                return Ok(Reply::Integer(0));
            }
            let expires_at = (*expires_at).max(0).to_string();
            let restore: &[&[u8]] =
                &[b"RESTORE", to.1, expires_at.as_bytes(), payload, b"ABSTTL", b"REPLACE"];
            let delete: &[&[u8]] = &[b"DEL", from.1];
            let nothing: &[&[u8]] = &[b"ECHO", b""];
            let commands =
                [(to.0, restore), (from.0, if mode.moves { delete } else { nothing }), (from.0, nothing)];
            if self.transaction(&commands, &watched).await?.is_none() {
                continue;
            }
            if mode.moves {
                self.notify("move_from", from);
            }
            self.notify(if mode.moves { "move_to" } else { "copy_to" }, to);
            return Ok(Reply::Integer(1));
        }
        Err(ErrorReply::new("BUSY the keys change faster than they can be read: nothing was changed"))
    }

    fn notify(&self, event: &'static str, (namespace, key): DatabaseKey<'_>) {
        for message in self.shared.node.pubsub().generic_event(namespace, event, key) {
            self.shared.publish(message, None);
        }
    }

    /// Runs a transaction and waits until it is durable. Returns `None` if one of the `watched` keys has
    /// changed.
    async fn transaction(
        &mut self,
        commands: &[(NamespaceId, &[&[u8]])],
        watched: &Watched,
    ) -> Result<Option<Vec<Reply>>, ErrorReply> {
        let mut requests = Vec::with_capacity(commands.len());
        let echo: &[&[u8]] = &[b"ECHO", &self.description];
        self.execution.session.request_id = self.request_id.clone();
        for (namespace, words) in
            commands.first().map(|(namespace, _)| (*namespace, echo)).iter().chain(commands)
        {
            let args = Args::new(words);
            requests.push(Request { namespace: *namespace, spec: resolve(args)?, args });
        }
        let done = self.shared.node.run_transaction(&mut self.execution, &requests, watched).await;
        match done.map_err(read_failed)?.durable().await.map_err(|error| error.error_reply())? {
            TransactionOutcome::Done(mut replies) => {
                if let Some(error) = replies.iter().find_map(Reply::error) {
                    return Err(error.clone());
                }
                let mut messages = Vec::new();
                replies.iter_mut().for_each(|reply| reply.take_messages(&mut messages));
                messages.retain(|message| !is_internal_event(message));
                messages.extend(lost_invalidations(self.shared, &mut self.execution.session));
                messages.into_iter().for_each(|message| self.shared.publish(message, None));
                Ok(Some(replies.split_off(1)))
            }
            TransactionOutcome::Changed => Ok(None),
            TransactionOutcome::Error(error) => Err(error),
        }
    }
}

/// Whether a message is a keyspace notification about one of the commands that implement the transfer.
fn is_internal_event(message: &Publication) -> bool {
    let event = KeyEvent::parse(&message.channel, &message.message);
    message.audience == Audience::Channel
        && event.is_some_and(|event| matches!(event.name, b"restore" | b"del" | b"keymiss"))
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn read_failed(error: io::Error) -> ErrorReply {
    ErrorReply::new(format!("ERR {error}"))
}
