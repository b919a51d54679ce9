//! What the settings of a namespace mean for its standbys.

use crate::link::Link;
use crate::namespace::Mode;
use crate::settings::{NamespaceChange, NamespaceSettings};
use std::sync::LazyLock;

impl NamespaceSettings {
    /// Returns the namespace's link, which is that of a primary without standbys unless it has been set.
    pub fn link(&self) -> &Link {
        static NONE: LazyLock<Link> = LazyLock::new(Link::default);
        self.link.as_deref().unwrap_or(&NONE)
    }

    /// Returns whether the link of a cluster replicates the keys of this namespace.
    pub fn is_replicated_with_cluster(&self) -> bool {
        let link = self.link();
        self.mode == Mode::Strong
            && self.eviction.is_off()
            && !link.covers_cluster
            && link.role.is_primary_or_switching()
    }

    /// Returns the changes that give a namespace of a standby cluster these settings. Those that depend on the nodes of a
    /// cluster are left out.
    pub fn changes_for_standby(&self) -> Vec<NamespaceChange> {
        // No wildcard, so that each new setting needs a decision on whether it is copied.
        let NamespaceSettings {
            mode: _,
            shards: _,
            replication: _,
            groups: _,
            leader_zone: _,
            link: _,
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
        } = *self;

        vec![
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
        ]
    }
}

impl NamespaceChange {
    /// Returns whether a standby cluster takes this setting from its source.
    pub fn is_copied_to_standby(&self) -> bool {
        let copied = NamespaceSettings::new(Mode::Strong).changes_for_standby();
        copied.iter().any(|change| std::mem::discriminant(change) == std::mem::discriminant(self))
    }
}
