//! `MOVE` and `COPY … DB`: copy a value from one database to another.
//!
//! The value is read first, then written by a transaction that fails if one of the keys has changed
//! since.

use super::Session;
use crate::memory::{Account, Reservation};
use crate::reading;
use crate::shared::Shared;
use kvorum_model::{Args, ErrorReply, Reply, resolve};
use kvorum_node::{NamespaceId, Outcome, Prefetch, Request, Served, Watched};
use std::sync::Arc;

/// Attempts while other clients change the keys.
const ATTEMPTS_MAX: usize = 16;

/// A key in a database.
type Place<'k> = (NamespaceId, &'k [u8]);

/// `MOVE key db`.
pub(super) async fn move_key(session: &Session, args: Args<'_>) -> Result<Reply, ErrorReply> {
    let key = args.at(1);
    let to = session.find_namespace(args.at(2))?;
    Transfer::new(session)
        .run((session.namespace, key), (to, key), TransferMode { moves: true, replaces: false })
        .await
}

/// `COPY source destination DB db [REPLACE]`.
pub(super) async fn copy_key(session: &Session, args: Args<'_>) -> Result<Reply, ErrorReply> {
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
    Transfer::new(session).run((session.namespace, args.at(1)), (to, args.at(2)), mode).await
}

/// The options that distinguish `MOVE`, `COPY` and `COPY … REPLACE`.
#[derive(Clone, Copy)]
struct TransferMode {
    /// Whether the source is deleted.
    moves: bool,
    /// Whether an existing target is replaced.
    replaces: bool,
}

/// The state of a transfer.
struct Transfer<'s> {
    shared: &'s Shared,
    node: kvorum_node::Session,
    account: Arc<Account>,
    /// Memory of the value that was read.
    read: Option<Reservation>,
}

impl Transfer<'_> {
    fn new(session: &Session) -> Transfer<'_> {
        let mut node = kvorum_node::Session::new();
        node.consistency = session.node.consistency;
        let account = session.shared.memory.account(session.client.address());
        Transfer { shared: &session.shared, node, account, read: None }
    }

    async fn run(mut self, from: Place<'_>, to: Place<'_>, mode: TransferMode) -> Result<Reply, ErrorReply> {
        if from == to {
            return Err(ErrorReply::new("ERR source and destination objects are the same"));
        }
        for _ in 0..ATTEMPTS_MAX {
            let mut watched = Watched::new();
            for (namespace, key) in [from, to] {
                self.watch(namespace, key, &mut watched).await?;
            }
            let commands: [(_, &[&[u8]]); 3] = [
                (from.0, &[b"DUMP", from.1]),
                (from.0, &[b"PEXPIRETIME", from.1]),
                (to.0, &[b"EXISTS", to.1]),
            ];
            let Some(replies) = self.transaction(&commands, &watched).await? else { continue };
            if let Some(Reply::Error(error)) = replies.first() {
                // `DUMP` fails for some values, such as streams.
                return Err(error.clone());
            }
            let [Reply::Bulk(payload), Reply::Integer(expires_at), Reply::Integer(taken)] = &replies[..]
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
            let commands = [(to.0, restore), (from.0, delete)];
            let commands = commands.get(..if mode.moves { 2 } else { 1 }).unwrap_or_default();
            let Some(replies) = self.transaction(commands, &watched).await? else { continue };
            return match replies.into_iter().next() {
                Some(Reply::Error(error)) => Err(error),
                _ => Ok(Reply::Integer(1)),
            };
        }
        Err(ErrorReply::new("BUSY the keys change faster than they can be read: nothing was changed"))
    }

    async fn watch(
        &mut self,
        namespace: NamespaceId,
        key: &[u8],
        watched: &mut Watched,
    ) -> Result<(), ErrorReply> {
        let node = &self.shared.node;
        if node.is_clustered() {
            return node.serve_watch(namespace, &[key], watched).await;
        }
        loop {
            let watching = node.watch(&mut self.node, namespace, &[key], watched);
            match watching.map_err(|error| error.error_reply())? {
                None => return Ok(()),
                Some(prefetch) => self.fetch(prefetch).await?,
            }
        }
    }

    /// Runs a transaction and waits until it is durable. `None`: one of the keys has changed.
    async fn transaction(
        &mut self,
        commands: &[(NamespaceId, &[&[u8]])],
        watched: &Watched,
    ) -> Result<Option<Vec<Reply>>, ErrorReply> {
        let mut requests = Vec::with_capacity(commands.len());
        for (namespace, words) in commands {
            let args = Args::new(words);
            requests.push(Request { namespace: *namespace, spec: resolve(args)?, args });
        }
        let node = &self.shared.node;
        loop {
            let done = node.transaction(&mut self.node, &requests, watched);
            let replies = match done.outcome {
                Outcome::Done(replies) => Some(replies),
                Outcome::Changed => None,
                Outcome::Blocked(prefetch) => {
                    self.fetch(prefetch).await?;
                    continue;
                }
                Outcome::Refused(error) => return Err(error.error_reply()),
                Outcome::Elsewhere => break,
            };
            if let Some(commit) = done.commit {
                commit.durable().await.map_err(|error| error.error_reply())?;
            }
            return Ok(replies.map(|replies| self.publish(replies)));
        }
        match node.serve_transaction(&mut self.node, &requests, watched).await {
            Served::Done(replies) => Ok(Some(self.publish(replies))),
            Served::Changed => Ok(None),
            Served::Error(error) if error.code() == "CROSSSLOT" => Err(ErrorReply::new(
                "CROSSSLOT databases of a cluster have leaders of their own: only a node alone can change two of them as one",
            )),
            Served::Error(error) => Err(error),
        }
    }

    /// Publishes the messages of the replies, among them the invalidations for client-side caches.
    fn publish(&self, mut replies: Vec<Reply>) -> Vec<Reply> {
        let mut messages = Vec::new();
        replies.iter_mut().for_each(|reply| reply.take_messages(&mut messages));
        messages.into_iter().for_each(|message| self.shared.publish(message, None));
        replies
    }

    async fn fetch(&mut self, prefetch: Prefetch) -> Result<(), ErrorReply> {
        let read = reading::read(prefetch, &self.shared.memory, &self.account, 0).await;
        let (fetched, reservation) = read.map_err(|error| ErrorReply::new(format!("ERR {error}")))?;
        self.read = Some(reservation);
        self.node.resume(fetched);
        Ok(())
    }
}
