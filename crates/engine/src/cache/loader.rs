//! The thread that reads evicted indexes again, one at a time.
//!
//! Decoding an index takes several large buffers. If each reader did that itself, dozens of them would be in memory at once,
//! and the allocator would keep pages of their sizes for every thread.

use parking_lot::{Mutex, MutexGuard};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{SendError, Sender, channel, sync_channel};

type Job = Box<dyn FnOnce() + Send>;

/// Starts its thread at the first use. The thread ends when this is dropped.
#[derive(Default)]
pub(crate) struct Loader {
    jobs: Mutex<Option<Sender<Job>>>,
}

/// The exclusive use of a [`Loader`].
pub(crate) struct LoaderTurn<'l> {
    jobs: MutexGuard<'l, Option<Sender<Job>>>,
}

impl Loader {
    /// Waits until no other thread uses the loader.
    pub(crate) fn take_turn(&self) -> LoaderTurn<'_> {
        LoaderTurn { jobs: self.jobs.lock() }
    }
}

impl LoaderTurn<'_> {
    /// Runs `load` on the loader's thread, which is started if necessary, and waits for its result. If the system
    /// refuses another thread, the caller's is used. A panic in `load` is resumed in the caller.
    pub(crate) fn run<T: Send + 'static>(&mut self, load: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, result) = sync_channel(1);
        let job: Job = Box::new(move || _ = sender.send(catch_unwind(AssertUnwindSafe(load))));

        if let Err(SendError(job)) = self.jobs.get_or_insert_with(start).send(job) {
            *self.jobs = None;
            job();
        }
        result.recv().expect("every job sends its result").unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// Starts the thread that loads indexes, and returns the sender of its jobs. The thread ends when that is dropped.
fn start() -> Sender<Job> {
    let (sender, jobs) = channel::<Job>();
    let thread = std::thread::Builder::new().name("kvorum-index".to_owned());
    // A failure drops the receiver, which the first job notices.
    _ = thread.spawn(move || {
        for job in jobs {
            job();
        }
    });
    sender
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;
    use std::thread;

    /// Regression test: every reader decoded indexes itself, which took a node to twice its memory setting.
    #[test]
    fn the_loads_of_all_readers_run_on_one_thread() {
        let loader = Loader::default();
        let load = || loader.take_turn().run(|| thread::current().id());

        let threads: HashSet<_> = thread::scope(|scope| {
            let readers: Vec<_> = (0..8).map(|_| scope.spawn(load)).collect();
            readers.into_iter().map(|reader| reader.join().unwrap()).collect()
        });
        assert_eq!(threads.len(), 1);
    }
}
