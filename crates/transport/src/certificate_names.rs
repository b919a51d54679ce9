//! Extracts names from a certificate, for clients that authenticate with one.

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

/// A certificate field that names its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameField {
    /// The subject's common name.
    CommonName,
    /// The subject alternative names that are URIs.
    Uri,
    /// The subject alternative names that are DNS names.
    Dns,
}

/// Returns the names in `field`, in order. Returns an empty list if the certificate cannot be parsed.
pub fn names(certificate: &CertificateDer<'_>, field: NameField) -> Vec<String> {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(certificate) else { return Vec::new() };
    if field == NameField::CommonName {
        let names = certificate.subject().iter_common_name();
        return names.filter_map(|name| name.as_str().ok().map(str::to_owned)).collect();
    }

    let Ok(Some(extension)) = certificate.subject_alternative_name() else { return Vec::new() };
    let name = |name: &GeneralName<'_>| match name {
        GeneralName::URI(name) if field == NameField::Uri => Some((*name).to_owned()),
        GeneralName::DNSName(name) if field == NameField::Dns => Some((*name).to_owned()),
        _ => None,
    };
    extension.value.general_names.iter().filter_map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair, SanType};

    fn made(common_names: &[&str], others: Vec<SanType>) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        common_names.iter().for_each(|name| params.distinguished_name.push(DnType::CommonName, *name));
        params.subject_alt_names = others;
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn names_are_taken_from_their_field_only() {
        let uri = |text: &str| SanType::URI(text.try_into().unwrap());
        let host = |text: &str| SanType::DnsName(text.try_into().unwrap());
        let others = vec![host("a.example"), uri("spiffe://x/b"), host("c.example")];
        let certificate = made(&["ann\0x"], others);
        let found = |field| names(&certificate, field);
        // A NUL byte does not truncate the name.
        assert_eq!(found(NameField::CommonName), ["ann\0x"]);
        assert_eq!(found(NameField::Uri), ["spiffe://x/b"]);
        assert_eq!(found(NameField::Dns), ["a.example", "c.example"]);
        assert!(names(&made(&[], Vec::new()), NameField::CommonName).is_empty());
    }

    #[test]
    fn damaged_certificates_do_not_panic() {
        let whole = made(&["ann"], vec![SanType::URI("x:y".try_into().unwrap())]);
        for seed in 0..3000 {
            let (mut bytes, mut dice) = (whole.to_vec(), fastrand::Rng::with_seed(seed));
            for _ in 0..dice.usize(1..4) {
                let at = dice.usize(..bytes.len());
                bytes[at] = dice.u8(..);
            }
            bytes.truncate(if dice.bool() { bytes.len() } else { dice.usize(..bytes.len()) });
            let damaged = CertificateDer::from(bytes);
            for field in [NameField::CommonName, NameField::Uri, NameField::Dns] {
                let _ = names(&damaged, field);
            }
        }
    }
}
