//! Changes namespaces in a cluster: the control plane decides, and every node applies the resulting map.

use super::namespaces::Namespaces;
use kvorum_catalog::link::Link;
use kvorum_catalog::settings::{NamespaceChange, NamespaceSettings};
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::{Error, Result};
use kvorum_control::{Applied, Change, Control, ControlError, Map};
use kvorum_execute::namespaces::{NamespaceInfo, check_not_replaced, info, used_database};
use kvorum_sync::{Members, StoreId};
use std::sync::Arc;
use std::time::Duration;

/// The timeout for this node to apply a change that the control plane has committed.
const FOLLOW_WITHIN: Duration = Duration::from_secs(5);

/// How often to check whether this node has applied a namespace change that the control plane has committed.
const CHECK_EVERY: Duration = Duration::from_millis(5);

/// How long a change waits for the other running nodes to apply it.
const OTHERS_WITHIN: Duration = Duration::from_secs(2);

impl Namespaces {
    /// Waits until this node knows every change to the namespaces that any node has acknowledged. A node that
    /// reaches no majority keeps the namespaces that it has, so that it can go on serving the available ones.
    ///
    /// # Errors
    /// [`Error::TryAgain`] if the control plane does not reply although a majority is running.
    pub fn refresh(&self) -> Boxed<'_, Result<()>> {
        Box::pin(async move {
            match self.node.inner.cluster.get() {
                Some(cluster) => cluster.unless_cut_off(cluster.current_namespaces()).await,
                None => Ok(()),
            }
        })
    }

    /// Like [`Namespaces::refresh`], but fails without a majority, because a change is about to be derived from the
    /// namespaces.
    pub(super) async fn refresh_for_change(&self) -> Result<()> {
        match self.node.inner.cluster.get() {
            Some(cluster) => cluster.current_namespaces().await.map(drop),
            None => Ok(()),
        }
    }

    /// Creates a namespace through the control plane, and waits until this node has it. Fails if the name is in use.
    pub(super) async fn agree_on_new(
        &self,
        control: &Control,
        name: &str,
        settings: NamespaceSettings,
    ) -> Result<NamespaceInfo> {
        if control.map().namespace(name).is_some() {
            return Err(Error::Exists(name.to_owned()));
        }
        self.node.inner.namespaces.check_capacity(settings.shards)?;

        let change = Change::CreateNamespace { name: name.to_owned(), settings };
        let id = match agree(control, change).await? {
            Applied::Namespace(id) => id,
            _ => return Err(Error::Exists(name.to_owned())),
        };

        self.await_applied(control, id, |map| map.namespaces.contains_key(&id)).await?;
        let created = self.node.inner.namespaces.get(id);
        created
            .map(info)
            .ok_or_else(|| Error::Unknown(format!("{name} was created, but this node does not know it yet")))
    }

    /// Replaces a numbered database with an empty one on all nodes. New `settings` require that it has not been used.
    /// Without them it keeps its own, except that it loses its search indexes and gets `link` as its relation to a
    /// standby. Fails with `Error::Unknown` if a majority of one of the old database's groups may still serve it.
    pub(super) async fn agree_on_database(
        &self,
        control: &Control,
        name: &str,
        settings: Option<NamespaceSettings>,
        link: Option<Box<Link>>,
    ) -> Result<NamespaceInfo> {
        // Without new settings this is a drop, which may also replace a database that has been used.
        let also_used = settings.is_none();
        let is_used = |map: &Map| {
            let id = map.namespace(name);
            id.and_then(|id| map.namespaces.get(&id)).is_some_and(|row| row.active)
        };
        if !also_used && is_used(&control.map()) {
            return Err(Error::NotNow(used_database(name)));
        }

        let change = |_, old: &NamespaceSettings| {
            let settings = settings.clone().unwrap_or_else(|| old.clone().after_drop(link.clone()));
            Ok(Change::NewDatabase { name: name.to_owned(), settings, also_used })
        };
        let (_, before, Applied::Namespace(id)) = self.agree_by_name(control, name, change).await? else {
            return Err(Error::Unknown(format!("the control plane returned no result for {name}")));
        };

        let behind = self.await_applied(control, id, |map| map.namespaces.contains_key(&id)).await?;
        check_stopped(&before, name, &behind)?;
        let created = self.node.inner.namespaces.get(id);
        created
            .map(info)
            .ok_or_else(|| Error::Unknown(format!("{name} was created, but this node does not know it yet")))
    }

    /// Changes the settings of the namespace `name` through the control plane, and waits until this node has applied
    /// them. Fails if `expected_id` is set and the name now belongs to another namespace.
    pub(super) async fn agree_on_settings(
        &self,
        control: &Control,
        name: &str,
        expected_id: Option<u16>,
        changes: Vec<NamespaceChange>,
    ) -> Result<NamespaceInfo> {
        let change = |id, old: &NamespaceSettings| {
            check_not_replaced(name, id, expected_id)?;
            // Validate locally first, so that errors have the node's texts rather than the control plane's.
            let version = control.map().cluster_version();
            let mut new = old.with(&changes)?;
            new.stage_replication(old, version)?;
            // The control plane checks the version that each change needs, but not that of their combination.
            if let Some(feature) = new.feature() {
                feature.check(version)?;
            }
            Ok(Change::SetNamespace { id, changes: changes.clone() })
        };
        let (id, ..) = self.agree_by_name(control, name, change).await?;

        // The map has the changes once applying them again would make no difference.
        let is_set = |map: &Map| {
            let row = map.namespaces.get(&id);
            row.is_none_or(|row| row.settings.with(&changes).ok().as_ref() == Some(&row.settings))
        };
        self.await_applied(control, id, is_set).await?;

        let known = self.node.inner.namespaces.get(id);
        known
            .map(info)
            .or_else(|| self.get(name.as_bytes()))
            .ok_or_else(|| Error::NoNamespace(name.to_owned()))
    }

    pub(super) async fn agree_on_drop(&self, control: &Control, name: &str) -> Result<()> {
        let (id, before, _) =
            self.agree_by_name(control, name, |id, _| Ok(Change::DropNamespace { id })).await?;
        let behind = self
            .await_applied(control, id, |map| map.namespaces.get(&id).is_none_or(|row| row.dropped))
            .await?;
        check_stopped(&before, name, &behind)
    }

    /// Agrees on a change that is derived from the id and the settings of the namespace `name`, and derives it again if
    /// another change comes first. Returns that id, a map from before the change, and the result.
    pub(super) async fn agree_by_name(
        &self,
        control: &Control,
        name: &str,
        derive: impl Fn(u16, &NamespaceSettings) -> Result<Change>,
    ) -> Result<(u16, Arc<Map>, Applied)> {
        loop {
            let before = control.map();
            let found = before
                .namespace(name)
                .and_then(|id| Some((id, before.namespaces.get(&id)?.settings.clone())));
            let (id, settings) = found.ok_or_else(|| Error::NoNamespace(name.to_owned()))?;

            let change = Box::new(derive(id, &settings)?);
            let change = Change::IfUnchanged { id, name: name.to_owned(), settings, change };
            match agree(control, change).await {
                // The namespace has changed meanwhile.
                Ok(Applied::Outdated) => self.refresh_for_change().await?,
                outcome => return outcome.map(|applied| (id, before, applied)),
            }
        }
    }

    /// Waits until this node's map satisfies `has_change` and its table has the namespace `id` as in that map, and then
    /// a limited time for the other running nodes, because the client's next command may reach any of them. Returns the
    /// nodes that have not confirmed the change.
    pub(super) async fn await_applied(
        &self,
        control: &Control,
        id: u16,
        mut has_change: impl FnMut(&Map) -> bool,
    ) -> Result<Vec<StoreId>> {
        let applied_here = async {
            let mut maps = control.changes();
            // An error means that the node is shutting down, in which case the timeout expires.
            let _ = maps.wait_for(|map| has_change(map)).await;
            let mut interval = tokio::time::interval(CHECK_EVERY);
            while !self.matches_map(&control.map(), id) {
                interval.tick().await;
            }
        };

        let late = |_| Error::Unknown("the change was made, but this node has not applied it yet".to_owned());
        tokio::time::timeout(FOLLOW_WITHIN, applied_here).await.map_err(late)?;

        let version = control.map().version;
        let others = async {
            while control.nodes_behind(version).into_iter().any(|store| control.takes_writes(store)) {
                tokio::time::sleep(CHECK_EVERY).await;
            }
        };
        // The change holds without a slow node, which applies it when it can.
        let _ = tokio::time::timeout(OTHERS_WITHIN, others).await;
        Ok(control.nodes_behind(version))
    }

    fn matches_map(&self, map: &Map, id: u16) -> bool {
        let known = self.node.inner.namespaces.get(id).filter(|known| !known.is_dropped());
        match (map.namespaces.get(&id).filter(|row| !row.dropped), known) {
            (Some(row), Some(known)) => row.settings == known.settings() && row.name == known.name(),
            (row, known) => row.is_none() && known.is_none(),
        }
    }
}

/// Fails if a group of a dropped namespace may still acknowledge writes, because a majority of its members is among
/// the nodes that are `behind`. `before` is a map that has the namespace.
fn check_stopped(before: &Map, name: &str, behind: &[StoreId]) -> Result<()> {
    let mut groups = before.namespace(name).into_iter().flat_map(|id| before.groups_of(id));
    let may_serve = |members: &Members| {
        members.is_majority(behind.iter().copied().filter(|store| members.contains(*store)))
    };
    if !groups.any(|(_, row)| may_serve(row.acting())) {
        return Ok(());
    }

    let names: Vec<&str> =
        behind.iter().filter_map(|store| Some(&*before.nodes.get(store)?.info.name)).collect();
    Err(Error::Unknown(format!(
        "{name} was dropped, but these nodes have not confirmed that, and may serve it until they do: {}",
        names.join(", ")
    )))
}

pub(super) async fn agree(control: &Control, change: Change) -> Result<Applied> {
    control.change(change).await.map_err(|error| match error {
        ControlError::Refused(text) => Error::Invalid(text),
        ControlError::Unknown(text) => Error::Unknown(text),
    })
}
