//! A certificate authority for tests, the certificates that it signs, and clients that trust it.

use crate::process::Client;
use kvorum_node::certificates::crypto_provider;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

/// A certificate authority and its directory, which holds its certificate as `authority.pem`.
pub(crate) struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

/// Paths of a certificate and its key.
#[derive(Clone)]
pub(crate) struct Signed {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

/// A connection with TLS.
pub(crate) type Secured = StreamOwned<ClientConnection, TcpStream>;

impl Authority {
    pub(crate) fn new(dir: &Path) -> Authority {
        std::fs::create_dir_all(dir).expect("a folder");
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        // OpenSSL treats a certificate as self-signed if it has the same name as its issuer.
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate");
        std::fs::write(dir.join("authority.pem"), certificate.pem()).expect("a file");
        Authority { dir: dir.to_owned(), issuer: Issuer::new(params, key) }
    }

    /// Returns the path of the authority's certificate.
    pub(crate) fn file(&self) -> PathBuf {
        self.dir.join("authority.pem")
    }

    /// Signs a certificate for 127.0.0.1, `name`, `name.users` and `spiffe://users/name` that expires at the
    /// end of `year`. Each file is replaced atomically.
    pub(crate) fn sign(&self, name: &str, year: i32) -> Signed {
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, name);
        let user = |text: String| text.try_into().expect("plain letters");
        params.subject_alt_names.push(SanType::URI(user(format!("spiffe://users/{name}"))));
        params.subject_alt_names.push(SanType::DnsName(user(format!("{name}.users"))));
        params.not_after = rcgen::date_time_ymd(year, 12, 31);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        let write = |ending: &str, text: String| {
            let (file, new) = (self.dir.join(format!("{name}.{ending}")), self.dir.join("new"));
            std::fs::write(&new, text).expect("a file");
            std::fs::rename(&new, &file).expect("a new name");
            file
        };
        Signed { key: write("key", key.serialize_pem()), certificate: write("pem", certificate.pem()) }
    }

    /// Connects to a server that has a certificate of this authority. The handshake follows with the
    /// first command.
    pub(crate) fn connect(&self, address: SocketAddr, shown: Option<&Signed>) -> io::Result<Client<Secured>> {
        let mut roots = RootCertStore::empty();
        let root = CertificateDer::from_pem_file(self.file()).expect("a certificate");
        roots.add(root).expect("an authority");
        let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots);
        let config = match shown {
            None => config.with_no_client_auth(),
            Some(signed) => {
                let chain = vec![CertificateDer::from_pem_file(&signed.certificate).expect("a certificate")];
                let key = PrivateKeyDer::from_pem_file(&signed.key).expect("a key");
                config.with_client_auth_cert(chain, key).expect("a pair")
            }
        };
        let name = ServerName::from(address.ip());
        let session = ClientConnection::new(Arc::new(config), name).expect("a session");
        let socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        Ok(Client::over(StreamOwned::new(session, socket)))
    }
}
