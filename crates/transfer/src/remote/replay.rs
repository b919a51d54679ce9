//! Executes a sequence of commands exactly once.
//!
//! Each batch is one transaction, which also watches and sets a key with the position in the source. After a
//! lost reply or a crash, that key shows whether the batch was executed, and a late duplicate is aborted.

use super::bookmark::Bookmark;
use super::client::Client;
use super::connection::{Connection, Endpoint, refusable};
use super::loader::Outcome;
use crate::data::batch::Batch;
use crate::data::record::{Namespace, Words};
use crate::data::translate::{may_flush, runs_outside_transactions, shown_command};
use crate::error::{Error, Result, fail, printable};
use crate::reply::Reply;
use std::collections::BTreeSet;

/// The limits of a batch, which keep it well below those of a transaction.
const BATCH_WORDS: usize = 4000;
const BATCH_BYTES: usize = 512 << 10;

/// A position in the source, with the namespace that is selected there.
#[derive(Clone, PartialEq)]
pub(crate) struct Position {
    pub(crate) offset: u64,
    pub(crate) namespace: Namespace,
}

impl Position {
    fn of_reply(reply: &Reply) -> Option<Position> {
        let text = reply.text();
        let (offset, name) = text.split_once(' ')?;
        Some(Position { offset: offset.parse().ok()?, namespace: name.into() })
    }
}

/// Returns the offset that the position key stores, or 0 if it is missing.
pub(crate) fn stored_offset(client: &mut Client, namespace: &str, key: &str) -> Result<u64> {
    let reply = client.call(namespace, &[b"GET", key.as_bytes()])?;
    Ok(Position::of_reply(&reply).map_or(0, |position| position.offset))
}

/// A command, with the position after it.
struct Step {
    after: Position,
    words: Words,
}

impl Step {
    fn describe(&self) -> String {
        format!("command \"{}\" in namespace {}", shown_command(&self.words), self.after.namespace)
    }
}

/// The key that stores the position.
struct Marker {
    namespace: Namespace,
    key: String,
}

impl Marker {
    /// Watches the key for the next transaction, and returns the position that it stores.
    fn watch(&self, connection: &mut Connection) -> Result<Option<Position>> {
        let mut batch = Batch::of(&[b"WATCH", self.key.as_bytes()]);
        batch.push(&[b"GET", self.key.as_bytes()]);
        Ok(Position::of_reply(&connection.pipeline(&batch)?[1]))
    }

    fn push_set(&self, batch: &mut Batch, position: &Position) {
        batch.push(&[
            b"SET",
            self.key.as_bytes(),
            format!("{} {}", position.offset, position.namespace).as_bytes(),
        ]);
    }

    /// Completes a transaction, which ends in the marker's namespace.
    fn push_set_and_exec(&self, batch: &mut Batch, position: &Position) {
        self.push_set(batch, position);
        batch.push(&[b"EXEC"]);
    }
}

/// Sends a whole transaction, whose first command writes the position key, and returns the replies within that of `EXEC`.
/// Fails if that first write was refused, or transiently if the transaction was aborted.
fn execute(connection: &mut Connection, transaction: &Batch) -> Result<Vec<Reply>> {
    match connection.pipeline(transaction)?.pop() {
        Some(Reply::Array(replies)) => match replies.first() {
            Some(Reply::Error(text)) => Err(Error::of_reply(text)),
            _ => Ok(replies),
        },
        _ => Err(Error::Transient("the position key was changed by another connection".to_owned())),
    }
}

pub(crate) struct Replayer {
    client: Client,
    marker: Marker,
    /// The position that the target stores.
    pub(crate) committed: Position,
    /// The namespaces that `FLUSHALL` empties. The target's others do not belong to the source.
    pub(crate) namespaces: BTreeSet<String>,
    /// The transfer's bookmark, which must survive the flushes of the source.
    pub(crate) bookmark: Bookmark,
    pub(crate) outcome: Outcome,
    /// The namespace that receives all commands, in place of those that the source has selected.
    pub(crate) into: Option<Namespace>,
    /// If this is set, it receives the first command that is not known to have succeeded and all later ones, each with
    /// its database and whether it has succeeded.
    pub(crate) since_failure: Option<Vec<(Namespace, Words, bool)>>,
    pending: Vec<Step>,
    words: usize,
    bytes: usize,
}

impl Replayer {
    /// Opens a replayer that continues at the position that the target stores in `key` of `namespace`, or at 0 if the
    /// key is missing. Fails if that is below `offset_min`, which an earlier run is known to have reached.
    pub(crate) fn open(endpoint: &Endpoint, namespace: &str, key: &str, offset_min: u64) -> Result<Replayer> {
        let mut client = Client::connect(endpoint)?;
        let marker = Marker { namespace: namespace.into(), key: key.to_owned() };

        let committed = client.retry(namespace, |connection| {
            let position = marker.watch(connection)?.unwrap_or(Position { offset: 0, namespace: "0".into() });
            if position.offset < offset_min {
                fail!("the target has lost writes of the interrupted run (see its key {key}): empty it, and start again");
            }

            // Writing the key aborts any transaction of a killed process that is still in flight.
            let mut batch = Batch::of(&[b"MULTI"]);
            marker.push_set_and_exec(&mut batch, &position);
            execute(connection, &batch).map(|_| position)
        })?;

        Ok(Replayer {
            client,
            marker,
            committed,
            namespaces: BTreeSet::new(),
            bookmark: Bookmark::default(),
            outcome: Outcome::default(),
            into: None,
            since_failure: None,
            pending: Vec::new(),
            words: 0,
            bytes: 0,
        })
    }

    /// Queues a command. Its result is in `outcome` after [`Replayer::flush`] at the latest.
    pub(crate) fn push(&mut self, words: Words, after: Position) -> Result<()> {
        if runs_outside_transactions(&words) {
            return self.run_outside(Step { after, words });
        }

        self.words += words.len();
        self.bytes += words.iter().map(Vec::len).sum::<usize>();
        self.pending.push(Step { after, words });
        if self.words >= BATCH_WORDS || self.bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    pub(crate) fn flush(&mut self) -> Result<()> {
        self.words = 0;
        self.bytes = 0;
        let steps = std::mem::take(&mut self.pending);
        self.commit_or_split(&steps)
    }

    /// Stores a position up to which all commands have been queued or left out.
    pub(crate) fn skip_to(&mut self, position: &Position) -> Result<()> {
        self.flush()?;
        if *position == self.committed { Ok(()) } else { self.commit(&[], position) }
    }

    /// If the caller collects failures, records a step that is not known to have succeeded, and all steps after such a
    /// one, because they may have used its result.
    fn track_failure(&mut self, step: &Step, has_succeeded: bool) {
        if let Some(steps) = &mut self.since_failure
            && (!has_succeeded || !steps.is_empty())
        {
            steps.push((step.after.namespace.clone(), step.words.clone(), has_succeeded));
        }
    }

    /// Executes a command that cannot be part of a transaction, after all queued ones, and then stores the position. It
    /// may be repeated after a failure, so `FUNCTION LOAD` and `FUNCTION RESTORE` get `REPLACE`.
    fn run_outside(&mut self, mut step: Step) -> Result<()> {
        self.flush()?;
        if step.words[0] == b"FUNCTION" && step.words.len() == 3 {
            match step.words[1].to_ascii_uppercase().as_slice() {
                b"LOAD" => step.words.insert(2, b"REPLACE".into()),
                b"RESTORE" => step.words.push(b"REPLACE".into()),
                _ => {}
            }
        }

        let words: Vec<&[u8]> = step.words.iter().map(Vec::as_slice).collect();
        let result = match refusable(self.client.call(&step.after.namespace, &words))? {
            // An earlier attempt has deleted the library.
            Err(why) if why == "ERR Library not found" => Ok(()),
            other => other.map(drop),
        };

        self.outcome.add(result, || step.describe());
        self.commit(&[], &step.after)
    }

    /// Executes `steps` in one transaction. A refused one is halved until it fits the server's limits, or one command
    /// is found to be the cause, which is recorded as rejected.
    fn commit_or_split(&mut self, steps: &[Step]) -> Result<()> {
        let Some(last) = steps.last() else { return Ok(()) };
        let Err(why) = refusable(self.commit(steps, &last.after))? else { return Ok(()) };
        if steps.len() == 1 {
            let has_succeeded = false;
            self.track_failure(last, has_succeeded);
            self.outcome.add(Err(why), || last.describe());
            return Ok(());
        }

        let (first, second) = steps.split_at(steps.len() / 2);
        self.commit_or_split(first)?;
        self.commit_or_split(second)
    }

    /// Executes `steps` and stores the position `after` in one transaction, exactly once, and records the result of each
    /// step. If an attempt whose reply was lost has already stored `after`, nothing is executed, and the results are
    /// unknown.
    fn commit(&mut self, steps: &[Step], after: &Position) -> Result<()> {
        let (transaction, indices) = self.transaction(steps, after);
        let replies = self.client.retry(&self.marker.namespace, |connection| {
            match self.marker.watch(connection)? {
                Some(stored) if stored == self.committed => execute(connection, &transaction),
                Some(stored) if stored == *after => connection.call(&[b"UNWATCH"]).map(|_| Vec::new()),
                _ => fail!(
                    "the key {} has changed: another client has written it, or the target has lost writes",
                    self.marker.key
                ),
            }
        })?;

        self.committed = after.clone();
        for (step, index) in steps.iter().zip(indices) {
            let result = match replies.get(index) {
                Some(Reply::Error(text)) => Err(printable(text)),
                _ => Ok(()),
            };
            // There are no replies if an earlier attempt has executed the steps.
            let is_known_success = result.is_ok() && !replies.is_empty();
            self.track_failure(step, is_known_success);
            self.outcome.add(result, || step.describe());
        }
        Ok(())
    }

    /// Returns the transaction that executes `steps` and stores the position `after`, and the index of each step's reply
    /// in that of `EXEC`. `FLUSHALL` empties only the source's namespaces, and the bookmark is written again wherever it
    /// may have been flushed.
    fn transaction(&self, steps: &[Step], after: &Position) -> (Batch, Vec<usize>) {
        let mut batch = Batch::of(&[b"MULTI"]);
        let mut indices = Vec::new();
        let mut selected = self.marker.namespace.clone();
        let mut select = |batch: &mut Batch, namespace: &str| {
            if *selected != *namespace {
                batch.push(&[b"SELECT", namespace.as_bytes()]);
                selected = namespace.into();
            }
        };

        // The position is written both first and last. In a full namespace the last write can be refused alone, whereas a
        // refusal of the first takes all later ones with it. The last one restores the key if a step has flushed it.
        self.marker.push_set(&mut batch, after);
        let mut flushed = BTreeSet::new();
        for step in steps {
            let namespace = self.into.as_ref().unwrap_or(&step.after.namespace);
            if may_flush(&step.words) {
                flushed.insert(&**namespace);
            }
            if step.words[0] == b"FLUSHALL" {
                flushed.extend(self.namespaces.iter().map(String::as_str));
                // The target checks the options, which are the same for both commands.
                let mut flush = step.words.clone();
                flush[0] = b"FLUSHDB".to_vec();
                for namespace in &self.namespaces {
                    select(&mut batch, namespace);
                    batch.push_words(&flush);
                }
            } else {
                select(&mut batch, namespace);
                batch.push_words(&step.words);
            }
            // This is the index of the last command, not counting `MULTI`.
            indices.push(batch.len().saturating_sub(2));
        }

        for namespace in flushed.into_iter().filter(|name| self.bookmark.namespaces.contains(*name)) {
            select(&mut batch, namespace);
            self.bookmark.push_set(&mut batch);
        }

        select(&mut batch, &self.marker.namespace);
        self.marker.push_set_and_exec(&mut batch, after);
        (batch, indices)
    }
}
