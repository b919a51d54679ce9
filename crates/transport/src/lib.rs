//! Sessions between nodes: framed messages over TCP (TLS when configured), one control connection and some data lanes for each pair of nodes.
//!
//! What is drawn in `docs/formats/peer.md` is read and written here. Control lanes live on a thread of their own, so that neither a busy shard nor a
//! slow disk makes a node look dead.
#![forbid(unsafe_code)]

mod backoff;
mod certificate_names;
mod certificates;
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
mod threads;
mod tls;
mod types;

pub use certificate_names::{NameField, names};
pub use certificates::{CertificateStatus, Certificates, Checked, FromFiles};
pub use gather::gather;
pub use stats::{PeerStats, TransportStats};
pub use threads::own_lane;
pub use types::{
    CallError, Channel, FRAME_BYTES_MAX, Handler, Identity, NotSent, Pending, Secret, TlsSettings,
    TransportSettings,
};
#[cfg(any(test, feature = "fuzzing"))]
pub use {frame::decode_all, handshake::decode_handshake};

use bytes::Bytes;
use kvorum_sync::{Lane, StoreId};
use sessions::Sessions;
use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;
use threads::{Runtimes, Threads};
use tls::Tls;
use tokio::runtime::Handle;

/// Why a transport can't start: certificates that can't be used, or a listener that can't be served.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct StartError(String);

/// The sessions of a node with its peers. It ends with [`Transport::stop`], or when the last clone is dropped.
#[derive(Clone)]
pub struct Transport {
    sessions: Arc<Sessions>,
    threads: Arc<Threads>,
}

impl Transport {
    /// Listens for other nodes. No connection is opened before [`Transport::set_peers`].
    pub fn start(
        settings: TransportSettings,
        listener: TcpListener,
        identity: Identity,
        handler: Arc<dyn Handler>,
    ) -> Result<Transport, StartError> {
        let certificates = settings.tls.as_ref().map(Certificates::<Tls>::load).transpose();
        let certificates = certificates.map_err(StartError)?;
        let io = |error: io::Error| StartError(format!("the peer port can't be served: {error}"));
        listener.set_nonblocking(true).map_err(io)?;
        let runtimes = Runtimes::new(settings.shared_threads).map_err(io)?;
        let control = runtimes.control().clone();
        let handles = (control.clone(), runtimes.data());
        let sessions = Sessions::new(settings, certificates.clone(), identity, handler, handles);
        let listener = {
            let _on = control.enter();
            tokio::net::TcpListener::from_std(listener).map_err(io)?
        };
        control.spawn(Arc::clone(&sessions).watch());
        if let Some(certificates) = certificates {
            control.spawn(certificates.follow());
        }
        control.spawn(Arc::clone(&sessions).listen(listener));
        let threads = runtimes.start(&sessions).map_err(io)?;
        Ok(Transport { sessions, threads: Arc::new(threads) })
    }

    /// What this node says of itself from now on; its peers are told. Its store stays the same.
    pub fn set_identity(&self, identity: Identity) {
        self.sessions.set_identity(identity);
    }

    /// Keeps one session with each of these nodes (host:port), and ends those with others that were named here before.
    pub fn set_peers(&self, peers: &[(StoreId, String)]) {
        let sessions = &self.sessions;
        let me = sessions.me();
        let others: Vec<_> = peers.iter().filter(|(store, _)| *store != me).cloned().collect();
        sessions
            .peers
            .set(&others, |peer| sessions.control.spawn(Arc::clone(sessions).keep(peer)).abort_handle());
    }

    /// What the peers are called in the log.
    pub fn set_names(&self, names: &[(StoreId, String)]) {
        self.sessions.peers.set_names(names);
    }

    /// Takes no session with these stores any more: they have left the cluster for good.
    pub fn set_left(&self, stores: BTreeSet<StoreId>) {
        self.sessions.peers.set_left(stores);
    }

    /// Sends a message, if there is a connection with capacity; never waits. An accepted message
    /// may still be lost with the connection: then [`Handler::reachable`] is called.
    pub fn send(&self, to: StoreId, lane: Lane, channel: Channel, body: Bytes) -> Result<(), NotSent> {
        self.sessions.peers.link(to, lane)?.send(channel, body)
    }

    /// Calls a node, and waits for its answer not longer than `deadline`. To be awaited where tokio has timers.
    pub fn call(
        &self,
        to: StoreId,
        lane: Lane,
        channel: Channel,
        body: Bytes,
        deadline: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send + use<> {
        let call = self.sessions.peers.link(to, lane).and_then(|link| link.call(channel, body));
        async move { call?.wait(deadline).await }
    }

    /// Calls the node at an address, over a connection of its own; answers which node that was,
    /// too.
    pub fn ask(
        &self,
        address: &str,
        channel: Channel,
        body: Bytes,
        deadline: Duration,
    ) -> impl Future<Output = Result<(Identity, Bytes), CallError>> + Send + use<> {
        one_shot::ask(Arc::clone(&self.sessions), address.to_owned(), channel, body, deadline)
    }

    /// Whether all lanes to a node are up.
    pub fn is_up(&self, store: StoreId) -> bool {
        self.sessions.peers.is_up(store)
    }

    /// How long the way to a node and back took lately, in microseconds; 0: not known.
    pub fn round_trip_micros(&self, store: StoreId) -> u64 {
        self.sessions.peers.round_trip_micros(store)
    }

    /// What a peer says of itself, while there is a session with it.
    #[cfg(test)]
    pub(crate) fn identity_of(&self, store: StoreId) -> Option<Identity> {
        self.sessions.peers.session(store).map(|session| session.identity.lock().clone())
    }

    /// The state of the certificates, if there are any.
    pub fn certificates(&self) -> Option<CertificateStatus> {
        self.sessions.certificates.as_ref().map(|certificates| certificates.status())
    }

    /// What went and came.
    pub fn stats(&self) -> TransportStats {
        TransportStats { peers: self.sessions.peers.stats() }
    }

    /// The thread that carries the control lanes. What it is given ends with the transport, and must not keep it for long: peers that are not answered take
    /// the node for dead.
    pub fn control_thread(&self) -> &Handle {
        &self.sessions.control
    }

    /// The threads that carry the data lanes and are to serve clients, too; none: see [`TransportSettings::shared_threads`].
    pub fn shared_threads(&self) -> &[Handle] {
        let is_shared = self.sessions.settings.shared_threads > 0;
        if is_shared { &self.sessions.data } else { &[] }
    }

    /// Ends all sessions and threads. A thread of the transport that calls it is not waited for.
    pub fn stop(&self) {
        self.threads.stop();
    }
}

/// What the readers are tried with: targets of `fuzz/` and bytes for each.
#[cfg(any(test, feature = "fuzzing"))]
pub fn corpus() -> [(&'static str, Vec<u8>); 2] {
    [("frame", frame::one_of_each().to_vec()), ("handshake", handshake::examples::all_records())]
}
