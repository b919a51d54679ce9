//! What the settings of a namespace mean for its standbys.

use crate::eviction::Eviction;
use crate::link::Link;
use crate::namespace::Mode;
use crate::settings::{NamespaceChange, NamespaceSettings};
use crate::version::Feature;
use std::sync::LazyLock;

impl NamespaceSettings {
    /// Returns the namespace's link, which is that of a primary without standbys unless it has been set.
    pub fn link(&self) -> &Link {
        static NONE: LazyLock<Link> = LazyLock::new(Link::default);
        self.link.as_deref().unwrap_or(&NONE)
    }

    /// Returns whether the link of a cluster replicates the keys of this namespace. With eviction, that begins when the
    /// namespace gets a history, so all nodes and releases decide alike.
    pub fn is_replicated_with_cluster(&self) -> bool {
        self.is_strong_primary() && (self.eviction.is_off() || self.history_ms > 0)
    }

    /// Returns whether the link of a cluster needs a history of this namespace. `volatile-lru` promises to keep the keys
    /// without a time to live, so only a namespace that may lose any key is left out.
    pub fn needs_history_for_cluster(&self, cluster_version: u16) -> bool {
        let keeps_keys = match self.eviction {
            Eviction::Off => true,
            Eviction::VolatileLru => Feature::WholeStandbys.is_in(cluster_version),
            Eviction::AllKeysLru => false,
        };
        keeps_keys && self.is_strong_primary()
    }

    /// Returns whether this is a strong namespace for clients, and not a standby within the cluster or a copy for one.
    fn is_strong_primary(&self) -> bool {
        let link = self.link();
        self.mode == Mode::Strong && !link.covers_cluster && link.role.is_primary_or_switching()
    }

    /// Returns whether the namespace combines eviction with a history or a link.
    pub(crate) fn is_copied_cache(&self) -> bool {
        !self.eviction.is_off() && (self.history_ms > 0 || self.link().is_active())
    }

    /// Returns the changes that give a namespace of a standby cluster these settings. Those that depend on the nodes of a
    /// cluster are left out.
    pub fn changes_for_standby(&self) -> Vec<NamespaceChange> {
        // No wildcard, so that each new setting needs a decision on whether it is copied.
        let NamespaceSettings {
            mode: _,
            shards: _,
            replication: _,
            replication_change: _,
            groups: _,
            leader_zone: _,
            link: _,
            is_imported: _,
            durability,
            history_ms,
            grace_ms,
            read,
            conflicts,
            events,
            bytes_max,
            unordered_pipelines,
            expiry_held_since,
            eviction,
            history_bytes_max,
            ref indexes,
            ref flushed_indexes,
        } = *self;

        let mut changes = vec![
            NamespaceChange::Durability(durability),
            NamespaceChange::HistoryMs(history_ms),
            NamespaceChange::GraceMs(grace_ms),
            NamespaceChange::Read(read),
            NamespaceChange::Conflicts(conflicts),
            NamespaceChange::Events(events),
            NamespaceChange::BytesMax(bytes_max),
            NamespaceChange::UnorderedPipelines(unordered_pipelines),
            NamespaceChange::ExpiryHeldSince(expiry_held_since),
            NamespaceChange::Eviction(eviction),
            NamespaceChange::HistoryBytesMax(history_bytes_max),
            NamespaceChange::Indexes(indexes.clone()),
        ];
        // This change needs a later cluster version than the link does.
        if !flushed_indexes.is_empty() {
            changes.push(NamespaceChange::FlushedIndexes(flushed_indexes.clone()));
        }
        changes
    }
}

impl NamespaceChange {
    /// Returns whether a standby cluster takes this setting from its source.
    pub fn is_copied_to_standby(&self) -> bool {
        let copied = NamespaceSettings::new(Mode::Strong).changes_for_standby();
        copied.iter().any(|change| std::mem::discriminant(change) == std::mem::discriminant(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::KeyKind;
    use kvorum_model::Content;

    /// The matches have no wildcards, so new state must be assigned to a kind that the tools copy.
    #[test]
    fn all_stored_state_is_in_the_list_of_contents() {
        let of_entry = |kind| match kind {
            KeyKind::User
            | KeyKind::Element
            | KeyKind::Owner
            | KeyKind::Purge
            | KeyKind::Sibling
            | KeyKind::Transaction => Content::Keys,
            KeyKind::Request => Content::RequestIds,
            KeyKind::History => Content::History,
        };
        let of_setting = |change| match change {
            NamespaceChange::Indexes(_) => Content::Indexes,
            NamespaceChange::FlushedIndexes(_) => Content::History,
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
            | NamespaceChange::ExpiryHeldForImport(_)
            | NamespaceChange::Eviction(_)
            | NamespaceChange::LeaderZone(_)
            | NamespaceChange::HistoryBytesMax(_)
            | NamespaceChange::Link(_) => Content::Settings,
        };

        let mut stored = Vec::from([KeyKind::User, KeyKind::Request, KeyKind::History].map(of_entry));
        stored.extend(NamespaceSettings::new(Mode::Strong).changes_for_standby().into_iter().map(of_setting));
        for content in Content::ALL {
            assert!(stored.contains(content), "nothing stores {content:?}");
        }
    }

    #[test]
    fn volatile_lru_has_a_history_only_from_version_7() {
        let plain =
            NamespaceSettings { eviction: Eviction::VolatileLru, ..NamespaceSettings::new(Mode::Strong) };
        assert_eq!([6, 7].map(|version| plain.needs_history_for_cluster(version)), [false, true]);
        assert!(!plain.is_replicated_with_cluster());

        let with_history = plain.with(&[NamespaceChange::HistoryMs(1000)]).unwrap();
        assert!(with_history.is_replicated_with_cluster());
        assert_eq!(with_history.feature(), Some(Feature::WholeStandbys));
    }
}
