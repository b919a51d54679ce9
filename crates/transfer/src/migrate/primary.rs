//! One primary of the source: its writes, and reads of its keys.

use super::follower::Follower;
use super::locator::{Locator, has_kept, locked, other_history};
use super::notifications::Subscription;
use super::pending::Pending;
use super::target::{RECOPY, Target};
use crate::clock;
use crate::error::{Error, Result};
use crate::remote::client::{Client, Info};
use crate::remote::cluster::stable_slots;
use crate::remote::fetch::Fetcher;
use crate::remote::source::SourceReader;
use std::sync::Arc;
use std::time::{Duration, Instant};

const POLL_EVERY: Duration = Duration::from_micros(200);

/// The reason why a comparison or a switch has not been completed.
pub(super) enum Failure {
    /// The migration continues, and the step can be tried again.
    Declined(String),
    /// The migration stops.
    Fatal(Error),
}

pub(super) type Attempt<T> = Result<T, Failure>;

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Fatal(error)
    }
}

pub(super) fn decline<T>(why: impl std::fmt::Display) -> Attempt<T> {
    Err(Failure::Declined(why.to_string()))
}

pub(super) enum Feed {
    Stream(Box<Follower>),
    Notifications(Subscription),
}

pub(super) struct Primary {
    pub(super) index: usize,
    pub(super) locator: Arc<Locator>,
    pub(super) feed: Feed,
    pub(super) pending: Pending,
    /// It is dropped at its first error, so consecutive reads that succeed have reached the same process.
    reader: Option<SourceReader>,
    bytes_per_second: Option<u64>,
    /// The statistics of the commands that change keys without a notification.
    silent_commands: String,
}

impl Primary {
    /// Starts to follow the primary with this index: through its keyspace notifications with `--scan`, and otherwise
    /// through its snapshot and replication stream.
    pub(super) fn open(target: &mut Target<'_>, index: usize, locator: Arc<Locator>) -> Result<Primary> {
        let loads_snapshot = !target.options.scan && !target.state.copies[index].is_loaded;
        let feed = if target.options.scan {
            target.claim_all()?;
            Feed::Notifications(Subscription::start(&locator, target.options.from.as_deref())?)
        } else {
            Feed::Stream(Box::new(Follower::open(target, index, &locator, None)?))
        };

        let copy = &target.state.copies[index];
        let mut pending = Pending::default();
        pending.slots = copy.slots.clone();
        // The pending keys are not saved, so they include every missed write only if this run has loaded the snapshot and
        // the target has refused nothing of it.
        pending.knows_all_misses = loads_snapshot && copy.counts.rejected == 0;

        Ok(Primary {
            index,
            locator,
            feed,
            pending,
            reader: None,
            bytes_per_second: target.options.bytes_per_second,
            silent_commands: String::new(),
        })
    }

    /// Runs `work` with the connection that reads from the primary, and opens that if necessary. Any error drops the
    /// connection and declines the step, instead of stopping the migration.
    pub(super) fn read<T>(&mut self, work: impl FnOnce(&mut SourceReader) -> Result<T>) -> Attempt<T> {
        let connect = || {
            let is_redis = true;
            let reports_deletions = false;
            let fetcher = Fetcher::over(self.locator.find()?.0)?;
            SourceReader::new(fetcher, is_redis, reports_deletions, self.bytes_per_second)
        };

        // The reader is taken out, and put back only after a success.
        let result = self
            .reader
            .take()
            .map_or_else(connect, Ok)
            .and_then(|mut reader| work(&mut reader).inspect(|_| self.reader = Some(reader)));
        result.or_else(decline)
    }

    pub(super) fn ask<T>(&mut self, work: impl FnOnce(&mut Client) -> Result<T>) -> Attempt<T> {
        self.read(|reader| work(&mut reader.fetcher.client))
    }

    pub(super) fn set_rate(&mut self, bytes_per_second: Option<u64>) {
        self.bytes_per_second = bytes_per_second;
        if let Some(reader) = &mut self.reader {
            reader.set_rate(bytes_per_second);
        }
    }

    /// Takes in some of the writes that have arrived: replays those of a replication stream, or lists the keys of
    /// notifications as pending. Copies a new snapshot if the stream cannot be continued. Returns whether more may be
    /// waiting.
    pub(super) fn advance(&mut self, target: &mut Target<'_>) -> Result<bool> {
        match &mut self.feed {
            Feed::Stream(follower) => {
                if let Some(offered) = follower.worker.poll(target.observer)? {
                    let address = &offered.address;
                    target.observer.note(&format!("{address} cannot continue the stream (after a failover, or see its repl-backlog-size), so it is copied again"));
                    **follower = Follower::open(target, self.index, &self.locator, Some(offered))?;
                    self.pending.note_gap();
                }

                // Drop a reader that is connected to another server than the stream, as it is after a failover.
                let address = locked(&follower.link.origin).address.clone();
                self.reader.take_if(|reader| reader.fetcher.client.endpoint.address != address);
                follower.advance(target, &mut self.pending)
            }
            Feed::Notifications(subscription) => {
                subscription.worker.poll(target.observer)?;
                let events = subscription.take();
                if events.has_gap {
                    self.pending.note_gap();
                }

                for ((database, key), is_write) in events.keys {
                    self.pending.writes += u64::from(is_write);
                    if is_write || !self.pending.ignores_expirations {
                        // Nothing is replayed from notifications, so the target has missed every write.
                        let is_wrong = true;
                        self.pending.add(&database.into(), &key, is_wrong);
                    }
                }
                Ok(false)
            }
        }
    }

    /// Takes in all writes that the primary has executed so far. This also confirms that the preceding reads came from
    /// the server whose history the target has.
    pub(super) fn catch_up(&mut self, target: &mut Target<'_>, deadline: Instant) -> Attempt<()> {
        let (info, address) = self.inspect(target)?;
        if let Feed::Notifications(subscription) = &self.feed {
            subscription.request_barrier();
        }

        loop {
            // `None` means that the writes are not being received from the server that was just inspected. For a stream,
            // that shows in another replication id, under which the offsets cannot be compared.
            let has_arrived = match &self.feed {
                Feed::Stream(follower) => (locked(&follower.link.origin).replication_id
                    == info.get("master_replid"))
                .then(|| follower.position.offset >= info.number("master_repl_offset")),
                Feed::Notifications(subscription) => subscription.has_passed(&address),
            };

            match has_arrived {
                // The notifications have arrived, but their keys have yet to be listed as pending.
                Some(true) if target.options.scan => return Ok(self.advance(target).map(drop)?),
                Some(true) => return Ok(()),
                None => {
                    self.reader = None;
                    return decline(format!("the link to {address} is not established yet; try again"));
                }
                _ if clock::now() > deadline => {
                    return decline(
                        "the target has not caught up in time; try again when the lag is small, or with a longer --pause",
                    );
                }
                _ if self.advance(target)? => {}
                _ => clock::pause(POLL_EVERY),
            }
        }
    }

    /// Returns the primary's `INFO` and its address. With `--scan`, it also fails if the primary has lost its history,
    /// and requests a comparison of all keys if databases were flushed or swapped, which causes no notifications.
    pub(super) fn inspect(&mut self, target: &mut Target<'_>) -> Attempt<(Info, String)> {
        let locator = Arc::clone(&self.locator);
        let section = if target.options.scan { "all" } else { "replication" };
        let (info, address) =
            self.ask(|client| Ok((locator.inspect(client, section)?, client.endpoint.address.clone())))?;
        if !target.options.scan {
            return Ok((info, address));
        }

        let copy = &mut target.state.copies[self.index];
        let run_id = info.get("run_id");
        let id = info.get("master_replid");
        if copy.run_id != run_id || copy.replication_id != id {
            // Another process is accepted only if it has taken over the history as a replica.
            if !copy.run_id.is_empty() && copy.run_id != run_id && !has_kept(&info, &copy.replication_id) {
                return Err(other_history(&address).into());
            }
            copy.run_id = run_id.to_owned();
            copy.replication_id = id.to_owned();
            target.save()?;
        }

        let statistics =
            ["cmdstat_flushdb", "cmdstat_flushall", "cmdstat_swapdb"].map(|name| info.get(name)).concat();
        if statistics != self.silent_commands {
            self.silent_commands = statistics;
            self.pending.note_gap();
        }
        Ok((info, address))
    }

    /// Stops the migration if the primary's slots have changed. Two streams have no order between them, so the deletion
    /// of a moved key could overtake its arrival.
    pub(super) fn check_slots(&mut self, target: &mut Target<'_>) -> Attempt<()> {
        let is_in_cluster = target.state.copies[self.index].slots.is_some();
        let found = if is_in_cluster { Some(self.ask(stable_slots)?) } else { None };
        // A former primary has lost its slots too, but that is only a failover. `inspect` declines in that case.
        let (_, address) = self.inspect(target)?;

        let both = found.as_ref().zip(target.state.copies[self.index].slots.as_ref());
        if let Some(slot) = both.and_then(|(found, known)| found.symmetric_difference(known).next()) {
            let advice = "move it back and repeat this command, or wait until the cluster has settled";
            let why = format!("slot {slot} is moving from or to {address}, which a migration cannot follow");
            return Err(Error::Failed(format!("{why}: {advice}\n{RECOPY}")).into());
        }
        Ok(())
    }
}
