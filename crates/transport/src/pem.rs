//! Certificates and keys in PEM files, with errors that name the file.

use std::path::Path;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Reads the certificates in a file. Fails if there are none.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match read {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) => Err(unreadable(path, "a certificate", "there is none in it")),
        Err(error) => Err(unreadable(path, "a certificate", error)),
    }
}

/// Reads the private key in a file.
pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_file(path).map_err(|error| unreadable(path, "a private key", error))
}

/// Reads the CA certificates in a file. Also returns their latest expiry, in Unix seconds.
pub fn read_authorities(path: &Path) -> Result<(RootCertStore, Option<i64>), String> {
    let authorities = read_certificates(path)?;
    let last = ends(&authorities).max();
    let mut roots = RootCertStore::empty();
    for root in authorities {
        roots.add(root).map_err(|error| unreadable(path, "the certificate of an authority", error))?;
    }
    Ok((roots, last))
}

/// Returns the expiry times of certificates, in Unix seconds. A certificate that cannot be parsed is skipped,
/// and left to the peer that verifies it.
pub fn ends(certificates: &[CertificateDer<'static>]) -> impl Iterator<Item = i64> {
    let end = |der: &CertificateDer<'_>| {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        Some(certificate.validity().not_after.timestamp())
    };
    certificates.iter().filter_map(end)
}

fn unreadable(path: &Path, what: &str, error: impl std::fmt::Display) -> String {
    format!("{} should hold {what} in PEM: {error}", path.display())
}
