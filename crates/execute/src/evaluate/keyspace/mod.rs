//! Commands over all keys of a namespace: `SCAN`, `KEYS`, `DBSIZE` and `RANDOMKEY`. They stream one snapshot
//! on a thread that may block, unless they need only a little data that is in memory.

pub(crate) mod folders;
pub(super) mod scan;
mod values;
pub(crate) mod visible_keys;
pub(crate) mod walk;
mod with_changes;

pub use crate::cache::cursor::{Cursors, ScanPosition};
pub use folders::{FolderEntry, FolderPage, FolderQuery, KeyMetadata, ShardListing, behind};
pub use values::StoredValues;
pub use visible_keys::VisibleKeys;
pub use walk::{KEY_OVERHEAD_BYTES, SCAN_BYTES_MAX, Walk, too_many_keys};

pub(crate) use with_changes::StoredKeys;

use crate::cache::cursor::Cursor;
use crate::evaluate::keyspace::walk::{Page, PastTrees};
use crate::local_store::LocalStore;
use crate::session::Request;
use bytes::Bytes;
use kvorum_catalog::keys::{keys_estimate, range};
use kvorum_catalog::{NamespaceId, Result, ShardId, ShardRange};
use kvorum_engine::{Sequence, Snapshot, Tree};
use kvorum_model::{ErrorReply, Keyspace, Reply, ScanOptions};
use std::collections::BTreeSet;

/// The maximum number of keys that one `SCAN` examines, regardless of `COUNT`.
pub const SCAN_COUNT_MAX: u64 = 100_000;

/// The number of entries that a command may examine without a thread of its own, in one shard and as a whole.
const QUICK_SHARD_ENTRIES: u32 = 512;
const QUICK_ENTRIES: u32 = 2_048;

static NO_KEYS: BTreeSet<Vec<u8>> = BTreeSet::new();

/// A parsed keyspace command.
#[derive(Debug)]
pub struct KeyspaceCommand {
    pub namespace: NamespaceId,
    kind: Kind,
    visible: VisibleKeys,
    now_ms: u64,
    /// Set if the command reads only one group, for a transaction across groups.
    pub(crate) group: Option<ShardRange>,
    /// If set, the command fails instead of blocking, or of examining more entries of a shard.
    entries_max: Option<u32>,
}

#[derive(Debug)]
enum Kind {
    Scan { cursor: Cursor, count: u64, pattern: Option<Vec<u8>>, type_name: Option<Vec<u8>> },
    Keys { pattern: Vec<u8> },
    DbSize,
    RandomKey,
}

/// The result of a keyspace command.
pub(crate) struct KeyspaceResult {
    pub(crate) answer: Answer,
    /// The write-ahead log sequence that must be durable before the reply is sent.
    pub(crate) depends_on: Sequence,
    /// The latest expiry time among the keys that were skipped as expired.
    pub(crate) expired: Option<u64>,
}

#[derive(Clone)]
pub(crate) enum Answer {
    /// The result of `SCAN`: the cursor for the next call, and the keys found.
    Page(u64, Vec<Bytes>),
    Keys(Vec<Bytes>),
    Count(u64),
    Random(Option<Bytes>),
}

impl Answer {
    pub(crate) fn into_reply(self) -> Reply {
        let list = |keys: Vec<Bytes>| Reply::Array(keys.into_iter().map(Reply::Bulk).collect());
        match self {
            Answer::Page(cursor, keys) => Reply::Array(vec![Reply::bulk(cursor.to_string()), list(keys)]),
            Answer::Keys(keys) => list(keys),
            Answer::Count(count) => Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX)),
            Answer::Random(key) => key.map_or(Reply::Nil, Reply::Bulk),
        }
    }
}

impl KeyspaceCommand {
    /// Parses a request that reads the keyspace, so `kind` is never a flush. Expiry is checked against `now_ms`. Fails if
    /// the namespace's role forbids the command. A `SCAN` may carry the ACL rules that limit which keys its caller sees.
    pub fn parse(
        local: &LocalStore,
        kind: Keyspace,
        request: &Request<'_>,
        now_ms: u64,
    ) -> Result<KeyspaceCommand, ErrorReply> {
        let Request { namespace, spec, args } = *request;
        local.namespaces.check_access(namespace, spec)?;

        let kind = match kind {
            Keyspace::Keys => Kind::Keys { pattern: args.at(1).to_vec() },
            Keyspace::RandomKey => Kind::RandomKey,
            Keyspace::Scan => {
                let options = ScanOptions::parse(args)?;
                let cursor = local.cursors.lock().read(namespace, options.cursor)?;
                scan(cursor, options)
            }
            _ => Kind::DbSize,
        };

        let visible = VisibleKeys::of(&local.scripts.guards, request)?;
        Ok(KeyspaceCommand { namespace, kind, visible, now_ms, group: None, entries_max: None })
    }

    fn options(&self) -> Option<ScanOptions<'_>> {
        let Kind::Scan { cursor, count, pattern, type_name } = &self.kind else { return None };
        let pattern = pattern.as_deref();
        let type_name = type_name.as_deref();
        Some(ScanOptions { cursor: cursor.number(), pattern, count: *count, type_name, no_values: false })
    }

    /// Returns the time against which expiry is checked.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Returns the index of the first shard that the command reads.
    pub(crate) fn first_shard(&self) -> u16 {
        if let Kind::Scan { cursor, .. } = self.kind { cursor.shard() } else { 0 }
    }

    fn shards(&self) -> ShardRange {
        self.group.unwrap_or(ShardRange::all_of(self.namespace))
    }

    /// Returns the result for an empty namespace.
    pub(crate) fn empty(&self) -> Answer {
        match self.kind {
            Kind::Scan { .. } => Answer::Page(0, Vec::new()),
            Kind::Keys { .. } => Answer::Keys(Vec::new()),
            Kind::DbSize => Answer::Count(0),
            Kind::RandomKey => Answer::Random(None),
        }
    }

    /// A walk over the keys of a snapshot.
    pub fn walk<'w>(&'w self, local: &LocalStore, snapshot: &'w Snapshot) -> Walk<'w> {
        let expiry_ms = local.namespaces.expiry_time(self.namespace.id(), self.now_ms);
        let mut walk = Walk::new(snapshot, self.namespace.mode(), expiry_ms, &NO_KEYS);
        walk.visible = self.visible.clone();
        walk
    }

    /// Executes the command on a new snapshot, and at its time. Blocks.
    pub(crate) fn run_now(mut self, local: &LocalStore) -> Result<KeyspaceResult> {
        let (snapshot, now_ms) = local.snapshot_for_scan(self.namespace);
        self.now_ms = now_ms;
        let mut result = self.read(local, &snapshot, &NO_KEYS, None)?;

        // Persist the time, so that the keys skipped as expired stay expired.
        if let Some(expires_at) = result.expired {
            let persisted_at = local.note_expiry(expires_at, now_ms, local.durability())?;
            result.depends_on = result.depends_on.max(persisted_at);
        }
        Ok(result)
    }

    /// Like [`KeyspaceCommand::run_now`], but returns `None` instead of blocking or working for long. It also does so
    /// after any error, and if it has skipped an expired key before that time was persisted. Setting `entries_max` makes
    /// the read fail instead of using the disk or examining more entries of a shard.
    pub(crate) fn run_quickly(mut self, local: &LocalStore) -> Option<KeyspaceResult> {
        let entries = || local.trees(self.namespace).map(|(_, tree)| keys_estimate(tree)).sum::<u64>();
        let is_small = || entries() <= QUICK_ENTRIES.into();
        let is_short = match self.kind {
            Kind::Scan { count, .. } => count <= QUICK_SHARD_ENTRIES.into() || is_small(),
            Kind::Keys { .. } => is_small(),
            Kind::DbSize | Kind::RandomKey => true,
        };
        if !is_short {
            return None;
        }

        let (snapshot, now_ms) = local.snapshot_for_scan(self.namespace);
        self.now_ms = now_ms;
        self.entries_max = Some(match self.kind {
            Kind::DbSize => QUICK_ENTRIES / u32::from(self.namespace.shards()),
            _ => QUICK_SHARD_ENTRIES,
        });

        // The blocking run reports any error, and persists the time if that is needed.
        let mut result = self.read(local, &snapshot, &NO_KEYS, None).ok()?;
        if let Some(expires_at) = result.expired {
            result.depends_on = result.depends_on.max(local.time.recorded_at_sequence(expires_at)?);
        }
        Some(result)
    }

    /// Executes the command without the keys in `hidden`. Reads `past`, an earlier state, if it is given. It must have
    /// the shards of `group`. Blocks.
    pub(crate) fn read(
        &self,
        local: &LocalStore,
        snapshot: &Snapshot,
        hidden: &BTreeSet<Vec<u8>>,
        past: Option<&PastTrees<'_>>,
    ) -> Result<KeyspaceResult> {
        let mut walk = self.walk(local, snapshot);
        walk.past = past;
        walk.hidden = hidden;
        walk.entries_max = self.entries_max;

        let trees = self.shards().iter().filter_map(|shard| tree_of(local, past, shard));
        let answer = match &self.kind {
            Kind::Scan { cursor, .. } => self.page(local, *cursor, &mut walk)?,
            Kind::Keys { pattern } => {
                Answer::Keys(walk.keys(trees, pattern, local.limits.reply_bytes_max)?)
            }
            Kind::DbSize => Answer::Count(walk.count(trees, &local.key_counts)?),
            Kind::RandomKey => {
                let seed = local.cursors.lock().draw();
                Answer::Random(walk.random(&Vec::from_iter(trees), seed)?)
            }
        };
        Ok(KeyspaceResult { answer, depends_on: snapshot.sequence(), expired: walk.expired() })
    }

    /// Returns the page of a `SCAN` that begins at `cursor`, with the cursor of the next page, or 0 at the end of the
    /// command's shards. These may be the shards of one group only. A cursor before them starts at the first of them.
    fn page(&self, local: &LocalStore, cursor: Cursor, walk: &mut Walk<'_>) -> Result<Answer> {
        let Some(options) = self.options() else { return Ok(self.empty()) };

        let first_shard = self.shards().first.index;
        let mut position = if first_shard > cursor.shard() {
            ScanPosition { shard: first_shard, after: None }
        } else {
            self.resolve_cursor(local, cursor, walk)?
        };
        if position.shard < first_shard {
            // The cursor's key is gone, so the scan goes back to an earlier shard, which is in another group.
            return Ok(Answer::Page(local.cursors.lock().give(self.namespace, &position), Vec::new()));
        }

        let mut page = Page::default();
        while position.shard < self.shards().end() {
            let after = position.after.take();
            if let Some(tree) = tree_of(local, walk.past, ShardId::of(self.namespace, position.shard)) {
                position.after = walk.page(tree, after.as_deref(), &options, &mut page)?;
                if position.after.is_some() {
                    let next = local.cursors.lock().give(self.namespace, &position);
                    return Ok(Answer::Page(next, page.keys));
                }
            }
            position.shard += 1;
        }
        Ok(Answer::Page(0, page.keys))
    }

    /// Resolves a cursor to the position at which the scan continues. A cursor holds a shard and the digest of the last
    /// key. If this node does not remember that key, it searches the shard for it. If the key is gone, the scan goes back
    /// to the start of a shard. So it does if the caller may not see the key, so that a cursor cannot reveal that it
    /// exists.
    fn resolve_cursor(&self, local: &LocalStore, cursor: Cursor, walk: &Walk<'_>) -> Result<ScanPosition> {
        let shard = ShardId { namespace: self.namespace.id(), index: cursor.shard() };
        let mut after = local.cursors.lock().key(self.namespace, cursor);
        if after.is_none()
            && !cursor.is_at_start()
            && let Some(tree) = tree_of(local, walk.past, shard)
        {
            after = cursor.search(&walk.handle(tree), &walk.view(tree))?;
        }
        Ok(cursor.position(after.filter(|key| walk.visible.contains(key))))
    }
}

/// Returns a shard's tree from `past` if that is given, and otherwise its current tree.
fn tree_of<'t>(local: &'t LocalStore, past: Option<&'t PastTrees<'_>>, shard: ShardId) -> Option<&'t Tree> {
    match past {
        Some(past) => past.tree(shard),
        None => local.tree(shard),
    }
}

/// Returns up to `max` keys of a hash slot from this node's tree. Blocks.
pub fn keys_in_slot(local: &LocalStore, namespace: NamespaceId, slot: u16, max: usize) -> Result<Vec<Bytes>> {
    let Some(tree) = local.tree(ShardId::of_slot(namespace, slot)) else { return Ok(Vec::new()) };
    let snapshot = local.store.snapshot();
    let hidden = BTreeSet::new();
    let expiry_ms = local.namespaces.expiry_time(namespace.id(), local.time.now());
    let mut walk = Walk::new(&snapshot, namespace.mode(), expiry_ms, &hidden);

    let mut keys = Vec::new();
    for entry in range(tree, b"", None, &snapshot)? {
        let (key, found) = entry?;
        // The first byte of a tree key is its kind.
        let key = key.slice(1..);
        if keys.len() >= max {
            break;
        }
        if kvorum_model::slot(&key) == slot && walk.exists(&key, &found) {
            keys.push(key);
        }
    }
    Ok(keys)
}

fn scan(cursor: Cursor, options: ScanOptions<'_>) -> Kind {
    Kind::Scan {
        cursor,
        count: options.count.min(SCAN_COUNT_MAX),
        pattern: options.pattern.map(<[u8]>::to_vec),
        type_name: options.type_name.map(<[u8]>::to_vec),
    }
}
