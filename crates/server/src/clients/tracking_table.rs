//! `CLIENT TRACKING`: invalidates the copies that clients keep when a key is written, on whatever
//! node.
//!
//! A key is registered before it is read, and invalidations are sent after the reply, so no write
//! is missed in between. When a write cannot be attributed (another node was unreachable, or the
//! outcome is unknown), all copies are invalidated.

use crate::acl::Acl;
use crate::clients::Client;
use crate::clients::mailbox::Message;
use crate::memory::Memory;
use bytes::Bytes;
use kvorum_model::Publication;
use kvorum_node::{Node, Subscriber, Topic};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// The memory limit for tracked keys (those that clients may have cached), in bytes. Beyond it some keys are
/// invalidated early.
pub(crate) const TRACKED_KEYS_BYTES_MAX: usize = 32 << 20;

/// Estimated overhead of a key with one reader, in bytes.
const KEY_OVERHEAD_BYTES: usize = 96;

/// The estimated memory for each additional client that has cached a key, in bytes.
const READER_BYTES: usize = size_of::<Reader>();

/// The channel name and the subscriber id with which this node subscribes to notifications of written keys.
const NAME: Bytes = Bytes::new();
const ID: u64 = 0;

/// The table for client-side caching, which records which clients may have cached which keys.
pub(crate) struct TrackingTable {
    memory: Arc<Memory>,
    acl: Arc<Acl>,
    /// Held while the node subscribes to or unsubscribes from notifications of written keys. It is locked
    /// before the mutex that guards the tracked keys, and never while an invalidation is delivered.
    subscribing: Mutex<()>,
    known: Mutex<TrackingState>,
}

#[derive(Default)]
struct TrackingState {
    /// For each key, the clients that may have cached it. Closed clients are skipped when the key
    /// is written.
    readers: HashMap<Bytes, Vec<Reader>>,
    bytes: usize,
    clients: BTreeMap<u64, Tracker>,
}

/// A client that may have cached a key.
#[derive(Clone, Copy)]
pub(crate) struct Reader {
    pub(crate) id: u64,
    /// Whether the read came after a write of the same client whose invalidations were not yet published.
    pub(crate) follows_write: bool,
}

/// A client that receives invalidations.
pub(crate) struct Tracker {
    pub(crate) client: Arc<Client>,
    /// The connection that receives the client's invalidations, if they are redirected (`REDIRECT`).
    pub(crate) redirect: Option<Arc<Client>>,
    /// Set in broadcast mode, in which the client gets invalidations for all keys with one of these prefixes,
    /// whether it has read them or not.
    pub(crate) prefixes: Option<Vec<Bytes>>,
    /// Whether the client gets no invalidations for its own writes (`NOLOOP`).
    pub(crate) no_loop: bool,
}

impl Subscriber for TrackingTable {
    fn deliver(&self, publication: &Arc<Publication>, _pattern: Option<&Bytes>) {
        self.written(publication, None);
    }
}

impl TrackingTable {
    pub(crate) fn new(memory: Arc<Memory>, acl: Arc<Acl>) -> TrackingTable {
        TrackingTable { memory, acl, subscribing: Mutex::default(), known: Mutex::default() }
    }

    /// Starts to send invalidations to a client, or changes its options.
    pub(crate) fn begin(self: &Arc<Self>, node: &Node, tracker: Tracker) {
        let _subscribing = self.subscribing.lock();
        self.known.lock().clients.insert(tracker.client.id, tracker);
        node.pubsub().subscribe(Topic::Written, &NAME, ID, Arc::clone(self) as _);
    }

    /// Stops sending invalidations to a client. After the last such client, forgets all tracked keys and ends the node's
    /// subscription to written keys.
    pub(crate) fn end(&self, node: &Node, id: u64) {
        let _subscribing = self.subscribing.lock();
        let mut state = self.known.lock();
        state.clients.remove(&id);
        if state.clients.is_empty() {
            *state = TrackingState::default();
            // Deliveries take this lock, so it is released before the call into pub/sub.
            drop(state);
            node.pubsub().unsubscribe(Topic::Written, &NAME, ID);
        }
    }

    /// Returns the number of clients with `CLIENT TRACKING` on, and the number of keys that they may have
    /// cached.
    pub(crate) fn counts(&self) -> [usize; 2] {
        let state = self.known.lock();
        [state.clients.len(), state.readers.len()]
    }

    /// Returns the number of copies that clients may have cached, and the number of distinct prefixes of clients
    /// in broadcast mode.
    pub(crate) fn entries(&self) -> [usize; 2] {
        let state = self.known.lock();
        let prefixes = state.clients.values().filter_map(|tracker| tracker.prefixes.as_ref()).flatten();
        [state.readers.values().map(Vec::len).sum(), prefixes.collect::<BTreeSet<_>>().len()]
    }

    /// Registers keys that a client is about to read and cache. If the table then exceeds its memory limit, invalidates
    /// arbitrary keys early to make room.
    pub(crate) fn read<'k>(&self, reader: Reader, keys: impl Iterator<Item = &'k [u8]>) {
        let mut state = self.known.lock();
        for key in keys {
            state.add_reader(reader, key);
        }

        while state.bytes > TRACKED_KEYS_BYTES_MAX
            && let Some(key) = state.readers.keys().next().cloned()
        {
            self.invalidate_readers(&mut state, &key, None, None);
        }
    }

    /// Confirms that a client has read keys. Keys written in the meantime are invalidated again:
    /// the client may have received the first invalidation before the value, and dropped it.
    pub(crate) fn confirm(&self, id: u64, keys: Vec<Bytes>) {
        let state = self.known.lock();
        let Some(tracker) = state.clients.get(&id) else { return };
        for key in keys {
            let is_tracked =
                state.readers.get(&key).is_some_and(|readers| readers.iter().any(|reader| reader.id == id));
            if !is_tracked {
                self.send_invalidation(tracker, Some(key));
            }
        }
    }

    /// Immediately invalidates keys that a client is reading but must not cache, because no later
    /// invalidation would cover them.
    pub(crate) fn refuse<'k>(&self, id: u64, keys: impl Iterator<Item = &'k [u8]>) {
        let state = self.known.lock();
        if let Some(tracker) = state.clients.get(&id) {
            for key in keys {
                self.send_invalidation(tracker, Some(Bytes::copy_from_slice(key)));
            }
        }
    }

    /// Sends the invalidations for a written key, or for all keys. `by`: the client that wrote it,
    /// if it is connected to this node.
    pub(crate) fn written(&self, publication: &Publication, by: Option<u64>) {
        let mut state = self.known.lock();
        if publication.is_any_written() {
            state.readers = HashMap::new();
            state.bytes = 0;
            for tracker in state.clients.values() {
                self.send_invalidation(tracker, None);
            }
            return;
        }

        // The channel of such a publication is the written key.
        let key = &publication.channel;
        self.invalidate_readers(&mut state, key, publication.namespace(), by);

        // Clients in broadcast mode are notified by prefix, whether or not they have read the key.
        for (id, tracker) in &state.clients {
            let covers_key = |prefixes: &Vec<Bytes>| prefixes.iter().any(|prefix| key.starts_with(prefix));
            if tracker.prefixes.as_ref().is_some_and(covers_key)
                && !(tracker.no_loop && by == Some(*id))
                && self.may_be_notified(tracker, publication)
            {
                self.send_invalidation(tracker, Some(key.clone()));
            }
        }
    }

    /// Returns whether the user of a client that has not read a key may be notified of writes to it.
    fn may_be_notified(&self, tracker: &Tracker, written: &Publication) -> bool {
        let rights = tracker.client.rights(&self.acl.table());
        rights.is_some_and(|rights| rights.may_be_notified(written.namespace(), &written.channel))
    }

    /// Sends an invalidation to the clients that may have cached a key, and stops tracking it for them. `namespace` is
    /// where it was written, if that is known, and `by` is the client that wrote it. That client gets no invalidation
    /// if it uses `NOLOOP`.
    fn invalidate_readers(
        &self,
        state: &mut TrackingState,
        key: &Bytes,
        namespace: Option<&[u8]>,
        by: Option<u64>,
    ) {
        let Some((key, readers)) = state.readers.remove_entry(key) else { return };
        state.bytes -= key.len() + KEY_OVERHEAD_BYTES + READER_BYTES * (readers.len() - 1);

        let users = self.acl.table();
        for reader in readers {
            // Skip a client that has stopped tracking, and one in broadcast mode, which is notified by prefix.
            let tracker = state.clients.get(&reader.id).filter(|tracker| tracker.prefixes.is_none());
            let Some(tracker) = tracker else { continue };
            let rights = tracker.client.rights(&users);
            let is_foreign_namespace =
                rights.zip(namespace).is_some_and(|(rights, namespace)| !rights.may_use_namespace(namespace));
            if is_foreign_namespace {
                // Keys are tracked by name alone, and the client has read this one in another namespace.
                state.add_reader(reader, &key);
            } else if !tracker.no_loop || by != Some(reader.id) {
                self.send_invalidation(tracker, Some(key.clone()));
            } else if reader.follows_write {
                // The client may have read the key after this write, and `NOLOOP` lets it keep that copy.
                state.add_reader(reader, &key);
            }
        }
    }

    /// Sends a client, or the connection that it redirects to, the invalidation of a key, or of all keys for `None`. A
    /// RESP2 connection gets it only as a subscriber that is redirected to. If that target has closed, a RESP3 client
    /// is told so instead.
    fn send_invalidation(&self, tracker: &Tracker, key: Option<Bytes>) {
        let uses_resp3 = |client: &Client| client.facts.lock().protocol == 3;
        let (target, can_receive) = match &tracker.redirect {
            Some(target) if target.is_closed() => {
                if uses_resp3(&tracker.client) {
                    tracker.client.mailbox(&self.memory).put(Message::RedirectClosed(target.id));
                }
                return;
            }
            Some(target) => (target, uses_resp3(target) || target.is_subscriber()),
            None => (&tracker.client, uses_resp3(&tracker.client)),
        };

        if can_receive {
            target.mailbox(&self.memory).put(Message::Written(key));
        }
    }
}

impl TrackingState {
    /// Records that `reader` may have cached `key`, in place of an earlier record for the same client, and counts the
    /// memory.
    fn add_reader(&mut self, reader: Reader, key: &[u8]) {
        let Some(readers) = self.readers.get_mut(key) else {
            self.readers.insert(Bytes::copy_from_slice(key), vec![reader]);
            self.bytes += key.len() + KEY_OVERHEAD_BYTES;
            return;
        };

        match readers.iter_mut().find(|existing| existing.id == reader.id) {
            Some(existing) => *existing = reader,
            None => {
                readers.push(reader);
                self.bytes += READER_BYTES;
            }
        }
    }
}
