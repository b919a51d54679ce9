//! Sends requests to another namespace, wherever it is.

use crate::address::Address;
use crate::connection::Connection;
use crate::messages::{Description, Request, to_json};
use crate::site::{Result, Site, failure, text_of};
use bytes::Bytes;
use kvorum_execute::Field;
use kvorum_model::ErrorReply;
use kvorum_node::NamespaceId;

/// The source or a standby of the namespace `own`.
pub(crate) struct Peer<'s> {
    site: &'s Site,
    own: NamespaceId,
    address: Address,
    /// A connection to the first node of the address, unless a request is using it.
    connection: Option<Connection>,
}

/// Returns whether the error says that a position has left the history.
pub(crate) fn is_gone(error: &ErrorReply) -> bool {
    error.code() == "HISTORYGONE"
}

fn unreadable() -> ErrorReply {
    failure("the reply of the other cluster cannot be read: upgrade this one")
}

impl<'s> Peer<'s> {
    pub(crate) fn new(site: &'s Site, own: NamespaceId, address: &str) -> Result<Peer<'s>> {
        Ok(Peer { site, own, address: Address::parse(address)?, connection: None })
    }

    pub(crate) fn is_local(&self) -> bool {
        self.address.nodes.is_empty()
    }

    pub(crate) async fn describe(&mut self) -> Result<Description> {
        let reply = self.send(Request::Describe { asker: self.site.node.origin(self.own) }).await?;
        serde_json::from_slice(&reply).map_err(|_| unreadable())
    }

    pub(crate) async fn ask<T: Field>(&mut self, request: Request) -> Result<T> {
        T::decode(self.send(request).await?).map_err(|_| unreadable())
    }

    async fn send(&mut self, request: Request) -> Result<Bytes> {
        if self.is_local() {
            let name = &self.address.namespace;
            let id = self
                .site
                .node
                .namespace(name.as_bytes())
                .ok_or_else(|| failure(format!("there is no namespace {name}")))?;
            return Box::pin(self.site.answer(id, request, id == self.own, &mut ())).await;
        }
        let (request, mut last) = (to_json(&request), String::new());
        // An idle connection may have been closed, so its node gets a second attempt.
        for _ in 0..self.address.nodes.len() + usize::from(self.connection.is_some()) {
            let why = match self.call(&request).await {
                Ok(Err(error)) if !is_gone(&error) => text_of(&error).to_owned(),
                Ok(reply) => return reply,
                Err(error) => error.to_string(),
            };
            let (host, port) = &self.address.nodes[0];
            (last, self.connection) = (format!("cannot read from {host}:{port}: {why}"), None);
            self.address.nodes.rotate_left(1);
        }
        Err(failure(last))
    }

    async fn call(&mut self, request: &[u8]) -> std::io::Result<Result<Bytes>> {
        let Address { nodes, uses_tls, namespace } = &self.address;
        // The connection is taken out, so that an abandoned request cannot leave its reply to the next.
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                Box::pin(Connection::open(&nodes[0], *uses_tls, namespace, self.site.credentials.clone()))
                    .await?
            }
        };
        let reply = connection.call(&[b"STANDBY", b"READ", request]).await?;
        self.connection = Some(connection);
        Ok(reply)
    }
}
