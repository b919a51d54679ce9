//! Explains why a certificate or key cannot be used, with the `openssl` command that corrects it.

use std::fmt::Display;

pub(crate) const VERSION_1: &str = "the certificate is of X.509 version 1, which Kvorum cannot verify. Sign it again with an extension: \
    openssl x509 -req -in REQUEST -CA CA_CERTIFICATE -CAkey CA_KEY -days 365 -extfile <(echo subjectAltName=DNS:HOST) -out NEW_CERTIFICATE";

pub(crate) const CA_AS_LEAF: &str = "the certificate is marked as an authority (CA:TRUE), so it cannot identify a node or a client. \
    Create one without the mark: openssl req -x509 -key KEY -subj /CN=HOST -days 365 -addext basicConstraints=CA:FALSE \
    -addext subjectAltName=DNS:HOST -out NEW_CERTIFICATE";

pub(crate) const ENCRYPTED_KEY: &str =
    "the key is encrypted with a passphrase. Decrypt it: openssl pkey -in KEY -out NEW_KEY";

pub(crate) const UNSUPPORTED_KEY: &str = "the key must be ECDSA P-256 or P-384 (not P-521), Ed25519, or RSA of 2048, 3072 or 4096 bits. \
    Get a certificate for a new key: openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out NEW_KEY";

pub(crate) const BINARY_FILE: &str = "the file is binary. Convert DER with `openssl x509 -inform DER -in FILE` or \
    `openssl pkey -inform DER -in FILE`, and PKCS #12 with `openssl pkcs12 -nodes -in FILE`";

const MISSING_NAME: &str = "the host must be a subject alternative name; the common name is ignored. Add \
    `-extfile <(echo subjectAltName=DNS:HOST,IP:ADDRESS)` to `openssl x509 -req`";

const UNSUPPORTED_SIGNATURE: &str = "the certificate is signed with an unsupported key or digest, such as P-521 or SHA-1. \
    Sign it with `openssl x509 -req -sha256` and an authority whose key is P-256, P-384, Ed25519 or RSA";

/// Returns advice if a TLS error is caused by the way in which a certificate was created.
pub fn advice(error: &dyn Display) -> Option<&'static str> {
    // rustls passes most of these errors on from its verifier as opaque values, so their text is compared.
    let text = error.to_string();
    let known = [
        ("UnsupportedCertVersion", VERSION_1),
        ("CaUsedAsEndEntity", CA_AS_LEAF),
        ("not valid for name", MISSING_NAME),
        ("UnsupportedSignatureAlgorithm", UNSUPPORTED_SIGNATURE),
    ];
    known.into_iter().find(|(cause, _)| text.contains(cause)).map(|(_, advice)| advice)
}

/// Formats an error, followed by its [`advice`] if there is any.
pub fn with_advice(error: &dyn Display) -> String {
    advice(error).map_or_else(|| error.to_string(), |advice| format!("{error}: {advice}"))
}
