//! Certificates and keys in PEM files, with errors that name the file.

use crate::text_file;
use crate::tls_advice::{BINARY_FILE, CA_AS_LEAF, ENCRYPTED_KEY, UNSUPPORTED_KEY, VERSION_1};
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::crypto::ring::sign::any_supported_type;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use x509_parser::x509::X509Version;

/// Reads the certificates in a file. Fails if there are none.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = read_pem(path, "a certificate")?;
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    match read {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) => Err(unreadable(path, "a certificate", "none found")),
        Err(error) => Err(unreadable(path, "a certificate", error)),
    }
}

/// Reads the private key in a file. Fails if it is encrypted or of an unsupported type.
pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let text = read_pem(path, "a private key")?;
    let advise = |advice: &str| format!("{}: {advice}", path.display());
    match PrivateKeyDer::from_pem_slice(&text) {
        Ok(key) if any_supported_type(&key).is_ok() => Ok(key),
        // PKCS #8 has this word in its label, and OpenSSL's traditional format in a header.
        _ if String::from_utf8_lossy(&text).contains("ENCRYPTED") => Err(advise(ENCRYPTED_KEY)),
        Ok(_) => Err(advise(UNSUPPORTED_KEY)),
        Err(error) => Err(unreadable(path, "a private key", error)),
    }
}

/// Returns the contents of a PEM file as UTF-8. `what` describes the expected contents, for the error.
pub fn read_pem(path: &Path, what: &str) -> Result<Vec<u8>, String> {
    let bytes = text_file::read_bytes(path).map_err(|error| unreadable(path, what, error))?;
    // A DER or PKCS #12 file starts with a long ASN.1 sequence, whose first bytes are not valid UTF-8.
    if matches!(bytes[..], [0x30, 0x80..=0x84, ..]) {
        return Err(unreadable(path, what, BINARY_FILE));
    }

    Ok(text_file::decode(&bytes).unwrap_or(bytes))
}

/// Pairs a certificate chain with its key, after checking that they match. Unlike the check in rustls, this
/// accepts a certificate of X.509 version 1, which peers that use OpenSSL can verify.
pub fn pair_with_key(
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'_>,
) -> Result<Arc<SingleCertAndKey>, String> {
    let key = any_supported_type(key).map_err(|error| error.to_string())?;

    let leaf = chain.first().and_then(|der| x509_parser::parse_x509_certificate(der).ok());
    let (_, leaf) = leaf.ok_or("the certificate cannot be parsed")?;
    if key.public_key().is_some_and(|public| public.as_ref() != leaf.public_key().raw) {
        return Err("the key does not belong to the first certificate in the file".to_owned());
    }

    Ok(Arc::new(CertifiedKey::new(chain.to_vec(), key).into()))
}

/// Fails if the first certificate of a chain is of a kind that no node accepts from its peer.
pub(crate) fn check_leaf(chain: &[CertificateDer<'static>]) -> Result<(), &'static str> {
    match chain.first().and_then(|der| x509_parser::parse_x509_certificate(der).ok()) {
        Some((_, leaf)) if leaf.version() != X509Version::V3 => Err(VERSION_1),
        Some((_, leaf)) if leaf.is_ca() => Err(CA_AS_LEAF),
        _ => Ok(()),
    }
}

/// Reads the CA certificates in a file. Also returns their latest expiry, in Unix seconds.
pub fn read_authorities(path: &Path) -> Result<(RootCertStore, Option<i64>), String> {
    let authorities = read_certificates(path)?;
    let latest_expiry = ends(&authorities).max();

    let mut roots = RootCertStore::empty();
    for root in authorities {
        roots.add(root).map_err(|error| unreadable(path, "a CA certificate", error))?;
    }
    Ok((roots, latest_expiry))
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
