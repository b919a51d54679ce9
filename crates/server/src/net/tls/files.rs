//! `CONFIG SET tls-cert-file … tls-key-file …`: switches to other certificate files while the server runs.
//! The files are validated together and take effect together.

use super::{ClientTls, TlsSettings};
use crate::shared::Shared;
use kvorum_node::certificates::ValidatedCertificates;
use kvorum_node::spawn_blocking;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

/// The names of the settings for the certificate file and the private key file.
pub(crate) const CERTIFICATE: &str = "tls-cert-file";
pub(crate) const KEY: &str = "tls-key-file";

/// Whether `name` is the setting for the certificate file or the private key file.
pub(crate) fn is_file(name: &[u8]) -> bool {
    [CERTIFICATE, KEY].iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// Returns the path of the TLS certificate or key file in use, as selected by `file`, or an empty string
/// without TLS.
pub(crate) fn file_in_use(shared: &Shared, file: fn(&TlsSettings) -> &Path) -> String {
    let certificates = shared.certificates.as_ref();
    certificates.map_or_else(String::new, |certificates| file(&certificates.settings()).display().to_string())
}

/// Loads and validates the TLS certificate and key files named in the `CONFIG SET` arguments `pairs`, without
/// applying them. Each pair is the name of one of these two settings and a path; a file that is not named stays the
/// same. Returns `None` if there is nothing to change.
pub(crate) async fn check(
    shared: &Shared,
    pairs: &[&[&[u8]; 2]],
) -> Result<Option<ValidatedCertificates<ClientTls>>, String> {
    let Some(certificates) = &shared.certificates else {
        // Without TLS, accept empty file names, because tools write back what `CONFIG GET` has returned.
        if pairs.iter().all(|[_, file]| file.is_empty()) {
            return Ok(None);
        }
        return Err("TLS can only be enabled at startup: --tls-certificate FILE --tls-key FILE".to_owned());
    };

    let mut settings = certificates.settings();
    for [name, file] in pairs {
        let path = if name.eq_ignore_ascii_case(KEY.as_bytes()) {
            &mut settings.key_file
        } else {
            &mut settings.certificate_file
        };
        *path = PathBuf::from(OsStr::from_bytes(file));
    }

    let checked = spawn_blocking(move || ValidatedCertificates::load(settings)).await;
    checked.unwrap_or_else(|error| Err(error.to_string())).map(Some)
}
