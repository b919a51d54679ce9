//! Writes whole keys over several connections. Each write can safely be repeated.

use super::client::Client;
use super::connection::{Endpoint, refusable};
use super::load_large::load_large;
use crate::data::batch::Batch;
use crate::data::rebuild::push_record;
use crate::data::record::{Namespace, Record, Words, describe_key};
use crate::error::{Context as _, Result};
use crate::reply::Reply;
use crate::report::Counts;
use kvorum_model::{SLOTS, slot};
use std::sync::mpsc::{Receiver, Sender, channel};

/// The number of connections. Each serves a range of slots, so that writes of one key stay in order, and a
/// pipeline spans few replica groups.
const LANES: u16 = 4;
const BATCH_COMMANDS: usize = 2000;
const BATCH_BYTES: usize = 256 << 10;
const BATCHES_IN_FLIGHT: usize = 2;
pub(crate) const KEY_BYTES_MAX: usize = 65_534;

/// The results of writes that have not been counted yet.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) written: u64,
    pub(crate) expired: u64,
    /// A description of each refused record.
    pub(crate) rejected: Vec<String>,
}

impl Outcome {
    /// Moves the results to `counts`, and returns the rejections.
    pub(crate) fn drain_into(&mut self, counts: &mut Counts) -> Vec<String> {
        let Outcome { written, expired, rejected } = std::mem::take(self);
        counts.written += written;
        counts.expired += expired;
        counts.rejected += rejected.len() as u64;
        rejected
    }

    pub(crate) fn add(&mut self, result: Result<(), String>, subject: impl FnOnce() -> String) {
        match result {
            Ok(()) => self.written += 1,
            Err(why) => self.rejected.push(format!("{}: {why}", subject())),
        }
    }
}

/// A connection with a thread, which ends when the lane is dropped.
struct Lane {
    batch: Batch,
    jobs: Sender<(String, Batch)>,
    results: Receiver<Result<Outcome>>,
    in_flight: usize,
}

impl Lane {
    /// Connects, and starts the thread that writes the submitted batches in order and returns the outcome of each.
    fn start(endpoint: &Endpoint) -> Result<Lane> {
        let mut client = Client::connect(endpoint)?;
        let (jobs, queue) = channel::<(String, Batch)>();
        let (done, results) = channel();

        std::thread::Builder::new().name("load".to_owned()).spawn(move || {
            for (namespace, batch) in queue {
                if done.send(write_batch(&mut client, &namespace, &batch)).is_err() {
                    return;
                }
            }
        })?;
        Ok(Lane { batch: Batch::default(), jobs, results, in_flight: 0 })
    }

    /// Hands the batch to the lane's thread. If too many are in flight, first waits for one and adds its results to
    /// `outcome`.
    fn submit(&mut self, namespace: &str, outcome: &mut Outcome) -> Result<()> {
        if self.batch.len() == 0 {
            return Ok(());
        }

        self.wait(BATCHES_IN_FLIGHT - 1, outcome)?;
        self.in_flight += 1;
        self.jobs
            .send((namespace.to_owned(), std::mem::take(&mut self.batch)))
            .context("a writer has stopped")
    }

    /// Waits until at most `in_flight_max` batches are unanswered, and adds the results of the others to `outcome`.
    fn wait(&mut self, in_flight_max: usize, outcome: &mut Outcome) -> Result<()> {
        while self.in_flight > in_flight_max {
            self.in_flight -= 1;
            let done = self.results.recv().context("a writer has stopped")??;
            outcome.written += done.written;
            outcome.rejected.extend(done.rejected);
        }
        Ok(())
    }
}

/// Sends a batch of repeatable writes, all of it again after a transient error. Returns how many succeeded, and describes
/// each refused one by its key.
fn write_batch(client: &mut Client, namespace: &str, batch: &Batch) -> Result<Outcome> {
    client.retry(namespace, |connection| {
        connection.send(batch)?;
        // All replies are awaited before a retry, so that the rest of this attempt cannot overtake later writes.
        let replies: Vec<_> = batch.starts.iter().map(|_| connection.read().map(drop)).collect();

        let mut outcome = Outcome::default();
        for (start, reply) in batch.starts.iter().zip(replies) {
            let command = || Reply::read(&mut &batch.bytes[*start..]).unwrap_or(Reply::Nil);
            outcome.add(refusable(reply)?, || describe_key(namespace, command().at(1).bytes()));
        }
        Ok(outcome)
    })
}

pub(crate) struct Loader {
    pub(crate) client: Client,
    pub(crate) outcome: Outcome,
    /// While expiry is held, the time to which earlier expiry times are raised; otherwise 0.
    pub(crate) time_floor: u64,
    lanes: Vec<Lane>,
    namespace: Namespace,
    started_ms: u64,
    pub(crate) value_bytes_max: usize,
}

impl Loader {
    pub(crate) fn connect(endpoint: &Endpoint) -> Result<Loader> {
        let mut client = Client::connect(endpoint)?;
        Ok(Loader {
            started_ms: client.time_ms()?,
            value_bytes_max: client.value_bytes_max()?,
            lanes: (0..LANES).map(|_| Lane::start(endpoint)).collect::<Result<_>>()?,
            client,
            outcome: Outcome::default(),
            time_floor: 0,
            namespace: "0".into(),
        })
    }

    /// Describes the limit of the target that a key or a string of these sizes exceeds.
    pub(crate) fn exceeded_limit(&self, key_bytes: usize, string_bytes: usize) -> Option<String> {
        if key_bytes > KEY_BYTES_MAX {
            return Some(format!("key of more than {KEY_BYTES_MAX} bytes"));
        }
        let limit = self.value_bytes_max;
        (string_bytes > limit).then(|| format!("value of more than {limit} bytes (the target's max_value)"))
    }

    /// Queues a key, or only counts it if it is empty, has expired or exceeds a limit of the target. A large collection
    /// is written at once. The result is in `outcome` after [`Loader::flush`] at the latest.
    pub(crate) fn put(&mut self, mut record: Record) -> Result<()> {
        // While expiry is held, `time_floor` is not 0, and earlier times are raised to it so that the key stays for now.
        record.expires_at = record.expires_at.map(|at| at.max(self.time_floor));
        record.value.time_floor = self.time_floor;

        let Record { namespace, key, expires_at, value } = &record;
        let has_expired = self.time_floor == 0 && expires_at.is_some_and(|at| at < self.started_ms);
        if value.is_void() || has_expired {
            self.outcome.expired += 1;
        } else if let Some(limit) = self.exceeded_limit(key.len(), value.longest_word()) {
            self.outcome.add(Err(limit), || describe_key(namespace, key));
        } else if value.needs_pieces(self.value_bytes_max) {
            // This uses another connection, so queued writes of the same key must complete first.
            self.flush()?;
            self.outcome
                .add(refusable(load_large(&mut self.client, &record))?, || describe_key(namespace, key));
        } else {
            push_record(self.batch_for(namespace, key)?, &record)?;
            self.flush_if_huge(value.bytes() as usize)?;
        }
        Ok(())
    }

    /// Queues a command that writes the key in its first argument, and can be repeated.
    pub(crate) fn assign(&mut self, namespace: &Namespace, words: &Words) -> Result<()> {
        self.batch_for(namespace, &words[1])?.push_words(words);
        self.flush_if_huge(words.iter().map(Vec::len).sum())
    }

    /// Completes a very large write at once, so that only one is in memory at a time.
    fn flush_if_huge(&mut self, bytes: usize) -> Result<()> {
        if bytes > 16 * BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Returns the batch of the connection that serves the slot of `key`. It first submits that batch if it is full, and
    /// all batches if the namespace changes.
    fn batch_for(&mut self, namespace: &Namespace, key: &[u8]) -> Result<&mut Batch> {
        if *namespace != self.namespace {
            self.submit_all()?;
            self.namespace = namespace.clone();
        }

        let lane = &mut self.lanes[usize::from(slot(key) / (SLOTS / LANES))];
        if lane.batch.len() >= BATCH_COMMANDS || lane.batch.bytes.len() >= BATCH_BYTES {
            lane.submit(namespace, &mut self.outcome)?;
        }
        Ok(&mut lane.batch)
    }

    fn submit_all(&mut self) -> Result<()> {
        for lane in &mut self.lanes {
            lane.submit(&self.namespace, &mut self.outcome)?;
        }
        Ok(())
    }

    pub(crate) fn load_library(&mut self, code: &[u8]) -> Result<()> {
        let result = refusable(self.client.ask(&[b"FUNCTION", b"LOAD", b"REPLACE", code]))?;
        self.outcome.add(result.map(drop), || "function library".to_owned());
        Ok(())
    }

    /// Waits until the server has answered all queued writes.
    pub(crate) fn flush(&mut self) -> Result<()> {
        self.submit_all()?;
        for lane in &mut self.lanes {
            lane.wait(0, &mut self.outcome)?;
        }
        Ok(())
    }
}
