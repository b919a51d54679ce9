//! The text form of namespace settings. RESP, HTTP, the command line and the store's namespace table all use the same
//! names and values.

use super::{Conflicts, DAY_MS, NamespaceChange, NamespaceSettings};
use crate::error::{Error, Result};
use crate::eviction::Eviction;
use crate::namespace::Mode;
use crate::words::{ReadMode, durability_name, parse_durability};
use crate::zone;
use kvorum_model::{EventClasses, duration_ms};

impl NamespaceSettings {
    /// Returns the settings that apply to the mode, as pairs of name and value in the form that users see. Optional
    /// settings are listed only if they are set. The link and the indexes are never listed.
    pub fn pairs(&self) -> Vec<(&'static str, String)> {
        let copies = self.replication.map_or_else(|| "default".to_owned(), |copies| copies.to_string());
        let durability = self.durability.map_or("default", durability_name);
        let mut pairs = vec![
            ("mode", mode_name(self.mode).to_owned()),
            ("shards", self.shards.to_string()),
            ("replication", copies),
            ("durability", durability.to_owned()),
        ];

        match self.mode {
            Mode::Strong => {
                pairs.push(("history", duration_text(self.history_ms)));
                pairs.push(("read", self.read.word().to_owned()));
                if self.events != EventClasses::default() {
                    pairs.push(("events", self.events.to_string()));
                }
            }
            Mode::Available => {
                pairs.push(("grace", duration_text(self.grace_ms)));
                let conflicts = if self.conflicts == Conflicts::Keep { "keep" } else { "newest" };
                pairs.push(("conflicts", conflicts.to_owned()));
            }
        }

        pairs.extend(self.history_bytes_max.map(|bytes| ("history-size", size_text(bytes))));
        pairs.extend(self.bytes_max.map(|bytes| ("max-size", size_text(bytes))));
        pairs.extend((!self.eviction.is_off()).then(|| ("eviction", self.eviction.name().to_owned())));
        pairs.extend(self.groups.map(|groups| ("groups", groups.to_string())));
        pairs.extend(self.unordered_pipelines.then(|| ("pipelines", "unordered".to_owned())));
        pairs.extend(self.leader_zone.clone().map(|zone| ("leader-zone", zone.into())));
        let hold = if self.is_imported { "import" } else { "held" };
        pairs.extend(self.expiry_held_since.map(|_| ("expiry", hold.to_owned())));
        pairs
    }
}

impl NamespaceChange {
    /// Parses the name and value of a setting.
    ///
    /// # Errors
    /// [`Error::Invalid`], with a message that lists the valid names or values.
    pub fn parse(word: &str, value: &str) -> Result<NamespaceChange> {
        let value = value.trim();
        let is_default = value.eq_ignore_ascii_case("default");

        // Each arm gives the change, or `None` for an invalid value, and a description of the valid values.
        let parsed = match word.to_ascii_lowercase().as_str() {
            "mode" => (parse_mode(value).map(NamespaceChange::Mode), "strong or available"),
            "shards" => (value.parse().ok().map(NamespaceChange::Shards), "a number"),
            "groups" if is_default || value.eq_ignore_ascii_case("auto") => {
                (Some(NamespaceChange::Groups(None)), "")
            }
            "groups" => {
                (value.parse().ok().map(|groups| NamespaceChange::Groups(Some(groups))), "a number, or auto")
            }
            "pipelines" => {
                (parse_unordered(value).map(NamespaceChange::UnorderedPipelines), "ordered or unordered")
            }
            "leader-zone" if is_default || value.eq_ignore_ascii_case("any") => {
                (Some(NamespaceChange::LeaderZone(None)), "")
            }
            "leader-zone" => (parse_zone(value), zone::NAME_RULE),
            "expiry" => (parse_expiry(value), "active, held or import"),
            "eviction" if is_default => (Some(NamespaceChange::Eviction(Eviction::Off)), ""),
            "eviction" => (Eviction::from_name(value).map(NamespaceChange::Eviction), Eviction::NAMES),
            "replication" if is_default => (Some(NamespaceChange::Replication(None)), ""),
            "replication" => {
                let copies = value.parse().ok().map(|copies| NamespaceChange::Replication(Some(copies)));
                (copies, "a number of replicas, or default")
            }
            "durability" if is_default => (Some(NamespaceChange::Durability(None)), ""),
            "durability" => {
                let class = parse_durability(value);
                let change = class.map(|class| NamespaceChange::Durability(Some(class)));
                (change, "synced, written, buffered or default")
            }
            "history" if is_default || value.eq_ignore_ascii_case("off") => {
                (Some(NamespaceChange::HistoryMs(0)), "")
            }
            "history" => (
                duration_ms(value).map(NamespaceChange::HistoryMs),
                "a duration such as 0, 90s, 15m, 36h or 10d",
            ),
            "grace" => {
                (duration_ms(value).map(NamespaceChange::GraceMs), "a duration such as 90s, 15m, 36h or 10d")
            }
            "read" => (ReadMode::from_name(value).map(NamespaceChange::Read), "leader, follower or stale"),
            "conflicts" => (parse_conflicts(value).map(NamespaceChange::Conflicts), "newest or keep"),
            "events" if value.eq_ignore_ascii_case("off") => {
                (Some(NamespaceChange::Events(EventClasses::default())), "")
            }
            "events" => (
                EventClasses::parse(value).map(NamespaceChange::Events),
                "letters of Redis' notify-keyspace-events, or off",
            ),
            "max-size" => (size_limit(value).map(NamespaceChange::BytesMax), SIZE_LIMITS),
            "history-size" => (size_limit(value).map(NamespaceChange::HistoryBytesMax), SIZE_LIMITS),
            _ => {
                return Err(Error::Invalid(format!(
                    "a namespace has no setting {word:?}: the settings are mode, shards, groups, pipelines, replication, durability, history, grace, read, conflicts, events, expiry, max-size, eviction, leader-zone, history-size"
                )));
            }
        };

        let (change, wanted) = parsed;
        change.ok_or_else(|| Error::Invalid(format!("{word} must be {wanted}, not {value:?}")))
    }
}

/// Returns the name of a namespace's replication mode: `strong` or `available`.
fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Strong => "strong",
        Mode::Available => "available",
    }
}

fn parse_mode(word: &str) -> Option<Mode> {
    [Mode::Strong, Mode::Available].into_iter().find(|mode| word.eq_ignore_ascii_case(mode_name(*mode)))
}

fn parse_unordered(word: &str) -> Option<bool> {
    match word.to_ascii_lowercase().as_str() {
        "ordered" | "default" => Some(false),
        "unordered" => Some(true),
        _ => None,
    }
}

fn parse_zone(word: &str) -> Option<NamespaceChange> {
    zone::is_name(word).then(|| NamespaceChange::LeaderZone(Some(word.to_owned().into())))
}

fn parse_expiry(word: &str) -> Option<NamespaceChange> {
    match word.to_ascii_lowercase().as_str() {
        "active" | "default" => Some(NamespaceChange::ExpiryHeldSince(None)),
        // The node that receives the change replaces the 0 with its current time.
        "held" => Some(NamespaceChange::ExpiryHeldSince(Some(0))),
        "import" => Some(NamespaceChange::ExpiryHeldForImport(0)),
        _ => None,
    }
}

fn parse_conflicts(word: &str) -> Option<Conflicts> {
    match word.to_ascii_lowercase().as_str() {
        "newest" => Some(Conflicts::Newest),
        "keep" => Some(Conflicts::Keep),
        _ => None,
    }
}

/// Units of time, largest first, in milliseconds.
const UNITS: [(&str, u64); 5] = [("d", DAY_MS), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

/// Formats a duration in the largest unit that divides it evenly.
pub(super) fn duration_text(ms: u64) -> String {
    let unit = UNITS.into_iter().find(|(_, unit)| ms > 0 && ms.is_multiple_of(*unit));
    unit.map_or_else(|| "0".to_owned(), |(name, unit)| format!("{}{name}", ms / unit))
}

/// Units of size, largest first.
const SIZES: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

/// The smallest allowed `max-size`. Each shard uses some memory even when it is empty.
pub const MAX_SIZE_MIN_BYTES: u64 = 1 << 20;

/// Formats a size in the largest unit that divides it evenly.
pub fn size_text(bytes: u64) -> String {
    let unit = SIZES.into_iter().find(|(_, unit)| bytes > 0 && bytes.is_multiple_of(*unit));
    unit.map_or_else(|| bytes.to_string(), |(name, unit)| format!("{}{name}", bytes / unit))
}

const SIZE_LIMITS: &str = "a size such as 500MiB or 50GiB, at least 1MiB, or off";

/// Parses a size limit into bytes. Returns `Some(None)` for `off`, and `None` if the text is invalid.
fn size_limit(text: &str) -> Option<Option<u64>> {
    if text.eq_ignore_ascii_case("off") { Some(None) } else { size_bytes(text).map(Some) }
}

/// Parses a size into bytes. A number without a unit is in bytes.
///
/// Returns `None` if it is malformed, overflows, or is below `MAX_SIZE_MIN_BYTES`.
fn size_bytes(text: &str) -> Option<u64> {
    let digits = text.find(|byte: char| !byte.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at_checked(digits)?;

    let is_unit = |(name, _): &(&str, u64)| unit.trim_start().eq_ignore_ascii_case(name);
    let unit = if unit.is_empty() { 1 } else { SIZES.into_iter().find(is_unit)?.1 };
    number.parse::<u64>().ok()?.checked_mul(unit).filter(|bytes| *bytes >= MAX_SIZE_MIN_BYTES)
}
