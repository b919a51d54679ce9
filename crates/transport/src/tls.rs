//! Mutual TLS: both sides present a certificate signed by the cluster's CA.

use crate::certificates::FromFiles;
use crate::connection::Io;
use crate::pem::{check_leaf, ends, read_authorities, read_certificates, read_key};
use crate::tls_advice::with_advice;
use crate::types::TlsSettings;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{ClientConfig, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// How long a rejected node is given to read the reason.
const REJECTION_LINGER_MAX: Duration = Duration::from_secs(1);

/// Returns the cryptographic algorithms of all TLS connections. They include no post-quantum key exchange.
#[expect(deprecated, reason = "ring is small, and builds with only a C compiler")]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}

/// A loaded TLS configuration.
#[derive(Clone)]
pub(super) struct Tls {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
    /// The earliest expiry in this node's certificate chain, or the latest expiry of a trusted CA if that is
    /// earlier. In Unix seconds.
    ends_unix_seconds: i64,
}

impl FromFiles for Tls {
    type Settings = TlsSettings;

    const AUDIENCE: &'static str = "other nodes";

    fn files(settings: &TlsSettings) -> Vec<&Path> {
        vec![&settings.certificate_file, &settings.key_file, &settings.authority_file]
    }

    /// Builds the client and server configurations for mutual TLS from the node's certificate, its key and the CA file.
    fn load(settings: &TlsSettings) -> Result<Tls, String> {
        let certificates = read_certificates(&settings.certificate_file)?;
        let key = read_key(&settings.key_file)?;
        let (roots, authority_ends) = read_authorities(&settings.authority_file)?;

        // Connections need every certificate of the chain, but only one of the CAs: `authority_ends` is their latest
        // expiry.
        let earliest_expiry = ends(&certificates).min().into_iter().chain(authority_ends).min();
        let ends_unix_seconds = earliest_expiry.unwrap_or(i64::MAX);

        let roots = Arc::new(roots);
        let provider = Arc::new(crypto_provider());
        let unusable = |error: &dyn std::fmt::Display| {
            format!("{} and its key cannot be used: {error}", settings.certificate_file.display())
        };
        check_leaf(&certificates).map_err(|error| unusable(&error))?;

        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .build()
            .map_err(|error| unusable(&error))?;

        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| unusable(&error))?
            .with_client_cert_verifier(verifier)
            .with_single_cert(certificates.clone(), key.clone_key())
            .map_err(|error| unusable(&error))?;

        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| unusable(&error))?
            .with_root_certificates(roots)
            .with_client_auth_cert(certificates, key)
            .map_err(|error| unusable(&error))?;

        Ok(Tls {
            connector: TlsConnector::from(Arc::new(client)),
            acceptor: TlsAcceptor::from(Arc::new(server)),
            ends_unix_seconds,
        })
    }

    fn ends_unix_seconds(&self) -> i64 {
        self.ends_unix_seconds
    }
}

impl Tls {
    /// Performs the client side of the TLS handshake. The server's certificate must be valid for the host in
    /// `address`.
    pub(super) async fn connect(&self, address: &str, stream: TcpStream) -> Result<Box<dyn Io>, String> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name =
            ServerName::try_from(host).map_err(|error| format!("{address} has no host for TLS: {error}"))?;

        let stream = self.connector.connect(name, stream).await.map_err(|error| failed(&error))?;
        Ok(Box::new(stream))
    }

    /// Performs the server side of the TLS handshake. After a failure, keeps the connection open briefly so that the
    /// other side can read the reason.
    pub(super) async fn accept(&self, stream: TcpStream) -> Result<Box<dyn Io>, String> {
        match self.acceptor.accept(stream).into_fallible().await {
            Ok(stream) => Ok(Box::new(stream)),
            Err((error, stream)) => {
                let _lingered =
                    tokio::time::timeout(REJECTION_LINGER_MAX, linger_after_rejection(stream)).await;
                Err(failed(&error))
            }
        }
    }
}

/// Waits for the other side to read why it was rejected. Closing immediately with unread data would reset the
/// connection and lose the reason.
async fn linger_after_rejection(mut stream: TcpStream) {
    if stream.shutdown().await.is_ok() {
        let mut rest = [0; 1024];
        while stream.read(&mut rest).await.is_ok_and(|read| read > 0) {}
    }
}

pub(super) fn failed(error: &std::io::Error) -> String {
    format!("TLS failed: {}", with_advice(error))
}

/// Returns whether an I/O error was caused by TLS. In TLS 1.3, a client learns that its certificate was
/// rejected only on its first read.
pub(super) fn is_tls_error(error: &std::io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<tokio_rustls::rustls::Error>())
}
