//! Determines the latches and the preparatory work that requests need before they can be evaluated.

use crate::evaluate::disk::prefetch::Work;
use crate::evaluate::site::Isolation;
use crate::local_store::LocalStore;
use crate::namespaces::Namespace;
use crate::namespaces::shard::ShardSet;
use crate::namespaces::standalone::StandaloneGuard;
use crate::session::Request;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{Mode, NamespaceId, ShardId};
use kvorum_engine::Durability;
use kvorum_model::{Keyspace, Run};
use smallvec::SmallVec;

/// The execution plan for the requests of one input buffer.
pub(crate) struct Plan {
    /// Shards whose latches are held while the requests are evaluated.
    pub(crate) latches: ShardSet,
    /// The number of requests that can be evaluated. The next one needs `work` first.
    pub(crate) ready: usize,
    pub(crate) work: Option<Work>,
    /// Whether the first request that cannot be evaluated here, the one at index `ready`, involves other
    /// nodes.
    pub(crate) elsewhere: bool,
    /// The shard of each ready request's first key, if it was computed for the latches.
    pub(crate) shards: SmallVec<Option<ShardId>, 16>,
    /// The strictest durability class among the namespaces that are touched.
    pub(crate) durability: Durability,
    /// Whether one of those namespaces is set to keep a history, which may not have begun yet.
    pub(crate) wants_history: bool,
}

/// Caches the shard of one key of the current request. It is needed several times, and hashing costs as much
/// as a lookup.
#[derive(Default)]
pub(crate) struct KnownShard {
    known: Option<(NamespaceId, *const [u8], ShardId)>,
    /// The key, if the request runs a script. Its commands get their own copies of the key from Lua.
    script_key: Option<Box<[u8]>>,
}

impl KnownShard {
    /// Caches `shard` as the shard of the request's first key. Caches nothing if `shard` is `None`.
    #[inline]
    pub(crate) fn of(request: &Request<'_>, shard: Option<ShardId>) -> KnownShard {
        let Some(shard) = shard else { return KnownShard::default() };
        let Some(key) = request.spec.keys_of(request.args).next() else { return KnownShard::default() };
        KnownShard {
            known: Some((request.namespace, std::ptr::from_ref(key), shard)),
            script_key: request.spec.runs_scripts().then(|| key.into()),
        }
    }

    /// Returns the shard of a key. The cached key outlives `self`, so comparing addresses identifies it.
    #[inline]
    pub(crate) fn shard_of(&self, namespace: NamespaceId, key: &[u8]) -> ShardId {
        let is_known = |known| std::ptr::eq(known, key) || self.script_key.as_deref() == Some(key);
        match self.known {
            Some((known_namespace, known, shard)) if known_namespace == namespace && is_known(known) => shard,
            _ => shard_of(namespace, key),
        }
    }
}

impl Plan {
    /// Creates an empty plan.
    pub(crate) fn new() -> Plan {
        Plan {
            latches: ShardSet::default(),
            ready: 0,
            work: None,
            elsewhere: false,
            shards: SmallVec::new(),
            durability: Durability::Buffered,
            wants_history: false,
        }
    }

    /// Plans the leading requests, up to the first that needs preparatory work or other nodes. The plan has their latches
    /// and the strictest durability of their namespaces. `guard` tells which namespaces are served in standalone mode.
    pub(crate) fn of(
        local: &LocalStore,
        session_durability: Option<Durability>,
        requests: &[Request<'_>],
        isolation: Isolation,
        guard: &StandaloneGuard<'_>,
    ) -> Plan {
        let mut plan = Plan::new();
        let mut previous: Option<&Namespace> = None;
        let mut follows_write = false;

        for request in requests {
            let namespace = match previous {
                Some(namespace) if namespace.id() == request.namespace => namespace,
                _ => {
                    let found = local.namespaces.get(request.namespace.id());
                    let Some(namespace) = found.filter(|namespace| !namespace.is_dropped()) else {
                        plan.work = Some(Work::Dropped(request.namespace));
                        break;
                    };
                    if !guard.covers(namespace) {
                        plan.elsewhere = true;
                        break;
                    }

                    let durability = namespace.durability(session_durability, local.durability());
                    plan.durability = plan.durability.max(durability);
                    plan.wants_history |= namespace.keeps_history();
                    namespace
                }
            };
            previous = Some(namespace);

            plan.work = work_before(local, namespace, request);
            if plan.work.is_some() {
                break;
            }

            plan.ready += 1;
            plan.add_latches(local, request, isolation, follows_write);
            follows_write |= request.spec.is_write();
        }
        plan
    }

    /// Adds the latches of all shards that the requests could touch.
    pub(crate) fn latch_namespaces(&mut self, requests: &[Request<'_>]) {
        for request in requests.iter().take(self.ready) {
            self.latches.insert_namespace(request.namespace);
        }
    }

    /// Adds the latches of one request. Writes take effect only when the batch is stored, so whatever a request reads
    /// that `follows_write` must stay unchanged until then. Otherwise it would overtake that write.
    fn add_latches(
        &mut self,
        local: &LocalStore,
        request: &Request<'_>,
        isolation: Isolation,
        follows_write: bool,
    ) {
        let spec = request.spec;
        let mut first_shard = None;

        match spec.run {
            Run::Keyspace(Keyspace::FlushDb) => self.latches.insert_namespace(request.namespace),
            Run::Keyspace(Keyspace::FlushAll) => {
                for database in local.namespaces.databases().all() {
                    self.latches.insert_namespace(database);
                }
                // In a transaction, this shard stores the idempotency record.
                self.latches.insert(shard_of(request.namespace, b""));
            }
            Run::Keyspace(_) if isolation == Isolation::All => {
                self.latches.insert_namespace(request.namespace);
            }
            Run::Data(_) if isolation == Isolation::All || follows_write || needs_latches(request) => {
                for key in spec.keys_of(request.args) {
                    let shard = shard_of(request.namespace, key);
                    self.latches.insert(shard);
                    first_shard.get_or_insert(shard);
                }
                if first_shard.is_none() && (spec.runs_scripts() || spec.is_write()) {
                    // The shard of the empty key stores the idempotency record of a request without keys.
                    self.latches.insert(shard_of(request.namespace, b""));
                }
            }
            _ => {}
        }

        self.shards.push(first_shard);
    }
}

/// Returns the work that must be done before a request can write to its namespace.
fn work_before(local: &LocalStore, namespace: &Namespace, request: &Request<'_>) -> Option<Work> {
    if !matches!(request.spec.run, Run::Data(_)) || !request.spec.is_write() {
        return None;
    }
    if !namespace.has_trees() {
        return Some(Work::Trees(request.namespace));
    }

    // The timestamps of writes to an available namespace must stay below a bound that is stored in advance.
    let is_available = request.namespace.mode() == Mode::Available;
    let lacks_stamp_bound = is_available && !local.hybrid.is_bounded(local.time.now());
    lacks_stamp_bound.then_some(Work::StampBound)
}

/// Returns whether a command is evaluated under latches: it writes, or it needs a consistent view of several
/// keys.
fn needs_latches(request: &Request<'_>) -> bool {
    let Request { spec, args, .. } = *request;
    let has_one_key = spec.first_key == spec.last_key && spec.key_specs.is_empty();
    let has_more_keys = || spec.keys_of(args).nth(1).is_some() || spec.makes_keys(args);
    spec.is_write() || (!has_one_key && has_more_keys())
}
