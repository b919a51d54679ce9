//! The settings and shared state of a torture run, and the results that its clients collect.

use super::resp::{Client, RequestOutcome};
use super::time::{Stop, Stopwatch};
use crate::history::Operation;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// The settings of a torture run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The nodes' RESP addresses.
    pub nodes: Vec<SocketAddr>,
    /// How long clients write.
    pub time: Duration,
    /// How long the cluster may take, after the clients have stopped, to serve the final verification reads.
    pub settle: Duration,
    /// How long one request may take.
    pub timeout: Duration,
    /// The number of clients of each kind: registers (which read and write shared keys), ledgers (which write
    /// each key once) and probes (which measure how long writes are unavailable).
    pub clients: [usize; 3],
    /// The number of keys that are in use at a time by the clients whose history is checked for
    /// linearizability.
    pub keys: u64,
    /// The seed of the random number generator.
    pub seed: u64,
    /// The name of the run. It prefixes all keys, so that no key of another run is touched.
    pub run: String,
}

/// The state that all clients of a run share.
pub(super) struct Torture {
    pub(super) settings: Settings,
    pub(super) watch: Stopwatch,
    pub(super) stop: Stop,
    /// The next value to write, so that every register write is unique.
    pub(super) value: AtomicU64,
    /// The number of operations started by the clients whose history is checked for linearizability.
    pub(super) begun: AtomicU64,
    pub(super) tally: Mutex<Tally>,
}

/// The results that the clients collect.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) history: Vec<Operation>,
    /// The number of failed requests for each error code or cause.
    pub(super) failures: BTreeMap<String, u64>,
    pub(super) acknowledged: u64,
    /// The keys and values of the acknowledged writes to write-once keys, all of which must be present at the
    /// end of the run.
    pub(super) ledger: Vec<(String, u64)>,
    pub(super) gaps: Vec<Gap>,
}

impl Torture {
    pub(super) fn client(&self, number: usize) -> Client {
        Client::new(&self.settings.nodes, number, self.settings.timeout)
    }

    pub(super) fn with_tally<T>(&self, change: impl FnOnce(&mut Tally) -> T) -> T {
        change(&mut self.tally.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
    }

    /// Counts a request as acknowledged, refused or unknown.
    pub(super) fn count(&self, fate: &RequestOutcome) {
        self.with_tally(|tally| match fate {
            RequestOutcome::Answered(_) => tally.acknowledged += 1,
            RequestOutcome::Refused(why) => {
                *tally.failures.entry(format!("refused ({why})")).or_default() += 1;
            }
            RequestOutcome::Unknown(why) => {
                *tally.failures.entry(format!("unknown ({why})")).or_default() += 1;
            }
        });
    }
}

/// A period in which a probe client, which writes one key repeatedly, got no acknowledgement. Times are in
/// microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gap {
    pub(super) probe: usize,
    pub(super) from: u64,
    pub(super) micros: u64,
}
