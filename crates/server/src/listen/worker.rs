//! A worker: serves its share of the connections on one thread.

use crate::base::endpoint::Endpoint;
use crate::clients::Clients;
use crate::memory::Reservation;
use crate::memory::overhead::{HTTP_BYTES, Overhead, RESP_BYTES, TLS_BYTES};
use crate::net::arrival::Arrival;
use crate::net::local::WorkerState;
use crate::net::threads::Thread;
use crate::net::tls;
use crate::shared::Shared;
use crate::{http, resp, sentinel};
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// How long an HTTP client may take to begin, if the first byte decides whether it uses TLS.
const FIRST_BYTE_WITHIN: Duration = Duration::from_secs(60);

/// Capacity of the queue of accepted connections.
const ARRIVALS_MAX: usize = 1024;

/// Threads that each worker may use for disk reads.
const COLD_READERS_MAX: usize = 16;

/// How often the allocator may release memory: clients with long values free a quarter of the
/// memory setting in less than a second.
const TIDY_EVERY: Duration = Duration::from_millis(200);

/// The longest interval at which an idle worker thread lets the allocator release memory. This continues
/// while no client sends anything, because other threads may still free memory that this thread allocated.
const TIDY_EVERY_MAX: Duration = Duration::from_secs(3);

/// How long open requests may take after the server was stopped.
const FINISH_WITHIN: Duration = Duration::from_secs(5);

/// A running worker. It exits once the sender of its connections is dropped and the connections have
/// finished.
pub(crate) enum Worker {
    /// The worker runs on a dedicated thread.
    Thread(JoinHandle<()>),
    /// The worker runs as a task on a thread that also carries traffic between nodes and lives as long as the
    /// node.
    Task(tokio::task::JoinHandle<()>),
}

impl Worker {
    /// Waits for the worker to exit. Fails if it panicked.
    pub(crate) fn join(self, runtime: &Runtime) -> io::Result<()> {
        let has_ended_normally = match self {
            Worker::Thread(thread) => thread.join().is_ok(),
            // The task is cancelled if the node, which owns the thread, stops before the server.
            Worker::Task(task) => runtime.block_on(task).map_or_else(|error| error.is_cancelled(), |()| true),
        };
        if has_ended_normally { Ok(()) } else { Err(io::Error::other("a network thread panicked")) }
    }
}

/// The number of times that a thread runs tasks before it polls its sockets although more tasks are ready. This lets
/// many connections finish their [turns](crate::net::turns) before others begin.
const POLLS_BETWEEN_EVENTS: u32 = 256;

/// Starts the workers, on the node's network threads if it has any. Returns the workers and a sender of
/// connections for each.
pub(crate) fn start_all(
    shared: &Arc<Shared>,
    tidy: Option<fn()>,
) -> io::Result<(Vec<Worker>, Vec<mpsc::Sender<Arrival>>)> {
    let settings = shared.settings();
    let node_threads = shared.node.network_threads();
    // Only a node without network threads needs new runtimes, each of which gets a thread of its own below.
    let runtime_count = if node_threads.is_empty() { settings.threads.max(1) } else { 0 };
    let runtimes: Vec<Runtime> = (0..runtime_count).map(runtime).collect::<io::Result<_>>()?;
    let handles = node_threads.iter().chain(runtimes.iter().map(Runtime::handle)).cloned();
    let threads = shared.threads.begin(handles, settings.threads_follow_load);

    let mut runtimes = runtimes.into_iter();
    let start = |thread: &Arc<Thread>| {
        let (sender, arrivals) = mpsc::channel(ARRIVALS_MAX);
        let serving = serve(Arc::clone(shared), Arc::clone(thread), tidy, arrivals);
        let worker = match runtimes.next() {
            Some(runtime) => {
                let builder = std::thread::Builder::new().name(format!("net-{}", thread.number));
                Worker::Thread(builder.spawn(move || runtime.block_on(serving))?)
            }
            None => Worker::Task(thread.runtime.spawn(serving)),
        };
        Ok((worker, sender))
    };
    threads.iter().map(start).collect()
}

fn runtime(number: usize) -> io::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.event_interval(POLLS_BETWEEN_EVENTS);
    builder.enable_all().max_blocking_threads(COLD_READERS_MAX).thread_name(format!("cold-{number}")).build()
}

/// Calls `tidy`, which lets the allocator release this thread's free memory, periodically. The pause doubles, up to a
/// limit, while no connection of the thread is active, and returns to the shortest one as soon as one is.
async fn tidy_periodically(tidy: fn(), local: Arc<WorkerState>) {
    let mut pause = TIDY_EVERY;
    loop {
        if tokio::time::timeout(pause, local.until_active()).await.is_ok() {
            pause = TIDY_EVERY;
            tokio::time::sleep(pause).await;
        } else {
            pause = (pause * 2).min(TIDY_EVERY_MAX);
        }
        tidy();
    }
}

/// Runs a worker: spawns a task for each connection that arrives. When the sender is dropped, it gives busy connections
/// a limited time to finish, and then closes all.
async fn serve(
    shared: Arc<Shared>,
    thread: Arc<Thread>,
    tidy: Option<fn()>,
    mut arrivals: mpsc::Receiver<Arrival>,
) {
    let local = &thread.local;
    // A `JoinSet` aborts the worker's tasks when this function returns, even if the thread keeps running.
    let mut tasks = JoinSet::new();
    if let Some(tidy) = tidy {
        tasks.spawn(tidy_periodically(tidy, Arc::clone(local)));
    }

    loop {
        let arrival = tokio::select! {
            arrival = arrivals.recv() => arrival,
            Some(_) = tasks.join_next() => continue,
        };
        let Some(arrival) = arrival else { break };
        // An HTTP connection beyond `maxclients` has no slot, and may only make a health check or a scrape.
        if arrival.probe_permit.is_some() {
            tasks.spawn(http::probes::serve(arrival, Arc::clone(&shared)));
        } else if let Err(error) = spawn_connection(&shared, &thread, arrival, &mut tasks) {
            shared.clients.release_slot();
            tracing::debug!("a connection was lost before it was served: {error}");
        }
    }

    if tokio::time::timeout(FINISH_WITHIN, local.until_idle()).await.is_err() {
        tracing::warn!("closed connections that were still busy after {} s", FINISH_WITHIN.as_secs());
    }
    tasks.shutdown().await;
}

/// Registers a connection with this thread, and spawns the task that does the TLS handshake, if any, and serves its
/// protocol. The task holds the connection's `maxclients` slot and its fixed memory overhead until it ends. Its handle
/// is stored, so that the connection can be closed by aborting it. On an error, the caller must release the slot.
fn spawn_connection(
    shared: &Arc<Shared>,
    thread: &Arc<Thread>,
    arrival: Arrival,
    tasks: &mut JoinSet<()>,
) -> io::Result<()> {
    let local_address = arrival.stream.local_address()?;
    let descriptor = arrival.stream.descriptor();
    let stream = arrival.stream.register()?;
    let shared = Arc::clone(shared);
    let thread = Arc::clone(thread);
    let Arrival { peer, endpoint, denied, .. } = arrival;

    let protocol_bytes = if endpoint == Endpoint::Http { HTTP_BYTES } else { RESP_BYTES };
    let tls_bytes = if shared.certificates.is_some() { TLS_BYTES } else { 0 };
    let overhead = Overhead::new(&shared.memory, protocol_bytes + tls_bytes);
    let resources = (ConnectionSlot(Arc::clone(&shared)), overhead);
    let account = shared.memory.account(peer);
    let reservation = Reservation::new(&shared.memory, &account);

    match endpoint {
        Endpoint::Resp | Endpoint::RespReplica | Endpoint::RespCluster | Endpoint::Sentinel => {
            let client = shared.clients.open(Arc::clone(&account), descriptor, local_address, endpoint);
            // The session begins only after the first byte if TLS is optional, and the time for a login must run before that.
            let settings = shared.settings();
            let is_anonymous = endpoint == Endpoint::Sentinel && !settings.sentinel_auth;
            client.set_authenticated(is_anonymous || shared.acl.table().is_open(&settings));

            let listed_client = Arc::clone(&client);
            let task = tasks.spawn(async move {
                let _resources = resources;
                let _listed = ClientRegistration { shared: &shared, client: &client };
                let opening = Box::pin(tls::open(stream, peer, endpoint, denied, &shared));
                let Some(stream) = opening.await else { return };

                let certificates = shared.certificates.as_ref().map(|certificates| certificates.in_use());
                client.set_certificate(certificates.and_then(|tls| tls.user_names(&stream)));

                let shared = Arc::clone(&shared);
                let client = Arc::clone(&client);
                if endpoint == Endpoint::Sentinel {
                    return Box::pin(sentinel::serve(stream, shared, client, local_address, reservation))
                        .await;
                }
                resp::serve(stream, shared, thread, client, reservation).await;
            });
            account.set_task(task.clone());
            Clients::set_task(&listed_client, task);
        }
        Endpoint::Http => {
            let task_account = Arc::clone(&account);
            let task = tasks.spawn(async move {
                let _resources = resources;
                let opening = tls::open(stream, peer, endpoint, denied, &shared);
                let Ok(Some(stream)) = tokio::time::timeout(FIRST_BYTE_WITHIN, opening).await else { return };
                http::serve(
                    stream,
                    shared,
                    Arc::clone(&thread.local),
                    task_account,
                    (descriptor, local_address),
                )
                .await;
            });
            account.set_task(task);
        }
    }
    Ok(())
}

/// A connection's share of `maxclients`; released on drop, however its task ends.
struct ConnectionSlot(Arc<Shared>);

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.0.clients.release_slot();
    }
}

/// A client's entry in the list of open connections. It is removed on drop, however the connection's task
/// ends.
struct ClientRegistration<'c> {
    shared: &'c Shared,
    client: &'c crate::clients::Client,
}

impl Drop for ClientRegistration<'_> {
    fn drop(&mut self) {
        self.shared.clients.close(self.client);
    }
}
