//! The eviction policies of a namespace. They have the names of Redis' `maxmemory-policy`.

use serde::{Deserialize, Serialize};

/// Which keys a namespace deletes to stay below its `max-size`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Eviction {
    /// No key is evicted. A full namespace refuses writes.
    #[default]
    Off,
    /// Keys that have not been used recently are evicted.
    AllKeysLru,
    /// Keys that have a time to live and have not been used recently are evicted.
    VolatileLru,
}

impl Eviction {
    /// The names of all policies, for error messages.
    pub const NAMES: &str = "noeviction, allkeys-lru or volatile-lru";

    /// Returns the name of the policy.
    pub fn name(self) -> &'static str {
        match self {
            Eviction::Off => "noeviction",
            Eviction::AllKeysLru => "allkeys-lru",
            Eviction::VolatileLru => "volatile-lru",
        }
    }

    /// Parses a policy. The other policies of Redis stand for the one that may evict the same keys.
    pub fn from_name(name: &str) -> Option<Eviction> {
        match name.to_ascii_lowercase().as_str() {
            "noeviction" | "off" => Some(Eviction::Off),
            "allkeys-lru" | "allkeys-lfu" | "allkeys-lrm" | "allkeys-random" => Some(Eviction::AllKeysLru),
            "volatile-lru" | "volatile-lfu" | "volatile-lrm" | "volatile-random" | "volatile-ttl" => {
                Some(Eviction::VolatileLru)
            }
            _ => None,
        }
    }

    /// Returns whether the policy evicts nothing.
    pub fn is_off(&self) -> bool {
        *self == Eviction::Off
    }
}
