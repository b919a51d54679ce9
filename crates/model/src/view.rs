//! The state of the keys that a command reads.

use crate::effects::Effects;
use crate::element::{ElementKey, ElementRange, Visit};
use crate::error::{ErrorReply, Stop};
use crate::hints::Hints;
use crate::packed::PackedLimits;
use crate::reply::Reply;
use crate::value_type::ValueType;
use crate::write_limits::WriteLimits;
use bytes::Bytes;
use std::borrow::Cow;
use std::ops::ControlFlow;

/// Returns the time since which a record with this expiry has been expired, or `None` if it still exists. A
/// record exists throughout the millisecond in which it expires, so it never lives for less than its time to
/// live.
#[inline]
pub fn expired_since(expires_at: Option<u64>, now_ms: u64) -> Option<u64> {
    expires_at.filter(|last| *last < now_ms).map(|last| last + 1)
}

/// A key's newest value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The version at which the value was written; never 0.
    pub version: u64,
    /// The value.
    pub value: Bytes,
    /// The last millisecond in which the key exists, in absolute Unix time.
    pub expires_at: Option<u64>,
    /// The type of the value.
    pub value_type: ValueType,
}

impl Record {
    /// Returns everything but the value.
    pub fn meta(&self) -> Meta {
        Meta { version: self.version, expires_at: self.expires_at, value_type: self.value_type }
    }
}

/// A key's metadata, without the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Meta {
    /// The version at which the key was last written; never 0.
    pub version: u64,
    /// The last millisecond in which the key exists, in absolute Unix time.
    pub expires_at: Option<u64>,
    /// The type of the value.
    pub value_type: ValueType,
}

/// Whether a write of the key is in flight at the time of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Label {
    /// No write of the key was in flight when it was read.
    #[default]
    Stable,
    /// A write of the key is in flight, and the read returned the value from before it.
    Old,
    /// A write of the key is in flight, and the read returned its new value, which may still be cancelled.
    New,
    /// The read did not contact the leader. The value was current at most this many milliseconds ago.
    Stale(u64),
}

impl Label {
    /// Returns the label as `GETV` reports it: `stable`, `old`, `new` or `stale:` with an age in
    /// milliseconds.
    pub fn word(self) -> Cow<'static, str> {
        match self {
            Label::Stable => "stable".into(),
            Label::Old => "old".into(),
            Label::New => "new".into(),
            Label::Stale(age_ms) => format!("stale:{age_ms}").into(),
        }
    }
}

/// The newest state of a namespace's keys, pending writes included. Deleted keys are absent. A view
/// may return expired records: [`Context`](crate::Context) compares `expires_at` with the time of
/// the command.
///
/// A command reads the keys that [`keys_of`](crate::CommandSpec::keys_of) names, and, if it [makes
/// keys](crate::CommandSpec::makes_keys), others in the slot of the first one. It asks for all of
/// the latter before it stops with [`Stop::WouldRead`], so that the view can fetch them together.
///
/// No method has a default, so that a view cannot forget one.
pub trait View: Hints {
    /// Returns the limits of the command, and what is known about its caller.
    fn settings(&self) -> ViewSettings;

    /// The key's record. `Err(Stop::WouldRead)` if it must be read from the disk.
    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop>;

    /// The key's metadata, which is often cheaper to get than the whole record.
    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop>;

    /// Returns the version that the current command's write of `key` will get: the id of the next entry in
    /// the log of the key's shard.
    fn next_version(&self, key: &[u8]) -> u64;

    /// Announces a command that reports or compares versions. From then on, a view must not give one version to
    /// several values of a key that clients can tell apart.
    fn expose_versions(&self);

    /// Returns whether the command may read keys of any hash slot. [`Stop::WouldRead`] means that it will be
    /// allowed to when it is evaluated again.
    fn has_all_slots(&self) -> Result<bool, Stop>;

    /// The seed for random choices (`SPOP`, `HRANDFIELD`). It must stay the same while a command is
    /// evaluated, however often that takes, and differ between commands.
    fn seed(&self) -> u64;

    /// Returns the key's record if it has expired but is still stored. Only a hash comes with its value.
    fn expired(&self, key: &[u8]) -> Result<Option<Record>, Stop>;

    /// Records that the reply depends on the time `last_ms` having passed, because a hash field expired
    /// then. Expired keys need no such call: the view detects them itself.
    fn note_expired(&self, last_ms: u64);

    /// Returns the time against which expiry is checked at `now_ms`. It is earlier while the namespace holds
    /// expiry.
    fn expiry_time(&self, now_ms: u64) -> u64;

    /// Returns the value of an element of a collection that is stored with one entry per element. The
    /// collection's metadata entry, under the collection's own key, must have been read first.
    fn element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop>;

    /// Visits a range of a collection's elements, including the changes of earlier commands. `each` receives
    /// each element's storage key without the common prefix, and its value; it can end the visit by returning
    /// `Break`. `each` may already have been called when [`Stop::WouldRead`] is returned.
    fn elements(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop>;

    /// Returns the number of the shard that contains `key`. Elements can be transferred between keys of the
    /// same shard.
    fn shard(&self, key: &[u8]) -> u16;

    /// Whether a write of the key is in flight, for `GETV`.
    fn label(&self, key: &[u8]) -> Label;

    /// Returns a lower bound for the milliseconds since the key was last used.
    fn idle_ms(&self, key: &[u8]) -> Result<u64, Stop>;

    /// Returns how often the key was accessed recently, as far as known. Returns 0 for keys that are not
    /// among the most frequently accessed.
    fn accesses(&self, key: &[u8]) -> Result<u64, Stop>;

    /// Runs a script, whose commands read from this view, and adds its changes to `effects`. After
    /// [`Stop::WouldRead`] it must be run again from the start.
    ///
    /// This crate contains no Lua interpreter. A view without one returns [`no_scripts`].
    fn run_script(
        &self,
        script: &ScriptCall<'_>,
        now_ms: u64,
        effects: &mut Effects<'_>,
    ) -> Result<Reply, Stop>;
}

impl dyn View + '_ {
    /// Returns the number of elements in a range, such as members of a sorted set by score.
    pub fn count(&self, range: &ElementRange<'_>) -> Result<u64, Stop> {
        if let Some(count) = self.quick_count(range)? {
            return Ok(count);
        }

        let mut count = 0;
        self.elements(range, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }
}

/// The limits of a command, and what is known about its caller.
#[derive(Debug, Clone, Copy)]
pub struct ViewSettings {
    /// The limit for the values in one reply, in bytes.
    pub reply_bytes_max: u64,
    /// The limits for the command's writes. Commands check them only to avoid large allocations, so the
    /// caller must still check the effects.
    pub write_limits: WriteLimits,
    /// The size limits up to which a collection is packed, that is, stored as a single value instead of one entry
    /// per element. With `None`, all collections are packed, up to [`PACKED_BYTES_MAX`](crate::PACKED_BYTES_MAX).
    pub packed_limits: Option<PackedLimits>,
    /// Whether a script has called the command.
    pub is_script: bool,
    /// The number of new collection ids (incarnations) requested by earlier commands whose effects have not been
    /// assigned a position in the log yet.
    pub requested_incarnations: u16,
}

impl ViewSettings {
    /// The settings of a command that a client has sent by itself, without any limits.
    pub const UNLIMITED: ViewSettings = ViewSettings {
        reply_bytes_max: u64::MAX,
        write_limits: WriteLimits::NONE,
        packed_limits: None,
        is_script: false,
        requested_incarnations: 0,
    };
}

/// Returns the error of a view that cannot run scripts.
pub fn no_scripts() -> Stop {
    ErrorReply::new("ERR scripts cannot be run here").into()
}

/// One execution of a script.
#[derive(Debug, Clone, Copy)]
pub struct ScriptCall<'a> {
    /// The script to run, identified by its source text, its digest or a function name.
    pub name: ScriptName<'a>,
    /// The key names that the script receives as `KEYS`.
    pub keys: &'a [&'a [u8]],
    /// The arguments that the script receives as `ARGV`.
    pub args: &'a [&'a [u8]],
    /// Whether commands that write are refused.
    pub read_only: bool,
    /// The access rules for the script's commands, as serialized by the server. `None` if the caller has all
    /// permissions.
    pub rules: Option<&'a [u8]>,
}

/// How a script is identified.
#[derive(Debug, Clone, Copy)]
pub enum ScriptName<'a> {
    /// The source text of the script.
    Text(&'a [u8]),
    /// The SHA-1 of the script's text, in hexadecimal digits, as the client sent it.
    Digest(&'a [u8]),
    /// The name of a function that a library has registered.
    Function(&'a [u8]),
}
