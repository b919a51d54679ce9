//! The state shared by a transport's threads, and the tasks that maintain sessions with peers and accept
//! incoming connections.

use crate::backoff::Backoff;
use crate::certificates::Certificates;
use crate::connect::{
    DialRequest, Established, IncomingConnection, SessionRules, UNREACHABLE, accept, dial, read_greeting,
};
use crate::connection::{Connection, Io, PingSettings};
use crate::handshake::{Greeting, Hello, Purpose, judge, put_identity, read_identity};
use crate::one_shot;
use crate::peers::{Peers, Reachability, Session, SessionLanes};
use crate::send_queue::{Link, LinkLimits};
use crate::tls::Tls;
use crate::types::{Handler, Identity, TransportSettings};
use bytes::BytesMut;
use hashbrown::HashMap;
use kvorum_sync::{Lane, StoreId};
use parking_lot::{Mutex, RwLock};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// The maximum number of incoming connections that are in a handshake or serving a call outside a session.
const UNAUTHENTICATED_MAX: usize = 256;

/// The maximum number of warnings remembered in order to log each only once.
const WARNINGS_MAX: usize = 256;

/// A bulk connection may be unused for months, until an election needs it. Pings keep a firewall from dropping it, or
/// reveal that one has. Its times are these multiples of those of a control connection.
const BULK_PING_FACTOR: u32 = 3;
const BULK_SILENCE_FACTOR: u32 = 4;

// During a transfer the sender hears only the receiver's pings, because its own wait behind the pieces. The margin between
// those pings and the limit on silence must therefore not shrink.
const _: () = assert!(BULK_SILENCE_FACTOR >= BULK_PING_FACTOR);

pub(super) struct Sessions {
    pub(super) settings: TransportSettings,
    pub(super) certificates: Option<Arc<Certificates<Tls>>>,
    pub(super) identity: RwLock<Identity>,
    pub(super) handler: Arc<dyn Handler>,
    pub(super) peers: Peers,
    pub(super) control: Handle,
    /// The runtimes of the threads that run the data connections (lanes) to peers.
    pub(super) data: Vec<Handle>,
    pub(super) unauthenticated: Arc<Semaphore>,
    begun: Instant,
    /// The last warning about each node or address.
    warnings: Mutex<HashMap<String, String>>,
}

/// A guard that reports why a connection ended, even if its task was aborted.
struct ConnectionEndGuard<F: FnMut(&str)> {
    on_end: F,
    reason: String,
}

impl<F: FnMut(&str)> Drop for ConnectionEndGuard<F> {
    fn drop(&mut self) {
        (self.on_end)(&self.reason);
    }
}

impl Sessions {
    pub(super) fn new(
        settings: TransportSettings,
        certificates: Option<Arc<Certificates<Tls>>>,
        identity: Identity,
        handler: Arc<dyn Handler>,
        control: Handle,
        data: Vec<Handle>,
    ) -> Arc<Sessions> {
        Arc::new(Sessions {
            settings,
            certificates,
            identity: RwLock::new(identity),
            handler,
            peers: Peers::default(),
            control,
            data,
            unauthenticated: Arc::new(Semaphore::new(UNAUTHENTICATED_MAX)),
            begun: Instant::now(),
            warnings: Mutex::default(),
        })
    }

    pub(super) fn me(&self) -> StoreId {
        self.identity.read().store
    }

    /// Returns the runtime of the thread that runs the connections of `lane`. Bulk connections stay off the threads that
    /// serve clients.
    fn thread_of(&self, lane: Lane) -> &Handle {
        let Lane::Data(number) = lane else { return &self.control };
        let thread =
            usize::from(number).checked_rem(self.data.len()).and_then(|thread| self.data.get(thread));
        thread.unwrap_or(&self.control)
    }

    pub(super) fn rules(&self) -> SessionRules<'_> {
        SessionRules {
            identity: self.identity.read().clone(),
            lanes: self.settings.lanes.max(1),
            secret: self.settings.secret.as_ref(),
            previous_secret: self.settings.previous_secret.as_ref().map(Option::as_ref),
            is_tls_optional: self.settings.is_tls_optional,
            tls: self.certificates.as_ref().map(|certificates| certificates.in_use()),
        }
    }

    pub(super) fn bounds(&self) -> LinkLimits {
        let TransportSettings { queue_bytes_max, frame_bytes_max, .. } = self.settings;
        LinkLimits { queue_bytes_max, frame_bytes_max }
    }

    /// Runs a future with the connect timeout.
    pub(super) async fn with_connect_timeout<T>(
        &self,
        future: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        let timeout = self.settings.connect_time_max;
        tokio::time::timeout(timeout, future)
            .await
            .unwrap_or_else(|_| Err(format!("{UNREACHABLE}timed out after {} ms", timeout.as_millis())))
    }

    /// Logs why a connection failed, once until the reason changes or a connection succeeds. An unreachable
    /// peer is only logged at info level: nodes start at different times, and one that stays down is reported
    /// as a cluster problem.
    pub(super) fn log_warning(&self, about: &str, reason: &str) {
        let mut warnings = self.warnings.lock();
        if warnings.len() >= WARNINGS_MAX {
            warnings.clear();
        }
        if warnings.insert(about.to_owned(), reason.to_owned()).as_deref() == Some(reason) {
            return;
        }

        if reason.starts_with(UNREACHABLE) {
            tracing::info!(event = "peer_unreachable", peer = about, "no session with {about} yet: {reason}");
        } else {
            tracing::warn!(event = "peer_refused", peer = about, "no session with {about}: {reason}");
        }
    }

    pub(super) fn clear_warning(&self, about: &str) {
        self.warnings.lock().remove(about);
    }

    /// Updates this node's identity and sends it to all peers.
    pub(super) fn set_identity(&self, identity: Identity) {
        let mut body = BytesMut::new();
        put_identity(&identity, &mut body);
        let body = body.freeze();

        *self.identity.write() = identity;
        for session in self.peers.sessions() {
            session.control.send_own(crate::frame::Kind::Identity, body.clone());
        }
    }

    /// Notifies the handler when peers become reachable or unreachable. A peer that has lost a connection and regained it
    /// between two checks is reported as down and then as up.
    pub(super) async fn report_reachability(self: Arc<Self>) {
        let mut reported: HashMap<StoreId, Reachability> = HashMap::new();
        loop {
            self.peers.changed.notified().await;
            for (store, current) in self.peers.reach() {
                let before = reported.insert(store, current).unwrap_or_default();
                let is_lost = before.up && (!current.up || before.losses != current.losses);
                if is_lost {
                    self.handler.reachable(store, false);
                }
                if current.up && (is_lost || !before.up) {
                    self.handler.reachable(store, true);
                }
            }
        }
    }

    /// Maintains a session with a node for as long as it is a peer. The node with the lower store id dials;
    /// the other dials only if it has waited without being called.
    pub(super) async fn maintain_session(self: Arc<Self>, peer: StoreId) {
        let settings = &self.settings;
        let me = self.me();
        let mut backoff = self.backoff(peer, 0);
        loop {
            if me > peer {
                tokio::time::sleep(settings.silence_max).await;
            }

            if let Some(session) = self.peers.session(peer) {
                session.control.closed().await;
                continue;
            }

            let Some(address) = self.peers.address(peer) else { return };
            let about = format!("{} at {address}", self.peers.name(peer));
            match self.dial_session(peer, &address).await {
                Ok((session, io)) => {
                    self.clear_warning(&about);
                    backoff.succeeded();
                    self.run_session(&session, io).await;
                }
                Err(reason) => self.log_warning(&about, &reason),
            }

            tokio::time::sleep(backoff.wait()).await;
        }
    }

    /// Dials the control connection of a new session with `peer`, registers the session, and spawns the tasks that dial
    /// its data connections. The caller must run the returned control connection.
    async fn dial_session(
        self: &Arc<Self>,
        peer: StoreId,
        address: &str,
    ) -> Result<(Arc<Session>, Box<dyn Io>), String> {
        let number =
            getrandom::u64().map_err(|error| format!("cannot get random bytes from the system: {error}"))?;
        let request = DialRequest { purpose: Purpose::Control, session: number, expected: Some(peer) };
        let rules = self.rules();
        let Established { io, hello } = self.with_connect_timeout(dial(&rules, address, request)).await?;

        let session = self.session(&hello, number, self.me());
        self.peers.begin(&session)?;

        for lane in session.lanes.iter() {
            let keep = Arc::clone(self).maintain_lane(Arc::clone(&session), lane, address.to_owned());
            self.thread_of(lane).spawn(keep);
        }
        Ok((session, io))
    }

    /// Creates a session with the peer that has sent `hello`.
    fn session(&self, hello: &Hello, number: u64, dialler: StoreId) -> Arc<Session> {
        let identity = hello.identity.clone();
        let data = hello.lanes.min(self.settings.lanes).max(1);
        let lanes = SessionLanes { data };

        let control = Link::new(Lane::Control, self.bounds(), self.peers.counts(identity.store));
        Session::new(identity, number, dialler, lanes, control)
    }

    /// Maintains a data or bulk connection of a session that this node dialled, reconnecting as needed.
    async fn maintain_lane(self: Arc<Self>, session: Arc<Session>, lane: Lane, address: String) {
        let number = if let Lane::Data(number) = lane { number } else { session.lanes.data };
        // The lane's number varies the seed of the jitter, so that a session's connections do not all redial at once.
        let mut backoff = self.backoff(session.peer, u64::from(number) + 1);
        let about = format!("{} at {address}, {}", self.peers.name(session.peer), lane_name(lane));

        let keep = async {
            loop {
                let request = DialRequest {
                    purpose: Purpose::of_lane(lane),
                    session: session.number,
                    expected: Some(session.peer),
                };
                let rules = self.rules();
                match self.with_connect_timeout(dial(&rules, &address, request)).await {
                    Ok(established) => {
                        self.clear_warning(&about);
                        let was_used =
                            self.run_lane(session.peer, session.number, lane, established.io).await;
                        if was_used {
                            backoff.succeeded();
                        }
                    }
                    Err(reason) => self.log_warning(&about, &reason),
                }
                tokio::time::sleep(backoff.wait()).await;
            }
        };

        tokio::select! {
            () = keep => {}
            () = session.control.closed() => {}
        }
    }

    /// Runs a session's control connection until it ends. A guard then closes the whole session, even if the task is
    /// aborted.
    async fn run_session(self: &Arc<Self>, session: &Arc<Session>, io: Box<dyn Io>) {
        let on_end = |reason: &str| self.peers.end(session, reason);
        let mut end_guard = ConnectionEndGuard { on_end, reason: "closed by this node".to_owned() };

        let sessions = Arc::clone(self);
        let this_session = Arc::clone(session);
        let on_identity = move |body: &[u8]| sessions.receive_identity(&this_session, body);
        let TransportSettings { ping_every, silence_max, .. } = self.settings;
        let pings = PingSettings { ping_every, silence_max, begun: self.begun };
        let link = Arc::clone(&session.control);
        let connection =
            Connection::new(session.peer, link, Arc::clone(&self.handler), Arc::new(on_identity));

        let name = session.identity.lock().name.clone();
        tracing::info!(event = "peer_connected", peer = name, "session with {name} is up");
        end_guard.reason = connection.run(io, Some(pings)).await;
        tracing::info!(event = "peer_lost", peer = name, "session with {name} ended: {}", end_guard.reason);
    }

    /// Attaches a data or bulk connection to the session with `peer`, and runs it until it ends. A guard then detaches
    /// it, even if the task is aborted. Returns false if the connection was refused.
    async fn run_lane(&self, peer: StoreId, session: u64, lane: Lane, io: Box<dyn Io>) -> bool {
        let link = Link::new(lane, self.bounds(), self.peers.counts(peer));
        let about = format!("{}, {}", self.peers.name(peer), lane_name(lane));
        let admitted = self.handler.admit(peer).await;
        if let Err(reason) = admitted.and_then(|()| self.peers.attach(peer, session, &link)) {
            self.log_warning(&about, &reason);
            return false;
        }
        self.clear_warning(&about);

        let on_end = |reason: &str| self.peers.detach(peer, &link, reason);
        let mut end_guard = ConnectionEndGuard { on_end, reason: "closed by this node".to_owned() };
        let no_identity = Arc::new(|_: &[u8]| Err("received an identity on a data lane".to_owned()));
        let connection = Connection::new(peer, Arc::clone(&link), Arc::clone(&self.handler), no_identity);

        // A bulk connection may be unused for months, so pings keep a firewall from dropping it, or reveal that one has.
        let bulk_pings = PingSettings {
            ping_every: self.settings.ping_every * BULK_PING_FACTOR,
            silence_max: self.settings.silence_max * BULK_SILENCE_FACTOR,
            begun: self.begun,
        };
        end_guard.reason = connection.run(io, (lane == Lane::Bulk).then_some(bulk_pings)).await;
        true
    }

    /// Stores the changed identity that a session's peer has sent. Fails if it is malformed, has another store id, or
    /// belongs to another cluster.
    fn receive_identity(&self, session: &Session, mut body: &[u8]) -> Result<(), String> {
        let identity = read_identity(&mut body).ok_or("it sent a malformed identity")?;

        if identity.store != session.peer {
            return Err("it sent an identity with a different store id".into());
        }

        judge(&self.identity.read(), &identity)?;
        *session.identity.lock() = identity;
        Ok(())
    }

    /// Accepts incoming connections, and serves each in a task of its own. A connection is dropped if too many are
    /// still in their handshake.
    pub(super) async fn listen(self: Arc<Self>, listener: TcpListener) {
        let mut backoff = self.backoff(self.me(), 0);
        loop {
            match listener.accept().await {
                Ok((stream, from)) => {
                    backoff.succeeded();
                    let Ok(permit) = Arc::clone(&self.unauthenticated).try_acquire_owned() else {
                        self.log_warning(&from.ip().to_string(), "too many concurrent handshakes");
                        continue;
                    };

                    let sessions = Arc::clone(&self);
                    tokio::spawn(async move {
                        let about = from.ip().to_string();
                        if let Err(reason) = Arc::clone(&sessions).greet(stream, permit, &about).await {
                            sessions.log_warning(&about, &reason);
                        }
                    });
                }
                Err(error) => {
                    // A failed `accept` usually means that file descriptors have run out. Wait for some to be
                    // released.
                    self.log_warning("incoming peers", &error.to_string());
                    tokio::time::sleep(backoff.wait()).await;
                }
            }
        }
    }

    /// Reads the greeting of an incoming connection, and serves it according to its purpose: a data connection moves to
    /// the thread of its lane, a one-off call is answered, and a control connection runs here until its session ends.
    /// `permit` counts the connection against the limit on concurrent handshakes.
    async fn greet(
        self: Arc<Self>,
        mut stream: TcpStream,
        permit: tokio::sync::OwnedSemaphorePermit,
        about: &str,
    ) -> Result<(), String> {
        let greeting = self.with_connect_timeout(read_greeting(&mut stream)).await?;

        let rules = self.rules();
        let (Greeting { purpose, .. }, _) = greeting;
        if let Some(lane) = purpose.joining_lane() {
            // A Tokio stream is bound to its runtime, so it moves to the other thread as a standard one.
            let stream = stream.into_std().map_err(|error| error.to_string())?;
            let sessions = Arc::clone(&self);
            let about = about.to_owned();
            self.thread_of(lane).spawn(async move {
                let accepted = sessions.accept_lane(stream, greeting, lane, permit).await;
                if let Err(reason) = accepted {
                    sessions.log_warning(&about, &reason);
                }
            });
            return Ok(());
        }

        let guest = self.with_connect_timeout(accept(&rules, stream, greeting)).await?;
        if purpose == Purpose::Ask {
            return one_shot::serve(&self, guest, permit).await;
        }

        let hello = &guest.hello;
        let dialler = hello.identity.store;
        let session = self.session(hello, hello.session, dialler);
        if let Err(reason) = self.peers.begin(&session) {
            return Err(guest.refuse(reason).await);
        }

        drop(permit);
        self.clear_warning(about);
        match self.with_connect_timeout(guest.welcome()).await {
            Ok(io) => self.run_session(&session, io).await,
            Err(reason) => self.peers.end(&session, &reason),
        }
        Ok(())
    }

    /// Completes the handshake of an incoming data or bulk connection on the thread of its lane, and runs it until it ends.
    /// Refuses it unless it belongs to the current session with its peer.
    async fn accept_lane(
        &self,
        stream: std::net::TcpStream,
        greeting: (Greeting, [u8; crate::handshake::GREETING_BYTES]),
        lane: Lane,
        permit: tokio::sync::OwnedSemaphorePermit,
    ) -> Result<(), String> {
        let stream = TcpStream::from_std(stream).map_err(|error| error.to_string())?;
        let rules = self.rules();
        let guest: IncomingConnection = self.with_connect_timeout(accept(&rules, stream, greeting)).await?;

        let peer = guest.hello.identity.store;
        let session = guest.hello.session;
        if self.peers.session(peer).is_none_or(|current| current.number != session) {
            return Err(guest.refuse("there is no such session".into()).await);
        }

        drop(permit);
        let io = self.with_connect_timeout(guest.welcome()).await?;
        self.run_lane(peer, session, lane, io).await;
        Ok(())
    }

    fn backoff(&self, peer: StoreId, salt: u64) -> Backoff {
        let TransportSettings { backoff_first, backoff_max, seed, .. } = self.settings;
        let first = backoff_first.max(Duration::from_millis(1));
        Backoff::new(first, backoff_max.max(first), seed ^ peer.0.rotate_left(17) ^ salt)
    }
}

fn lane_name(lane: Lane) -> String {
    match lane {
        Lane::Control => "control connection".to_owned(),
        Lane::Data(number) => format!("lane {number}"),
        Lane::Bulk => "bulk connection".to_owned(),
    }
}
