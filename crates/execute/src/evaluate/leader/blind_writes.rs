//! The fast path for a run of string writes that do not depend on the stored data. Their item is built before the
//! group's latch is taken, without an evaluation or an overlay.

use super::{Command, EvalContext, Evaluated, EvaluatedBatch, ITEM_BYTES_MAX, ITEM_KEYS_MAX, Item};
use crate::base::paths::ExecutionPath;
use crate::local_store::LocalStore;
use foldhash::fast::FixedState;
use hashbrown::HashSet;
use kvorum_catalog::{NamespaceId, ShardRange, has_test_mutation, reach};
use kvorum_model::{Effect, Reply, StringWrite, Value, ValueType};

/// The minimum number of writes for which the fast path pays.
const WRITES_MIN: usize = 8;

/// A log item that was built in advance from consecutive string writes, each of which replies with `OK`.
pub struct BlindWrites<'l, 'r> {
    commands: &'l [Command<'r>],
    item: Item<'r>,
    /// The time from which expiry times were computed, if there are any.
    time_ms: Option<u64>,
}

impl<'l, 'r> BlindWrites<'l, 'r> {
    /// Builds a log item from the first `ITEM_KEYS_MAX` commands of `list`. Returns `None` unless they are all blind
    /// writes (string writes that do not depend on the stored data), are at least `WRITES_MIN`, and fit into one item.
    /// `mutation` plants bugs in tests, and is otherwise off.
    pub fn of(list: &'l [Command<'r>], local: &LocalStore, now_ms: u64) -> Option<Self> {
        let commands = list.get(..ITEM_KEYS_MAX).unwrap_or(list);
        if commands.len() < WRITES_MIN || commands.iter().any(|(spec, _)| spec.writes_string.is_none()) {
            return None;
        }

        let mut item = Item { effects: Vec::with_capacity(commands.len()), ..Item::default() };
        let mut keys = HashSet::with_capacity_and_hasher(commands.len(), FixedState::default());
        let mut time_ms = None;

        // The last write of a key replaces the earlier ones.
        for (spec, args) in commands.iter().rev() {
            let key = args.at(1);
            let StringWrite { value, expires_at } = spec.writes_string?(*args, now_ms)?;
            item.bytes += local.limits.string_bytes(key, value)? as usize;
            if expires_at.is_some() {
                time_ms = Some(now_ms);
            }

            if keys.insert(key) || has_test_mutation!("blind-write-repeats-keys") {
                let expires_at = if local.mutation.is(ExecutionPath::BlindWrite) { None } else { expires_at };
                item.effects.push(Effect::Put {
                    key: Value::Borrowed(key),
                    value: Value::Borrowed(value),
                    expires_at,
                    value_type: ValueType::String,
                });
            }
        }

        let fits = item.bytes as u64 <= local.limits.batch_bytes_max.min(ITEM_BYTES_MAX as u64);
        fits.then_some(BlindWrites { commands, item, time_ms })
    }

    /// Encodes the item in advance, for a group that has all shards of the namespace.
    pub fn encode_for_all_shards(&mut self, namespace: NamespaceId) {
        self.item.encoded = Some(self.item.encode(namespace, ShardRange::all_of(namespace)));
    }

    /// Returns what evaluating the commands would return, or `None` if that involves more than storing them. That is
    /// the case on a full disk, while a transaction across groups has locks, and if the expiry times were computed from
    /// another time than the group's. The writes are charged to their namespace here.
    pub fn accept(self, context: &EvalContext<'_>) -> Option<EvaluatedBatch<'r>> {
        let EvalContext { namespace, local, now_ms, .. } = *context;

        if context.full.is_some() && !has_test_mutation!("blind-write-to-full-disk") {
            return None;
        }
        if context.locks.is_some() && !has_test_mutation!("blind-write-ignores-locks") {
            return None;
        }
        let used_other_time = self.time_ms.is_some_and(|time_ms| time_ms != now_ms);
        if used_other_time && !has_test_mutation!("blind-write-by-own-clock") {
            return None;
        }

        let commands = self.commands.iter().copied();
        let stored = local.for_plain_writes(namespace, commands.clone(), now_ms)?;
        local.note_plain_writes(stored, commands, now_ms);

        reach!("path/blind-write");
        // Each `OK` counts as one byte.
        let count = self.commands.len() as u64;
        let done = self.commands.iter().map(|_| Evaluated { reply: Reply::Ok, item: Some(0) }).collect();
        Some(EvaluatedBatch { done, items: vec![self.item], reply_bytes: count, ..EvaluatedBatch::default() })
    }
}
