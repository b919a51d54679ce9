//! `CLIENT TRACKING`: invalidates the copies that clients keep when a key is written, on whatever
//! node.
//!
//! A key is registered before it is read, and invalidations are sent after the reply, so no write
//! is missed in between. When a write cannot be attributed (another node was unreachable, or the
//! outcome is unknown), all copies are invalidated.

use crate::acl::Acl;
use crate::clients::Client;
use crate::mailbox::Message;
use crate::memory::Memory;
use bytes::Bytes;
use kvorum_model::Publication;
use kvorum_node::{Node, Subscriber, Topic};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Memory for the keys of which clients keep copies, in bytes. Beyond it some keys are invalidated
/// early.
pub(crate) const TRACKED_KEYS_BYTES_MAX: usize = 32 << 20;

/// Estimated overhead of a key with one reader, in bytes.
const KEY_OVERHEAD_BYTES: usize = 96;

/// Additional bytes for each further reader.
const READER_BYTES: usize = 8;

/// The channel name under which a node subscribes to written keys; also the id of this
/// subscription.
const NAME: Bytes = Bytes::new();
const ID: u64 = 0;

/// Which clients keep copies of which keys.
pub(crate) struct Copies {
    memory: Arc<Memory>,
    acl: Arc<Acl>,
    /// Held while the node's subscription to written keys begins or ends. Locked before `known`,
    /// and never while an invalidation is delivered.
    subscribing: Mutex<()>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// Clients that may have a copy of a key. Closed ones are skipped when the key is written.
    readers: HashMap<Bytes, Vec<u64>>,
    bytes: usize,
    clients: BTreeMap<u64, Tracker>,
}

/// A client that receives invalidations.
pub(crate) struct Tracker {
    pub(crate) client: Arc<Client>,
    /// The connection that receives them instead.
    pub(crate) redirect: Option<Arc<Client>>,
    /// Set in broadcast mode: all keys with one of these prefixes count, whether read or not.
    pub(crate) prefixes: Option<Vec<Bytes>>,
    /// Whether the client's own writes are left out.
    pub(crate) no_loop: bool,
}

impl Subscriber for Copies {
    fn deliver(&self, publication: &Arc<Publication>, _pattern: Option<&Bytes>) {
        self.written(publication, None);
    }
}

impl Copies {
    pub(crate) fn new(memory: Arc<Memory>, acl: Arc<Acl>) -> Copies {
        Copies { memory, acl, subscribing: Mutex::default(), known: Mutex::default() }
    }

    /// Starts to send invalidations to a client.
    pub(crate) fn begin(self: &Arc<Self>, node: &Node, tracker: Tracker) {
        let _one = self.subscribing.lock();
        self.known.lock().clients.insert(tracker.client.id, tracker);
        node.pubsub().subscribe(Topic::Written, &NAME, ID, Arc::clone(self) as _);
    }

    /// Stops sending invalidations to a client.
    pub(crate) fn end(&self, node: &Node, id: u64) {
        let _one = self.subscribing.lock();
        let mut known = self.known.lock();
        known.clients.remove(&id);
        if known.clients.is_empty() {
            *known = Known::default();
            drop(known);
            node.pubsub().unsubscribe(Topic::Written, &NAME, ID);
        }
    }

    /// Number of tracking clients, and of keys of which they may have copies.
    pub(crate) fn counts(&self) -> [usize; 2] {
        let known = self.known.lock();
        [known.clients.len(), known.readers.len()]
    }

    /// Registers keys that a client is about to read and cache.
    pub(crate) fn read<'k>(&self, id: u64, keys: impl Iterator<Item = &'k [u8]>) {
        let mut known = self.known.lock();
        for key in keys {
            known.note(id, key);
        }
        while known.bytes > TRACKED_KEYS_BYTES_MAX
            && let Some(key) = known.readers.keys().next().cloned()
        {
            self.tell_readers(&mut known, &key, None);
        }
    }

    /// Confirms that a client has read keys. Keys written in the meantime are invalidated again:
    /// the client may have received the first invalidation before the value, and dropped it.
    pub(crate) fn confirm(&self, id: u64, keys: Vec<Bytes>) {
        let known = self.known.lock();
        let Some(tracker) = known.clients.get(&id) else { return };
        for key in keys {
            if !known.readers.get(&key).is_some_and(|readers| readers.contains(&id)) {
                self.tell(tracker, Some(key));
            }
        }
    }

    /// Invalidates keys at once that a client is reading and must not cache, because no later
    /// invalidation would cover them.
    pub(crate) fn refuse<'k>(&self, id: u64, keys: impl Iterator<Item = &'k [u8]>) {
        let known = self.known.lock();
        if let Some(tracker) = known.clients.get(&id) {
            keys.for_each(|key| self.tell(tracker, Some(Bytes::copy_from_slice(key))));
        }
    }

    /// Sends the invalidations for a written key, or for all keys. `by`: the client that wrote it,
    /// if it is connected to this node.
    pub(crate) fn written(&self, publication: &Publication, by: Option<u64>) {
        let mut known = self.known.lock();
        if publication.is_any_written() {
            (known.readers, known.bytes) = (HashMap::new(), 0);
            known.clients.values().for_each(|tracker| self.tell(tracker, None));
            return;
        }
        let key = &publication.channel;
        self.tell_readers(&mut known, key, by);
        for (id, tracker) in &known.clients {
            let begins = |prefixes: &Vec<Bytes>| prefixes.iter().any(|prefix| key.starts_with(prefix));
            if tracker.prefixes.as_ref().is_some_and(begins)
                && !(tracker.no_loop && by == Some(*id))
                && self.may_know(tracker, publication)
            {
                self.tell(tracker, Some(key.clone()));
            }
        }
    }

    /// Returns whether the user of a client that has not read a key may be notified of writes to it.
    fn may_know(&self, tracker: &Tracker, written: &Publication) -> bool {
        let rights = self.acl.table().rights(&tracker.client.user());
        rights.is_some_and(|rights| rights.may_know(written.namespace(), &written.channel))
    }

    fn tell_readers(&self, known: &mut Known, key: &Bytes, by: Option<u64>) {
        let Some((key, readers)) = known.readers.remove_entry(key) else { return };
        known.bytes -= key.len() + KEY_OVERHEAD_BYTES + READER_BYTES * (readers.len() - 1);
        for id in readers {
            let tracker = known.clients.get(&id).filter(|tracker| tracker.prefixes.is_none());
            if let Some(tracker) = tracker.filter(|tracker| !(tracker.no_loop && by == Some(id))) {
                self.tell(tracker, Some(key.clone()));
            }
        }
    }

    /// Sends an invalidation; `None`: for all keys.
    fn tell(&self, tracker: &Tracker, key: Option<Bytes>) {
        let speaks_three = |client: &Client| client.facts.lock().protocol == 3;
        let (target, is_heard) = match &tracker.redirect {
            Some(target) if target.is_closed() => {
                if speaks_three(&tracker.client) {
                    tracker.client.mailbox(&self.memory).put(Message::RedirectClosed(target.id));
                }
                return;
            }
            Some(target) => (target, speaks_three(target) || target.is_subscriber()),
            None => (&tracker.client, speaks_three(&tracker.client)),
        };
        if is_heard {
            target.mailbox(&self.memory).put(Message::Written(key));
        }
    }
}

impl Known {
    fn note(&mut self, id: u64, key: &[u8]) {
        match self.readers.get_mut(key) {
            Some(readers) if readers.contains(&id) => {}
            Some(readers) => {
                readers.push(id);
                self.bytes += READER_BYTES;
            }
            None => {
                self.readers.insert(Bytes::copy_from_slice(key), vec![id]);
                self.bytes += key.len() + KEY_OVERHEAD_BYTES;
            }
        }
    }
}
