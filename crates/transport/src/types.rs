//! The transport's public types: identities, channels, errors, the handler trait and settings.

use bytes::Bytes;
use kvorum_sync::{Lane, StoreId};
use std::fmt;
use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

/// The maximum size of a message body between nodes. Both sides of a connection enforce it.
pub const FRAME_BYTES_MAX: usize = 64 << 20;

/// The subsystem that a message is addressed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Channel {
    /// Log replication between the replicas of a shard (the Sync protocol).
    Shard,
    /// The control plane: the Raft group that manages the cluster's nodes, namespaces and leaders.
    Control,
    /// Commands forwarded to another node for execution.
    Forward,
    /// Replication of available (leaderless) namespaces.
    Entity,
}

impl Channel {
    pub(super) fn number(self) -> u8 {
        match self {
            Channel::Shard => 0,
            Channel::Control => 1,
            Channel::Forward => 2,
            Channel::Entity => 3,
        }
    }

    pub(super) fn of(number: u8) -> Option<Channel> {
        [Channel::Shard, Channel::Control, Channel::Forward, Channel::Entity]
            .get(usize::from(number))
            .copied()
    }
}

/// The identity that a node presents in a handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The store id, which identifies the node permanently.
    pub store: StoreId,
    /// The name given by the operator.
    pub name: String,
    /// The cluster id, or `None` until the node belongs to a cluster. Nodes of different clusters refuse to
    /// connect.
    pub cluster: Option<u128>,
    /// Whether the node's data directory has never held any data.
    pub empty: bool,
    /// The version of the node's cluster map.
    pub map_version: u64,
    /// A random number that identifies this run of the node's process.
    pub life: u64,
}

/// The reason why a message was not queued. No part of it has left this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotSent {
    /// There is no connection to that node now.
    #[error("there is no connection to that node")]
    Down,
    /// The send queue of the chosen connection to that node is full.
    #[error("the send queue for that node is full")]
    Full,
    /// The message exceeds the maximum frame size.
    #[error("the message exceeds the maximum frame size")]
    TooLarge,
}

/// The reason why a call returned no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call was definitely not delivered: no byte of it has left this node.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The call may have arrived, and may have been executed.
    #[error("no answer: {0}")]
    Lost(String),
    /// The call arrived, and the other side replied with this error message.
    #[error("refused: {0}")]
    Refused(String),
}

impl CallError {
    /// Returns whether the call was not sent because the other node runs release 0.4.0 or an earlier one.
    pub fn is_old_release(&self) -> bool {
        matches!(self, CallError::NotSent(reason) if reason.ends_with(crate::handshake::OLD_RELEASE))
    }
}

impl From<NotSent> for CallError {
    fn from(reason: NotSent) -> CallError {
        CallError::NotSent(reason.to_string())
    }
}

/// A boxed future returned by a handler.
pub type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Receives incoming messages, calls and connection events. Methods are called on the thread of the lane
/// concerned, and must not block it for long.
pub trait Handler: Send + Sync + 'static {
    /// Handles a message from another node. Messages on one lane arrive in the order in which they were sent,
    /// but some may be missing after a connection breaks.
    fn message(&self, from: StoreId, lane: Lane, channel: Channel, body: Bytes);

    /// Handles a call from another node and returns the reply. The future runs on the lane's thread; other
    /// messages are handled while it is pending.
    fn call(&self, from: StoreId, channel: Channel, body: Bytes) -> Pending<Result<Bytes, String>>;

    /// Handles a call from a node that need not be a peer. The caller knows the cluster secret, if there is
    /// one, and belongs to this cluster or to none.
    fn non_peer_call(
        &self,
        identity: &Identity,
        channel: Channel,
        body: Bytes,
    ) -> Pending<Result<Bytes, String>>;

    /// Decides whether a new data or bulk connection with a peer may be used. Nothing is read from it or sent on it
    /// meanwhile, but the control connection already works. After an error the connection is closed and dialled again.
    fn admit(&self, _peer: StoreId) -> Pending<Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Reports that all connections to a node are up, or that one of them broke and messages in flight may be
    /// lost. Every loss is reported, even if the connection has already been restored.
    fn reachable(&self, store: StoreId, up: bool);

    /// Called when a data connection from a peer has processed all available input, which is a good time to
    /// make the received writes durable.
    fn quiet(&self) {}

    /// Applies backpressure while this node's write buffers are full. Data connections from peers stop
    /// reading until the returned future resolves; `None` lets them continue immediately.
    fn pause(&self) -> Option<Pending<()>> {
        None
    }
}

/// The cluster secret, which all nodes share. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Vec<u8>);

impl Secret {
    /// Creates a secret from a file's contents, ignoring surrounding whitespace. Returns `None` if nothing
    /// else remains.
    pub fn of(content: &[u8]) -> Option<Secret> {
        let secret = content.trim_ascii();
        (!secret.is_empty()).then(|| Secret(secret.to_vec()))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// The PEM files for mutual TLS. Certificates must be valid for the host in the node's peer address, and for
/// both server and client authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsSettings {
    /// This node's certificate, followed by any intermediate certificates.
    pub certificate_file: PathBuf,
    /// The certificate's private key.
    pub key_file: PathBuf,
    /// The CA that signed the certificates of all nodes.
    pub authority_file: PathBuf,
}

/// Settings of the transport.
#[derive(Debug, Clone)]
pub struct TransportSettings {
    /// The number of data connections for each pair of nodes. If two nodes differ, the smaller number
    /// applies.
    pub lanes: u8,
    /// The number of threads that run the data connections to peers and also serve this node's clients; see
    /// [`Transport::shared_threads`](crate::Transport::shared_threads). With 0, one dedicated thread runs all
    /// data connections.
    pub shared_threads: usize,
    /// The capacity of each peer connection's send queue, in bytes.
    pub queue_bytes_max: usize,
    /// The largest body of a frame, in bytes.
    pub frame_bytes_max: usize,
    /// The cluster secret: known to all nodes of the cluster, and to no other process.
    pub secret: Option<Secret>,
    /// What other nodes may still have in place of `secret`, while it is being changed.
    pub previous_secret: Option<Option<Secret>>,
    /// Whether nodes without a certificate are accepted, while TLS is being turned on or off.
    pub is_tls_optional: bool,
    /// The certificate files for mutual TLS between nodes, or `None` for plain TCP.
    pub tls: Option<TlsSettings>,
    /// The timeout for dialling a connection, including its handshake, and for each step of accepting one.
    pub connect_time_max: Duration,
    /// How often a control connection is pinged.
    pub ping_every: Duration,
    /// How long a control connection may be silent before it and its session count as dead.
    pub silence_max: Duration,
    /// The delay before the second connection attempt. It doubles up to `backoff_max`, and half of it is
    /// random.
    pub backoff_first: Duration,
    /// The longest delay between attempts to connect to a peer.
    pub backoff_max: Duration,
    /// The seed for the random jitter in the delays between connection attempts.
    pub seed: u64,
    /// A hook called on each of the transport's threads several times a second, to release allocator caches.
    /// Often only the owning thread can release its cache.
    pub tidy: Option<fn()>,
}

impl Default for TransportSettings {
    fn default() -> TransportSettings {
        TransportSettings {
            lanes: 2,
            shared_threads: 0,
            queue_bytes_max: 64 << 20,
            frame_bytes_max: FRAME_BYTES_MAX,
            secret: None,
            previous_secret: None,
            is_tls_optional: false,
            tls: None,
            connect_time_max: Duration::from_secs(2),
            ping_every: Duration::from_millis(300),
            silence_max: Duration::from_millis(1500),
            backoff_first: Duration::from_millis(20),
            backoff_max: Duration::from_secs(1),
            seed: 0,
            tidy: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_have_numbers() {
        for number in 0..=255 {
            assert!(Channel::of(number).is_none_or(|channel| channel.number() == number));
        }
        assert_eq!((0..=255).filter_map(Channel::of).count(), 4);
    }

    #[test]
    fn a_secret_is_trimmed_and_never_printed() {
        let secret = Secret::of(b" very secret\r\n").unwrap();
        assert_eq!(secret.bytes(), b"very secret");
        assert!(!format!("{secret:?}").contains("very"));
        assert_eq!(Secret::of(b"\n"), None);
    }
}
