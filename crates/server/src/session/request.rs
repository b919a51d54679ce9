//! The session of an HTTP request, which executes commands as a connection of the Redis protocol
//! does.

use super::Session;
use crate::acl::Rights;
use crate::clients::Client;
use crate::shared::Shared;
use kvorum_node::NamespaceId;
use std::sync::Arc;

impl Session {
    /// Creates the session for a request of a user with these rights.
    pub(crate) fn of_request(
        shared: &Arc<Shared>,
        client: Arc<Client>,
        namespace: NamespaceId,
        rights: Arc<Rights>,
    ) -> Session {
        client.facts.lock().namespace = namespace;
        let mut session = Session::new(Arc::clone(shared), client);
        session.namespace = namespace;
        session.take_rights(rights);
        session
    }
}
