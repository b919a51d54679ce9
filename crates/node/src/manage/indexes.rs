//! Creates, finds and drops the definitions of search indexes.

use super::namespaces::Namespaces;
use kvorum_catalog::indexes::{IndexDefinition, Indexes};
use kvorum_catalog::link::Access;
use kvorum_catalog::settings::{NamespaceChange, NamespaceSettings};
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::version::Feature;
use kvorum_catalog::{Error, Mode, NamespaceId, Result};
use kvorum_control::Change;
use kvorum_execute::history::PastMoment;
use kvorum_execute::namespaces::{Namespace, NamespaceInfo};
use kvorum_history::Stamp;

/// How much longer than its setting a history can be, and thus how much longer flushed indexes are kept.
const HISTORY_MARGIN_MS: u64 = 3_600_000;

impl Namespaces {
    /// Returns the indexes of a namespace as this node knows them.
    pub fn indexes(&self, namespace: NamespaceId) -> Indexes {
        let known = self.node.inner.namespaces.get(self.node.current(namespace).id());
        known.filter(|known| !known.is_dropped()).map(Namespace::indexes).unwrap_or_default()
    }

    /// Like [`Namespaces::indexes`], but for a past moment also returns the indexes that a flush has dropped since.
    pub fn indexes_at(&self, namespace: NamespaceId, moment: Option<PastMoment>) -> Indexes {
        let present = self.indexes(namespace);
        match moment.filter(|moment| moment.namespace == namespace).zip(self.by_id(namespace)) {
            Some((moment, info)) => info.settings.flushed_indexes.restored(&present, moment.stamp.0),
            None => present,
        }
    }

    /// Returns the definition of an index, which another node may have created or replaced a moment ago.
    ///
    /// # Errors
    /// [`Error::NoIndex`] if there is no such index, and those of [`Namespaces::refresh`].
    pub async fn index(&self, namespace: NamespaceId, name: &[u8]) -> Result<IndexDefinition> {
        self.refresh().await?;
        if let Some(definition) = self.known_index(namespace, name) {
            return Ok(definition);
        }

        // A node without a majority searches the indexes that it knows, but cannot tell that another does not exist.
        self.index_to_drop(namespace, name).await
    }

    /// Like [`Namespaces::index`], but fails without a majority, because the definition decides which keys are deleted.
    ///
    /// # Errors
    /// [`Error::NoIndex`] if there is no such index, and [`Error::TryAgain`].
    pub async fn index_to_drop(&self, namespace: NamespaceId, name: &[u8]) -> Result<IndexDefinition> {
        self.refresh_for_change().await?;
        self.known_index(namespace, name).ok_or(Error::NoIndex)
    }

    fn known_index(&self, namespace: NamespaceId, name: &[u8]) -> Option<IndexDefinition> {
        let name = std::str::from_utf8(name).ok()?;
        self.indexes(namespace).get(name).cloned()
    }

    /// Durably adds an index. The caller has checked the definition.
    ///
    /// # Errors
    /// [`Error::IndexExists`] if the name is in use, [`Error::TooLarge`] at a limit, and [`Error::NeedsStrong`].
    pub async fn create_index(
        &self,
        namespace: NamespaceId,
        name: String,
        definition: IndexDefinition,
    ) -> Result<()> {
        if namespace.mode() != Mode::Strong {
            return Err(Error::NeedsStrong);
        }

        let own = self.node.current(namespace);
        let others = self.node.inner.namespaces.all().filter(|other| other.id() != own);
        let other_bytes = others.map(|other| other.indexes().bytes()).sum();
        self.change_indexes(namespace, move |indexes| indexes.with(&name, &definition, other_bytes)).await
    }

    /// Durably removes an index, unless another client has replaced its definition meanwhile.
    ///
    /// # Errors
    /// [`Error::NoIndex`] if there is no such index.
    pub async fn drop_index(
        &self,
        namespace: NamespaceId,
        name: String,
        definition: IndexDefinition,
    ) -> Result<()> {
        let edit = move |indexes: &Indexes| {
            if indexes.get(&name) == Some(&definition) { indexes.without(&name) } else { Err(Error::NoIndex) }
        };
        self.change_indexes(namespace, edit).await
    }

    /// Durably removes all indexes of a namespace that has just been flushed. If it has a history, their definitions are
    /// kept for a rewind. `present` is the end of that history, if it could be read.
    ///
    /// # Errors
    /// Fails if the store or the control plane refuses the change.
    pub async fn drop_indexes(&self, namespace: NamespaceId, present: Option<PastMoment>) -> Result<()> {
        let own = self.node.current(namespace);
        let history_ms = self.by_id(own).map_or(0, |info| info.settings.history_ms);
        if history_ms == 0 || !self.node.has_feature(Feature::FlushedIndexes) {
            return self.change_indexes(namespace, |_| Ok(Indexes::default())).await;
        }

        // The flush has the time of its leader, which can be ahead of this node's clock.
        let now_ms = self.node.now_ms();
        let stamp = present.map_or(Stamp::last_of(now_ms), |moment| moment.stamp);
        let oldest = Stamp::first_of(now_ms.saturating_sub(history_ms + HISTORY_MARGIN_MS));
        let others = self.list().into_iter().filter(|other| other.id != own);
        let other_bytes = others.map(|other| other.settings.flushed_indexes.bytes()).sum();

        let changes = move |old: &NamespaceSettings| {
            let flushed = old.flushed_indexes.with(&old.indexes, stamp.0, oldest.0, other_bytes);
            Ok(vec![NamespaceChange::Indexes(Indexes::default()), NamespaceChange::FlushedIndexes(flushed)])
        };
        self.change_definitions(namespace, changes).await
    }

    /// Durably gives a standby the indexes of its source. Fails if its link has changed, because it may have been promoted.
    pub async fn copy_indexes(&self, standby: &NamespaceInfo, indexes: Indexes) -> Result<()> {
        let revision = standby.settings.link().revision;
        let changes = move |old: &NamespaceSettings| {
            if old.link().revision != revision {
                return Err(Error::TryAgain("the role of the namespace has changed".to_owned()));
            }
            Ok(vec![NamespaceChange::Indexes(indexes.clone())])
        };
        self.change_definitions(standby.id, changes).await
    }

    /// Replaces the index definitions of a namespace with the result of `edit`.
    async fn change_indexes(
        &self,
        namespace: NamespaceId,
        edit: impl Fn(&Indexes) -> Result<Indexes> + Send + Sync + 'static,
    ) -> Result<()> {
        let changes = move |old: &NamespaceSettings| Ok(vec![NamespaceChange::Indexes(edit(&old.indexes)?)]);
        self.change_definitions(namespace, changes).await
    }

    /// Applies the changes that `derive` returns for the settings of a namespace. That is atomic, so that concurrent
    /// changes of different indexes all take effect. Fails if the namespace or this cluster is a standby, or if a switch
    /// to its standby may have overtaken the change.
    async fn change_definitions(
        &self,
        namespace: NamespaceId,
        derive: impl Fn(&NamespaceSettings) -> Result<Vec<NamespaceChange>> + Send + Sync + 'static,
    ) -> Result<()> {
        self.begin_copied_change().await?;
        let info = self.by_id(self.node.current(namespace));
        let name =
            info.ok_or_else(|| Error::NoNamespace(format!("with the id {} any more", namespace.id())))?.name;

        let obeys_role = !self.is_follower && self.node.has_feature(Feature::WholeStandbys);
        let changes = move |old: &NamespaceSettings| match old.link().role.access() {
            Access::Switching if obeys_role => {
                Err(Error::TryAgain("indexes cannot be changed during a switch".to_owned()))
            }
            Access::ReadOnly | Access::Loading if obeys_role => {
                Err(Error::Standby("This namespace takes its indexes from its primary.".to_owned()))
            }
            _ => derive(old),
        };
        if let Some(cluster) = self.node.inner.cluster.get() {
            let change =
                |id, old: &NamespaceSettings| Ok(Change::SetNamespace { id, changes: changes(old)? });
            let (id, ..) = self.agree_by_name(&cluster.control, &name, change).await?;

            let unknown = |error| {
                Error::Unknown(format!("the change was made, but this node has not applied it: {error}"))
            };
            self.refresh_for_change().await.map_err(unknown)?;
            // The refresh has brought the change into this node's map, so what is left is to wait for the other nodes.
            self.await_applied(&cluster.control, id, |_| true).await?;
        } else {
            let node = self.node.clone();
            blocking(move || node.inner.derive_namespace(&name, |_, old| changes(old))).await?;
        }
        self.confirm_copied_change().await
    }
}
