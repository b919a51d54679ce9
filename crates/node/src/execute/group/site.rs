//! The execution site on a shard's leader: replies depend on items that may still be cancelled, and effects
//! become items.

use super::{EvalContext, ITEM_BYTES_MAX, ITEM_KEYS_MAX, Item, Leader, Ops, Rests, add, next_after};
use crate::codec::reply_bytes;
use crate::execute::cache_miss::Needs;
use crate::execute::evaluation::{CommitSite, Ended, Evaluation};
use crate::execute::idempotency::IdempotencyRecord;
use crate::execute::overlay::{Change, Overlay};
use crate::execute::scan::not_of_one_shard;
use crate::execute::site::{AllSeen, Read, Site};
use crate::execute::view::BufferView;
use crate::fetching::Fetching;
use crate::limits::{REPLIES_AT_ONCE_BYTES, check_item, effect_bytes, element_bytes};
use crate::session::Request;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_catalog::{Error, ShardId};
use kvorum_engine::Tree;
use kvorum_model::{Effect, Effects, ElementChanges, Label, Reply, Stop};
use kvorum_sync::OpId;
use std::cell::{Cell, RefCell};

/// A shard that this node leads.
pub(crate) struct LeaderSite<'g, 'r> {
    context: &'g EvalContext<'g>,
    /// The read dependencies not yet assigned to a reply or an item.
    read: NotCertain,
    items: Vec<Item<'r>>,
    /// The op id of the open item, and that of the next one.
    open: Option<OpId>,
    next: OpId,
    /// The item that has the effects of the last command.
    last_item: Option<usize>,
    rests: Rests,
    /// The sizes of the effects and the replies, in bytes.
    effect_bytes: u64,
    reply_bytes: u64,
}

/// Read dependencies that are not final yet.
#[derive(Default)]
struct NotCertain {
    /// Items not known to be committed.
    ops: RefCell<Ops>,
    /// The latest expiry that was relied on; 0: none.
    expired_at: Cell<u64>,
    /// Whether the last command has read something that is in flight.
    in_flight: Cell<bool>,
    /// The item that holds the request's idempotency record.
    met: Cell<Option<OpId>>,
}

impl<'g, 'r> LeaderSite<'g, 'r> {
    pub(super) fn new(context: &'g EvalContext<'g>) -> LeaderSite<'g, 'r> {
        LeaderSite {
            context,
            read: NotCertain::default(),
            items: Vec::new(),
            open: None,
            next: context.next,
            last_item: None,
            rests: Rests::default(),
            effect_bytes: 0,
            reply_bytes: 0,
        }
    }

    /// Returns whether the batch accepts no more commands. A clear ends the batch: commands that then find a
    /// key absent depend on its item, which the next batch sees in the tree.
    pub(super) fn is_full(&self) -> bool {
        let has_cleared = self.items.last().is_some_and(|item| item.clears);
        has_cleared || self.effect_bytes >= self.context.tools.limits.batch_bytes_max
    }

    /// The item that has the effects of the last command, if it had any.
    pub(super) fn last_item(&self) -> Option<usize> {
        self.last_item
    }

    /// Returns the items to store, the dependencies of the replies without effects, and the size of all
    /// replies.
    pub(super) fn into_parts(self) -> (Vec<Item<'r>>, Rests, u64) {
        (self.items, self.rests, self.reply_bytes)
    }

    /// Returns the item of a transaction or, if it has none, the dependencies of its outcome.
    pub(super) fn into_item(mut self) -> (Option<Item<'r>>, Rests) {
        let item = self.items.pop();
        if item.is_none() {
            self.rest(false);
            // Otherwise the transaction would wait for its own changes, which were refused.
            self.rests.ops.retain(|op| *op != self.context.next);
        }
        (item, self.rests)
    }

    /// Adds what was read to the dependencies of the replies without effects. `labelled` means that the reply
    /// itself reports pending writes and need not wait for them.
    pub(super) fn rest(&mut self, labelled: bool) {
        let (ops, expired_at) = (self.read.ops.take(), self.read.expired_at.take());
        self.rests.wanted = true;
        self.rests.met = self.rests.met.max(self.read.met.take());
        if !labelled {
            ops.iter().for_each(|op| add(&mut self.rests.ops, *op));
        }
        let EvalContext { leader, next, now_ms, .. } = *self.context;
        if expired_at > leader.last_time_ms(now_ms) {
            self.rests.on_time = true;
        } else if expired_at > 0 && next.serial() > 1 {
            // The time is carried by an item that may still be in flight. Depend on the last item, whose time
            // is the latest.
            let last = OpId::new(next.epoch(), next.serial() - 1);
            if !leader.is_committed(last) {
                add(&mut self.rests.ops, last);
            }
        }
    }

    /// Fails if the effects cannot be stored.
    fn check(
        &self,
        effects: &[Effect<'_>],
        elements: &ElementChanges<'_>,
        record_bytes: u64,
    ) -> Result<(), Error> {
        match self.context.full {
            Some(full) if effects.iter().any(|effect| matches!(effect, Effect::Put { .. })) => {
                Err(full.clone())
            }
            _ if effects.is_empty() => Ok(()),
            _ => check_item(effects, elements, record_bytes),
        }
    }

    /// Adds a command's effects to the open item, or to a new one.
    fn take(&mut self, overlay: &mut Overlay<'r>, effects: &Effects<'r>) {
        let namespace = self.context.namespace;
        let written = |key| overlay.version(namespace, key);
        let is_written =
            |op: OpId| effects.as_slice().iter().any(|effect| written(effect.key()) == Some(op.version()));
        // An item that clears does so before its other changes.
        let open = self.open.filter(|open| !effects.clears_all() && !is_written(*open));
        let op = open.unwrap_or(self.next);
        if open.is_none() {
            self.items.push(Item { clears: effects.clears_all(), ..Item::default() });
            (self.open, self.next) = (Some(op), next_after(op));
        }
        if effects.clears_all() {
            overlay.clear(namespace);
        }
        let Some(item) = self.items.last_mut() else { return };
        item.read(self.read.ops.take(), op);
        // The item carries the time itself.
        self.read.expired_at.set(0);
        for effect in effects.as_slice() {
            let bytes = effect_bytes(effect);
            item.bytes += bytes as usize;
            self.effect_bytes += bytes;
            item.effects.push(effect.clone());
            let (version, effect) = (op.version(), effect.clone());
            overlay.set(Change { namespace, version, effect, waits_for: None });
        }
        if !effects.elements().is_empty() {
            let bytes = element_bytes(effects.elements());
            item.bytes += bytes as usize;
            self.effect_bytes += bytes;
            item.elements.extend(effects.elements());
            overlay.extend_elements(namespace, effects.elements());
        }
    }
}

impl Item<'_> {
    /// Adds `ops` to the item's dependencies, except its own op id.
    fn read(&mut self, ops: Ops, own: OpId) {
        ops.into_iter().filter(|op| *op != own).for_each(|op| add(&mut self.reads, op));
    }
}

impl NotCertain {
    /// Notes that something of this item was read.
    fn add(&self, op: OpId, leader: &dyn Leader) {
        if !leader.is_committed(op) {
            self.in_flight.set(true);
            add(&mut self.ops.borrow_mut(), op);
        }
    }
}

impl Site for LeaderSite<'_, '_> {
    fn one_shard(&self) -> Option<(ShardId, OpId)> {
        Some((self.context.shard, self.context.next))
    }

    fn tree(&self, _namespace: NamespaceId, _key: &[u8]) -> Option<&Tree> {
        Some(self.context.tree)
    }

    fn shard(&self, _namespace: NamespaceId, _key: &[u8]) -> u16 {
        self.context.shard.index
    }

    fn fetching(&self, _namespace: NamespaceId, _key: &[u8]) -> Option<&Fetching> {
        Some(self.context.fetching)
    }

    fn rest_on(&self, read: Read<'_>) {
        let (known, leader) = (&self.read, self.context.leader);
        let expired_at = |at: u64| known.expired_at.set(known.expired_at.get().max(at));
        // An absent key may have been removed by a pending clear.
        let absence = || leader.pending_clear().into_iter().for_each(|clear| known.add(clear, leader));
        match read {
            Read::Entry { version, is_value, .. } => {
                known.add(OpId::from_version(version), leader);
                if !is_value {
                    absence();
                }
            }
            Read::NoEntry => absence(),
            Read::Record { version, .. } => {
                let op = OpId::from_version(version);
                known.met.set(Some(op));
                known.add(op, leader);
            }
            Read::Own(Some(version)) => {
                known.in_flight.set(true);
                add(&mut known.ops.borrow_mut(), OpId::from_version(version));
            }
            Read::Own(None) => {}
            Read::Expired(at) => expired_at(at),
            Read::AllKeys(seen) => {
                leader.pending().into_iter().for_each(|op| known.add(op, leader));
                expired_at(seen.expired.unwrap_or(0));
            }
        }
    }

    fn next_version(&self, _namespace: NamespaceId, _key: &[u8], rewritten_at: Option<u64>) -> u64 {
        let open = self.open.filter(|open| rewritten_at != Some(open.version()));
        open.unwrap_or(self.next).version()
    }

    fn without_tombstones(&self, _namespace: NamespaceId, _key: &[u8]) -> u64 {
        self.context.leader.without_tombstones().version()
    }

    fn label(&self) -> Label {
        if self.read.in_flight.get() { Label::New } else { Label::Stable }
    }

    fn is_held(&self, namespace: NamespaceId, key: Option<&[u8]>) -> bool {
        match key {
            Some(key) => shard_of(namespace, key) == self.context.shard,
            None => namespace.shards() == 1,
        }
    }

    fn can_hold_all(&self) -> bool {
        false
    }

    fn is_current(&self, _namespace: NamespaceId, seen: &AllSeen) -> bool {
        seen.next == Some(self.context.next)
    }
}

impl<'r> CommitSite<'r> for LeaderSite<'_, 'r> {
    fn begin(&mut self, _request: &Request<'r>, _at: usize) -> u64 {
        self.read.in_flight.set(false);
        let is_full = |item: &Item<'_>| item.effects.len() >= ITEM_KEYS_MAX || item.bytes >= ITEM_BYTES_MAX;
        if self.items.last().is_some_and(is_full) {
            self.open = None;
        }
        self.context.now_ms
    }

    fn finish(
        evaluation: &mut Evaluation<'_, 'r, Self>,
        ended: &Ended<'_, 'r>,
        mut reply: Reply,
    ) -> Result<Reply, Needs> {
        let BufferView { site, overlay, .. } = &mut evaluation.view;
        let record_bytes = if ended.has_idempotency_key { reply_bytes(&reply) } else { 0 };
        if let Err(error) =
            site.check(evaluation.effects.as_slice(), evaluation.effects.elements(), record_bytes)
        {
            evaluation.effects.clear();
            reply = error.reply();
        }
        let (bytes, before) = (reply_bytes(&reply), site.context.replied_bytes + site.reply_bytes);
        if before > 0 && before + bytes > REPLIES_AT_ONCE_BYTES {
            return Err(Needs::NextAnswer);
        }
        site.reply_bytes += bytes;
        site.last_item = None;
        if evaluation.effects.is_empty() {
            site.rest(ended.request.spec.name == "getv");
        } else {
            site.take(overlay, &evaluation.effects);
            site.last_item = site.items.len().checked_sub(1);
        }
        Ok(reply)
    }

    fn clear(_evaluation: &mut Evaluation<'_, 'r, Self>, _namespace: NamespaceId) -> Result<(), Stop> {
        // A flush is sent to each shard as a separate clear request.
        Err(not_of_one_shard("flushdb"))
    }

    fn remember(&mut self, _shard: ShardId, record: IdempotencyRecord) {
        if let Some(item) = self.items.last_mut() {
            item.record = Some(record);
        }
    }

    fn store(
        evaluation: &mut Evaluation<'_, 'r, Self>,
        record: Option<(ShardId, IdempotencyRecord)>,
    ) -> Result<(), Error> {
        let BufferView { site, overlay, .. } = &mut evaluation.view;
        if overlay.is_empty() {
            return Ok(());
        }
        let effects: Vec<_> = overlay.changes().iter().map(|change| change.effect.clone()).collect();
        let elements = overlay.elements(site.context.namespace).cloned().unwrap_or_default();
        let bytes = effects.iter().map(effect_bytes).sum::<u64>() + element_bytes(&elements);
        let bytes_max = site.context.tools.limits.batch_bytes_max;
        if bytes > bytes_max {
            return Err(Error::TooLarge(format!("the transaction is over the limit of {bytes_max} bytes")));
        }
        site.check(&effects, &elements, record.as_ref().map_or(0, |(_, record)| record.value.len() as u64))?;
        let clears = overlay.is_cleared(site.context.namespace);
        let record = record.map(|(_, record)| record);
        let mut item = Item { clears, effects, elements, record, bytes: bytes as usize, ..Item::default() };
        item.read(site.read.ops.take(), site.next);
        site.items.push(item);
        Ok(())
    }
}
