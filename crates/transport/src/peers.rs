//! The table of peers and their current sessions.

use crate::send_queue::Link;
use crate::stats::{PeerCounters, PeerStats, add};
use crate::types::{Identity, NotSent};
use hashbrown::HashMap;
use kvorum_sync::{Lane, StoreId};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

/// A session with one peer: a control connection, and the data and bulk connections that belong to it.
pub(super) struct Session {
    pub(super) peer: StoreId,
    /// The session number, chosen by the dialling side. Data connections use it to identify their session.
    pub(super) number: u64,
    /// The node that dialled.
    pub(super) dialler: StoreId,
    pub(super) control: Arc<Link>,
    pub(super) identity: Mutex<Identity>,
    pub(super) lanes: SessionLanes,
    /// The data connections in the order of their numbers, and then the bulk connection.
    data: Mutex<Vec<Option<Arc<Link>>>>,
}

/// The connections that a session has besides its control connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct SessionLanes {
    /// The number of data connections, at least one.
    pub(super) data: u8,
}

impl SessionLanes {
    pub(super) fn iter(self) -> impl Iterator<Item = Lane> {
        (0..self.data).map(Lane::Data).chain([Lane::Bulk])
    }
}

impl Session {
    pub(super) fn new(
        identity: Identity,
        number: u64,
        dialler: StoreId,
        lanes: SessionLanes,
        control: Arc<Link>,
    ) -> Arc<Session> {
        let data = Mutex::new(vec![None; lanes.iter().count()]);
        Arc::new(Session {
            peer: identity.store,
            number,
            dialler,
            control,
            identity: Mutex::new(identity),
            lanes,
            data,
        })
    }

    /// Returns the send queue of a connection, or `None` if that connection is down. Lane numbers wrap around at the
    /// session's number of lanes.
    fn link(&self, lane: Lane) -> Option<Arc<Link>> {
        let position = match lane {
            Lane::Data(number) => number.checked_rem(self.lanes.data)?,
            Lane::Bulk => self.lanes.data,
            Lane::Control => return Some(Arc::clone(&self.control)),
        };
        self.data.lock().get(usize::from(position))?.clone()
    }

    /// Returns whether the control connection and all data connections are up. The bulk connection does not count,
    /// because a transfer repeats what it has lost, and nothing else depends on that connection.
    fn is_whole(&self) -> bool {
        let data_lanes = usize::from(self.lanes.data);
        !self.control.is_closed() && self.data.lock().iter().take(data_lanes).all(Option::is_some)
    }

    fn queued_bytes(&self) -> usize {
        let data: usize = self.data.lock().iter().flatten().map(|link| link.queued_bytes()).sum();
        data + self.control.queued_bytes()
    }

    fn close(&self, reason: &str) {
        self.control.close(reason);
        for link in self.data.lock().iter().flatten() {
            link.close(reason);
        }
    }
}

/// The reason for refusing a session with a removed node, worded to apply to either side.
const STORE_REMOVED: &str = "its store was permanently removed from the cluster, or replaced";

/// The reason for refusing a node whose store id is in use by another process, worded to apply to either
/// side.
const DUPLICATE_STORE: &str =
    "another process with the same store has a session: one of them has a copy of its data directory";

/// Returns whether two different processes present the same permanent node id (store id), in which case the
/// existing session is kept. A restarted node is refused for this reason only until its previous session has
/// ended.
///
/// `life` is a random number for each run of a process.
fn is_duplicate_store(before: &Identity, now: &Identity) -> bool {
    before.life != now.life
}

#[derive(Default)]
struct Peer {
    /// The node's name in the cluster map, if it has one.
    name: Option<String>,
    /// The node's address, if this node should maintain a session with it.
    address: Option<String>,
    session: Option<Arc<Session>>,
    /// The number of control and data connections that were lost since startup.
    losses: u64,
    counts: Arc<PeerCounters>,
    keeper: Option<AbortHandle>,
}

/// Whether a peer is connected, and how often a connection to it has been lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Reachability {
    pub(super) up: bool,
    pub(super) losses: u64,
}

#[derive(Default)]
pub(super) struct Peers {
    peers: RwLock<HashMap<StoreId, Peer>>,
    /// The ids of the nodes that have left the cluster permanently.
    left: RwLock<BTreeSet<StoreId>>,
    /// Notified when the peers or their connections change.
    pub(super) changed: Notify,
}

impl Peers {
    pub(super) fn link(&self, to: StoreId, lane: Lane) -> Result<Arc<Link>, NotSent> {
        let peers = self.peers.read();
        let session = peers.get(&to).and_then(|peer| peer.session.as_ref());
        session.and_then(|session| session.link(lane)).ok_or(NotSent::Down)
    }

    pub(super) fn session(&self, of: StoreId) -> Option<Arc<Session>> {
        self.peers.read().get(&of)?.session.clone()
    }

    pub(super) fn address(&self, of: StoreId) -> Option<String> {
        self.peers.read().get(&of)?.address.clone()
    }

    /// Returns a node's name for log messages.
    pub(super) fn name(&self, of: StoreId) -> String {
        let known = self.peers.read().get(&of).and_then(|peer| peer.name.clone());
        known.unwrap_or_else(|| "a node".to_owned())
    }

    pub(super) fn set_names(&self, names: &[(StoreId, String)]) {
        let mut peers = self.peers.write();
        for (store, name) in names {
            if let Some(peer) = peers.get_mut(store) {
                peer.name = Some(name.clone());
            }
        }
    }

    pub(super) fn counts(&self, of: StoreId) -> Arc<PeerCounters> {
        Arc::clone(&self.peers.write().entry(of).or_default().counts)
    }

    pub(super) fn round_trip_micros(&self, of: StoreId) -> u64 {
        let peers = self.peers.read();
        peers.get(&of).map_or(0, |peer| peer.counts.round_trip_micros.load(Relaxed))
    }

    pub(super) fn is_congested(&self, store: StoreId) -> bool {
        let now = tokio::time::Instant::now();
        self.is_up(store) && self.counts(store).delays.lock().values().any(|meter| meter.is_congested(now))
    }

    /// Returns the peers of whose bulk connections only a part of the next frame has been read.
    pub(super) fn bulk_senders(&self) -> Vec<StoreId> {
        let peers = self.peers.read();
        let senders = peers.iter().filter(|(_, peer)| peer.counts.is_bulk_frame_arriving.load(Relaxed));
        senders.map(|(store, _)| *store).collect()
    }

    pub(super) fn is_up(&self, store: StoreId) -> bool {
        self.session(store).is_some_and(|session| session.is_whole())
    }

    /// Sets the peers to maintain sessions with, and closes the sessions of former peers. `keep` spawns the
    /// task that maintains the session with a new peer.
    pub(super) fn set(&self, wanted: &[(StoreId, String)], keep: impl Fn(StoreId) -> AbortHandle) {
        let mut peers = self.peers.write();
        let mut ended = Vec::new();
        for (store, peer) in peers.iter_mut() {
            if peer.address.is_some() && !wanted.iter().any(|(wanted, _)| wanted == store) {
                peer.address = None;
                ended.extend(peer.session.take());
                peer.losses += 1;
                if let Some(keeper) = peer.keeper.take() {
                    keeper.abort();
                }
            }
        }

        for (store, address) in wanted {
            let peer = peers.entry(*store).or_default();
            peer.address = Some(address.clone());
            peer.keeper.get_or_insert_with(|| keep(*store));
        }
        drop(peers);

        for session in ended {
            session.close("the node is no longer a peer");
        }
        self.changed.notify_one();
    }

    /// Refuses sessions with these removed nodes from now on, and closes existing ones.
    pub(super) fn set_left(&self, stores: BTreeSet<StoreId>) {
        let removed: Vec<StoreId> = stores.iter().copied().collect();
        // Update the set of removed nodes before closing their sessions, so that no new session can begin
        // afterwards.
        *self.left.write() = stores;
        let ended: Vec<_> = removed.into_iter().filter_map(|store| self.session(store)).collect();
        for session in ended {
            self.end(&session, STORE_REMOVED);
        }
    }

    /// Registers a session, replacing the previous one. If both sides dial at the same time, the session dialled by the
    /// lower store id wins. Fails if the peer has left the cluster, or if another process with its store id has an open
    /// session.
    pub(super) fn begin(&self, session: &Arc<Session>) -> Result<(), String> {
        let mut peers = self.peers.write();
        if self.left.read().contains(&session.peer) {
            return Err(STORE_REMOVED.into());
        }

        let peer = peers.entry(session.peer).or_default();
        let open_session = peer.session.as_ref().filter(|before| !before.control.is_closed());
        if let Some(previous) = open_session
            && is_duplicate_store(&previous.identity.lock(), &session.identity.lock())
        {
            return Err(DUPLICATE_STORE.into());
        }
        if let Some(previous) = open_session
            && previous.dialler < session.dialler
        {
            return Err("there is already a session, which the other side opened".into());
        }

        let previous = peer.session.replace(Arc::clone(session));
        peer.losses += u64::from(previous.is_some());
        add(&peer.counts.sessions, 1);
        drop(peers);

        if let Some(previous) = previous {
            previous.close("replaced by a newer session");
        }
        self.changed.notify_one();
        Ok(())
    }

    /// Attaches a data or bulk connection to the session with `peer`, and closes any earlier connection of the same lane.
    /// Fails unless `session` is the number of the current session.
    pub(super) fn attach(&self, peer: StoreId, session: u64, link: &Arc<Link>) -> Result<(), String> {
        let current = self.session(peer).filter(|current| current.number == session);
        let current = current.ok_or("there is no such session")?;
        let position = current.lanes.iter().position(|lane| lane == link.lane);

        let mut data = current.data.lock();
        let slot =
            position.and_then(|position| data.get_mut(position)).ok_or("the session has no such lane")?;
        let previous = slot.replace(Arc::clone(link));
        drop(data);

        if let Some(previous) = previous {
            previous.close("replaced by a newer connection");
            self.count_loss(peer, link.lane);
        }
        // The session may have been closed since it was looked up, too early to close this link with it.
        if current.control.is_closed() {
            link.close("the session ended");
        }

        self.changed.notify_one();
        Ok(())
    }

    /// Closes all connections of a session. Also unregisters it and counts the loss, unless a newer one has replaced it.
    pub(super) fn end(&self, session: &Arc<Session>, reason: &str) {
        let mut peers = self.peers.write();
        if let Some(peer) = peers.get_mut(&session.peer)
            && peer.session.as_ref().is_some_and(|current| Arc::ptr_eq(current, session))
        {
            peer.session = None;
            peer.losses += 1;
        }
        drop(peers);

        session.close(reason);
        self.changed.notify_one();
    }

    /// Removes a data or bulk connection that has ended from its session with `peer`.
    pub(super) fn detach(&self, peer: StoreId, link: &Arc<Link>, reason: &str) {
        link.close(reason);
        // The rest of a partly received frame will never arrive.
        link.note_partial_frame(false);
        let Some(session) = self.session(peer) else { return };

        // A newer connection may have replaced this one, and must stay.
        let mut data = session.data.lock();
        let slot = data.iter_mut().find(|slot| slot.as_ref().is_some_and(|other| Arc::ptr_eq(other, link)));
        let was_attached = slot.map(Option::take).is_some();
        drop(data);

        if was_attached {
            self.count_loss(peer, link.lane);
            self.changed.notify_one();
        }
    }

    pub(super) fn sessions(&self) -> Vec<Arc<Session>> {
        self.peers.read().values().filter_map(|peer| peer.session.clone()).collect()
    }

    pub(super) fn reach(&self) -> Vec<(StoreId, Reachability)> {
        let peers = self.peers.read();
        let reach = |peer: &Peer| {
            let up = peer.session.as_ref().is_some_and(|session| session.is_whole());
            Reachability { up, losses: peer.losses }
        };
        peers.iter().map(|(store, peer)| (*store, reach(peer))).collect()
    }

    pub(super) fn stats(&self) -> Vec<PeerStats> {
        let peers = self.peers.read();
        let mut stats: Vec<_> = peers
            .iter()
            .map(|(store, peer)| {
                let session = peer.session.as_ref();
                let up = session.is_some_and(|session| session.is_whole());
                let queued_bytes = session.map_or(0, |session| session.queued_bytes());
                PeerStats::of(*store, up, queued_bytes, &peer.counts)
            })
            .collect();

        stats.sort_unstable_by_key(|peer| peer.store);
        stats
    }

    /// Ends all sessions.
    pub(super) fn close(&self) {
        for session in self.sessions() {
            session.close("this node is shutting down");
        }
    }

    /// Counts a lost connection, unless it is one that [does not count](Session::is_whole).
    fn count_loss(&self, of: StoreId, lane: Lane) {
        if lane != Lane::Bulk
            && let Some(peer) = self.peers.write().get_mut(&of)
        {
            peer.losses += 1;
        }
    }
}
