//! Compares a group of keys with their past states, and writes those that differ in one transaction.
//!
//! Each attempt first watches the keys, then reads their newest changes, and then their values. So a write of
//! another client is either seen, or aborts the transaction. A write of an earlier attempt or run is recognized
//! by its value, which equals the past state.

use super::feed::Feed;
use super::past::{PastKey, record_of};
use crate::data::batch::Batch;
use crate::data::digest::exact_digest;
use crate::data::rebuild::push_record;
use crate::data::record::{Namespace, Record, describe_key};
use crate::error::{Error, Result, fail};
use crate::moment::When;
use crate::remote::client::Client;
use crate::remote::connection::{Connection, Endpoint};
use crate::remote::fetch::Fetcher;
use crate::remote::history::resolve;
use crate::remote::load_large::{build, have_all_fields_expired, push_rename, temporary_key};
use crate::reply::Reply;

/// The number of aborted transactions in a row that no write explains, after which the rewind pauses.
const FRUITLESS_ATTEMPTS_MAX: u32 = 3;

/// The result of a rewind for one key, or in a dry run the result that it would have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyOutcome {
    /// The key has its past value again.
    Restored {
        /// Whether this has replaced a write from after the period.
        overwrote: bool,
    },
    /// The key was deleted, because it did not exist then or would have expired since.
    Deleted {
        /// Whether this has replaced a write from after the period.
        overwrote: bool,
    },
    /// The key differs from its past state, but stays because it was written after the period.
    Kept,
    /// The key already had its past state.
    Unchanged,
    /// The key stays gone, because its time to live has ended since.
    Expired,
}

/// A key that has no outcome yet.
struct Pending {
    past: PastKey,
    /// Whether the past value has not expired yet.
    is_alive: bool,
    is_written_later: bool,
    /// The outcome if a transaction whose reply was lost has committed.
    unconfirmed: Option<KeyOutcome>,
}

impl Pending {
    fn record_to_write(&self) -> Option<&Record> {
        self.past.record.as_ref().filter(|_| self.is_alive)
    }

    fn outcome_of_write(&self) -> KeyOutcome {
        let overwrote = self.is_written_later;
        if self.is_alive { KeyOutcome::Restored { overwrote } } else { KeyOutcome::Deleted { overwrote } }
    }
}

/// Leaves out the keys whose later writes are being overwritten, because a busy one could never be written.
fn watched_keys(pending: &[Pending]) -> Vec<&[u8]> {
    pending.iter().filter(|entry| !entry.is_written_later).map(|entry| entry.past.key.as_slice()).collect()
}

/// The value's digest and the expiry time of a key, or `None` if it does not exist.
type State = Option<(u64, Option<u64>)>;

fn state_of(record: Option<&Record>, time_ms: u64) -> Result<State> {
    let Some(record) = record else { return Ok(None) };
    Ok(exact_digest(record, time_ms)?.map(|digest| (digest, record.expires_at)))
}

/// A callback that receives the outcome of each key.
pub(super) type Report<'r> = &'r mut dyn FnMut(&[u8], KeyOutcome);

pub(super) struct Restorer {
    pub(super) feed: Feed,
    namespace: Namespace,
    overwrites: bool,
    value_bytes_max: usize,
    /// Reads do not use the connection that writes, because reopening it would end its `WATCH`.
    client: Client,
    present: Fetcher,
}

impl Restorer {
    pub(super) fn connect(
        endpoint: &Endpoint,
        namespace: &str,
        feed: Feed,
        overwrites: bool,
    ) -> Result<Restorer> {
        let (mut client, present) = (Client::connect(endpoint)?, Fetcher::connect(endpoint)?);
        let value_bytes_max = client.value_bytes_max()?;
        Ok(Restorer { feed, namespace: namespace.into(), overwrites, value_bytes_max, client, present })
    }

    /// Rewinds a group of keys. Without a `writer`, it only reports what would happen.
    pub(super) fn rewind(
        &mut self,
        group: Vec<PastKey>,
        writer: Option<&mut Client>,
        report: Report<'_>,
    ) -> Result<()> {
        let start = |past| Pending { past, is_alive: false, is_written_later: false, unconfirmed: None };
        let mut pending: Vec<_> = group.into_iter().map(start).collect();
        let Some(writer) = writer else {
            self.keep_keys_to_write(&mut pending, report)?;
            pending.iter().for_each(|entry| report(&entry.past.key, entry.outcome_of_write()));
            return Ok(());
        };
        let records = pending.iter().filter_map(|entry| entry.past.record.as_ref());
        let temporaries: Vec<_> = records.filter_map(|record| self.temporary_key(record)).collect();
        writer.retry(&self.namespace.clone(), |connection| {
            let mut fruitless = 0;
            while !pending.is_empty() {
                let watched = watched_keys(&pending).len();
                self.attempt(connection, &mut pending, report)?;
                // The write that aborts one attempt is seen by the next, which then watches fewer keys.
                fruitless = if watched_keys(&pending).len() < watched { 0 } else { fruitless + 1 };
                if fruitless == FRUITLESS_ATTEMPTS_MAX && !pending.is_empty() {
                    return Err(Error::Transient("other clients keep aborting the transaction".to_owned()));
                }
            }
            // An earlier attempt or run may have left a part of a key that is no longer written.
            temporaries.iter().try_for_each(|key| connection.call(&[b"DEL", key.as_bytes()]).map(drop))
        })
    }

    fn attempt(
        &mut self,
        connection: &mut Connection,
        pending: &mut Vec<Pending>,
        report: Report<'_>,
    ) -> Result<()> {
        let watched = watched_keys(pending);
        if !watched.is_empty() {
            connection.call(&[&[b"WATCH".as_slice()], watched.as_slice()].concat())?;
        }
        self.keep_keys_to_write(pending, report)?;
        if pending.is_empty() {
            return connection.call(&[b"UNWATCH"]).map(drop);
        }
        let writes = self.prepare_writes(connection, pending)?;
        match commit(connection, &writes, pending) {
            Ok(true) => pending.drain(..).for_each(|entry| report(&entry.past.key, entry.outcome_of_write())),
            Ok(false) => {}
            Err(error) => {
                pending.iter_mut().for_each(|entry| entry.unconfirmed = Some(entry.outcome_of_write()));
                return Err(error);
            }
        }
        Ok(())
    }

    /// Reports and removes the keys that need no write, or must not get one.
    fn keep_keys_to_write(&mut self, pending: &mut Vec<Pending>, report: Report<'_>) -> Result<()> {
        let keys: Vec<_> = pending.iter().map(|entry| entry.past.key.as_slice()).collect();
        let changes = self.feed.last_changes(&keys)?;
        let existing: Vec<_> = (0..keys.len()).filter(|index| !changes[*index].has_removed_key).collect();
        let (states, time_ms) =
            self.read_present(&existing.iter().map(|index| keys[*index]).collect::<Vec<_>>())?;
        let mut present = vec![None; keys.len()];
        existing.into_iter().zip(states).for_each(|(index, state)| present[index] = state);
        let past = pending.iter().map(|entry| state_of(entry.past.record.as_ref(), time_ms));
        let past = past.collect::<Result<Vec<_>>>()?;
        for (index, mut entry) in std::mem::take(pending).into_iter().enumerate() {
            entry.is_alive = past[index].is_some();
            entry.is_written_later |= changes[index].is_after_period;
            if past[index] == present[index] {
                let has_expired = entry.past.record.is_some() && !entry.is_alive;
                let outcome = if has_expired { KeyOutcome::Expired } else { KeyOutcome::Unchanged };
                report(&entry.past.key, entry.unconfirmed.unwrap_or(outcome));
            } else if entry.is_written_later && !self.overwrites {
                report(&entry.past.key, KeyOutcome::Kept);
            } else {
                pending.push(entry);
            }
        }
        Ok(())
    }

    /// Returns the current states of keys, and the time at which their expiry was judged.
    fn read_present(&mut self, keys: &[&[u8]]) -> Result<(Vec<State>, u64)> {
        let mut states = vec![None; keys.len()];
        if keys.is_empty() {
            return Ok((states, self.client.time_ms()?));
        }
        // Unlike an ordinary read, this one is never stale, whatever the namespace's `read` setting.
        let now = resolve(&mut self.client, &self.namespace, &When::Now)?;
        let time_ms = self.client.time_ms()?.max(now.time_ms);
        self.present.client.read_as_of(&self.namespace, &now);
        self.present.fetch(&self.namespace, keys, &mut |index, item| {
            states[index] = state_of(record_of(item)?.as_ref(), time_ms)?;
            Ok(())
        })?;
        Ok((states, time_ms))
    }

    /// Returns the key under which a large collection is built.
    fn temporary_key(&self, record: &Record) -> Option<String> {
        record.value.needs_pieces(self.value_bytes_max).then(|| temporary_key("rewind", &record.key))
    }

    /// Returns the commands of the transaction, after building the large collections that it renames.
    fn prepare_writes(&mut self, connection: &mut Connection, pending: &[Pending]) -> Result<Batch> {
        let mut batch = Batch::default();
        for entry in pending {
            match entry.record_to_write().map(|record| (record, self.temporary_key(record))) {
                None => batch.push(&[b"DEL", &entry.past.key]),
                Some((record, None)) => push_record(&mut batch, record)?,
                Some((record, Some(temporary))) => {
                    self.build_and_watch(connection, temporary.as_bytes(), record)?;
                    // If all fields expire before the rename, the key must not keep its present value.
                    batch.push(&[b"DEL", &record.key]);
                    push_rename(&mut batch, temporary.as_bytes(), record);
                }
            }
        }
        Ok(batch)
    }

    fn build_and_watch(
        &mut self,
        connection: &mut Connection,
        temporary: &[u8],
        record: &Record,
    ) -> Result<()> {
        build(connection, temporary, record)?;
        connection.call(&[b"WATCH", temporary])?;
        // A flush, another rewind, or a late write of an earlier attempt may have changed it before the `WATCH`.
        let (states, time_ms) = self.read_present(&[temporary])?;
        if states[0].map(|(digest, _)| digest) != exact_digest(record, time_ms)? {
            let key = describe_key(&self.namespace, &record.key);
            return Err(Error::Transient(format!(
                "the temporary copy of the {key} differs from its past value"
            )));
        }
        Ok(())
    }
}

/// Executes `writes` as a transaction. Returns `false` if a watched key has changed.
fn commit(connection: &mut Connection, writes: &Batch, pending: &[Pending]) -> Result<bool> {
    // If `MULTI` were refused within a pipeline, the writes would be executed without their condition.
    connection.call(&[b"MULTI"])?;
    connection.pipeline(writes)?;
    let replies = match connection.call(&[b"EXEC"])? {
        Reply::Nil => return Ok(false),
        Reply::Array(replies) if replies.len() == writes.len() => replies,
        _ => fail!("invalid reply to EXEC"),
    };
    let mut records = pending.iter().filter_map(Pending::record_to_write);
    for reply in &replies {
        if let Reply::Error(text) = reply
            && !records.any(|record| have_all_fields_expired(text, record))
        {
            return Err(Error::of_reply(text));
        }
    }
    Ok(true)
}
