//! Finds the databases that `FLUSHALL` has to clear: those that were ever used. Another node may have begun to use
//! one at any time, so only a current map can tell.

use super::router::Router;
use kvorum_catalog::{NamespaceId, has_test_mutation};
use kvorum_execute::Request;
use kvorum_model::{ErrorReply, Keyspace, Run};

pub(crate) fn is_flush_all(request: &Request<'_>) -> bool {
    matches!(request.spec.run, Run::Keyspace(Keyspace::FlushAll))
}

impl Router<'_> {
    /// Returns database 0, and every other that was in use at some moment during this call.
    pub(crate) async fn databases_in_use(&self) -> Result<Vec<NamespaceId>, ErrorReply> {
        let map = if has_test_mutation!("flush-by-old-map") {
            self.cluster.control.map()
        } else {
            Box::pin(self.cluster.current_namespaces()).await.map_err(|error| error.error_reply())?
        };

        let is_used = |database: &NamespaceId| {
            database.number() == Some(0) || map.namespaces.get(&database.id()).is_some_and(|row| row.active)
        };
        Ok(self.node.inner.namespaces.databases().all().filter(is_used).collect())
    }
}
