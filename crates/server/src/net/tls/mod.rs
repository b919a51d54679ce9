//! TLS for clients, on the same ports as plain connections.

mod accept;
pub(crate) mod files;
#[cfg(test)]
pub(crate) mod testing;

pub(crate) use accept::open;
#[cfg(test)]
pub(crate) use accept::secured;

use crate::net::stream::Stream;
use kvorum_node::certificates::crypto_provider;
use kvorum_node::certificates::{
    FromFiles, NameField, ends, names, pair_with_key, read_authorities, read_certificates, read_key,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;

/// The protocol that HTTP clients may ask for within the handshake.
const HTTP_PROTOCOL: &[u8] = b"http/1.1";

/// TLS for clients. All files are PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsSettings {
    /// The server's certificate, with any intermediate certificates.
    pub certificate_file: PathBuf,
    /// The private key of the server's certificate.
    pub key_file: PathBuf,
    /// Whether connections without TLS are refused.
    pub is_required: bool,
    /// The certificate authorities for client certificates. With `None`, clients are not asked for a
    /// certificate.
    pub authority_file: Option<PathBuf>,
    /// Whether clients must present a certificate. HTTP health checks are exempt.
    pub needs_client_certificate: bool,
    /// The field of a client certificate that names the user to log in as. `None` disables certificate
    /// authentication.
    pub user_in: Option<NameField>,
}

/// The TLS configuration loaded from the files.
#[derive(Clone)]
pub struct ClientTls {
    resp: TlsAcceptor,
    http: TlsAcceptor,
    /// Whether connections without TLS are refused.
    pub(crate) is_required: bool,
    /// Whether only health checks are served without a client certificate.
    pub(crate) needs_client_certificate: bool,
    user_in: Option<NameField>,
    ends_unix_seconds: i64,
}

impl ClientTls {
    /// Returns the user names in a client's certificate, or `None` if there is no certificate or certificate
    /// authentication is disabled.
    pub(crate) fn user_names(&self, stream: &Stream) -> Option<Vec<String>> {
        Some(names(stream.certificate()?, self.user_in?))
    }
}

impl FromFiles for ClientTls {
    type Settings = TlsSettings;

    const AUDIENCE: &'static str = "clients";

    fn files(settings: &TlsSettings) -> Vec<&Path> {
        let TlsSettings { certificate_file, key_file, authority_file, .. } = settings;
        [Some(certificate_file), Some(key_file), authority_file.as_ref()]
            .into_iter()
            .flatten()
            .map(PathBuf::as_path)
            .collect()
    }

    /// Reads the certificate files, and builds the TLS configurations of the Redis protocol and of HTTP. The handshake
    /// of HTTP never requires a client certificate, because health checks are exempt.
    fn load(settings: &TlsSettings) -> Result<ClientTls, String> {
        let certificates = read_certificates(&settings.certificate_file)?;
        let key = read_key(&settings.key_file)?;
        let authorities = settings.authority_file.as_deref().map(read_authorities).transpose()?;

        // The configuration expires with the first of its certificates, including those of the authorities.
        let authority_ends = authorities.as_ref().and_then(|(_, ends)| *ends);
        let earliest_end = ends(&certificates).min().into_iter().chain(authority_ends).min();

        let unusable = |error: &dyn std::fmt::Display| {
            format!("cannot use {} and its key: {error}", settings.certificate_file.display())
        };
        let provider = Arc::new(crypto_provider());
        let verifier = |needs_certificate: bool| -> Result<Arc<dyn ClientCertVerifier>, String> {
            let Some((roots, _)) = &authorities else { return Ok(WebPkiClientVerifier::no_client_auth()) };
            let roots = Arc::new(roots.clone());
            let builder = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider));
            let builder = if needs_certificate { builder } else { builder.allow_unauthenticated() };
            builder.build().map_err(|error| unusable(&error)).map(|verifier| verifier as _)
        };

        let identity = pair_with_key(&certificates, &key).map_err(|error| unusable(&error))?;
        let config = |needs_certificate: bool| -> Result<ServerConfig, String> {
            Ok(ServerConfig::builder_with_provider(Arc::clone(&provider))
                .with_safe_default_protocol_versions()
                .map_err(|error| unusable(&error))?
                .with_client_cert_verifier(verifier(needs_certificate)?)
                .with_cert_resolver(Arc::clone(&identity) as _))
        };

        let mut http = config(false)?;
        http.alpn_protocols.push(HTTP_PROTOCOL.to_vec());
        Ok(ClientTls {
            resp: TlsAcceptor::from(Arc::new(config(settings.needs_client_certificate)?)),
            http: TlsAcceptor::from(Arc::new(http)),
            is_required: settings.is_required,
            needs_client_certificate: settings.needs_client_certificate,
            user_in: settings.user_in,
            ends_unix_seconds: earliest_end.unwrap_or(i64::MAX),
        })
    }

    fn ends_unix_seconds(&self) -> i64 {
        self.ends_unix_seconds
    }
}
