//! The settings of a namespace, and the combinations of them that are valid.

mod text;

pub use text::{MAX_SIZE_MIN_BYTES, size_text};

use crate::error::{Error, Result};
use crate::eviction::Eviction;
use crate::indexes::{FlushedIndexes, Indexes};
use crate::link::Link;
use crate::namespace::{Mode, SHARDS_DEFAULT, SHARDS_MAX};
use crate::replication_change::ReplicationChange;
use crate::version::Feature;
use crate::words::{ReadMode, durability_as_word, events_as_letters};
use crate::zone::Zone;
use kvorum_engine::Durability;
use kvorum_model::EventClasses;
use serde::{Deserialize, Serialize};

/// The maximum number of namespaces on a node.
pub const NAMESPACES_MAX: usize = 1024;

/// The maximum number of shards across all namespaces. Each shard is a tree, and some need a second tree
/// while they are moved.
pub const TOTAL_SHARDS_MAX: u32 = 24_576;

/// The maximum replication factor.
pub const REPLICATION_MAX: u8 = 7;

/// The replication factor of a namespace that sets none, if the cluster has that many nodes.
pub const REPLICATION_DEFAULT: u8 = 3;

/// The default tombstone grace period of an available namespace: ten days.
const GRACE_DEFAULT_MS: u64 = 10 * DAY_MS;

/// The maximum of the `history` and `grace` settings: ten years.
const TIME_MAX_MS: u64 = 3650 * DAY_MS;

const DAY_MS: u64 = 24 * 3600 * 1000;

/// How an available namespace treats a write that lost against a concurrent one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Conflicts {
    /// The newest write wins. The losing writes are only counted.
    #[default]
    Newest,
    /// The newest write wins. The losing values are kept as siblings for the application to resolve.
    Keep,
}

/// The settings of a namespace. The mode and the number of shards are fixed at creation; the others can be
/// changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceSettings {
    /// The replication mode.
    pub mode: Mode,
    /// The number of shards that the hash slots are divided into.
    pub shards: u16,
    /// The replication factor. `None` means three, or the number of nodes if there are fewer.
    pub replication: Option<u8>,
    /// Available namespaces only: the change of `replication` whose entries are still being copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_change: Option<ReplicationChange>,
    /// The minimum durability of an acknowledged write. `None` means the node's setting.
    #[serde(with = "durability_as_word")]
    pub durability: Option<Durability>,
    /// Strong namespaces only: how long earlier states and changes stay readable, in milliseconds.
    pub history_ms: u64,
    /// Available namespaces only: how long a tombstone is retained, in milliseconds.
    pub grace_ms: u64,
    /// Strong namespaces only: the read mode of connections that have not chosen one.
    pub read: ReadMode,
    /// Available namespaces only: how a write that lost against a concurrent one is treated.
    pub conflicts: Conflicts,
    /// Strong namespaces only: the keyspace events to publish. Numbered databases also publish the events
    /// enabled for database 0.
    #[serde(default, with = "events_as_letters", skip_serializing_if = "events_as_letters::is_none")]
    pub events: EventClasses,
    /// The maximum disk size of one copy of the data, in bytes. `None` means that only the disk limits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_max: Option<u64>,
    /// Strong namespaces only: the number of replica groups, each of which replicates some of the shards in
    /// one log. `None` leaves the number to the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<u16>,
    /// Strong namespaces only: whether the commands of a pipeline may take effect out of order if they are in
    /// different replica groups.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unordered_pipelines: bool,
    /// Strong namespaces only: the time, in Unix milliseconds, since which no key or hash field expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry_held_since: Option<u64>,
    /// Strong namespaces only: which keys are deleted to stay below `bytes_max`.
    #[serde(default, skip_serializing_if = "Eviction::is_off")]
    pub eviction: Eviction,
    /// Strong namespaces only: the zone in which the leaders run while it has a healthy node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_zone: Option<Zone>,
    /// Strong namespaces only: the size in bytes beyond which the history is shortened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_bytes_max: Option<u64>,
    /// Strong namespaces only: the role towards standbys, which only the `STANDBY` commands change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<Box<Link>>,
    /// Strong namespaces only: the search indexes, which only the `FT` commands change.
    #[serde(default, skip_serializing_if = "Indexes::is_empty")]
    pub indexes: Indexes,
    /// The indexes that a flush has dropped while the namespace had a history.
    #[serde(default, skip_serializing_if = "FlushedIndexes::is_empty")]
    pub flushed_indexes: FlushedIndexes,
}

/// A change of one setting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the variants mirror the fields of NamespaceSettings")]
pub enum NamespaceChange {
    Mode(Mode),
    Shards(u16),
    Replication(Option<u8>),
    Durability(#[serde(with = "durability_as_word")] Option<Durability>),
    HistoryMs(u64),
    GraceMs(u64),
    Read(ReadMode),
    Conflicts(Conflicts),
    Events(#[serde(with = "events_as_letters")] EventClasses),
    BytesMax(Option<u64>),
    Groups(Option<u16>),
    UnorderedPipelines(bool),
    /// The node that receives the change fills in the time.
    ExpiryHeldSince(Option<u64>),
    Eviction(Eviction),
    LeaderZone(Option<Zone>),
    HistoryBytesMax(Option<u64>),
    /// Has no effect unless its revision is higher than the current one.
    Link(Box<Link>),
    Indexes(Indexes),
    FlushedIndexes(FlushedIndexes),
}

impl NamespaceSettings {
    /// Returns the default settings for `mode`.
    pub fn new(mode: Mode) -> NamespaceSettings {
        NamespaceSettings {
            mode,
            shards: SHARDS_DEFAULT,
            replication: None,
            replication_change: None,
            durability: None,
            history_ms: 0,
            grace_ms: GRACE_DEFAULT_MS,
            read: ReadMode::Leader,
            conflicts: Conflicts::Newest,
            events: EventClasses::default(),
            bytes_max: None,
            groups: None,
            unordered_pipelines: false,
            expiry_held_since: None,
            eviction: Eviction::Off,
            leader_zone: None,
            history_bytes_max: None,
            link: None,
            indexes: Indexes::default(),
            flushed_indexes: FlushedIndexes::default(),
        }
    }

    /// Returns the settings of the empty database that replaces a dropped one, and has this link.
    pub fn after_drop(self, link: Option<Box<Link>>) -> NamespaceSettings {
        NamespaceSettings {
            link,
            indexes: Indexes::default(),
            flushed_indexes: FlushedIndexes::default(),
            ..self
        }
    }

    /// Returns the default settings with `changes` applied. The mode is strong unless a change sets it.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the settings are incompatible.
    pub fn from_changes(changes: &[NamespaceChange]) -> Result<NamespaceSettings> {
        let mode = changes.iter().rev().find_map(|change| match change {
            NamespaceChange::Mode(mode) => Some(*mode),
            _ => None,
        });

        let mut settings = NamespaceSettings::new(mode.unwrap_or(Mode::Strong));
        for change in changes {
            // `apply_change` ignores the number of shards, which can be set only at creation.
            if let NamespaceChange::Shards(shards) = change {
                settings.shards = *shards;
            }
            settings.apply_change(change.clone());
        }

        settings.check()?;
        Ok(settings)
    }

    /// Returns a copy of these settings with `changes` applied.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the mode or the number of shards would change, or if the settings are
    /// incompatible.
    pub fn with(&self, changes: &[NamespaceChange]) -> Result<NamespaceSettings> {
        let mut settings = self.clone();
        for change in changes {
            let fixed_setting = match change {
                NamespaceChange::Mode(mode) if *mode != self.mode => Some("mode"),
                NamespaceChange::Shards(shards) if *shards != self.shards => Some("shards"),
                _ => None,
            };
            if let Some(fixed) = fixed_setting {
                return Err(Error::Invalid(format!("{fixed} cannot be changed after creation")));
            }
            settings.apply_change(change.clone());
        }

        settings.check()?;
        Ok(settings)
    }

    /// Applies a change without validating it. The mode and the number of shards are left as they are.
    fn apply_change(&mut self, change: NamespaceChange) {
        match change {
            NamespaceChange::Mode(_) | NamespaceChange::Shards(_) => {}
            NamespaceChange::Replication(copies) => self.replication = copies,
            NamespaceChange::Durability(durability) => self.durability = durability,
            NamespaceChange::HistoryMs(ms) => self.history_ms = ms,
            NamespaceChange::GraceMs(ms) => self.grace_ms = ms,
            NamespaceChange::Read(read) => self.read = read,
            NamespaceChange::Conflicts(conflicts) => self.conflicts = conflicts,
            NamespaceChange::Events(events) => self.events = events,
            NamespaceChange::BytesMax(bytes) => self.bytes_max = bytes,
            NamespaceChange::Groups(groups) => self.groups = groups,
            NamespaceChange::UnorderedPipelines(unordered) => self.unordered_pipelines = unordered,
            NamespaceChange::LeaderZone(zone) => self.leader_zone = zone,
            NamespaceChange::HistoryBytesMax(bytes) => self.history_bytes_max = bytes,
            // Of two concurrent changes of the link, which have the same revision, only the first takes effect.
            NamespaceChange::Link(link) if link.revision > self.link().revision => self.link = Some(link),
            NamespaceChange::Link(_) => {}
            NamespaceChange::Indexes(indexes) => self.indexes = indexes,
            NamespaceChange::FlushedIndexes(flushed) => self.flushed_indexes = flushed,
            NamespaceChange::Eviction(policy) => self.eviction = policy,
            NamespaceChange::ExpiryHeldSince(since) => {
                // Holding expiry again keeps the time at which the hold began.
                self.expiry_held_since = since.map(|since| self.expiry_held_since.unwrap_or(since));
            }
        }
    }

    /// Fails if a value is out of range or a setting does not apply to the mode.
    pub fn check(&self) -> Result<()> {
        let invalid = |text: String| Err(Error::Invalid(text));
        if self.shards == 0 || self.shards > SHARDS_MAX {
            return invalid(format!("shards must be 1 to {SHARDS_MAX}"));
        }
        if self.replication.is_some_and(|copies| copies == 0 || copies > REPLICATION_MAX) {
            return invalid(format!("replication must be 1 to {REPLICATION_MAX}, or default"));
        }
        if self.groups.is_some_and(|groups| groups == 0 || groups > self.shards) {
            return invalid(format!("groups must be 1 to {}, the number of shards, or auto", self.shards));
        }
        if self.history_ms > TIME_MAX_MS || self.grace_ms > TIME_MAX_MS {
            return invalid("history and grace must be at most ten years".to_owned());
        }

        let defaults = NamespaceSettings::new(self.mode);
        match self.mode {
            Mode::Strong if self.grace_ms != defaults.grace_ms => invalid(only("grace", "available")),
            Mode::Strong if self.conflicts != defaults.conflicts => invalid(only("conflicts", "available")),
            Mode::Available if self.history_ms != defaults.history_ms => invalid(only("history", "strong")),
            Mode::Available if self.read != defaults.read => invalid(only("read", "strong")),
            Mode::Available if self.events != defaults.events => invalid(only("events", "strong")),
            Mode::Available if self.groups != defaults.groups => invalid(only("groups", "strong")),
            Mode::Available if self.leader_zone.is_some() => invalid(only("leader-zone", "strong")),
            Mode::Available if self.history_bytes_max.is_some() => invalid(only("history-size", "strong")),
            Mode::Available if !self.indexes.is_empty() => Err(Error::NeedsStrong),
            Mode::Available if self.link.is_some() => {
                invalid("only strong namespaces can have or be a standby".to_owned())
            }
            Mode::Strong if self.eviction == Eviction::AllKeysLru && self.link().is_active() => {
                invalid("a namespace with allkeys-lru can neither have nor be a standby".to_owned())
            }
            Mode::Strong if self.history_ms == 0 && !self.link().standbys.is_empty() => {
                invalid("a namespace with a standby needs a history".to_owned())
            }
            Mode::Available if self.unordered_pipelines => invalid(only("pipelines", "strong")),
            Mode::Available if self.expiry_held_since.is_some() => invalid(only("expiry", "strong")),
            Mode::Available if !self.eviction.is_off() => invalid(only("eviction", "strong")),
            Mode::Strong if self.eviction == Eviction::AllKeysLru && self.history_ms > 0 => invalid(
                "allkeys-lru cannot be combined with history, which would keep the evicted keys on disk"
                    .to_owned(),
            ),
            _ => Ok(()),
        }
    }

    /// Returns the feature that the cluster version must include before these settings may be stored. If they need
    /// several, it is one with the highest version. Returns `None` if the previous release can store them too.
    pub fn feature(&self) -> Option<Feature> {
        // Features are ordered by their version, and `None` is below all.
        (!self.flushed_indexes.is_empty())
            .then_some(Feature::FlushedIndexes)
            .max(self.is_copied_cache().then_some(Feature::WholeStandbys))
            .max(self.replication_change.map(|_| Feature::StagedReplication))
    }
}

impl NamespaceChange {
    /// Returns the feature that the cluster version must include before this change may be stored.
    pub fn feature(&self) -> Option<Feature> {
        // No wildcard, so that each new setting needs a decision on whether earlier releases can read it.
        match self {
            NamespaceChange::FlushedIndexes(_) => Some(Feature::FlushedIndexes),
            NamespaceChange::Mode(_)
            | NamespaceChange::Shards(_)
            | NamespaceChange::Replication(_)
            | NamespaceChange::Durability(_)
            | NamespaceChange::HistoryMs(_)
            | NamespaceChange::GraceMs(_)
            | NamespaceChange::Read(_)
            | NamespaceChange::Conflicts(_)
            | NamespaceChange::Events(_)
            | NamespaceChange::BytesMax(_)
            | NamespaceChange::Groups(_)
            | NamespaceChange::UnorderedPipelines(_)
            | NamespaceChange::ExpiryHeldSince(_)
            | NamespaceChange::LeaderZone(_)
            | NamespaceChange::HistoryBytesMax(_)
            | NamespaceChange::Link(_)
            | NamespaceChange::Indexes(_)
            | NamespaceChange::Eviction(_) => None,
        }
    }
}

fn only(setting: &str, mode: &str) -> String {
    format!("only {mode} namespaces have the setting {setting}")
}

/// Checks that `name` is a valid namespace name.
pub fn check_name(name: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    let is_valid = (1..=64).contains(&name.len())
        && name.bytes().all(is_allowed)
        && name.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
        && !name.bytes().all(|byte| byte.is_ascii_digit());
    if is_valid {
        return Ok(());
    }

    Err(Error::Invalid(format!(
        "{name:?} is not a valid namespace name: use 1 to 64 letters, digits, `.`, `-`, `_`, beginning with a letter, digit or `_`, and not a number"
    )))
}

#[cfg(test)]
mod tests {
    use super::text::duration_text;
    use super::*;

    fn changes(text: &str) -> Result<Vec<NamespaceChange>> {
        text.split_whitespace()
            .map(|pair| pair.split_once('=').unwrap())
            .map(|(word, value)| NamespaceChange::parse(word, value))
            .collect()
    }

    fn made(text: &str) -> Result<NamespaceSettings> {
        NamespaceSettings::from_changes(&changes(text)?)
    }

    #[test]
    fn settings_round_trip_through_text() {
        for text in [
            "mode=strong",
            "mode=available grace=90s conflicts=keep replication=3",
            "SHARDS=1 durability=Written history=36h read=follower",
            "shards=1024 replication=7 history=250ms",
            "events=KEA",
            "pipelines=unordered",
            "mode=available max-size=50GiB",
            "max-size=1048577",
            "max-size=1GiB eviction=Volatile-LRU",
            "leader-zone=eu-West:1",
        ] {
            let settings = made(text).unwrap();
            let pairs = settings.pairs();
            let again: Vec<_> =
                pairs.iter().map(|(word, value)| NamespaceChange::parse(word, value).unwrap()).collect();
            assert_eq!(NamespaceSettings::from_changes(&again).unwrap(), settings, "{text}");
            assert_eq!(settings.with(&again).unwrap(), settings, "{text}");
        }
        assert_eq!(duration_text(10 * DAY_MS), "10d");
        assert_eq!(duration_text(90_000), "90s");
        assert_eq!(made("max-size=2048mib").unwrap().pairs().pop(), Some(("max-size", "2GiB".to_owned())));
        assert_eq!(made("max-size=5GiB max-size=off").unwrap(), made("").unwrap());
    }

    #[test]
    fn invalid_settings_are_rejected() {
        for (text, error) in [
            ("shards=0", "shards must be 1 to 1024"),
            ("shards=1025", "shards must be 1 to 1024"),
            ("shards=many", "shards must be a number, not \"many\""),
            ("replication=0", "replication must be 1 to 7, or default"),
            ("history=5", "history must be a duration such as 0, 90s, 15m, 36h or 10d, not \"5\""),
            (
                "history=99999999999999999d",
                "history must be a duration such as 0, 90s, 15m, 36h or 10d, not \"99999999999999999d\"",
            ),
            ("grace=1d", "only available namespaces have the setting grace"),
            ("mode=available events=KEA", "only strong namespaces have the setting events"),
            ("mode=available read=stale", "only strong namespaces have the setting read"),
            (
                "max-size=5",
                "max-size must be a size such as 500MiB or 50GiB, at least 1MiB, or off, not \"5\"",
            ),
            (
                "max-size=50GB",
                "max-size must be a size such as 500MiB or 50GiB, at least 1MiB, or off, not \"50GB\"",
            ),
            ("pipelines=fast", "pipelines must be ordered or unordered, not \"fast\""),
            ("mode=available pipelines=unordered", "only strong namespaces have the setting pipelines"),
            (
                "eviction=allkeys-mru",
                "eviction must be noeviction, allkeys-lru or volatile-lru, not \"allkeys-mru\"",
            ),
            ("mode=available eviction=allkeys-lru", "only strong namespaces have the setting eviction"),
            (
                "history=1h eviction=allkeys-lru",
                "allkeys-lru cannot be combined with history, which would keep the evicted keys on disk",
            ),
            ("mode=weak", "mode must be strong or available, not \"weak\""),
        ] {
            assert_eq!(made(text).unwrap_err().to_string(), error, "{text}");
        }
        assert!(made("colour=red").unwrap_err().to_string().contains("has no setting \"colour\""));
        let strong = made("mode=strong").unwrap();
        let error = strong.with(&changes("shards=4").unwrap()).unwrap_err();
        assert_eq!(error.to_string(), "shards cannot be changed after creation");
        assert!(strong.with(&changes("mode=available").unwrap()).is_err());
    }

    #[test]
    fn namespace_names_are_validated() {
        for name in ["a", "users", "_x", "2024-logs", "a.b-c_d", &"x".repeat(64)] {
            check_name(name).unwrap();
        }
        for name in ["", "16", "0", "-a", ".a", "a b", "a/b", "ä", &"x".repeat(65)] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
    }
}
