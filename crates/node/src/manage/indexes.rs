//! Creates, finds and drops the definitions of search indexes.

use super::namespaces::Namespaces;
use kvorum_catalog::indexes::{IndexDefinition, Indexes};
use kvorum_catalog::settings::{NamespaceChange, NamespaceSettings};
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::version::Feature;
use kvorum_catalog::{Error, Mode, NamespaceId, Result};
use kvorum_control::Change;
use kvorum_execute::namespaces::Namespace;

impl Namespaces {
    /// Returns the indexes of a namespace as this node knows them.
    pub fn indexes(&self, namespace: NamespaceId) -> Indexes {
        let known = self.node.inner.namespaces.get(self.node.current(namespace).id());
        known.filter(|known| !known.is_dropped()).map(Namespace::indexes).unwrap_or_default()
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

    /// Durably removes all indexes of a namespace.
    ///
    /// # Errors
    /// Fails if the store or the control plane refuses the change.
    pub async fn drop_indexes(&self, namespace: NamespaceId) -> Result<()> {
        self.change_indexes(namespace, |_| Ok(Indexes::default())).await
    }

    /// Replaces the index definitions of a namespace with the result of `edit`. That is atomic, so that concurrent
    /// changes of different indexes all take effect. Fails if this cluster is a standby, or if a switch to its standby
    /// may have overtaken the change.
    async fn change_indexes(
        &self,
        namespace: NamespaceId,
        edit: impl Fn(&Indexes) -> Result<Indexes> + Send + Sync + 'static,
    ) -> Result<()> {
        self.begin_copied_change().await?;
        Feature::Search.check(self.node.inner.cluster_version())?;
        let info = self.by_id(self.node.current(namespace));
        let name =
            info.ok_or_else(|| Error::NoNamespace(format!("with the id {} any more", namespace.id())))?.name;

        let changes = move |old: &NamespaceSettings| Ok(vec![NamespaceChange::Indexes(edit(&old.indexes)?)]);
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
