//! Settings of `CONFIG SET` that a configuration of Redis gives at the start.

use super::configuration::TABLE;
use super::maxmemory::{LIMIT, POLICY, parse_limit, parse_policy};
use crate::settings::ServerSettings;
use kvorum_model::EventClasses;
use kvorum_node::{Eviction, NamespaceChange, Node, STRONG_NAMESPACES};

/// The initial values of settings that `CONFIG SET` can change.
#[derive(Debug, Clone, Default)]
pub struct InitialConfiguration {
    server: ServerSettings,
    maxmemory: Option<u64>,
    eviction: Eviction,
    events: EventClasses,
}

impl InitialConfiguration {
    /// Sets the setting `name` as `CONFIG SET` would, except that some values beyond this server's limits are lowered
    /// instead of refused. Settings of databases are stored for `apply_to_databases`. The error says why the value is
    /// invalid.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        match name {
            LIMIT => self.maxmemory = parse_limit(value)?,
            POLICY => self.eviction = parse_policy(value)?,
            "notify-keyspace-events" => {
                self.events = EventClasses::parse(value).ok_or("argument has an unknown class of events")?;
            }
            _ => {
                let value = &within_limits(name, value);
                let set = TABLE.iter().find(|entry| entry.name == name).and_then(|entry| entry.set);
                let set = set.ok_or("this setting cannot be changed")?;
                set(&mut self.server, value)?;
            }
        }
        Ok(())
    }

    /// Returns `maxmemory` in bytes.
    pub fn maxmemory(&self) -> Option<u64> {
        self.maxmemory
    }

    /// Returns the size of each database if they are caches. Without a policy, `maxmemory` only protects the machine's memory,
    /// which the data does not need. As a size it would refuse writes that Redis accepts, because the store is less compact.
    pub fn cache_bytes(&self) -> Option<u64> {
        if self.eviction == Eviction::Off { None } else { self.maxmemory }
    }

    /// Returns the default settings of a server, with the values that were set.
    pub fn server_settings(&self) -> ServerSettings {
        self.server.clone()
    }

    /// Creates `count` numbered databases, and stores their settings. Defaults are stored too, so that removing
    /// `maxmemory-policy` from the configuration ends the eviction.
    pub async fn apply_to_databases(&self, node: &Node, count: u16) -> kvorum_node::Result<()> {
        let namespaces = node.namespaces();
        namespaces.add_databases(STRONG_NAMESPACES..count).await?;
        // A standby has the settings of its source, where `CONFIG SET` may have changed them.
        if !namespaces.accepts_changes() {
            return Ok(());
        }

        for database in namespaces.databases().into_iter().filter_map(|id| namespaces.by_id(id)) {
            let mut changes =
                vec![NamespaceChange::BytesMax(self.cache_bytes()), NamespaceChange::Eviction(self.eviction)];
            // The other databases share the events of database 0.
            if database.name == "0" {
                changes.push(NamespaceChange::Events(self.events));
            }

            if database.settings.with(&changes)? != database.settings {
                namespaces.set(&database.name, changes).await?;
            }
        }
        Ok(())
    }
}

/// Lowers the values that only tune Redis to what this server offers, because they must not keep it from starting.
fn within_limits(name: &str, value: &str) -> String {
    let at_most =
        |most: usize| value.parse().map_or(value.to_owned(), |count: usize| count.min(most).to_string());
    match name {
        "slowlog-max-len" => at_most(crate::observe::slow_log::ENTRIES_MAX),
        "acllog-max-len" => at_most(crate::acl::ENTRIES_MAX),
        "client-output-buffer-limit" => without_normal_soft_limit(value),
        _ => value.to_owned(),
    }
}

/// Removes the soft limit of the class `normal` from a list of classes, each with its three limits.
fn without_normal_soft_limit(limits: &str) -> String {
    let mut words: Vec<&str> = limits.split_whitespace().collect();
    for [class, _hard, soft_and_seconds @ ..] in words.as_chunks_mut::<4>().0 {
        if class.eq_ignore_ascii_case("normal") {
            soft_and_seconds.fill("0");
        }
    }
    words.join(" ")
}
