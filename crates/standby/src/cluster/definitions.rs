//! Gives a standby cluster the namespaces, settings and libraries of its source.

use super::catalog::{Catalog, CatalogEntry};
use crate::members::{MemberRecord, Members, Roster};
use crate::messages::{Description, Newcomer, Request};
use crate::peer::Peer;
use crate::site::{Result, Site};
use crate::target::{Target, Write};
use crate::task::Task;
use kvorum_catalog::link::Point;
use kvorum_catalog::version::Feature;
use kvorum_node::{NamespaceChange, NamespaceInfo, NamespaceSettings, reach};
use std::collections::BTreeSet;

/// Whether the keys that a namespace has here are still needed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnKeys {
    Keep,
    Discard,
}

impl Site {
    /// Returns the namespace for an entry of the source's catalog, after creating it or changing its settings. An
    /// existing namespace is dropped and recreated if it has another mode or is itself a standby, or if its keys may be
    /// discarded and it has another number of shards and is not built in.
    pub(super) async fn provide_namespace(
        &self,
        entry: &CatalogEntry,
        keys: OwnKeys,
    ) -> Result<NamespaceInfo> {
        let namespaces = self.namespaces();
        let wanted = &entry.settings;
        let mut changes = wanted.changes_for_standby();
        if !self.node.has_feature(Feature::FlushedIndexes) {
            changes.retain(|change| !matches!(change, NamespaceChange::FlushedIndexes(_)));
        }

        if let Some(own) = namespaces.get(entry.name.as_bytes()) {
            // A standby within this cluster is no part of the link, and must give up its name.
            let is_same_kind =
                own.settings.mode == wanted.mode && own.settings.link().role.is_primary_or_switching();
            let needs_other_shards =
                keys == OwnKeys::Discard && own.settings.shards != wanted.shards && !own.id.is_built_in();
            if is_same_kind && !needs_other_shards {
                if own.settings.with(&changes)? == own.settings {
                    return Ok(own);
                }
                return Ok(namespaces.set(&entry.name, changes).await?);
            }
            namespaces.drop(&entry.name).await?;
        }

        let plain = NamespaceSettings { shards: wanted.shards, ..NamespaceSettings::new(wanted.mode) };
        Ok(namespaces.create(&entry.name, plain.with(&changes)?).await?)
    }

    /// Drops a namespace if it exists. A numbered database is emptied instead.
    pub(super) async fn drop_namespace(&self, name: &str) -> Result<()> {
        let namespaces = self.namespaces();
        if namespaces.get(name.as_bytes()).is_some() {
            namespaces.drop(name).await?;
        }
        Ok(())
    }

    /// Creates, changes and drops the namespaces whose keys are not replicated (caches and available namespaces), to
    /// match the source's `entries`. It drops only those in `roster.others`, which came from the source, and updates
    /// that list. The caller stores the roster.
    pub(super) async fn copy_other_namespaces(
        &self,
        entries: &[CatalogEntry],
        roster: &mut Roster,
    ) -> Result<()> {
        // A member that has become a cache keeps its keys until the changes before that have been applied.
        let others =
            entries.iter().filter(|entry| entry.member.is_none() && !roster.members.contains(&entry.name));
        for entry in others {
            self.provide_namespace(entry, OwnKeys::Keep).await?;
            roster.others.insert(entry.name.clone());
        }

        let existing: BTreeSet<&String> = entries.iter().map(|entry| &entry.name).collect();
        for name in roster.others.iter().filter(|name| !existing.contains(name)) {
            self.drop_namespace(name).await?;
        }
        roster.others.retain(|name| existing.contains(name));
        Ok(())
    }
}

impl Task<'_> {
    /// Copies the source's function libraries from `catalog` if they differ, and then its users. Notes both in `roster`,
    /// which the caller stores.
    pub(super) async fn copy_code_and_users(
        &self,
        target: &mut Target<'_>,
        roster: &mut Roster,
        peer: &mut Peer<'_>,
        catalog: &Catalog,
    ) -> Result<()> {
        if self.site.node.libraries(|own| own.rows != catalog.libraries.rows) {
            self.site.node.copy_libraries(catalog.libraries.rows.clone()).await?;
        }
        roster.source_libraries = catalog.libraries.version;
        self.copy_users(target, roster, peer).await
    }

    /// Copies the source cluster's libraries, users and namespace settings, and creates or drops the namespaces whose
    /// keys are not replicated. It copies no keys, and neither adds nor removes members. Does nothing for the link of a
    /// single namespace.
    pub(crate) async fn copy_definitions(
        &self,
        target: &mut Target<'_>,
        members: &mut Members,
        peer: &mut Peer<'_>,
    ) -> Result<()> {
        let Some(roster) = &mut members.roster else { return Ok(()) };
        let before = roster.clone();
        let catalog: Catalog = peer.ask_json(Request::Catalog { closes: false }).await?;
        self.copy_code_and_users(target, roster, peer, &catalog).await?;

        // Update the settings of the existing members (replicated namespaces), which their origins identify.
        let origins: BTreeSet<u64> = members.list.iter().map(|member| member.record.source.origin).collect();
        let is_member =
            |entry: &&CatalogEntry| entry.member.is_some_and(|point| origins.contains(&point.origin));
        for entry in catalog.namespaces.iter().filter(is_member) {
            self.site.provide_namespace(entry, OwnKeys::Keep).await?;
        }
        self.site.copy_other_namespaces(&catalog.namespaces, roster).await?;

        reach!("standby/definitions-copied");
        if *roster != before {
            target.commit(vec![roster.write()]).await?;
        }
        Ok(())
    }

    /// Drops the former members (replicated namespaces) that `roster` lists as retired, which are already empty, and
    /// stores the roster without them. The link of a single namespace has no roster, and nothing happens.
    pub(crate) async fn drop_retired(
        &self,
        target: &mut Target<'_>,
        roster: &mut Option<Roster>,
    ) -> Result<()> {
        let Some(roster) = roster.as_mut().filter(|roster| !roster.retired.is_empty()) else { return Ok(()) };
        for name in std::mem::take(&mut roster.retired) {
            self.site.drop_namespace(&name).await?;
        }
        reach!("standby/members-dropped");
        target.commit(vec![roster.write()]).await
    }

    /// Drops the former members (replicated namespaces), and adds those that have `joined` the source. Each new member
    /// is emptied, and follows the source from a stamp at which it was empty there too. `members.list` is not updated,
    /// so the members must be loaded again afterwards.
    pub(crate) async fn admit_members(
        &self,
        target: &mut Target<'_>,
        members: &mut Members,
        peer: &mut Peer<'_>,
        joined: &[Newcomer],
        source: &Description,
    ) -> Result<()> {
        self.drop_retired(target, &mut members.roster).await?;
        let Some(roster) = &mut members.roster else { return Ok(()) };
        let catalog: Catalog = peer.ask_json(Request::Catalog { closes: false }).await?;
        self.site.copy_other_namespaces(&catalog.namespaces, roster).await?;

        let mut writes = Vec::new();
        let mut admitted = Vec::new();
        for entry in &catalog.namespaces {
            let Some(point) = entry.member else { continue };
            let Some(newcomer) = joined.iter().find(|newcomer| newcomer.origin == point.origin) else {
                continue;
            };
            let own = self.site.provide_namespace(entry, OwnKeys::Discard).await?;
            admitted.push(own.id);

            let start = Point { stamp: newcomer.first.0, ..point };
            let record =
                MemberRecord { name: entry.name.clone(), id: own.id.id(), source: start, fork: None };
            writes.extend([(own.id, Write::Flush), (target.namespace, record.write())]);
            roster.others.remove(&entry.name);
            roster.members.push(entry.name.clone());
        }

        reach!("standby/members-created");
        self.site.raise_epochs_above(admitted, source.epoch).await?;
        writes.push((target.namespace, roster.write()));
        target.commit_across(writes).await
    }
}
