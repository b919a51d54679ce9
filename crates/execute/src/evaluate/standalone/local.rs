//! Execution on the node's own trees, under the latches of all shards that are written to. The changes of one
//! input buffer form one batch, and a reply depends on the highest sequence read or written.

mod batch;
mod reads;
mod records;

use super::change_records::ChangeRecords;
use super::plan::{KnownShard, Plan};
use crate::base::limits::{effect_bytes, effects_bytes};
use crate::cache::ranks::RankChanges;
use crate::evaluate::disk::cache_miss::{Capacity, Needs};
use crate::evaluate::disk::fetched::Fetched;
use crate::evaluate::disk::pending_read::PendingRead;
use crate::evaluate::disk::prefetch::Work;
use crate::evaluate::evaluation::{CommitSite, Ended, Evaluation};
use crate::evaluate::idempotency_record::IdempotencyRecord;
use crate::evaluate::overlay::{Change, Overlay};
use crate::evaluate::seeds::Seeds;
use crate::evaluate::site::Isolation;
use crate::evaluate::view::BufferView;
use crate::local_store::LocalStore;
use crate::namespaces::Namespace;
use crate::namespaces::shard::Latches;
use crate::session::Request;
use batch::renew_exhausted_epochs;
use kvorum_catalog::{Error, Mode, NamespaceId, ShardId, SpareBatch, full_disk};
use kvorum_engine::{Attributes, Durability, Sequence};
use kvorum_model::{Effects, ElementChanges, ErrorReply, Reply, SpaceUse, Stop};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The state that the replies to one input buffer depend on. The replies may be sent once it is durable.
#[derive(Default)]
pub(crate) struct ReadDependencies {
    /// The highest write-ahead log sequence of the data that was read or written.
    sequence: Cell<Sequence>,
    /// Whether the current time must be persisted, because a reply relied on an expiry later than the last
    /// persisted time.
    on_time: Cell<bool>,
}

impl ReadDependencies {
    pub(crate) fn on(&self, sequence: Sequence) {
        self.sequence.set(self.sequence.get().max(sequence));
    }

    /// Returns whether the current time must be persisted because a reply relied on a key having expired, and
    /// resets that flag.
    pub(crate) fn take_on_time(&self) -> bool {
        self.on_time.take()
    }
}

/// The context for evaluating commands directly on this node's trees: the held latches and the batch of
/// writes.
pub(crate) struct LocalSite<'n> {
    /// A handle to the store that can be cloned into the registrations of disk reads, which outlive the
    /// evaluation.
    handle: &'n Arc<LocalStore>,
    pub(crate) local: &'n LocalStore,
    pub(crate) latches: Latches<'n>,
    pub(crate) now_ms: u64,
    /// The highest time that the commands used, in Unix milliseconds: the node's time, or that of the hybrid
    /// logical clock.
    pub(crate) time_used_ms: u64,
    /// The durability that the writes must reach before the replies are sent.
    pub(crate) durability: Durability,
    pub(crate) dependencies: ReadDependencies,
    batch: SpareBatch,
    /// An upper bound on the size of the writes that have been evaluated but not yet added to `batch`.
    waiting_bytes: u64,
    /// The highest use of space among the writes of `batch`.
    space_use: SpaceUse,
    /// The index of the first request evaluated since the last batch was written.
    batch_from: usize,
    /// The indexes of the requests whose replies assume that `batch` is written.
    dependents: Vec<usize>,
    /// The index and error reply of each request whose reply assumed a batch that the store then refused.
    failed: Vec<(usize, Reply)>,
    /// The shard of each request's first key, if it was already computed when the latches were chosen.
    shards: &'n [Option<ShardId>],
    known: KnownShard,
    /// The hybrid timestamp (the version of a write in an available namespace) of the command under
    /// evaluation. It is assigned on first use.
    stamp: Cell<Option<u64>>,
    /// Whether the command has read or deleted data that an earlier command of the same input buffer wrote.
    is_dependent: Cell<bool>,
    /// The changes that `batch` makes to sorted sets with cached state.
    rank_changes: RankChanges,
    /// The keys that `batch` changes in shards with a history. `None` if no latched shard has one.
    changes: Option<Box<ChangeRecords>>,
    /// Whether nothing will read or restore the versions that `batch` overwrites, because there is no history.
    supersedes: bool,
    /// The shards that `batch` clears.
    cleared: BTreeSet<ShardId>,
}

/// What has become of a batch.
pub(crate) enum BatchOutcome {
    Stored,
    /// The store has no capacity at the moment, so the requests of the batch must run again.
    Full(Capacity),
    /// The store has refused the batch with this error, which also replaces the replies that have assumed the write.
    Refused(Reply),
}

/// An evaluation of requests directly on this node's trees.
pub(crate) type LocalEvaluation<'f, 'r> = Evaluation<'f, 'r, LocalSite<'f>>;

impl<'f> LocalEvaluation<'f, '_> {
    /// Starts an evaluation on this node's own trees, and acquires the latches of `plan`. `fetched` is the data read from
    /// disk for the first request. Dropping it takes latches, so it must outlive the evaluation.
    pub(crate) fn local(
        local: &'f Arc<LocalStore>,
        plan: &'f Plan,
        isolation: Isolation,
        fetched: &'f Fetched,
        seeds: &'f Seeds,
        idempotency_key: Option<&'f [u8]>,
    ) -> Self {
        let mut latches = Latches::take(&local.namespaces, &plan.latches);
        let has_history = latches.writers().any(|writer| writer.window.is_some());

        // Read the clock after taking the latches, so that the time is not earlier than that of any visible
        // write.
        let now_ms = local.time.now();

        let mut batch = SpareBatch::take();
        renew_exhausted_epochs(local, &mut latches, &mut batch);

        let has_holds = !local.long_commands.holds.is_empty();
        let changes = has_history.then(Box::default);

        // The compiler builds this large struct in place only if it is the result, and nothing in it can panic.
        Evaluation {
            view: BufferView {
                site: LocalSite {
                    handle: local,
                    local,
                    latches,
                    now_ms,
                    time_used_ms: now_ms,
                    durability: plan.durability,
                    dependencies: ReadDependencies::default(),
                    batch,
                    waiting_bytes: 0,
                    space_use: SpaceUse::Removes,
                    batch_from: 0,
                    dependents: Vec::new(),
                    failed: Vec::new(),
                    shards: &plan.shards,
                    known: KnownShard::default(),
                    stamp: Cell::default(),
                    is_dependent: Cell::default(),
                    rank_changes: RankChanges::default(),
                    changes,
                    supersedes: !has_history && !plan.wants_history,
                    cleared: BTreeSet::new(),
                },
                local,
                isolation,
                overlay: Overlay::default(),
                fetched,
                seeds,
                namespace: NamespaceId::ZERO,
                now_ms,
                is_write: false,
                ignores_expiry: false,
                index: 0,
                missing: RefCell::default(),
                incarnations: Cell::default(),
                crossed: Cell::default(),
                has_next_command: false,
                read_ahead: Cell::default(),
                has_holds,
            },
            effects: Effects::new(),
            idempotency_key: idempotency_key.map(|key| (0, key)),
        }
    }
}

impl Evaluation<'_, '_, LocalSite<'_>> {
    /// Writes the batch. The requests from `next` on go into a new one.
    pub(crate) fn write(&mut self, next: usize) -> BatchOutcome {
        let BufferView { site, overlay, .. } = &mut self.view;
        site.add_overlay_to_batch(overlay);

        let from = std::mem::replace(&mut site.batch_from, next);
        let dependents = std::mem::take(&mut site.dependents);
        let Err(error) = site.write_batch() else {
            // The batch was written, so changes to collection elements can now be read from the trees.
            self.view.overlay.forget_elements();
            return BatchOutcome::Stored;
        };

        // The batch was refused, so reset the overlay, through which later commands would otherwise see
        // writes that were never stored.
        self.view.overlay.reset();
        if let Some(retry_after) = self.view.retry_delay(&error) {
            return BatchOutcome::Full(Capacity { from, retry_after });
        }

        // Discard the prefetched data. The overlay (the in-memory view of this input buffer's writes) was
        // just reset, so it no longer hides prefetched values that earlier, successful batches have
        // overwritten.
        self.view.fetched = Fetched::none();
        self.view.site.failed.extend(dependents.into_iter().map(|index| (index, error.reply())));
        BatchOutcome::Refused(error.reply())
    }

    /// Replaces the replies that assumed a refused write with errors.
    pub(crate) fn fail_refused_replies(&mut self, replies: &mut [Reply]) {
        for (index, error) in self.view.site.failed.drain(..) {
            if let Some(reply) = replies.get_mut(index) {
                *reply = error;
            }
        }
    }

    /// Returns the work that must be done before the first request of `rest` can continue.
    pub(crate) fn work_for(&mut self, needs: Needs, rest: &[Request<'_>]) -> Work {
        let LocalSite { handle, latches, .. } = &mut self.view.site;
        // Register the read, so that concurrent writes to its key are detected, only if the key's shard is
        // latched. Other keys need not be read in their newest state.
        needs.into_work(rest, &mut |shard, key| {
            let writer = latches.get_mut(shard);
            let pending_read =
                writer.map(|writer| PendingRead::begin(handle, shard, key, &mut writer.pending_reads));
            (None, pending_read)
        })
    }

    /// Returns the sequence that all replies depend on, and the durability that it must reach.
    pub(crate) fn depends_on(&self) -> (Sequence, Durability) {
        (self.view.site.dependencies.sequence.get(), self.view.site.durability)
    }

    /// Takes the effects of a command: assigns their versions, adds the elements of large collections to the batch, and
    /// puts the writes of keys into the overlay, from which they enter the batch when it is written. The overlay is the
    /// in-memory view through which later commands see unstored writes. `is_last` means that there are no such
    /// commands.
    fn take_effects(&mut self, is_last: bool) {
        let BufferView { site, overlay, namespace, .. } = &mut self.view;
        let namespace = *namespace;
        let effects = self.effects.as_slice();

        site.space_use = site.space_use.max(self.effects.space_use());
        if self.effects.clears_all() {
            site.clear_between_writes(namespace);
            overlay.clear(namespace);
        }

        if namespace.mode() == Mode::Strong {
            // A command's writes to one shard share one op id, and a key can be written only once per op id.
            // Start a new one if the current one has written any of these keys.
            for effect in effects {
                let rewritten_at = overlay.version(namespace, effect.key());
                let shard = site.known.shard_of(namespace, effect.key());
                site.latches.writer(shard).prepare(rewritten_at);
            }
        }

        let elements = self.effects.elements();
        for effect in effects {
            let (shard, version) = site.begin_write(namespace, effect, elements);

            // Hold the write in the overlay instead of adding it to the batch now. A key that is written
            // repeatedly, such as that of a large list, then appears only once in the batch.
            site.waiting_bytes += effect_bytes(effect);
            let change = Change { namespace, version, effect: effect.clone(), waits_for: Some(shard) };
            if let Some(former) = overlay.set(change)
                && former.waits_for.is_some()
            {
                site.waiting_bytes = site.waiting_bytes.saturating_sub(effect_bytes(&former.effect));
            }
        }

        site.put_elements(namespace, elements);
        if !is_last {
            overlay.extend_elements(namespace, elements);
        }
    }
}

impl<'f, 'r> CommitSite<'r> for LocalSite<'f> {
    /// Resets the state of the previous command, and returns the time against which this one checks expiry. In an
    /// available namespace that comes from the hybrid clock.
    fn begin(&mut self, request: &Request<'r>, index: usize) -> u64 {
        self.known = KnownShard::of(request, self.shards.get(index).copied().flatten());
        self.stamp.set(None);
        self.is_dependent.set(false);

        if request.namespace.mode() == Mode::Strong {
            return self.now_ms;
        }
        let now_ms = self.local.hybrid.expiry_ms(self.now_ms);
        self.time_used_ms = self.time_used_ms.max(now_ms);
        now_ms
    }

    /// Adds a command's effects to the batch, after writing the earlier ones if they would not fit together. Returns its
    /// reply, or the error that replaces it if the disk is full or the refusal of the earlier batch concerns it too.
    fn finish(
        evaluation: &mut Evaluation<'_, 'r, Self>,
        ended: &Ended<'_, 'r>,
        reply: Reply,
    ) -> Result<Reply, Needs> {
        let has_effects = !evaluation.effects.is_empty();
        if has_effects {
            // The command is refused by itself, so that the other commands of its batch can still free space.
            let space_use = evaluation.effects.space_use();
            if let Err(refusal) = full_disk::check(&evaluation.view.local.store, space_use) {
                evaluation.effects.clear();
                return Ok(refusal.reply());
            }

            let LocalSite { batch, waiting_bytes, changes, .. } = &evaluation.view.site;
            let earlier_bytes = batch.bytes() as u64 + waiting_bytes;
            let total_bytes = earlier_bytes + effects_bytes(&evaluation.effects);
            if total_bytes > evaluation.view.local.limits.batch_bytes_max {
                if changes.is_some() && earlier_bytes > 0 {
                    // With a history, writing the batch would end its versions, and the command has been promised one of
                    // those. So the command is evaluated again in the next round.
                    return Err(Needs::NewRound);
                }

                match evaluation.write(ended.index) {
                    BatchOutcome::Full(capacity) => return Err(Needs::Capacity(capacity)),
                    // The command depends on a write of the refused batch, or the refusal ends the pipeline.
                    BatchOutcome::Refused(error)
                        if evaluation.view.site.is_dependent.get()
                            || error.error().is_some_and(ErrorReply::is_temporary) =>
                    {
                        evaluation.effects.clear();
                        return Ok(error);
                    }
                    BatchOutcome::Stored | BatchOutcome::Refused(_) => {}
                }
            }

            evaluation.take_effects(ended.is_last);
        }

        // If the store refuses the batch, the replies that have assumed it are replaced by its error.
        if has_effects || evaluation.view.site.is_dependent.get() {
            evaluation.view.site.dependents.push(ended.index);
        }
        Ok(reply)
    }

    /// Adds the flush of a strong namespace to the batch, on which the command's reply then depends.
    fn clear(evaluation: &mut Evaluation<'_, 'r, Self>, namespace: NamespaceId) -> Result<(), Stop> {
        let site = &mut evaluation.view.site;
        if namespace.mode() == Mode::Available {
            let name = site.local.namespaces.get(namespace.id()).map(Namespace::name).unwrap_or_default();
            let remedy = if namespace.is_built_in() { "" } else { ": drop and create it" };
            let text = format!("ERR {name} is an available namespace, which cannot be flushed{remedy}");
            return Err(Stop::Error(ErrorReply::new(text)));
        }

        site.clear_between_writes(namespace);
        site.is_dependent.set(true);
        Ok(())
    }

    /// Adds an idempotency record to the batch.
    fn add_idempotency_record(&mut self, shard: ShardId, record: IdempotencyRecord) {
        let IdempotencyRecord { key, value, expires_at } = record;
        let attributes = Attributes { expires_at: Some(expires_at), tag: 0 };

        // Only the cancellation of a read can find no tree, and it has nothing to prevent.
        if let Some(tree) = self.local.tree(shard) {
            let writer = self.latches.writer(shard);
            writer.pending_reads.outdate_readers(&key);
            self.batch.put(tree, &key, writer.write(), &value, attributes);
        }
    }

    /// Stores a transaction atomically: the clears, keys and elements in the overlay, and its idempotency record. They
    /// form one batch, and share one op id in each shard.
    fn store(
        evaluation: &mut Evaluation<'_, 'r, Self>,
        record: Option<(ShardId, IdempotencyRecord)>,
    ) -> Result<(), Error> {
        let BufferView { site, overlay, .. } = &mut evaluation.view;

        for namespace in overlay.cleared() {
            site.clear_trees(*namespace);
        }

        let no_elements = ElementChanges::default();
        for Change { namespace, effect, .. } in overlay.changes() {
            let elements = overlay.elements(*namespace).unwrap_or(&no_elements);
            let (shard, version) = site.begin_write(*namespace, effect, elements);
            site.put(shard, version, *namespace, effect);
        }
        for (namespace, elements) in overlay.all_elements() {
            site.put_elements(*namespace, elements);
        }
        if let Some((shard, record)) = record {
            site.add_idempotency_record(shard, record);
        }

        site.space_use = overlay.space_use;
        site.write_batch()
    }
}

/// Returns the hybrid timestamp of the command under evaluation, which is the version of its writes in an
/// available namespace. The first call assigns it and caches it in `stamp`.
fn stamp(local: &LocalStore, stamp: &Cell<Option<u64>>) -> u64 {
    let value = stamp.get().unwrap_or_else(|| local.hybrid.stamp(local.time.now()));
    stamp.set(Some(value));
    value
}

#[cfg(test)]
mod tests;
