//! Connections that were accepted but are not served yet.

use crate::base::endpoint::Endpoint;
use std::net::{SocketAddr, TcpStream};
use tokio::sync::OwnedSemaphorePermit;

/// The error for clients beyond `maxclients`.
pub(crate) const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached";

/// An accepted connection on its way to a worker.
pub(crate) struct Arrival {
    pub(crate) stream: TcpStream,
    pub(crate) peer: SocketAddr,
    pub(crate) endpoint: Endpoint,
    /// The reason for refusing the client. It is sent once it is known whether the client uses TLS.
    pub(crate) denied: Option<&'static str>,
    /// Set if the connection is one of those reserved for probes, which do not count towards `maxclients`.
    pub(crate) probe_permit: Option<OwnedSemaphorePermit>,
}
