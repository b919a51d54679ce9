//! The names of zones.

use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Describes the names that nodes and zones may have.
pub const NAME_RULE: &str = "a name of 1 to 64 letters, digits, `.`, `-`, `_`, `:`";

/// Returns whether `text` follows [`NAME_RULE`].
pub fn is_name(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_' | b':');
    (1..=64).contains(&text.len()) && text.bytes().all(is_plain)
}

/// A zone in the settings of a namespace. It is cheap to clone, because commands copy those settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Zone(Arc<str>);

impl Zone {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<String> for Zone {
    fn from(name: String) -> Zone {
        Zone(name.into())
    }
}

impl From<Zone> for String {
    fn from(zone: Zone) -> String {
        zone.as_str().to_owned()
    }
}
