//! TLS connections of the subcommands that use the Redis protocol.

use crate::reach::ClientCertificates;
use crate::settings::Settings;
use kvorum_transfer::Handshake;
use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

/// The TLS options of a connection.
#[derive(Debug, Clone)]
pub(crate) struct Tls {
    pub(crate) config: Arc<ClientConfig>,
    /// The name to request and verify, if it is not the host of the address.
    pub(crate) server_name: Option<String>,
}

impl PartialEq for Tls {
    fn eq(&self, other: &Tls) -> bool {
        Arc::ptr_eq(&self.config, &other.config) && self.server_name == other.server_name
    }
}

impl Tls {
    pub(crate) fn of(settings: &Settings) -> Result<Tls, String> {
        let config = ClientCertificates::of(settings)?.config()?;
        Ok(Tls { config, server_name: settings.tls_verification.server_name.clone() })
    }

    /// Returns the name that the certificate of the server at `address` must have.
    pub(crate) fn name_for(&self, address: &str) -> io::Result<ServerName<'static>> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        ServerName::try_from(self.server_name.as_deref().unwrap_or(host).to_owned()).map_err(io::Error::other)
    }

    pub(crate) fn into_handshake(self) -> Handshake {
        Arc::new(move |address, socket| Ok(Box::new(self.connect(address, socket)?)))
    }

    /// Performs the handshake on a socket that is connected to `address`.
    fn connect(
        &self,
        address: &str,
        mut socket: TcpStream,
    ) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
        let session = ClientConnection::new(Arc::clone(&self.config), self.name_for(address)?);
        let mut session = session.map_err(io::Error::other)?;
        while session.is_handshaking() {
            session.complete_io(&mut socket).map_err(|error| match error.kind() {
                // This is how the socket reports its read timeout.
                io::ErrorKind::WouldBlock => io::Error::other("no reply to the TLS handshake"),
                _ => io::Error::other(format!("TLS failed: {error}")),
            })?;
        }
        Ok(StreamOwned::new(session, socket))
    }
}
