//! The threads of a transport: one for the control and bulk connections, and one or more for the data lanes.
//!
//! A server may serve its clients on the data lanes' threads. A forwarded command, or an item sent to the
//! followers, then uses the lane of the current thread and the response arrives on the same thread, so no
//! other thread has to be woken.

use crate::sessions::Sessions;
use kvorum_sync::Lane;
use parking_lot::Mutex;
use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;

/// The interval between calls of the hook that lets the allocator release memory.
const TIDY_EVERY: Duration = Duration::from_millis(200);

/// The longest interval between calls of the hook that lets the allocator release memory. It is reached while
/// the nodes exchange only liveness traffic.
const TIDY_EVERY_MAX: Duration = Duration::from_millis(800);

/// If at most this many bytes are sent and received between two calls of the hook that releases allocator
/// memory, they count as mere liveness traffic, and the calls become less frequent.
const QUIET_BYTES: u64 = 64 << 10;

/// The maximum number of blocking threads that each thread serving both peers and clients may use for its
/// clients' disk reads.
const COLD_READERS_MAX: usize = 16;

thread_local! {
    static OWN_LANE: Cell<Option<u8>> = const { Cell::new(None) };
}

/// Returns the data lane (connection to each peer) that the current thread runs, if the thread also serves
/// clients. Sending on that lane wakes no other thread.
pub fn own_lane() -> Option<Lane> {
    OWN_LANE.get().map(Lane::Data)
}

/// The runtimes of a transport, before their threads are started.
pub(super) struct Runtimes {
    control: Runtime,
    data: Vec<Runtime>,
    /// Whether the runtimes that run the data connections to peers also serve clients.
    is_shared: bool,
}

/// The running threads of a transport.
pub(super) struct Threads {
    stop: watch::Sender<bool>,
    running: Mutex<Vec<JoinHandle<()>>>,
    sessions: Arc<Sessions>,
}

/// Creates a single-threaded runtime.
pub(super) fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_io().enable_time().build()
}

fn shared_runtime(number: usize) -> io::Result<Runtime> {
    let mut builder = Builder::new_current_thread();
    builder.enable_all().max_blocking_threads(COLD_READERS_MAX).thread_name(format!("cold-{number}")).build()
}

impl Runtimes {
    /// Creates the runtimes. `shared` is the number of threads that run the data connections to peers and
    /// also serve clients; with 0, one dedicated thread runs all data connections.
    pub(super) fn new(shared: usize) -> io::Result<Runtimes> {
        let data = match shared {
            0 => vec![runtime()?],
            _ => (0..shared).map(shared_runtime).collect::<io::Result<_>>()?,
        };
        Ok(Runtimes { control: runtime()?, data, is_shared: shared > 0 })
    }

    pub(super) fn control(&self) -> &Handle {
        self.control.handle()
    }

    /// Returns a runtime handle for each thread that runs data connections to peers.
    pub(super) fn data(&self) -> Vec<Handle> {
        self.data.iter().map(|runtime| runtime.handle().clone()).collect()
    }

    /// Starts the threads, which run the tasks already spawned on the runtimes.
    pub(super) fn start(self, sessions: &Arc<Sessions>) -> io::Result<Threads> {
        let threads = Threads {
            stop: watch::Sender::new(false),
            running: Mutex::default(),
            sessions: Arc::clone(sessions),
        };

        threads.spawn("peer-control".to_owned(), self.control, None)?;
        for (number, runtime) in self.data.into_iter().enumerate() {
            // Only a thread that also serves clients has a lane of its own, on which it can send without waking another.
            let (name, lane) = if self.is_shared {
                (format!("net-{number}"), Some((number % usize::from(u8::MAX)) as u8))
            } else {
                ("peer-data".to_owned(), None)
            };
            threads.spawn(name, runtime, lane)?;
        }
        Ok(threads)
    }
}

impl Threads {
    /// Starts a thread that drives `runtime` until the transport stops. `lane` is what `own_lane` returns on that thread.
    fn spawn(&self, name: String, runtime: Runtime, lane: Option<u8>) -> io::Result<()> {
        let mut stop = self.stop.subscribe();
        // The hook releases allocator caches, which often only the owning thread can do, so every thread calls it.
        if let Some(tidy) = self.sessions.settings.tidy {
            runtime.spawn(release_memory(tidy, Arc::clone(&self.sessions)));
        }

        let thread = std::thread::Builder::new().name(name).spawn(move || {
            OWN_LANE.set(lane);
            let _ = runtime.block_on(stop.wait_for(|stop| *stop));
            runtime.shutdown_background();
        });
        self.running.lock().push(thread?);
        Ok(())
    }

    /// Closes all sessions and joins the threads. If called from one of the transport's threads, does not
    /// wait for that thread.
    pub(super) fn stop(&self) {
        self.stop.send_replace(true);
        self.sessions.peers.close();

        let current_thread = std::thread::current().id();
        // Join without holding the lock, because one of those threads may be calling `stop` too.
        let running = std::mem::take(&mut *self.running.lock());
        for thread in running.into_iter().filter(|thread| thread.thread().id() != current_thread) {
            let _ = thread.join();
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Calls the hook `tidy`, which releases the allocator's caches, periodically, and less often while there is little
/// traffic.
async fn release_memory(tidy: fn(), sessions: Arc<Sessions>) {
    let mut pause = TIDY_EVERY;
    let mut traffic_before = 0;
    loop {
        tokio::time::sleep(pause).await;
        tidy();

        let traffic: u64 = sessions.peers.stats().iter().map(|peer| peer.bytes_in + peer.bytes_out).sum();
        let is_quiet = traffic.saturating_sub(traffic_before) <= QUIET_BYTES;
        pause = if is_quiet { (pause * 2).min(TIDY_EVERY_MAX) } else { TIDY_EVERY };
        traffic_before = traffic;
    }
}
