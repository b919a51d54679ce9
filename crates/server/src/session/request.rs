//! The session of an HTTP request, which executes commands as a connection of the Redis protocol
//! does.

use super::Session;
use crate::acl::Rights;
use crate::base::endpoint::Endpoint;
use crate::memory::Account;
use crate::shared::Shared;
use kvorum_node::NamespaceId;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

impl Session {
    /// Creates the session for a request of a user with these rights.
    pub(crate) fn of_request(
        shared: &Arc<Shared>,
        account: &Arc<Account>,
        namespace: NamespaceId,
        rights: Arc<Rights>,
    ) -> Session {
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let client = shared.clients.make(Arc::clone(account), -1, nowhere, Endpoint::Http);
        client.facts.lock().namespace = namespace;
        let mut session = Session::new(Arc::clone(shared), client);
        session.namespace = namespace;
        session.take_rights(rights);
        session
    }
}
