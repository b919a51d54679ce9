//! Compares what two linked clusters define, for the dry run of a switch or a promotion.

use super::catalog::{Catalog, CatalogEntry};
use super::users::{NOT_PERMITTED, UserList};
use crate::messages::Request;
use crate::peer::Peer;
use crate::site::{Result, Site, failure};
use crate::status::USERS_NOTE;
use kvorum_history::Stamp;
use kvorum_node::{Mode, NamespaceInfo, Text};
use std::collections::{BTreeMap, BTreeSet};

/// Adds to `findings` a sentence for each named definition that differs between the two sides, or that only one has.
/// `kind` says what the definitions are, such as "user".
fn compare<T: PartialEq>(
    kind: &str,
    primary: &BTreeMap<String, T>,
    standby: &BTreeMap<String, T>,
    findings: &mut Vec<String>,
) {
    for name in primary.keys().chain(standby.keys()).collect::<BTreeSet<_>>() {
        let difference = match (primary.get(name), standby.get(name)) {
            (Some(one), Some(other)) if one == other => continue,
            (Some(_), Some(_)) => "is different at the standby",
            (Some(_), None) => "is missing at the standby",
            (None, _) => "exists only at the standby",
        };
        findings.push(format!("{kind} {name} {difference}"));
    }
}

/// Adds to `findings` a sentence for each setting whose values differ. `of` names what the settings belong to.
fn compare_settings(
    of: &str,
    primary: &BTreeMap<String, String>,
    standby: &BTreeMap<String, String>,
    findings: &mut Vec<String>,
) {
    for name in primary.keys().chain(standby.keys()).collect::<BTreeSet<_>>() {
        let [at_primary, at_standby] =
            [primary, standby].map(|settings| settings.get(name).map_or("not set", String::as_str));
        if at_primary != at_standby {
            findings.push(format!(
                "the setting {name} of {of} is {at_primary} at the primary, and {at_standby} at the standby"
            ));
        }
    }
}

fn settings_of(entry: &CatalogEntry) -> BTreeMap<String, String> {
    entry.settings.pairs().into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Returns a sentence for each difference in the namespaces, function libraries and node settings of two clusters, and
/// for each namespace whose keys are not replicated.
fn compare_catalogs(primary: &Catalog, standby: &Catalog) -> Vec<String> {
    let mut found = Vec::new();
    for entry in &primary.namespaces {
        let name = &entry.name;
        let Some(other) = standby.namespaces.iter().find(|other| other.name == *name) else {
            found.push(format!("namespace {name} is missing at the standby"));
            continue;
        };

        if entry.member.is_none() {
            let kind = if entry.settings.mode == Mode::Available { "available namespace" } else { "cache" };
            found.push(format!("the keys of the {kind} {name} are not replicated"));
        }
        compare_settings(&format!("namespace {name}"), &settings_of(entry), &settings_of(other), &mut found);
        if entry.settings.indexes != other.settings.indexes {
            found.push(format!("the search indexes of namespace {name} are different at the standby"));
        }
    }

    let is_extra = |other: &&CatalogEntry| primary.namespaces.iter().all(|entry| entry.name != other.name);
    let extras = standby.namespaces.iter().filter(is_extra);
    found.extend(extras.map(|other| format!("namespace {} exists only at the standby", other.name)));

    compare("function library", &primary.libraries.rows, &standby.libraries.rows, &mut found);
    compare_settings("the nodes", &primary.node_settings, &standby.node_settings, &mut found);
    found
}

/// Returns the description of a function library or an index that `own` has, and `source` lacks or defines otherwise.
fn own_definition(own: &Catalog, source: &Catalog) -> Option<String> {
    let mut libraries = own.libraries.rows.iter();
    if let Some((name, _)) = libraries.find(|(name, row)| source.libraries.rows.get(*name) != Some(row)) {
        return Some(format!("the function library {name}"));
    }

    own.namespaces.iter().find_map(|entry| {
        let theirs = source.namespaces.iter().find(|other| other.name == entry.name);
        let their_index = |name: &str| theirs?.settings.indexes.get(name);
        let (name, _) =
            entry.settings.indexes.iter().find(|(name, index)| their_index(name) != Some(index))?;
        Some(format!("the index {} of namespace {}", name.escape_debug(), entry.name))
    })
}

fn by_name(users: impl IntoIterator<Item = (Text, Text)>) -> BTreeMap<String, Text> {
    users.into_iter().map(|(name, rules)| (name.0.escape_ascii().to_string(), rules)).collect()
}

impl Site {
    /// Fails if a copy of the cluster at `source` would remove or change a function library or an index of this one.
    pub(crate) async fn check_no_own_definitions(&self, holder: &NamespaceInfo, source: &str) -> Result<()> {
        let theirs = Peer::new(self, holder, source)?.ask_json(Request::Catalog { closes: false }).await?;
        let Some(definition) = own_definition(&self.catalog(Stamp::default()), &theirs) else {
            return Ok(());
        };
        Err(failure(format!("a copy of {source} would replace {definition}: to discard it, add REPLACE")))
    }

    /// Returns a sentence for each difference between this cluster and the side of its link at the address `other`: in
    /// namespaces, libraries, settings and users. `holder` stores the link. `is_primary` says whether this cluster is the
    /// primary, which decides how the sentences name the two sides.
    pub(crate) async fn compare_clusters(
        &self,
        holder: &NamespaceInfo,
        other: &str,
        is_primary: bool,
    ) -> Result<Vec<String>> {
        let mut peer = Peer::new(self, holder, other)?;
        let theirs: Catalog = peer.ask_json(Request::Catalog { closes: false }).await?;
        let own = self.catalog(Stamp::default());
        let mut found =
            if is_primary { compare_catalogs(&own, &theirs) } else { compare_catalogs(&theirs, &own) };

        // Whichever side is the standby lists its unreplicated namespaces that have keys.
        let with_keys = if is_primary {
            peer.ask_json(Request::UnreplicatedWithKeys).await?
        } else {
            self.unreplicated_with_keys(holder).await?
        };
        for name in with_keys {
            found.push(format!("namespace {name} has keys of its own at the standby, which may be outdated"));
        }

        let status = self.read_status(holder).await?;
        found.extend(status.notes.into_iter().filter(|note| note.starts_with(USERS_NOTE)));
        let Some(their_users) = peer.users::<UserList>().await? else {
            // This cluster's login may not read the other side's users. It will need to once it is the standby.
            if is_primary {
                found.push(format!("after the switch, users would not be copied back: {NOT_PERMITTED}"));
            }
            return Ok(found);
        };

        let theirs = by_name(their_users.rules);
        let own = by_name(self.server.users().into_iter().map(|(name, user)| (name, user.rules)));
        if is_primary {
            compare("user", &own, &theirs, &mut found);
        } else {
            compare("user", &theirs, &own, &mut found);
        }
        Ok(found)
    }
}
