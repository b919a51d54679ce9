//! The network threads, and the choice of how many of them are active.
//!
//! Work that one thread can handle costs much more on two: batches are half as large, and the threads contend
//! for latches and wake each other. Redis protocol connections are therefore concentrated on as few threads
//! as the load requires.

use crate::base::time;
use crate::net::cores::{self, CpuTimes};
use crate::net::local::WorkerState;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The interval at which the load is sampled while there is traffic.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The number of active threads doubles when their utilization exceeds this fraction.
const BUSY_MAX: f64 = 0.7;
/// One thread is deactivated if the utilization of the remaining threads would be below this fraction.
const BUSY_MIN: f64 = 0.5;

/// The free CPU, in cores, needed to activate another network thread, or to keep it active, once half of the
/// threads are active.
const FREE_TO_BEGIN: f64 = 0.85;
const FREE_TO_STAY: f64 = 0.5;

/// The CPU, in cores, needed to start or keep another thread when nearly all commands are string reads. These
/// thresholds apply to the node's fair share of the cores, assuming that the load of other programs, such as
/// clients, grows with its own. String reads take no latch and wait for no sync, so they benefit even from a
/// thread that gets only part of a core.
const FAIR_TO_BEGIN: f64 = 0.3;
const FAIR_TO_STAY: f64 = 0.2;
/// The fraction of string reads above which the load counts as nearly all string reads.
const STRING_READS_MIN: f64 = 0.97;

/// A network thread.
pub(crate) struct Thread {
    pub(crate) number: usize,
    pub(crate) runtime: Handle,
    pub(crate) local: Arc<WorkerState>,
}

/// All network threads. Redis protocol connections are served only by the first few, which are called active.
#[derive(Default)]
pub(crate) struct Threads {
    all: OnceLock<Vec<Arc<Thread>>>,
    active: AtomicUsize,
    /// Samples the load to choose how many network threads serve connections. Not set if all threads always
    /// do.
    watch: OnceLock<LoadSampler>,
}

struct LoadSampler {
    begun: Instant,
    /// The time at which the load is next sampled, in milliseconds since the sampler was created.
    due_ms: AtomicU64,
    last: Mutex<LoadSample>,
}

/// A sample of the network threads' cumulative busy time, command counts and CPU usage.
struct LoadSample {
    at: Instant,
    busy: Duration,
    commands: u64,
    string_reads: u64,
    used: Option<CpuTimes>,
}

/// The load between two samples, in units of threads and cores.
#[derive(Clone, Copy)]
struct Load {
    busy: f64,
    /// CPU usage, or `None` if it is unknown.
    cores: Option<Cores>,
    /// Whether nearly all commands between the two load samples were string reads, such as `GET`.
    only_reads: bool,
}

/// The number of available cores, and how many of them this process used and how many were idle.
#[derive(Clone, Copy)]
struct Cores {
    all: f64,
    own: f64,
    idle: f64,
}

impl Cores {
    fn between(before: CpuTimes, now: CpuTimes, interval: Duration) -> Cores {
        let cores_of = |before: f64, now: f64| (now - before) / interval.as_secs_f64();
        let own = cores_of(before.own_seconds, now.own_seconds);
        let idle = cores_of(before.idle_seconds, now.idle_seconds);
        Cores { all: now.cores as f64, own, idle }
    }

    /// Returns the number of cores that other programs left unused.
    fn free(self) -> f64 {
        self.own + self.idle
    }

    /// Returns the number of cores that this process would get if the idle CPU time were divided among all
    /// programs in proportion to their current use.
    fn fair(self) -> f64 {
        self.all * self.own / (self.all - self.idle).max(self.own).max(f64::MIN_POSITIVE)
    }
}

impl Threads {
    /// Registers a network thread for each runtime, and returns them. Only the first call sets the threads. With
    /// `follow_load`, half of them serve connections at first, and a sampler later adjusts that number to the load.
    /// Otherwise all of them are always active.
    pub(crate) fn begin(&self, runtimes: impl Iterator<Item = Handle>, follow_load: bool) -> &[Arc<Thread>] {
        let thread = |(number, runtime)| Arc::new(Thread { number, runtime, local: Arc::default() });
        let all = self.all.get_or_init(|| runtimes.enumerate().map(thread).collect());
        if follow_load && all.len() > 1 {
            self.active.store(all.len().div_ceil(2), Relaxed);
            let begun = time::now();
            let last = Mutex::new(LoadSample {
                at: begun,
                busy: Duration::ZERO,
                commands: 0,
                string_reads: 0,
                used: None,
            });
            self.watch.get_or_init(|| LoadSampler { begun, due_ms: AtomicU64::new(0), last });
        } else {
            self.active.store(all.len(), Relaxed);
        }
        all
    }

    /// Returns the number of active threads.
    pub(crate) fn active(&self) -> usize {
        self.active.load(Relaxed)
    }

    /// Returns the thread that a connection should run on. This is `home`, the thread that first received it,
    /// as long as that thread is active. Otherwise the id `client` selects an active one. If a load sample is due, this
    /// takes it first, which may change the number of active threads.
    pub(crate) fn place(&self, home: usize, client: u64, now: Instant) -> Option<&Arc<Thread>> {
        let all = self.all.get()?;
        if let Some(watch) = self.watch.get() {
            let since_ms = now.saturating_duration_since(watch.begun).as_millis() as u64;
            if since_ms >= watch.due_ms.load(Relaxed) {
                self.sample_load(watch, all);
            }
        }

        let active = self.active().max(1);
        // Clients with consecutive ids start on different threads. Divide the id by the number of threads
        // first, so that the clients of an inactive thread spread evenly over the active ones.
        let number = if home < active { home } else { (client / all.len() as u64 % active as u64) as usize };
        all.get(number)
    }

    /// Measures the load since the last sample, and adjusts the number of active threads to it.
    fn sample_load(&self, watch: &LoadSampler, all: &[Arc<Thread>]) {
        // Another thread may be taking the sample, or may just have taken it.
        let Some(mut last) = watch.last.try_lock() else { return };
        let at = time::now();
        let active = self.active();
        let interval = at.saturating_duration_since(last.at);
        if interval < POLL_INTERVAL {
            return;
        }

        watch.due_ms.store((at + POLL_INTERVAL - watch.begun).as_millis() as u64, Relaxed);
        let busy: Duration =
            all.iter().map(|thread| thread.runtime.metrics().worker_total_busy_duration(0)).sum();

        let count = |counter: fn(&WorkerState) -> &AtomicU64| {
            all.iter().map(|thread| counter(&thread.local).load(Relaxed)).sum()
        };
        let commands: u64 = count(|local| &local.commands);
        let string_reads: u64 = count(|local| &local.string_reads);

        let mut load = Load {
            busy: busy.saturating_sub(last.busy).div_duration_f64(interval),
            cores: None,
            only_reads: (string_reads - last.string_reads) as f64
                > (commands - last.commands) as f64 * STRING_READS_MIN,
        };

        // Read the CPU usage only if the load calls for more than half of the threads, because only then does
        // it affect their number. Computing the usage takes two samples.
        let half = all.len().div_ceil(2);
        let used = if wanted(active, all.len(), load) > half { cores::used() } else { None };
        load.cores = used.map(|now| Cores::between(last.used.unwrap_or(now), now, interval));

        self.active.store(wanted(active, all.len(), load), Relaxed);
        *last = LoadSample { at, busy, commands, string_reads, used };
    }

    #[cfg(test)]
    fn set_active(&self, active: usize) {
        self.active.store(active, Relaxed);
    }
}

/// Returns how many of `all` threads should be active. Up to half of them depend only on the load. Further
/// threads require cores that other programs leave free, because a thread that is waiting for a core still
/// holds its latches.
///
/// `busy` is the load, in threads. If nearly all commands are string reads (`only_reads`), a fair share of a core
/// suffices.
fn wanted(active: usize, all: usize, Load { busy, cores, only_reads }: Load) -> usize {
    let needed = match active as f64 {
        count if busy > count * BUSY_MAX => (active * 2).min(all),
        count if busy < (count - 1.0) * BUSY_MIN => active - 1,
        _ => active,
    };

    // Adding a thread needs more spare CPU than keeping one, so that their number does not oscillate.
    let fits = |count: &usize| {
        let (free, fair) =
            if *count > active { (FREE_TO_BEGIN, FAIR_TO_BEGIN) } else { (FREE_TO_STAY, FAIR_TO_STAY) };
        // The other threads need a whole core each, and the last one only the fraction `free` or `fair`.
        let others = (count - 1) as f64;
        let has_core =
            |cores: Cores| cores.free() >= others + free || (only_reads && cores.fair() >= others + fair);
        *count <= all.div_ceil(2) || cores.is_none_or(has_core)
    };
    (1..=needed).rev().find(fits).unwrap_or(1)
}

#[cfg(test)]
mod tests;
