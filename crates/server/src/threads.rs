//! The network threads, and how many of them are active. Work that one thread can do costs much more on two: batches are half as large, and the threads
//! wait for each other's latches and wake each other. So connections of the Redis protocol gather on as few threads as the load needs.

use crate::cores;
use crate::local::Local;
use crate::time;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// How often the load is looked at, while there is any.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// With the active threads busy for more than this share of the time, they become twice as many.
const BUSY_MAX: f64 = 0.7;
/// One of them rests if the others would be busy for less than this.
const BUSY_MIN: f64 = 0.5;

/// Of a thread beyond half of all: the share of a core that must be free for it to become active, and to stay so.
const FREE_TO_BEGIN: f64 = 0.85;
const FREE_TO_STAY: f64 = 0.5;

/// A network thread.
pub(crate) struct Thread {
    pub(crate) number: usize,
    pub(crate) runtime: Handle,
    pub(crate) local: Arc<Local>,
}

/// All network threads. The first ones are active.
#[derive(Default)]
pub(crate) struct Threads {
    all: OnceLock<Vec<Arc<Thread>>>,
    active: AtomicUsize,
    /// Not set if all threads stay active.
    watch: OnceLock<Watch>,
}

struct Watch {
    begun: Instant,
    /// When the next look is due, in milliseconds since then.
    due_ms: AtomicU64,
    last: Mutex<Look>,
}

/// Sums up to a moment.
struct Look {
    at: Instant,
    busy: Duration,
    free_seconds: Option<f64>,
}

/// What was seen between two looks, in threads and cores.
#[derive(Clone, Copy)]
struct Load {
    busy: f64,
    /// Cores that other programs left; `None`: that is not known.
    free: Option<f64>,
}

impl Threads {
    /// These are the threads. Only the first call counts.
    pub(crate) fn begin(&self, runtimes: impl Iterator<Item = Handle>, follow_load: bool) -> &[Arc<Thread>] {
        let thread = |(number, runtime)| Arc::new(Thread { number, runtime, local: Arc::default() });
        let all = self.all.get_or_init(|| runtimes.enumerate().map(thread).collect());
        if follow_load && all.len() > 1 {
            self.active.store(all.len().div_ceil(2), Relaxed);
            let begun = time::now();
            let last = Mutex::new(Look { at: begun, busy: Duration::ZERO, free_seconds: None });
            self.watch.get_or_init(|| Watch { begun, due_ms: AtomicU64::new(0), last });
        } else {
            self.active.store(all.len(), Relaxed);
        }
        all
    }

    /// How many are active.
    pub(crate) fn active(&self) -> usize {
        self.active.load(Relaxed)
    }

    /// The thread that a connection belongs on: the one that took it in, as long as that is active.
    pub(crate) fn place(&self, home: usize, client: u64, now: Instant) -> Option<&Arc<Thread>> {
        let all = self.all.get()?;
        if let Some(watch) = self.watch.get() {
            let since_ms = now.saturating_duration_since(watch.begun).as_millis() as u64;
            if since_ms >= watch.due_ms.load(Relaxed) {
                self.look(watch, all);
            }
        }
        let active = self.active().max(1);
        // Neighbouring ids have different homes.
        all.get(if home < active { home } else { (client / all.len() as u64 % active as u64) as usize })
    }

    fn look(&self, watch: &Watch, all: &[Arc<Thread>]) {
        let Some(mut last) = watch.last.try_lock() else { return };
        let (at, active) = (time::now(), self.active());
        let interval = at.saturating_duration_since(last.at);
        if interval < LOOK_EVERY {
            return;
        }
        watch.due_ms.store((at + LOOK_EVERY - watch.begun).as_millis() as u64, Relaxed);
        let busy: Duration =
            all.iter().map(|thread| thread.runtime.metrics().worker_total_busy_duration(0)).sum();
        let mut load = Load { busy: busy.saturating_sub(last.busy).div_duration_f64(interval), free: None };
        // The system is asked only where its answer matters, and needs two looks for one.
        let half = all.len().div_ceil(2);
        let free_seconds = (wanted(active, all.len(), load) > half).then(cores::free_seconds).flatten();
        load.free = free_seconds.map(|now| match last.free_seconds {
            Some(before) => (now - before) / interval.as_secs_f64(),
            None => 0.0,
        });
        self.active.store(wanted(active, all.len(), load), Relaxed);
        *last = Look { at, busy, free_seconds };
    }

    #[cfg(test)]
    fn set_active(&self, active: usize) {
        self.active.store(active, Relaxed);
    }
}

/// How many of `all` threads are to be active. Up to half of them follow the load alone. More need cores that other programs leave: a thread that waits
/// for a core holds its latches meanwhile.
fn wanted(active: usize, all: usize, Load { busy, free }: Load) -> usize {
    let needed = match active as f64 {
        count if busy > count * BUSY_MAX => (active * 2).min(all),
        count if busy < (count - 1.0) * BUSY_MIN => active - 1,
        _ => active,
    };
    let fits = |count: &usize| {
        let share = if *count > active { FREE_TO_BEGIN } else { FREE_TO_STAY };
        *count <= all.div_ceil(2) || free.is_none_or(|free| free >= (count - 1) as f64 + share)
    };
    (1..=needed).rev().find(fits).unwrap_or(1)
}

#[cfg(test)]
mod tests;
