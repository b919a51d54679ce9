//! Evaluates commands on the leader of a group, under the group's latch. The result is the replies, the
//! *items* to replicate, and the dependencies of each reply.
//!
//! - The writes of one buffer form one item until it is full. As in a transaction, the item keeps only the last
//!   write of each key. Once a command has used versions, a second write of a key opens the next item instead.
//! - A command that reads a pending item depends on it: its own item lists the dependency or, if it has no
//!   effects, its reply waits.
//! - A reply that depends on an expiry later than the time of the group's last item waits for an item that
//!   carries the time.

mod blind_writes;
mod proposal;
mod site;
#[cfg(test)]
mod tests;

pub use super::kept_records::load_records;
pub use super::seeds::{Seeds, seed_of};
pub use super::standalone::direct_reads::{BufferedStrings, read_into_buffer};
pub use super::transaction::TransactionResult;
pub use crate::cache::ranks::RankChanges;
pub use blind_writes::BlindWrites;
pub use proposal::keep_records;

use super::disk::cache_miss::Needs;
use super::evaluation::Evaluation;
use super::idempotency_record::IdempotencyRecord;
use super::overlay::Overlay;
use super::site::Isolation;
use super::view::BufferView;
use crate::base::commit_records::RecordKey;
use crate::base::interruption::Interruption;
use crate::base::request::TransactionMode;
use crate::base::watched::Watch;
use crate::evaluate::disk::fetched::Fetched;
use crate::local_store::LocalStore;
use crate::namespaces::pending_reads::PendingReads;
use crate::session::Request;
use bytes::Bytes;
use kvorum_catalog::boot_time::{now, thread_cpu_micros};
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{Error, NamespaceId, ShardId, ShardRange};
use kvorum_commit::Locks;
use kvorum_engine::Tree;
use kvorum_history::{Stamp, WindowChange};
use kvorum_model::{Args, CommandSpec, Effect, Effects, ElementChanges, Reply};
use kvorum_replica::ShardReplica;
use kvorum_sync::OpId;
use site::LeaderSite;
use smallvec::SmallVec;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

/// The number of keys at which a log entry takes no further commands. A single command may exceed it, because
/// it is stored atomically.
const ITEM_KEYS_MAX: usize = 1024;

/// The size of the writes, in bytes, at which a log entry takes no further commands.
const ITEM_BYTES_MAX: usize = 1 << 20;

/// The number of command words after which the group's latch is released for other connections. This takes a
/// few milliseconds.
const HOLD_WORDS_MAX: usize = 8_192;

/// The usual value of [`EvalContext::cpu_micros_max`].
pub const HOLD_CPU_MICROS_MAX: u64 = 25_000;

/// The elapsed time from which the CPU time is measured, because reading it is a system call.
const MEASURED_FROM_MICROS: u64 = 2_000;

/// The state of the leading replica that an evaluation needs.
pub trait Leader {
    /// Returns whether the log entry `op`, whose writes are already in the tree, is known to be committed.
    /// Other entries may still be cancelled.
    fn is_committed(&self, op: OpId) -> bool;
    /// Returns the op ids of all log entries that are not known to be committed.
    fn pending(&self) -> Ops;
    /// Returns the op id of the last log entry that deletes all keys of a shard (a clear), if that entry is
    /// not known to be committed.
    fn pending_clear(&self) -> Option<OpId>;
    /// Returns the time of the group's last item in Unix milliseconds, or 0 if it is later than the group's
    /// time, as with a wrong clock.
    fn last_time_ms(&self, now_ms: u64) -> u64;
    /// Returns the log position up to which deletes may have left no tombstone in this replica, as when it
    /// was installed from files whose tombstones were already purged.
    fn without_tombstones(&self) -> OpId;
    /// Returns whether change records are added to the log entries.
    fn has_history(&self) -> bool;
}

impl Leader for ShardReplica {
    fn is_committed(&self, op: OpId) -> bool {
        ShardReplica::is_committed(self, op)
    }

    /// Returns the op ids of this epoch's log entries that are not known to be committed, or none if the replica has no
    /// next op id.
    fn pending(&self) -> Ops {
        let Some(next) = self.next_op() else { return Ops::new() };
        let committed = self.commit_index();
        let first = if committed.epoch() == next.epoch() { committed.serial() + 1 } else { 1 };
        let candidates = (first..next.serial()).map(|serial| OpId::new(next.epoch(), serial));
        candidates.filter(|op| !self.is_committed(*op)).collect()
    }

    fn pending_clear(&self) -> Option<OpId> {
        ShardReplica::pending_clear(self)
    }

    fn last_time_ms(&self, now_ms: u64) -> u64 {
        self.item_time_ms(now_ms)
    }

    fn has_history(&self) -> bool {
        ShardReplica::has_history(self)
    }

    fn without_tombstones(&self) -> OpId {
        ShardReplica::without_tombstones(self)
    }
}

/// The state that commands are evaluated on: the newest state of a group, including pending items.
pub struct EvalContext<'g> {
    pub leader: &'g dyn Leader,
    /// The trees of the group's shards, in order.
    pub trees: &'g [Tree],
    pub namespace: NamespaceId,
    /// The shards of the replica group.
    pub shards: ShardRange,
    /// The op id that the next log entry gets.
    pub next: OpId,
    /// The CPU time after which the remaining commands are returned to their gateway nodes, which send them again.
    /// Other connections and the replication of the group get their turn in between.
    pub cpu_micros_max: u64,
    /// The group's time now.
    pub now_ms: u64,
    pub pending_reads: &'g PendingReads,
    /// The group's locks, unless there are none.
    pub locks: Option<&'g Locks>,
    pub fetched: &'g Fetched,
    pub seeds: &'g Seeds,
    pub local: &'g LocalStore,
    /// If set, only deletes are accepted, and other writes fail with this error.
    pub full: Option<&'g kvorum_catalog::full_disk::FullDisk>,
    /// The size of the replies to the preceding commands, in bytes.
    pub replied_bytes: u64,
}

/// A list of distinct op ids.
pub type Ops = SmallVec<OpId, 4>;

/// A set of changes that is stored atomically.
#[derive(Debug, Default)]
pub struct Item<'r> {
    /// The shards that are cleared before the effects are applied.
    pub clears: Vec<ShardId>,
    /// The puts and deletes of the log entry, at most one per key.
    pub effects: Vec<Effect<'r>>,
    /// Changes to the elements of collections that store each element as a separate entry. The writes of
    /// those collections' own keys are among `effects`.
    pub elements: ElementChanges<'r>,
    /// The idempotency records of the item's requests, each with the shard that stores it.
    pub records: Vec<(ShardId, IdempotencyRecord)>,
    /// The records of transactions across groups that are written, or deleted if they have no content.
    pub commit_records: Vec<(ShardId, RecordKey, Option<Bytes>)>,
    /// A time that the item records if it is later than the leader's.
    pub time_ms: u64,
    /// See [`Draft::stamp`](kvorum_replica::Draft::stamp) and [`Draft::window`](kvorum_replica::Draft::window).
    pub stamp: Option<Stamp>,
    pub window: Option<WindowChange>,
    /// The uncommitted log entries that this one depends on.
    pub reads: Ops,
    /// The size of the item's writes, in bytes.
    pub bytes: usize,
    /// The item's writes, if they were encoded in advance for a group that has all shards of the namespace.
    pub encoded: Option<kvorum_replica::WriteSet>,
}

/// A command's reply.
#[derive(Debug)]
pub struct Evaluated {
    pub reply: Reply,
    /// The index of the log entry that holds the command's writes. `None` if it wrote nothing: the reply then
    /// waits for the read dependencies shared by all such replies.
    pub item: Option<usize>,
}

/// The combined dependencies of all replies without effects.
#[derive(Debug, Default)]
pub struct ReadDependencies {
    /// Whether any reply waits for these read dependencies, that is, whether any command wrote nothing.
    pub wanted: bool,
    pub ops: Ops,
    /// The log entry in which a retried request with an idempotency key was already executed.
    pub met: Option<OpId>,
    /// Whether a log item must record the current time, because a reply treated something as expired that had
    /// not expired at the time of the last item.
    pub on_time: bool,
}

/// The result of evaluating commands outside a transaction.
#[derive(Debug, Default)]
pub struct EvaluatedBatch<'r> {
    /// The replies to the commands that were evaluated.
    pub done: Vec<Evaluated>,
    pub items: Vec<Item<'r>>,
    pub dependencies: ReadDependencies,
    /// If evaluation stopped early, what the next command needs first, such as keys from disk.
    pub stopped: Option<Needs>,
    /// The size of the replies, in bytes.
    pub reply_bytes: u64,
}

/// A command under evaluation.
pub type Command<'r> = (&'static CommandSpec, Args<'r>);

impl Item<'_> {
    /// Returns a log entry that deletes everything in these shards.
    pub fn clear(shards: ShardRange) -> Item<'static> {
        Item { clears: shards.iter().collect(), ..Item::default() }
    }
}

impl<'g> EvalContext<'g> {
    /// Returns the shard of a key.
    fn shard_of(&self, key: &[u8]) -> ShardId {
        // The keys of requests were checked against the group, so a group of one shard needs no hash.
        if self.shards.count == 1 { self.shards.first } else { shard_of(self.namespace, key) }
    }

    /// Starts an evaluation on the group's leader, and records that this node leads the group. `idempotency_key` has the
    /// index of the request with such a key, and the tree key of its record.
    pub(super) fn evaluation<'r>(
        &'g self,
        isolation: Isolation,
        idempotency_key: Option<(usize, &'g [u8])>,
    ) -> Evaluation<'g, 'r, LeaderSite<'g, 'r>> {
        kvorum_catalog::reach!("path/leader");
        self.local.note_leadership(self.namespace, self.shards, self.next);

        let view = BufferView {
            site: LeaderSite::new(self),
            local: self.local,
            isolation,
            overlay: Overlay::default(),
            fetched: self.fetched,
            seeds: self.seeds,
            namespace: self.namespace,
            now_ms: self.now_ms,
            is_write: false,
            ignores_expiry: false,
            index: 0,
            missing: RefCell::default(),
            incarnations: Cell::default(),
            crossed: Cell::default(),
            has_next_command: false,
            read_ahead: Cell::default(),
            has_holds: !self.local.long_commands.holds.is_empty(),
        };
        Evaluation { view, effects: Effects::new(), idempotency_key }
    }

    fn request<'r>(&self, (spec, args): Command<'r>) -> Request<'r> {
        Request { namespace: self.namespace, spec, args }
    }
}

/// Evaluates commands individually. A command that has an idempotency key comes with the key of the record
/// that stores its outcome for retries. Stops early, with the reason in `stopped`, if a command lacks data, a limit of
/// the batch is reached, or a write fails for a temporary reason. After `NewRound` the leader evaluates the remaining
/// commands once this batch is stored, and after `ResponseFull` they return to the nodes that have forwarded them.
pub fn commands<'r, 'k>(
    context: &EvalContext<'_>,
    list: impl Iterator<Item = (Command<'r>, Option<&'k [u8]>)>,
) -> EvaluatedBatch<'r> {
    let mut evaluation = context.evaluation(Isolation::Each, None);
    let mut done = Vec::with_capacity(list.size_hint().0.min(ITEM_KEYS_MAX));
    let mut stopped = None;
    let mut words = 0;
    let mut record_keys = BTreeSet::new();

    let begun = now();
    let mut cpu_begun = None;
    let mut follows_script = false;

    for (index, (command, record_key)) in list.enumerate() {
        let (spec, args) = command;

        // The clock is read after each script, and otherwise for every eighth command.
        let checks_time = follows_script || index % 8 == 7;
        follows_script = spec.runs_scripts();
        if checks_time && now().micros_since(begun) >= MEASURED_FROM_MICROS {
            let cpu_micros = thread_cpu_micros();
            let used_micros = cpu_micros - *cpu_begun.get_or_insert(cpu_micros);
            if used_micros >= context.cpu_micros_max {
                stopped = Some(Needs::ResponseFull);
                break;
            }
        }

        // A retry looks for the record of its first attempt in the tree, so that attempt must be stored first.
        let is_retry = record_key.is_some_and(|key| !record_keys.insert(key));
        if is_retry || words >= HOLD_WORDS_MAX || evaluation.view.site.is_full() {
            stopped = Some(Needs::NewRound);
            break;
        }

        evaluation.idempotency_key = record_key.map(|key| (index, key));
        words += args.len();
        let is_last = false;
        let reply = match evaluation.step(&context.request(command), index, is_last) {
            Ok(reply) => reply,
            Err(needs) => {
                stopped = Some(needs);
                break;
            }
        };

        let is_interrupted = Interruption::by_reply(spec, &reply).is_some();
        done.push(Evaluated { reply, item: evaluation.view.site.last_item() });
        if is_interrupted {
            // Only the gateway nodes know which of the remaining commands belong to the same pipeline.
            stopped = Some(Needs::ResponseFull);
            break;
        }
    }

    let (items, dependencies, reply_bytes) = evaluation.view.site.into_parts();
    assert!(
        done.iter().all(|command| command.item.is_none_or(|item| item < items.len())),
        "the reply to a write waits for an item of its batch"
    );
    EvaluatedBatch { done, items, dependencies, stopped, reply_bytes }
}

/// Evaluates commands as a transaction, unless a watched key has changed. Returns the outcome, the log entry
/// to replicate if the transaction wrote anything, and otherwise the read dependencies that the reply must
/// wait for.
pub fn transaction<'r>(
    context: &EvalContext<'_>,
    list: &[Command<'r>],
    watched: &[(&[u8], Watch)],
    idempotency_key: Option<&[u8]>,
    mode: TransactionMode,
) -> (TransactionResult, Option<Item<'r>>, ReadDependencies) {
    let requests: Vec<_> = list.iter().map(|command| context.request(*command)).collect();
    let watched: Vec<_> = watched.iter().map(|(key, watch)| (context.namespace, *key, *watch)).collect();

    let mut evaluation = context.evaluation(Isolation::All, idempotency_key.map(|key| (0, key)));
    let transacted = evaluation.transaction(&requests, &watched, mode);
    let (item, dependencies) = evaluation.view.site.into_item();
    (transacted, item, dependencies)
}

/// Evaluates `WATCH`. Returns the current state of each key and the uncommitted log entries that those states
/// depend on, or else the data that must be read from disk first.
pub fn watch(
    context: &EvalContext<'_>,
    keys: &[&[u8]],
) -> Result<Result<(Vec<Watch>, ReadDependencies), Needs>, Error> {
    let mut evaluation = context.evaluation(Isolation::All, None);
    let watches = evaluation.watch(context.namespace, keys)?;
    let (_, dependencies) = evaluation.view.site.into_item();
    Ok(watches.map(|watches| (watches, dependencies)))
}

/// Adds an op id, unless the list already has it.
fn add(ops: &mut Ops, op: OpId) {
    if !ops.contains(&op) {
        ops.push(op);
    }
}

fn next_after(op: OpId) -> OpId {
    OpId::new(op.epoch(), op.serial() + 1)
}
