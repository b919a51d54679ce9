//! The work that one connection contributes to a batch.

use crate::base::commit_records::lock_of;
use crate::base::owned_requests::OwnedRequests;
use crate::base::request::{Request, TransactionMode};
use crate::base::watched::Watch;
use bytes::Bytes;
use kvorum_catalog::keys::{shard_of, user_key};
use kvorum_catalog::{NamespaceId, ShardId};
use kvorum_model::{ErrorReply, Reply};
use parking_lot::Mutex;

/// A transaction, or consecutive commands of a pipeline.
pub struct Task {
    commands: OwnedRequests,
    /// The watched keys if the commands are one transaction, and `None` if each is atomic by itself.
    pub(crate) watched: Option<Vec<(NamespaceId, Bytes, Watch)>>,
    pub mode: TransactionMode,
    /// The index of the command that has an idempotency key (0 in a transaction), and the key of its record.
    pub(crate) record: Option<(usize, LockedKey)>,
    /// The keys that the commands name.
    keys: Vec<LockedKey>,
    /// The further keys that its dry runs have used.
    pub(super) undeclared: Mutex<Vec<LockedKey>>,
    /// The scripts that were killed or have exceeded a limit in a dry run, each by its seed.
    pub(super) aborts: Mutex<Vec<(u64, ErrorReply)>>,
    /// Makes the random choices of a dry run and of the next run the same.
    pub(super) seed: std::sync::OnceLock<u64>,
    /// The databases that `FLUSHALL` clears; empty if the task has none. More may come into use while it waits.
    databases: Mutex<Vec<NamespaceId>>,
    /// The size of the commands.
    pub bytes: usize,
}

/// A key that is locked before the evaluation.
#[derive(Clone)]
pub struct LockedKey {
    pub namespace: NamespaceId,
    pub shard: ShardId,
    pub tree_key: Bytes,
    /// Whether the key will probably be read, so that its entry should come with the lock.
    pub is_read: bool,
}

/// The result of a task's evaluation. It is valid only if the batch commits.
#[derive(Debug)]
pub enum TaskResult {
    /// The replies to a transaction, or to at least the first command of a pipeline.
    Done(Vec<Reply>),
    /// A watched key has changed.
    Changed,
    /// The transaction was refused as a whole.
    Refused(ErrorReply),
    /// The task has had no effect, and must join another batch.
    Deferred(Deferral),
}

/// Why a task must join another batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deferral {
    /// The batch is full.
    Full,
    /// The task takes long, so it needs a batch of its own.
    Long,
    /// The task has used keys of this namespace that were not locked. [`Task::for_each_key`] now includes them.
    MoreKeys(NamespaceId),
    /// The task needs locks on this whole namespace.
    AllKeys(NamespaceId),
}

impl LockedKey {
    pub(super) fn of(namespace: NamespaceId, key: &[u8], is_read: bool) -> LockedKey {
        LockedKey { namespace, shard: shard_of(namespace, key), tree_key: user_key(key).into(), is_read }
    }

    /// Returns the approximate memory of the key and its lock.
    pub(super) fn bytes(&self) -> usize {
        2 * size_of::<LockedKey>() + self.tree_key.len()
    }

    pub fn lock(&self) -> u64 {
        lock_of(&self.tree_key)
    }
}

impl Task {
    /// Copies `requests`. `record_key` has the index of the request with an idempotency key, and its record's key.
    /// `watched` is `Some` if the requests are one transaction. The task lists the keys to lock: those that the
    /// requests name, the watched ones, and that of the record.
    pub fn new(
        requests: &[Request<'_>],
        watched: Option<Vec<(NamespaceId, Bytes, Watch)>>,
        record_key: Option<(usize, Vec<u8>)>,
    ) -> Task {
        let mut keys = Vec::new();
        for Request { namespace, spec, args } in requests {
            // A write that does not depend on the old value need not fetch it with the lock.
            let is_blind = spec.writes_string.is_some_and(|parse| parse(*args, 0).is_some());
            keys.extend(spec.keys_of(*args).map(|key| LockedKey::of(*namespace, key, !is_blind)));
        }
        let is_read = true;
        keys.extend(
            watched.iter().flatten().map(|(namespace, key, _)| LockedKey::of(*namespace, key, is_read)),
        );

        let record = record_key.and_then(|(index, tree_key)| {
            // The record must be where the leader of a single group looks for it after a merge.
            // That is the shard of the first key of the requests that it covers, or that of the empty key if they
            // write without naming a key.
            let covered = if watched.is_some() { requests } else { requests.get(index..=index)? };
            let first_key = covered
                .iter()
                .find_map(|request| Some((request.namespace, request.spec.keys_of(request.args).next()?)));
            let first_write = covered.iter().find(|request| request.spec.is_write());
            let (namespace, key) = first_key.or(first_write.map(|request| (request.namespace, &b""[..])))?;
            Some((index, LockedKey { tree_key: tree_key.into(), ..LockedKey::of(namespace, key, is_read) }))
        });
        keys.extend(record.iter().map(|(_, key)| key.clone()));

        let bytes = requests.iter().map(request_bytes).sum();
        let mode = TransactionMode::Multi;
        Task {
            commands: OwnedRequests::of(requests),
            watched,
            mode,
            record,
            keys,
            aborts: Mutex::default(),
            undeclared: Mutex::default(),
            seed: std::sync::OnceLock::new(),
            databases: Mutex::default(),
            bytes,
        }
    }

    /// Returns whether each command is atomic by itself.
    pub fn is_pipeline(&self) -> bool {
        self.watched.is_none()
    }

    /// Visits the keys that the task is known to use.
    pub fn for_each_key(&self, visit: impl FnMut(&LockedKey)) {
        self.keys.iter().chain(&*self.undeclared.lock()).for_each(visit);
    }

    /// Returns the memory of the keys that dry runs have found.
    pub fn undeclared_bytes(&self) -> usize {
        self.undeclared.lock().iter().map(LockedKey::bytes).sum()
    }

    /// Returns the databases that `FLUSHALL` clears.
    pub fn databases(&self) -> Vec<NamespaceId> {
        self.databases.lock().clone()
    }

    pub fn add_databases(&self, more: &[NamespaceId]) {
        let mut databases = self.databases.lock();
        for database in more {
            if !databases.contains(database) {
                databases.push(*database);
            }
        }
    }

    pub(super) fn with_requests<T>(&self, then: impl FnOnce(&[Request<'_>]) -> T) -> T {
        self.commands.with_requests(then)
    }
}

/// Returns the size of a request's words.
pub fn request_bytes(request: &Request<'_>) -> usize {
    request.args.words().iter().map(|word| word.len()).sum()
}

/// Replaces the provisional version in the reply to `SETV` or `GETV`. During the evaluation, the id of a group's
/// lock stands in for the version that its writes get later.
pub fn replace_version(request: &Request<'_>, reply: &mut Reply, actual: impl Fn(ShardId) -> u64) {
    let is_provisional = |version: u64| kvorum_catalog::op_id::serial_of(version) > kvorum_commit::SERIAL_MAX;
    replace_version_if(request, reply, is_provisional, actual);
}

/// Replaces the version in the reply to `SETV` or `GETV`, if `is_provisional` accepts it. `actual` returns the real
/// version for the key's shard.
pub(crate) fn replace_version_if(
    request: &Request<'_>,
    reply: &mut Reply,
    is_provisional: impl Fn(u64) -> bool,
    actual: impl Fn(ShardId) -> u64,
) {
    if !request.spec.reports_version {
        return;
    }

    // Pub/sub messages wrap the reply, so they are taken off here and attached again at the end.
    let mut messages = Vec::new();
    reply.take_messages(&mut messages);

    // In an array, the version follows the value. `SETV` without `GET` replies with the version alone.
    let field = match &mut *reply {
        Reply::Array(parts) => parts.get_mut(1),
        single => Some(single),
    };
    if let Some(field) = field
        && matches!(field, Reply::Bulk(text) if kvorum_model::parse_u64(text).is_some_and(is_provisional))
    {
        *field = Reply::version(actual(shard_of(request.namespace, request.args.at(1))));
    }

    *reply = std::mem::replace(reply, Reply::Nil).publishing(messages);
}
