//! Sessions between nodes: framed messages over TCP, or TLS if configured. Each pair of nodes has one control
//! connection, several data lanes, and a bulk connection for transfers between replicas.
//!
//! This crate implements the format described in `docs/internals/formats/peer.md`. Control lanes run on a dedicated
//! thread, so that neither a busy shard nor a slow disk makes a node appear dead.
#![forbid(unsafe_code)]

mod backoff;
mod certificate_names;
mod certificates;
mod congestion;
mod connect;
mod connection;
mod frame;
mod gather;
mod handshake;
mod one_shot;
mod peers;
pub mod pem;
mod read_buffer;
mod send_queue;
mod sessions;
mod stats;
#[cfg(test)]
mod tests;
pub mod text_file;
mod threads;
mod tls;
pub mod tls_advice;
mod types;

pub use certificate_names::{NameField, names};
pub use certificates::{CertificateStatus, Certificates, FromFiles, ValidatedCertificates};
pub use gather::gather;
pub use stats::{PeerStats, TransportStats};
pub use threads::own_lane;
pub use tls::crypto_provider;
pub use types::{
    CallError, Channel, FRAME_BYTES_MAX, Handler, Identity, NotSent, Pending, Secret, TlsSettings,
    TransportSettings,
};
#[cfg(any(test, feature = "fuzzing"))]
pub use {frame::decode_all, handshake::decode_handshake};

use bytes::Bytes;
use kvorum_sync::{Lane, StoreId};
use one_shot::Audience;
use send_queue::Link;
use sessions::Sessions;
use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use threads::{Runtimes, Threads};
use tls::Tls;
use tokio::runtime::Handle;

/// An error starting a transport, caused by unusable certificates or an unusable listener.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct StartError(String);

/// A node's sessions with its peers. The transport shuts down on [`Transport::stop`], or when the last clone
/// is dropped.
#[derive(Clone)]
pub struct Transport {
    sessions: Arc<Sessions>,
    threads: Arc<Threads>,
    control_only: Arc<AtomicBool>,
}

impl Transport {
    /// Starts the transport and listens for other nodes. It does not connect to peers before
    /// [`Transport::set_peers`].
    pub fn start(
        settings: TransportSettings,
        listener: TcpListener,
        identity: Identity,
        handler: Arc<dyn Handler>,
    ) -> Result<Transport, StartError> {
        let certificates = settings.tls.as_ref().map(Certificates::<Tls>::load).transpose();
        let certificates = certificates.map_err(StartError)?;

        let io = |error: io::Error| StartError(format!("cannot listen on the peer port: {error}"));
        listener.set_nonblocking(true).map_err(io)?;
        let runtimes = Runtimes::new(settings.shared_threads).map_err(io)?;
        let control = runtimes.control().clone();

        let sessions = Sessions::new(
            settings,
            certificates.clone(),
            identity,
            handler,
            control.clone(),
            runtimes.data(),
        );

        // Tokio registers a listener with the current runtime, which must be that of the control thread.
        let listener = {
            let _entered = control.enter();
            tokio::net::TcpListener::from_std(listener).map_err(io)?
        };

        control.spawn(Arc::clone(&sessions).report_reachability());
        if let Some(certificates) = certificates {
            // This task reloads the certificates whenever their files change.
            control.spawn(certificates.follow());
        }
        control.spawn(Arc::clone(&sessions).listen(listener));

        let threads = runtimes.start(&sessions).map_err(io)?;
        Ok(Transport { sessions, threads: Arc::new(threads), control_only: Arc::default() })
    }

    /// Updates this node's identity and notifies its peers. The store id must stay the same.
    pub fn set_identity(&self, identity: Identity) {
        self.sessions.set_identity(identity);
    }

    /// Sets the peers, with their `host:port` addresses. Maintains one session with each of them, and closes
    /// the sessions with former peers.
    pub fn set_peers(&self, peers: &[(StoreId, String)]) {
        let sessions = &self.sessions;
        let me = sessions.me();
        let others: Vec<_> = peers.iter().filter(|(store, _)| *store != me).cloned().collect();
        sessions.peers.set(&others, |peer| {
            sessions.control.spawn(Arc::clone(sessions).maintain_session(peer)).abort_handle()
        });
    }

    /// Sets the names used for peers in log messages.
    pub fn set_names(&self, names: &[(StoreId, String)]) {
        self.sessions.peers.set_names(names);
    }

    /// Refuses sessions with these nodes from now on, because they have left the cluster permanently.
    pub fn set_left(&self, stores: BTreeSet<StoreId>) {
        self.sessions.peers.set_left(stores);
    }

    /// Restricts sending to [`Channel::Control`], or lifts that restriction. On the other channels, all peers then seem
    /// to be down.
    pub fn set_control_only(&self, control_only: bool) {
        self.control_only.store(control_only, Relaxed);
    }

    fn link(&self, to: StoreId, lane: Lane, channel: Channel) -> Result<Arc<Link>, NotSent> {
        if channel != Channel::Control && self.control_only.load(Relaxed) {
            return Err(NotSent::Down);
        }
        self.sessions.peers.link(to, lane)
    }

    /// Sends a message, if there is a connection with capacity; never waits. An accepted message
    /// may still be lost with the connection: then [`Handler::reachable`] is called.
    pub fn send(&self, to: StoreId, lane: Lane, channel: Channel, body: Bytes) -> Result<(), NotSent> {
        self.link(to, lane, channel)?.send(channel, body)
    }

    /// Calls a node and waits up to `deadline` for the reply. Must be awaited on a Tokio runtime with timers
    /// enabled.
    pub fn call(
        &self,
        to: StoreId,
        lane: Lane,
        channel: Channel,
        body: Bytes,
        deadline: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send + use<> {
        let call = self.link(to, lane, channel).and_then(|link| link.call(channel, body));
        async move { call?.wait(deadline).await }
    }

    /// Calls the node at `address` over a dedicated connection. Returns that node's identity along with the
    /// reply.
    pub fn ask(
        &self,
        address: &str,
        channel: Channel,
        body: Bytes,
        deadline: Duration,
    ) -> impl Future<Output = Result<(Identity, Bytes), CallError>> + Send + use<> {
        one_shot::ask(
            Arc::clone(&self.sessions),
            address.to_owned(),
            Audience::OwnCluster,
            channel,
            body,
            deadline,
        )
    }

    /// Like [`Transport::ask`], but the node at `address` may belong to another cluster. Both sides must still
    /// prove that they have the same secret or certificate authority.
    pub fn ask_any_cluster(
        &self,
        address: &str,
        channel: Channel,
        body: Bytes,
        deadline: Duration,
    ) -> impl Future<Output = Result<(Identity, Bytes), CallError>> + Send + use<> {
        one_shot::ask(
            Arc::clone(&self.sessions),
            address.to_owned(),
            Audience::AnyCluster,
            channel,
            body,
            deadline,
        )
    }

    /// Whether the control connection and all data connections to a node are up.
    pub fn is_up(&self, store: StoreId) -> bool {
        self.sessions.peers.is_up(store)
    }

    /// Returns the latest round-trip time to a node in microseconds, or 0 if it is unknown.
    pub fn round_trip_micros(&self, store: StoreId) -> u64 {
        self.sessions.peers.round_trip_micros(store)
    }

    /// Returns whether data has been queuing for seconds on its way to or from a connected peer.
    pub fn is_congested(&self, store: StoreId) -> bool {
        self.sessions.peers.is_congested(store)
    }

    /// Returns the peers from which a message is arriving on the bulk connection at this moment. Whatever else they have
    /// sent on it is queued behind that message.
    pub fn bulk_senders(&self) -> Vec<StoreId> {
        self.sessions.peers.bulk_senders()
    }

    /// Returns a peer's identity, if there is a session with it.
    #[cfg(test)]
    pub(crate) fn identity_of(&self, store: StoreId) -> Option<Identity> {
        self.sessions.peers.session(store).map(|session| session.identity.lock().clone())
    }

    /// The state of the certificates, if there are any.
    pub fn certificates(&self) -> Option<CertificateStatus> {
        self.sessions.certificates.as_ref().map(|certificates| certificates.status())
    }

    /// Returns the traffic statistics.
    pub fn stats(&self) -> TransportStats {
        TransportStats { peers: self.sessions.peers.stats() }
    }

    /// Returns the runtime of the thread that runs the control connections to peers. Tasks spawned on it end
    /// with the transport. They must not block it for long, because peers that get no reply consider the node
    /// dead.
    pub fn control_thread(&self) -> &Handle {
        &self.sessions.control
    }

    /// Returns the runtimes of the threads that run the data connections to peers and also serve clients.
    /// Empty if [`TransportSettings::shared_threads`] is 0.
    pub fn shared_threads(&self) -> &[Handle] {
        let is_shared = self.sessions.settings.shared_threads > 0;
        if is_shared { &self.sessions.data } else { &[] }
    }

    /// Closes all sessions and joins the threads. If called from one of the transport's threads, does not
    /// wait for that thread.
    pub fn stop(&self) {
        self.threads.stop();
    }
}

/// Returns the seed corpus for the decoders: the name of each target in `fuzz/`, with input bytes for it.
#[cfg(any(test, feature = "fuzzing"))]
pub fn corpus() -> [(&'static str, Vec<u8>); 2] {
    [("frame", frame::one_of_each().to_vec()), ("handshake", handshake::examples::all_records())]
}
