//! Which threads wait for what, and which one runs next.

use super::descriptors::ObjectId;
use fastrand::Rng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

pub(crate) type ThreadId = usize;

/// What ends a wait before its deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    Nothing,
    /// A wake-up of the futex at this address.
    Futex(usize),
    /// A change of this socket, counter or poller.
    Object(ObjectId),
    AnyObject,
    /// The end of this thread.
    Thread(ThreadId),
    /// A change of the machine's conditions.
    Conditions,
}

pub(crate) struct Thread {
    /// The real futex on which it waits for its turn.
    pub(crate) gate: Arc<AtomicU32>,
    /// What it waits for, and until when.
    waits: Option<(Wait, Option<Duration>)>,
    /// Whether its last wait has ended before the deadline.
    pub(crate) was_woken: bool,
    pub(crate) cpu_time: Duration,
    /// Its readings of the clock since it last waited.
    pub(crate) readings: u32,
}

pub(crate) struct Threads {
    all: BTreeMap<ThreadId, Thread>,
    running: ThreadId,
    last_id: ThreadId,
    /// A real thread that has given up control for good, but may not have ended yet.
    pub(crate) ending: Option<libc::pthread_t>,
}

impl Threads {
    /// Returns the threads of a process that is starting.
    pub(crate) fn new() -> Threads {
        let mut threads = Threads { all: BTreeMap::new(), running: 0, last_id: 0, ending: None };
        threads.running = threads.add().0;
        threads
    }

    /// Adds a thread that can run, and returns its gate.
    pub(crate) fn add(&mut self) -> (ThreadId, Arc<AtomicU32>) {
        self.last_id += 1;
        let gate = Arc::new(AtomicU32::new(0));
        let thread = Thread {
            gate: Arc::clone(&gate),
            waits: None,
            was_woken: false,
            cpu_time: Duration::ZERO,
            readings: 0,
        };
        self.all.insert(self.last_id, thread);
        (self.last_id, gate)
    }

    pub(crate) fn remove(&mut self, id: ThreadId) {
        self.all.remove(&id);
        self.wake_all(Wait::Thread(id));
    }

    pub(crate) fn exists(&self, id: ThreadId) -> bool {
        self.all.contains_key(&id)
    }

    pub(crate) fn running_id(&self) -> ThreadId {
        self.running
    }

    pub(crate) fn running(&mut self) -> &mut Thread {
        self.all.get_mut(&self.running).expect("a thread makes no calls after its removal")
    }

    pub(crate) fn begin_wait(&mut self, wait: Wait, until: Option<Duration>) {
        let thread = self.running();
        thread.waits = Some((wait, until));
        thread.was_woken = false;
        thread.readings = 0;
    }

    /// Wakes up to `count` random threads that wait for this, and returns their number.
    pub(crate) fn wake(&mut self, wait: Wait, count: usize, rng: &mut Rng) -> usize {
        let mut waiting: Vec<_> = self.waiting_for(wait).collect();
        if waiting.len() > count {
            rng.shuffle(&mut waiting);
        }
        waiting.into_iter().take(count).map(Thread::wake).count()
    }

    pub(crate) fn wake_all(&mut self, wait: Wait) {
        self.waiting_for(wait).for_each(Thread::wake);
    }

    fn waiting_for(&mut self, wait: Wait) -> impl Iterator<Item = &mut Thread> {
        self.all.values_mut().filter(move |thread| thread.waits.is_some_and(|(awaited, _)| awaited == wait))
    }

    /// Returns the time at which a thread can run without an input.
    pub(crate) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        self.all.values().filter_map(|thread| thread.ready_at(now)).min()
    }

    /// Makes a random thread that can run the running one, and returns its gate.
    pub(crate) fn choose(&mut self, now: Duration, rng: &mut Rng) -> Option<Arc<AtomicU32>> {
        let is_ready = |thread: &Thread| thread.ready_at(now).is_some_and(|time| time <= now);
        let count = self.all.values().filter(|thread| is_ready(thread)).count();
        let (&id, thread) =
            self.all.iter_mut().filter(|(_, thread)| is_ready(thread)).nth(rng.usize(..count.max(1)))?;
        thread.waits = None;
        self.running = id;
        Some(Arc::clone(&thread.gate))
    }
}

impl Thread {
    fn wake(&mut self) {
        self.waits = None;
        self.was_woken = true;
    }

    fn ready_at(&self, now: Duration) -> Option<Duration> {
        self.waits.map_or(Some(now), |(_, until)| until)
    }
}
