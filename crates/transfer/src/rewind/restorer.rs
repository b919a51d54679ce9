//! Compares a group of keys with their past states, and writes those that differ in one transaction.
//!
//! Each attempt first watches the keys, then reads their newest changes, and then their values. So a write of
//! another client is either seen, or aborts the transaction. A write of an earlier attempt or run is recognized
//! by its value, which equals the past state.

use super::feed::Feed;
use super::past::renew;
use super::past::{PastKey, record_of};
use super::room::{Postponed, charged_bytes, would_fit};
use crate::clock;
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
use crate::remote::load_large::{build, discard, have_all_fields_expired, push_rename};
use crate::remote::own_keys::temporary_key;
use crate::reply::Reply;
use crate::report::Observer;
use std::time::Duration;

/// The number of aborted transactions in a row that no write explains, after which the rewind pauses.
const FRUITLESS_ATTEMPTS_MAX: u32 = 3;

/// The number of attempts to write keys that were put off, while the namespace is full.
const FULL_ATTEMPTS_MAX: u32 = 6;

/// The server measures a full namespace once a second, and only then notices deletions.
const MEASURED_WITHIN: Duration = Duration::from_millis(1200);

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
    /// The approximate size of the present value, or 0 if there is none.
    present_bytes: u64,
    /// Whether this rewind has deleted the present value to make room.
    is_cleared: bool,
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
    /// Collects the keys that find no room. Once it has been taken, the restorer makes room instead.
    pub(super) postponed: Option<Postponed>,
    overwrites: bool,
    /// Whether a key is deleted if its past time to live has ended.
    expires: bool,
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
        expires: bool,
    ) -> Result<Restorer> {
        let mut client = Client::connect(endpoint)?;
        let present = Fetcher::connect(endpoint)?;
        let value_bytes_max = client.value_bytes_max()?;
        let postponed = Some(Postponed::new());
        Ok(Restorer {
            feed,
            namespace: namespace.into(),
            postponed,
            overwrites,
            expires,
            value_bytes_max,
            client,
            present,
        })
    }

    /// Rewinds a group of keys. Without a `writer`, it only reports what would happen. If the namespace is full, the keys
    /// are put off during the first pass; after it, their present values are deleted to make room.
    pub(super) fn rewind(
        &mut self,
        group: Vec<PastKey>,
        writer: Option<&mut Client>,
        observer: &dyn Observer,
        report: Report<'_>,
    ) -> Result<()> {
        let start = |past| Pending {
            past,
            is_alive: false,
            is_written_later: false,
            present_bytes: 0,
            is_cleared: false,
            unconfirmed: None,
        };
        let mut pending: Vec<_> = group.into_iter().map(start).collect();

        let Some(writer) = writer else {
            self.keep_keys_to_write(&mut pending, report)?;
            for entry in &pending {
                report(&entry.past.key, entry.outcome_of_write());
            }
            return Ok(());
        };

        let mut result = self.write(writer, &mut pending, report);
        if matches!(result, Err(Error::Full(_))) && self.postponed.is_some() {
            return self.postpone(writer, pending, report);
        }

        for attempt in 1..FULL_ATTEMPTS_MAX {
            if !matches!(result, Err(Error::Full(_))) {
                break;
            }
            // The server notices deletions only when it next measures the namespace.
            clock::pause(MEASURED_WITHIN);
            // From the second attempt on, room is made even if the estimate says that the values fit.
            let is_room_needed = attempt > 1;
            result = self
                .make_room(writer, &mut pending, is_room_needed, observer, report)
                .and_then(|()| self.write(writer, &mut pending, report));
        }

        match (result, pending.iter().find(|entry| entry.is_cleared)) {
            (Err(error), Some(entry)) => fail!(
                "{error}\nthe {} was deleted to make room; the history has both of its values, and restoring it needs --overwrite",
                describe_key(&self.namespace, &entry.past.key)
            ),
            (Err(Error::Full(why)), None) => {
                fail!(
                    "{why}\nthe past values do not fit: raise max-size, and keep the history, which has their only copy"
                )
            }
            (result, _) => result,
        }
    }

    /// Performs the deletions of a group that has found no room, and puts off its other keys.
    fn postpone(&mut self, writer: &mut Client, mut pending: Vec<Pending>, report: Report<'_>) -> Result<()> {
        self.keep_keys_to_write(&mut pending, report)?;
        let (writes, mut deletions): (Vec<_>, Vec<_>) = pending.into_iter().partition(|entry| entry.is_alive);
        for entry in &writes {
            if let (Some(postponed), Some(record)) = (&mut self.postponed, entry.record_to_write()) {
                postponed.push(record, entry.present_bytes)?;
            }
        }
        self.write(writer, &mut deletions, report)
    }

    /// Deletes the present values of the pending keys, if their past values fit into the full namespace afterwards.
    /// Unless `is_needed`, it deletes nothing if they would also fit without that.
    fn make_room(
        &mut self,
        writer: &mut Client,
        pending: &mut Vec<Pending>,
        is_needed: bool,
        observer: &dyn Observer,
        report: Report<'_>,
    ) -> Result<()> {
        let Some(usage) = self.client.usage(&self.namespace)? else { return Ok(()) };
        let has_deleted = writer.retry(&self.namespace.clone(), |connection| {
            self.watch_and_compare(connection, pending, report)?;
            let freed_bytes = pending.iter().map(|entry| entry.present_bytes).sum();
            let fits = |bytes| would_fit(&usage, bytes, pending.iter().filter_map(Pending::record_to_write));
            if freed_bytes == 0 || !fits(freed_bytes) || fits(0) && !is_needed {
                return connection.call(&[b"UNWATCH"]).map(|_| false);
            }

            let mut deletions = Batch::default();
            for entry in pending.iter_mut().filter(|entry| entry.present_bytes > 0) {
                observer.note(&format!(
                    "deleting the {} first to make room for its past value; if this is interrupted, restoring it needs --overwrite",
                    describe_key(&self.namespace, &entry.past.key)
                ));
                deletions.push(&[b"DEL", &entry.past.key]);
                // The transaction may commit although its reply is lost.
                entry.is_cleared = true;
            }

            let is_committed = commit(connection, &deletions, &[])?;
            for entry in pending.iter_mut().filter(|entry| entry.present_bytes > 0) {
                entry.is_cleared = is_committed;
            }
            Ok(is_committed)
        })?;

        // The server notices the deletions only when it next measures the namespace.
        if has_deleted {
            clock::pause(MEASURED_WITHIN);
        }
        Ok(())
    }

    /// Gives the pending keys their past states, and repeats the transaction while other clients abort it. Also deletes
    /// the temporary keys under which large values are built. After an error, `pending` has the keys without an
    /// outcome.
    fn write(&mut self, writer: &mut Client, pending: &mut Vec<Pending>, report: Report<'_>) -> Result<()> {
        let records = pending.iter().filter_map(|entry| entry.past.record.as_ref());
        let temporaries: Vec<_> = records.filter_map(|record| self.temporary_key(record)).collect();

        let result = writer.retry(&self.namespace.clone(), |connection| {
            let mut fruitless = 0;
            while !pending.is_empty() {
                let watched = watched_keys(pending).len();
                self.attempt(connection, pending, report)?;
                // The write that aborts one attempt is seen by the next, which then watches fewer keys.
                fruitless = if watched_keys(pending).len() < watched { 0 } else { fruitless + 1 };
                if fruitless == FRUITLESS_ATTEMPTS_MAX && !pending.is_empty() {
                    return Err(Error::Transient("other clients keep aborting the transaction".to_owned()));
                }
            }

            // An earlier attempt or run may have left a part of a key that is no longer written.
            temporaries.iter().try_for_each(|key| connection.call(&[b"DEL", key.as_bytes()]).map(drop))
        });
        result.inspect_err(|_| {
            for key in &temporaries {
                discard(&writer.endpoint, &self.namespace, key);
            }
        })
    }

    /// Watches the pending keys, except those whose later writes are being overwritten, and then reports and removes
    /// those that need no write or must not get one.
    fn watch_and_compare(
        &mut self,
        connection: &mut Connection,
        pending: &mut Vec<Pending>,
        report: Report<'_>,
    ) -> Result<()> {
        let watched = watched_keys(pending);
        if !watched.is_empty() {
            connection.call(&[&[b"WATCH".as_slice()], watched.as_slice()].concat())?;
        }
        self.keep_keys_to_write(pending, report)
    }

    /// Tries once to give the pending keys their past states in one transaction, and reports and removes them if it
    /// commits. If another client's write aborts it, they stay in `pending`. After an error it may have committed, so
    /// each key remembers the outcome that it would then have.
    fn attempt(
        &mut self,
        connection: &mut Connection,
        pending: &mut Vec<Pending>,
        report: Report<'_>,
    ) -> Result<()> {
        self.watch_and_compare(connection, pending, report)?;
        if pending.is_empty() {
            return connection.call(&[b"UNWATCH"]).map(drop);
        }

        let writes = self.prepare_writes(connection, pending)?;
        // `Ok(false)` means that a watched key has changed.
        match commit(connection, &writes, pending) {
            Ok(true) => {
                for entry in pending.drain(..) {
                    report(&entry.past.key, entry.outcome_of_write());
                }
            }
            Ok(false) => {}
            Err(error) => {
                for entry in pending.iter_mut() {
                    entry.unconfirmed = Some(entry.outcome_of_write());
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Compares the pending keys with the present, and keeps only those that must be written. It reports and removes
    /// those that already have their past state, and those that were written after the rewind's period unless these are
    /// to be overwritten.
    fn keep_keys_to_write(&mut self, pending: &mut Vec<Pending>, report: Report<'_>) -> Result<()> {
        let (keys, mut renewable_records): (Vec<_>, Vec<_>) = pending
            .iter_mut()
            .map(|entry| (entry.past.key.as_slice(), entry.past.record.as_mut().filter(|_| !self.expires)))
            .unzip();

        let changes = self.feed.last_changes(&keys)?;
        let existing: Vec<_> = (0..keys.len()).filter(|index| !changes[*index].has_removed_key).collect();
        // A past time to live that has ended is replaced by the present one, unless `expires` asks to delete such keys.
        let (states, time_ms) = self.read_present(
            &existing.iter().map(|index| keys[*index]).collect::<Vec<_>>(),
            &mut |index, present, now_ms| {
                renewable_records[existing[index]]
                    .as_mut()
                    .map_or(Ok(()), |past| renew(past, present, now_ms))
            },
        )?;

        let mut present = vec![(None, 0); keys.len()];
        for (index, state) in existing.into_iter().zip(states) {
            present[index] = state;
        }
        let past = pending.iter().map(|entry| state_of(entry.past.record.as_ref(), time_ms));
        let past = past.collect::<Result<Vec<_>>>()?;

        for (index, mut entry) in std::mem::take(pending).into_iter().enumerate() {
            entry.is_alive = past[index].is_some();
            // A deletion with which this rewind has made room is not a later write that must be respected.
            let is_own_deletion = entry.is_cleared && changes[index].has_removed_key;
            entry.is_written_later |= changes[index].is_after_period && !is_own_deletion;
            let (state, present_bytes) = present[index];
            entry.present_bytes = present_bytes;

            if past[index] == state {
                let has_expired = entry.past.record.is_some() && !entry.is_alive;
                let outcome = if has_expired { KeyOutcome::Expired } else { KeyOutcome::Unchanged };
                // If the reply to a transaction was lost, the equal state shows that it has committed.
                report(&entry.past.key, entry.unconfirmed.unwrap_or(outcome));
            } else if entry.is_written_later && !self.overwrites {
                report(&entry.past.key, KeyOutcome::Kept);
            } else {
                pending.push(entry);
            }
        }
        Ok(())
    }

    /// Returns the current states and sizes of keys, and the time at which their expiry was judged. `inspect` receives
    /// the index and the record of each key that exists, and that time.
    fn read_present(
        &mut self,
        keys: &[&[u8]],
        inspect: &mut dyn FnMut(usize, &Record, u64) -> Result<()>,
    ) -> Result<(Vec<(State, u64)>, u64)> {
        let mut states = vec![(None, 0); keys.len()];
        if keys.is_empty() {
            return Ok((states, self.client.time_ms()?));
        }

        // The keys are read as of the end of the change feed. Unlike an ordinary read, that is never stale, whatever the
        // namespace's `read` setting.
        let now = resolve(&mut self.client, &self.namespace, &When::Now)?;
        let time_ms = self.client.time_ms()?.max(now.time_ms);
        self.present.client.read_as_of(&self.namespace, &now);

        self.present.fetch(&self.namespace, keys, &mut |index, item| {
            let record = record_of(item)?;
            if let Some(record) = &record {
                inspect(index, record, time_ms)?;
            }
            states[index] = (state_of(record.as_ref(), time_ms)?, record.as_ref().map_or(0, charged_bytes));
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

    /// Builds a large collection under the key `temporary` and watches that key for the coming transaction. Fails with a
    /// transient error if it then differs from the record.
    fn build_and_watch(
        &mut self,
        connection: &mut Connection,
        temporary: &[u8],
        record: &Record,
    ) -> Result<()> {
        build(connection, temporary, record)?;
        connection.call(&[b"WATCH", temporary])?;

        // A flush, another rewind, or a late write of an earlier attempt may have changed it before the `WATCH`.
        let (states, time_ms) = self.read_present(&[temporary], &mut |_, _, _| Ok(()))?;
        let (state, _bytes) = states[0];
        if state.map(|(digest, _)| digest) != exact_digest(record, time_ms)? {
            let key = describe_key(&self.namespace, &record.key);
            return Err(Error::Transient(format!(
                "the temporary copy of the {key} differs from its past value"
            )));
        }
        Ok(())
    }
}

/// Executes `writes` as a transaction. Returns `false` if a watched key has changed.
///
/// A `RENAME` that fails because all fields of one of the `pending` hashes have expired is not an error.
fn commit(connection: &mut Connection, writes: &Batch, pending: &[Pending]) -> Result<bool> {
    // If `MULTI` were refused within a pipeline, the writes would be executed without their condition.
    connection.call(&[b"MULTI"])?;
    connection.pipeline(writes)?;
    let replies = match connection.call(&[b"EXEC"])? {
        Reply::Nil => return Ok(false),
        Reply::Array(replies) if replies.len() == writes.len() => replies,
        _ => fail!("invalid reply to EXEC"),
    };

    // `any` advances the iterator, so each record can excuse only one error.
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
