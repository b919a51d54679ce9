//! The names of read modes and durability classes, shared by RESP, HTTP, the command line and the store.

use kvorum_engine::Durability;
use serde::{Deserialize, Serialize};

/// Which replicas may answer a read in a strong namespace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReadMode {
    /// The shard's leader, after confirming its leadership. The read sees the newest acknowledged write.
    #[default]
    Leader,
    /// Any replica, once it knows that it has every write acknowledged before the read. As fresh as
    /// [`ReadMode::Leader`].
    Follower,
    /// Any replica, from its current state. The result may be old, but is never torn.
    Stale,
}

impl ReadMode {
    /// Returns the name of the mode.
    pub fn word(self) -> &'static str {
        match self {
            ReadMode::Leader => "leader",
            ReadMode::Follower => "follower",
            ReadMode::Stale => "stale",
        }
    }

    /// Parses the name of a mode, ignoring case.
    pub fn of_word(word: &str) -> Option<ReadMode> {
        [ReadMode::Leader, ReadMode::Follower, ReadMode::Stale]
            .into_iter()
            .find(|mode| word.eq_ignore_ascii_case(mode.word()))
    }
}

/// Returns the name of a durability class.
pub fn durability_word(durability: Durability) -> &'static str {
    match durability {
        Durability::Buffered => "buffered",
        Durability::Written => "written",
        Durability::Synced => "synced",
    }
}

/// Parses the name of a durability class, ignoring case.
pub fn durability_of_word(word: &str) -> Option<Durability> {
    [Durability::Buffered, Durability::Written, Durability::Synced]
        .into_iter()
        .find(|durability| word.eq_ignore_ascii_case(durability_word(*durability)))
}

/// A serde adapter that represents event classes by their letters.
pub(crate) mod events_as_letters {
    use kvorum_model::EventClasses;
    use serde::de::{Deserialize, Deserializer, Error};
    use serde::{Serialize, Serializer};

    /// Returns whether no class is set. The field is then omitted, as in releases without events.
    pub(crate) fn is_none(events: &EventClasses) -> bool {
        *events == EventClasses::default()
    }

    /// Serializes the classes as letters.
    pub(crate) fn serialize<S: Serializer>(events: &EventClasses, to: S) -> Result<S::Ok, S::Error> {
        events.to_string().serialize(to)
    }

    /// Parses the classes from their letters.
    pub(crate) fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<EventClasses, D::Error> {
        let letters: String = Deserialize::deserialize(from)?;
        EventClasses::parse(&letters).ok_or_else(|| D::Error::custom(format!("no events: {letters:?}")))
    }
}

/// A serde adapter that represents an optional durability class by its name.
pub(crate) mod durability_as_word {
    use super::{durability_of_word, durability_word};
    use kvorum_engine::Durability;
    use serde::de::{Deserialize, Deserializer, Error};
    use serde::{Serialize, Serializer};

    /// Serializes the name of the class, or none.
    pub(crate) fn serialize<S: Serializer>(class: &Option<Durability>, to: S) -> Result<S::Ok, S::Error> {
        class.map(durability_word).serialize(to)
    }

    /// Parses a class from its name.
    pub(crate) fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<Option<Durability>, D::Error> {
        let word: Option<String> = Deserialize::deserialize(from)?;
        let class = |word: String| {
            durability_of_word(&word)
                .ok_or_else(|| D::Error::custom(format!("no durability class: {word:?}")))
        };
        word.map(class).transpose()
    }
}
