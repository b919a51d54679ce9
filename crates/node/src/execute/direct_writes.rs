//! Strings that are written whole, at the head of a buffer: all of them in one batch, without a plan, an overlay and an evaluation.
//!
//! The commands' entries in the table say what they write, whatever their keys had. All else is as in the usual way: the latches of the shards,
//! op ids, limits, and that readers of the disk learn of the write. Where a write needs more (its result depends on what was there, clients are told
//! of it, the request has an id, the namespace a largest size, the store wants to refuse it) the usual way takes over.

use super::direct_reads::note;
use crate::local_store::LocalStore;
use crate::namespaces::Namespace;
use crate::session::{Request, Session};
use crate::shard::{Latches, ShardSet};
use crate::standalone::StandaloneGuard;
use kvorum_catalog::ShardId;
use kvorum_catalog::SpareBatch;
use kvorum_catalog::keys::with_user_key;
use kvorum_catalog::namespace::{Mode, NamespaceId};
use kvorum_engine::{Attributes, Batch, Durability, Sequence};
use kvorum_model::{Reply, StringWrite, TAG_STRING, slot};
use smallvec::SmallVec;

/// Writes under the same latches: more are done in several rounds, so that others get their turn.
const WRITES_MAX: usize = 512;

/// Fewer writes than this go together with the other commands behind them: a batch costs as much as the evaluation of some commands.
const WRITES_MIN: usize = 4;

/// What the replies to writes have of values.
static NO_VALUES: [u64; WRITES_MAX] = [0; WRITES_MAX];

/// Writes as many of the first requests as can be written so. With their number come the sequence that the replies rest on, and the durability
/// that they are to have.
pub(super) fn write(
    local: &LocalStore,
    session: &Session,
    requests: &[Request<'_>],
    replies: &mut Vec<Reply>,
    hold: &StandaloneGuard<'_>,
) -> (usize, Sequence, Durability) {
    let none = (0, 0, Durability::Buffered);
    let Some(first) = requests.first().filter(|first| plain(first, 0).is_some()) else { return none };
    let namespace = first.namespace;
    let Some((kept, durability)) = alone(local, session, namespace, hold) else { return none };
    if session.request_id.is_some() || !kept.has_trees() || !kept.is_unlimited() {
        return none;
    }
    let is_alike =
        |request: &&Request<'_>| request.spec.writes_string.is_some() && request.namespace == namespace;
    let writes = || requests.iter().take_while(is_alike).take(WRITES_MAX);
    let slots: SmallVec<[u16; 64]> = writes().map(|request| slot(request.args.at(1))).collect();
    if slots.len() < WRITES_MIN.min(requests.len()) {
        return none;
    }
    let mut shards = ShardSet::default();
    slots.iter().for_each(|slot| shards.insert(ShardId::of_slot(namespace, *slot)));
    let mut latches = Latches::take(&local.namespaces, &shards);
    // After the latches: not below the time of any write that is seen.
    let now_ms = local.time.now();
    let is_told = local.pubsub.notices(namespace, true).is_some();
    // Once a second a batch notes the time as well, and in years a shard needs another epoch.
    if is_told || local.time.is_stale(now_ms) || latches.writers().any(|writer| writer.is_exhausted()) {
        return none;
    }
    let mut batch = SpareBatch::take();
    let count = fill(&mut batch, local, &mut latches, writes().zip(&slots), now_ms);
    let taken = if count == 0 { None } else { local.store.write(&*batch, durability).ok() };
    let Some(taken) = taken else {
        // The usual way finds out why, and whether it helps to wait.
        latches.writers().for_each(|writer| writer.refused());
        return none;
    };
    let sequence = taken.sequence();
    latches.writers().for_each(|writer| writer.taken(sequence));
    drop(latches);
    replies.extend(std::iter::repeat_n(Reply::Ok, count));
    note(local, now_ms, requests, NO_VALUES.get(..count).unwrap_or_default());
    (count, sequence, durability)
}

/// What a request writes at this time, if its entry in the table says so.
fn plain<'r>(request: &Request<'r>, now_ms: u64) -> Option<StringWrite<'r>> {
    request.spec.writes_string.and_then(|write| write(request.args, now_ms))
}

/// The namespace, if this node keeps it alone and nothing was fetched for the next request; with what a write to it must survive.
pub(super) fn alone<'l>(
    local: &'l LocalStore,
    session: &Session,
    namespace: NamespaceId,
    hold: &StandaloneGuard<'_>,
) -> Option<(&'l Namespace, Durability)> {
    if namespace.mode() != Mode::Strong || !session.fetched.is_empty() {
        return None;
    }
    let kept = local.namespaces.get(namespace.id()).filter(|kept| !kept.is_dropped() && hold.covers(kept))?;
    Some((kept, kept.durability(session.consistency.durability, local.durability())))
}

/// Adds the writes to the batch, up to the first that needs the usual way or has no place in it. Each has the hash slot of its key.
fn fill<'s, 'r: 's>(
    batch: &mut Batch,
    local: &LocalStore,
    latches: &mut Latches<'_>,
    writes: impl Iterator<Item = (&'s Request<'r>, &'s u16)>,
    now_ms: u64,
) -> usize {
    let mut count = 0;
    // By the low bits of their slots.
    let mut written_slots = [0_u64; 16];
    for (request, slot) in writes {
        let Some(StringWrite { value, expires_at }) = plain(request, now_ms) else { break };
        let (key, shard) = (request.args.at(1), ShardId::of_slot(request.namespace, *slot));
        let bytes = local.limits.string_bytes(key, value);
        if bytes.is_none_or(|bytes| batch.bytes() as u64 + bytes > local.limits.batch_bytes_max) {
            break;
        }
        let (Some(tree), Some(writer)) = (local.tree(shard), latches.get_mut(shard)) else { break };
        if let Some(word) = written_slots.get_mut(usize::from(slot / 64 % 16)) {
            let bit = 1 << (slot % 64);
            if *word & bit != 0 {
                // It may be the same key again, which one item can't have twice. For another key a new item does no harm.
                writer.close();
            }
            *word |= bit;
        }
        writer.prepare(None);
        writer.fetching.written(key);
        let version = writer.write();
        let attributes = Attributes { expires_at, tag: TAG_STRING };
        with_user_key(key, |key| batch.put(tree, key, version, value, attributes));
        count += 1;
    }
    count
}

#[cfg(test)]
mod tests;
