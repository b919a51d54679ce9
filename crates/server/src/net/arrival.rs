//! Connections that were accepted but are not served yet.

use super::stream::Stream;
use crate::base::endpoint::Endpoint;
use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use tokio::sync::oneshot;

/// The error for clients beyond `maxclients`.
pub(crate) const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached";

/// A socket that is not registered with a thread yet.
pub(crate) enum Accepted {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Accepted {
    pub(crate) fn local_address(&self) -> io::Result<SocketAddr> {
        match self {
            Accepted::Tcp(socket) => socket.local_addr(),
            Accepted::Unix(_) => Ok(super::unix::ADDRESS),
        }
    }

    pub(crate) fn descriptor(&self) -> RawFd {
        match self {
            Accepted::Tcp(socket) => socket.as_raw_fd(),
            Accepted::Unix(socket) => socket.as_raw_fd(),
        }
    }

    /// Sends the reason for a refusal. The text is short and the socket buffer empty, so this does not block.
    pub(crate) fn refuse(self, text: &str) {
        // The connection is closed in any case.
        let _ = match self {
            Accepted::Tcp(mut socket) => socket.write(text.as_bytes()),
            Accepted::Unix(mut socket) => socket.write(text.as_bytes()),
        };
    }

    /// Sets the options of the socket, and registers it with the current thread.
    pub(crate) fn register(self) -> io::Result<Stream> {
        match self {
            Accepted::Tcp(socket) => {
                super::socket::prepare(&socket)?;
                tokio::net::TcpStream::from_std(socket).map(Stream::Plain)
            }
            Accepted::Unix(socket) => tokio::net::UnixStream::from_std(socket).map(Stream::Unix),
        }
    }
}

/// An accepted connection on its way to a worker.
pub(crate) struct Arrival {
    pub(crate) stream: Accepted,
    pub(crate) peer: SocketAddr,
    pub(crate) endpoint: Endpoint,
    /// The reason for refusing the client. It is sent once it is known whether the client uses TLS.
    pub(crate) denied: Option<&'static str>,
    /// Set if the connection is one of those reserved for probes, which do not count towards `maxclients`.
    pub(crate) probe_permit: Option<oneshot::Receiver<()>>,
}
