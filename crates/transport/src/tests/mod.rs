//! Tests with several transports in one process, connected over loopback. They wait for conditions, so only a
//! failing test reaches the `HANG` timeout.

mod calls;
mod handshakes;
mod sessions;
mod shared_threads;
mod strain;
mod tls;

use super::*;
use crate::connect::{DialRequest, SessionRules};
use crate::handshake::Purpose;
use crate::threads::runtime;
use std::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::watch;

const HANG: Duration = Duration::from_secs(60);

/// The number of data connections between two nodes in these tests.
const LANES: u8 = 2;

#[derive(Debug, PartialEq, Eq)]
enum Event {
    Message(StoreId, Lane, Channel, Bytes),
    Reachable(StoreId, bool),
    Refused(StoreId),
}

struct Recorder {
    events: Sender<Event>,
    /// The node's data connections stop reading while this is true.
    paused: watch::Receiver<bool>,
    /// The node admits no new data connection while this is true.
    refuses: watch::Receiver<bool>,
    name: String,
}

impl Handler for Recorder {
    fn message(&self, from: StoreId, lane: Lane, channel: Channel, body: Bytes) {
        let _ = self.events.send(Event::Message(from, lane, channel, body));
    }

    fn call(&self, from: StoreId, _channel: Channel, body: Bytes) -> Pending<Result<Bytes, String>> {
        Box::pin(async move {
            match &body[..] {
                b"refuse" => Err(format!("not for {}", from.0)),
                b"hang" => std::future::pending().await,
                _ => Ok(body),
            }
        })
    }

    fn non_peer_call(&self, identity: &Identity, _: Channel, body: Bytes) -> Pending<Result<Bytes, String>> {
        let answer = format!("{} to {}: {}", self.name, identity.name, String::from_utf8_lossy(&body));
        Box::pin(async move { if body == "refuse" { Err(answer) } else { Ok(answer.into()) } })
    }

    fn admit(&self, peer: StoreId) -> Pending<Result<(), String>> {
        let is_refused = *self.refuses.borrow();
        if is_refused {
            let _ = self.events.send(Event::Refused(peer));
        }
        Box::pin(async move { if is_refused { Err("refused by the test".to_owned()) } else { Ok(()) } })
    }

    fn reachable(&self, store: StoreId, up: bool) {
        let _ = self.events.send(Event::Reachable(store, up));
    }

    fn pause(&self) -> Option<Pending<()>> {
        let mut paused = self.paused.clone();
        let is_paused = *paused.borrow();
        is_paused.then(|| {
            Box::pin(async move {
                let _ = paused.wait_for(|paused| !paused).await;
            }) as Pending<()>
        })
    }
}

/// A node that consists only of a transport.
struct Node {
    transport: Transport,
    store: StoreId,
    address: String,
    events: Receiver<Event>,
    paused: watch::Sender<bool>,
    refuses: watch::Sender<bool>,
}

type Result<T, E> = std::result::Result<T, E>;

fn identity(store: u64) -> Identity {
    Identity {
        store: StoreId(store),
        name: format!("n{store}"),
        cluster: Some(1),
        empty: false,
        map_version: 0,
        life: 0,
    }
}

fn settings() -> TransportSettings {
    TransportSettings {
        lanes: LANES,
        queue_bytes_max: 1 << 20,
        frame_bytes_max: 1 << 20,
        ping_every: Duration::from_millis(20),
        // Long enough that sessions survive on a busy machine. Tests of the silence timeout override it.
        silence_max: Duration::from_secs(10),
        connect_time_max: HANG,
        backoff_first: Duration::from_millis(1),
        backoff_max: Duration::from_millis(20),
        ..TransportSettings::default()
    }
}

impl Node {
    fn start(store: u64) -> Node {
        Node::with(identity(store), settings(), "127.0.0.1:0")
    }

    fn with(identity: Identity, settings: TransportSettings, at: &str) -> Node {
        let listener = TcpListener::bind(at).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (sender, events) = channel();
        let paused = watch::Sender::new(false);
        let refuses = watch::Sender::new(false);
        let name = identity.name.clone();
        let handler =
            Recorder { events: sender, paused: paused.subscribe(), refuses: refuses.subscribe(), name };
        let store = identity.store;
        let transport = Transport::start(settings, listener, identity, Arc::new(handler)).unwrap();
        Node { transport, store, address, events, paused, refuses }
    }

    fn knows(&self, others: &[&Node]) {
        let others: Vec<_> = others.iter().map(|other| (other.store, other.address.clone())).collect();
        self.transport.set_peers(&others);
    }

    fn next(&self) -> Event {
        self.events.recv_timeout(HANG).expect("an event")
    }

    /// Waits for this event, skipping any others.
    fn sees(&self, wanted: &Event) {
        while self.next() != *wanted {}
    }

    fn sees_up(&self, other: &Node) {
        self.sees(&Event::Reachable(other.store, true));
    }

    fn send(&self, to: &Node, lane: Lane, body: &'static str) -> Result<(), NotSent> {
        self.transport.send(to.store, lane, Channel::Shard, body.into())
    }

    fn message(&self, lane: Lane, body: &'static str) -> Event {
        Event::Message(self.store, lane, Channel::Shard, body.into())
    }
}

/// Starts nodes and waits until all of them are connected to each other.
fn connected_nodes(stores: &[u64]) -> Vec<Node> {
    let nodes: Vec<_> = stores.iter().map(|store| Node::start(*store)).collect();
    let all: Vec<_> = nodes.iter().collect();
    nodes.iter().for_each(|node| node.knows(&all));
    for node in &nodes {
        let mut missing = nodes.len() - 1;
        while missing > 0 {
            missing -= usize::from(matches!(node.next(), Event::Reachable(_, true)));
        }
    }
    nodes
}

fn run<T>(what: impl Future<Output = T>) -> T {
    runtime().unwrap().block_on(what)
}

/// Returns the handshake parameters for a fake node.
fn rules(store: u64) -> SessionRules<'static> {
    SessionRules {
        identity: identity(store),
        lanes: LANES,
        secret: None,
        previous_secret: None,
        tls: None,
        is_tls_optional: false,
    }
}

fn request(purpose: Purpose) -> DialRequest {
    DialRequest { purpose, session: 5, expected: None }
}
