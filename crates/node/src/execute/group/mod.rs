//! Evaluates commands on the leader of a shard, under the shard's latch. The result is the replies, the
//! *items* to replicate, and the dependencies of each reply.
//!
//! - The writes of one buffer form one item until a key is written twice or the item is full. That write
//!   opens the next item.
//! - A command that reads a pending item depends on it: its own item lists the dependency or, if it has no
//!   effects, its reply waits.
//! - A reply that depends on an expiry later than the time of the shard's last item waits for an item that
//!   carries the time.

mod site;
#[cfg(test)]
mod tests;

use super::cache_miss::Needs;
use super::evaluation::Evaluation;
use super::idempotency::IdempotencyRecord;
use super::overlay::Overlay;
use super::seeds::Seeds;
use super::site::{Isolation, Tools};
use super::transaction::Transacted;
use super::view::BufferView;
use crate::fetching::Fetching;
use crate::prefetch::Fetched;
use crate::session::Request;
use crate::watched::Watch;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_catalog::{Error, ShardId};
use kvorum_engine::Tree;
use kvorum_model::{Args, CommandSpec, Effect, Effects, ElementChanges, Reply};
use kvorum_sync::OpId;
use site::LeaderSite;
use smallvec::SmallVec;
use std::cell::{Cell, RefCell};

/// The number of keys at which an item is closed. A single command may exceed it, because it is stored
/// atomically.
const ITEM_KEYS_MAX: usize = 1024;

/// The size of effects at which an item is closed.
const ITEM_BYTES_MAX: usize = 1 << 20;

/// The number of command words after which the shard's latch is released for other connections. This takes a
/// few milliseconds.
const HOLD_WORDS_MAX: usize = 8_192;

/// The state of the leading replica that an evaluation needs.
pub(crate) trait Leader {
    /// Returns whether an item in the tree is known to be committed. Other items may still be cancelled.
    fn is_committed(&self, op: OpId) -> bool;
    /// All items that are not known to be committed.
    fn pending(&self) -> Ops;
    /// The last clear that is not known to be committed.
    fn pending_clear(&self) -> Option<OpId>;
    /// Returns the time of the shard's last item in Unix milliseconds, or 0 if it is later than the shard's
    /// time, as with a wrong clock.
    fn last_time_ms(&self, now_ms: u64) -> u64;
    /// Returns the op id up to which the tree may never have received tombstones.
    fn without_tombstones(&self) -> OpId;
}

/// The state that commands are evaluated on: the newest state of a shard, including pending items.
pub(crate) struct EvalContext<'g> {
    pub(crate) leader: &'g dyn Leader,
    pub(crate) tree: &'g Tree,
    pub(crate) namespace: NamespaceId,
    pub(crate) shard: ShardId,
    /// The op id that the next item gets.
    pub(crate) next: OpId,
    /// The shard's time now.
    pub(crate) now_ms: u64,
    pub(crate) fetching: &'g Fetching,
    pub(crate) fetched: &'g Fetched,
    pub(crate) seeds: &'g Seeds,
    pub(crate) tools: Tools<'g>,
    /// If set, only deletes are accepted, and other writes fail with this error.
    pub(crate) full: Option<&'g Error>,
    /// The size of the replies to the preceding commands, in bytes.
    pub(crate) replied_bytes: u64,
}

/// A list of distinct op ids.
pub(crate) type Ops = SmallVec<[OpId; 4]>;

/// A set of changes that is stored atomically.
#[derive(Debug, Default)]
pub(crate) struct Item<'r> {
    /// Whether the shard is cleared before the effects are applied.
    pub(crate) clears: bool,
    /// At most one effect per key.
    pub(crate) effects: Vec<Effect<'r>>,
    /// Changes to expanded collections, whose metadata entries are among `effects`.
    pub(crate) elements: ElementChanges<'r>,
    pub(crate) record: Option<IdempotencyRecord>,
    /// The pending items that this item depends on.
    pub(crate) reads: Ops,
    /// The size of the effects and elements, in bytes.
    pub(crate) bytes: usize,
}

/// A command's reply.
#[derive(Debug)]
pub(crate) struct Evaluated {
    pub(crate) reply: Reply,
    /// The index of the item that holds the command's effects. Without effects, the reply waits for the
    /// dependencies shared by all such replies.
    pub(crate) item: Option<usize>,
}

/// The combined dependencies of all replies without effects.
#[derive(Debug, Default)]
pub(crate) struct Rests {
    /// Whether there are any such replies.
    pub(crate) wanted: bool,
    pub(crate) ops: Ops,
    /// The item that already executed a retried request with an idempotency key.
    pub(crate) met: Option<OpId>,
    /// An item must carry the time, because a reply treated something as expired that had not
    /// expired at the time of the last item.
    pub(crate) on_time: bool,
}

/// The result of evaluating commands outside a transaction.
#[derive(Debug, Default)]
pub(crate) struct Commanded<'r> {
    /// The replies to the commands that were evaluated.
    pub(crate) done: Vec<Evaluated>,
    pub(crate) items: Vec<Item<'r>>,
    pub(crate) rests: Rests,
    /// What the next command needs first.
    pub(crate) stopped: Option<Needs>,
    /// The size of the replies, in bytes.
    pub(crate) reply_bytes: u64,
}

/// A command under evaluation.
pub(crate) type Command<'r> = (&'static CommandSpec, Args<'r>);

impl Item<'_> {
    /// Returns an item that deletes everything in the shard.
    pub(crate) fn clear() -> Item<'static> {
        Item { clears: true, ..Item::default() }
    }
}

impl<'g> EvalContext<'g> {
    fn evaluation<'r>(
        &'g self,
        isolation: Isolation,
        idempotency_key: Option<(usize, &'g [u8])>,
    ) -> Evaluation<'g, 'r, LeaderSite<'g, 'r>> {
        let view = BufferView {
            site: LeaderSite::new(self),
            tools: self.tools,
            isolation,
            overlay: Overlay::default(),
            fetched: self.fetched,
            seeds: self.seeds,
            namespace: self.namespace,
            now_ms: self.now_ms,
            is_write: false,
            index: 0,
            lacks: RefCell::default(),
            incarnations: Cell::default(),
            crossed: Cell::default(),
            goes_on: false,
            read_ahead: Cell::default(),
        };
        Evaluation { view, effects: Effects::new(), idempotency_key }
    }

    fn request<'r>(&self, (spec, args): Command<'r>) -> Request<'r> {
        Request { namespace: self.namespace, spec, args }
    }
}

/// Evaluates commands individually. `idempotency_key` is the index of the command that has one, and the key
/// of its record.
pub(crate) fn commands<'r>(
    context: &EvalContext<'_>,
    list: impl Iterator<Item = Command<'r>>,
    idempotency_key: Option<(usize, &[u8])>,
) -> Commanded<'r> {
    let mut evaluation = context.evaluation(Isolation::Each, idempotency_key);
    let (mut done, mut stopped, mut words) = (Vec::new(), None, 0);
    for (at, command) in list.enumerate() {
        if words >= HOLD_WORDS_MAX || evaluation.view.site.is_full() {
            stopped = Some(Needs::Turn);
            break;
        }
        words += command.1.len();
        match evaluation.step(&context.request(command), at, false) {
            Ok(reply) => done.push(Evaluated { reply, item: evaluation.view.site.last_item() }),
            Err(needs) => {
                stopped = Some(needs);
                break;
            }
        }
    }
    let (items, rests, reply_bytes) = evaluation.view.site.into_parts();
    Commanded { done, items, rests, stopped, reply_bytes }
}

/// Evaluates commands as a transaction, unless a watched key has changed. Returns the outcome with the item
/// to store if anything changed, or else with the outcome's dependencies.
pub(crate) fn transaction<'r>(
    context: &EvalContext<'_>,
    list: &[Command<'r>],
    watched: &[(&[u8], Watch)],
    idempotency_key: Option<&[u8]>,
) -> (Transacted, Option<Item<'r>>, Rests) {
    let requests: Vec<_> = list.iter().map(|command| context.request(*command)).collect();
    let watched: Vec<_> = watched.iter().map(|(key, watch)| (context.namespace, *key, *watch)).collect();
    let mut evaluation = context.evaluation(Isolation::All, idempotency_key.map(|key| (0, key)));
    let transacted = evaluation.transaction(&requests, &watched);
    let (item, rests) = evaluation.view.site.into_item();
    (transacted, item, rests)
}

/// Watches keys. Returns their states and the dependencies of those, or what must be read first.
pub(crate) fn watch(
    context: &EvalContext<'_>,
    keys: &[&[u8]],
) -> Result<Result<(Vec<Watch>, Rests), Needs>, Error> {
    let mut evaluation = context.evaluation(Isolation::All, None);
    let watches = evaluation.watch(context.namespace, keys)?;
    let (_, rests) = evaluation.view.site.into_item();
    Ok(watches.map(|watches| (watches, rests)))
}

fn add(ops: &mut Ops, op: OpId) {
    if !ops.contains(&op) {
        ops.push(op);
    }
}

fn next_after(op: OpId) -> OpId {
    OpId::new(op.epoch(), op.serial() + 1)
}
