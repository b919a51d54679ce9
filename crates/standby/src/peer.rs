//! Sends requests to another namespace, wherever it is.

use crate::address::Address;
use crate::connection::Connection;
use crate::messages::{Description, Request, to_json};
use crate::site::{Result, Site, failure, text_of};
use bytes::Bytes;
use kvorum_catalog::link::Point;
use kvorum_execute::Field;
use kvorum_model::{Code, ErrorReply};
use kvorum_node::NamespaceId;

/// The source or a standby of the namespace `own`.
pub(crate) struct Peer<'s> {
    site: &'s Site,
    own: NamespaceId,
    address: Address,
    /// A connection to the first node of the address, unless a request is using it.
    connection: Option<Connection>,
    /// A state that the other namespace has had. Each new connection first checks that it has not been rolled back since.
    pub(crate) seen: Point,
}

/// Returns whether the error says that a position has left the history.
pub(crate) fn is_gone(error: &ErrorReply) -> bool {
    error.code() == Code::HistoryGone
}

fn unreadable() -> ErrorReply {
    failure("the reply of the other cluster cannot be read: upgrade this one")
}

impl<'s> Peer<'s> {
    pub(crate) fn new(site: &'s Site, own: NamespaceId, address: &str) -> Result<Peer<'s>> {
        Ok(Peer { site, own, address: Address::parse(address)?, connection: None, seen: Point::default() })
    }

    pub(crate) async fn describe(&mut self) -> Result<Description> {
        let reply = self.send(Request::Describe { asker: self.site.node.origin(self.own) }).await?;
        serde_json::from_slice(&reply).map_err(|_| unreadable())
    }

    pub(crate) async fn ask<T: Field>(&mut self, request: Request) -> Result<T> {
        T::decode(self.send(request).await?).map_err(|_| unreadable())
    }

    async fn send(&mut self, request: Request) -> Result<Bytes> {
        if self.address.nodes.is_empty() {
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
                Ok(Err(error)) if !is_gone(&error) && error.code() != Code::RolledBack => {
                    text_of(&error).to_owned()
                }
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
        let needs_check = self.connection.is_none() && self.seen.last_change.is_some();
        // The connection is taken out, so that an abandoned request cannot leave its reply to the next.
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                Box::pin(Connection::open(&nodes[0], *uses_tls, namespace, self.site.credentials.clone()))
                    .await?
            }
        };
        if needs_check {
            match connection
                .call(&[b"STANDBY", b"READ", &to_json(&Request::Lacks { state: self.seen })])
                .await?
            {
                Ok(lacks) if lacks == "false" => {}
                Ok(_) => {
                    return Ok(Err(ErrorReply::new("ROLLEDBACK the source has lost changes")));
                }
                Err(error) => return Ok(Err(error)),
            }
        }
        let reply = connection.call(&[b"STANDBY", b"READ", request]).await?;
        self.connection = Some(connection);
        Ok(reply)
    }
}
