//! The names of read modes and durability classes, shared by RESP, HTTP, the command line and the store.

use kvorum_engine::Durability;
use serde::{Deserialize, Serialize};

/// Which replicas may serve a read in a strong namespace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReadMode {
    /// The shard's leader, after confirming its leadership. The read sees the newest acknowledged write.
    #[default]
    Leader,
    /// Any replica serves the read, once it knows that it has every write acknowledged before the read. As
    /// fresh as [`ReadMode::Leader`].
    Follower,
    /// Any replica serves the read from its current state. The result may be old, but never shows part of a
    /// transaction.
    Stale,
}

impl ReadMode {
    /// Returns the name of the read mode: `leader`, `follower` or `stale`.
    pub fn word(self) -> &'static str {
        match self {
            ReadMode::Leader => "leader",
            ReadMode::Follower => "follower",
            ReadMode::Stale => "stale",
        }
    }

    /// Parses the name of a read mode, ignoring case.
    pub fn from_name(word: &str) -> Option<ReadMode> {
        [ReadMode::Leader, ReadMode::Follower, ReadMode::Stale]
            .into_iter()
            .find(|mode| word.eq_ignore_ascii_case(mode.word()))
    }
}

/// Returns the name of a durability class.
pub fn durability_name(durability: Durability) -> &'static str {
    match durability {
        Durability::Buffered => "buffered",
        Durability::Written => "written",
        Durability::Synced => "synced",
    }
}

/// Parses the name of a durability class, ignoring case.
pub fn parse_durability(word: &str) -> Option<Durability> {
    [Durability::Buffered, Durability::Written, Durability::Synced]
        .into_iter()
        .find(|durability| word.eq_ignore_ascii_case(durability_name(*durability)))
}

/// A serde adapter that represents event classes by their letters.
pub(crate) mod events_as_letters {
    use kvorum_model::EventClasses;
    use serde::de::{Deserialize, Deserializer, Error};
    use serde::{Serialize, Serializer};

    /// Returns whether no class of keyspace notifications is enabled. Serialization then omits the setting,
    /// as releases without notifications do.
    pub(crate) fn is_none(events: &EventClasses) -> bool {
        *events == EventClasses::default()
    }

    /// Serializes the classes of keyspace notifications as letters, as in Redis' `notify-keyspace-events`.
    pub(crate) fn serialize<S: Serializer>(events: &EventClasses, to: S) -> Result<S::Ok, S::Error> {
        events.to_string().serialize(to)
    }

    /// Parses the classes of keyspace notifications from letters, as in Redis' `notify-keyspace-events`.
    pub(crate) fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<EventClasses, D::Error> {
        let letters: String = Deserialize::deserialize(from)?;
        EventClasses::parse(&letters)
            .ok_or_else(|| D::Error::custom(format!("invalid event classes: {letters:?}")))
    }
}

/// A serde adapter that represents an optional durability class by its name.
pub(crate) mod durability_as_word {
    use super::{durability_name, parse_durability};
    use kvorum_engine::Durability;
    use serde::de::{Deserialize, Deserializer, Error};
    use serde::{Serialize, Serializer};

    /// Serializes an optional durability class as its name: `buffered`, `written` or `synced`.
    pub(crate) fn serialize<S: Serializer>(class: &Option<Durability>, to: S) -> Result<S::Ok, S::Error> {
        class.map(durability_name).serialize(to)
    }

    /// Parses an optional durability class from its name: `buffered`, `written` or `synced`.
    pub(crate) fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<Option<Durability>, D::Error> {
        let word: Option<String> = Deserialize::deserialize(from)?;
        let class = |word: String| {
            parse_durability(&word)
                .ok_or_else(|| D::Error::custom(format!("unknown durability class: {word:?}")))
        };
        word.map(class).transpose()
    }
}
