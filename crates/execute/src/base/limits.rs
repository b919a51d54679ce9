//! Size limits of a node. Some derive from its memory, the rest from the maximum size of a peer message:
//! anything that a leader accepts must reach the other replicas as a log entry, among the entries that a new
//! leader starts its epoch with, or as a chunk of a transfer. Nodes of one cluster may have different memory
//! settings, so a replica accepts data from other replicas regardless of its own settings.

pub use super::thresholds::{PAGE_BYTES, Thresholds};
pub use crate::cache::ranks::RankSettings;

use crate::settings::NodeSettings;
use kvorum_catalog::Error;
use kvorum_catalog::keys::USER_KEY_BYTES_MAX;
use kvorum_model::{
    CommandSpec, Effect, Effects, ElementChanges, PackedLimits, Reply, Stop, ViewSettings,
    WRITE_OVERHEAD_BYTES, WriteLimits, string_bytes,
};
use kvorum_replica::{STAGED_BYTES_MAX, WINDOW_BYTES_MAX};

/// The maximum size of a message between nodes. The node asserts that the transport has the same limit.
pub const FRAME_BYTES_MAX: usize = 64 << 20;

/// The room in a peer message for everything but keys and values: its fields, the ids of other log entries,
/// and preceding messages.
const FIELDS_BYTES_MAX: usize = 2 << 20;

/// The maximum size of the keys and values of one replicated log entry, including per-write overhead.
pub const ITEM_BYTES_MAX: u64 = (FRAME_BYTES_MAX - FIELDS_BYTES_MAX) as u64;

/// The maximum size of a value, chosen so that it fits in one replicated log entry with its key.
const VALUE_BYTES_MAX: u64 = ITEM_BYTES_MAX - (1 << 20);

/// The maximum size of the replies to one forwarded request.
pub const REPLIES_BYTES_MAX: u64 = (FRAME_BYTES_MAX - FIELDS_BYTES_MAX) as u64;

/// The commands of one shard are answered in several rounds if their replies exceed this size.
pub(crate) const REPLIES_AT_ONCE_BYTES: u64 = 1 << 20;

/// The maximum size of the commands forwarded in one message, unless a single command is larger. This leaves
/// room for their replies.
pub const FORWARD_BYTES_MAX: usize = 16 << 20;

/// The lower bound of the reply size limit, regardless of memory.
const REPLY_BYTES_MIN: u64 = 8 << 20;

/// Execution of a pipeline pauses once its replies reach this size. The remaining requests are executed after
/// those replies have been sent.
pub const REPLIES_BYTES: u64 = 1 << 20;

/// The maximum number of keys that a command handles atomically. Equal to the operation limit of an HTTP
/// batch.
pub const ATOMIC_KEYS_MAX: usize = 10_000;

/// The maximum total size of the scripts cached for `EVALSHA`.
pub(crate) const SCRIPTS_BYTES_MAX: usize = 8 << 20;

const _: () = assert!(STAGED_BYTES_MAX >= 4 * (WINDOW_BYTES_MAX + ITEM_BYTES_MAX as usize));
const _: () = assert!(VALUE_BYTES_MAX + 4 * USER_KEY_BYTES_MAX as u64 <= ITEM_BYTES_MAX);
const _: () = assert!(VALUE_BYTES_MAX < REPLIES_BYTES_MAX && REPLIES_AT_ONCE_BYTES < REPLIES_BYTES_MAX);
const _: () = assert!(REPLIES_BYTES_MAX == kvorum_model::ErrorReply::FORWARDED_BYTES_MAX);
const _: () = assert!(FORWARD_BYTES_MAX < FRAME_BYTES_MAX);

/// A running total of reply sizes.
#[derive(Default)]
pub struct ReplySizeCounter {
    counted: usize,
    bytes: u64,
}

impl ReplySizeCounter {
    /// Counts the replies added since the last call and returns whether they should be sent before more
    /// requests are executed.
    pub fn is_enough(&mut self, replies: &[Reply]) -> bool {
        self.bytes += replies.iter().skip(self.counted).map(Reply::value_bytes).sum::<u64>();
        self.counted = replies.len();
        self.bytes >= REPLIES_BYTES
    }
}

/// The size limits that a node enforces.
#[derive(Clone, Copy)]
pub struct Limits {
    pub value_bytes_max: u64,
    /// The size limit for the writes of one command or transaction in bytes, including per-write overhead.
    pub batch_bytes_max: u64,
    /// The limit for the replies to one command or transaction.
    pub reply_bytes_max: u64,
    /// The limit for the Lua memory of a long script, and for the replies to its commands, which stay on their node.
    pub(crate) script_bytes_max: u64,
    /// Collections beyond these limits are stored with one entry per element instead of as a single value.
    /// `None` disables this.
    pub(crate) packed: Option<PackedLimits>,
    /// A command that reads or writes more elements than this is a long command.
    pub(crate) short_elements_max: usize,
    pub thresholds: Thresholds,
}

impl Limits {
    /// Derives the limits from a node's settings. In a cluster, they are lowered to what fits in a peer message.
    pub(crate) fn of(settings: &NodeSettings) -> Limits {
        let eighth = settings.memory_bytes / 8;
        let quarter = (settings.memory_bytes / 4).max(REPLY_BYTES_MIN);
        let by_memory = Limits {
            value_bytes_max: settings.max_value_bytes.unwrap_or(512 << 20).min(eighth),
            // Leave room for the key and overhead of the largest value.
            batch_bytes_max: eighth + USER_KEY_BYTES_MAX as u64 + WRITE_OVERHEAD_BYTES,
            reply_bytes_max: quarter,
            script_bytes_max: quarter,
            packed: settings.packed,
            short_elements_max: settings.short_elements_max,
            thresholds: settings.thresholds,
        };
        match settings.cluster {
            Some(_) => by_memory.among_nodes(),
            None => by_memory,
        }
    }

    /// Returns the limits for the writes of one command.
    pub(crate) fn of_writes(&self) -> WriteLimits {
        WriteLimits { value_bytes_max: self.value_bytes_max, batch_bytes_max: self.batch_bytes_max }
    }

    /// Returns the settings of a command that a client has sent by itself.
    pub fn view_settings(&self) -> ViewSettings {
        ViewSettings {
            reply_bytes_max: self.reply_bytes_max,
            write_limits: self.of_writes(),
            packed_limits: self.packed,
            is_script: false,
            requested_incarnations: 0,
        }
    }

    /// Returns the settings of a command that may run without latches.
    pub(crate) fn settings_of(&self, spec: &CommandSpec) -> ViewSettings {
        let reply_bytes_max = if spec.runs_scripts() { self.script_bytes_max } else { self.reply_bytes_max };
        ViewSettings { reply_bytes_max, ..self.view_settings() }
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
            ..self
        }
    }
}

/// Fails if a command's effects exceed the size limit for a key, a value or a whole batch. The store would refuse them,
/// so this is checked before anything is changed.
pub(crate) fn check_size(limits: &Limits, effects: &Effects<'_>) -> Result<(), Stop> {
    for effect in effects.as_slice() {
        let key = effect.key().len();
        if key > USER_KEY_BYTES_MAX {
            let text =
                format!("key of {key} bytes is over the limit of {USER_KEY_BYTES_MAX} (a fixed limit)");
            return Err(Error::TooLarge(text).error_reply().into());
        }
        if let Effect::Put { value, value_type, .. } = effect {
            limits.of_writes().check_value(string_bytes(value.as_slice(), *value_type))?;
        }
    }
    Ok(limits.of_writes().check_batch(effects_bytes(effects))?)
}

/// Returns the size of an effect in a batch.
pub(crate) fn effect_bytes(effect: &Effect<'_>) -> u64 {
    let value = match effect {
        Effect::Put { value, .. } => value.as_slice().len(),
        Effect::Delete { .. } => 0,
    };
    (effect.key().len() + value) as u64 + WRITE_OVERHEAD_BYTES
}

/// Returns the size of all effects of a command in a batch.
pub(crate) fn effects_bytes(effects: &Effects<'_>) -> u64 {
    effects.as_slice().iter().map(effect_bytes).sum::<u64>() + effects.elements().batch_bytes()
}

/// Returns the size of the changed keys and values, which is a lower bound for any encoding of them.
pub(crate) fn content_bytes(effects: &Effects<'_>) -> u64 {
    effects_bytes(effects) - (effects.len() + effects.elements().len()) as u64 * WRITE_OVERHEAD_BYTES
}

/// Rejects effects that would make a log entry too large for a message between replicas. The size includes
/// the entry's metadata, which repeats the keys, and its idempotency record. With `has_history`, the change records
/// repeat the keys once more.
pub(crate) fn check_item(
    effects: &[Effect<'_>],
    elements: &ElementChanges<'_>,
    record_bytes: u64,
    has_history: bool,
) -> Result<(), Error> {
    let logged_bytes =
        |effect: &Effect<'_>| effect_bytes(effect) + effect.key().len() as u64 * (1 + u64::from(has_history));
    let element_key_bytes: usize = elements.iter().map(|(key, _)| key.len()).sum();
    let bytes = record_bytes
        + effects.iter().map(logged_bytes).sum::<u64>()
        + elements.batch_bytes()
        + element_key_bytes as u64;
    if bytes <= ITEM_BYTES_MAX {
        return Ok(());
    }

    let text = format!("atomic write of {bytes} bytes is over the replication limit of {ITEM_BYTES_MAX}");
    Err(Error::TooLarge(text))
}
