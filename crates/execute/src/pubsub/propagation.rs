//! Propagates this node's subscriptions to the other nodes.
//!
//! A peer that becomes reachable gets a complete list of the subscriptions, in one or more messages, and from
//! then on only the changes. If it refuses a message, the complete list is sent again.

use super::held_messages::{HeldMessages, Message};
use super::names::Topic;
use super::wire::{Entry, List};
use bytes::Bytes;
use kvorum_sync::StoreId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::time::Duration;
use tokio::sync::Notify;

/// The approximate size in bytes of one message with which this node sends its subscriptions to a peer.
const PART_BYTES: usize = 1 << 20;

/// The overhead in bytes per channel or pattern in a subscription update.
const NAME_BYTES: usize = 16;

/// The maximum time that a new subscriber waits for the other nodes to confirm that they know of its
/// subscription.
const KNOWN_WITHIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Propagation {
    state: Mutex<PropagationState>,
    /// Notified when there are changes to send.
    has_changes: Notify,
    /// Notified when a peer has confirmed changes or become unreachable.
    peer_progress: Notify,
}

#[derive(Default)]
struct PropagationState {
    /// The number of changes to this node's subscriptions so far.
    changes: u64,
    /// The number of the last change that gave a channel or pattern its first subscriber on this node.
    last_new_name: u64,
    /// The number of the last subscription list that was started. Each number is used once.
    lists: u64,
    peers: BTreeMap<StoreId, Peer>,
}

/// The progress of sending this node's subscriptions to one reachable node.
struct Peer {
    /// The number of the subscription list that is being sent to this peer.
    list: u64,
    /// Whether the peer has confirmed the first message of this node's subscription list.
    has_begun: bool,
    /// The channels and patterns whose current number of subscribers the peer does not have yet.
    unknown: HashSet<(Topic, Bytes)>,
    /// The peer has confirmed all subscription changes up to this number.
    knows: u64,
    /// Whether a subscription update is in flight to the peer. The next one is sent after its confirmation.
    is_update_in_flight: bool,
    /// Set from the peer's refusal of a subscription update until the next retry. No subscriber waits for
    /// such a peer, which may refuse every update.
    has_refused: bool,
    held: HeldMessages,
}

/// One message of this node's subscription list, to be sent to a peer.
pub struct ListPart {
    pub to: StoreId,
    pub body: Bytes,
    /// Whether this message starts a new subscription list.
    pub(super) is_first: bool,
    list: u64,
    /// Once this message is confirmed, the peer has all subscription changes up to this number.
    knows: Option<u64>,
}

impl Propagation {
    /// Creates the state for sending subscriptions to peers. `start` must be higher than the number of any
    /// subscription list that this node has sent before.
    pub(super) fn new(start: u64) -> Propagation {
        let state = Mutex::new(PropagationState { lists: start, ..PropagationState::default() });
        Propagation { state, ..Propagation::default() }
    }

    /// Records a change in the number of subscribers of a channel or pattern, which must be sent to all
    /// peers. Later messages wait for the change if it `is_new_name`.
    pub(super) fn queue_change(&self, topic: Topic, name: &Bytes, is_new_name: bool) {
        let mut state = self.state.lock();
        state.changes += 1;
        if is_new_name {
            state.last_new_name = state.changes;
        }

        for peer in state.peers.values_mut() {
            peer.unknown.insert((topic, name.clone()));
        }

        if !state.peers.is_empty() {
            self.has_changes.notify_one();
        }
    }

    /// Records that a node has become reachable or unreachable. A node that becomes reachable is sent a
    /// complete list of this node's subscriptions, whose channels and patterns `all` yields. Returns the number
    /// of held messages that are lost. These wait until the node knows this node's subscriptions, and are kept only if it
    /// is reachable.
    pub(super) fn set_reachable<'n>(
        &self,
        store: StoreId,
        up: bool,
        all: impl Iterator<Item = (Topic, &'n Bytes)>,
    ) -> usize {
        let mut state = self.state.lock();
        let mut held = state.peers.remove(&store).map(|peer| peer.held).unwrap_or_default();

        if up {
            state.lists += 1;
            let peer = Peer {
                list: state.lists,
                has_begun: false,
                unknown: all.map(|(topic, name)| (topic, name.clone())).collect(),
                knows: 0,
                is_update_in_flight: false,
                has_refused: false,
                held: std::mem::take(&mut held),
            };
            state.peers.insert(store, peer);
            self.has_changes.notify_one();
        }

        drop(state);
        self.peer_progress.notify_waiters();
        held.len()
    }

    /// Passes a message to `send` if its node knows all names to which this node has subscribed so far.
    /// Otherwise [`handle_reply`](Self::handle_reply) sends it later.
    pub(super) fn send_after_subscriptions(&self, to: StoreId, message: Message, send: impl Fn(Message)) {
        let mut state = self.state.lock();
        let awaits = state.last_new_name;
        match state.peers.get_mut(&to).filter(|peer| peer.lacks(awaits)) {
            Some(peer) => peer.held.hold(awaits, message, send),
            None => {
                drop(state);
                send(message);
            }
        }
    }

    /// Resolves when there may be changes to send.
    pub(super) async fn pending_changes(&self) {
        self.has_changes.notified().await;
    }

    /// Lets subscription updates be sent again to the peers that have refused one.
    pub(super) fn retry_refused(&self) {
        for peer in self.state.lock().peers.values_mut() {
            peer.has_refused = false;
        }
    }

    /// Returns the next subscription update for each peer that needs one. `subscribers` returns the current
    /// count for a name. Those peers get no further update until their replies have been handled.
    pub(super) fn parts(&self, subscribers: impl Fn(Topic, &Bytes) -> u64) -> Vec<ListPart> {
        let mut state = self.state.lock();
        let changes = state.changes;

        let mut parts = Vec::new();
        for (to, peer) in state.peers.iter_mut().filter(|(_, peer)| peer.wants_more()) {
            peer.is_update_in_flight = true;

            let entries = peer.next_entries(&subscribers);
            let list = List { number: peer.list, is_first: !peer.has_begun, entries };
            // Only an update that leaves no name behind brings the peer up to the latest change.
            let knows = peer.unknown.is_empty().then_some(changes);
            parts.push(ListPart {
                to: *to,
                is_first: list.is_first,
                body: list.encode(),
                list: peer.list,
                knows,
            });
        }
        parts
    }

    /// Handles a peer's reply to a subscription update. After a refusal the whole list is sent again, with
    /// the names that `all` yields. Passes the messages to `send` that no longer wait for the peer.
    pub(super) fn handle_reply<'n>(
        &self,
        part: &ListPart,
        is_confirmed: bool,
        all: impl Iterator<Item = (Topic, &'n Bytes)>,
        send: impl Fn(Message),
    ) {
        let mut state = self.state.lock();
        let PropagationState { lists, peers, .. } = &mut *state;
        // Ignore the reply if this node has meanwhile started to send the peer a new subscription list.
        let Some(peer) = peers.get_mut(&part.to).filter(|peer| peer.list == part.list) else { return };
        peer.is_update_in_flight = false;

        if is_confirmed {
            peer.has_begun = true;
            peer.knows = peer.knows.max(part.knows.unwrap_or(0));
        } else {
            *lists += 1;
            peer.list = *lists;
            peer.has_begun = false;
            peer.has_refused = true;
            peer.unknown = all.map(|(topic, name)| (topic, name.clone())).collect();
        }

        // No message waits for a peer that has refused, because it may refuse every update. The messages are sent under
        // the lock, so that no later one overtakes them.
        let releases_up_to = if peer.has_refused { u64::MAX } else { peer.knows };
        peer.held.release(releases_up_to, send);
        drop(state);

        self.peer_progress.notify_waiters();
    }

    /// Waits until all reachable nodes have confirmed the changes so far, for a limited time.
    pub(super) async fn known(&self) {
        let wanted = self.state.lock().changes;
        let known = async {
            loop {
                let progress = self.peer_progress.notified();
                if !self.state.lock().peers.values().any(|peer| peer.lacks(wanted)) {
                    return;
                }
                progress.await;
            }
        };

        if tokio::time::timeout(KNOWN_WITHIN, known).await.is_err() {
            tracing::debug!("a reachable node does not know of a new subscriber yet");
        }
    }
}

impl Peer {
    /// Returns whether the peer is expected to confirm the change with this number, but has not yet.
    fn lacks(&self, change: u64) -> bool {
        !self.has_refused && self.knows < change
    }

    /// Returns whether a subscription update should be sent to the peer now.
    fn wants_more(&self) -> bool {
        let is_behind = !self.has_begun || !self.unknown.is_empty();
        is_behind && !self.is_update_in_flight && !self.has_refused
    }

    /// Moves the channels and patterns whose subscriber counts the peer does not know yet into the next
    /// subscription update, up to `PART_BYTES`.
    fn next_entries(&mut self, subscribers: &impl Fn(Topic, &Bytes) -> u64) -> Vec<Entry> {
        let mut bytes = 0;
        let has_room = |(_, name): &(Topic, Bytes)| {
            let fits = bytes < PART_BYTES;
            bytes += name.len() + NAME_BYTES;
            fits
        };
        let names: Vec<_> = self.unknown.iter().cloned().take_while(has_room).collect();

        for name in &names {
            self.unknown.remove(name);
        }

        names.into_iter().map(|(topic, name)| (topic, name.clone(), subscribers(topic, &name))).collect()
    }
}
