//! Command evaluation on a group's leader: replies depend on log entries that may still be cancelled, and
//! writes become new log entries.

use super::{
    EvalContext, ITEM_BYTES_MAX, ITEM_KEYS_MAX, Item, Leader, Ops, ReadDependencies, add, next_after,
};
use crate::base::codec::reply_bytes;
use crate::base::limits::{REPLIES_AT_ONCE_BYTES, check_item, effect_bytes};
use crate::evaluate::disk::cache_miss::Needs;
use crate::evaluate::errors::single_shard_error;
use crate::evaluate::evaluation::{CommitSite, Ended, Evaluation};
use crate::evaluate::idempotency_record::IdempotencyRecord;
use crate::evaluate::lock_contacts::LockContacts;
use crate::evaluate::overlay::{Change, Overlay};
use crate::evaluate::site::{Read, Site};
use crate::evaluate::view::BufferView;
use crate::namespaces::pending_reads::PendingReads;
use crate::session::Request;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{Error, NamespaceId, ShardId, ShardRange, has_test_mutation};
use kvorum_engine::Tree;
use kvorum_model::{Effect, Effects, ElementChanges, Flags, Label, Reply, SpaceUse, Stop};
use kvorum_sync::OpId;
use std::cell::{Cell, RefCell};

/// The state for evaluating commands on a replica group that this node leads.
pub(crate) struct LeaderSite<'g, 'r> {
    context: &'g EvalContext<'g>,
    /// The uncommitted state that has been read, and has not yet been made a dependency of a reply or a log
    /// entry.
    read: UnconfirmedReads,
    contacts: Option<LockContacts<'g>>,
    items: Vec<Item<'r>>,
    /// The op id (log position) of the entry that later commands can still add writes to, if any. `next` is
    /// that of the next new entry.
    open: Option<OpId>,
    next: OpId,
    /// Whether a command has used versions, so that each further write of a key needs a version of its own.
    are_versions_exposed: Cell<bool>,
    /// The index of the log entry that holds the writes of the last command.
    last_item: Option<usize>,
    dependencies: ReadDependencies,
    /// The sizes of the effects and the replies, in bytes.
    effect_bytes: u64,
    reply_bytes: u64,
}

/// The uncommitted state that commands have read, and on which their replies therefore depend.
#[derive(Default)]
struct UnconfirmedReads {
    /// The log entries that were read and are not known to be committed.
    ops: RefCell<Ops>,
    /// The latest expiry time that a read relied on having passed, or 0 if there is none.
    expired_at: Cell<u64>,
    /// Whether the last command has read an uncommitted write.
    in_flight: Cell<bool>,
    /// The log entry that holds the stored outcome for the request's idempotency key.
    record_op: Cell<Option<OpId>>,
}

impl<'g, 'r> LeaderSite<'g, 'r> {
    pub(super) fn new(context: &'g EvalContext<'g>) -> LeaderSite<'g, 'r> {
        LeaderSite {
            context,
            read: UnconfirmedReads::default(),
            contacts: context.locks.map(LockContacts::new),
            items: Vec::new(),
            open: None,
            next: context.next,
            are_versions_exposed: Cell::new(false),
            last_item: None,
            dependencies: ReadDependencies::default(),
            effect_bytes: 0,
            reply_bytes: 0,
        }
    }

    /// Returns whether the batch accepts no more commands. A clear ends the batch: commands that then find a
    /// key absent depend on its item, which the next batch sees in the tree.
    pub(super) fn is_full(&self) -> bool {
        let has_cleared = self.items.last().is_some_and(|item| !item.clears.is_empty());
        has_cleared || self.effect_bytes >= self.context.local.limits.batch_bytes_max
    }

    /// Returns the index of the log entry that holds the writes of the last command, if it wrote anything.
    pub(super) fn last_item(&self) -> Option<usize> {
        self.last_item
    }

    /// Returns the log entries to store, the uncommitted state that the replies of read-only commands depend
    /// on, and the size of all replies.
    pub(super) fn into_parts(self) -> (Vec<Item<'r>>, ReadDependencies, u64) {
        (self.items, self.dependencies, self.reply_bytes)
    }

    /// Returns the log entry of a transaction or, if it wrote nothing, the uncommitted state that its outcome
    /// depends on.
    pub(super) fn into_item(mut self) -> (Option<Item<'r>>, ReadDependencies) {
        let item = self.items.pop();
        if item.is_none() {
            let labelled = false;
            self.add_reply_dependencies(labelled);
            // Drop the dependency on the transaction's own log entry. It was refused, so waiting for it would
            // be pointless.
            self.dependencies.ops.retain(|op| *op != self.context.next);
        }
        (item, self.dependencies)
    }

    /// Adds the log entries that the last command read to those that read-only replies wait for. `labelled`
    /// means that the reply itself reports uncommitted writes and need not wait for them.
    pub(super) fn add_reply_dependencies(&mut self, labelled: bool) {
        let ops = self.read.ops.take();
        let expired_at = self.read.expired_at.take();

        self.dependencies.wanted = true;
        self.dependencies.met = self.dependencies.met.max(self.read.record_op.take());
        if !labelled {
            for op in &ops {
                add(&mut self.dependencies.ops, *op);
            }
        }

        let EvalContext { leader, next, now_ms, .. } = *self.context;
        // No log entry has recorded a time at which the key had expired, so the reply must wait for one that does.
        if expired_at > leader.last_time_ms(now_ms) {
            self.dependencies.on_time = true;
        } else if expired_at > 0 && next.serial() > 1 {
            // The key counts as expired because of the timestamp of a log entry that may not be committed
            // yet. Make the reply wait for the last entry, whose timestamp is the latest.
            let last = OpId::new(next.epoch(), next.serial() - 1);
            if !leader.is_committed(last) {
                add(&mut self.dependencies.ops, last);
            }
        }
    }

    /// Fails if a full disk refuses the effects, or if they are too large for a log entry together with an idempotency
    /// record of `record_bytes`.
    fn check_storable(
        &self,
        effects: &[Effect<'_>],
        elements: &ElementChanges<'_>,
        record_bytes: u64,
        space_use: SpaceUse,
    ) -> Result<(), Error> {
        if effects.is_empty() {
            return Ok(());
        }

        self.check_disk(space_use)?;
        check_item(effects, elements, record_bytes, self.context.leader.has_history())
    }

    fn check_disk(&self, space_use: SpaceUse) -> Result<(), Error> {
        match self.context.full {
            Some(full) => full.check(space_use),
            None => Ok(()),
        }
    }

    /// Adds a command's writes to the log entry that is being built, or to a new one. They also go to `overlay`,
    /// through which later commands see them. What the command has read becomes a dependency of that entry.
    fn add_writes(&mut self, overlay: &mut Overlay<'r>, effects: &Effects<'r>) {
        let namespace = self.context.namespace;
        let version_of = |key| overlay.version(namespace, key);
        // An entry has one version. Once commands have seen versions, a second write of a key needs a new entry.
        let needs_version = |op: OpId| {
            self.are_versions_exposed.get()
                && effects.as_slice().iter().any(|effect| version_of(effect.key()) == Some(op.version()))
        };

        // A log entry clears its shards before it applies its other changes, so a command that clears needs a
        // new entry.
        let open = self.open.filter(|open| !effects.clears_all() && !needs_version(*open));
        let op = open.unwrap_or(self.next);
        if open.is_none() {
            let item = if effects.clears_all() { Item::clear(self.context.shards) } else { Item::default() };
            self.items.push(item);
            self.open = Some(op);
            self.next = next_after(op);
        }
        if effects.clears_all() {
            overlay.clear(namespace);
        }

        let item = self.items.last_mut().expect("an item is open");
        item.add_reads(self.read.ops.take(), op);
        // The log entry records the current time, so expiries that the command relied on need no separate
        // dependency.
        self.read.expired_at.set(0);

        for effect in effects.as_slice() {
            let bytes = effect_bytes(effect);
            item.bytes += bytes as usize;
            self.effect_bytes += bytes;

            let version = op.version();
            let replaced =
                overlay.set(Change { namespace, version, effect: effect.clone(), waits_for: None });
            // An entry keeps only the last write of each key.
            let is_in_item = replaced.is_some_and(|earlier| earlier.version == version);
            if is_in_item
                && let Some(earlier) = item.effects.iter_mut().rfind(|other| other.key() == effect.key())
            {
                *earlier = effect.clone();
            } else {
                item.effects.push(effect.clone());
            }
        }

        if !effects.elements().is_empty() {
            let bytes = effects.elements().batch_bytes();
            item.bytes += bytes as usize;
            self.effect_bytes += bytes;
            item.elements.extend(effects.elements());
            overlay.extend_elements(namespace, effects.elements());
        }
    }
}

impl Item<'_> {
    /// Adds `ops` to the item's dependencies, except its own op id.
    fn add_reads(&mut self, ops: Ops, own_op: OpId) {
        for op in ops {
            if op != own_op {
                add(&mut self.reads, op);
            }
        }
    }
}

impl UnconfirmedReads {
    /// Records a read of data that item `op` wrote, as a dependency unless the item is committed.
    fn add(&self, op: OpId, leader: &dyn Leader) {
        if !leader.is_committed(op) {
            self.in_flight.set(true);
            add(&mut self.ops.borrow_mut(), op);
        }
    }
}

impl Site for LeaderSite<'_, '_> {
    fn led_group(&self) -> Option<(ShardRange, OpId)> {
        Some((self.context.shards, self.context.next))
    }

    fn tree(&self, _namespace: NamespaceId, key: &[u8]) -> Option<&Tree> {
        let offset = self.context.shards.offset(self.context.shard_of(key))?;
        self.context.trees.get(usize::from(offset))
    }

    fn shard(&self, _namespace: NamespaceId, key: &[u8]) -> u16 {
        self.context.shard_of(key).index
    }

    fn pending_reads(&self, _namespace: NamespaceId, _key: &[u8]) -> Option<&PendingReads> {
        Some(self.context.pending_reads)
    }

    fn lock_contacts(&self) -> Option<&LockContacts<'_>> {
        self.contacts.as_ref()
    }

    /// Records which uncommitted log entries, or which expiry time, a read relies on, so that the command's reply or its
    /// own log entry waits for them. `Read::Own` is a read of an earlier write of the same batch, which cannot be
    /// committed yet.
    fn depend_on(&self, read: Read) {
        let unconfirmed = &self.read;
        let leader = self.context.leader;

        // A key may be absent only because of an uncommitted clear of its shard, so reading an absent key
        // depends on that clear.
        let depend_on_clear = || {
            if let Some(clear) = leader.pending_clear() {
                unconfirmed.add(clear, leader);
            }
        };

        match read {
            Read::Entry { .. } if has_test_mutation!("pending-read-does-not-wait") => {}
            Read::Entry { version, is_value, .. } => {
                unconfirmed.add(OpId::from_version(version), leader);
                if !is_value {
                    depend_on_clear();
                }
            }
            Read::NoEntry => depend_on_clear(),
            Read::Record { version, .. } => {
                let op = OpId::from_version(version);
                unconfirmed.record_op.set(Some(op));
                unconfirmed.add(op, leader);
            }
            Read::Own(Some(version)) => {
                unconfirmed.in_flight.set(true);
                add(&mut unconfirmed.ops.borrow_mut(), OpId::from_version(version));
            }
            Read::Own(None) => {}
            Read::Expired(expires_at) => {
                if let Some(contacts) = &self.contacts {
                    contacts.note_expiry();
                }
                unconfirmed.expired_at.set(unconfirmed.expired_at.get().max(expires_at));
            }
            Read::Snapshot(_) => {
                for op in leader.pending() {
                    unconfirmed.add(op, leader);
                }
            }
        }
    }

    fn next_version(&self, _namespace: NamespaceId, _key: &[u8], rewritten_at: Option<u64>) -> u64 {
        let needs_version =
            |open: OpId| self.are_versions_exposed.get() && rewritten_at == Some(open.version());
        match self.open {
            Some(open) if !needs_version(open) => open.version(),
            _ => self.next.version(),
        }
    }

    fn expose_versions(&self) {
        self.are_versions_exposed.set(true);
    }

    fn without_tombstones(&self, _namespace: NamespaceId, _key: &[u8]) -> u64 {
        self.context.leader.without_tombstones().version()
    }

    fn label(&self) -> Label {
        if self.read.in_flight.get() { Label::New } else { Label::Stable }
    }

    fn is_held(&self, namespace: NamespaceId, key: Option<&[u8]>) -> bool {
        let shards = self.context.shards;
        shards.count == namespace.shards() || key.is_some_and(|key| shards.contains(shard_of(namespace, key)))
    }

    fn pending_reads_in(&self, shard: ShardId) -> Option<&PendingReads> {
        self.context.shards.contains(shard).then_some(self.context.pending_reads)
    }
}

impl<'r> CommitSite<'r> for LeaderSite<'_, 'r> {
    /// Resets the state of the previous command, and closes the open log entry if it is full. Returns the group's time.
    fn begin(&mut self, _request: &Request<'r>, _index: usize) -> u64 {
        self.read.in_flight.set(false);

        let is_full = |item: &Item<'_>| item.effects.len() >= ITEM_KEYS_MAX || item.bytes >= ITEM_BYTES_MAX;
        if self.items.last().is_some_and(is_full) {
            self.open = None;
        }
        self.context.now_ms
    }

    /// Adds a command's effects to a log entry or, if it has none, its reads to what the reply waits for. Effects that
    /// cannot be stored turn the reply into an error. Fails with `Needs::ResponseFull`, and takes nothing, if the reply
    /// does not fit after the earlier ones.
    fn finish(
        evaluation: &mut Evaluation<'_, 'r, Self>,
        ended: &Ended<'_, 'r>,
        mut reply: Reply,
    ) -> Result<Reply, Needs> {
        let BufferView { site, overlay, .. } = &mut evaluation.view;
        let record_bytes = if ended.has_idempotency_key { reply_bytes(&reply) } else { 0 };
        let effects = &evaluation.effects;
        if let Err(error) =
            site.check_storable(effects.as_slice(), effects.elements(), record_bytes, effects.space_use())
        {
            evaluation.effects.clear();
            reply = error.reply();
        }

        let bytes = reply_bytes(&reply);
        let earlier_bytes = site.context.replied_bytes + site.reply_bytes;
        if earlier_bytes > 0 && earlier_bytes + bytes > REPLIES_AT_ONCE_BYTES {
            return Err(Needs::ResponseFull);
        }
        site.reply_bytes += bytes;

        site.last_item = None;
        if evaluation.effects.is_empty() {
            site.add_reply_dependencies(ended.request.spec.flags.has(Flags::LABELLED));
        } else {
            site.add_writes(overlay, &evaluation.effects);
            site.last_item = site.items.len().checked_sub(1);
        }
        Ok(reply)
    }

    fn clear(_evaluation: &mut Evaluation<'_, 'r, Self>, _namespace: NamespaceId) -> Result<(), Stop> {
        // `FLUSHDB` is not evaluated here, because it is sent to each replica group as a separate request to
        // clear its shards.
        Err(single_shard_error("flushdb"))
    }

    fn add_idempotency_record(&mut self, shard: ShardId, record: IdempotencyRecord) {
        if let Some(item) = self.items.last_mut() {
            item.bytes += record.key.len() + record.value.len();
            item.records.push((shard, record));
        }
    }

    /// Turns a transaction's changes in the overlay and its idempotency record into one log entry, unless it has neither.
    /// Fails if the disk is full or the entry would be too large.
    fn store(
        evaluation: &mut Evaluation<'_, 'r, Self>,
        record: Option<(ShardId, IdempotencyRecord)>,
    ) -> Result<(), Error> {
        let BufferView { site, overlay, .. } = &mut evaluation.view;
        if overlay.is_empty() {
            if record.is_none() {
                return Ok(());
            }
            // Only the cancellation of a request stores a record without any writes, and that frees no disk space.
            site.check_disk(SpaceUse::Moves)?;
        }

        let effects: Vec<_> = overlay.changes().iter().map(|change| change.effect.clone()).collect();
        let elements = overlay.elements(site.context.namespace).cloned().unwrap_or_default();
        let bytes = overlay.batch_bytes();
        let record_bytes = record.as_ref().map_or(0, |(_, record)| record.value.len() as u64);
        site.check_storable(&effects, &elements, record_bytes, overlay.space_use)?;

        // A flush clears all shards of the group.
        let is_cleared = overlay.is_cleared(site.context.namespace);
        let clears = site.context.shards.iter().take_while(|_| is_cleared).collect();
        let records = record.into_iter().collect();
        let mut item = Item { clears, effects, elements, records, bytes: bytes as usize, ..Item::default() };
        // The entry depends on the uncommitted entries that the transaction has read.
        item.add_reads(site.read.ops.take(), site.next);
        site.items.push(item);
        Ok(())
    }
}
