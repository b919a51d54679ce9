//! The namespaces that a link replicates, and the state of the source that each of them has.
//!
//! The only member of a namespace's link is that namespace, and its state is in the position. The link of a cluster stores
//! a record for each member and a [`Roster`], as internal keys of the namespace that holds it.

use crate::messages::to_json;
use crate::site::{Result, Site};
use crate::target::{StoredPosition, Write};
use kvorum_catalog::link::Point;
use kvorum_history::Stamp;
use kvorum_model::ErrorReply;
use kvorum_node::{NamespaceId, NamespaceInfo, Text};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub(crate) const ROSTER: &str = "roster";

/// What a standby cluster has taken from its source.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Roster {
    /// The names of the members.
    pub(crate) members: Vec<String>,
    /// The former members that have been emptied, and are still to be dropped.
    pub(crate) retired: BTreeSet<String>,
    /// The members that the source has dropped, together with the changes that they still lacked.
    pub(crate) outdated: BTreeSet<String>,
    /// The namespaces of which only the settings are copied.
    pub(crate) others: BTreeSet<String>,
    /// The users that have come from the source. Only these are ever deleted.
    pub(crate) users: BTreeSet<Text>,
    /// Whether this cluster was the primary, and has yet to learn which users its successor had copied from it.
    pub(crate) inherits_users: bool,
    /// Why the users are not copied.
    pub(crate) users_error: Option<String>,
    /// The source's version of the libraries that this cluster has.
    pub(crate) source_libraries: u64,
    /// The term of the promotion that the forks of the members belong to, or 0, and this cluster's version of the
    /// libraries at that time.
    pub(crate) fork_term: u64,
    pub(crate) fork_libraries: u64,
}

/// What is stored about a member.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MemberRecord {
    pub(crate) name: String,
    /// The id of the namespace in this cluster.
    pub(crate) id: u16,
    /// The state of the source that the namespace has, or had at the fork.
    pub(crate) source: Point,
    /// The namespace's own state at the fork.
    pub(crate) fork: Option<Point>,
}

pub(crate) struct Member {
    pub(crate) namespace: NamespaceId,
    pub(crate) record: MemberRecord,
    /// The stamp up to which the changes of the source have arrived. Some may not have been applied yet.
    pub(crate) read: Stamp,
}

pub(crate) struct Members {
    pub(crate) list: Vec<Member>,
    /// `None` for the link of a namespace.
    pub(crate) roster: Option<Roster>,
    /// The version of this cluster's users when they were last compared with those of the source.
    pub(crate) users_version: Option<u64>,
}

pub(crate) fn record_name(member: &str) -> String {
    format!("member:{member}")
}

/// Returns the error that makes a standby copy its source again.
pub(crate) fn member_lost(name: &str) -> ErrorReply {
    ErrorReply::new(format!("HISTORYGONE namespace {name} has been replaced or dropped in this cluster"))
}

impl Roster {
    /// A missing roster has no members, so that everything is copied.
    pub(crate) fn decode(stored: &[u8]) -> Roster {
        serde_json::from_slice(stored).unwrap_or_default()
    }

    /// Returns a warning if some members are in an earlier state than the others.
    pub(crate) fn outdated_note(&self) -> Option<String> {
        let names = self.members.iter().filter(|name| self.outdated.contains(*name));
        let names: Vec<_> = names.map(String::as_str).collect();
        (!names.is_empty()).then(|| {
            format!(
                "the source has dropped these namespaces, which lack their last changes: {}",
                names.join(" ")
            )
        })
    }

    pub(crate) fn write(&self) -> Write {
        Write::internal(ROSTER, &to_json(self))
    }
}

impl MemberRecord {
    pub(crate) fn decode(name: &str, stored: &[u8]) -> Result<MemberRecord> {
        serde_json::from_slice(stored).map_err(|_| member_lost(name))
    }

    pub(crate) fn write(&self) -> Write {
        Write::internal(&record_name(&self.name), &to_json(self))
    }
}

impl Members {
    /// Returns the state with the newest change. A source whose disks were rolled back lacks at least that one.
    pub(crate) fn newest(&self) -> Point {
        let points = self.list.iter().map(|member| member.record.source);
        points.max_by_key(|point| point.last_change).unwrap_or_default()
    }

    pub(crate) fn namespaces(&self) -> Vec<NamespaceId> {
        self.list.iter().map(|member| member.namespace).collect()
    }
}

impl Site {
    pub(crate) async fn roster(&self, holder: NamespaceId) -> Result<Roster> {
        Ok(Roster::decode(&self.read_internal(holder, ROSTER).await?))
    }

    pub(crate) async fn member_records(
        &self,
        holder: NamespaceId,
        roster: &Roster,
    ) -> Result<Vec<MemberRecord>> {
        let names: Vec<_> = roster.members.iter().map(|name| record_name(name)).collect();
        let stored = self.read_internals(holder, &names).await?;
        roster.members.iter().zip(stored).map(|(name, stored)| MemberRecord::decode(name, &stored)).collect()
    }

    /// Returns the namespace that a record describes.
    pub(crate) fn namespace_of(&self, record: &MemberRecord) -> Result<NamespaceInfo> {
        let found = self.namespaces().get(record.name.as_bytes()).filter(|info| info.id.id() == record.id);
        found.ok_or_else(|| member_lost(&record.name))
    }

    /// Loads the namespaces that the link of `holder` replicates, each with the state of the source that it has reached.
    pub(crate) async fn load_members(
        &self,
        holder: &NamespaceInfo,
        position: &StoredPosition,
    ) -> Result<Members> {
        let member =
            |namespace, record: MemberRecord| Member { namespace, read: Stamp(record.source.stamp), record };
        if !holder.settings.link().covers_cluster {
            let record = MemberRecord {
                name: holder.name.clone(),
                id: holder.id.id(),
                source: position.source,
                fork: None,
            };
            return Ok(Members { list: vec![member(holder.id, record)], roster: None, users_version: None });
        }

        let roster = self.roster(holder.id).await?;
        let mut list = Vec::new();
        for record in self.member_records(holder.id, &roster).await? {
            list.push(member(self.namespace_of(&record)?.id, record));
        }
        Ok(Members { list, roster: Some(roster), users_version: None })
    }
}
