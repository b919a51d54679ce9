//! The key-value API of the built-in leaderless namespace: put, get, delete and range. Each request waits for
//! `ack` of the `from` replicas of its key.

use super::serve::stored_from;
use crate::available::copies;
use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::keys::{USER_KEY_BYTES_MAX, USER_KEYS_END, shard_of, user_key, with_user_key};
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::{CAPACITY_WAIT_MAX, Commit, Error, NamespaceId, Result};
use kvorum_engine::{Attributes, Batch, Cached, Direction, Found, FoundKind, Sequence, Tree, View};
use kvorum_execute::consistency::{NODES, Quorum};
use kvorum_execute::disk::{Fetched, Prefetch, Work};
use kvorum_execute::standalone::commit;
use kvorum_leaderless::{ClientRequest, KeyRange, LeaderlessService, MergedRange, Operation, Outcome, TRIES};
use kvorum_model::expired_since;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// Read-ahead limits of a range: the maximum number of entries, and the size at which it stops.
const AHEAD_ENTRIES_MAX: usize = 1024;
const AHEAD_BYTES_MAX: usize = 256 << 10;

/// An entry of an available namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The entry's version, a hybrid timestamp.
    pub version: u64,
    /// The entry's value.
    pub value: Bytes,
}

/// The available namespace of a node; from [`Node::entity`](crate::Node::entity).
#[derive(Clone)]
pub struct Entity {
    node: Node,
}

impl Node {
    /// Returns a handle to the available namespace.
    pub fn entity(&self) -> Entity {
        Entity { node: self.clone() }
    }
}

impl Entity {
    /// Returns the newest entry of `id`, or `None` if there is none.
    ///
    /// Fails with [`Error::Invalid`] for an impossible quorum.
    pub async fn get(&self, id: &[u8], quorum: Quorum) -> Result<Option<Entry>> {
        kvorum_catalog::reach!("path/entity");
        if let Some(service) = self.service() {
            return self.get_of_cluster(service, id, quorum).await;
        }

        // Without a cluster, this node is the only replica.
        quorum.check(NODES)?;
        let Some(tree) = self.tree(id) else { return Ok(None) };

        let cached = with_user_key(id, |key| tree.get_cached(key, &View::newest()))?;
        let found = match cached {
            Cached::Ready(found) => found,
            Cached::WouldRead => {
                let tree = tree.clone();
                let key = user_key(id);
                blocking(move || Ok(tree.get(&key, &View::newest())?)).await?
            }
        };

        let Some(found) = found else { return Ok(None) };
        let (entry, depends_on) = if found.expires_at.is_some() {
            // Finding the entry expired persists the time, which may block.
            let entity = self.clone();
            blocking(move || entity.live_entry(found)).await?
        } else {
            self.live_entry(found)?
        };

        // The client must not see a write before it is as durable as the namespace requires.
        self.await_durable(depends_on).await?;
        Ok(entry)
    }

    /// Stores `value` under `id` and returns its version once it is durable on `ack` replicas.
    ///
    /// Fails like [`Entity::get`], with [`Error::Unknown`] if the write may have taken effect, and with
    /// another error if it certainly did not.
    pub async fn put(&self, id: &[u8], value: &[u8], quorum: Quorum) -> Result<u64> {
        self.write(id, Some(value), quorum).await
    }

    /// Deletes `id`, whether or not it exists. Otherwise like [`Entity::put`].
    pub async fn delete(&self, id: &[u8], quorum: Quorum) -> Result<u64> {
        self.write(id, None, quorum).await
    }

    /// Returns a snapshot of this node's entries from `start` (inclusive) to `end` (exclusive; `None` for no
    /// bound), in key order.
    pub async fn range(&self, start: &[u8], end: Option<&[u8]>) -> Result<Range> {
        if self.node.inner.cluster.get().is_some_and(|cluster| cluster.control.is_displaced()) {
            return Err(Error::TryAgain("another cluster has a node at this address".to_owned()));
        }

        let node = self.node.clone();
        let start = user_key(start);
        let end = end.map_or_else(|| USER_KEYS_END.to_vec(), user_key);
        let sources = blocking(move || Sources::open(&node, &start, &end)).await?;
        Ok(self.range_over(Source::Node(sources)))
    }

    /// Like [`Entity::range`], but over the whole cluster: yields each key's newest entry on any node at the time it is
    /// read. The guarantee is that of reading each key with this quorum, in which `from` replicas store a key and `ack`
    /// of them must respond: at most `from` − `ack` nodes may fail to respond.
    ///
    /// Fails with [`Error::Invalid`] for an impossible quorum, and with [`Error::TooFew`], immediately or
    /// midway, if more nodes do not respond.
    pub async fn range_of_cluster(&self, start: &[u8], end: Option<&[u8]>, quorum: Quorum) -> Result<Range> {
        let Some(service) = self.service() else {
            quorum.check(NODES)?;
            return self.range(start, end).await;
        };

        let namespace = NamespaceId::ENTITY.id();
        let copies = copies(&self.node, service, namespace, quorum)?;
        let from = Bytes::copy_from_slice(start);
        let end = end.map(Bytes::copy_from_slice);
        let range = KeyRange { namespace, from, is_first: true, end, keys: None };
        let mut merged = MergedRange::begin(&self.node.inner.host, service, copies, range);

        // An empty first piece means that the range is already exhausted.
        let ahead = merged.next().await?.into_iter();
        let source = (ahead.len() > 0).then_some(Source::Cluster(merged));
        Ok(Range { entity: self.clone(), source, ahead })
    }

    fn range_over(&self, source: Source) -> Range {
        Range { entity: self.clone(), source: Some(source), ahead: Vec::new().into_iter() }
    }

    fn tree(&self, id: &[u8]) -> Option<&Tree> {
        self.node.inner.tree(shard_of(NamespaceId::ENTITY, id))
    }

    /// Returns the entry unless it is deleted or expired, and the log sequence that must be durable before that result
    /// is sent. May block if the entry has an expiry: once that has passed, the time is persisted so that it stays
    /// expired.
    fn live_entry(&self, found: Found) -> Result<(Option<Entry>, Sequence)> {
        let inner = &*self.node.inner;
        let now = inner.hybrid.expiry_ms(inner.time.now());
        match expired_since(found.expires_at, now) {
            Some(expires_at) => {
                let noted = inner.note_expiry(expires_at, now, self.node.durability())?;
                Ok((None, found.sequence.max(noted)))
            }
            None if found.kind == FoundKind::Tombstone => Ok((None, found.sequence)),
            None => Ok((Some(Entry { version: found.version, value: found.value }), found.sequence)),
        }
    }

    /// Stores `value` under `id`, or deletes `id` if it is `None`. Returns the version of the write once it is durable:
    /// in a cluster on the quorum's replicas, and otherwise in this node's store.
    async fn write(&self, id: &[u8], value: Option<&[u8]>, quorum: Quorum) -> Result<u64> {
        kvorum_catalog::reach!("path/entity");
        let inner = &*self.node.inner;
        let service = self.service();
        if !self.node.is_writable(NamespaceId::ENTITY) {
            return Err(Error::Standby("This cluster is not the primary.".to_owned()));
        }

        let _running = service.map(|service| service.begin_commands());
        let service_and_quorum = match service {
            Some(service) => Some((service, copies(&self.node, service, NamespaceId::ENTITY.id(), quorum)?)),
            None => {
                quorum.check(NODES)?;
                None
            }
        };

        // Only a put counts towards `max-size`, so a delete succeeds in a full namespace too.
        if let Some(value) = value
            && let Some(namespace_entry) = inner.namespaces.get(NamespaceId::ENTITY.id())
        {
            namespace_entry.take_space((id.len() + value.len()) as u64)?;
        }
        if id.len() > USER_KEY_BYTES_MAX {
            let length = id.len();
            return Err(Error::TooLarge(format!(
                "key of {length} bytes is over the limit of {USER_KEY_BYTES_MAX}"
            )));
        }

        if !inner.has_trees(NamespaceId::ENTITY) {
            self.prepare(Work::Trees(NamespaceId::ENTITY)).await?;
        }
        // Versions are hybrid timestamps, which must stay below a persisted bound. Raise it if they come close.
        if !inner.hybrid.is_bounded(inner.time.now()) {
            self.prepare(Work::StampBound).await?;
        }

        if let Some((service, copies)) = service_and_quorum {
            return self.write_of_cluster(service, id, value, quorum, copies).await;
        }

        let mut waited = Duration::ZERO;
        loop {
            match self.write_now(id, value) {
                Err(Error::Busy { retry_after }) if waited < CAPACITY_WAIT_MAX => {
                    // The write buffers are full. Wait until they have capacity, and try again.
                    waited += retry_after;
                    self.prepare(Work::Capacity(retry_after)).await?;
                }
                Err(error) => return Err(error),
                Ok((version, commit)) => {
                    commit.durable().await?;
                    return Ok(version);
                }
            }
        }
    }

    fn service(&self) -> Option<&Arc<LeaderlessService>> {
        self.node.inner.cluster.get().map(|cluster| &cluster.available)
    }

    /// Reads `id` from a quorum of its replicas. Returns `None` if the newest entry is missing, deleted or expired.
    async fn get_of_cluster(
        &self,
        service: &Arc<LeaderlessService>,
        id: &[u8],
        quorum: Quorum,
    ) -> Result<Option<Entry>> {
        // `from` replicas store the key, and `ack` of them must respond.
        let (ack, from) = copies(&self.node, service, NamespaceId::ENTITY.id(), quorum)?;
        let namespace = NamespaceId::ENTITY.id();
        let key = Bytes::copy_from_slice(id);
        let request =
            ClientRequest { namespace, key, operation: Operation::Read { from }, ack, durability: None };

        match service.coordinate(request).await? {
            Outcome::Read(found) => {
                let inner = &*self.node.inner;
                let now = inner.hybrid.expiry_ms(inner.time.now());
                let found = found.filter(|entry| expired_since(entry.expires_at, now).is_none());
                let entry = found.and_then(|entry| entry.value.map(|value| (entry.version, value)));
                Ok(entry.map(|(version, value)| Entry { version, value }))
            }
            _ => Err(Error::Storage("a read got the response of a write".into())),
        }
    }

    /// Writes or deletes `id`, and returns the version of the write. `from` is the number of replicas that store the
    /// key, and `ack` the number that must confirm the write. If a replica already has a newer version, the write is
    /// repeated with a new timestamp, for at most `TRIES` attempts in all. The last one succeeds even then.
    async fn write_of_cluster(
        &self,
        service: &Arc<LeaderlessService>,
        id: &[u8],
        value: Option<&[u8]>,
        quorum: Quorum,
        (ack, from): (u8, u8),
    ) -> Result<u64> {
        let inner = &*self.node.inner;
        let length = value.map_or(0, <[u8]>::len) as u64;
        let limit = inner.limits.value_bytes_max;
        if length > limit {
            return Err(Error::TooLarge(format!(
                "value of {length} bytes is over the limit of {limit} (max_value)"
            )));
        }

        let key = Bytes::copy_from_slice(id);
        let value = value.map(Bytes::copy_from_slice);
        let namespace = NamespaceId::ENTITY.id();

        // `base` is the version that this write is based on. Entries found to be newer than it are concurrent
        // writes.
        let base = service.base(namespace, id, ack, from).await?;
        // The replica count that is stored with the entry may exceed `from` if the cluster still has too few nodes.
        let from = stored_from(&self.node, NamespaceId::ENTITY, quorum, from);

        for tries_left in (0..TRIES).rev() {
            // Timestamps must stay below a persisted bound. Raise it if they come close.
            if !inner.hybrid.is_bounded(inner.time.now()) {
                self.prepare(Work::StampBound).await?;
            }

            let version = inner.hybrid.stamp(inner.time.now());
            let value = value.clone();
            let entry =
                kvorum_leaderless::Entry { version, value, expires_at: None, from, shadow: false, base };
            let operation = Operation::Write(entry);
            let request = ClientRequest { namespace, key: key.clone(), operation, ack, durability: None };

            let has_newer = matches!(service.coordinate(request).await?, Outcome::Written { newer: Some(_) });
            if !has_newer || tries_left == 0 {
                return Ok(version);
            }
        }
        Err(Error::Storage("a write was never attempted".into()))
    }

    /// Writes to this node's store without waiting, and returns the version and the commit to wait for.
    fn write_now(&self, id: &[u8], value: Option<&[u8]>) -> Result<(u64, Commit)> {
        let inner = &*self.node.inner;
        let shard = shard_of(NamespaceId::ENTITY, id);
        let (Some(local_shard), Some(tree)) = (inner.shard(shard), inner.tree(shard)) else {
            return Err(Error::Storage(format!("{} has no trees", inner.settings.entity_namespace)));
        };

        let durability = inner.durability_of(NamespaceId::ENTITY, self.node.durability());
        let attributes = Attributes { expires_at: None, tag: inner.default_copies(NamespaceId::ENTITY) };
        let mut batch = Batch::new();

        // Assign the version and write under the shard's latch, so that no older version of a key is written
        // after a newer one.
        let mut writer = local_shard.latch();
        // Any disk read of this key that is in progress becomes outdated.
        writer.pending_reads.written(id);
        let version = inner.hybrid.stamp(inner.time.now());
        with_user_key(id, |key| match value {
            Some(value) => batch.put(tree, key, version, value, attributes),
            None => batch.delete(tree, key, version, attributes),
        });

        let sequence = inner.store.write(&batch, durability)?.sequence();
        drop(writer);
        Ok((version, Commit::new(&self.node.inner.store, sequence, durability)))
    }

    /// Runs the blocking work that a write needs first.
    async fn prepare(&self, work: Work) -> Result<()> {
        let prefetch = Prefetch::new(&self.node.inner.local, work, Fetched::default());
        blocking(move || prefetch.run().error.map_or(Ok(()), Err)).await
    }

    /// Waits until the writes up to `depends_on` are as durable as the namespace requires.
    async fn await_durable(&self, depends_on: Sequence) -> Result<()> {
        let durability = self.node.inner.durability_of(NamespaceId::ENTITY, self.node.durability());
        match commit(&self.node.inner, depends_on, durability) {
            Some(commit) => commit.durable().await,
            None => Ok(()),
        }
    }
}

/// A stream over a range of entries, with bounded read-ahead. A single-node range reads one snapshot and does
/// not see concurrent writes.
pub struct Range {
    entity: Entity,
    /// The source of further entries, or `None` once the range is exhausted.
    source: Option<Source>,
    ahead: std::vec::IntoIter<(Bytes, Bytes)>,
}

enum Source {
    Node(Sources),
    Cluster(MergedRange),
}

impl Range {
    /// Returns the next key and value, or `None` at the end. The stream ends after an error.
    pub async fn next(&mut self) -> Option<Result<(Bytes, Bytes)>> {
        if let Some(entry) = self.ahead.next() {
            return Some(Ok(entry));
        }

        // The source is put back only if it may have more entries.
        let piece = match self.source.take()? {
            Source::Node(sources) => self.piece_of_node(sources).await,
            Source::Cluster(mut merged) => merged.next().await.inspect(|entries| {
                self.source = (!entries.is_empty()).then_some(Source::Cluster(merged));
            }),
        };

        match piece {
            Ok(entries) => self.ahead = entries.into_iter(),
            Err(error) => {
                self.source = None;
                return Some(Err(error));
            }
        }
        self.ahead.next().map(Ok)
    }

    /// Reads the next entries from this node's trees, and waits until they are durable. Stores the sources in
    /// `self.source`, unless they are exhausted.
    async fn piece_of_node(&mut self, sources: Sources) -> Result<Vec<(Bytes, Bytes)>> {
        let entity = self.entity.clone();
        let (entries, sources, depends_on) = blocking(move || sources.read(&entity)).await?;
        self.entity.await_durable(depends_on).await?;
        self.source = sources.map(Source::Node);
        Ok(entries)
    }
}

/// One chunk of a range: its entries, the remaining sources, and the sequence that the entries depend on.
type Piece = (Vec<(Bytes, Bytes)>, Option<Sources>, Sequence);

/// The trees of a range, each with its next entry.
struct Sources {
    heads: Vec<(Bytes, Found, kvorum_engine::Range)>,
    depends_on: Sequence,
}

impl Sources {
    /// Opens the range `start..end` in every tree of the namespace, all in one snapshot, and reads the first entry of
    /// each. Blocks.
    fn open(node: &Node, start: &[u8], end: &[u8]) -> Result<Sources> {
        let inner = &*node.inner;
        let snapshot = inner.store.snapshot();
        let mut heads = Vec::new();

        if start < end {
            for (_, tree) in inner.trees(NamespaceId::ENTITY) {
                let bounds = (Bound::Included(start), Bound::Excluded(end));
                let mut range = tree.range(bounds, &View::newest().of(&snapshot), Direction::Forward)?;
                if let Some(entry) = range.next() {
                    let (key, found) = entry?;
                    heads.push((key, found, range));
                }
            }
        }
        Ok(Sources { heads, depends_on: snapshot.sequence() })
    }

    /// Reads the next live keys and values in key order, up to the read-ahead limits. Also returns the sources, unless
    /// they are exhausted, and the sequence that must be durable before the entries are sent. Blocks.
    fn read(mut self, entity: &Entity) -> Result<Piece> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut depends_on = self.depends_on;

        while entries.len() < AHEAD_ENTRIES_MAX && bytes < AHEAD_BYTES_MAX {
            let Some((key, found)) = self.next()? else { return Ok((entries, None, depends_on)) };
            let (entry, entry_depends_on) = entity.live_entry(found)?;
            depends_on = depends_on.max(entry_depends_on);
            if let Some(entry) = entry {
                bytes += key.len() + entry.value.len();
                // Strip the byte that marks a user key in the tree.
                entries.push((key.slice(1..), entry.value));
            }
        }
        Ok((entries, Some(self), depends_on))
    }

    /// Removes and returns the entry with the smallest key among the next entries of all trees, and advances its tree.
    fn next(&mut self) -> Result<Option<(Bytes, Found)>> {
        let smallest =
            self.heads.iter().enumerate().min_by(|(_, (key, ..)), (_, (other_key, ..))| key.cmp(other_key));
        let Some((index, _)) = smallest else { return Ok(None) };

        let (key, found, mut range) = self.heads.swap_remove(index);
        if let Some(entry) = range.next() {
            let (next_key, next_found) = entry?;
            self.heads.push((next_key, next_found, range));
        }
        Ok(Some((key, found)))
    }
}
