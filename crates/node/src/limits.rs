//! Size limits of a node. Some derive from its memory, the rest from the maximum size of a peer message:
//! anything that a leader accepts must reach the other replicas as an item, in the basis of a new epoch, or
//! as a chunk of a transfer. Nodes of one cluster may have different memory settings, so a replica accepts
//! data from other replicas regardless of its own settings.

use crate::settings::NodeSettings;
use kvorum_catalog::Error;
use kvorum_catalog::keys::USER_KEY_BYTES_MAX;
use kvorum_model::{Effect, Effects, ElementChanges, PackedLimits, Reply, Stop, string_bytes};
use kvorum_replica::{STAGED_BYTES_MAX, WINDOW_BYTES_MAX};
use kvorum_transport::FRAME_BYTES_MAX;

/// The store's maximum overhead per write, in bytes.
const WRITE_OVERHEAD_BYTES: u64 = 36;

/// The room in a message for everything but keys and values: its fields, the ids of other items, and
/// preceding messages.
const FIELDS_BYTES_MAX: usize = 2 << 20;

/// The maximum size of an item's keys and values, including per-write overhead.
pub(crate) const ITEM_BYTES_MAX: u64 = (FRAME_BYTES_MAX - FIELDS_BYTES_MAX) as u64;

/// The maximum size of a value, chosen so that it fits in an item with its key.
const VALUE_BYTES_MAX: u64 = ITEM_BYTES_MAX - (1 << 20);

/// The maximum size of the replies to one forwarded request.
pub(crate) const REPLIES_BYTES_MAX: u64 = (FRAME_BYTES_MAX - FIELDS_BYTES_MAX) as u64;

/// The commands of one shard are answered in several rounds if their replies exceed this size.
pub(crate) const REPLIES_AT_ONCE_BYTES: u64 = 1 << 20;

/// The maximum size of the commands forwarded in one message, unless a single command is larger. This leaves
/// room for their replies.
pub(crate) const ASK_BYTES_MAX: usize = 16 << 20;

/// The lower bound of the reply size limit, regardless of memory.
const REPLY_BYTES_MIN: u64 = 8 << 20;

/// A call returns once its replies reach this size. The remaining requests are executed after those replies
/// have been sent.
pub(crate) const REPLIES_BYTES: u64 = 1 << 20;

/// The maximum number of keys that a command handles atomically. Equal to the operation limit of an HTTP
/// batch.
pub(crate) const KEYS_AS_ONE_MAX: usize = 10_000;

/// The maximum number of keys that a long-running script may read, and also that it may write. Each is looked
/// up again under the shard latches, which takes about a microsecond.
pub(crate) const LONG_SCRIPT_KEYS_MAX: usize = 100_000;

/// The maximum total size of the scripts cached for `EVALSHA`.
pub(crate) const SCRIPTS_BYTES_MAX: usize = 8 << 20;

const _: () = assert!(STAGED_BYTES_MAX >= 4 * (WINDOW_BYTES_MAX + ITEM_BYTES_MAX as usize));
const _: () = assert!(VALUE_BYTES_MAX + 4 * USER_KEY_BYTES_MAX as u64 <= ITEM_BYTES_MAX);
const _: () = assert!(VALUE_BYTES_MAX < REPLIES_BYTES_MAX && REPLIES_AT_ONCE_BYTES < REPLIES_BYTES_MAX);
const _: () = assert!(ASK_BYTES_MAX < FRAME_BYTES_MAX);

/// A running total of reply sizes.
#[derive(Default)]
pub(crate) struct Length {
    counted: usize,
    bytes: u64,
}

impl Length {
    /// Counts the replies added since the last call and returns whether they should be sent before more
    /// requests are executed.
    pub(crate) fn is_enough(&mut self, replies: &[Reply]) -> bool {
        self.bytes += replies.iter().skip(self.counted).map(Reply::value_bytes).sum::<u64>();
        self.counted = replies.len();
        self.bytes >= REPLIES_BYTES
    }
}

/// The size limits that a node enforces.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) value_bytes_max: u64,
    /// The limit for one command or transaction, including per-write overhead.
    pub(crate) batch_bytes_max: u64,
    /// The limit for the replies to one command or transaction.
    pub(crate) reply_bytes_max: u64,
    /// Collections beyond these limits are expanded. `None` disables expansion.
    pub(crate) packed: Option<PackedLimits>,
}

impl Limits {
    pub(crate) fn of(settings: &NodeSettings) -> Limits {
        let eighth = settings.memory_bytes / 8;
        let by_memory = Limits {
            value_bytes_max: settings.max_value_bytes.unwrap_or(512 << 20).min(eighth),
            // Leave room for the key and overhead of the largest value.
            batch_bytes_max: eighth + USER_KEY_BYTES_MAX as u64 + WRITE_OVERHEAD_BYTES,
            reply_bytes_max: (settings.memory_bytes / 4).max(REPLY_BYTES_MIN),
            packed: settings.packed,
        };
        match settings.cluster {
            Some(_) => by_memory.among_nodes(),
            None => by_memory,
        }
    }

    /// Returns the size of a string and its key in a batch, or `None` if a limit is exceeded.
    pub(crate) fn string_bytes(&self, key: &[u8], value: &[u8]) -> Option<u64> {
        let bytes = (key.len() + value.len()) as u64 + WRITE_OVERHEAD_BYTES;
        let fits = key.len() <= USER_KEY_BYTES_MAX && value.len() as u64 <= self.value_bytes_max;
        (fits && bytes <= self.batch_bytes_max).then_some(bytes)
    }

    /// Lowers the limits to what fits in a peer message.
    fn among_nodes(self) -> Limits {
        Limits {
            value_bytes_max: self.value_bytes_max.min(VALUE_BYTES_MAX),
            batch_bytes_max: self.batch_bytes_max.min(ITEM_BYTES_MAX),
            reply_bytes_max: self.reply_bytes_max.min(REPLIES_BYTES_MAX),
            packed: self.packed,
        }
    }
}

/// Rejects effects that the store would refuse, before anything is changed.
pub(crate) fn check_size(limits: &Limits, effects: &Effects<'_>) -> Result<(), Stop> {
    for effect in effects.as_slice() {
        let key = effect.key().len();
        if key > USER_KEY_BYTES_MAX {
            return Err(too_large("key", key as u64, USER_KEY_BYTES_MAX as u64, "a fixed limit"));
        }
        if let Effect::Put { value, tag, .. } = effect {
            let value = string_bytes(value.as_slice(), *tag);
            if value > limits.value_bytes_max {
                return Err(too_large("value", value, limits.value_bytes_max, "max_value"));
            }
        }
    }
    let bytes = effects_bytes(effects);
    if bytes > limits.batch_bytes_max {
        return Err(too_large("command", bytes, limits.batch_bytes_max, "an eighth of memory"));
    }
    Ok(())
}

fn too_large(what: &str, size: u64, limit: u64, setting: &str) -> Stop {
    let text = format!("{what} of {size} bytes is over the limit of {limit} ({setting})");
    Stop::Error(Error::TooLarge(text).error_reply())
}

/// Returns the size of an effect in a batch.
pub(crate) fn effect_bytes(effect: &Effect<'_>) -> u64 {
    let value = match effect {
        Effect::Put { value, .. } => value.as_slice().len(),
        Effect::Delete { .. } => 0,
    };
    (effect.key().len() + value) as u64 + WRITE_OVERHEAD_BYTES
}

/// Returns the size of element changes in a batch.
pub(crate) fn element_bytes(changes: &ElementChanges<'_>) -> u64 {
    let value = |value: &kvorum_model::Value<'_>| value.as_slice().len();
    let bytes = changes.iter().map(|(key, change)| key.len() + change.value.as_ref().map_or(0, value));
    bytes.map(|bytes| bytes as u64 + WRITE_OVERHEAD_BYTES).sum()
}

/// Returns the size of all effects of a command in a batch.
pub(crate) fn effects_bytes(effects: &Effects<'_>) -> u64 {
    effects.as_slice().iter().map(effect_bytes).sum::<u64>() + element_bytes(effects.elements())
}

/// Rejects effects that would make an item too large for a message between replicas. An item is sent with its
/// note, which repeats the keys, and with its idempotency record.
pub(crate) fn check_item(
    effects: &[Effect<'_>],
    elements: &ElementChanges<'_>,
    record_bytes: u64,
) -> Result<(), Error> {
    let told = |effect: &Effect<'_>| effect_bytes(effect) + effect.key().len() as u64;
    let keys: usize = elements.iter().map(|(key, _)| key.len()).sum();
    let bytes = record_bytes + effects.iter().map(told).sum::<u64>() + element_bytes(elements) + keys as u64;
    if bytes <= ITEM_BYTES_MAX {
        return Ok(());
    }
    let text =
        format!("{bytes} bytes are to be written as one, and nodes tell each other {ITEM_BYTES_MAX} at most");
    Err(Error::TooLarge(text))
}
