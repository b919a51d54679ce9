//! Execution on the node's own trees, under the latches of all shards that are written to. The changes of one
//! input buffer form one batch, and a reply depends on the highest sequence read or written. Standalone nodes
//! use this path. So do replicated nodes for a transaction over several shards of which they have the only
//! replica: see [`multi_shard`](super::multi_shard).

mod reads;

use super::cache_miss::{Capacity, Needs};
use super::evaluation::{CommitSite, Ended, Evaluation};
use super::idempotency::IdempotencyRecord;
use super::multi_shard::{Replicated, add};
use super::overlay::{Change, Overlay};
use super::plan::{KnownShard, Plan};
use super::seeds::Seeds;
use super::site::Isolation;
use super::tree_elements::{add_element, put_element};
use super::view::BufferView;
use crate::interest::Interest;
use crate::limits::{effect_bytes, effects_bytes};
use crate::local_store::LocalStore;
use crate::namespaces::Namespace;
use crate::prefetch::{Fetched, Work};
use crate::ranks::RankChanges;
use crate::session::Request;
use crate::shard::Latches;
use kvorum_catalog::keys::{shard_of, with_user_key};
use kvorum_catalog::namespace::{Mode, NamespaceId};
use kvorum_catalog::{Error, ShardId, SpareBatch};
use kvorum_engine::{Attributes, Batch, Durability, Sequence, Tree};
use kvorum_model::{Effect, Effects, ErrorReply, Reply, Stop};
use std::cell::{Cell, RefCell};
use std::sync::Arc;

/// The tag of an entry in an available namespace: the number of its copies. A node without a
/// cluster stores one.
pub(crate) const FROM_ONE: u8 = 1;

/// The dependencies of a buffer's replies, which may be sent once these are durable.
#[derive(Default)]
pub(super) struct Rests {
    /// Highest sequence that was read or written.
    sequence: Cell<Sequence>,
    /// Whether a reply treated something as expired at a time that the store does not know yet.
    on_time: Cell<bool>,
}

impl Rests {
    pub(super) fn on(&self, sequence: Sequence) {
        self.sequence.set(self.sequence.get().max(sequence));
    }

    /// Returns whether the time must be recorded, and resets the flag.
    pub(super) fn take_on_time(&self) -> bool {
        self.on_time.take()
    }
}

/// The node's own trees.
pub(crate) struct LocalSite<'n> {
    /// An owned handle for what outlives the evaluation: the registrations for keys that are read from disk.
    handle: &'n Arc<LocalStore>,
    pub(super) local: &'n LocalStore,
    pub(super) latches: Latches<'n>,
    pub(super) now_ms: u64,
    /// The highest time that was used: `now_ms`, or the hybrid time.
    pub(super) time_used_ms: u64,
    /// The durability that the writes must reach before the replies are sent.
    pub(super) durability: Durability,
    pub(super) rests: Rests,
    batch: SpareBatch,
    /// An upper bound on the size of the overlay changes that have yet to be added to `batch`.
    waiting_bytes: u64,
    /// The index of the first request evaluated since the last batch was written.
    batch_from: usize,
    /// The indexes of the requests whose replies assume that `batch` is written.
    dependents: Vec<usize>,
    /// The dependent requests whose batch the store refused, with their error replies.
    failed: Vec<(usize, Reply)>,
    /// The shard of each request's first key, if the plan has it.
    shards: &'n [Option<ShardId>],
    known: KnownShard,
    /// The timestamp of the command under evaluation in an available namespace, once it has asked
    /// for one.
    stamp: Cell<Option<u64>>,
    /// Whether the command has read or deleted what its buffer wrote.
    is_dependent: Cell<bool>,
    /// Set if replicas store what is written.
    pub(super) replicated: Option<Replicated>,
    /// The changes that `batch` makes to sorted sets with cached state.
    rank_changes: RankChanges,
}

/// Requests on the node's own trees.
pub(crate) type LocalEvaluation<'f, 'r> = Evaluation<'f, 'r, LocalSite<'f>>;

impl<'f> LocalEvaluation<'f, '_> {
    /// Acquires the latches. `fetched` is the data read from disk for the first request. Dropping it takes
    /// latches, so it must outlive the evaluation.
    pub(crate) fn local(
        local: &'f Arc<LocalStore>,
        plan: &'f Plan,
        isolation: Isolation,
        (fetched, seeds): (&'f Fetched, &'f Seeds),
        idempotency_key: Option<&'f [u8]>,
    ) -> Self {
        let latches = Latches::take(&local.namespaces, &plan.latches);
        // Read after taking the latches, so that it is not earlier than any visible write.
        let now_ms = local.time.now();
        // Build the large struct in one expression to avoid copies.
        let mut evaluation = Evaluation {
            view: BufferView {
                site: LocalSite {
                    handle: local,
                    local,
                    latches,
                    now_ms,
                    time_used_ms: now_ms,
                    durability: plan.durability,
                    rests: Rests::default(),
                    batch: SpareBatch::take(),
                    waiting_bytes: 0,
                    batch_from: 0,
                    dependents: Vec::new(),
                    failed: Vec::new(),
                    shards: &plan.shards,
                    known: KnownShard::default(),
                    stamp: Cell::default(),
                    is_dependent: Cell::default(),
                    replicated: None,
                    rank_changes: RankChanges::default(),
                },
                tools: local.tools(),
                isolation,
                overlay: Overlay::default(),
                fetched,
                seeds,
                namespace: NamespaceId::ZERO,
                now_ms,
                is_write: false,
                index: 0,
                lacks: RefCell::default(),
                incarnations: Cell::default(),
                crossed: Cell::default(),
                goes_on: false,
                read_ahead: Cell::default(),
            },
            effects: Effects::new(),
            idempotency_key: idempotency_key.map(|key| (0, key)),
        };
        if plan.standalone {
            evaluation.view.site.renew_exhausted_epochs();
        }
        evaluation
    }
}

impl Evaluation<'_, '_, LocalSite<'_>> {
    /// Writes the batch. The requests from `next` on go into a new one. If the store refuses the batch,
    /// returns `Capacity` when waiting may help; otherwise returns the error, which also replaces the replies
    /// that assumed the write.
    pub(super) fn write(&mut self, next: usize) -> Result<Option<Reply>, Capacity> {
        let BufferView { site, overlay, .. } = &mut self.view;
        site.add_waiting(overlay);
        let from = std::mem::replace(&mut site.batch_from, next);
        let dependents = std::mem::take(&mut site.dependents);
        let Err(error) = site.write_batch() else {
            // The trees now have the elements.
            self.view.overlay.forget_elements();
            return Ok(None);
        };
        // The changes in the overlay were never stored.
        self.view.overlay.reset();
        if let Some(retry_after) = self.view.may_wait(&error) {
            return Err(Capacity { from, retry_after });
        }
        // Prefetched data may be older than earlier writes that the overlay no longer shows.
        self.view.fetched = Fetched::none();
        self.view.site.failed.extend(dependents.into_iter().map(|at| (at, error.reply())));
        Ok(Some(error.reply()))
    }

    /// Replaces the replies that assumed a refused write with errors.
    pub(super) fn correct(&mut self, replies: &mut [Reply]) {
        for (at, error) in self.view.site.failed.drain(..) {
            if let Some(reply) = replies.get_mut(at) {
                *reply = error;
            }
        }
    }

    /// Returns the work that must be done before the first request of `rest` can continue.
    pub(crate) fn work(&mut self, needs: Needs, rest: &[Request<'_>]) -> Work {
        let LocalSite { handle, latches, .. } = &mut self.view.site;
        // Only keys in latched shards need their newest state.
        needs.into_work(rest, &mut |shard, key| {
            let writer = latches.get_mut(shard);
            (None, writer.map(|writer| Interest::begin(handle, shard, key, &mut writer.fetching)))
        })
    }

    /// Returns the sequence that all replies depend on, and the durability that it must reach.
    pub(crate) fn rests_on(&self) -> (Sequence, Durability) {
        (self.view.site.rests.sequence.get(), self.view.site.durability)
    }

    /// Adds the effects of a command to the batch, and to the overlay for the commands that follow.
    fn apply(&mut self, last: bool) {
        let BufferView { site, overlay, namespace, .. } = &mut self.view;
        let (namespace, effects) = (*namespace, self.effects.as_slice());
        if self.effects.clears_all() {
            site.clear(namespace);
            overlay.clear(namespace);
        }
        if namespace.mode() == Mode::Strong {
            // A command's writes to one shard form one item, so close the open item if it has any of their
            // keys.
            for effect in effects {
                let rewritten_at = overlay.version(namespace, effect.key());
                let shard = site.known.shard_of(namespace, effect.key());
                if let Some(writer) = site.latches.get_mut(shard) {
                    writer.prepare(rewritten_at);
                }
            }
        }
        for effect in effects {
            let shard = site.known.shard_of(namespace, effect.key());
            let Some(writer) = site.latches.get_mut(shard) else { continue };
            writer.fetching.written(effect.key());
            let version = match namespace.mode() {
                Mode::Available => stamp(site.local, &site.stamp),
                Mode::Strong => writer.write(),
            };
            if let Some(tree) = site.local.tree(shard) {
                let changes = (shard.index, self.effects.elements());
                site.rank_changes.add(&site.local.ranks, (tree, version), effect, changes);
            }
            // A key that is written repeatedly, such as that of a large list, appears only once in the batch.
            site.waiting_bytes += effect_bytes(effect);
            let change = Change { namespace, version, effect: effect.clone(), waits_for: Some(shard) };
            if let Some(former) = overlay.set(change).filter(|former| former.waits_for.is_some()) {
                site.waiting_bytes = site.waiting_bytes.saturating_sub(effect_bytes(&former.effect));
            }
        }
        let elements = self.effects.elements();
        for (key, change) in elements.iter() {
            let shard = site.known.shard_of(namespace, change.owner.as_slice());
            if let (Some(tree), Some(writer)) = (site.local.tree(shard), site.latches.get_mut(shard)) {
                // Elements get the op id of their metadata entry.
                put_element(&mut site.batch, tree, writer.write(), (key, change));
            }
        }
        if !last {
            overlay.extend_elements(namespace, elements);
        }
    }
}

impl LocalSite<'_> {
    /// A shard that has used nearly all serials of its epoch continues in the next one, which
    /// becomes durable with its first writes.
    fn renew_exhausted_epochs(&mut self) {
        for writer in self.latches.writers().filter(|writer| writer.is_exhausted()) {
            // If there is no next epoch, the following writes use the remaining serials, a reserve of
            // millions.
            if let Ok(epoch) = self.local.system.next_epoch(&mut self.batch) {
                writer.begin_epoch(epoch);
            }
        }
    }

    /// Deletes all keys of a namespace, whose shards are all latched.
    fn clear(&mut self, namespace: NamespaceId) {
        for shard in ShardId::all_of(namespace) {
            let Some(writer) = self.latches.get_mut(shard) else { continue };
            writer.fetching.all_written();
            if let Some(tree) = self.local.tree(shard) {
                // A clear is an item of its own, ordered after all earlier writes and before all later ones.
                writer.close();
                self.batch.clear(tree, writer.write());
                writer.close();
            }
        }
    }

    /// Adds the overlay's pending changes to the batch.
    fn add_waiting(&mut self, overlay: &mut Overlay<'_>) {
        self.waiting_bytes = 0;
        for (shard, Change { namespace, version, effect, .. }) in overlay.take_waiting() {
            if let Some(tree) = self.local.tree(shard) {
                put(&mut self.batch, tree, *version, *namespace, effect);
            }
        }
    }

    /// Writes the batch, if there is anything in it.
    fn write_batch(&mut self) -> Result<(), Error> {
        let note_time =
            self.rests.take_on_time() || (!self.batch.is_empty() && self.local.time.is_stale(self.now_ms));
        if note_time {
            self.local.system.put_time(&mut self.batch, self.time_used_ms);
        }
        if self.batch.is_empty() {
            return Ok(());
        }
        self.rank_changes.begin(&self.local.ranks);
        let written = self.local.store.write(&*self.batch, self.durability);
        self.batch.reset();
        match written {
            Ok(commit) => {
                let sequence = commit.sequence();
                self.rank_changes.taken(&self.local.ranks);
                self.rests.on(sequence);
                self.latches.writers().for_each(|writer| writer.taken(sequence));
                if note_time {
                    self.local.time.note(self.time_used_ms, sequence);
                }
                Ok(())
            }
            Err(error) => {
                self.rank_changes.refused();
                self.latches.writers().for_each(|writer| writer.refused());
                Err(error.into())
            }
        }
    }
}

impl<'f, 'r> CommitSite<'r> for LocalSite<'f> {
    fn begin(&mut self, request: &Request<'r>, at: usize) -> u64 {
        self.known = KnownShard::of(request, self.shards.get(at).copied().flatten());
        self.stamp.set(None);
        self.is_dependent.set(false);
        if request.namespace.mode() == Mode::Strong {
            return self.now_ms;
        }
        let now_ms = self.local.hybrid.expiry_ms(self.now_ms);
        self.time_used_ms = self.time_used_ms.max(now_ms);
        now_ms
    }

    fn finish(
        evaluation: &mut Evaluation<'_, 'r, Self>,
        ended: &Ended<'_, 'r>,
        reply: Reply,
    ) -> Result<Reply, Needs> {
        let has_effects = !evaluation.effects.is_empty();
        if has_effects {
            let LocalSite { batch, waiting_bytes, .. } = &evaluation.view.site;
            let bytes = batch.bytes() as u64 + waiting_bytes + effects_bytes(&evaluation.effects);
            if bytes > evaluation.view.tools.limits.batch_bytes_max {
                let refused = evaluation.write(ended.at).map_err(Needs::Capacity)?;
                if let Some(error) = refused
                    && evaluation.view.site.is_dependent.get()
                {
                    // The command has read a write that was refused.
                    evaluation.effects.clear();
                    return Ok(error);
                }
            }
            evaluation.apply(ended.last);
        }
        if has_effects || evaluation.view.site.is_dependent.get() {
            evaluation.view.site.dependents.push(ended.at);
        }
        Ok(reply)
    }

    fn clear(evaluation: &mut Evaluation<'_, 'r, Self>, namespace: NamespaceId) -> Result<(), Stop> {
        let site = &mut evaluation.view.site;
        if namespace.mode() == Mode::Available {
            let name = site.local.namespaces.get(namespace.id()).map(Namespace::name).unwrap_or_default();
            let remedy = if namespace.is_built_in() { "" } else { ": drop and create it" };
            let text = format!("ERR {name} is an available namespace, which can't be flushed{remedy}");
            return Err(Stop::Error(ErrorReply::new(text)));
        }
        site.clear(namespace);
        site.is_dependent.set(true);
        Ok(())
    }

    fn remember(&mut self, shard: ShardId, record: IdempotencyRecord) {
        let IdempotencyRecord { key, value, expires_at } = record;
        let attributes = Attributes { expires_at: Some(expires_at), tag: 0 };
        if let Some(replicated) = &mut self.replicated {
            replicated.writes(shard).put(&key, &value, attributes);
        } else if let (Some(tree), Some(writer)) = (self.local.tree(shard), self.latches.get_mut(shard)) {
            writer.fetching.written(&key);
            self.batch.put(tree, &key, writer.write(), &value, attributes);
        }
    }

    fn store(
        evaluation: &mut Evaluation<'_, 'r, Self>,
        record: Option<(ShardId, IdempotencyRecord)>,
    ) -> Result<(), Error> {
        let BufferView { site, overlay, .. } = &mut evaluation.view;
        for namespace in overlay.cleared() {
            for (shard, tree) in site.local.trees(*namespace) {
                let Some(writer) = site.latches.get_mut(shard) else { continue };
                writer.fetching.all_written();
                match &mut site.replicated {
                    Some(replicated) => replicated.writes(shard).clear(),
                    None => site.batch.clear(tree, writer.write()),
                }
            }
        }
        for change in overlay.changes() {
            let shard = shard_of(change.namespace, change.effect.key());
            let (Some(tree), Some(writer)) = (site.local.tree(shard), site.latches.get_mut(shard)) else {
                continue;
            };
            writer.fetching.written(change.effect.key());
            match &mut site.replicated {
                Some(replicated) => add(replicated.writes(shard), &change.effect),
                None => {
                    let version = writer.write();
                    put(&mut site.batch, tree, version, change.namespace, &change.effect);
                    if let Some(elements) = overlay.elements(change.namespace) {
                        let (ranks, elements) = (&site.local.ranks, (shard.index, elements));
                        site.rank_changes.add(ranks, (tree, version), &change.effect, elements);
                    }
                }
            }
        }
        for (namespace, changes) in overlay.all_elements() {
            for (key, change) in changes.iter() {
                let shard = shard_of(*namespace, change.owner.as_slice());
                let (Some(tree), Some(writer)) = (site.local.tree(shard), site.latches.get_mut(shard)) else {
                    continue;
                };
                match &mut site.replicated {
                    Some(replicated) => add_element(replicated.writes(shard), (key, change)),
                    None => put_element(&mut site.batch, tree, writer.write(), (key, change)),
                }
            }
        }
        if let Some((shard, record)) = record {
            site.remember(shard, record);
        }
        match site.replicated {
            Some(_) => site.propose(overlay),
            None => site.write_batch(),
        }
    }
}

fn put(batch: &mut Batch, tree: &Tree, version: u64, namespace: NamespaceId, effect: &Effect<'_>) {
    let of = |tag| match namespace.mode() {
        Mode::Strong => tag,
        Mode::Available => FROM_ONE,
    };
    with_user_key(effect.key(), |key| match effect {
        Effect::Put { value, expires_at, tag, .. } => {
            let attributes = Attributes { expires_at: *expires_at, tag: of(*tag) };
            batch.put(tree, key, version, value.as_slice(), attributes);
        }
        Effect::Delete { .. } => {
            batch.delete(tree, key, version, Attributes { expires_at: None, tag: of(0) });
        }
    });
}

/// The timestamp of the command under evaluation.
fn stamp(local: &LocalStore, stamp: &Cell<Option<u64>>) -> u64 {
    let value = stamp.get().unwrap_or_else(|| local.hybrid.stamp(local.time.now()));
    stamp.set(Some(value));
    value
}

#[cfg(test)]
mod tests;
