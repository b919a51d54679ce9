//! A small thread pool for replicas' work that waits for the disk: reading and ingesting the chunks of a data
//! transfer between replicas. It keeps transfers from blocking a group's latch or the log thread.

use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;

/// The maximum number of queued jobs. Each data transfer between replicas has only a few chunks in flight, so
/// this is reached only if very many replica groups are rebuilt at once.
const JOBS_WAITING_MAX: usize = 4096;

type Work = Box<dyn FnOnce() + Send>;

/// The thread pool and its queue. Dropping it finishes the running jobs and discards the queued ones.
pub(crate) struct Jobs {
    queue: Arc<Queue>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Work>,
    stopped: bool,
}

impl Jobs {
    /// Starts `threads` threads.
    pub(crate) fn start(threads: usize) -> std::io::Result<Jobs> {
        let jobs = Jobs { queue: Arc::default(), threads: Mutex::default() };
        for number in 0..threads {
            let queue = Arc::clone(&jobs.queue);
            let builder = std::thread::Builder::new().name(format!("transfer-{number}"));
            let thread = builder.spawn(move || queue.run())?;
            jobs.threads.lock().push(thread);
        }
        Ok(jobs)
    }

    /// Queues `job` to be processed by `work`. Returns the job if the queue is full or the pool has stopped.
    pub(crate) fn run<J: Send + 'static>(
        &self,
        job: J,
        work: impl FnOnce(J) + Send + 'static,
    ) -> Result<(), J> {
        let mut state = self.queue.state.lock();
        if state.stopped || state.waiting.len() >= JOBS_WAITING_MAX {
            return Err(job);
        }

        state.waiting.push_back(Box::new(move || work(job)));
        drop(state);
        self.queue.changed.notify_one();
        Ok(())
    }

    /// Blocks the pool's only thread for `time`, unless the pool stops.
    pub(crate) fn pause(&self, time: std::time::Duration) {
        if !time.is_zero() {
            self.queue.changed.wait_while_for(&mut self.queue.state.lock(), |state| !state.stopped, time);
        }
    }

    /// Discards the queued jobs, stops the threads and joins all of them except the calling thread.
    pub(crate) fn stop(&self) {
        {
            let mut state = self.queue.state.lock();
            state.stopped = true;
            state.waiting.clear();
        }
        self.queue.changed.notify_all();

        let current = std::thread::current().id();
        for thread in self.threads.lock().drain(..).filter(|thread| thread.thread().id() != current) {
            let _ = thread.join();
        }
    }
}

impl Drop for Jobs {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Queue {
    fn run(&self) {
        while let Some(work) = self.next() {
            work();
        }
    }

    /// Blocks until there is a job, and takes it. Returns `None` once the pool has stopped.
    fn next(&self) -> Option<Work> {
        let mut state = self.state.lock();
        loop {
            if state.stopped {
                return None;
            }
            if let Some(work) = state.waiting.pop_front() {
                return Some(work);
            }
            self.changed.wait(&mut state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn jobs_run_concurrently() {
        let jobs = Jobs::start(2).unwrap();
        let (first, from_first) = mpsc::channel();
        let (second, from_second) = mpsc::channel();
        let done = Arc::new(Mutex::new(Vec::new()));
        let (one, two) = (Arc::clone(&done), Arc::clone(&done));
        // The jobs wait for each other, so on a single thread neither would finish.
        let first_job = move |()| {
            first.send(()).unwrap();
            from_second.recv().unwrap();
            one.lock().push(1);
        };
        let (ended, end) = mpsc::channel();
        let second_job = move |()| {
            from_first.recv().unwrap();
            second.send(()).unwrap();
            two.lock().push(2);
            ended.send(()).unwrap();
        };
        jobs.run((), first_job).unwrap();
        jobs.run((), second_job).unwrap();
        end.recv().unwrap();
        jobs.stop();
        done.lock().sort_unstable();
        assert_eq!(*done.lock(), [1, 2]);
        assert_eq!(jobs.run(7, |_| ()), Err(7), "it has ended");
    }

    #[test]
    fn the_job_queue_is_bounded() {
        let jobs = Jobs::start(1).unwrap();
        let (hold, held) = mpsc::channel::<()>();
        let (begun, begins) = mpsc::channel();
        let blocker = move |()| {
            begun.send(()).unwrap();
            let _ = held.recv();
        };
        jobs.run((), blocker).unwrap();
        begins.recv().unwrap();
        let taken = (0..JOBS_WAITING_MAX + 1).take_while(|_| jobs.run((), |()| ()).is_ok()).count();
        assert_eq!(taken, JOBS_WAITING_MAX);
        drop(hold);
    }
}
