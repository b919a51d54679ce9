//! The fast path for blind string writes at the start of an input buffer. They go into one batch without a
//! plan, an overlay or an evaluation.
//!
//! The command table says what these commands write, regardless of the keys' previous values. Latches, op
//! ids, limits, the history and the invalidation of concurrent disk reads work as in the general path. That path takes
//! over if a write depends on the previous value, triggers notifications or has an idempotency key, if the
//! namespace is nearly full, or if the store refuses the batch.

use super::change_records::ChangeRecords;
use super::direct_reads::fast_path_durability;
use crate::base::paths::ExecutionPath;
use crate::local_store::LocalStore;
use crate::namespaces::shard::{Latches, ShardSet};
use crate::namespaces::standalone::StandaloneGuard;
use crate::session::{Request, Session};
use kvorum_catalog::keys::with_user_key;
use kvorum_catalog::{ShardId, SpareBatch, has_test_mutation, reach};
use kvorum_engine::{Attributes, Batch, Durability, Sequence};
use kvorum_model::{Reply, StringWrite, ValueType, slot};
use smallvec::SmallVec;

/// The maximum number of writes under one acquisition of the latches. More take several rounds, so that other
/// connections can proceed.
const WRITES_MAX: usize = 512;

/// The minimum number of writes for the fast path. Fewer are executed together with the commands after them,
/// because a separate write batch costs as much as evaluating several commands.
const WRITES_MIN: usize = 4;

/// Executes as many leading writes as possible in one batch, without evaluating them, if they store strings regardless of
/// the former values. Returns their number, the sequence that the replies depend on, and the durability that it must
/// reach. With 0, nothing was written, and the caller must use the general path. That is also the case for very few
/// writes before other commands, which are cheaper together.
pub(crate) fn write(
    local: &LocalStore,
    session: &Session,
    requests: &[Request<'_>],
    replies: &mut Vec<Reply>,
    guard: &StandaloneGuard<'_>,
) -> (usize, Sequence, Durability) {
    let nothing_written = (0, 0, Durability::Buffered);
    let Some(first) = requests.first().filter(|first| blind_write(first, 0).is_some()) else {
        return nothing_written;
    };
    let namespace = first.namespace;
    let stored = local.strong_namespace(namespace).filter(|namespace| namespace.has_trees());
    let Some(durability) = fast_path_durability(local, session, stored, guard) else {
        return nothing_written;
    };
    if session.request_id.is_some() && !has_test_mutation!("direct-write-forgets-id") {
        return nothing_written;
    }

    let is_alike =
        |request: &&Request<'_>| request.spec.writes_string.is_some() && request.namespace == namespace;
    let writes = || requests.iter().take_while(is_alike).take(WRITES_MAX);
    let slots: SmallVec<u16, 64> = writes().map(|request| slot(request.args.at(1))).collect();
    if slots.len() < WRITES_MIN.min(requests.len()) {
        return nothing_written;
    }

    let mut shards = ShardSet::default();
    for slot in &slots {
        shards.insert(ShardId::of_slot(namespace, *slot));
    }
    let mut latches = Latches::take(&local.namespaces, &shards);

    // Read the clock after taking the latches, so that the time is not earlier than that of any visible
    // write.
    let now_ms = local.time.now();
    let commands = requests.iter().take(slots.len()).map(Request::command);
    let Some(stored) = local.for_plain_writes(namespace, commands.clone(), now_ms) else {
        return nothing_written;
    };

    // The general path persists the current time (once a second), and starts a new epoch when a shard's serial
    // numbers have run out, which takes years.
    if local.time.is_stale(now_ms) || latches.writers().any(|writer| writer.is_exhausted()) {
        return nothing_written;
    }

    let mut batch = SpareBatch::take();
    let mut records = ChangeRecords::default();
    let count = fill_batch(
        &mut batch,
        &mut records,
        local,
        &mut latches,
        writes().zip(&slots),
        now_ms,
        stored.keeps_history(),
    );
    // In a namespace with a history, the batch also lists the keys that it changes.
    let stamps = records.add_to(&mut batch, local, &mut latches, now_ms);

    let commit = if count > 0 { local.store.write(&*batch, durability).ok() } else { None };
    let Some(commit) = commit else {
        // Nothing was written. Fall back to the general path, which determines the cause and whether waiting
        // helps.
        for writer in latches.writers() {
            writer.refused();
        }
        return nothing_written;
    };

    let sequence = commit.sequence();
    for writer in latches.writers() {
        writer.taken(sequence);
    }
    stamps.recorded(local, &mut latches);
    drop(latches);

    local.note_plain_writes(stored, commands.take(count), now_ms);
    replies.extend(std::iter::repeat_n(Reply::Ok, count));
    reach!("path/direct-write");
    if has_test_mutation!("direct-write-does-not-wait") {
        return (count, 0, Durability::Buffered);
    }
    (count, sequence, durability)
}

/// Returns the blind write that a request makes at `now_ms`, if the command table defines one.
fn blind_write<'r>(request: &Request<'r>, now_ms: u64) -> Option<StringWrite<'r>> {
    request.spec.writes_string.and_then(|write| write(request.args, now_ms))
}

/// Adds writes to the batch, up to the first that needs the general path or does not fit, and returns their
/// number. Each write comes with the hash slot of its key. `wants_history` means that the namespace is set to keep a
/// history, which may not have begun yet. `mutation` plants bugs in tests, and is otherwise off.
fn fill_batch<'s, 'r: 's>(
    batch: &mut Batch,
    records: &mut ChangeRecords,
    local: &LocalStore,
    latches: &mut Latches<'_>,
    writes: impl Iterator<Item = (&'s Request<'r>, &'s u16)>,
    now_ms: u64,
    wants_history: bool,
) -> usize {
    let mut count = 0;
    // A bitmap of the written slots, indexed by their low bits.
    let mut written_slots = [0_u64; 16];

    for (request, slot) in writes {
        let Some(StringWrite { value, expires_at }) = blind_write(request, now_ms) else { break };
        let key = request.args.at(1);
        let shard = ShardId::of_slot(request.namespace, *slot);

        let bytes = local.limits.string_bytes(key, value);
        if bytes.is_none_or(|bytes| batch.bytes() as u64 + bytes > local.limits.batch_bytes_max) {
            break;
        }
        let (Some(tree), Some(writer)) = (local.tree(shard), latches.get_mut(shard)) else { break };

        let mut may_repeat = false;
        if let Some(word) = written_slots.get_mut(usize::from(slot / 64 % 16)) {
            let bit = 1 << (slot % 64);
            may_repeat = *word & bit != 0;
            if may_repeat {
                // An earlier write in this batch may have had the same key, and two writes of a key must not
                // share an op id, which is their version. Start a new op id, which is harmless if the keys
                // differ.
                writer.close();
            }
            *word |= bit;
        }

        // This starts a new op id if the current one is full, and outdates the disk reads of the key that are in progress.
        writer.prepare(None);
        if !has_test_mutation!("direct-write-keeps-disk-reads") {
            writer.pending_reads.written(key);
        }
        let version = writer.write();

        let expires_at = if local.mutation.is(ExecutionPath::DirectWrite) { None } else { expires_at };
        let attributes = Attributes { expires_at, tag: ValueType::String.tag() };
        with_user_key(key, |key| batch.put(tree, key, version, value, attributes));

        // The shard has a history, whose change record lists each written key once.
        if writer.window.is_some() && !has_test_mutation!("direct-write-without-history") {
            let keys = records.of(shard);
            if !(may_repeat && keys.contains(key)) {
                keys.add_write(key, Some((attributes.tag, value)));
            }
        }
        // Without a history, nothing will read the overwritten version, so the engine need not keep it.
        if writer.window.is_none() && !wants_history {
            batch.supersede(tree);
        }
        count += 1;
    }
    count
}

#[cfg(test)]
mod tests;
