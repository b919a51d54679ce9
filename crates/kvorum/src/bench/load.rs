//! Executes a benchmark run. Clients are spread over threads, and each sends in a closed loop or on a fixed
//! schedule.

use super::client::{Client, Problem};
use super::options::Options;
use super::tally::BenchStats;
use super::workload::{Operation, Workload};
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Barrier, watch};
use tokio::time::{Instant, sleep_until};

/// The delay before a broken connection is reopened.
const RECONNECT_AFTER: Duration = Duration::from_millis(50);

/// Signals that a run should end early.
pub(crate) type StopSignal = watch::Receiver<bool>;

/// The state shared by all clients of a run.
pub(crate) struct Run {
    options: Options,
    /// The operations per second of all clients together; `None` in a closed loop.
    rate: Option<u64>,
    /// The number of operations that may still be started.
    left: AtomicI64,
    ended: StopSignal,
    /// Clients wait here until all are connected, so that connecting is not measured.
    connected: Barrier,
    /// The time at which all clients were connected.
    start: OnceLock<Instant>,
}

/// The result of a run.
pub(crate) struct Outcome {
    pub(crate) tally: BenchStats,
    pub(crate) took: Duration,
}

impl Run {
    pub(crate) fn new(options: &Options, rate: Option<u64>, ended: &StopSignal) -> Arc<Run> {
        let left = options.requests.map_or(i64::MAX, |requests| i64::try_from(requests).unwrap_or(i64::MAX));
        Arc::new(Run {
            options: options.clone(),
            rate,
            left: AtomicI64::new(left),
            ended: ended.clone(),
            connected: Barrier::new(usize::try_from(options.clients).unwrap_or(usize::MAX)),
            start: OnceLock::new(),
        })
    }

    /// Runs all clients until the time or the operations are used up, or the run is interrupted.
    pub(crate) fn execute(self: &Arc<Run>) -> Result<Outcome, String> {
        let threads = self.options.threads;
        let spawn = |thread| {
            let run = Arc::clone(self);
            std::thread::Builder::new().name(format!("load-{thread}")).spawn(move || run.thread(thread))
        };
        let handles: Vec<_> =
            (0..threads).map(spawn).collect::<Result<_, _>>().map_err(|error| error.to_string())?;

        let mut tally = BenchStats::new();
        for handle in handles {
            let counted =
                handle.join().map_err(|_| String::from("a thread of the load generator panicked"))??;
            tally.add(&counted)?;
        }
        Ok(Outcome { tally, took: self.start.get().map_or(Duration::ZERO, Instant::elapsed) })
    }

    /// Runs the clients of the thread with this number, and returns their merged statistics. Clients are assigned to
    /// threads round-robin.
    fn thread(self: &Arc<Run>, thread: u64) -> Result<BenchStats, String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| error.to_string())?;
        let Options { clients, threads, .. } = self.options;

        runtime.block_on(async {
            let tasks: Vec<_> = (thread..clients)
                .step_by(usize::try_from(threads).unwrap_or(1))
                .map(|client| tokio::spawn(Arc::clone(self).client(client)))
                .collect();

            let mut tally = BenchStats::new();
            for task in tasks {
                let counted = task.await.map_err(|error| error.to_string())?;
                tally.add(&counted?)?;
            }
            Ok(tally)
        })
    }

    /// Runs one client of the benchmark until the run ends, and returns its statistics. Latency counts from the time at
    /// which an operation was due. A broken connection is counted and reopened.
    async fn client(self: Arc<Run>, number: u64) -> Result<BenchStats, String> {
        let options = &self.options;
        let mut workload = Workload::new(options, number);
        let mut tally = BenchStats::new();
        let mut ended = self.ended.clone();

        let address = self.address(number);
        let connected = Client::connect(options, address).await;
        // Wait even if connecting failed, because the barrier needs all clients.
        self.connected.wait().await;
        let mut connection =
            Some(connected.map_err(|problem| format!("cannot benchmark {address}: {problem}"))?);

        let start = *self.start.get_or_init(Instant::now);
        let end = start + options.time;
        let mut schedule = Schedule::new(self.rate, options.clients, number, start);
        let mut due = Vec::new();
        let mut operations = Vec::<Operation>::new();
        let mut answers = Vec::new();

        while self.wait_for_batch(&mut schedule, end, &mut ended, &mut due).await {
            let Some(client) = &mut connection else { break };
            operations.clear();
            operations.extend(due.iter().map(|_| workload.next()));
            answers.clear();

            let performed = client.perform(&operations, &mut answers).await;
            let now = Instant::now();
            for ((operation, due), answer) in operations.iter().zip(&due).zip(&answers) {
                tally.record_answer(operation.is_read, now.saturating_duration_since(*due), answer);
            }

            match performed {
                Ok(()) => {}
                Err(Problem::Refused(why)) => return Err(why),
                Err(Problem::Broken(_)) => {
                    tally.record_broken_connection();
                    connection = self.reconnect(address, end).await?;
                }
            }
        }
        Ok(tally)
    }

    /// Waits until an operation is due, and fills `due` with the scheduled times of the next batch. Returns
    /// `false` when the run is over. In a closed loop there is no schedule, and operations are due at once. Each one is
    /// deducted from `left`, the number that all clients together may still start.
    async fn wait_for_batch(
        &self,
        schedule: &mut Schedule,
        end: Instant,
        ended: &mut StopSignal,
        due: &mut Vec<Instant>,
    ) -> bool {
        due.clear();
        if *ended.borrow() {
            return false;
        }
        if schedule.next().is_some_and(|next| next >= end) {
            return false;
        }

        if let Some(next) = schedule.next() {
            tokio::select! {
                biased;
                () = sleep_until(next) => {}
                _ = ended.wait_for(|ended| *ended) => return false,
            }
        }

        let now = Instant::now();
        while (due.len() as u64) < self.options.pipeline && now < end && self.left.fetch_sub(1, Relaxed) > 0 {
            match schedule.take(now) {
                Some(due_at) => due.push(due_at),
                None => {
                    // The next operation is not due yet, so give back its share of `--requests`.
                    self.left.fetch_add(1, Relaxed);
                    break;
                }
            }
        }
        !due.is_empty()
    }

    /// Returns the address of the node for client `number`.
    fn address(&self, number: u64) -> &str {
        let place = usize::try_from(number).unwrap_or_default() % self.options.addresses.len().max(1);
        self.options.addresses.get(place).map_or("", String::as_str)
    }

    /// Reconnects. Returns `None` if that does not succeed before the run ends.
    async fn reconnect(&self, address: &str, end: Instant) -> Result<Option<Client>, String> {
        loop {
            let next = Instant::now() + RECONNECT_AFTER;
            if next >= end || *self.ended.borrow() {
                return Ok(None);
            }
            sleep_until(next).await;
            match Client::connect(&self.options, address).await {
                Ok(client) => return Ok(Some(client)),
                Err(Problem::Refused(why)) => return Err(why),
                Err(Problem::Broken(_)) => {}
            }
        }
    }
}

/// The times at which a client's operations are due.
struct Schedule {
    /// The time of the next operation, and the interval between operations; `None` if the client sends as
    /// fast as replies arrive (closed loop).
    next: Option<(Instant, Duration)>,
}

impl Schedule {
    fn new(rate: Option<u64>, clients: u64, number: u64, start: Instant) -> Schedule {
        let next = rate.map(|rate| {
            let interval = Duration::from_secs_f64(clients as f64 / rate as f64);
            // Stagger the clients, so that they are not all due at once.
            (start + interval.mul_f64(number as f64 / clients as f64), interval)
        });
        Schedule { next }
    }

    fn next(&self) -> Option<Instant> {
        self.next.map(|(next, _)| next)
    }

    /// Takes the next operation and returns its scheduled time; `None` if it is not due yet.
    fn take(&mut self, now: Instant) -> Option<Instant> {
        let Some((next, interval)) = &mut self.next else { return Some(now) };
        if *next > now {
            return None;
        }

        let due = *next;
        *next += *interval;
        Some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_scheduled_evenly_regardless_of_latency() {
        let start = Instant::now();
        let at = |micros| start + Duration::from_micros(micros);
        // Four clients send 1000 operations per second together, so each sends every 4 ms. The second client,
        // tested here, starts 1 ms after the first.
        let mut schedule = Schedule::new(Some(1000), 4, 1, start);
        assert_eq!(schedule.take(at(999)), None);
        assert_eq!(schedule.take(at(1000)), Some(at(1000)));
        assert_eq!(schedule.take(at(1500)), None);
        // After a stall of 20 ms, the delayed operations keep their scheduled times.
        let late: Vec<_> = std::iter::from_fn(|| schedule.take(at(21_000))).collect();
        assert_eq!(late, [at(5000), at(9000), at(13_000), at(17_000), at(21_000)]);
        let mut closed = Schedule::new(None, 4, 1, start);
        assert_eq!(closed.take(at(7)), Some(at(7)));
    }
}
