//! The evaluation of commands at the leader of a shard's group, under the shard's latch: commands
//! become replies, *items* (what the group stores) and what each reply rests on.
//!
//! - The writes of one buffer make one item, until a key is written a second time or the item is full: that write opens the next one.
//! - A command that reads what is pending names it: its item does, or, if it has no effects, its reply waits for it.
//! - A reply that rests on an expiry after the time of the shard's last item waits for an item that carries the time.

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

/// Keys that commands put into one item before the next one is opened. A single command may have
/// more: it is stored as one.
const ITEM_KEYS_MAX: usize = 1024;

/// Bytes of effects, likewise.
const ITEM_BYTES_MAX: usize = 1 << 20;

/// Words of commands after which the shard's latch is given back, so that others get their turn:
/// some milliseconds.
const HOLD_WORDS_MAX: usize = 8_192;

/// What an evaluation asks of the member that leads.
pub(crate) trait Leader {
    /// Whether an item in the tree is known to be committed. What is not may yet be cancelled.
    fn is_committed(&self, op: OpId) -> bool;
    /// All items that are not known to be committed.
    fn pending(&self) -> Ops;
    /// The last clear that is not known to be committed.
    fn pending_clear(&self) -> Option<OpId>;
    /// The time that the shard's last item carries, Unix milliseconds; 0 if it is above the shard's
    /// time, as that of a wrong clock.
    fn last_time_ms(&self, now_ms: u64) -> u64;
    /// Up to here tombstones may never have come to the tree.
    fn without_tombstones(&self) -> OpId;
}

/// What commands are evaluated on: the newest state of a shard, pending items included.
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
    /// Why nothing is taken but what deletes, if so.
    pub(crate) full: Option<&'g Error>,
    /// What the replies to the commands before take, in bytes.
    pub(crate) replied_bytes: u64,
}

/// Op ids, each once.
pub(crate) type Ops = SmallVec<[OpId; 4]>;

/// What is to be stored as one.
#[derive(Debug, Default)]
pub(crate) struct Item<'r> {
    /// Everything is deleted first.
    pub(crate) clears: bool,
    /// No key twice.
    pub(crate) effects: Vec<Effect<'r>>,
    /// Of expanded collections, whose metadata entries are among `effects`.
    pub(crate) elements: ElementChanges<'r>,
    pub(crate) record: Option<IdempotencyRecord>,
    /// Items that were pending when it was evaluated on top of them.
    pub(crate) reads: Ops,
    /// What its effects and elements take.
    pub(crate) bytes: usize,
}

/// A command's reply.
#[derive(Debug)]
pub(crate) struct Evaluated {
    pub(crate) reply: Reply,
    /// The item that holds its effects. Without effects the reply waits for what all replies
    /// without effects rest on.
    pub(crate) item: Option<usize>,
}

/// What the replies without effects rest on, all together.
#[derive(Debug, Default)]
pub(crate) struct Rests {
    /// Whether there are any.
    pub(crate) wanted: bool,
    pub(crate) ops: Ops,
    /// The item by which a request with an idempotency key was executed, when it came before.
    pub(crate) met: Option<OpId>,
    /// An item must carry the time, because a reply treated something as expired that had not
    /// expired at the time of the last item.
    pub(crate) on_time: bool,
}

/// What came of commands that are executed one by one.
#[derive(Debug, Default)]
pub(crate) struct Commanded<'r> {
    /// Of the commands up to where it stopped.
    pub(crate) done: Vec<Evaluated>,
    pub(crate) items: Vec<Item<'r>>,
    pub(crate) rests: Rests,
    /// What the next command needs first.
    pub(crate) stopped: Option<Needs>,
    /// What the replies take.
    pub(crate) reply_bytes: u64,
}

/// A command under evaluation.
pub(crate) type Command<'r> = (&'static CommandSpec, Args<'r>);

impl Item<'_> {
    /// Everything in the shard is deleted.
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

/// Evaluates commands one by one. `idempotency_key`: the place of the one that has it, and the key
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

/// Evaluates commands as one, unless a watched key has changed. Answers the item to be stored, if
/// they have changed something, else what the outcome rests on.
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

/// Watches keys. Answers what they were, and what that rests on; or what is to be read first.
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
