//! `MOVE` and `COPY … DB`: copy a value from one database to another.

use crate::base::key_event::KeyEvent;
use crate::execute::caller::{Execution, lost_invalidations};
use crate::execute::imports::check_not_imported;
use crate::execute::retryable_errors::is_retryable;
use crate::session::Session;
use crate::shared::Shared;
use bytes::Bytes;
use kvorum_model::{Args, Audience, ErrorReply, Publication, Reply};
use kvorum_node::{NamespaceId, Request, TransactionMode, TransactionOutcome, Watched};
use std::io;

/// A key in a database.
type DatabaseKey<'k> = (NamespaceId, &'k [u8]);

/// `MOVE key db`.
pub(crate) async fn move_key(session: &mut Session, args: Args<'_>) -> Result<Reply, ErrorReply> {
    let id = session.node.request_id.take();
    let key = args.at(1);
    let to = session.find_namespace(args.at(2))?;

    let mode = TransferMode { moves: true, replaces: false };
    transfer(session, id, args, key, (to, key), mode).await
}

/// Executes `COPY source destination DB db [REPLACE]`, which copies a key of the selected database to the database
/// `db`.
pub(crate) async fn copy_key(session: &mut Session, args: Args<'_>) -> Result<Reply, ErrorReply> {
    // The idempotency key is used up even if the arguments are invalid, so that it cannot apply to a later write.
    let id = session.node.request_id.take();

    let mut to = session.namespace;
    let mut replaces = false;
    let mut words = args.from(3).iter();
    while let Some(word) = words.next() {
        if word.eq_ignore_ascii_case(b"REPLACE") {
            replaces = true;
        } else if word.eq_ignore_ascii_case(b"DB")
            && let Some(database) = words.next()
        {
            to = session.find_namespace(database)?;
        } else {
            return Err(ErrorReply::syntax());
        }
    }

    let mode = TransferMode { moves: false, replaces };
    transfer(session, id, args, args.at(1), (to, args.at(2)), mode).await
}

/// Copies or moves a key of the selected database, and records the write for the connection's `WAIT`.
async fn transfer(
    session: &mut Session,
    request_id: Option<Bytes>,
    args: Args<'_>,
    source_key: &[u8],
    to: DatabaseKey<'_>,
    mode: TransferMode,
) -> Result<Reply, ErrorReply> {
    if !session.is_import_source {
        check_not_imported(&session.shared.node, to.0)?;
    }

    let mut transfer = Transfer::new(session, request_id, args);
    let reply = transfer.run((session.namespace, source_key), to, mode).await;

    let written = std::mem::take(&mut transfer.execution.session.written);
    drop(transfer);
    session.node.written.include(&written);
    reply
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
    /// Prepares the `MOVE` or `COPY` in `args`. It runs in a node session of its own, with the consistency options of
    /// `session`.
    fn new<'s>(session: &'s Session, request_id: Option<Bytes>, args: Args<'_>) -> Transfer<'s> {
        // The description identifies the command to a retry with the same idempotency key.
        let words = format!("{} {:?}", args.name().to_ascii_lowercase().escape_ascii(), args.from(1));
        let description = [kvorum_node::COMPOSITE_PREFIX, words.as_bytes()].concat();

        let mut node = kvorum_node::Session::new();
        node.consistency = session.node.consistency;
        // Clients know a namespace by its name, so the command continues in a copy that replaces it meanwhile.
        node.follows_copies = true;

        Transfer {
            request_id,
            description,
            shared: &session.shared,
            execution: Execution::new(&session.shared, node, session.client.account()),
        }
    }

    /// Copies or moves a value with its expiry time in one transaction. Replies 1 if it did, and 0 if the source is
    /// missing, or if the target exists and may not be replaced.
    async fn run(
        &mut self,
        from: DatabaseKey<'_>,
        to: DatabaseKey<'_>,
        mode: TransferMode,
    ) -> Result<Reply, ErrorReply> {
        if from == to {
            return Err(ErrorReply::new("ERR source and destination objects are the same"));
        }

        let (source_database, source_key) = from;
        let (target_database, target_key) = to;
        let delete: &[&[u8]] = &[b"DEL", source_key];
        let nothing: &[&[u8]] = &[b"ECHO", b""];
        let option: &[&[u8]] = if mode.replaces { &[b"REPLACE"] } else { &[] };
        if source_database == target_database {
            let replies = self
                .transaction(&[(target_database, &[&[b"COPY", source_key, target_key], option].concat())])
                .await?;
            // A retry can find an idempotency record of release 0.3.0, whose reply is `OK` instead of 1.
            let is_copied = matches!(replies.first(), Some(Reply::Integer(1) | Reply::Ok));
            return Ok(Reply::Integer(i64::from(is_copied)));
        }

        // The node holds the value in memory several times, so only a limited size is copied at once.
        let shared = self.shared;
        let _turn = shared.memory.turn_to_copy(self.size_of(from).await?).await;

        // In this mode the node fills in the expiry time and the value of `RESTORE` from the preceding replies.
        self.execution.session.transaction_mode = TransactionMode::Transfer;
        let restore = [&[b"RESTORE", target_key, b"0", b"", b"ABSTTL"], option].concat();
        let commands: [(_, &[&[u8]]); 5] = [
            (target_database, &[b"EXISTS", target_key]),
            (source_database, &[b"DUMP", source_key]),
            (source_database, &[b"PEXPIRETIME", source_key]),
            (target_database, &restore),
            (source_database, if mode.moves { delete } else { nothing }),
        ];

        // The node replaces the reply to `EXISTS` with `OK` if it has run `RESTORE`.
        if self.transaction(&commands).await?.first() != Some(&Reply::Ok) {
            return Ok(Reply::Integer(0));
        }

        // The keyspace events of the internal commands were dropped, so publish those of `MOVE` or `COPY` instead.
        if mode.moves {
            self.notify("move_from", from);
        }
        self.notify(if mode.moves { "move_to" } else { "copy_to" }, to);
        Ok(Reply::Integer(1))
    }

    /// Returns the approximate size of a value in bytes, or 0 if the key is missing. Of the command's errors, only
    /// those that allow a retry are returned.
    async fn size_of(&mut self, (namespace, key): DatabaseKey<'_>) -> Result<u64, ErrorReply> {
        let words = [&b"MEMORY"[..], b"USAGE", key];
        let request = [Request::resolve(namespace, &words)?];
        let (mut replies, _) =
            self.shared.node.run(&mut self.execution, &request).await.map_err(read_failed)?;
        match replies.pop() {
            Some(Reply::Integer(bytes)) => Ok(bytes.unsigned_abs()),
            Some(reply) if is_retryable(&reply) => reply.error().cloned().map_or(Ok(0), Err),
            // The transaction reports any other error.
            _ => Ok(0),
        }
    }

    fn notify(&self, event: &'static str, (namespace, key): DatabaseKey<'_>) {
        for message in self.shared.node.pubsub().generic_event(namespace, event, key) {
            self.shared.publish(message, None);
        }
    }

    /// Runs `commands` as a transaction under the client's idempotency key, waits until it is durable, and publishes
    /// its messages except the events of the internal commands. Returns a reply for each command, or the first error
    /// among them.
    async fn transaction(&mut self, commands: &[(NamespaceId, &[&[u8]])]) -> Result<Vec<Reply>, ErrorReply> {
        let mut requests = Vec::with_capacity(commands.len());
        // A leading `ECHO` makes the transaction all or nothing, and identifies it to a retry. Its reply is dropped.
        let echo: &[&[u8]] = &[b"ECHO", &self.description];
        self.execution.session.request_id = self.request_id.take();
        for (namespace, words) in
            commands.first().map(|(namespace, _)| (*namespace, echo)).iter().chain(commands)
        {
            requests.push(Request::resolve(*namespace, words)?);
        }

        let done = self.shared.node.run_transaction(&mut self.execution, &requests, &Watched::new()).await;
        match done.map_err(read_failed)?.durable().await.map_err(|error| error.error_reply())? {
            TransactionOutcome::Done(mut replies) => {
                if let Some(error) = replies.iter().find_map(Reply::error) {
                    return Err(error.clone());
                }

                let mut messages = Vec::new();
                for reply in &mut replies {
                    reply.take_messages(&mut messages);
                }
                messages.retain(|message| !is_internal_event(message));
                messages.extend(lost_invalidations(self.shared, &mut self.execution.session));
                for message in messages {
                    self.shared.publish(message, None);
                }
                Ok(replies.split_off(1))
            }
            // No key is watched.
            TransactionOutcome::Changed => Ok(Vec::new()),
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
