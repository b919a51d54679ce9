//! A view of keys that hold only whole strings.

use crate::effects::Effects;
use crate::element::{ElementKey, ElementRange, Visit};
use crate::error::{ErrorReply, Stop};
use crate::hints::Hints;
use crate::reply::Reply;
use crate::view::{Label, Meta, Record, ScriptCall, View, ViewSettings, no_scripts};
use bytes::Bytes;

type Get<'v> = &'v dyn Fn(&[u8]) -> Result<Option<Record>, Stop>;

/// A view without collections, shards or scripts, like that of an available namespace.
pub struct StringView<'v> {
    /// See [`View::settings`].
    pub settings: ViewSettings,
    /// See [`View::get`].
    pub get: Get<'v>,
    /// Returns the version of all writes of the command.
    pub next_version: &'v dyn Fn() -> u64,
    /// See [`View::accesses`].
    pub accesses: &'v dyn Fn(&[u8]) -> u64,
}

impl StringView<'_> {
    /// A view in which every read stops with [`Stop::WouldRead`].
    pub const UNREADABLE: StringView<'static> = StringView {
        settings: ViewSettings::UNLIMITED,
        get: &|_| Err(Stop::WouldRead),
        next_version: &|| 0,
        accesses: &|_| 0,
    };
}

fn no_elements() -> Stop {
    ErrorReply::new("ERR the elements of large collections cannot be read here").into()
}

impl View for StringView<'_> {
    fn settings(&self) -> ViewSettings {
        ViewSettings { packed_limits: None, ..self.settings }
    }

    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        (self.get)(key)
    }

    fn next_version(&self, _key: &[u8]) -> u64 {
        (self.next_version)()
    }

    fn element(&self, _key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        Err(no_elements())
    }

    fn elements(&self, _range: &ElementRange<'_>, _each: Visit<'_>) -> Result<(), Stop> {
        Err(no_elements())
    }

    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        Ok(self.get(key)?.as_ref().map(Record::meta))
    }

    fn expose_versions(&self) {}

    fn has_all_slots(&self) -> Result<bool, Stop> {
        Ok(false)
    }

    fn seed(&self) -> u64 {
        0
    }

    fn expired(&self, _key: &[u8]) -> Result<Option<Record>, Stop> {
        Ok(None)
    }

    fn note_expired(&self, _last_ms: u64) {}

    fn expiry_time(&self, now_ms: u64) -> u64 {
        now_ms
    }

    fn shard(&self, _key: &[u8]) -> u16 {
        0
    }

    fn label(&self, _key: &[u8]) -> Label {
        Label::Stable
    }

    fn idle_ms(&self, _key: &[u8]) -> Result<u64, Stop> {
        Ok(0)
    }

    fn accesses(&self, key: &[u8]) -> Result<u64, Stop> {
        Ok((self.accesses)(key))
    }

    fn run_script(&self, _: &ScriptCall<'_>, _: u64, _: &mut Effects<'_>) -> Result<Reply, Stop> {
        Err(no_scripts())
    }
}

impl Hints for StringView<'_> {}
