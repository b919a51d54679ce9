//! The interface between the standby tasks and their node.

use crate::connection::Credentials;
use kvorum_catalog::link::{Link, Point, Role};
use kvorum_model::{ErrorReply, Publication};
use kvorum_node::{NamespaceId, NamespaceInfo, Node};
use std::sync::Arc;

pub(crate) type Result<T> = std::result::Result<T, ErrorReply>;

/// One node of a cluster that has standbys or sources.
#[derive(Clone)]
pub struct Site {
    /// The node.
    pub node: Node,
    /// The credentials for other clusters.
    pub credentials: Credentials,
    /// Delivers a notification to the node's clients.
    pub publish: Arc<dyn Fn(Publication) + Send + Sync>,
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

    /// Returns the state of a namespace of this cluster at a stamp.
    pub(crate) fn point(&self, info: &NamespaceInfo, stamp: u64) -> Point {
        let (origin, link) = (self.node.origin(info.id), info.settings.link());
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
