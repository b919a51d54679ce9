//! Binds the listeners, accepts connections and passes them to the worker threads.

use crate::acl;
use crate::acl::audit::{Audit, AuditReopen};
use crate::base::endpoint::Endpoint;
use crate::base::snapshots::Snapshots;
use crate::base::time;
use crate::clients::{credentials, problems, renewal, staleness, standbys};
use crate::execute::{databases, eviction, expiry};
use crate::http;
use crate::listen::sockets::{Acceptor, listen_only_at};
use crate::listen::worker::{self};
use crate::net::arrival::{Accepted, Arrival, TOO_MANY_CLIENTS};
use crate::net::tls::ClientTls;
use crate::net::unix::{self, SocketFile};
use crate::observe::log_lines::LogLines;
use crate::observe::measured_work;
use crate::session::execute_for_script;
use crate::settings::ServerSettings;
use crate::shared::{LiveSettings, Shared, ShutdownHandle};
use crate::status::history;
use kvorum_node::certificates::Certificates;
use kvorum_node::{Node, spawn};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

/// The maximum number of threads on which background tasks wait for the disk, for example for expired keys.
const BLOCKING_THREADS_MAX: usize = 32;

/// Interval of the search for idle connections.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// Extra connections beyond `maxclients` for local clients, so that an operator can find out who is using all
/// the others.
const OPERATORS_MAX: usize = 16;

/// The time within which a client must authenticate, if authentication is required.
const LOGIN_WITHIN: Duration = Duration::from_secs(60);

/// Pause after `accept` failed, usually for lack of file descriptors, so that the loop does not
/// spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(20);

/// A listener could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {source}")]
pub struct BindError {
    /// The requested address.
    pub address: SocketAddr,
    /// The setting with this address: `resp`, `resp_cluster`, `resp_replica`, `sentinel` or `http`.
    pub setting: &'static str,
    /// The system's error.
    pub source: io::Error,
}

/// The server could not start to serve: the system refused a thread, an event queue or the
/// registration of a listener.
#[derive(Debug, thiserror::Error)]
#[error("cannot serve: {0}")]
pub struct ServeError(#[from] io::Error);

/// A server that does not listen yet.
pub struct Server;

impl Server {
    /// Binds all listeners. Writes no files. The settings of the result have the actual addresses, so a requested port
    /// 0 is replaced by the port that the system has chosen.
    pub fn bind(settings: &ServerSettings) -> Result<Bound, BindError> {
        let mut listeners = Vec::new();
        let mut listen = |address: &mut SocketAddr, setting, endpoint| {
            let bound = TcpListener::bind(*address).and_then(|listener| {
                listener.set_nonblocking(true)?;
                *address = listener.local_addr()?;
                listeners.push((listener, endpoint));
                Ok(())
            });
            bound.map_err(|source| BindError { address: *address, setting, source })
        };

        let mut settings = settings.clone();
        for (address, setting, endpoint) in [
            (settings.listens_at_resp.then_some(&mut settings.resp), "resp", Endpoint::Resp),
            (settings.resp_cluster.as_mut(), "resp_cluster", Endpoint::RespCluster),
            (settings.resp_replica.as_mut(), "resp_replica", Endpoint::RespReplica),
            (settings.sentinel.as_mut(), "sentinel", Endpoint::Sentinel),
            (settings.http.as_mut(), "http", Endpoint::Http),
        ] {
            if let Some(address) = address {
                listen(address, setting, endpoint)?;
            }
        }

        Ok(Bound {
            settings: LiveSettings::new(settings),
            listeners,
            unix: None,
            shutdown: ShutdownHandle::new(),
            tidy: None,
            reopen: AuditReopen::default(),
            audit: None,
            certificates: None,
            snapshots: None,
            log: LogLines::default(),
        })
    }
}

/// A server that listens but does not serve yet: connections wait in the backlog.
pub struct Bound {
    settings: LiveSettings,
    listeners: Vec<(TcpListener, Endpoint)>,
    unix: Option<(UnixListener, SocketFile)>,
    shutdown: ShutdownHandle,
    tidy: Option<fn()>,
    reopen: AuditReopen,
    audit: Option<Audit>,
    certificates: Option<Arc<Certificates<ClientTls>>>,
    snapshots: Option<Arc<dyn Snapshots>>,
    log: LogLines,
}

impl Bound {
    /// The address of the Redis protocol, with the actual port.
    pub fn resp_address(&self) -> SocketAddr {
        self.settings.now().resp
    }

    /// The address for cluster clients, with the actual port.
    pub fn resp_cluster_address(&self) -> Option<SocketAddr> {
        self.settings.now().resp_cluster
    }

    /// The address for clients that expect a replica, with the actual port.
    pub fn resp_replica_address(&self) -> Option<SocketAddr> {
        self.settings.now().resp_replica
    }

    /// The address for Sentinel clients, with the actual port.
    pub fn sentinel_address(&self) -> Option<SocketAddr> {
        self.settings.now().sentinel
    }

    /// The address of HTTP, with the actual port.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.settings.now().http
    }

    /// Also listens for the Redis protocol on a Unix socket, whose file gets the permissions `mode`.
    ///
    /// # Errors
    /// Fails if another process listens at `path`, or if it is another kind of file or cannot be created.
    pub fn listen_on_unix_socket(&mut self, path: &std::path::Path, mode: u32) -> io::Result<()> {
        self.unix = Some(unix::listen(path, mode)?);
        Ok(())
    }

    /// Also listens for the Redis protocol at this address.
    pub fn listen_for_resp(&mut self, address: SocketAddr) -> io::Result<()> {
        self.listeners.push((listen_only_at(address)?, Endpoint::Resp));
        Ok(())
    }

    /// Serves each port that is reachable at 127.0.0.1 at `::1` too, where that is possible. Some clients resolve
    /// `localhost` to `::1`, and try no other address.
    pub fn listen_on_ipv6_loopback(&mut self) {
        let counterpart = |(listener, endpoint): &(TcpListener, Endpoint)| {
            let address = listener.local_addr().ok()?;
            if address.ip() != Ipv4Addr::LOCALHOST && address.ip() != Ipv4Addr::UNSPECIFIED {
                return None;
            }
            Some((listen_only_at((Ipv6Addr::LOCALHOST, address.port()).into()).ok()?, *endpoint))
        };

        let added: Vec<_> = self.listeners.iter().filter_map(counterpart).collect();
        self.listeners.extend(added);
    }

    /// Lets `SYNC`, `SAVE` and `BGSAVE` make snapshots in the format of Redis.
    #[must_use]
    pub fn with_snapshots(self, snapshots: Arc<dyn Snapshots>) -> Bound {
        Bound { snapshots: Some(snapshots), ..self }
    }

    /// Returns the number of threads that will serve clients.
    pub fn threads(&self) -> usize {
        self.settings.now().threads.max(1)
    }

    /// Stops [`run`](Bound::run) from another thread.
    pub fn shutdown_handle(&self) -> ShutdownHandle {
        self.shutdown.clone()
    }

    /// The settings, which can be changed while the server runs.
    pub fn live_settings(&self) -> LiveSettings {
        self.settings.clone()
    }

    /// Returns a handle that makes the audit log reopen its file.
    pub fn audit_reopen(&self) -> AuditReopen {
        self.reopen.clone()
    }

    /// Opens the audit log ahead of [`run`](Bound::run), so that a wrong path is reported before the node
    /// announces that it has started.
    pub fn audited(mut self, node: &Node) -> Result<Bound, ServeError> {
        self.audit = Some(self.open_audit(node)?);
        Ok(self)
    }

    fn open_audit(&self, node: &Node) -> io::Result<Audit> {
        let name = node.settings().cluster.as_ref().map_or("", |cluster| cluster.name.as_str());
        Audit::start(&self.settings.now().audit, name, self.reopen.clone())
    }

    /// Calls `tidy` on each worker thread several times a second. Some allocators release the
    /// memory of a thread only from that thread.
    #[must_use]
    pub fn tidying(self, tidy: fn()) -> Bound {
        Bound { tidy: Some(tidy), ..self }
    }

    /// Accepts TLS connections on all addresses. Plaintext connections are refused unless the certificate
    /// settings allow them. Changed certificate files are reloaded while the server runs.
    #[must_use]
    pub fn secured(self, certificates: Arc<Certificates<ClientTls>>) -> Bound {
        Bound { certificates: Some(certificates), ..self }
    }

    /// Exposes these log lines to users who may read the slow log.
    #[must_use]
    pub fn logging(self, log: LogLines) -> Bound {
        Bound { log, ..self }
    }

    /// Serves `node` until `SHUTDOWN` or the shutdown handle stops the server, then replies to the commands
    /// already read and closes the connections. Blocks the calling thread. The node stays open.
    pub fn run(self, node: Node) -> Result<(), ServeError> {
        self.run_announcing(node, Box::new(|| Ok(())))
    }

    /// Like [`Bound::run`], and calls `announce` once the users have been accepted. Its error ends the server.
    pub fn run_announcing(
        mut self,
        node: Node,
        announce: Box<dyn FnOnce() -> Result<(), String> + '_>,
    ) -> Result<(), ServeError> {
        let audit = match self.audit.take() {
            Some(opened) => opened,
            None => self.open_audit(&node)?,
        };
        let mut shared = Shared::new(node, self.settings, self.shutdown, audit);
        shared.certificates = self.certificates;
        shared.log = self.log;
        shared.snapshots = self.snapshots;
        let shared = Arc::new(shared);

        // The node calls back for the ACL checks of scripts, and for their commands that only the server can execute.
        // The references are weak, because the server holds the node.
        let guard_server = Arc::downgrade(&shared);
        let guard = move |rules: &[u8], namespace: &str| {
            Ok(acl::script_guard(guard_server.clone(), rules, namespace))
        };
        shared.node.guard_scripts(guard);
        let server = Arc::downgrade(&shared);
        shared.node.serve_scripts(move |namespace, command, args| {
            execute_for_script(&*server.upgrade()?, namespace, command, args)
        });

        // Further callbacks of the node: for queries of other nodes, for slow commands, and for the server's problems.
        http::register_peer_query_handler(&shared);
        measured_work::collect(&shared);
        problems::watch(&shared);

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .build()?;
        // Load the users before any client is served. The result is a task that continues in the background.
        let following = runtime.block_on(credentials::start(&shared)).map_err(io::Error::other)?;
        let _credentials = AbortOnDrop(runtime.spawn(following).abort_handle());

        announce().map_err(io::Error::other)?;
        let (workers, senders) = worker::start_all(&shared, self.tidy)?;
        let (unix, _socket_file) = self.unix.unzip();
        let accepting = runtime.block_on(accept_all(&shared, self.listeners, unix, senders));

        for worker in workers {
            worker.join(&runtime)?;
        }
        Ok(accepting?)
    }
}

/// Accepts connections until the server stops, and passes them to the worker threads in turn. It also runs the server's
/// background tasks and its periodic sweep. On return those tasks are aborted, and dropping `threads` ends the workers.
async fn accept_all(
    shared: &Arc<Shared>,
    listeners: Vec<(TcpListener, Endpoint)>,
    unix: Option<UnixListener>,
    threads: Vec<mpsc::Sender<Arrival>>,
) -> io::Result<()> {
    let mut acceptor = Acceptor::new(listeners)?;
    let unix = unix.map(tokio::net::UnixListener::from_std).transpose()?;
    let mut sweep = tokio::time::interval(SWEEP_EVERY);
    let mut next_thread = 0;
    let mut probes = http::probes::Reserved::default();

    let _expiry = AbortOnDrop(spawn(expiry::run(Arc::clone(shared))).abort_handle());
    let _databases = AbortOnDrop(spawn(databases::run(Arc::clone(shared))).abort_handle());
    // A temporary copy must keep its keys, and must not take part in the links of the original.
    let is_original = !shared.settings().serves_temporary_copy;
    let _standbys = is_original.then(|| AbortOnDrop(spawn(shared.site().run()).abort_handle()));
    let _roles = AbortOnDrop(spawn(standbys::disconnect_at_new_role(Arc::clone(shared))).abort_handle());
    let _eviction = is_original.then(|| AbortOnDrop(spawn(eviction::run(Arc::clone(shared))).abort_handle()));
    let _history = AbortOnDrop(spawn(history::run(Arc::clone(shared))).abort_handle());
    let _staleness = AbortOnDrop(spawn(staleness::watch(Arc::clone(shared))).abort_handle());
    let _users = AbortOnDrop(spawn(renewal::follow(Arc::clone(shared))).abort_handle());
    let _primaries = AbortOnDrop(spawn(crate::sentinel::watch(Arc::clone(shared))).abort_handle());
    let followed = shared.certificates.clone().map(|certificates| spawn(certificates.follow()));
    let _followed = followed.map(|task| AbortOnDrop(task.abort_handle()));

    loop {
        let (accepted, endpoint) = tokio::select! {
            accepted = acceptor.accept() => accepted,
            accepted = accept_unix(unix.as_ref()) => (accepted, Endpoint::Resp),
            _ = sweep.tick() => {
                sweep_once(shared);
                continue;
            }
            () = shared.shutdown.stopping() => return Ok(()),
        };

        match accepted {
            Ok((stream, peer)) => {
                let Some(arrival) = admit(shared, &mut probes, stream, peer, endpoint) else { continue };
                // Round robin: connections that arrive together tend to cause the same load.
                next_thread = (next_thread + 1) % threads.len();
                let Some(thread) = threads.get(next_thread) else { continue };
                if thread.send(arrival).await.is_err() {
                    return Err(io::Error::other("a network thread has exited"));
                }
            }
            Err(error) => {
                tracing::warn!(event = "accept_failed", "cannot accept a connection: {error}");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Does the work that is due every second: updates the command rate and the status of the certificates, closes
/// connections that are revoked, idle or late to log in, and forgets unused subscriptions to written keys and the usage
/// of deleted users.
fn sweep_once(shared: &Shared) {
    shared.rate.tick(crate::base::counters::read(&shared.counters.commands));
    shared.wait_queues.sweep(&shared.node);
    shared.node.set_client_certificates(shared.certificates.as_ref().map(|files| files.status()));

    shared.clients.end_revoked_requests();
    shared.clients.close_unauthenticated(LOGIN_WITHIN, time::now());
    let seconds = shared.settings().timeout_seconds;
    if seconds > 0 {
        shared.clients.close_idle(Duration::from_secs(seconds), time::now());
    }

    let users = shared.acl.table();
    shared.acl.usages.retain(|user| users.rights(user).is_some());
}

/// Aborts a task when it is dropped.
struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn accept_unix(listener: Option<&tokio::net::UnixListener>) -> io::Result<(Accepted, SocketAddr)> {
    let Some(listener) = listener else { return std::future::pending().await };
    let (socket, _) = listener.accept().await?;
    Ok((Accepted::Unix(socket.into_std()?), unix::ADDRESS))
}

/// Returns the connection limit that applies to a new client from `peer`.
fn connection_limit(clients_max: usize, peer: IpAddr, local: IpAddr) -> usize {
    let is_same_machine = peer.to_canonical().is_loopback() || peer == local;
    clients_max.saturating_add(if is_same_machine { OPERATORS_MAX } else { 0 })
}

/// The error for clients of other machines in protected mode.
const DENIED: &str = "DENIED Kvorum is running in protected mode because no password is set and this client comes from another machine. \
     Set a password (--requirepass SECRET, or CONFIG SET requirepass SECRET from this machine), or start it with --protected-mode no if \
     everybody who can reach it may use it.";

/// Admits a connection, or refuses it with a reason if it exceeds `maxclients` or is denied by protected
/// mode. Clients that may be using TLS get the protected mode error after the handshake. An HTTP connection
/// beyond `maxclients` is accepted for a health check or a scrape. Any other admitted connection takes one of the
/// `maxclients` slots, which its worker must release.
fn admit(
    shared: &Shared,
    probes: &mut http::probes::Reserved,
    stream: Accepted,
    peer: SocketAddr,
    endpoint: Endpoint,
) -> Option<Arrival> {
    let settings = shared.settings();
    let is_remote = !peer.ip().to_canonical().is_loopback();
    let local_ip = stream.local_address().map_or(peer.ip(), |local| local.ip());
    let connection_limit = connection_limit(settings.max_clients, peer.ip(), local_ip);
    let is_denied = settings.protected_mode && is_remote && shared.acl.table().is_open(&settings);
    // Only a client that certainly uses no TLS can read a refusal now.
    let is_plain = shared.certificates.is_none() || matches!(stream, Accepted::Unix(_));
    let denied = is_denied.then_some(DENIED);

    let (status, reason) = if is_denied && is_plain {
        ("403 Forbidden", DENIED)
    } else if shared.clients.try_acquire_slot(connection_limit) {
        crate::base::counters::add(&shared.counters.connections, 1);
        crate::base::counters::add(
            &shared.counters.http_connections,
            usize::from(endpoint == Endpoint::Http),
        );
        return Some(Arrival { stream, peer, endpoint, denied, probe_permit: None });
    } else if endpoint == Endpoint::Http {
        return Some(Arrival { stream, peer, endpoint, denied, probe_permit: Some(probes.admit()) });
    } else {
        crate::base::counters::add(&shared.counters.refused, 1);
        ("503 Service Unavailable", TOO_MANY_CLIENTS)
    };

    if is_plain {
        stream.refuse(&endpoint.refusal(status, reason));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_clients_may_exceed_maxclients() {
        let connection_limit =
            |peer: &str, own: &str| connection_limit(100, peer.parse().unwrap(), own.parse().unwrap());
        for (peer, own) in [
            ("127.0.0.1", "127.0.0.1"),
            ("::1", "::1"),
            ("::ffff:127.0.0.1", "::1"),
            ("10.0.0.7", "10.0.0.7"),
        ] {
            assert_eq!(connection_limit(peer, own), 100 + OPERATORS_MAX, "{peer}");
        }
        assert_eq!(connection_limit("10.0.0.8", "10.0.0.7"), 100);
    }
}
