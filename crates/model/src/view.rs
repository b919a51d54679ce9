//! The state of the keys that a command reads.

use crate::effects::Effects;
use crate::element::{Anchor, ElementKey, ElementRange, TreeKey, Visit};
use crate::error::{ErrorReply, Stop};
use crate::packed::PackedLimits;
use crate::reply::Reply;
use bytes::Bytes;
use std::borrow::Cow;
use std::ops::ControlFlow;

/// The tag byte of a string, the data type that every namespace has.
pub const TAG_STRING: u8 = 0;
/// The tag byte of a hash.
pub const TAG_HASH: u8 = 1;
/// The tag byte of a list.
pub const TAG_LIST: u8 = 2;
/// The tag byte of a set.
pub const TAG_SET: u8 = 3;
/// The tag byte of a sorted set.
pub const TAG_SORTED_SET: u8 = 4;
/// The tag byte of a stream.
pub const TAG_STREAM: u8 = 5;
/// The tag byte of a long string that is stored in pages.
pub const TAG_PAGED: u8 = 7;

/// Since when a record with this expiry is gone, if it is. A record exists throughout the
/// millisecond in which it expires, so it never lives for less than its time to live.
pub fn gone_since(expires_at: Option<u64>, now_ms: u64) -> Option<u64> {
    expires_at.filter(|last| *last < now_ms).map(|last| last + 1)
}

/// A key's newest value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The version it was written at; never 0.
    pub version: u64,
    /// The value.
    pub value: Bytes,
    /// The last millisecond in which it exists, absolute Unix time.
    pub expires_at: Option<u64>,
    /// Data type; [`TAG_STRING`] for strings.
    pub tag: u8,
}

/// A key's metadata, without the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Meta {
    /// The version it was written at; never 0.
    pub version: u64,
    /// The last millisecond in which it exists, absolute Unix time.
    pub expires_at: Option<u64>,
    /// Data type; [`TAG_STRING`] for strings.
    pub tag: u8,
}

/// Whether a write of the key is in flight at the time of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Label {
    /// No write in flight.
    #[default]
    Stable,
    /// A write is in flight; this is the value before it.
    Old,
    /// A write is in flight; this is the value it brings, which may yet be cancelled.
    New,
    /// The leader was not asked; this was the state at most this many milliseconds ago.
    Stale(u64),
}

impl Label {
    /// The word in the reply of `GETV`.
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
pub trait View {
    /// The key's record. `Err(Stop::WouldRead)` if it must be read from the disk.
    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop>;

    /// The key's metadata, which is often cheaper to get than the whole record.
    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        let record = self.get(key)?;
        Ok(record.map(|found| Meta { version: found.version, expires_at: found.expires_at, tag: found.tag }))
    }

    /// The version for a write of `key` by the command under evaluation: the next op id of its
    /// shard.
    fn next_version(&self, key: &[u8]) -> u64;

    /// Limit for the values in one reply, in bytes.
    fn reply_bytes_max(&self) -> u64 {
        u64::MAX
    }

    /// Whether the command may read keys of any slot. [`Stop::WouldRead`]: it may when it is evaluated again.
    fn has_all_slots(&self) -> Result<bool, Stop> {
        Ok(false)
    }

    /// The seed for random choices (`SPOP`, `HRANDFIELD`). It must stay the same while a command is
    /// evaluated, however often that takes, and differ between commands. Views for real clients
    /// must override this.
    fn seed(&self) -> u64 {
        0
    }

    /// Whether an expired record is still stored.
    fn is_due(&self, _key: &[u8]) -> Result<bool, Stop> {
        Ok(false)
    }

    /// The record of a hash that has expired and is still stored.
    fn due_hash(&self, _key: &[u8]) -> Result<Option<Record>, Stop> {
        Ok(None)
    }

    /// Notes that the reply rests on this time having passed, because a field of a hash expired then. For keys the view does so by itself.
    fn note_expired(&self, _last_ms: u64) {}

    /// The value of an element of an expanded collection, whose metadata entry was read before.
    fn element(&self, _key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        Err(no_elements())
    }

    /// A hint: one of the next commands will probably read and write this element.
    fn expect_write(&self, _key: &ElementKey<'_>) {}

    /// Visits a range of elements, with the changes of the commands before. `each` gets what an element's key has behind its space, and the value; the
    /// visit ends when it breaks. After [`Stop::WouldRead`] it may have been called already.
    fn elements(&self, _range: &ElementRange<'_>, _each: Visit<'_>) -> Result<(), Stop> {
        Err(no_elements())
    }

    /// A part of this range that a command before has read, in the same buffer: elements there are had at once.
    fn read_part(&self, _range: &ElementRange<'_>) -> Option<(TreeKey, TreeKey)> {
        None
    }

    /// The tree key of a random member of a large set, with a short name, for a command that removes it; `None`: the command has to look for one. The view
    /// may keep the others of a window for the commands that follow.
    fn candidate(&self, _all: &ElementRange<'_>, _window: Window<'_, '_>) -> Result<Option<TreeKey>, Stop> {
        Ok(None)
    }

    /// How far all elements of this range are read, on a thread that may wait.
    fn whole_read(&self, _all: &ElementRange<'_>) -> WholeRead {
        WholeRead::None
    }

    /// Deleted elements that the commands have read across so far in ranges that are not by score.
    fn crossed(&self) -> u64 {
        0
    }

    /// How many elements a range of members by score has.
    fn count(&self, range: &ElementRange<'_>) -> Result<u64, Stop> {
        let mut count = 0;
        self.elements(range, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }

    /// An element at or before the one of this rank in a range, which is all members of a sorted set by score; `None`: none is known.
    fn anchor(&self, _range: &ElementRange<'_>, _rank: u64) -> Result<Option<Anchor>, Stop> {
        Ok(None)
    }

    /// Of every so many members of a large sorted set the view finds one by its rank; `None`: of none.
    fn anchored_every(&self) -> Option<usize> {
        None
    }

    /// Up to which size collections are packed; `None`: all are, up to [`PACKED_BYTES_MAX`](crate::PACKED_BYTES_MAX).
    fn packed_limits(&self) -> Option<PackedLimits> {
        None
    }

    /// How many new incarnations the commands before have asked for, whose effects are not settled yet.
    fn requested_incarnations(&self) -> u16 {
        0
    }

    /// The number of the shard that a key is in. Keys of one shard can take over the elements of each other.
    fn shard(&self, _key: &[u8]) -> u16 {
        0
    }

    /// Whether a write of the key is in flight, for `GETV`.
    fn label(&self, _key: &[u8]) -> Label {
        Label::Stable
    }

    /// How often the key was used of late, as far as that is known: 0 for keys that others are used
    /// more than.
    fn accesses(&self, _key: &[u8]) -> Result<u64, Stop> {
        Ok(0)
    }

    /// Runs a script, whose commands read from this view, and adds its changes to `effects`. After
    /// [`Stop::WouldRead`] it must be run again from the start.
    ///
    /// This crate contains no Lua interpreter; a view that has one overrides this method.
    fn run_script(
        &self,
        _script: &ScriptCall<'_>,
        _now_ms: u64,
        _effects: &mut Effects<'_>,
    ) -> Result<Reply, Stop> {
        Err(ErrorReply::new("ERR scripts can't be run here").into())
    }
}

fn no_elements() -> Stop {
    ErrorReply::new("ERR the elements of large collections can't be read here").into()
}

/// See [`View::whole_read`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WholeRead {
    /// Nothing of the collection is.
    None,
    /// A command waits for something of the collection, perhaps for them.
    Awaited,
    /// They were read for this command, and have not changed since.
    Done,
}

/// Makes a random part of a set's members that is expected to have so many.
pub type Window<'w, 'k> = &'w dyn Fn(usize) -> ElementRange<'k>;

/// One execution of a script.
#[derive(Debug, Clone, Copy)]
pub struct ScriptCall<'a> {
    /// The script.
    pub name: ScriptName<'a>,
    /// `KEYS`.
    pub keys: &'a [&'a [u8]],
    /// `ARGV`.
    pub args: &'a [&'a [u8]],
    /// Whether commands that write are refused.
    pub read_only: bool,
    /// The rules that its commands obey, as the server wrote them; `None`: the caller has all rights.
    pub rules: Option<&'a [u8]>,
}

/// How a script is identified.
#[derive(Debug, Clone, Copy)]
pub enum ScriptName<'a> {
    /// Its text.
    Text(&'a [u8]),
    /// The SHA-1 of its text, in hexadecimal digits, as the client sent it.
    Digest(&'a [u8]),
    /// The name of a function that a library has registered.
    Function(&'a [u8]),
}

/// The name of the data type with this tag, as `TYPE` and `SCAN … TYPE` know it.
pub fn type_name(tag: u8) -> &'static str {
    match tag {
        TAG_STRING | TAG_PAGED => "string",
        TAG_HASH => "hash",
        TAG_LIST => "list",
        TAG_SET => "set",
        TAG_SORTED_SET => "zset",
        TAG_STREAM => "stream",
        _ => "unknown",
    }
}
