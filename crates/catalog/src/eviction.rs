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

    /// Returns the policy with this name, ignoring case.
    pub fn from_name(name: &str) -> Option<Eviction> {
        let all = [Eviction::Off, Eviction::AllKeysLru, Eviction::VolatileLru];
        all.into_iter().find(|policy| name.eq_ignore_ascii_case(policy.name()))
    }

    /// Returns whether the policy evicts nothing.
    pub fn is_off(&self) -> bool {
        *self == Eviction::Off
    }
}
