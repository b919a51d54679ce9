//! A benchmark connection for either protocol.

use super::http::HttpClient;
use super::options::{Options, Protocol};
use super::resp::RespClient;
use super::workload::{self, Operation};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::Error;

/// The result of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Answer {
    Done,
    /// The key does not exist.
    Missing,
    /// The server replied with an error that has this code.
    Error(String),
}

/// The reason why an operation got no reply.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Problem {
    /// The connection broke; reconnecting may help.
    #[error("{0}")]
    Broken(String),
    /// A permanent failure; reconnecting will not help.
    #[error("{0}")]
    Refused(String),
}

impl From<std::io::Error> for Problem {
    fn from(error: std::io::Error) -> Self {
        Problem::Broken(error.to_string())
    }
}

impl From<hyper::Error> for Problem {
    fn from(error: hyper::Error) -> Self {
        Problem::Broken(error.to_string())
    }
}

/// A connection, plain or with TLS.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Connects to a node.
pub(super) async fn open(options: &Options, address: &str) -> Result<Box<dyn Duplex>, Problem> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = &options.tls else { return Ok(Box::new(stream)) };

    let name = tls.name_for(address);
    let name = name.map_err(|error| Problem::Refused(format!("{address} has no host for TLS: {error}")))?;
    let secured = TlsConnector::from(Arc::clone(&tls.config)).connect(name, stream).await;
    let secured = secured.map_err(|error| {
        // A TLS error is permanent, because a new connection would get the same certificate.
        if error.get_ref().is_some_and(|cause| cause.is::<Error>()) {
            Problem::Refused(format!("TLS failed: {}", kvorum_node::certificates::with_advice(&error)))
        } else {
            Problem::from(error)
        }
    })?;
    Ok(Box::new(secured))
}

/// A client of either protocol.
pub(crate) enum Client {
    Resp(RespClient),
    Http(HttpClient),
}

impl Client {
    /// Connects to the node at `address` with the given options.
    pub(crate) async fn connect(options: &Options, address: &str) -> Result<Client, Problem> {
        let value = workload::value(options.value_bytes, options.seed);
        Ok(match options.protocol {
            Protocol::Resp => Client::Resp(RespClient::connect(options, address, value).await?),
            Protocol::Http => Client::Http(HttpClient::connect(options, address, value).await?),
        })
    }

    /// Executes the operations and appends their results to `answers` in order. There are fewer results if
    /// the connection breaks.
    pub(crate) async fn perform(
        &mut self,
        operations: &[Operation],
        answers: &mut Vec<Answer>,
    ) -> Result<(), Problem> {
        match self {
            Client::Resp(client) => client.perform(operations, answers).await,
            Client::Http(client) => client.perform(operations, answers).await,
        }
    }
}
