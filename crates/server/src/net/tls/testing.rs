//! Certificates for tests, and clients that trust them.

use super::{ClientTls, TlsSettings};
use kvorum_node::certificates::FromFiles as _;
use kvorum_node::certificates::crypto_provider;
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// Writes a self-signed certificate for localhost to `dir`, and returns settings that use it.
pub(crate) fn settings(dir: &Path) -> TlsSettings {
    let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let settings = TlsSettings {
        certificate_file: dir.join("server.pem"),
        key_file: dir.join("server.key"),
        is_required: true,
        authority_file: None,
        needs_client_certificate: false,
        user_in: None,
    };
    std::fs::write(&settings.certificate_file, made.cert.pem()).unwrap();
    std::fs::write(&settings.key_file, made.signing_key.serialize_pem()).unwrap();
    settings
}

/// Returns a server configuration and a client connector that trusts it.
pub(crate) fn pair() -> (ClientTls, TlsConnector) {
    let dir = tempfile::tempdir().unwrap();
    let settings = settings(dir.path());
    let mut roots = RootCertStore::empty();
    for root in kvorum_node::certificates::read_certificates(&settings.certificate_file).unwrap() {
        roots.add(root).unwrap();
    }
    let client = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    (ClientTls::load(&settings).unwrap(), TlsConnector::from(Arc::new(client)))
}

/// The client's side of a handshake.
pub(crate) async fn connect(connector: &TlsConnector, socket: TcpStream) -> TlsStream<TcpStream> {
    connector.connect(ServerName::try_from("localhost").unwrap(), socket).await.unwrap()
}
