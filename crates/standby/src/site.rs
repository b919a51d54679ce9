//! The interface between the standby tasks and their node.

use crate::connection::Credentials;
use crate::observations::Observations;
use kvorum_catalog::link::{Link, Point, Role};
use kvorum_catalog::tasks::Boxed;
use kvorum_model::{ErrorReply, Publication};
use kvorum_node::{NamespaceId, NamespaceInfo, Namespaces, Node, Text};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) type Result<T> = std::result::Result<T, ErrorReply>;

/// A user of this cluster.
pub struct UserRules {
    /// The rules, as `ACL LIST` shows them.
    pub rules: Text,
    /// Whether the user may change users.
    pub is_administrator: bool,
}

/// What the standby tasks need from the server of their node.
pub trait Server: Send + Sync {
    /// Delivers a notification to the node's clients.
    fn notify(&self, message: Publication);

    /// Returns all users by name, including `default`.
    fn users(&self) -> BTreeMap<Text, UserRules>;

    /// Gives users new rules, or deletes them.
    fn change_users(&self, rows: BTreeMap<Text, Option<Text>>) -> Boxed<'_, Result<()>>;

    /// Returns `host:port` at which clients reach this node, if it knows that.
    fn advertised_address(&self) -> Option<String>;

    /// Returns the node's settings whose difference an application would notice after a switch.
    fn settings_for_clients(&self) -> BTreeMap<String, String>;
}

/// One node of a cluster that has standbys or sources.
#[derive(Clone)]
pub struct Site {
    /// The node.
    pub node: Node,
    /// The credentials for other clusters.
    pub credentials: Credentials,
    /// The node's server.
    pub server: Arc<dyn Server>,
    /// What the node has last heard from the other sides of its links.
    pub observations: Arc<Observations>,
}

/// Returns what a link belongs to, for messages.
pub(crate) fn subject_of(info: &NamespaceInfo) -> String {
    if info.settings.link().covers_cluster {
        "this cluster".to_owned()
    } else {
        format!("namespace {}", info.name)
    }
}

/// Returns a general error with this text.
pub(crate) fn failure(text: impl std::fmt::Display) -> ErrorReply {
    ErrorReply::new(format!("ERR {text}"))
}

/// Returns the text of an error without the code `ERR`.
pub(crate) fn text_of(error: &ErrorReply) -> &str {
    error.text().strip_prefix("ERR ").unwrap_or(error.text())
}

impl Site {
    /// Returns the handle with which tasks change namespaces.
    pub(crate) fn namespaces(&self) -> Namespaces {
        self.node.namespaces().as_follower()
    }

    /// Returns the namespaces whose keys the link of `holder` replicates.
    pub(crate) fn members_of(&self, holder: &NamespaceInfo) -> Vec<NamespaceInfo> {
        if holder.settings.link().covers_cluster { self.namespaces().members() } else { vec![holder.clone()] }
    }

    /// Returns the highest epoch of the versions in the members of a link.
    pub(crate) fn highest_epoch(&self, holder: &NamespaceInfo) -> u64 {
        let namespaces = self.namespaces();
        self.members_of(holder).iter().map(|member| namespaces.highest_epoch(member.id)).max().unwrap_or(0)
    }

    /// Returns the state of this cluster before it has a link. The identity of a cluster must not depend on the namespace
    /// that holds its link, because a source registers its standby before the standby has that namespace.
    pub(crate) fn cluster_point(&self) -> Point {
        let origin = self.node.origin(NamespaceId::ENTITY);
        Point { origin, lineage: origin, ..Point::default() }
    }

    pub(crate) async fn latest(&self, id: NamespaceId) -> Result<NamespaceInfo> {
        Ok(self.node.namespaces().latest(id).await?)
    }

    pub(crate) async fn set_link(&self, info: &NamespaceInfo, link: Link) -> Result<()> {
        Ok(self.node.namespaces().set_link(info, link, 0).await?)
    }

    pub(crate) async fn set_role(&self, info: &NamespaceInfo, role: Role) -> Result<()> {
        self.set_link(info, info.settings.link().next(role)).await
    }

    /// Returns a term of at least `least`. Of two promotions that do not know of each other, the later one usually wins.
    pub(crate) fn new_term(&self, least: u64) -> u64 {
        least.max(self.node.now_ms())
    }

    /// Returns the state of a namespace of this cluster at a stamp, in the form that both sides of a link compare. The
    /// origin identifies the namespace, or the cluster if the namespace holds its link. The lineage is the origin of the
    /// first namespace in a chain of replacements by copies. Callers that need only this identity pass the stamp 0.
    pub(crate) fn point(&self, info: &NamespaceInfo, stamp: u64) -> Point {
        let link = info.settings.link();
        let origin =
            if link.covers_cluster { self.cluster_point().origin } else { self.node.origin(info.id) };
        Point {
            origin,
            lineage: link.first_id.map_or(origin, |id| self.node.origin_of_id(id)),
            revision: link.revision,
            recoveries: link.recoveries,
            stamp,
            last_change: None,
        }
    }
}
