//! Changes the roles of namespaces, on behalf of `kvorum-standby`.

use super::namespaces::Namespaces;
use crate::node::Node;
use kvorum_catalog::link::Link;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_catalog::settings::{NamespaceChange, NamespaceSettings};
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::{Error, Result};
use kvorum_control::Change;
use kvorum_execute::namespaces::{Namespace, NamespaceInfo};
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::watch;

fn changed_meanwhile(info: &NamespaceInfo) -> Error {
    Error::TryAgain(format!("the role of namespace {} has changed meanwhile", info.name))
}

/// Makes this node's clients wait with their writes to a namespace, until it is dropped.
pub struct WriteDelay(Node, NamespaceId);

impl Drop for WriteDelay {
    fn drop(&mut self) {
        self.0.inner.namespaces.set_delayed(self.1, false);
    }
}

impl Node {
    /// Delays the writes to a namespace whose role may be stale.
    pub fn delay_writes(&self, namespace: NamespaceId) -> WriteDelay {
        self.inner.namespaces.set_delayed(namespace, true);
        WriteDelay(self.clone(), namespace)
    }

    /// Returns whether [`Node::delays_writes`] may be true for any namespace.
    #[inline]
    pub fn may_delay_writes(&self) -> bool {
        self.inner.namespaces.may_delay_writes()
    }

    /// Returns whether a new write should wait, because its namespace is being switched or has a [`WriteDelay`].
    pub fn delays_writes(&self, namespace: NamespaceId) -> bool {
        let known = || self.inner.namespaces.get(self.current(namespace).id());
        self.may_delay_writes() && known().is_some_and(|known| known.delays_writes())
    }

    /// Like [`Node::delays_writes`], for a command that can write to other namespaces than the selected one.
    pub fn delays_any_writes(&self) -> bool {
        self.may_delay_writes() && self.inner.namespaces.all().any(Namespace::delays_writes)
    }

    /// Returns whether the role of a namespace allows writes.
    pub fn is_writable(&self, namespace: NamespaceId) -> bool {
        self.inner.namespaces.get(namespace.id()).is_none_or(|known| known.access().allows_writes())
    }

    /// Returns whether this node has yet to ask a standby whether it was promoted while the node was down.
    pub fn is_role_unconfirmed(&self, namespace: NamespaceId) -> bool {
        self.inner.namespaces.get(namespace.id()).is_some_and(Namespace::is_role_unconfirmed)
    }

    /// Reports the source's time of the state that a standby has. Only data that has expired by then may be discarded.
    pub fn set_source_time(&self, namespace: NamespaceId, time_ms: u64) {
        if let Some(known) = self.inner.namespaces.get(namespace.id()) {
            known.source_time_ms.store(time_ms, Relaxed);
        }
    }

    /// Reports the time of the oldest state that a standby of a namespace has. The history is kept from then on.
    pub fn set_standby_time(&self, namespace: NamespaceId, time_ms: u64) {
        if let Some(known) = self.inner.namespaces.get(namespace.id()) {
            known.standby_time_ms.store(time_ms, Relaxed);
        }
    }

    /// Returns whether this node runs the tasks of which a cluster needs one: it is alone, or leads the control plane.
    pub fn runs_cluster_tasks(&self) -> bool {
        let Some(status) = self.cluster_summary() else { return true };
        status.nodes.iter().any(|row| row.id == status.me && status.control.as_ref() == Some(&row.name))
    }
}

impl Namespaces {
    /// Returns a receiver that is notified of every change of this node's namespaces.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.node.inner.namespaces.changes.subscribe()
    }

    /// Returns a namespace with every change that any node has acknowledged.
    pub async fn latest(&self, id: NamespaceId) -> Result<NamespaceInfo> {
        self.refresh_for_change().await?;
        self.by_id(self.node.current(id)).ok_or_else(|| kvorum_execute::disk::dropped(&self.node.inner, id))
    }

    /// Replaces the link of `info` with its next revision, unless another change has come first. A namespace without a
    /// history also gets `history_ms`. The link may have been changed even if this fails. A link is the stored relation
    /// between a primary and its standby, with the namespace's role in it.
    pub async fn set_link(&self, info: &NamespaceInfo, link: Link, history_ms: u64) -> Result<()> {
        let latest = self.latest(info.id).await?;
        if (latest.id, latest.settings.link()) != (info.id, info.settings.link()) {
            return Err(changed_meanwhile(info));
        }

        let history = (latest.settings.history_ms == 0 && history_ms > 0)
            .then_some(NamespaceChange::HistoryMs(history_ms));
        let changes = history.into_iter().chain([NamespaceChange::Link(link.clone().into())]).collect();
        let stored = self.set_unless_replaced(&info.name, Some(info.id.id()), changes).await?.settings;

        // A higher revision means that the new role has already taken its next step.
        let has_lost = stored.link().revision == link.revision && *stored.link() != link;
        if has_lost { Err(changed_meanwhile(info)) } else { Ok(()) }
    }

    /// Drops `old`, and gives its name, its settings and its clients to `new`, which gets `link`. Has no effect if the
    /// link of either has changed. A link is the stored relation between a primary and its standby. `new` keeps its own
    /// numbers of shards and groups.
    pub async fn replace(&self, old: &NamespaceInfo, new: &NamespaceInfo, link: Link) -> Result<()> {
        let revisions = [old, new].map(|info| info.settings.link().revision);
        let [old_revision, new_revision] = revisions;
        let revision = old_revision.max(new_revision) + 1;
        // `first_id` is the id of the first namespace in the chain of replacements.
        let first_id = old.settings.link().first_id.or(Some(old.id.id()));
        let link = Some(Box::new(Link { revision, first_id, ..link }));

        let NamespaceSettings { shards, groups, .. } = new.settings;
        let inherit = move |old: &NamespaceSettings| NamespaceSettings {
            shards,
            groups,
            link: link.clone(),
            ..old.clone()
        };

        let name = self.latest(old.id).await?.name;
        let id = old.id.id();
        let by = new.id.id();
        let node = self.node.clone();
        match self.node.inner.cluster.get() {
            Some(cluster) => {
                let change = |_, old: &NamespaceSettings| {
                    Ok(Change::ReplaceNamespace { id, by, revisions, settings: inherit(old) })
                };
                self.agree_by_name(&cluster.control, &name, change).await.map(drop)
            }
            None => blocking(move || node.inner.replace_namespace(id, by, revisions, inherit)).await,
        }
    }

    /// Returns whether the nodes that may have an older map are too few to be a majority of a namespace's replicas.
    pub fn is_map_known_to_replicas(&self, settings: &NamespaceSettings) -> bool {
        let Some(cluster) = self.node.inner.cluster.get() else { return true };
        let behind = cluster.control.nodes_behind(cluster.control.map().version);
        behind.len() <= settings.replication.map_or(1, |copies| usize::from(copies) / 2)
    }
}
