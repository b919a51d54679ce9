//! Making, changing and dropping namespaces.

mod agreed;
mod databases;
mod founding;
mod space;
mod table;
mod usage;

pub(crate) use databases::Databases;
pub(crate) use founding::founding_rows;
pub(crate) use table::{Namespace, Table};
pub(crate) use usage::LocalShare;

use crate::consistency::{Consistency, InForce, NODES, Quorum};
use crate::local_store::LocalStore;
use crate::node::Node;
use kvorum_catalog::namespace::{Mode, NamespaceId, STRONG_NAMESPACES, database_number};
use kvorum_catalog::namespace_row::Row;
use kvorum_catalog::settings::{NamespaceChange, NamespaceSettings, check_name};
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::{Error, Result};
use kvorum_engine::{Batch, Durability};

/// The description of a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamespaceInfo {
    /// Its handle.
    pub id: NamespaceId,
    /// Its name.
    pub name: String,
    /// Its settings.
    pub settings: NamespaceSettings,
}

/// The namespaces of a node; from [`Node::namespaces`](crate::Node::namespaces).
#[derive(Clone)]
pub struct Namespaces {
    node: Node,
}

impl Node {
    /// The namespace that has the number of this one now: a numbered database can be made anew. The same for one without a number.
    pub fn current(&self, namespace: NamespaceId) -> NamespaceId {
        self.inner.namespaces.databases().current(namespace)
    }

    /// Its namespaces, to list, make, change and drop them.
    pub fn namespaces(&self) -> Namespaces {
        Namespaces { node: self.clone() }
    }

    /// What is in force in a namespace for a connection that has asked for this.
    ///
    /// # Errors
    /// [`Error::NoNamespace`]; [`Error::Invalid`] if so many replicas can't be asked.
    pub fn in_force(&self, namespace: NamespaceId, asked: &Consistency) -> Result<InForce> {
        let kept = self.inner.namespaces.get(namespace.id()).filter(|kept| !kept.is_dropped());
        let kept =
            kept.ok_or_else(|| Error::NoNamespace(format!("of the id {} any more", namespace.id())))?;
        let settings = kept.settings();
        // Checked in strong namespaces too: the connection may go on to an available one.
        let nodes = self.inner.cluster.get().map_or(NODES, |cluster| cluster.available.nodes().max(NODES));
        let quorum = Quorum { ack: asked.ack, from: asked.from }.resolve(nodes, settings.replication)?;
        let (read, quorum) = match namespace.mode() {
            Mode::Strong => (Some(asked.read.unwrap_or(settings.read)), None),
            Mode::Available => (None, Some(quorum)),
        };
        Ok(InForce { read, quorum, durability: kept.durability(asked.durability, self.durability()) })
    }
}

impl Namespaces {
    /// All of them, in the order in which they were made.
    pub fn list(&self) -> Vec<NamespaceInfo> {
        self.node.inner.namespaces.all().map(info).collect()
    }

    /// The one of this name.
    pub fn get(&self, name: &[u8]) -> Option<NamespaceInfo> {
        self.node.inner.namespaces.named(name).map(info)
    }

    /// Makes a namespace, durably. A numbered database is there already: one that was never used is made anew with these settings, so that it can have another
    /// number of shards.
    ///
    /// # Errors
    /// [`Error::Exists`]; [`Error::Invalid`] for a name or settings that can't be, and at a limit.
    pub async fn create(&self, name: &str, settings: NamespaceSettings) -> Result<NamespaceInfo> {
        settings.check()?;
        if name.bytes().all(|byte| byte.is_ascii_digit()) && !name.is_empty() {
            return self.create_database(name, settings, false).await;
        }
        check_name(name)?;
        if let Some(cluster) = self.node.inner.cluster.get() {
            return self.agree_on_new(&cluster.control, name, settings).await;
        }
        let (node, name) = (self.node.clone(), name.to_owned());
        blocking(move || node.inner.create_namespace(&name, &settings)).await
    }

    /// Changes settings of a namespace, durably.
    ///
    /// # Errors
    /// [`Error::NoNamespace`]; [`Error::Invalid`] for settings that can't be.
    pub async fn set(&self, name: &str, changes: Vec<NamespaceChange>) -> Result<NamespaceInfo> {
        if let Some(cluster) = self.node.inner.cluster.get() {
            return self.agree_on_settings(&cluster.control, name, changes).await;
        }
        let (node, name) = (self.node.clone(), name.to_owned());
        blocking(move || node.inner.change_namespace(&name, &changes)).await
    }

    /// Makes a numbered database anew. `also_used`: with all that is in it deleted.
    async fn create_database(
        &self,
        name: &str,
        settings: NamespaceSettings,
        also_used: bool,
    ) -> Result<NamespaceInfo> {
        if database_number(name).is_none() {
            let last = STRONG_NAMESPACES - 1;
            return Err(Error::Invalid(format!(
                "{name:?} can't be a namespace's name: those with a number are the databases 0 to {last}"
            )));
        }
        if settings.mode != Mode::Strong {
            return Err(Error::Invalid(format!("{name} is a numbered database: those are strong")));
        }
        if !also_used && self.get(name.as_bytes()).is_some_and(|info| info.settings == settings) {
            return Err(Error::Exists(name.to_owned()));
        }
        if let Some(cluster) = self.node.inner.cluster.get() {
            return self.agree_on_database(&cluster.control, name, settings, also_used).await;
        }
        let (node, name) = (self.node.clone(), name.to_owned());
        blocking(move || node.inner.create_database(&name, &settings, also_used)).await
    }

    /// Drops a namespace with all that is in it, durably. Its name can be given to another one; connections that are in it find it gone. The name
    /// of a numbered database stays: it keeps its settings, holds nothing, and can be made anew with others.
    ///
    /// # Errors
    /// [`Error::NoNamespace`]; [`Error::Invalid`] for the available one that is there from the start.
    pub async fn drop(&self, name: &str) -> Result<()> {
        if let Some(database) = self.get(name.as_bytes()).filter(|info| info.id.number().is_some()) {
            return self.create_database(name, database.settings, true).await.map(drop);
        }
        if let Some(cluster) = self.node.inner.cluster.get() {
            return self.agree_on_drop(&cluster.control, name).await;
        }
        let (node, name) = (self.node.clone(), name.to_owned());
        blocking(move || node.inner.drop_namespace(&name)).await
    }
}

fn info(namespace: &Namespace) -> NamespaceInfo {
    NamespaceInfo { id: namespace.id, name: namespace.name(), settings: namespace.settings() }
}

/// A node without a cluster decides by itself; in a cluster the control plane does, and the nodes
/// follow its map by `install` and `remove`.
impl LocalStore {
    fn create_namespace(&self, name: &str, settings: &NamespaceSettings) -> Result<NamespaceInfo> {
        let _one = self.changing_namespaces.lock();
        if self.namespaces.named(name.as_bytes()).is_some() {
            return Err(Error::Exists(name.to_owned()));
        }
        self.namespaces.check_capacity(settings.shards)?;
        let id = self.system.next_namespace()?;
        self.install(id, name, settings).map(info)
    }

    fn create_database(
        &self,
        name: &str,
        settings: &NamespaceSettings,
        also_used: bool,
    ) -> Result<NamespaceInfo> {
        let _one = self.changing_namespaces.lock();
        let before = self.find_namespace(name)?;
        // It gets its trees under the same lock.
        if !also_used && before.has_trees() {
            return Err(Error::NotNow(used_database(name)));
        }
        self.namespaces.check_capacity(settings.shards)?;
        let id = self.system.next_namespace()?;
        self.replace(before.id.id(), id, name, settings).map(info)
    }

    fn change_namespace(&self, name: &str, changes: &[NamespaceChange]) -> Result<NamespaceInfo> {
        let _one = self.changing_namespaces.lock();
        let namespace = self.find_namespace(name)?;
        let settings = namespace.settings().with(changes)?;
        self.install(namespace.id.id(), name, &settings).map(info)
    }

    fn drop_namespace(&self, name: &str) -> Result<()> {
        let _one = self.changing_namespaces.lock();
        let id = self.find_namespace(name)?.id;
        if id.is_built_in() {
            return Err(Error::Invalid(format!("{name} is there from the start, and can't be dropped")));
        }
        self.remove(id.id())
    }

    fn find_namespace(&self, name: &str) -> Result<&Namespace> {
        self.namespaces.named(name.as_bytes()).ok_or_else(|| Error::NoNamespace(name.to_owned()))
    }

    /// Notes a namespace in the store, then shows it; or the change of one. The caller holds `changing_namespaces`.
    pub(crate) fn install(&self, id: u16, name: &str, settings: &NamespaceSettings) -> Result<&Namespace> {
        let mut batch = Batch::new();
        self.system.put_namespace(&mut batch, id, &Row::kept(name, settings.clone()));
        self.write_patiently(&batch, Durability::Synced)?.wait()?;
        let namespace = self.namespaces.add(id, name, settings, self.epoch)?;
        self.pubsub.describe(namespace.id, name, settings.events);
        Ok(namespace)
    }

    /// Notes in the store, at one moment, that a numbered database has another id, then shows that, and drops the trees of the one before. The caller
    /// holds `changing_namespaces`.
    pub(crate) fn replace(
        &self,
        before: u16,
        id: u16,
        name: &str,
        settings: &NamespaceSettings,
    ) -> Result<&Namespace> {
        let mut batch = Batch::new();
        self.system.put_namespace(&mut batch, before, &Row::Dropped);
        self.system.put_namespace(&mut batch, id, &Row::kept(name, settings.clone()));
        self.write_patiently(&batch, Durability::Synced)?.wait()?;
        let namespace = self.namespaces.add(id, name, settings, self.epoch)?;
        self.pubsub.describe(namespace.id, name, settings.events);
        self.pubsub.forget(before);
        table::drop_trees(&self.store, before)?;
        Ok(namespace)
    }

    /// Notes in the store that a namespace is gone, then drops its trees; after a crash in between they are dropped at the next start. The
    /// caller holds `changing_namespaces`, without which no trees are made.
    pub(crate) fn remove(&self, id: u16) -> Result<()> {
        let mut batch = Batch::new();
        self.system.put_namespace(&mut batch, id, &Row::Dropped);
        self.write_patiently(&batch, Durability::Synced)?.wait()?;
        self.namespaces.remove(id);
        self.pubsub.forget(id);
        table::drop_trees(&self.store, id)
    }
}

/// Why a numbered database is not made anew.
fn used_database(name: &str) -> String {
    format!(
        "database {name} has been used, and is not made anew as long as it may hold keys: `NAMESPACE DROP {name}` deletes all that is in it"
    )
}
