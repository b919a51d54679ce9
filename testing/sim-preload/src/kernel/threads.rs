//! Which threads wait for what, and which one runs next.

use super::wait::{ThreadId, Wait};
use fastrand::Rng;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

pub(crate) struct Thread {
    id: ThreadId,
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
    all: Vec<Thread>,
    /// The index of the running thread.
    running: usize,
    last_id: ThreadId,
    /// A real thread that has given up control for good, but may not have ended yet.
    pub(crate) ending: Option<libc::pthread_t>,
}

impl Threads {
    /// Returns the threads of a process that is starting.
    pub(crate) fn new() -> Threads {
        let mut threads = Threads { all: Vec::new(), running: 0, last_id: 0, ending: None };
        threads.add();
        threads
    }

    /// Adds a thread that can run, and returns its gate.
    pub(crate) fn add(&mut self) -> (ThreadId, Arc<AtomicU32>) {
        self.last_id += 1;
        let gate = Arc::new(AtomicU32::new(0));
        let thread = Thread {
            id: self.last_id,
            gate: Arc::clone(&gate),
            waits: None,
            was_woken: false,
            cpu_time: Duration::ZERO,
            readings: 0,
        };
        self.all.push(thread);
        (self.last_id, gate)
    }

    /// Removes the running thread. Another one must be chosen next.
    pub(crate) fn remove_running(&mut self) {
        let id = self.all.remove(self.running).id;
        self.wake_all(Wait::Thread(id));
    }

    pub(crate) fn exists(&self, id: ThreadId) -> bool {
        self.all.iter().any(|thread| thread.id == id)
    }

    pub(crate) fn running_id(&self) -> ThreadId {
        self.all[self.running].id
    }

    pub(crate) fn running(&mut self) -> &mut Thread {
        &mut self.all[self.running]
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
        self.all.iter_mut().filter(move |thread| thread.waits.is_some_and(|(awaited, _)| awaited == wait))
    }

    /// Returns the time at which a thread can run without an input.
    pub(crate) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        self.all.iter().filter_map(|thread| thread.ready_at(now)).min()
    }

    /// Makes a random thread that can run the running one, and returns its gate.
    pub(crate) fn choose(&mut self, now: Duration, rng: &mut Rng) -> Option<Arc<AtomicU32>> {
        let is_ready = |thread: &Thread| thread.ready_at(now).is_some_and(|time| time <= now);
        let count = self.all.iter().filter(|thread| is_ready(thread)).count();
        let mut ready = self.all.iter_mut().enumerate().filter(|(_, thread)| is_ready(thread));
        let (index, thread) = ready.nth(if count > 1 { rng.usize(..count) } else { 0 })?;
        thread.waits = None;
        self.running = index;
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
