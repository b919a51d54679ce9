//! Open connections of the Redis protocol and running HTTP requests, for `CLIENT LIST`, `CLIENT KILL` and the idle
//! timeout.

pub(crate) mod blocked;
pub(crate) mod credentials;
pub(crate) mod credentials_of_nodes;
pub(crate) mod event_filter;
pub(crate) mod mailbox;
pub(crate) mod monitors;
pub(crate) mod pause;
pub(crate) mod problems;
pub(crate) mod progress;
pub(crate) mod renewal;
pub(crate) mod staleness;
pub(crate) mod standbys;
pub(crate) mod tracking_table;
pub(crate) mod users_file;

use crate::acl::{DEFAULT, Identity, Rights, UserTable};
use crate::base::endpoint::Endpoint;
use crate::clients::mailbox::Mailbox;
use crate::memory::{Account, Memory, Reservation};
use blocked::Blocked;
use bytes::Bytes;
use kvorum_node::{NamespaceId, NamespaceInfo};
use parking_lot::Mutex;
use progress::Progress;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// A connection of the Redis protocol, or an HTTP request.
pub(crate) struct Client {
    pub(crate) id: u64,
    /// The listener that accepted the connection.
    pub(crate) endpoint: Endpoint,
    account: Arc<Account>,
    descriptor: RawFd,
    pub(crate) local_address: SocketAddr,
    opened: Instant,
    /// The time of the client's last input, in milliseconds since the connection was opened.
    active_ms: AtomicU64,
    /// Whether the server is currently executing commands of this client.
    busy: AtomicBool,
    pub(crate) progress: Progress,
    pub(crate) facts: Mutex<ClientAttributes>,
    /// Numbers of subscribed channels, patterns and shard channels.
    pub(crate) subscriptions: Arc<[AtomicUsize; 3]>,
    task: Mutex<Option<AbortHandle>>,
    /// The queue of push messages, such as publications and invalidations. Created on first use.
    mailbox: OnceLock<Arc<Mailbox>>,
    closed: AtomicBool,
    /// Whether the client is logged in, or needs no password.
    known: AtomicBool,
    /// Set while the connection changes users: whether it must close after its reply.
    acl_disconnect: Mutex<Option<bool>>,
    /// Whether the client is blocked waiting for elements.
    pub(crate) blocked: Blocked,
    /// The user names in the client's certificate, if certificate authentication is enabled.
    certificate: OnceLock<Vec<String>>,
    /// The number of commands that the client has sent, and the number of keys that it watches.
    commands: AtomicU64,
    pub(crate) watched: AtomicUsize,
}

/// Connection attributes that the client has set, and its most recent command.
#[derive(Debug, Clone)]
pub(crate) struct ClientAttributes {
    pub(crate) name: Bytes,
    pub(crate) user: Identity,
    pub(crate) library: Bytes,
    pub(crate) library_version: Bytes,
    pub(crate) namespace: NamespaceId,
    pub(crate) protocol: u8,
    /// The number of commands queued by `MULTI`, or `None` outside a transaction.
    pub(crate) queued: Option<usize>,
    pub(crate) last_command: &'static str,
    /// The trace id that the client has set with `CLIENT TRACE`, or empty if there is none.
    pub(crate) trace: Bytes,
    /// Whether the connection receives all commands (`MONITOR`).
    pub(crate) is_monitor: bool,
    pub(crate) no_touch: bool,
    /// Set while `CLIENT TRACKING` is on: whether it is in broadcast mode, and the id of the connection to
    /// which invalidations are redirected, or 0 if they are not.
    pub(crate) tracking: Option<(bool, u64)>,
}

impl Client {
    /// Records that input has arrived and is being served.
    pub(crate) fn begin(&self, now: Instant) {
        self.note_activity(now);
        self.busy.store(true, Relaxed);
    }

    /// Records that the input has been served. The client was not idle while it waited for a blocking command.
    pub(crate) fn end(&self, now: Instant) {
        self.note_activity(now);
        self.busy.store(false, Relaxed);
        self.progress.activity.rest();
    }

    fn note_activity(&self, now: Instant) {
        let ms = u64::try_from(now.duration_since(self.opened).as_millis()).unwrap_or(u64::MAX);
        self.active_ms.store(ms, Relaxed);
    }

    /// Adds to the command count. Only the connection itself calls this, so no atomic read-modify-write is
    /// needed.
    pub(crate) fn add_commands(&self, count: usize) {
        self.commands.store(self.commands.load(Relaxed) + count as u64, Relaxed);
    }

    /// Time since the last input arrived or, if that is later, was served.
    pub(crate) fn idle(&self, now: Instant) -> Duration {
        now.duration_since(self.opened).saturating_sub(Duration::from_millis(self.active_ms.load(Relaxed)))
    }

    /// Time since the connection was accepted.
    pub(crate) fn age(&self, now: Instant) -> Duration {
        now.duration_since(self.opened)
    }

    /// Whether the connection has any subscription.
    pub(crate) fn is_subscriber(&self) -> bool {
        self.subscriptions.iter().any(|count| count.load(Relaxed) > 0)
    }

    /// The mailbox for messages such as publications and invalidations.
    pub(crate) fn mailbox(&self, memory: &Arc<Memory>) -> &Arc<Mailbox> {
        self.mailbox.get_or_init(|| Arc::new(Mailbox::new(Reservation::new(memory, &self.account))))
    }

    /// Discards all push messages that are queued for the client.
    pub(crate) fn empty_mailbox(&self) {
        if let Some(mailbox) = self.mailbox.get() {
            mailbox.take(usize::MAX);
        }
    }

    /// Whether the connection has ended.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Relaxed)
    }

    /// Ends the connection.
    pub(crate) fn kill(&self) {
        if let Some(task) = self.task.lock().take() {
            task.abort();
        }
    }

    /// The name of the client's user.
    pub(crate) fn user(&self) -> Bytes {
        self.facts.lock().user.name.clone()
    }

    /// Returns the rights of the client's user, or `None` if that user has been deleted.
    pub(crate) fn rights(&self, users: &UserTable) -> Option<Arc<Rights>> {
        users.current_rights(&self.facts.lock().user)
    }

    /// Returns the user names in the client's certificate, or `None` if the client presented no certificate
    /// or certificate authentication is disabled.
    pub(crate) fn certificate(&self) -> Option<&[String]> {
        self.certificate.get().map(Vec::as_slice)
    }

    /// Sets the user names from the client's certificate. Called before the connection is served.
    pub(crate) fn set_certificate(&self, names: Option<Vec<String>>) {
        if let Some(names) = names {
            let _ = self.certificate.set(names);
        }
    }

    /// Sets the user that the connection is authenticated as.
    pub(crate) fn set_user(&self, user: &Identity) {
        self.facts.lock().user = user.clone();
    }

    /// Records whether the client is logged in, or needs no password.
    pub(crate) fn set_authenticated(&self, is_known: bool) {
        self.known.store(is_known, Relaxed);
    }

    /// Postpones the effect of [`Client::disconnect_for_acl`] while the connection itself changes users, so that
    /// it can send its reply first.
    pub(crate) fn postpone_acl_disconnect(&self) {
        *self.acl_disconnect.lock() = Some(false);
    }

    /// Returns whether a disconnect was requested since [`Client::postpone_acl_disconnect`], so that the connection must
    /// close itself after its reply. If not, the postponement ends.
    pub(crate) fn take_acl_disconnect(&self) -> bool {
        let mut postponed = self.acl_disconnect.lock();
        *postponed = postponed.filter(|is_due| *is_due);
        postponed.is_some()
    }

    /// Closes the connection because of its user's permissions. While the connection itself is changing users, only
    /// notes that it must close after its reply.
    pub(crate) fn disconnect_for_acl(&self) {
        match &mut *self.acl_disconnect.lock() {
            Some(is_due) => *is_due = true,
            None => self.kill(),
        }
    }

    /// The flags of `CLIENT LIST`, in Redis' order. `H` marks an HTTP request.
    pub(crate) fn flag_letters(&self, facts: &ClientAttributes) -> String {
        let tracks = facts.tracking.is_some();
        let flag_letters = [
            (facts.is_monitor, 'O'),
            (self.is_subscriber(), 'P'),
            (facts.queued.is_some(), 'x'),
            (self.blocked.is_on(), 'b'),
            (tracks, 't'),
            (facts.tracking.is_some_and(|(is_broadcast, _)| is_broadcast), 'B'),
            (self.account.is_spared(), 'e'),
            (facts.no_touch, 'T'),
            (self.endpoint == Endpoint::Http, 'H'),
        ];

        let flag_letters: String =
            flag_letters.into_iter().filter(|(is_set, _)| *is_set).map(|(_, letter)| letter).collect();
        if flag_letters.is_empty() { "N".to_owned() } else { flag_letters }
    }

    /// The memory account of the connection.
    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// The client's address.
    pub(crate) fn address(&self) -> SocketAddr {
        self.account.peer()
    }

    /// Formats the connection's line in `CLIENT LIST`, without a line terminator. Only buffers in use are
    /// counted, and the fields of Redis that have no counterpart here are constants. `namespaces` lists all namespaces.
    pub(crate) fn line(&self, now: Instant, namespaces: &[NamespaceInfo]) -> String {
        let facts = self.facts.lock().clone();
        let mut line = format!(
            "id={} addr={} laddr={} fd={} name={}",
            self.id,
            self.address(),
            self.local_address,
            self.descriptor,
            String::from_utf8_lossy(&facts.name)
        );

        let [channels, patterns, shard_channels] =
            self.subscriptions.each_ref().map(|count| count.load(Relaxed));
        let flags = self.flag_letters(&facts);
        let redirect = facts.tracking.map_or(-1, |(_, to)| i64::try_from(to).unwrap_or(i64::MAX));
        let queued = facts.queued.map_or(-1, |count| i64::try_from(count).unwrap_or(i64::MAX));
        let [input, waiting, unsent] = self.account.parts();
        let total = input + waiting + unsent;
        let watched = self.watched.load(Relaxed);
        let [received, sent] = self.account.traffic();

        // Writing to a `String` cannot fail.
        let _ = write!(
            line,
            " age={} idle={} flags={flags} db={} sub={channels} psub={patterns} ssub={shard_channels} multi={queued} watch={watched} qbuf={input} qbuf-free=0 argv-mem=0 multi-mem={waiting} \
             rbs=0 rbp=0 obl=0 oll={} omem={unsent} tot-mem={total} events=r cmd={} user={} redir={redirect} resp={} lib-name={} lib-ver={} \
             tot-net-in={received} tot-net-out={sent} tot-cmds={} ns={}",
            now.duration_since(self.opened).as_secs(),
            self.idle(now).as_secs(),
            facts.namespace.number().map_or(-1, i32::from),
            u8::from(unsent > 0),
            facts.last_command,
            String::from_utf8_lossy(&facts.user.name),
            facts.protocol,
            String::from_utf8_lossy(&facts.library),
            String::from_utf8_lossy(&facts.library_version),
            self.commands.load(Relaxed),
            namespaces.iter().find(|info| info.id == facts.namespace).map_or("", |info| &info.name),
        );
        line
    }
}

/// Returns whether a running HTTP request may continue.
pub(crate) type IsAllowed = Box<dyn Fn() -> bool + Send + Sync>;

/// A running HTTP request.
struct Request {
    client: Arc<Client>,
    is_allowed: IsAllowed,
}

/// All open connections.
#[derive(Default)]
pub(crate) struct Clients {
    next_id: AtomicU64,
    /// Connections of all protocols, HTTP included.
    connections: AtomicUsize,
    open: Mutex<BTreeMap<u64, Arc<Client>>>,
    /// There is at most one for each HTTP connection.
    requests: Mutex<BTreeMap<u64, Arc<Request>>>,
}

impl Clients {
    /// Counts a new connection of any protocol, unless there are `max` already.
    pub(crate) fn try_acquire_slot(&self, max: usize) -> bool {
        self.connections.try_update(Relaxed, Relaxed, |count| (count < max).then_some(count + 1)).is_ok()
    }

    /// Counts a closed connection; the counterpart of [`try_acquire_slot`](Clients::try_acquire_slot).
    pub(crate) fn release_slot(&self) {
        self.connections.fetch_sub(1, Relaxed);
    }

    /// Open connections of all protocols.
    pub(crate) fn count(&self) -> usize {
        self.connections.load(Relaxed)
    }

    /// Returns the number of open HTTP connections.
    pub(crate) fn http_count(&self) -> usize {
        self.count().saturating_sub(self.open.lock().len())
    }

    /// Registers a connection of the Redis protocol.
    pub(crate) fn open(
        &self,
        account: Arc<Account>,
        descriptor: RawFd,
        local_address: SocketAddr,
        endpoint: Endpoint,
    ) -> Arc<Client> {
        let client = self.make(account, descriptor, local_address, endpoint);
        self.open.lock().insert(client.id, Arc::clone(&client));
        client
    }

    /// Creates a client without adding it to the list of open connections.
    pub(crate) fn make(
        &self,
        account: Arc<Account>,
        descriptor: RawFd,
        local_address: SocketAddr,
        endpoint: Endpoint,
    ) -> Arc<Client> {
        Arc::new(Client {
            id: self.next_id.fetch_add(1, Relaxed) + 1,
            endpoint,
            account,
            descriptor,
            local_address,
            opened: crate::base::time::now(),
            active_ms: AtomicU64::new(0),
            busy: AtomicBool::new(false),
            progress: Progress::default(),
            facts: Mutex::new(ClientAttributes {
                name: Bytes::new(),
                user: Identity::named(DEFAULT),
                library: Bytes::new(),
                library_version: Bytes::new(),
                namespace: NamespaceId::ZERO,
                protocol: 2,
                queued: None,
                last_command: "NULL",
                trace: Bytes::new(),
                is_monitor: false,
                no_touch: false,
                tracking: None,
            }),
            subscriptions: Arc::default(),
            task: Mutex::new(None),
            mailbox: OnceLock::new(),
            closed: AtomicBool::new(false),
            known: AtomicBool::new(true),
            acl_disconnect: Mutex::default(),
            blocked: Blocked::default(),
            certificate: OnceLock::new(),
            commands: AtomicU64::new(0),
            watched: AtomicUsize::new(0),
        })
    }

    /// Stores the task that serves the connection, so that `CLIENT KILL` and the idle timeout can
    /// end it.
    pub(crate) fn set_task(client: &Client, task: AbortHandle) {
        *client.task.lock() = Some(task);
    }

    /// Removes a closed connection from the list.
    pub(crate) fn close(&self, client: &Client) {
        client.closed.store(true, Relaxed);
        self.open.lock().remove(&client.id);
    }

    /// Registers an HTTP request. Killing it closes its connection.
    pub(crate) fn begin_request(&self, client: &Arc<Client>, is_allowed: IsAllowed) {
        *client.task.lock() = client.account.task();
        self.requests.lock().insert(client.id, Arc::new(Request { client: Arc::clone(client), is_allowed }));
    }

    /// Removes an HTTP request. Its connection may go on to serve another user.
    pub(crate) fn end_request(&self, client: &Client) {
        *client.task.lock() = None;
        self.requests.lock().remove(&client.id);
    }

    /// Ends the HTTP requests whose user, token or permission no longer exists.
    pub(crate) fn end_revoked_requests(&self) {
        let requests: Vec<_> = self.requests.lock().values().cloned().collect();
        for request in requests.iter().filter(|request| !(request.is_allowed)()) {
            request.client.disconnect_for_acl();
        }
    }

    /// The connection of the Redis protocol with this id.
    pub(crate) fn find(&self, id: u64) -> Option<Arc<Client>> {
        self.open.lock().get(&id).cloned()
    }

    /// The connections of the Redis protocol and the running HTTP requests, the oldest first.
    pub(crate) fn with_requests(&self) -> Vec<Arc<Client>> {
        let mut all = self.list();
        all.extend(self.requests.lock().values().map(|request| Arc::clone(&request.client)));
        all.sort_by_key(|client| client.id);
        all
    }

    /// The connections of the Redis protocol, the oldest first.
    pub(crate) fn list(&self) -> Vec<Arc<Client>> {
        self.open.lock().values().cloned().collect()
    }

    /// Closes connections that must authenticate and have not done so within `limit`, because they use up
    /// connection slots.
    pub(crate) fn close_unauthenticated(&self, limit: Duration, now: Instant) {
        for client in &self.list() {
            if !client.known.load(Relaxed) && now.duration_since(client.opened) > limit {
                client.kill();
            }
        }
    }

    /// Closes connections that have been idle for longer than `limit`.
    pub(crate) fn close_idle(&self, limit: Duration, now: Instant) {
        for client in self.list() {
            // Subscribers, monitors and clients of the Sentinel listener only receive, so a lack of input
            // does not mean that they are idle.
            let listens = || {
                client.is_subscriber()
                    || client.facts.lock().is_monitor
                    || client.endpoint == Endpoint::Sentinel
            };
            let is_idle = !client.busy.load(Relaxed) && client.idle(now) > limit && !listens();
            if is_idle {
                client.kill();
            }
        }
    }
}
