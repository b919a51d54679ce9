//! Sends requests to another namespace or cluster, wherever it is.

use crate::address::Address;
use crate::compression::decompress;
use crate::connection::Connection;
use crate::messages::{Description, Request, to_json};
use crate::site::{Result, Site, failure, text_of};
use bytes::Bytes;
use kvorum_catalog::link::Point;
use kvorum_execute::codec::Field;
use kvorum_model::{Code, ErrorReply};
use kvorum_node::{NamespaceId, NamespaceInfo};
use serde::de::DeserializeOwned;
use std::io;

/// The source or a standby of the link that `own` holds.
pub(crate) struct Peer<'s> {
    site: &'s Site,
    own: NamespaceId,
    own_origin: u64,
    pub(crate) address: Address,
    /// A connection to the first node of the address, unless a request is using it.
    connection: Option<Connection>,
    /// A state that the other side has had. Each new connection first checks that it has not been rolled back since.
    pub(crate) seen: Point,
    /// The same for the namespace that holds the link of a cluster, which records the changes of its definitions.
    pub(crate) seen_definitions: Option<Point>,
}

#[derive(Clone, Copy)]
enum Command<'r> {
    Read(&'r Request),
    Users,
}

impl Command<'_> {
    /// Returns whether every other node would give the same error to this command, so that trying them is pointless.
    fn is_final_error(self, error: &ErrorReply) -> bool {
        match self {
            Command::Read(_) => {
                is_gone(error) || error.code() == Code::RolledBack || error.text() == NAMESPACES_CHANGED
            }
            Command::Users => error.code() == Code::NoPerm,
        }
    }
}

/// The error of a cut that a change of the source's namespaces has interrupted.
pub(crate) const NAMESPACES_CHANGED: &str = "TRYAGAIN the namespaces have changed during the read";

/// Returns whether the error says that a position has left the history.
pub(crate) fn is_gone(error: &ErrorReply) -> bool {
    error.code() == Code::HistoryGone
}

pub(crate) fn unreadable() -> ErrorReply {
    failure("the reply of the other cluster cannot be read: upgrade this one")
}

fn from_json<T: DeserializeOwned>(reply: &[u8]) -> Result<T> {
    serde_json::from_slice(reply).map_err(|_| unreadable())
}

impl<'s> Peer<'s> {
    pub(crate) fn new(site: &'s Site, own: &NamespaceInfo, address: &str) -> Result<Peer<'s>> {
        Ok(Peer {
            site,
            own: own.id,
            own_origin: site.point(own, 0).origin,
            address: Address::parse(address)?,
            connection: None,
            seen: Point::default(),
            seen_definitions: None,
        })
    }

    pub(crate) async fn describe(&mut self) -> Result<Description> {
        self.ask_json(Request::Describe { asker: self.own_origin, awaited: None }).await
    }

    pub(crate) async fn ask<T: Field>(&mut self, request: Request) -> Result<T> {
        T::decode(self.read(request).await?).map_err(|_| unreadable())
    }

    pub(crate) async fn ask_json<T: DeserializeOwned>(&mut self, request: Request) -> Result<T> {
        from_json(&self.read(request).await?)
    }

    /// Returns the reply to `STANDBY USERS`, or `None` if this cluster's login lacks the permission for it.
    pub(crate) async fn users<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        match self.send(Command::Users).await {
            Err(error) if error.code() == Code::NoPerm => Ok(None),
            reply => from_json(&reply?).map(Some),
        }
    }

    /// Returns the other side's encoded reply to a request. A namespace of this cluster answers directly, without a
    /// connection.
    async fn read(&mut self, request: Request) -> Result<Bytes> {
        let local_name = if self.address.nodes.is_empty() { self.address.namespace.as_ref() } else { None };
        let Some(name) = local_name else {
            return self.send(Command::Read(&request)).await;
        };

        let id = self.site.node.namespace(name.as_bytes());
        let id = id.ok_or_else(|| failure(format!("there is no namespace {name}")))?;
        let reads_own_past = id == self.own;
        Box::pin(self.site.answer(id, request, reads_own_past, &mut ())).await
    }

    /// Sends a command to the other cluster, trying its nodes in turn until one succeeds or gives an error that every
    /// node would give. If none does, returns the last failure.
    async fn send(&mut self, command: Command<'_>) -> Result<Bytes> {
        let observations = &self.site.observations;
        // Requests go to the first node of the list. One that has recently timed out is tried last.
        if self.address.nodes.len() > 1 && observations.is_silent(&self.address.nodes[0]) {
            self.connection = None;
            self.address.nodes.rotate_left(1);
        }

        let mut last_failure = String::new();
        // An idle connection may have been closed, so its node gets a second attempt.
        for _ in 0..self.address.nodes.len() + usize::from(self.connection.is_some()) {
            let why = match self.call(command).await {
                Ok(Err(error)) if !command.is_final_error(&error) => text_of(&error).to_owned(),
                Ok(reply) => return reply,
                Err(error) => {
                    if error.kind() == io::ErrorKind::TimedOut {
                        observations.note_silent(&self.address.nodes[0]);
                    }
                    error.to_string()
                }
            };

            last_failure =
                format!("cannot read from {}: {why}", self.address.first_node().unwrap_or_default());
            self.connection = None;
            self.address.nodes.rotate_left(1);
        }
        Err(failure(last_failure))
    }

    /// Sends a command to the first node of the address, connecting if necessary. A new connection first checks that the
    /// other side still has the states seen earlier, and gives `ROLLEDBACK` if not. The outer error is a failure of the
    /// connection.
    async fn call(&mut self, command: Command<'_>) -> io::Result<Result<Bytes>> {
        let is_new = self.connection.is_none();
        // The connection is taken out, so that an abandoned request cannot leave its reply to the next.
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Box::pin(self.connect()).await?,
        };

        let seen = [self.seen].into_iter().chain(self.seen_definitions);
        for state in seen.filter(|state| is_new && state.last_change.is_some()) {
            match self.read_from(&mut connection, &Request::Lacks { state }).await? {
                // The reply is a JSON boolean.
                Ok(lacks) if lacks == "false" => {}
                Ok(_) => return Ok(Err(ErrorReply::new("ROLLEDBACK the source has lost changes"))),
                Err(error) => return Ok(Err(error)),
            }
        }

        let reply = match command {
            Command::Read(request) => self.read_from(&mut connection, request).await?,
            Command::Users => connection.call(&[b"STANDBY", b"USERS"]).await?,
        };
        self.connection = Some(connection);
        Ok(reply)
    }

    async fn connect(&self) -> io::Result<Connection> {
        let Address { nodes, uses_tls, namespace } = &self.address;
        let namespace = namespace.as_deref().unwrap_or("0");
        Connection::open(&nodes[0], *uses_tls, namespace, self.site.credentials.clone()).await
    }

    /// Sends a request as `STANDBY READ`, and returns the decompressed reply.
    async fn read_from(&self, connection: &mut Connection, request: &Request) -> io::Result<Result<Bytes>> {
        let mut request = request.clone();
        // An address without a namespace stands for the whole cluster.
        if self.address.namespace.is_none() {
            request = Request::Cluster(Box::new(request));
        }

        let request = to_json(&Request::Compressed(Box::new(request)));
        Ok(match connection.call(&[b"STANDBY", b"READ", &request]).await? {
            Ok(reply) => decompress(reply).await.ok_or_else(unreadable),
            Err(error) => Err(error),
        })
    }
}
